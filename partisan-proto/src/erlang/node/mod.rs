//! One node of an Erlang cluster as a state machine: events in, actions out.
//!
//! Each peer has one outbound connection, which carries this node's messages, and inbound
//! connections for the peer's messages. A member is *up* while it has both. The membership manager
//! decides which peers to dial.
//!
//! The node has no real Erlang processes. The application registers names, and each outgoing
//! request gets a synthetic pid that lives until the request completes. The node itself emulates
//! Partisan's built-in processes for membership, monitors, RPC and broadcast.

mod authenticating;
mod broadcasts;
mod connections;
mod dialing;
mod dropped;
mod mailboxes;
mod membership;
mod monitors;
mod peers;
mod processes;
mod relay;
mod requests;
#[cfg(test)]
mod tests;
mod timers;
mod watchers;
mod watching;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use rand_core::Rng;

use super::config::{Config, Manager};
use super::interface::{Action, Answer, Command, CommandError, Event, Outbox};
use super::message::{Incoming, gen_cast, unwrap_envelopes};
use super::notification::{Counters, Notification};
use super::reference::{RefKind, RemoteRef};
use super::spec::NodeSpec;
use super::term::Term;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ConnectionId, Instant, NodeName, Nonces, Random, Seed, Ticket};
use connections::Connection;
use dialing::Join;
use mailboxes::Backlog;
pub use mailboxes::{MailboxLoad, Pause};
use membership::{FullMesh, HyParView, Membership};
use monitors::Owner;
use peers::Peer;
use processes::DedupCache;
use requests::PendingRequest;
use timers::{Timer, Timers};
use watchers::Watchers;

/// The sans-IO state machine of one member of an Erlang cluster.
///
/// It is driven like the native [`Node`](crate::Node): the driver passes events to [`Node::handle`]
/// and performs the actions.
#[derive(Debug)]
pub struct Node {
    config: Config,
    spec: Arc<NodeSpec>,
    now: Instant,
    actions: Vec<Action>,
    timers: Timers,
    random: Random,
    nonces: Nonces,
    /// Distinguishes this run's pids and references from those of earlier runs.
    incarnation: u32,
    last_id: u64,

    membership: Box<dyn Membership>,
    connections: OrderedMap<ConnectionId, Connection>,
    peers: OrderedMap<NodeName, Peer>,
    joins: Vec<Join>,

    names: OrderedSet<String>,
    /// The mailboxes that are more than half full, by name.
    backlogs: OrderedMap<String, Backlog>,
    /// The pause that the last event has caused.
    pause: Option<Pause>,
    /// Messages from this node to itself.
    local: VecDeque<(RefKind, Term)>,
    requests: OrderedMap<u64, PendingRequest>,
    /// How many of `requests` are watcher liveness checks rather than application requests.
    checks: usize,
    /// This node's monitors, keyed by the reference that the monitored node issued.
    monitors: OrderedMap<RemoteRef, (Owner, NodeName)>,
    /// The request ID of each call whose server is monitored, keyed by the monitor's reference.
    calls: OrderedMap<RemoteRef, u64>,
    /// `DOWN` messages that overtook the reply to their monitor request.
    early_downs: VecDeque<(RemoteRef, Term)>,
    /// Remote monitors on this node's processes.
    watchers: Watchers,
    /// Recently received messages that required an acknowledgment, for deduplication.
    seen: DedupCache,
    /// Recently delivered or sent broadcasts, for deduplication.
    broadcasts: DedupCache,
    /// Recently sent grafts, for limiting the attempts per broadcast.
    grafts: DedupCache,
    /// Notifications that have already been reported and must not be repeated.
    reported: Vec<Notification>,
    counters: Counters,
    stopped: bool,
}

