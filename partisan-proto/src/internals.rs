//! The items that only Partisan's own crates and tests use.
//!
//! They are not part of the API, and may change in any release, because those crates require this
//! crate's exact version. Each has no other public path.

pub mod call {
    pub use crate::processes::call::callers::SharedCallers;
    pub use crate::processes::call::followers::follower_bytes;
    pub use crate::processes::call::functions::{CastAdmission, FunctionLimit, FunctionPermit};
    pub use crate::processes::call::ordering::{JobKey, JobOrder};
    pub use crate::processes::call::queue::{Serving, Turn};
    pub use crate::processes::call::rules::Calls;
    pub use crate::processes::call::slot::CallSlot;
    pub use crate::processes::call::table::CallTable;
    pub use crate::processes::call::trace::HandlerObserver;
}

pub mod config {
    pub mod duration_text {
        pub use crate::config::duration_text::*;
    }

    pub mod security {
        pub use crate::config::security::*;
    }
}

pub mod driver {
    pub use crate::connections::merging::PublicationMerger;
    pub use crate::connections::records::RecordFrame;
    pub use crate::interface::held::HeldSenders;
    pub use crate::interface::oversize::drop_trailer;
    pub use crate::messaging::delivery::budget::{Account, Budget};
    pub use crate::messaging::for_drivers::fast_path;
    pub use crate::types::usage::{TimedUsage, USAGE_CHECK_INTERVAL, Usage, Verdict};
}

pub mod host {
    pub use crate::interface::declaration::is_service;
    pub use crate::processes::host::directory::Directory;
    pub use crate::processes::host::dispatch::{
        Asked, Attempt, Dispatcher, EffectDriver, Obstacle, Scope,
    };
    pub use crate::processes::host::input::{Queued, urgent_signal};
    pub use crate::processes::host::output::{
        CRASH_GRACE, Due, OUTPUT_BYTES_MAX, OUTPUT_BYTES_PAUSE, OUTPUT_PAUSE, Output,
    };
    pub use crate::processes::host::queue::Place;
    pub use crate::processes::host::report_limit::ReportLimit;
    pub use crate::processes::host::runner::{Intake, MAX_RUN_COPIES, Runner, Step};
    pub use crate::processes::host::signal_index::SignalIndex;
    pub use crate::processes::process::host_status::HostStatus;
    pub use crate::processes::process::requests::on_unsendable_cast;
    pub use crate::processes::process::schedule::ExitFlag;
    pub use crate::processes::process::stopping::{
        Activity, HandoverLimits, ProcessKind, Role, Workload,
    };
    pub use crate::types::panics::{catch_as_failure, catch_panic, caught, panic_text};
}

pub mod interface {
    pub use crate::interface::notification::advice_for_write;
    pub use crate::interface::on_demand::OnDemandChange;
    pub use crate::interface::process::ReachNews;
}

pub mod mailbox {
    pub use crate::processes::mailbox::offerers::Offerers;
    pub use crate::processes::mailbox::revoked::Revoked;
}

pub mod services {
    pub use crate::interface::declaration::services::groups::GROUP_HANDLER;
    pub use crate::processes::offer::{DirectDelivery, RunMailboxes};
    pub use crate::services::client::any_call::AnyCall;
    pub use crate::services::client::downs::Downs;
    pub use crate::services::client::running_timeout::RunningTimeout;
    pub use crate::services::groups::fanout::{Fanout, OFFER_PATIENCE};
    pub use crate::services::keyed::lanes::CallLanes;
    pub use crate::services::keyed::local::nested_request;
    pub use crate::services::keyed::locations::{DirectCall, Locations, SharedLocations};
    pub use crate::services::receiver_poll::RECHECK;
    pub use crate::services::topics::draft::{CopyWay, Dispatch, Draft, WaitingCopy};
    pub use crate::services::topics::patterns::Patterns;
    pub use crate::services::topics::record::EventRun;
    pub use crate::types::log::NodeNames;
    pub use crate::types::rtt::RttEstimator;
}

pub mod streams {
    pub use crate::processes::streams::merging::{ChunkQueue, MalformedPiece, Splitter};
}

pub mod types {
    pub use crate::types::random::{Nonces, Random};
    pub use crate::types::serialized::{NotWritten, append, into_payload};
    pub use crate::types::trailer::without_trailer;
    pub use crate::types::whole::read_exact;

    pub mod ordered {
        pub use crate::types::ordered::*;
    }

    pub mod planted {
        pub use crate::types::planted::*;
    }

    pub mod shared_map {
        pub use crate::types::shared_map::*;
    }
}

pub mod wire {
    pub use crate::wire::app::AppHeader;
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
