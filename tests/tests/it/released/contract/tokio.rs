//! The exhaustive types of the driver in the last release.

frozen! {
    partisan_tokio {
        struct Settings { name listen advertise tags state_dir config driver }
        enum EncryptionMode { Required Preferred Off }
        struct Exchange { id peer }
        enum Broadcast { Message Missed }
        enum Overflow { DropOldest Wait }
        struct Message { from channel relayed payload }
        struct Recovered { kept_as error }
        struct MultiReply<()> { replies bad_nodes }
        struct Down { target reason }
        enum NodeChange { Up Down }
    }
    partisan_tokio::discovery {
        struct Found { contacts again }
    }
    partisan_tokio::erlang {
        struct Received { from content }
        struct View { members connected counters }
    }
    partisan_tokio::process {
        struct ProcessInfo { process names trap_exit links monitors watched_by timers waiting }
    }
}
