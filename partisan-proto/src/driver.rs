//! All that only a driver needs. Applications and users of an [`Endpoint`](crate::Endpoint) can skip
//! this module.
//!
//! A *driver* connects a [`Node`](crate::Node) to the world. `Endpoint`, `partisan-tokio` and
//! `partisan-sim` are drivers. Write your own only if you need frames, for example for a transport
//! that is not a stream of bytes.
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
//! A driver on real sockets has many more duties, which `docs/embedding.md` lists. The modules below
//! hold the rules for them, as plain values without locks or a clock. A driver with one thread
//! gets most of them from a [`ProcessHost`](process_host::ProcessHost).

#[cfg(feature = "tls")]
#[doc(inline)]
pub use crate::connections::tls;
#[doc(inline)]
pub use crate::{
    membership::discovery,
    messaging::fast_path,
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

pub mod services {
    //! A driver's side of groups, topics, leases and keyed servers.

    #[doc(inline)]
    pub use crate::processes::{
        client::Downs,
        groups::{Fanout, OFFER_PATIENCE, RECHECK, Recipient},
        keyed::{HostRequest, Locations, SharedLocations, nested_request},
        leases::{Clocks, FenceRequest},
        topics::{CopyWay, Draft, WaitingCopy},
    };
}
