//! The wire format: the frames that nodes send each other, and the limits that the decoder
//! enforces.
//!
//! ```text
//! frame   = length:u32  kind:u8  body[length - 1]      big-endian; length counts kind and body
//! kind 0  = Hello     fixed layout, so that any two versions can read it
//! kind 1  = App       hand-written header, then the raw payload
//! kind 2  = Control   postcard(ControlMessage); new message types use the variant `Custom`
//! kind 3  = Refuse    code:u16 detail:u64, fixed in every version: why a handshake is refused
//! kind 4  = Broadcast hand-written header, then the raw payload
//! kind 5  = Relayed   hand-written header, then the raw payload
//! kind 6  = Signal    postcard(ProcessMessage), in FIFO order with the messages of its lane
//! kind 7  = Request   length:u16 postcard(RequestHeader), then the raw payload
//! kind 8  = Reply     length:u16 postcard(ReplyHeader), then the raw payload
//! kind 9  = Reliable  length:u16 postcard(ReliableHeader), then header and payload as in an App
//! kind 10 = Newest    length:u16 postcard(NewestHeader), then header and payload as in an App
//! kind 11 = Compressed length:u32, then an LZ4 block that decompresses to `length` bytes: the kind
//!             and the body of a frame with a payload
//! others  : skipped when the top bit is set, else an error
//! ```
//!
//! All functions are pure and work on byte slices; the driver passes in the bytes that it reads.
//! The decoder validates every length before it allocates, so a peer can cause allocations only in
//! proportion to the bytes that it has sent. Every collection has a maximum length in its type
//! ([`Bounded`]).
//!
//! # Limits of message types
//!
//! In a plain message, if you implement `Serialize` by hand and a struct's first field is a `str`,
//! pass it as `&&str`. Otherwise the encoder mistakes it for an enum tag, which serde passes as
//! `str`.
//!
//! Nesting is limited, so that malformed input for a recursive type cannot overflow the stack. Send
//! long chains as a `Vec`, not as a linked list.
//!
//! | Limit | What counts | Enforced |
//! |---|---|---|
//! | 512 levels in any message, and in `from_term` | Each struct, tuple, sequence, map, `Some` and variant with fields | When sending and decoding |
//! | 127 levels in a self-describing message | Each CBOR array and map. A tuple or struct variant counts twice. | When sending and decoding |
//! | 1 MiB of stack | Stack use from level 16 on. Only types with kilobytes per level reach it. | When decoding |
//!
//! A byte string that begins like a self-describing message (`d9 d9 f7`) counts with the levels of
//! that message. So send untrusted content as a `Vec<u8>` argument of an interface, which has no
//! such limit, rather than as `Bytes`.

mod ages;
pub(crate) mod app;
mod batch;
mod broadcast;
mod call;
pub(crate) mod call_frame;
mod compress;
mod control;
mod custom;
mod delivery;
mod discovery;
mod fetch;
mod flow;
pub(crate) mod frame;
pub(crate) mod frames;
mod hash;
mod header;
mod hello;
pub(crate) mod hyparview;
pub(crate) mod lease;
mod notice;
pub(crate) mod on_demand;
pub(crate) mod partition;
pub(crate) mod plumtree;
mod process;
mod progress;
mod refuse;
pub(crate) mod relay;
pub(crate) mod scamp;
mod secrets;
pub(crate) mod star;
#[cfg(test)]
pub(crate) mod strategies;
#[cfg(test)]
mod tests;
mod tls;
mod varint;

