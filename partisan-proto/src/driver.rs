//! All that only a driver needs. Applications and users of an [`Endpoint`](crate::Endpoint) can skip
//! this module.
//!
//! A *driver* connects a [`Node`](crate::Node) to the world. `Endpoint`, `partisan-tokio` and
//! `partisan-sim` are drivers. Write your own only if you need frames, for example for a transport
//! that is not a stream of bytes. The parts that only a driver with several threads needs are hidden here, and
//! documented in the source.
//!
//! # Driving a node
//!
//! 1. Call [`Node::start`](crate::Node::start), and then [`Node::handle`](crate::Node::handle) for
//!    each [`Event`](crate::Event), with the time of a clock that never goes back.
//! 2. After each call, perform the actions in the [`Outbox`](crate::Outbox), in their order.
//! 3. At its time `wake_at`, call `handle` with `Event::Wake`, unless another event came before.
//!
//! Two nodes, and the simplest thing that can carry frames between them:
//!
//! ```
//! use std::collections::VecDeque;
//! use std::sync::Arc;
//! use partisan_proto::types::{ConnectionId, Ticket};
//! use partisan_proto::*;
//!
//! let config = Arc::new(Config::default());
//! let mut queue = VecDeque::new(); // (to which node, what)
//! let mut outboxes = [Outbox::default(), Outbox::default()];
//! let mut nodes = Vec::new();
//! for (port, name) in [(9000, "alice@host"), (9001, "bob@host")] {
//!     let address: Address = format!("127.0.0.1:{port}").parse()?;
//!     let spec = NodeSpec::new(name.parse()?, vec![address], &config.channels, vec![])?;
//!     let incarnation = Incarnation(1); // greater at each start
//!     let seed = [port as u8; 32]; // in production: random bytes
//!     let options = NodeOptions { spec, incarnation, seed, snapshot: None, manager: None };
//!     let outbox = &mut outboxes[nodes.len()];
//!     nodes.push(Node::start(Instant::ZERO, options, config.clone(), outbox)?);
//! }
//!
//! let contact = Contact::at("127.0.0.1:9001".parse()?);
//! queue.push_back((0, Event::Command { ticket: Ticket(1), command: Command::Join(contact) }));
//!
//! // Connection n of one end is connection n of the other: dialed here, accepted there.
//! let other_end = |id: ConnectionId| ConnectionId::from_u64(id.as_u64() ^ 1);
//! while let Some((index, event)) = queue.pop_front() {
//!     nodes[index].handle(Instant::from_secs(1), event, &mut outboxes[index]);
//!     for action in outboxes[index].actions.drain(..) {
//!         match action {
//!             Action::Open { connection, .. } => {
//!                 queue.push_back((1 - index, Event::Accepted { connection: other_end(connection) }));
//!                 queue.push_back((index, Event::Opened { connection }));
//!             }
//!             Action::Send { connection, frame } => {
//!                 let connection = other_end(connection);
//!                 queue.push_back((1 - index, Event::Received { connection, frame }));
//!             }
//!             Action::Close { connection, reason, .. } => {
//!                 let connection = other_end(connection);
//!                 queue.push_back((1 - index, Event::Closed { connection, reason }));
//!             }
//!             Action::Notify(notification) => println!("{index}: {notification}"),
//!             Action::Deliver(_) | Action::DeliverBroadcast(_) | Action::Reply { .. } => {}
//!             Action::Persist(_) | Action::Ask { .. } => {}
//!             // No process lives here.
//!             Action::Signal { .. } | Action::Serve(_) | Action::End { .. } => {}
//!         }
//!     }
//! }
//! assert_eq!(nodes[0].members().len(), 2);
//! assert_eq!(nodes[1].members().len(), 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The duties of a driver
//!
//! On real sockets there is more to do. The modules below hold the rules, as plain values without
//! locks or a clock. With one thread, a [`ProcessHost`](process_host::ProcessHost) keeps the duties
//! of processes, destinations and incarnations, and holds the mailboxes.
//!
//! | a driver must | or else | see |
//! |---|---|---|
//! | **Start** | | |
//! | give each start a greater incarnation | peers take the node for its earlier run | [`Incarnation::at_restart`](crate::Incarnation::at_restart) |
//! | take the seed from the operating system, and report a fresh one before each connection | nonces repeat | [`Event::Reseeded`](crate::Event::Reseeded) |
//! | replace the stored state atomically, and pass it to the next start | the node forgets its cluster | [`Action::Persist`](crate::Action::Persist) |
//! | **Connections** | | |
//! | try the addresses of a dial in order, each for a limited time | dials hang | [`Action::Open`](crate::Action::Open) |
//! | report the address of an accepted connection | idle connections keep peers out | [`Event::AcceptedFrom`](crate::Event::AcceptedFrom) |
//! | decode with the small frame limit until the handshake has ended, and close on an error | strangers take memory | [`wire::decode`](crate::wire::decode) |
//! | report long frames and messages that arrive past the node | a slow lane counts as dead | [`Event::Heard`](crate::Event::Heard) |
//! | write control frames first, and close a connection whose control frames pile up | pings wait behind messages | [`queues::QueueGauge`] |
//! | count each kind of frame in a queue, and report `Event::Room` | one kind of traffic starves the others | [`queues::LaneShares`] |
//! | report a full queue at once, and when it has drained | the queue has no bound | [`Event::Congested`](crate::Event::Congested), [`Event::Drained`](crate::Event::Drained) |
//! | compress where the channel says so | nothing is compressed | [`PeerRoutes::compresses`](crate::PeerRoutes::compresses), [`wire::compress_frame`](crate::wire::compress_frame) |
//! | write the queue of a connection that closes with `flush`, and wait for the peer's close, within a deadline | goodbyes and last messages are lost | [`Action::Close`](crate::Action::Close) |
//! | call `Node::encrypt` and turn connections to TLS, or tell its user that it does not | a cluster with a secret talks in plain text | `tls` |
//! | **Messages** | | |
//! | keep a send that fails with `QueueFull` or `LaneDown`, and repeat it | messages are lost | [`Command::Send`](crate::Command::Send) |
//! | bound each mailbox, ask its senders to wait, and stop reading beyond that | memory has no bound | [`mailbox`] |
//! | say which destinations exist | the node acknowledges messages that nobody gets | [`Node::handle_with`](crate::Node::handle_with) |
//! | drop a message for a process of another incarnation | a new process gets the messages of an old one | [`process_host`] |
//! | show frames to the interposers, if it has any | they see nothing | [`messaging::interposition`](crate::messaging::interposition) |
//! | **Processes** | | |
//! | run actors, let their output wait for slow receivers, and never drop a signal | messages are lost, monitors never fire | [`process_host`] |
//! | answer each request, those for built-in functions too | `spawn_on` and `whereis_on` of peers time out | [`Action::Serve`](crate::Action::Serve), [`built_in`] |
//! | hand over the shards, and end the processes in order before `Command::Stop` | servers do not terminate, leases are not given back | [`Command::HandOver`](crate::Command::HandOver), then [`host::Stop`] |
//! | **Cluster** | | |
//! | answer the questions of broadcast stores and cost oracles, if it has any | each waits for its deadline | [`Action::Ask`](crate::Action::Ask) |
//! | follow the policy of discovery, if it looks for nodes | nodes that start together form several clusters | [`discovery`] |
//! | pass notifications and findings to the rule of readiness, if it answers probes | a node that is alone gets traffic | [`readiness`] |

