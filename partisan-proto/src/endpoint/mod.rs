//! A whole node for one thread: bytes and time go in; bytes, messages and events come out.
//!
//! An [`Endpoint`] joins a [`Node`] with all that a driver would otherwise write: framing, the
//! priority of control frames, compression, congestion, flow control, mailboxes, actors, built-in
//! functions, interposers, discovery, readiness and the orderly stop. With the feature `tls` it
//! encrypts by the shared secret. The driver opens sockets, moves bytes, stores a file and sleeps.
//!
//! # The loop
//!
//! 1. Sleep until a socket is ready, or until [`Endpoint::wake_at`].
//! 2. Report new sockets ([`Endpoint::accept`], [`Endpoint::on_connected`]). Read and write those
//!    that are ready ([`Endpoint::read_buffer`], [`Endpoint::write_buffer`]).
//! 3. Perform each [`Io`] of [`Endpoint::poll_io`].
//! 4. Handle each [`EndpointEvent`] of [`Endpoint::poll_event`], and do what the application likes.
//!
//! Each `now` is the time of one clock that never goes back. `examples/mio.rs` is such a loop, and
//! the example `tick` of `partisan-tokio` is one with a fixed tick.
//!
//! | to | use |
//! |---|---|
//! | join, leave, and ask about members | [`join`](Endpoint::join), [`discover`](Endpoint::discover), [`command`](Endpoint::command), [`node`](Endpoint::node) |
//! | send | [`send`](Endpoint::send), [`send_reliable`](Endpoint::send_reliable), [`broadcast`](Endpoint::broadcast) |
//! | receive | [`open_mailbox`](Endpoint::open_mailbox) and [`recv`](Endpoint::recv), [`subscribe`](Endpoint::subscribe) and [`recv_broadcast`](Endpoint::recv_broadcast) |
//! | run actors, servers and supervisors | [`spawn`](Endpoint::spawn), [`register_function`](Endpoint::register_function) |
//! | use groups, topics, leases and keys | the handles of [`client`](crate::processes::client), with [`request`](Endpoint::request) and [`take_outcome`](Endpoint::take_outcome), [`listen`](Endpoint::listen) and [`take_event`](Endpoint::take_event) |
//! | vote, hold a lease, host keyed servers | [`leases`](Endpoint::leases), [`check_lease`](Endpoint::check_lease), [`start_keyed`](Endpoint::start_keyed) |
//! | call, monitor, use streams | [`attach`](Endpoint::attach), [`act`](Endpoint::act), [`receive`](Endpoint::receive) |
//! | end | [`stop`](Endpoint::stop), [`retire`](Endpoint::retire), [`is_stopped`](Endpoint::is_stopped) |
//!
//! # Memory is bounded in both directions
//!
//! A send that finds no room fails, and [`EndpointEvent::Writable`] says when to try again. The output
//! of an actor waits by itself. A full mailbox asks its senders to wait; until they do, the endpoint
//! gives out no buffer for the socket that fills it. So a driver cannot read too much by mistake.
//!
//! # Every frame passes the node
//!
//! The tokio driver lets plain messages and calls go past the node, so that its threads do not meet
//! there. On one thread that would gain little, and would need rules for the order of the two ways.
//! The price here is one copy of each payload in each direction.
//!
//! # A turn is bounded
//!
//! Actors run inside [`Endpoint::poll_io`], within [`Limits::turn_steps`] and [`Limits::turn_time`], and a
//! socket is read once in a turn. So a busy actor or a fast peer cannot keep the loop from its other
//! sockets and timers, nor from its tick. While work is left, [`Endpoint::wake_at`] is the present time.
//!
//! A keyed server or the holder of a lease begins each step on a new reading of the clock. Without
//! [`EndpointOptions::set_clocks`], each call of [`Endpoint::poll_io`] therefore runs at most one such step.

