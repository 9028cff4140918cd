//! Runs only a membership manager and Plumtree, over a transport that you provide.
//!
//! An [`Overlay`] has no processes, services, channels or addresses. It identifies each peer by a
//! name that you choose, such as a public key or a number, and gives you opaque messages to send to
//! that peer.
//!
//! ```
//! use partisan_proto::overlay::{Output, Overlay, OverlayOptions};
//! use partisan_proto::{Incarnation, Instant, NodeName};
//!
//! let now = Instant::ZERO;
//! let names: [NodeName; 2] = ["alice".parse()?, "bob".parse()?];
//! let mut nodes = Vec::new();
//! for (index, name) in names.iter().enumerate() {
//!     let seed = [index as u8; 32]; // in production: random bytes
//!     nodes.push(Overlay::start(now, OverlayOptions::new(name.clone(), Incarnation(1), seed))?);
//! }
//! nodes[0].join(now, names[1].clone())?;
//!
//! // The transport: each message goes straight to the other node.
//! while let Some((from, output)) = (0..2).find_map(|it| Some((it, nodes[it].poll_output()?))) {
//!     match output {
//!         Output::Connect(peer) => nodes[from].on_link_up(now, &peer),
//!         Output::Send(_, message) => nodes[1 - from].on_message(now, &names[from], &message)?,
//!         Output::Notify(notification) => println!("{}: {notification}", names[from]),
//!         _ => {}
//!     }
//! }
//! assert_eq!(nodes[1].manager().members().len(), 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The `gossip` example broadcasts among 50 HyParView nodes, and adds timers and failures.
//!
//! # What the caller must do
//!
//! - After each call that takes `now`, and after [`Overlay::set_congested`], perform every [`Output`] of [`Overlay::poll_output`], in
//!   order.
//! - Call [`Overlay::on_wake`] at [`Overlay::wake_at`].
//! - Deliver each peer's messages intact, reliably and in FIFO order. A lost, duplicated or
//!   reordered message closes the session with that peer. The overlay opens a new one if it still
//!   needs it.
//! - Report a failed link or peer with [`Overlay::on_link_down`]. The overlay also finds silent
//!   links by pings. If your transport detects those itself, you may disable `connections.keep_alive`.
//!
//! # Choosing a manager
//!
//! | To run | Set `config.manager` to |
//! |---|---|
//! | HyParView, SCAMP, a full mesh or client-server | that manager |
//! | Plumtree over chosen peers | `Static`, and [`join`](Overlay::join) each peer from both sides |
//! | your own manager | `Custom`, and use [`Overlay::with_manager`] |
//!
//! Plumtree starts with the first broadcast. Until then it sends nothing and allocates nothing.
//!
//! The manager, Plumtree and the sessions are the same code that a [`Node`](crate::Node) runs. A
//! session therefore begins with the same four-message handshake, which checks the cluster name,
//! the incarnation and the secret, and resolves simultaneous dials. Nothing is encrypted. Overlays
//! can talk only to each other, not to nodes that use TCP.
//!
//! # Costs
//!
//! In the `gossip` example, whose views change a lot, two in five messages open, probe or close a
//! session. Built for x86-64 with `opt-level = "s"`, LTO, `panic = "abort"` and no symbols, its
//! binary has 1.0 MB, against 3.1 MB for the `std_net` example, which uses an `Endpoint`, and 0.3
//! MB for an empty program.
//!
//! # Compared with other libraries
//!
//! | | `Overlay` | foca | iroh-gossip's `proto` |
//! |---|---|---|---|
//! | Membership | HyParView, X-BOT, SCAMP, full mesh, client-server, static, or your own | SWIM | HyParView |
//! | Broadcast | Plumtree | Piggybacked on SWIM's messages | Plumtree, with one swarm for each topic |
//! | Transport | Reliable and ordered | Datagrams | Reliable and ordered |
//! | A peer is | A name | Your type | Your type |
//! | Messages are | Bytes | Bytes, in a codec that you choose | Serde values |
//! | Outputs | You poll a queue. | It calls your `Runtime`. | Each input returns an iterator. |
//! | Timers | One deadline | You schedule each timer. | You schedule each timer. |
//! | `no_std` | Yes | Yes | No |
//!
//! # Backpressure, names and silent links
//!
//! `broadcast` accepts up to one cache of messages that the neighbors have not acknowledged. It
//! then fails with `QueueFull` until `Notification::BroadcastsWritable`. Call `set_congested` while
//! your transport has more than about 1 MiB queued for a peer, because a whole cache may otherwise
//! wait there, ahead of the control messages.
//!
//! Notifications and broadcasts identify a node by the hash of its name, which `name_of` looks up.
//! Pings detect a silent link within ten seconds.