#[cfg(feature = "tls")]
#[doc(inline)]
pub use crate::connections::tls;
#[cfg_attr(not(api_check), doc(hidden))]
pub use crate::messaging::fast_path;
#[doc(inline)]
pub use crate::{
    membership::discovery,
    node::{built_in, process_host},
    processes::{call, host, mailbox},
};

pub mod queues {
    //! The queue of a connection, and the senders that wait for it.

    #[doc(inline)]
    pub use crate::{
        connections::{
            FLUSH_DEADLINE, HEARD_EVERY, LaneShares, Overflow, Pending, QueueGauge, QueueLimits,
            RecordFrame,
        },
        interface::{HeldSenders, Receivers, Room, Share},
        messaging::broadcast::{Burst, Pace},
        wire::detach,
    };
}

#[doc(inline)]
pub use crate::node::readiness;

pub mod services {
    //! A driver's side of groups, topics, leases and keyed servers.

    #[doc(hidden)]
    pub use crate::processes::offer::DirectDelivery;
    #[doc(inline)]
    pub use crate::processes::{
        behaviour::TimeOfDay,
        groups::{OFFER_PATIENCE, Recipient},
        leases::Clocks,
    };
    #[cfg_attr(not(api_check), doc(hidden))]
    pub use crate::{
        processes::{
            client::Downs,
            groups::{Fanout, RECHECK},
            keyed::{DirectCall, Locations, SharedLocations, nested_request},
            offer::RunMailboxes,
            topics::{CopyWay, Draft, WaitingCopy, record::EventRun},
        },
        types::rtt::RttEstimator,
    };
}