impl Node {
    /// Starts a node as a cluster of one. `seed` should come from the operating system's RNG.
    #[must_use]
    pub fn start(
        now: Instant,
        spec: NodeSpec,
        seed: &Seed,
        config: Config,
        outbox: &mut Outbox,
    ) -> Self {
        let mut random = Random::fork(seed, "erlang");
        let spec = Arc::new(spec);
        let incarnation = random.next_u32();
        let me = Arc::clone(&spec);
        let membership: Box<dyn Membership> = match config.manager {
            Manager::Pluggable => Box::new(FullMesh::new(me, &mut random)),
            Manager::HyParView => Box::new(HyParView::new(me, incarnation)),
        };

        let mut node = Self {
            incarnation,
            membership,
            config,
            spec,
            now,
            actions: Vec::new(),
            timers: Timers::default(),
            random,
            nonces: Nonces::new(seed),
            last_id: 0,
            connections: OrderedMap::new(),
            peers: OrderedMap::new(),
            joins: Vec::new(),
            names: OrderedSet::new(),
            backlogs: OrderedMap::new(),
            pause: None,
            local: VecDeque::new(),
            requests: OrderedMap::new(),
            checks: 0,
            monitors: OrderedMap::new(),
            calls: OrderedMap::new(),
            early_downs: VecDeque::new(),
            watchers: Watchers::default(),
            seen: DedupCache::default(),
            broadcasts: DedupCache::default(),
            grafts: DedupCache::default(),
            reported: Vec::new(),
            counters: Counters::default(),
            stopped: false,
        };

        node.on_membership_interval();
        outbox.wake_at = node.timers.next();
        node
    }

    /// Handles an event. `now` must be monotonic.
    pub fn handle(&mut self, now: Instant, event: Event, outbox: &mut Outbox) {
        self.now = self.now.max(now);
        self.pause = None;
        // `set_mailbox_load` may have left a notification.
        outbox.actions.append(&mut self.actions);
        mem::swap(&mut self.actions, &mut outbox.actions);

        match event {
            Event::Accepted { connection } => self.on_accepted(connection),
            Event::Opened { connection } => self.on_opened(connection),
            Event::OpenFailed { connection, error } => self.on_open_failed(connection, error),
            Event::Received { connection, frame } => self.on_frame(connection, &frame),
            Event::Skipped { connection, length, front } => {
                self.on_skipped(connection, length, &front)
            }
            Event::Encrypted { connection, binding } => self.on_encrypted(connection, binding),
            Event::Closed { connection, reason } => self.on_closed(connection, reason),
            Event::Congested { connection } => self.on_congestion(connection, true),
            Event::Drained { connection } => self.on_congestion(connection, false),
            Event::Command { ticket, command } => self.on_command(ticket, command),
            Event::Wake => {}
        }

        while let Some(timer) = self.timers.take_due(self.now) {
            self.on_timer(timer);
        }
        while let Some((to, message)) = self.local.pop_front() {
            let me = self.spec.name().clone();
            self.on_message(Some(me), to, message);
        }

        mem::swap(&mut self.actions, &mut outbox.actions);
        outbox.wake_at = self.timers.next();
    }

    /// This node's spec: its name, addresses and channels.
    #[must_use]
    pub const fn spec(&self) -> &Arc<NodeSpec> {
        &self.spec
    }

    /// All members, including this node, in Erlang term order. In a HyParView cluster, these are
    /// this node and its neighbors.
    pub fn members(&self) -> impl Iterator<Item = &Arc<NodeSpec>> {
        self.membership.members().into_iter()
    }

    /// The members that are connected in both directions.
    pub fn connected(&self) -> impl Iterator<Item = &NodeName> {
        self.peers.iter().filter(|(_, peer)| peer.up).map(|(name, _)| name)
    }