pub(crate) mod address;
pub(crate) mod links;
mod parts;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use self::address::address_of;
use self::links::{Arrival, Links, Message};
use self::parts::probe_timer;
use crate::config::{BroadcastConfig, Config, ManagerConfig};
use crate::connections::Connections;
use crate::interface::{
    Answer, Broadcast, Command, Contact, Environment, Neighbors, Notification, Question,
    QuestionId, Response, Room, Routes, Snapshot,
};
use crate::membership::Manager;
use crate::membership::start::NodeOptions;
use crate::messaging::broadcast::Broadcasts;
use crate::types::{
    CloseReason, CommandError, ConfigError, DecodeError, HandlerId, Incarnation, Instance, Instant,
    NodeId, NodeName, NodeSpec, OpenError, Seed, Tag, Ticket,
};
use crate::wire::BroadcastMessage;

/// The options with which an [`Overlay`] starts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OverlayOptions {
    /// The name by which other nodes' transports reach this one. At most 252 bytes, where each byte
    /// other than an ASCII letter, a digit, `-` or `.` counts as three.
    pub name: NodeName,
    /// Must increase with each start. For example, use the Unix time in milliseconds.
    pub incarnation: Incarnation,
    /// The seed of all random numbers. Generate a new one for each start.
    pub seed: Seed,
    /// The tags of the node, such as its role under the client-server manager.
    pub tags: Vec<Tag>,
    /// The last [`Output::Store`] of the previous start, if any.
    pub snapshot: Option<Snapshot>,
    /// An overlay reads `manager`, `broadcast`, `connections`, `cluster` and the secrets. The peers
    /// of the static manager need no addresses. The default is a full mesh.
    pub config: Config,
}

impl OverlayOptions {
    /// Options without tags or stored state.
    #[must_use]
    pub fn new(name: NodeName, incarnation: Incarnation, seed: Seed) -> Self {
        Self {
            name,
            incarnation,
            seed,
            tags: Vec::new(),
            snapshot: None,
            config: Config::default(),
        }
    }

    /// Validates the options, and derives the addresses of this node and its static peers from
    /// their names.
    fn split(self) -> Result<(NodeOptions, Config), ConfigError> {
        let Self { name, incarnation, seed, tags, snapshot, mut config } = self;
        config.on_demand.enabled = false;
        if let ManagerConfig::Static(fixed) = &mut config.manager {
            for peer in &mut fixed.peers {
                peer.addresses = vec![address_of(&peer.name)?];
            }
        }

        let spec = NodeSpec::with_one_lane(name.clone(), address_of(&name)?, tags)
            .map_err(|error| ConfigError::BadPeer { name, error })?;
        let options = NodeOptions { spec, incarnation, seed, snapshot, manager: None };
        options.validate(&config)?;
        Ok((options, config))
    }
}

/// An action for the caller to perform, or an event that an [`Overlay`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Open a link to this peer, unless one exists. Then call [`Overlay::on_link_up`], or
    /// [`Overlay::on_link_down`] if that fails. A connectionless transport calls `on_link_up`
    /// immediately. Without either call, the overlay tests the link with one message after
    /// `connections.dial_timeout`, and the attempt fails after `connections.handshake_timeout`.
    Connect(NodeName),
    /// Send this message to a peer, or drop it if the link is down. It has at most 64 KiB, unless
    /// it carries a longer broadcast.
    Send(NodeName, Vec<u8>),
    /// The overlay no longer needs the link. You may close it once its messages have been sent,
    /// or keep it.
    Disconnect(NodeName),
    /// A broadcast, delivered at most once to each node, including its sender. A node that is
    /// partitioned or clearly slow may miss it, and then gets [`Notification::BroadcastsMissed`].
    Deliver(Arc<BroadcastMessage>),
    /// A cluster event, such as [`Notification::NeighborUp`] or [`Notification::MemberJoined`].
    Notify(Notification),
    /// The result of an [`Overlay::command`].
    Reply(Ticket, Result<Answer, CommandError>),
    /// An encoded [`Snapshot`] to persist, so that the node finds its cluster after a restart. You
    /// may ignore it.
    Store(Bytes),
    /// A query for a broadcast store or a cost oracle, if you have configured one. Respond with
    /// [`Overlay::answer`].
    Ask(QuestionId, Question),
}

/// A membership manager and Plumtree, without I/O: see [the module](self).
#[derive(Debug)]
#[doc(alias("gossip", "plumtree", "hyparview", "swarm"))]
pub struct Overlay<M: ?Sized = dyn Manager> {
    pub(crate) environment: Environment,
    pub(crate) manager: Box<M>,
    connections: Connections,
    broadcast: Broadcasts,
    links: Links,
    output: VecDeque<Output>,
    last_ticket: u64,
}

