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
//!
//! # Clusters with nodes before 0.1.8
//!
//! Nodes of all releases can form one cluster. While an old node runs, follow each table that
//! covers its release, both here and in the manual's page "Messages and upgrades".
//!
//! The crates of 0.1.1 and 0.1.2 report their version as 0.1.0, so identify them by their commit.
//!
//! ## Nodes before 0.1.8
//!
//! | Area | What to do |
//! |---|---|
//! | Partial views | Give old listed nodes the same discovery or `join` setting as the others, because an old one that joins nobody may stay alone. So may any such node while a node of 0.1.7 has the list. |
//! | The roster | Expect it to lack old nodes, which only pass its entries on. They list one more group, `partisan.roster.9dc4e7b1`, which a program must not join. |
//! | Streams | Upgrade writers of 0.1.7 first if a reader relies on chunks, because they merge flushed writes. Copy to an old reader without flushing, because each flushed chunk takes a whole place in its window. |
//!
//! ## Nodes before 0.1.7
//!
//! | Area | What to do |
//! |---|---|
//! | Broadcasts | Upgrade the nodes with slow subscribers first, because an old one pauses all handlers of its senders until its queue has drained. |
//! | Keyed servers | Repair a dead link before you drain or stop a host, because an old node restarts no timers across it. Expect calls from an old node to fail while its lane to the host stalls. |
//! | Partial views | Expect old nodes to join every contact of their discovery. SCAMP views that have grown this way are stored, and shrink only as nodes are replaced. |
//!
//! ## Nodes before 0.1.6
//!
//! | Area | What to do |
//! |---|---|
//! | Broadcasts | Limit the rate yourself, because old nodes do not pass backpressure on. They lose broadcasts under load, and so may the nodes that get them through an old node. They report a loss only after minutes. Stop nodes one at a time, because a shutdown does not wait for an old neighbor. |
//! | Keyed servers | Expect calls across a dead link to fail on an old node, or if only old nodes reach both ends. An old host with an unreliable network keeps taking shards, so drain it. Keep `KeyedOptions::idle` above the time that a call spends on a slow link, or the call is sent again and again. |
//! | Self-describing messages | Do not send `Some(None)` under `tag`, `untagged` or `flatten` to a node of 0.1.5, which can decode it wrongly if the field has a `deserialize_with`. |
//! | Sessions on demand | Keep bulk data off the `default` channel of slow links, because address lookups wait behind it on a link with an old node. |
//! | Relayed messages | Raise `relay.window` on old nodes if you relay large bursts, because they drop a message once that many later ones have overtaken it. |
//! | Removals | Stop a node after it has left or was removed, because discovery may bring it back if either side is old. |
//!
//! ## Nodes before 0.1.5
//!
//! | Area | What to do |
//! |---|---|
//! | Stars | Upgrade the servers first, because old ones can disconnect each other when about 2,000 clients lose their connections at once. Old clients do not rebalance, and the idle traffic of groups and topics grows with the star if a client or its server is old. |
//! | Broadcast stores | Rely on anti-entropy, because an old node's own store can silently miss broadcasts if it is slow, late or failing. |
//! | Self-describing messages and interfaces | Do not rely on `Some(None)` or `Some(())`, which old nodes treat as `None`. Do not send a longer `Vec<u8>` to an argument that is a `[u8; N]` on an old host, which truncates it. |
//! | Keyed servers | Do not rely on a stated limit, which old hosts lack. The adaptive limit of 0.1.4 can shed healthy calls, and lose final writes if keys have stores of different speeds. |
//!
//! ## Nodes before 0.1.4
//!
//! | Area | What to do |
//! |---|---|
//! | Final writes | Upgrade while few keys are active. Old hosts do not pace their work, so their final writes can overload the database and be killed. |
//! | Partial views | Expect calls to hosts that have left, and shard moves after one cut link, because old nodes ignore the directory. |
//! | Startup | Expect old hosts to take shards before they are ready. |
//! | Slow links | Expect lost publications and needless gaps from about 50 ms one way, because old nodes have fixed timeouts and drop overtaken messages. |
//! | Keys with timers | Do not rely on `restart_for_timers`. Keys that move to or from an old host may start only at their next call. |
//! | Suspends | Use fencing tokens, because an old holder can continue after a suspend that outlasted its lease. |
//! | Fencing tokens | Give old voters a `state_dir`, or request at most 1,000 tokens per second. Otherwise tokens can decrease after a restart. |
//! | Settings | Set `require_secret` only on upgraded nodes, because old ones reject it. |
//! | Monitoring | Expect no reports of failing or slow keys from old nodes. |
//!
//! ## Nodes before 0.1.3
//!
//! | Area | What to do |
//! |---|---|
//! | Overlays | Use old nodes as voters or hosts only in a full mesh, because they reach only their neighbors. |
//! | Overload | Avoid load spikes, because old servers shed no load and recover slowly. A newer server may skip an old caller's canceled request, or shed one that has no timeout. |
//! | Lease options | Upgrade old nodes before or during the first rollout of a change, because they lack `previous`. They also ignore conflicts, so their holders can outlive a shortened lease. A newer node stops using leases if two old nodes disagree with it. |
//! | Keyed servers | A host of 0.1.2 cannot be drained. Avoid nested calls through it, which can block a moving shard for the grace period. While one is connected, expect less even placement on all hosts, and `Unreachable` or `NotRunning` instead of `Starting` and `Stopping`. |
//! | Topics | Stop a stalled node of 0.1.2, because publishers wait for it as long as it is connected. Expect a `Gap` at each of its restarts. |
//! | Group names | Use valid `ProcessName`s that neither look reserved nor begin with `partisan~`, because old nodes see other names escaped. Ignore their group `partisan.topics`. |
//! | Monitoring | Expect more control traffic, broadcasts that old nodes count as unhandled, and no trace context in calls to them. They show a drained node as a client. |
//!
//! ## Nodes before 0.1.2
//!
//! | Area | What to do |
//! |---|---|
//! | Features | Use topics, presence values, keyed servers, `send_custom` and overviews only among upgraded nodes. On connecting, an old node receives one empty call per kind of keyed server. |
//! | Leases | Hold leases only on upgraded nodes, because a holder on 0.1.1 can outlive its lease. Wait one lease length after restarting an old voter, which reports ready too early. Old voters use the `default` channel, so keep it uncongested. |
//! | Fencing tokens | Upgrade a majority of the voters before you request a token. |
//! | Group messages | Do not rely on `offer` to skip a slow member on 0.1.1. Each such member gets its own copy. |
//! | Acknowledged messages | Start receivers first, because old nodes acknowledge and drop a message that has none. Old senders notice an exit only when the message expires, and their causal messages can wait forever for a failed one. |
//! | Broadcasts | Expect a node before 0.1.6 with an old neighbor to be limited to 100,000 broadcasts per second. |
//! | Self-describing messages | Do not put types such as `IpAddr` under `tag`, `untagged` or `flatten`. |
//! | Certificates | **Also set a secret**, because with 0.1.1 certificates alone do not protect the hellos from an on-path attacker, who could lock a node out or make it join a cluster of another name. |
//! | Certificate renewal | Expect a reconnect when an old node's previous certificate expires, because it cannot renew on open connections. Monitors fire, and plain messages can be lost. |
//!
//! ## Nodes of 0.1.0
//!
//! | Area | What to do |
//! |---|---|
//! | Features | Use groups, cluster names, leases, streams and changes of tags only among upgraded nodes. |
//! | Encryption | Upgrade all nodes, because old ones do not encrypt. Check on each that `partisan ctl peers` shows `yes` under `ENCRYPTED` for every peer, and then roll out `encryption = "required"`. |
//! | Signal order | Do not rely on the relative order of messages, calls and signals to or from a process on an old node. |

