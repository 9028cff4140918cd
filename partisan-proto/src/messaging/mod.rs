//! Messaging between nodes: broadcast, reliable delivery, relaying and fault injection.
//!
//! # What channels share
//!
//! Channels have separate connections, but they do not isolate everything:
//!
//! - A process has one mailbox for all channels.
//! - The acknowledged messages of all channels share the limits `delivery.max_outstanding` and `max_outstanding_bytes`.
//! - Keyed calls use the channel `default`, unless you give their kind a channel.
//! - If the peer lacks a channel, its traffic uses `default` too. The node logs that once for each channel.
//!
//! # Calls that spread over lanes
//!
//! Concurrent calls to functions spread over all lanes of their channel, unless they have an ordering key. Calls to
//! processes spread only with `CallOptions::unordered`, or `Lane::unordered` in an actor, and they may then overtake
//! earlier casts. A call that spreads avoids any lane on which a call with an ordering key is open. A call through a
//! server's handle keeps the handle's channel and ordering key, unless its options set them.
//!
//! Spreading has three drawbacks. If one of them matters, give the calls an ordering key.
//!
//! - Large calls share a slow uplink, so they can all time out together instead of finishing one after another.
//! - Small calls on different lanes cannot be batched, so they can cost several times as much CPU time.
//! - While any other call is open, two calls can take different lanes, so a read can overtake an earlier write.
//!
//! # Sharing a lane
//!
//! When senders outpace a lane, its send queue (`driver.lane_queue_bytes`) is shared fairly between
//! traffic classes, such as plain messages, calls and broadcasts. A message of a quiet class waits
//! only for what is already queued. Blocked senders resume in FIFO order, and `try_send` fails
//! while any of them waits.
//!
//! Fair sharing does not reorder the messages, signals, requests and replies that you send to a
//! process on one lane. Messages to the inbox and calls to functions have no such guarantee relative to other classes.
//!
//! # Monotonic channels
//!
//! A graceful shutdown sends the last values, and waits up to a second for a session that they
//! need. [`delivery`] has the other rules.
//!
//! # Waiting for a peer that is connecting
//!
//! Calls, casts, monitors and links wait for a member that is about to connect, and for a lane that
//! is being dialed. They stay in order, and each waits only for its own lane. A peer is in one of four states:
//!
//! - It is *connecting* if it is a new or restarted member that this node is about to connect to.
//! - It is *up* if it has a session with this node. The lane that you need may still be being dialed.
//! - It is *down* if its session was lost, or could not be opened.
//! - It is *unknown* if it is neither a neighbor nor about to become one.
//!
//! | The peer is | `Node::send`, `Process::send` | Call, spawn, `open_stream` | Cast, `rpc_cast`, an actor's `cx.send` | Monitor, link |
//! |---|---|---|---|---|
//! | Connecting | The send fails, usually with `NotYetConnected`. | It waits for the session. | It is queued. | It waits for the session. |
//! | Up, but the lane is being dialed | It waits for the lane. | It waits for the lane. | It waits for the lane. An `rpc_cast` is queued. | It is sent on the membership connection, unless it would overtake something that waits for the lane. |
//! | Down | The send fails with `Disconnected` or `NotYetConnected`. | It fails at once with `NotSent`. | It is lost, and counted in `casts_lost`. | It fires at once with `NoConnection`. |
//! | Unknown | The send fails with `UnknownNode`. | It fails at once with `NotSent`. | It is lost, and counted in `casts_lost`. | It fires at once with `NoConnection`. |
//!
//! There is one exception to the table. If a process has a monitor or link that is waiting for a connecting member, its
//! `Process::send` to that member is queued behind it, and does not fail. A member that died long ago can seem to be
//! connecting to a node that has just joined, so such a send can wait for 5 s. In a `terminate`, that uses up the time
//! for a save. Save first, or use `send_on` with a deadline.
//!
//! - **The wait ends at a failed dial, or after `connections.handshake_timeout` (5 s).** What has
//!   waited then fails as for a peer that is down, and so do later calls, until the session or the
//!   lane opens. A member that restarts meanwhile is awaited anew. A `send` keeps waiting for the lane of a peer that is up.
//! - **A call that is still waiting at its timeout fails with `NotSent`**, so it is safe to retry.
//!   It fails with `Timeout` if it waited for a session on demand, or behind a message of its actor
//!   that waits for the lane.
//! - **Up to 256 KiB of casts and messages are queued for a member,** and 16 MiB for all members.
//!   Further senders wait until the member has connected or failed to, and so does a graceful shutdown.
//!   An `rpc_cast` counts toward `calls.max_waiting_bytes` instead, like a call. An actor buffers its output
//!   instead of waiting.
//! - **If the member does not connect, the queued casts are lost,** and counted in `casts_lost`. The monitors and links
//!   of their destinations fire with `NoConnection`.
//! - **If a queued `Process::send` is lost, or a waiting one fails or is canceled,** the sender's monitors of processes
//!   on that node fire, and so does its link to the destination. A send that fails or is canceled affects no other
//!   process.
//! - **A peer can go down right after its up event.** While a node joins, HyParView and the
//!   client-server manager close some sessions within a round trip. What waits for their lanes then
//!   fails.
//! - **A server does not wait for a client** that has not dialed it, because the client may have
//!   chosen other servers.
//! - With sessions on demand, all of these wait for a session with an unknown peer too, and outside
//!   a full mesh with any peer that has none.
//!
//! # A lane that breaks
//!
//! A lane that breaks may have lost the casts and plain messages that the peer has not confirmed. If there are any, the
//! sending node fires its monitors of that peer's processes with `NoConnection`, although the session goes on:
//!
//! - **Only the monitors on that channel fire,** whichever process has sent the messages. `Node::monitor` covers all
//!   channels. A process that sends on another channel than `default` needs `monitor_on`.
//! - **Links break with the `default` channel,** and both of their processes get `NoConnection`.
//! - **The reset of an idle lane fires nothing.** The peer confirms the messages within half of
//!   `keep_alive.lane_timeout` (36 s), if keep-alive is enabled.
//! - **Other traffic fires nothing,** because calls, streams, acknowledged messages, broadcasts and publications report
//!   their own losses. Node monitors, remote children of supervisors and the cluster services are not affected either.
//!
//! To confirm casts with a monitor and a call, address the process in the same way in each step. Only the process's own
//! node knows that a name and a `ProcessId` mean the same process.
//!
//! # A cast that is dropped although its server runs
//!
//! A cast may fail to encode, exceed the peer's `max_frame`, or be [unexpected](crate::processes::ActorContext::unexpected)
//! for its server. The sender's monitors of that server then fire with `NoConnection`, before the reply to any later call
//! on the same channel.
//!
//! - A cast does not name its sender, so all the monitors of that server that the application has set on the sender's
//!   node fire. Only if an actor's own message cannot be sent, just that actor's do.
//! - Links, the monitors of other nodes and those of the library, such as a supervisor's, do not fire.
//! - A server on 0.2.1 does not tell the sender, and a sender on 0.2.1 is not told.
//!
//! # Where a message can be dropped
//!
//! [`LossCause`] lists every way in which a node drops a message of the application after a send has accepted it, and
//! [`Node::losses`](crate::Node::losses) counts them.
//!
//! What passes backpressure counts toward `driver.overflow_bytes` on the receiver's node. Eight such
//! amounts of 32 MiB for receivers that stay stuck use up that budget. So can local timers that are due
//! at the same instant, because all of those are delivered. The node then stops reading a lane at a
//! message for a full mailbox, until that has room or the lane breaks.

pub mod broadcast;
pub mod delivery;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

// This indirection makes rustdoc list the driver API only under `crate::driver`.
#[path = ""]
pub(crate) mod for_drivers {
    pub mod fast_path;
}
pub(crate) use for_drivers::fast_path;

#[doc(no_inline)]
pub use crate::types::{LossCause, LossCounts};
pub(crate) use partitions::Partitions;