impl Overlay {
    /// Starts an overlay with the manager of `options.config`.
    ///
    /// # Errors
    /// [`ConfigError`] for invalid options, or a snapshot of another node.
    pub fn start(now: Instant, options: OverlayOptions) -> Result<Self, ConfigError> {
        let (mut options, config) = options.split()?;
        let manager = options.take_manager(&options.me(), &config.manager)?;
        Ok(Self::started(now, &options, config, manager))
    }
}

impl<M: Manager + ?Sized> Overlay<M> {
    /// Starts an overlay with the manager that `create` returns. That can be your own manager, or a
    /// built-in one, in which case the other built-in managers are not linked into your program.
    /// `config.manager` must still say whether it builds a full mesh: see
    /// [`ManagerConfig::Custom`].
    ///
    /// # Errors
    /// [`ConfigError`] for invalid options, or the error that `create` returns.
    pub fn with_manager(
        now: Instant,
        options: OverlayOptions,
        create: impl FnOnce(&NodeOptions) -> Result<Box<M>, ConfigError>,
    ) -> Result<Self, ConfigError> {
        let (options, config) = options.split()?;
        Ok(Self::started(now, &options, config, create(&options)?))
    }

    fn started(now: Instant, options: &NodeOptions, config: Config, manager: Box<M>) -> Self {
        let environment = Environment::new(now, options.me(), config, Routes::with_one_lane());
        let mut overlay = Self::new(environment, &options.seed, manager);
        overlay.step(|parts, cx| {
            parts.broadcast.start(cx);
            parts.manager.start(cx);
        });
        overlay
    }

    /// Creates an overlay without starting its components.
    pub(crate) fn new(environment: Environment, seed: &Seed, manager: Box<M>) -> Self {
        Self {
            environment,
            manager,
            connections: Connections::new(seed),
            broadcast: Broadcasts::new(seed),
            links: Links::new(seed),
            output: VecDeque::new(),
            last_ticket: 0,
        }
    }

    /// Joins the cluster of a peer, in the background: see [`Command::Join`].
    ///
    /// # Errors
    /// The peer is this node, or too many joins are in progress. [`CommandError::NoAddress`] means
    /// that the name is longer than [`OverlayOptions::name`] allows.
    pub fn join(&mut self, now: Instant, peer: NodeName) -> Result<(), CommandError> {
        self.execute(now, Command::Join(Contact { name: Some(peer), addresses: Vec::new() }))
    }

    /// Sends a message to all nodes, with the default handler: see [`Command::Broadcast`].
    ///
    /// # Errors
    /// The message is too large. `QueueFull` means that a whole cache (`broadcast.cache`) of earlier
    /// broadcasts has not reached all neighbors yet: retry at [`Notification::BroadcastsWritable`].
    pub fn broadcast(
        &mut self,
        now: Instant,
        payload: impl Into<Bytes>,
    ) -> Result<(), CommandError> {
        let handler = HandlerId::of_library(BroadcastConfig::DEFAULT_HANDLER);
        let broadcast = Broadcast { handler, key: Bytes::new(), payload: payload.into() };
        self.execute(now, Command::Broadcast(broadcast))
    }

    /// Submits a membership or broadcast command, such as [`Command::Leave`], [`Command::Remove`]
    /// or [`Command::Stop`]. Contacts and specs need only names, not addresses. Exactly one
    /// [`Output::Reply`] with the returned ticket follows. Other commands fail with
    /// [`CommandError::NotSupported`].
    pub fn command(&mut self, now: Instant, command: Command) -> Ticket {
        self.set_time(now);
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.step(|parts, cx| parts.command(cx, ticket, command));
        ticket
    }

    /// Handles a message from a peer. If the peer opened the link, there is no need to call
    /// [`Overlay::on_link_up`] first.
    ///
    /// # Errors
    /// The bytes are not exactly one [`Output::Send`] message. The overlay ignores them, as if the
    /// transport had lost them.
    pub fn on_message(
        &mut self,
        now: Instant,
        from: &NodeName,
        message: &[u8],
    ) -> Result<(), DecodeError> {
        let message = Message::decode(message, self.environment.config.connections.max_frame)?;
        let (connection, reason) = match self.demultiplex(now, from, message) {
            Arrival::Ignored => return Ok(()),
            Arrival::Accepted(connection, frame) => {
                self.step(|parts, cx| parts.connections.on_accepted(cx, connection, None));
                self.step(|parts, cx| parts.receive(cx, connection, frame));
                return Ok(());
            }
            Arrival::Frame(connection, frame) => {
                self.step(|parts, cx| parts.receive(cx, connection, frame));
                return Ok(());
            }
            Arrival::Closed(connection) => {
                self.links.remove(connection, &mut self.output);
                (connection, CloseReason::ClosedByPeer)
            }
            Arrival::Broken(connection) => {
                self.links.close(connection, &mut self.output);
                (connection, CloseReason::Broken)
            }
        };

        self.step(|parts, cx| parts.connections.on_closed(cx, connection, reason));
        Ok(())
    }

