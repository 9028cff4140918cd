//! Types that all components use: identifiers, addresses, time, randomness and errors.

mod bounded;
mod channels;
pub(crate) mod compact;
mod depth;
mod error;
pub(crate) mod escape;
mod exit_reason;
mod fingerprint;
mod id;
pub(crate) mod limited;
pub(crate) mod log;
mod losses;
#[doc(hidden)]
pub(crate) mod ordered;
pub(crate) mod panics;
pub(crate) mod placeholder;
#[doc(hidden)]
pub(crate) mod planted;
mod process;
pub(crate) mod random;
pub(crate) mod ranges;
mod read_error;
mod readable;
mod reference;
pub(crate) mod rtt;
#[cfg(feature = "cbor")]
mod self_describing;
pub(crate) mod serialized;
#[doc(hidden)]
pub(crate) mod shared_map;
mod spec;
pub(crate) mod sync;
mod time;
mod trace;
pub(crate) mod trailer;
pub(crate) mod usage;
pub(crate) mod whole;

pub use bounded::Bounded;
pub use channels::{ChannelOptions, Channels, Compression, MAX_CHANNELS, MAX_PARALLELISM};
pub use error::{
    AddressError, CallError, CloseReason, CommandError, ConfigError, DecodeError, Failure,
    JoinError, Misbehaviour, NameError, OpenError, ReachError, Refusal, SnapshotError, SpecError,
    TlsError,
};
pub use exit_reason::{ExitReason, MAX_REASON, ReasonBytes, ReasonText};
pub(crate) use fingerprint::{unwrap_ok, wrap_in_ok};
pub use id::{
    ChannelId, ChannelName, ClusterName, ConnectionId, Epoch, HandlerId, HandlerName, Incarnation,
    Instance, LabelId, LabelName, MessageId, NAME_LIMIT, NodeId, NodeName, ProcessName, Tag,
    Ticket,
};
pub use losses::{LossCause, LossCounts, LossLedger};
pub use process::{MonitorId, ProcessId, ReplyTo, RequestId, Serial, Target, TimerId};
pub use random::Seed;
pub(crate) use random::{Nonces, Random};
pub(crate) use read_error::MISMATCH_ADVICE;
pub use read_error::{NotRead, ReadError};
pub use reference::{ParseReferenceError, Reference, ReferenceError};
#[cfg(feature = "cbor")]
pub(crate) use self_describing::Explanation;
#[cfg(feature = "cbor")]
#[doc(hidden)]
pub use self_describing::{Binary, read_declared, read_or_explain, write_declared};
#[cfg(feature = "cbor")]
pub use self_describing::{SelfDescribing, SelfDescribingError};
pub(crate) use serialized::{
    NotWritten, TypeOwner, append, append_flat, into_payload, write_payload,
};
pub use serialized::{write_behind, write_checked, write_whole};
pub use spec::{Address, ChannelSpec, Host, MAX_ADDRESSES, MAX_TAGS, Member, NodeSpec};
pub use time::{Duration, Instant};
pub use trace::TraceParent;
pub(crate) use trailer::without_trailer;
pub use whole::read_whole;
pub(crate) use whole::{read_exact, read_flat};