mod connection;
mod discovery;
mod frames;
mod group_sends;
mod handles;
#[cfg(feature = "arbitrary")]
mod harness;
mod messages;
mod network;
mod options;
mod output;
mod processes;
mod queue;
mod requests;
mod services;
mod sockets;
mod store;
#[cfg(test)]
mod tests;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod turn;

pub use handles::{Listener, RequestHandle};
#[cfg(feature = "arbitrary")]
pub use harness::{Harness, HarnessError};
pub use network::Network;
pub use options::{EncryptionMode, EndpointOptions, Limits, StartError};
pub use output::{EndpointEvent, Io};

// The types of its signatures that are documented with those for drivers.
#[doc(no_inline)]
pub use crate::{
    node::{
        built_in::Tags,
        readiness::{DiscoveryId, NotReady},
    },
    processes::{host::NameRefused, mailbox::Load},
};

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use self::connection::Connection;
use self::discovery::Discoveries;
use self::frames::Interposition;
use self::group_sends::GroupSends;
use self::messages::Senders;
use self::options::{DriverClocks, Entropy};
use self::output::Events;
use self::requests::Requests;
use self::store::Store;
use self::tls::Encryptor;
use self::turn::Turns;
use crate::config::{Encryption, Secret};
use crate::interface::{Action, Answer, Command, Contact, Event, Outbox, QuestionId, Response};
use crate::membership::Manager;
use crate::messaging::interposition::Side;
use crate::node::process_host::{HostEvent, ProcessHost};
use crate::node::readiness::Readiness;
use crate::node::{Node, NodeOptions};
use crate::processes::host::Catch;
use crate::processes::mailbox::Subscription;
use crate::services::client::Downs;
use crate::services::keyed::SharedLimits;
use crate::services::leases::{Clocks, LeaseOptions};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CommandError, ConfigError, ConnectionId, HandlerId, Incarnation, Instant, NodeId, NodeSpec,
    Serial, Ticket,
};

/// The ticket of the endpoint's own [`Command::Stop`]. Those of the application begin at 1.
const STOP_TICKET: Ticket = Ticket(0);

/// A whole node for one thread. The [module](self) says how to drive it.
#[derive(Debug)]
#[doc(alias("sans-io", "event loop"))]
pub struct Endpoint {
    now: Instant,
    clocks: Option<DriverClocks>,
    /// Notices suspends by those clocks.
    suspends: Option<Clocks>,
    node: Node,
    out: Outbox,
    /// Events for the node that follow from performing its actions.
    feedback: VecDeque<Event>,
    limits: Limits,
    entropy: Entropy,
    readiness: Readiness,
    discoveries: Discoveries,
    last_ticket: u64,

    io: VecDeque<Io>,
    events: Events,
    store: Store,
    turns: Turns,
    /// The application has made room at a receiver since the last turn.
    has_made_room: bool,

    connections: OrderedMap<ConnectionId, Connection>,
    accepted: u64,
    /// The deadlines of the connections that are dialed or closed.
    deadlines: OrderedSet<(Instant, ConnectionId)>,
    /// The connections whose next frame waits for room at its receiver.
    blocked: OrderedSet<ConnectionId>,
    /// The connections that are read again in the next turn.
    next_reads: OrderedSet<ConnectionId>,
    read_buffer: Vec<u8>,
    encryptor: Option<Encryptor>,
    requires_encryption: bool,
    interposition: Interposition,

    host: ProcessHost,
    /// The process of the lease server, and its options.
    lease_server: Option<(Serial, LeaseOptions)>,
    /// The pools that kinds of keyed servers share.
    keyed_limits: SharedLimits,
    requests: Requests,
    group_sends: GroupSends,
    /// Why the node refused the process that the application is spawning.
    not_spawned: Option<CommandError>,
    catch: Catch,
    subscriptions: OrderedMap<HandlerId, Subscription>,
    senders: Senders,
}