    /// Reports that the link of an [`Output::Connect`] can carry messages.
    pub fn on_link_up(&mut self, now: Instant, peer: &NodeName) {
        self.set_time(now);
        for connection in self.links.on_up(peer.id()) {
            self.environment.timers.cancel(probe_timer(connection));
            self.step(|parts, cx| parts.connections.on_opened(cx, connection));
        }
    }

    /// Reports that a link could not be opened, or has broken. If the manager still needs the peer,
    /// another [`Output::Connect`] follows, with exponential backoff.
    pub fn on_link_down(&mut self, now: Instant, peer: &NodeName) {
        self.set_time(now);
        let (was_up, connections) = self.links.on_down(peer.id());
        for connection in connections {
            self.environment.timers.cancel(probe_timer(connection));
            self.step(|parts, cx| match was_up {
                true => parts.connections.on_closed(cx, connection, CloseReason::Broken),
                false => parts.connections.open_failed(cx, connection, OpenError::Unreachable),
            });
        }
    }

    /// Marks a peer as congested, until you clear the flag or the session closes. Meanwhile, its
    /// broadcasts wait in the cache, and it may request them from another neighbor. Clearing the flag
    /// produces output. A peer that stays congested for seconds is skipped
    /// ([`min_link_rate`](BroadcastConfig::min_link_rate)).
    pub fn set_congested(&mut self, peer: &NodeName, is_congested: bool) {
        if let Some(connection) = self.environment.routes.membership_connection(peer.id()) {
            self.broadcast.set_room(connection, if is_congested { Room::NONE } else { Room::ALL });
            self.step(|parts, cx| parts.broadcast.on_drained(cx, peer.id()));
        }
    }

    /// Responds to an [`Output::Ask`].
    pub fn answer(&mut self, now: Instant, id: QuestionId, response: Response) {
        self.set_time(now);
        self.step(|parts, cx| match response {
            Response::Cost(_) => parts.manager.answered(cx, id, &response),
            _ => parts.broadcast.on_response(cx, id, response),
        });
    }

    /// Fires the timers that are due. Calling it early is harmless.
    pub fn on_wake(&mut self, now: Instant) {
        self.set_time(now);
        while let Some(timer) = self.environment.timers.pop_due(self.environment.now) {
            self.on_timer(timer);
        }
    }

    /// When [`Overlay::on_wake`] is due. Each call that takes `now` may change it.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        self.environment.timers.next().map(|(at, _)| at)
    }

    /// Returns the next output. The queue is unbounded, so drain it after each call.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    /// The manager, which knows the members, the views and the joins in progress.
    #[must_use]
    pub fn manager(&self) -> &M {
        &self.manager
    }

    /// The connected peers over which broadcasts travel.
    #[must_use]
    pub const fn neighbors(&self) -> &Neighbors {
        &self.environment.neighbors
    }

    /// Returns the name of a node that a notification or a broadcast identifies by its hash.
    ///
    /// An overlay knows its own name, those of its members and links, and those of the last 256
    /// peers whose links have closed. Under a partial view, the sender of a broadcast may be none of
    /// them, so put its name into the payload if the receivers need it.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<NodeName> {
        let me = Some(&self.environment.me.spec).filter(|spec| spec.id() == node);
        let known = me.map(|spec| spec.name()).or_else(|| self.links.name_of(node));
        known.cloned().or_else(|| Some(self.manager.member(node)?.spec.name().clone()))
    }

    /// This node's identifier and its current incarnation.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.environment.me.instance
    }

    fn demultiplex(&mut self, now: Instant, from: &NodeName, message: Message) -> Arrival {
        // A message proves that the link is up, even if the peer opened it while this node's own
        // `Output::Connect` was still pending.
        self.on_link_up(now, from);
        self.links.on_message(from, message, &mut self.output)
    }

    /// Submits a command, and removes its immediate reply from the output queue.
    fn execute(&mut self, now: Instant, command: Command) -> Result<(), CommandError> {
        let ticket = self.command(now, command);
        let is_reply = |output: &Output| matches!(output, Output::Reply(of, _) if *of == ticket);
        match self.output.iter().rposition(is_reply).and_then(|at| self.output.remove(at)) {
            Some(Output::Reply(_, result)) => result.map(drop),
            _ => Ok(()),
        }
    }

    fn set_time(&mut self, now: Instant) {
        self.environment.now = self.environment.now.max(now);
    }
}
