//! The exhaustive types of the driver in the last release.

frozen! {
    partisan_tokio {
        struct Settings { name listen advertise tags state_dir config driver }
        struct Message { from channel relayed payload }
    }
    partisan_tokio::calls {
        struct MultiReply<()> { replies bad_nodes }
    }
    partisan_tokio::membership {
        struct Recovered { kept_as error }
    }
    partisan_tokio::messaging {
        struct Exchange { id peer }
        enum Broadcast { Message Missed }
        enum Overflow { DropOldest Wait }
    }
    partisan_tokio::discovery {
        struct Found { contacts again }
    }
    partisan_tokio::erlang {
        struct Received { from content }
        struct View { members connected counters }
    }
    partisan_tokio::process {
        struct Down { target reason }
        enum NodeChange { Up Down }
        struct ProcessInfo { process names trap_exit links monitors watched_by timers waiting }
    }
}