mod ages;
mod app;
mod batch;
mod broadcast;
mod call;
mod call_frame;
mod compress;
mod control;
mod custom;
mod delivery;
mod discovery;
mod flow;
mod frame;
mod frames;
mod hash;
mod header;
mod hello;
mod hyparview;
mod lease;
mod on_demand;
mod partition;
mod plumtree;
mod process;
mod progress;
mod refuse;
mod relay;
mod scamp;
mod star;
#[cfg(test)]
pub(crate) mod strategies;
#[cfg(test)]
mod tests;
mod tls;
mod varint;

#[doc(no_inline)]
pub use crate::types::{Bounded, DecodeError, read_whole};
pub(crate) use ages::{AgeMessage, FEATURE_BROADCAST_AGES};
pub use app::{AppHeader, Destination, DestinationName, MAX_APP_HEADER, encode_app_header};
pub use batch::FEATURE_BROADCAST_BATCHES;
pub(crate) use batch::{BatchBuilder, BatchCursor, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES};
pub use broadcast::{BroadcastMessage, FEATURE_DIRECT_NEWS, MAX_BROADCAST_HEADER, MAX_KEY};
pub(crate) use call::FEATURE_GO_AWAY;
pub use call::{
    FEATURE_TIMEOUTS, FEATURE_TRACES, MAX_REQUEST_HEADER, ReplyHeader, RequestHeader, ServerAt,
};
#[doc(hidden)]
pub use call_frame::CallFrame;
pub use compress::{COMPRESS_FROM, FEATURE_LZ4};
pub use control::{
    Accept, Confirm, ControlMessage, Delta, Digest, Entry, GoodbyeReason, Gossip,
    MAX_CONTROL_FRAME, MAX_DELTA, MAX_SUMMARY, Presence, Proof, Request, Summary, SummaryEntry,
};
pub(crate) use custom::write_custom;
pub use custom::{
    Custom, CustomError, CustomMessage, FEATURE_CUSTOM, MAX_CUSTOM_MESSAGE, MAX_CUSTOM_NAME,
};
pub use delivery::{
    Acknowledgement, CausalHeader, Dependency, Elsewhere, InOrder, MAX_DEPENDENCIES, MAX_RANGES,
    NewestHeader, ReliableHeader, Terms,
};
pub(crate) use discovery::{DiscoveryBegan, HAS_DISCOVERY, HAS_NO_DISCOVERY};
pub use flow::{FEATURE_FLOW, FlowMessage, ReceiverId};
pub use frame::{
    Decoded, FRAME_PREFIX, Frame, MAX_HELLO_FRAME, MIN_FRAME_LIMIT, compress_frame, decode, encode,
    encode_app, encode_broadcast, encode_newest, encode_relayed, encode_reliable, encode_reply,
    encode_request, missing, peek_kind,
};
pub(crate) use frames::peek_process_message;
pub use frames::{BroadcastRun, Frames, ReliableRun};
pub use hash::StableHasher;
pub use hello::{FEATURE_TLS, Hello, Nonce, PROTOCOL_VERSION, Role, VersionRange};
#[deprecated(note = "renamed to `DisconnectReason`")]
#[doc(hidden)]
pub use hyparview::DisconnectReason as Parting;
#[deprecated(note = "renamed to `Priority`")]
#[doc(hidden)]
pub use hyparview::Priority as Wish;
pub use hyparview::{
    Costs, Declined, DisconnectReason, HyParViewMessage, Introductions, MAX_INTRODUCTIONS,
    MAX_PATH, NeighborAccept, NeighborDecline, NeighborEnd, NeighborRequest, Optimize, Priority,
    Replace, Round, Shuffle, ShuffleReply, Switch, Verdict, Walk,
};
pub use lease::{
    FEATURE_FENCES, FEATURE_LEASE_OPTIONS, FEATURE_LEASES, LeaseMessage, MAX_LEASE_CONTENT,
};
pub(crate) use on_demand::{
    ADDRESS_HANDLER, ADDRESS_HANDLER_ID, AddressAnnouncement, DIALS_ON_DEMAND, DIALS_PREFERRED,
    DIALS_VOTER, MAX_SOUGHT,
};
pub use on_demand::{FEATURE_ON_DEMAND, OnDemandMessage};
pub use partition::{MAX_PARTITIONS, PartitionId, PartitionMessage};
pub use plumtree::{
    Announcement, Graft, Heartbeat, Holdings, MAX_ANNOUNCED, MAX_HEARTBEATS, MAX_HOLDINGS,
    MAX_NOT_FOUND, PlumtreeMessage, Range, Subject, TreeId, Wanted,
};
pub use process::{FEATURE_ORDER, ProcessAt, ProcessMessage, TargetAt};
pub use progress::FEATURE_BROADCAST_FLOW;
pub(crate) use progress::{
    FEATURE_BROADCAST_SUMMARIES, FlowStatus, MAX_STATUS_ORIGINS, MAX_STATUS_RANGES,
    MAX_TRAFFIC_HANDLERS, Progress, RangeList, SUMMARY_BUCKETS, StatusKind, Traffic,
};
pub use refuse::Refuse;
#[deprecated(note = "renamed to `RelayedFrame`")]
#[doc(hidden)]
pub use relay::RelayedFrame as Cargo;
pub use relay::{
    MAX_RELAY_HEADER, MAX_RELAY_TTL, RelayFailure, RelayHeader, RelayId, RelayMessage, RelayNotice,
    RelayedFrame,
};
pub use scamp::{Introduction, ScampMessage};
pub use star::{StarMessage, StarPiece};
pub use tls::{MAX_CERTIFICATE, MAX_CHAIN, MAX_SIGNATURE, RenewedCertificate, tls_protocol};

#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use frames::detach;