impl Endpoint {
    /// Starts a node. With a secret and the feature `tls` this takes a part of a second, in which the
    /// key is derived.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(now: Instant, options: EndpointOptions) -> Result<Self, StartError> {
        Self::start_as(now, options, &mut |_| Ok(None))
    }

    /// As [`Endpoint::start`], with a membership manager of the application in place of the configured
    /// one. `manager` creates it when the incarnation and the seed are known.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_with(
        now: Instant,
        options: EndpointOptions,
        mut manager: impl FnMut(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>,
    ) -> Result<Self, StartError> {
        Self::start_as(now, options, &mut |options| manager(options).map(Some))
    }

    fn start_as(
        now: Instant,
        options: EndpointOptions,
        manager: &mut MakeManager<'_>,
    ) -> Result<Self, StartError> {
        let EndpointOptions { config, encryption, mut stored, limits, mut entropy, .. } = options;
        limits.validate()?;
        let encrypts = config.secret.is_some() && encryption != EncryptionMode::Off;
        let encryptor = if encrypts { Encryptor::new()? } else { None };
        if encryptor.is_none() && encryption == EncryptionMode::Required {
            return Err(StartError::CannotEncrypt);
        }
        let last = stored.as_ref().map_or(Incarnation::NONE, |stored| stored.incarnation);
        let store = Store::open(&mut stored, &config.manager);
        let mut start = NodeOptions {
            spec: NodeSpec::new(options.name, options.addresses, &config.channels, options.tags)?,
            incarnation: last.at_restart(options.since_1970),
            seed: (entropy.0)(),
            snapshot: stored,
            manager: None,
        };
        start.manager = manager(&start)?;
        let readiness = Readiness::new(&start);
        let mut out = Outbox::default();
        let mut node = Node::start(now, start, Arc::new(config), &mut out)?;
        node.set_process_grace(limits.process_grace);
        let time_of_day = options::time_of_day(options.clocks.as_ref(), now, options.since_1970);
        let mut endpoint = Self {
            now,
            catch: options.host.catch,
            suspends: options.clocks.as_ref().map(|clocks| Clocks::new(clocks.read(), now)),
            clocks: options.clocks,
            host: ProcessHost::new(now, &node, options.host).with_time_of_day(time_of_day),
            node,
            out,
            feedback: VecDeque::new(),
            limits,
            entropy,
            readiness,
            discoveries: Discoveries::default(),
            last_ticket: 0,
            io: VecDeque::new(),
            events: Events::new(limits.events),
            store,
            turns: Turns::new(options.waker),
            has_made_room: false,
            connections: OrderedMap::new(),
            accepted: 0,
            deadlines: OrderedSet::new(),
            blocked: OrderedSet::new(),
            next_reads: OrderedSet::new(),
            read_buffer: vec![0; limits.read_chunk],
            encryptor,
            requires_encryption: encryption == EncryptionMode::Required,
            interposition: Interposition::default(),
            lease_server: None,
            keyed_limits: SharedLimits::default(),
            requests: Requests::default(),
            group_sends: GroupSends::default(),
            not_spawned: None,
            subscriptions: OrderedMap::new(),
            senders: Senders::default(),
        };
        endpoint.use_secrets();
        endpoint.settle();
        Ok(endpoint)
    }

    /// The identifier of this node.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.node.instance().node
    }

    /// The node, which answers questions about members, peers, processes and counters.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The next event for the application. Call it until it returns `None`, in each turn of the loop. While
    /// an event waits, [`Endpoint::wake_at`] is the present time, so a loop that leaves events never sleeps.
    pub fn poll_event(&mut self) -> Option<EndpointEvent> {
        self.events.pop()
    }

    /// When the next turn must begin at the latest. Ask right before the driver sleeps, since each
    /// other call may change it. A time that has passed means at once.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let is_idle = self.io.is_empty() && self.events.is_empty() && !self.turns.has_steps();
        let has_news = self.requests.has_news
            || self.requests.handles.has_drops()
            || self.store.has_confirmations();
        if !is_idle || has_news || self.has_made_room || !self.next_reads.is_empty() {
            return Some(self.now);
        }
        let timers = [
            self.out.wake_at.map(|(at, _)| at),
            self.host.wake_at(),
            self.deadlines.first().map(|(at, _)| *at),
            self.interposition.wake_at(),
            self.discoveries.wake_at(),
            self.senders.wake_at,
            self.group_sends.wake_at(),
            self.requests.wake_at(),
        ];
        let patience = self.blocked.iter().map(|id| self.connections.get(id)?.patient_until);
        timers.into_iter().chain(patience).flatten().min()
    }

    /// Joins the cluster of a contact, in the background: see [`Command::Join`].
    ///
    /// # Errors
    /// The contact is this node or has no address, or too many joins are under way.
    pub fn join(&mut self, now: Instant, contact: Contact) -> Result<(), CommandError> {
        self.set_time(now);
        self.execute(Command::Join(contact)).map(drop)
    }

    /// Gives the node any command. [`EndpointEvent::Reply`] with the returned ticket follows exactly
    /// once. Sends and [`Command::Stop`] do what the methods of these names do.
    pub fn command(&mut self, now: Instant, command: Command) -> Ticket {
        self.set_time(now);
        let result = match command {
            Command::Send(send) => self.send(now, send),
            Command::Broadcast(broadcast) => self.broadcast(now, broadcast).map(Answer::Broadcast),
            Command::SendReliable(send) => match self.send_reliable(now, *send) {
                Ok(ticket) => return ticket,
                Err(error) => Err(error),
            },
            Command::Spawn { .. } => {
                Err(CommandError::NotSupported("numbering processes; use `spawn` or `attach`"))
            }
            Command::Stop => {
                self.stop(now);
                Ok(Answer::Done)
            }
            Command::Register { name, .. } if self.host.has_mailbox(&name) => {
                Err(NameRefused::InUse.error(name))
            }
            command => {
                let ticket = self.ticket();
                self.handle(Event::Command { ticket, command });
                return ticket;
            }
        };
        let ticket = self.ticket();
        self.events.push(EndpointEvent::Reply { ticket, result });
        ticket
    }

    /// Answers an [`EndpointEvent::Question`].
    pub fn answer(&mut self, now: Instant, id: QuestionId, response: Response) {
        self.set_time(now);
        self.handle(Event::Answered { id, response });
    }

    /// Whether the node has met its cluster, and so is ready for traffic: see [`Readiness`].
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn check_ready(&self, now: Instant) -> Result<(), NotReady> {
        self.readiness.check_ready(&self.node, now)
    }

    /// Replaces the shared secret for new connections. The `previous` one is accepted, too. With the
    /// feature `tls` this takes a part of a second.
    ///
    /// # Errors
    /// A secret is too short, or the node was started without one. Nothing has changed then.
    pub fn change_secret(
        &mut self,
        secret: Secret,
        previous: Option<Secret>,
    ) -> Result<(), SecretError> {
        self.node.config().secret.as_ref().ok_or(SecretError::NoSecret)?;
        self.node.change_secrets(Some(secret), previous)?;
        self.use_secrets();
        Ok(())
    }

    /// Begins the orderly stop: shards move, the processes end, the node says goodbye, and the connections write
    /// their queues. The node stays a member for its peers. Go on with the loop until
    /// [`Endpoint::is_stopped`].
    pub fn stop(&mut self, now: Instant) {
        self.set_time(now);
        self.readiness.on_stop();
        self.host.stop(self.now, self.limits.process_grace);
        self.settle();
    }

    /// As [`Endpoint::stop`], for good: the node leaves its cluster before it says goodbye.
    pub fn retire(&mut self, now: Instant) {
        self.set_time(now);
        self.readiness.on_stop();
        self.host.retire(self.now, self.limits.process_grace);
        self.settle();
    }

    /// Whether the stop is complete, and the driver has no task left. Mailboxes can still be read.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.node.is_stopping() && self.connections.is_empty() && self.io.is_empty()
    }

    fn use_secrets(&mut self) {
        match &self.encryptor {
            Some(encryptor) => {
                let keys = encryptor.keys(self.node.config());
                self.node.encrypt(Encryption::new(self.requires_encryption, keys));
            }
            None if self.node.config().secret.is_some() => {
                self.events.push(EndpointEvent::NotEncrypting);
            }
            None => {}
        }
    }

    fn set_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    const fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Gives the node an event, and performs all that follows from it.
    fn handle(&mut self, event: Event) {
        self.feedback.push_back(event);
        self.settle();
    }

    /// Gives the node a command. Returns its ticket, and its result if the node answers at once.
    fn submit(&mut self, command: Command) -> (Ticket, Option<Result<Answer, CommandError>>) {
        let ticket = self.ticket();
        let event = Event::Command { ticket, command };
        self.host.handle(&mut self.node, self.now, event, &mut self.out);
        let is_reply =
            |one: &mut _| matches!(one, Action::Reply { ticket: of, .. } if *of == ticket);
        let result = match self.out.actions.extract_if(.., is_reply).next() {
            Some(Action::Reply { result, .. }) => Some(result),
            _ => None,
        };
        self.settle();
        (ticket, result)
    }

    /// As [`Endpoint::submit`], for a command that the node always answers at once.
    fn execute(&mut self, command: Command) -> Result<Answer, CommandError> {
        self.submit(command).1.unwrap_or(Ok(Answer::Done))
    }

    /// Performs the actions of the node and the events of the host, until none is left.
    fn settle(&mut self) {
        loop {
            let mut actions = mem::take(&mut self.out.actions);
            actions.drain(..).for_each(|action| self.perform(action));
            self.out.actions = actions;
            let next = self.feedback.pop_front().map(HostEvent::Node);
            match next.or_else(|| self.host.poll(self.now, &self.node)) {
                Some(event) => self.on_host_event(event),
                None => return self.wake_senders(),
            }
        }
    }

    /// Performs one action. Events that follow from it wait in `feedback`.
    fn perform(&mut self, action: Action) {
        if Downs::concerns(self.id(), &action) {
            self.requests.downs.on_action(self.now, &action);
        }
        let action = match action {
            Action::Serve(request) if self.is_for_store(&request) => {
                return self.store_fence(request);
            }
            action => action,
        };
        let Some(action) = self.host.on_action(&self.node, action) else { return };
        match action {
            Action::Open { connection, addresses, timeout } => {
                self.dial(connection, addresses, timeout);
            }
            Action::Send { connection, frame } => self.interpose(connection, Side::Sending, frame),
            Action::Close { connection, flush, .. } => self.close(connection, flush),
            Action::DeliverBroadcast(message) => self.deliver_broadcast(message),
            Action::Reply { ticket: STOP_TICKET, .. } => {}
            Action::Reply { ticket, result } => {
                self.senders.on_room();
                if !self.discoveries.on_reply(self.now, ticket, &result) {
                    self.events.push(EndpointEvent::Reply { ticket, result });
                }
            }
            Action::Persist(state) => self.store_membership(state),
            Action::Ask { id, question } => {
                self.events.offer(EndpointEvent::Question { id, question });
            }
            Action::Notify(notification) => {
                self.readiness.on_notification(&self.node, &notification);
                self.discoveries.on_notification(&notification);
                self.events.offer(EndpointEvent::Notification(notification));
            }
            // The host has performed these, or their receiver does not exist.
            Action::Deliver(_) | Action::Signal { .. } | Action::Serve(_) | Action::End { .. } => {}
        }
    }
}

/// Creates the manager of the application, if it has one.
type MakeManager<'a> =
    dyn FnMut(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError> + 'a;

/// Why the secret of an endpoint was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The new secret is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node runs without a secret.
    #[error("the node runs without a secret; restart it with one")]
    NoSecret,
}
