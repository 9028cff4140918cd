//! The API for writing a driver, and the rules that all drivers share.
//!
//! An application rarely calls anything here, but some of these rules describe what it observes:
//!
//! | Subject | See |
//! |---|---|
//! | timeouts and load shedding of calls | [`call`] |
//! | slow receivers of an actor's messages | [`host`] |
//! | the phases of a graceful shutdown | [`stop::Stop`] |
//! | the functions that every node serves | [`built_in`] |
//! | the limit on unauthenticated connections | [`queues::Pending`] |
//! | the log | [its contents](#what-the-log-contains) and [its components](#components-of-the-log) |
//!
//! A *driver* connects a [`Node`](crate::Node) to a network and a clock. `Endpoint`,
//! `partisan-tokio` and `partisan-sim` are drivers. Write your own only if you need access to
//! frames, for example for a transport that is not a byte stream. The items that only a
//! multi-threaded driver needs are hidden here, and documented in the source.
//!
//! # Driving a node
//!
//! 1. Call [`Node::start`](crate::Node::start), and then [`Node::handle`](crate::Node::handle) for
//!    each [`Event`](crate::Event), with the current time from a monotonic clock.
//! 2. After each call, perform the actions in the [`Outbox`](crate::Outbox) in FIFO order.
//! 3. At the outbox's `wake_at`, call `handle` with `Event::Wake`, unless another event came first.
//!
//! This driver runs three nodes in virtual time. Run it with `cargo run -p partisan-proto --example bare_node`.
//!
//! ```
#![doc = include_str!("../examples/bare_node.rs")]
//! ```
//!
//! With the feature `tracing`, a node logs at `debug` when it ignores a driver's mistake: a connection
//! number that is in use, or an operation of a process that it does not know.
//!
//! # Responsibilities of a driver
//!
//! A driver on real sockets has more to do. The modules below implement the rules as plain structs
//! without locks or a clock. In a single-threaded driver, a
//! [`ProcessHost`](process_host::ProcessHost) owns the mailboxes, and takes care of everything that
//! concerns processes, destinations and incarnations.
//!
//! | A driver must | Consequence if it does not | See |
//! |---|---|---|
//! | **Startup** | | |
//! | increase the incarnation on each start | peers mistake the node for its previous incarnation | [`Incarnation::at_restart`](crate::Incarnation::at_restart) |
//! | seed the node from the operating system, and reseed it before each connection | handshake nonces repeat | [`Event::Reseeded`](crate::Event::Reseeded) |
//! | persist the node's state atomically, and pass it to the next start | the node loses its membership on restart | [`Action::Persist`](crate::Action::Persist) |
//! | report its mailboxes, functions and subscriptions, and the end of the startup, if the node holds early messages | messages and calls stay held | [`Event::MailboxOpened`](crate::Event::MailboxOpened), [`Event::FunctionRegistered`](crate::Event::FunctionRegistered), [`Event::Subscribed`](crate::Event::Subscribed), [`Event::StartupFinished`](crate::Event::StartupFinished) |
//! | **Connections** | | |
//! | try the addresses of a dial one after another, each with a timeout | dials hang | [`Action::Open`](crate::Action::Open) |
//! | report the remote address of an accepted connection | idle connections can lock peers out | [`Event::AcceptedFrom`](crate::Event::AcceptedFrom) |
//! | decode with the small frame limit until the handshake completes, and close the connection on a decode error | unauthenticated clients can exhaust memory | [`wire::decode`](crate::wire::decode) |
//! | report activity for long frames, and for messages that bypass the node | a slow lane is declared dead | [`Event::Heard`](crate::Event::Heard) |
//! | write control frames first, and close a connection whose control frames pile up | pings queue behind messages | [`queues::QueueGauge`] |
//! | account for each kind of frame in a send queue, and report `Event::Room` | one kind of traffic starves the others | [`queues::LaneShares`] |
//! | report immediately when a send queue is congested, and again when it has drained | the queue grows without bound | [`Event::Congested`](crate::Event::Congested), [`Event::Drained`](crate::Event::Drained) |
//! | compress frames on the channels that are configured for it | nothing is compressed | [`PeerRoutes::compresses`](crate::interface::PeerRoutes::compresses), [`wire::compress_frame`](crate::wire::compress_frame) |
//! | drain the send queue of a connection that closes with `flush`, and wait for the peer to close, up to a deadline | goodbyes and the last messages are lost | [`Action::Close`](crate::Action::Close) |
//! | call `Node::encrypt` and upgrade connections to TLS, or tell its user that it does not | a cluster with a secret communicates in plaintext | `tls` |
//! | **Messages** | | |
//! | retry a send that fails with `QueueFull` or `LaneDown` | messages are lost | [`Command::Send`](crate::Command::Send) |
//! | record each accepted message that it drops itself | no counter shows the loss | [`Node::loss_ledger`](crate::Node::loss_ledger) |
//! | name the sender of a message, if it runs processes without a host | messages to a member that is about to connect fail | [`Event::SendFrom`](crate::Event::SendFrom) |
//! | report the casts and plain messages that bypass the node | a broken lane loses them, and fires no monitor | [`Receivers::take_sent_messages`](queues::Receivers::take_sent_messages), [`Receivers::close_fast_path`](queues::Receivers::close_fast_path) |
//! | bound each mailbox, apply backpressure to its senders, and stop reading if it still overflows | memory use is unbounded | [`mailbox`] |
//! | report full subscribers of broadcasts | their senders get no backpressure | [`Event::SubscriberState`](crate::Event::SubscriberState) |
//! | tell the node which destinations exist | the node acknowledges messages that nobody receives | [`Node::handle_with`](crate::Node::handle_with) |
//! | drop messages for processes of another incarnation | a new process receives the messages of an old one | [`process_host`] |
//! | pass frames to its interposers, if it has any | the interposers see no traffic | [`messaging::interposition`](crate::messaging::interposition) |
//! | **Processes** | | |
//! | run actors, buffer their output while a receiver applies backpressure, and never drop a signal | messages are lost, and monitors never fire | [`process_host`] |
//! | reply to each request, including those for built-in functions | peers time out in `spawn_on` and `whereis_on` | [`Action::Serve`](crate::Action::Serve), [`built_in`] |
//! | hand off the shards and shut the processes down gracefully before `Command::Stop` | servers do not run `terminate`, and leases are not released | [`Command::HandOver`](crate::Command::HandOver), then [`stop::Stop`] |
//! | tell peers which calls it leaves unanswered, just before `Command::Stop` | calls that never began fail with `NoConnection` | [`Event::ServingStopped`](crate::Event::ServingStopped) |
//! | **Cluster** | | |
//! | respond to the queries for its broadcast stores and cost oracles, if it has any | each query times out | [`Action::Ask`](crate::Action::Ask) |
//! | follow the discovery policy, if it discovers nodes | nodes that start together form several clusters | [`discovery`] |
//! | announce a discovery when it creates one | peers under a partial view join more contacts than they need | [`Event::DiscoveryStarted`](crate::Event::DiscoveryStarted) |
//! | say whether a discovery has untried contacts | the node publishes to nobody before its first lookup has returned | [`Event::ContactsExpected`](crate::Event::ContactsExpected) |
//! | report which address has answered a dial, if it resolves host names | lanes dial a name that may lead to another node | [`Event::DialedAddress`](crate::Event::DialedAddress) |
//! | pass notifications and discovery results to the readiness check, if it serves health probes | an isolated node receives traffic | [`readiness`] |
//!
//! # Other methods that change a node
//!
//! Every input is an [`Event`](crate::Event), and a driver's choices at the start are the
//! [`DriverOptions`] of [`Node::start_with`](crate::Node::start_with). The exceptions below borrow the
//! driver's data, carry keys, or return a value to the driver. A driver in memory needs none of them.
//!
//! | Methods of `Node` | Purpose |
//! |---|---|
//! | `handle_with` | Handles an event, and tells the node which mailboxes exist. |
//! | `receive_broadcasts`, `send_burst` | Process broadcasts in batches. |
//! | `encrypt`, `change_secrets` | Set or rotate the keys and the shared secrets. |
//! | `hold_place` (hidden) | Keeps a call that waits for a session in order with other traffic. |
//! | `hold_call`, `take_held_call` (hidden) | Keep a call that a starting node holds in order with held messages, if the driver has its own call table. |
//!
//! # What the log contains
//!
//! - The core's events contain no payload, secret, seed or key, and escape control characters in a
//!   peer's text. Other targets can contain your data: the spans of `partisan::calls` add the key
//!   to a handler's events, a crash report quotes the message at `debug`, and the command prints what it
//!   receives.
//! - Each event has the field `node`, which the text format omits. A `peer` appears by its
//!   identifier if this node has not met it.
//! - Messages and calls that the tokio driver sends directly do not pass through the core, so
//!   `trace` omits them.
//! - Give your subscriber a maximum level of `info` when you do not debug. If any target is at
//!   `debug`, the core does a little work per event, and caches up to 16,384 node names.
//! - The wording and the fields may change in any release.
//!
//! # Components of the log
//!
//! A component logs under a target such as `partisan_proto::membership`.
//!
//! | Component | What it logs |
//! |---|---|
//! | `node` | events, timers and actions, at `trace` |
//! | `connections` | sessions, failed and delayed dials, and failure detection |
//! | `membership` | joins, and why a neighbor was chosen or dropped |
//! | `messaging` | the links of broadcast trees |
//! | `processes` | monitors and links that fire |
//! | `services` | shards that move, lost leases, and nodes that groups suspect |
//! | `driver` | everything outside the core; the targets do not begin with `partisan_proto` |

#[cfg(feature = "tls")]
#[doc(inline)]
pub use crate::connections::for_drivers::tls;
#[doc(inline)]
pub use crate::{
    membership::for_drivers::discovery,
    node::{DriverOptions, built_in, process_host, stop},
    processes::for_drivers::{call, host, mailbox},
};

pub mod queues {
    //! The send queue of a connection, and backpressure on its senders.

    #[doc(inline)]
    pub use crate::{
        connections::{
            pending::{Overflow, Pending},
            queue::{FLUSH_DEADLINE, HEARD_EVERY, QueueGauge, QueueLimits},
            shares::LaneShares,
        },
        interface::{
            context::Receivers,
            declaration::is_unreported_message,
            room::{Room, Share, SubscriberState},
        },
        messaging::broadcast::burst::{Burst, Pace},
        wire::frames::detach,
    };
}

#[doc(inline)]
pub use crate::node::readiness;

pub mod services {
    //! A driver's side of groups, topics, leases and keyed servers.

    pub use crate::services::client::open_calls::OpenCalls;
    #[doc(inline)]
    pub use crate::{
        processes::behaviour::TimeOfDay,
        services::{groups::sending::Recipient, leases::clocks::Clocks},
    };
}