#[doc(no_inline)]
pub use crate::types::{Bounded, DecodeError, read_whole};
pub(crate) use ages::AgeMessage;
pub(crate) use app::{AppHeader, encode_app_header};
pub use app::{Destination, DestinationName, MAX_APP_HEADER};
pub(crate) use batch::{
    BatchBuilder, BatchCursor, FEATURE_BROADCAST_BATCHES, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES,
};
pub use broadcast::{BroadcastMessage, MAX_BROADCAST_HEADER, MAX_KEY};
pub use call::{MAX_REQUEST_HEADER, ReplyHeader, RequestHeader, ServerAt};
pub(crate) use call_frame::CallFrame;
pub use compress::COMPRESS_FROM;
pub use control::{
    Accept, Confirm, ControlMessage, Delta, Digest, Entry, GoodbyeReason, Gossip,
    MAX_CONTROL_FRAME, MAX_DELTA, MAX_SUMMARY, Presence, Proof, Request, Summary, SummaryEntry,
};
pub use custom::{Custom, CustomError, CustomMessage, MAX_CUSTOM_MESSAGE, MAX_CUSTOM_NAME};
pub(crate) use custom::{is_reserved_name, write_custom};
pub use delivery::{
    Acknowledgement, CausalHeader, Dependency, Elsewhere, InOrder, MAX_DEPENDENCIES, MAX_RANGES,
    NewestHeader, ReliableHeader, Terms,
};
pub(crate) use discovery::{DiscoveryBegan, HAS_DISCOVERY, HAS_NO_DISCOVERY};
pub(crate) use fetch::{FETCH_ACK_INTERVAL, FetchMessage};
pub use flow::{FlowMessage, ReceiverId};
pub use frame::{
    Decoded, Frame, MAX_HELLO_FRAME, MIN_FRAME_LIMIT, compress_frame, decode, encode, missing,
};
pub(crate) use frame::{FRAME_PREFIX, encode_app, encode_reply, encode_request, peek_kind};
pub use frames::Frames;
pub(crate) use frames::peek_process_message;
pub use hash::StableHasher;
pub(crate) use hello::FEATURES_OF_0_3;
pub use hello::{
    BASELINE_FEATURES, FEATURE_TLS, Hello, Nonce, PROTOCOL_VERSION, Role, VersionRange,
};
pub(crate) use hyparview::{
    Costs, Declined, DisconnectReason, HyParViewMessage, Introductions, NeighborAccept,
    NeighborDecline, NeighborEnd, NeighborRequest, Optimize, Priority, Replace, Round, Shuffle,
    ShuffleReply, Switch, Verdict, Walk,
};
pub(crate) use lease::LeaseMessage;
pub(crate) use notice::{ProcessNotice, read_notice, write_notice};
pub(crate) use on_demand::{
    ADDRESS_HANDLER, ADDRESS_HANDLER_ID, AddressAnnouncement, DIALS_ON_DEMAND, DIALS_PREFERRED,
    DIALS_VOTER, FEATURE_ON_DEMAND, MAX_SOUGHT, OnDemandMessage,
};
pub(crate) use partition::PartitionMessage;
pub use partition::{MAX_PARTITIONS, PartitionId};
#[cfg(test)]
pub(crate) use plumtree::MAX_NOT_FOUND;
pub(crate) use plumtree::{
    Announcement, Graft, Heartbeat, Holdings, MAX_ANNOUNCED, MAX_HEARTBEATS, MAX_HOLDINGS,
    PlumtreeMessage, Range, Subject, TreeId, Wanted,
};
pub use process::{ProcessAt, ProcessMessage, TargetAt};
pub(crate) use progress::{
    FlowStatus, MAX_STATUS_ORIGINS, MAX_STATUS_RANGES, MAX_TRAFFIC_HANDLERS, Progress, RangeList,
    SUMMARY_BUCKETS, StatusKind, Traffic,
};
pub use refuse::Refuse;
pub use relay::{
    MAX_RELAY_HEADER, MAX_RELAY_TTL, RelayFailure, RelayHeader, RelayId, RelayedFrame,
};
pub(crate) use relay::{RelayMessage, RelayNotice};
pub(crate) use scamp::{Introduction, ScampMessage};
pub(crate) use secrets::SecretProofs;
pub(crate) use star::{StarMessage, StarPiece};
pub use tls::{MAX_CERTIFICATE, MAX_CHAIN, MAX_SIGNATURE, RenewedCertificate, tls_protocol};

pub(crate) use frames::detach;