    /// The event counters since the node started.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Connection(connection) => self.on_connection_timer(connection),
            Timer::Dial(name) => self.dial_member(&name),
            Timer::Join(number) => self.dial_contact(number),
            Timer::JoinDeadline(number) => self.fail_join_waiter(number, CommandError::Timeout),
            Timer::Membership => {
                self.on_membership_interval();
                self.check_all_watchers();
                self.reset_reported_if_full();
            }
            Timer::Request(number) => self.on_request_deadline(number),
            Timer::Retransmit(number) => self.retransmit(number),
        }
    }

    fn on_command(&mut self, ticket: Ticket, command: Command) {
        if self.stopped {
            return self.reply(ticket, Err(CommandError::Left));
        }

        let result = match command {
            Command::Join(address) => self.join(address, None),
            Command::SyncJoin { address, deadline } => {
                match self.join(address, Some((ticket, deadline))) {
                    Ok(_) => return,
                    error => error,
                }
            }
            Command::Leave => {
                self.leave();
                Ok(Answer::Done)
            }
            Command::Remove(name) => self.remove(&name),
            Command::Stop => {
                self.stop();
                Ok(Answer::Done)
            }
            Command::Register(name) => self.register(name),
            Command::Unregister { name, reason } => self.unregister(name, &reason),
            Command::Send { to, message } => self.send(&to, message),
            Command::Cast { to, message } => self.send(&to, gen_cast(message)),
            Command::Respond { to, reply } => self.respond(to, Ok(reply)),
            Command::Reject { to, reason } => self.reject(to, reason),
            Command::Broadcast { handler, id, payload } => self.broadcast(&handler, id, payload),
            Command::Demonitor(monitor) => self.demonitor(monitor),
            waiting => match self.request(ticket, waiting) {
                Ok(()) => return,
                Err(error) => Err(error),
            },
        };
        self.reply(ticket, result);
    }

    fn reply(&mut self, ticket: Ticket, result: Result<Answer, CommandError>) {
        self.actions.push(Action::Reply { ticket, result });
    }

    /// Whether a peer is known to run this library rather than Erlang's Partisan.
    fn is_rust_peer(&self, node: &NodeName) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_rust_peer)
    }

    fn notify(&mut self, notification: Notification) {
        self.actions.push(Action::Notify(notification));
    }

    const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the synthetic pid for a local ID.
    fn pid(&self, number: u64) -> RemoteRef {
        let text = format!("<{}.{number}.0>", self.incarnation);
        RemoteRef { node: self.spec.name().clone(), kind: RefKind::Pid(text) }
    }

    /// Returns the synthetic Erlang reference for a local ID.
    fn reference(&self, number: u64) -> RemoteRef {
        let text = format!("<0.{}.{number}.0>", self.incarnation);
        RemoteRef { node: self.spec.name().clone(), kind: RefKind::Reference(text) }
    }

    /// Extracts the local ID from a pid or reference, if this incarnation created it.
    fn local_id_of(&self, kind: &RefKind) -> Option<u64> {
        let (text, front) = match kind {
            RefKind::Pid(text) => (text, format!("<{}.", self.incarnation)),
            RefKind::Reference(text) => (text, format!("<0.{}.", self.incarnation)),
            RefKind::Name(_) => return None,
        };
        text.strip_prefix(&front)?.strip_suffix(".0>")?.parse().ok()
    }

    fn on_incoming(&mut self, connection: ConnectionId, incoming: Incoming) {
        let from = self.connections.get(&connection).and_then(|conn| conn.peer.clone());
        match incoming {
            Incoming::Greeting(name) => self.on_greeting(connection, name),
            Incoming::Hello(name, channel) => self.on_hello(connection, name, channel),
            Incoming::State(state) => self.on_state(connection, &state),
            Incoming::Ping { sender, id, time } => self.on_ping(connection, sender, id, time),
            Incoming::Pong => {}
            Incoming::Forward { to, acknowledge, message } if !connection.is_dialled() => {
                self.on_forwarded(connection, from, to, acknowledge, unwrap_envelopes(message));
            }
            Incoming::Membership(message) if !connection.is_dialled() => {
                self.on_membership_message(from, &message);
            }
            Incoming::Relay(relayed) if !connection.is_dialled() => {
                self.on_relayed(connection, from, relayed);
            }
            Incoming::Forward { .. } | Incoming::Membership(_) | Incoming::Relay(_) => {
                self.on_unknown(from, "a connection that this node dialed", &Term::atom("message"));
            }
        }
    }
}
