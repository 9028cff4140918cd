//! The items that only Partisan's own crates and tests use.
//!
//! They are not part of the API, and may change in any release, because those crates require this
//! crate's exact version. Each has no other public path.

pub mod types {
    pub use crate::types::random::{Nonces, Random};
    pub use crate::types::serialized::{NotWritten, append, into_payload};
}

pub mod wire {
    pub use crate::wire::call_frame::CallFrame;
    pub use crate::wire::frame::{
        FRAME_PREFIX, encode_app, encode_broadcast, encode_newest, encode_relayed, encode_reliable,
        encode_reply, encode_request,
    };
    pub use crate::wire::frames::{BroadcastRun, ReliableRun};
    pub use crate::wire::hyparview::{
        Costs, Declined, DisconnectReason, HyParViewMessage, Introductions, NeighborAccept,
        NeighborDecline, NeighborEnd, NeighborRequest, Optimize, Priority, Replace, Round, Shuffle,
        ShuffleReply, Switch, Verdict, Walk,
    };
    pub use crate::wire::lease::LeaseMessage;
    pub use crate::wire::on_demand::OnDemandMessage;
    pub use crate::wire::partition::PartitionMessage;
    pub use crate::wire::plumtree::{
        Announcement, Graft, Heartbeat, Holdings, PlumtreeMessage, Range, Subject, TreeId, Wanted,
    };
    pub use crate::wire::relay::{RelayMessage, RelayNotice};
    pub use crate::wire::scamp::{Introduction, ScampMessage};
    pub use crate::wire::star::{StarMessage, StarPiece};
}
