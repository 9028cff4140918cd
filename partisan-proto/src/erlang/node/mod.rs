//! One node of an Erlang cluster as a state machine: events in, actions out.

mod authenticating;
mod broadcasts;
mod connections;
mod dialing;
mod dropped;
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
use super::message::{Incoming, gen_cast, unwrapped};
use super::notification::{Counters, Notification};
use super::reference::{RefKind, RemoteRef};
use super::spec::NodeSpec;
use super::term::Term;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ConnectionId, Instant, NodeName, Nonces, Random, Seed, Ticket};
use connections::Connection;
use dialing::Join;
use membership::{FullMesh, HyParView, Membership};
use monitors::Owner;
use peers::Peer;
use processes::Seen;
use requests::PendingRequest;
use timers::{Timer, Timers};
use watchers::Watchers;

/// A member of an Erlang cluster, or a node that is alone.
///
/// It works as the native [`Node`](crate::Node): the driver passes events to [`Node::handle`] and
/// performs the actions.
#[derive(Debug)]
pub struct Node {
    config: Config,
    spec: Arc<NodeSpec>,
    now: Instant,
    actions: Vec<Action>,
    timers: Timers,
    random: Random,
    nonces: Nonces,
    /// Tells the references of this start of the node from those of earlier ones.
    incarnation: u32,
    last_number: u64,

    membership: Box<dyn Membership>,
    connections: OrderedMap<ConnectionId, Connection>,
    peers: OrderedMap<NodeName, Peer>,
    joins: Vec<Join>,

    names: OrderedSet<String>,
    /// Messages from this node to itself.
    local: VecDeque<(RefKind, Term)>,
    requests: OrderedMap<u64, PendingRequest>,
    /// How many of the requests are checks of watchers, and not of the application.
    checks: usize,
    /// The monitors of this node, by the reference that the other side made.
    monitors: OrderedMap<RemoteRef, (Owner, NodeName)>,
    /// The calls whose servers this node monitors, by the same kind of reference.
    calls: OrderedMap<RemoteRef, u64>,
    /// Ends of processes that overtook the answers to their monitor requests.
    early_downs: VecDeque<(RemoteRef, Term)>,
    /// The monitors of other nodes on processes of this one.
    watchers: Watchers,
    /// The acknowledged messages that were delivered lately.
    seen: Seen,
    /// The broadcasts that were delivered or sent lately.
    broadcasts: Seen,
    /// The requests for broadcasts that were made lately.
    grafts: Seen,
    /// The notifications that are not repeated.
    told: Vec<Notification>,
    counters: Counters,
    stopped: bool,
}

impl Node {
    /// Starts a node that is alone. The seed comes from the operating system.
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
            last_number: 0,
            connections: OrderedMap::new(),
            peers: OrderedMap::new(),
            joins: Vec::new(),
            names: OrderedSet::new(),
            local: VecDeque::new(),
            requests: OrderedMap::new(),
            checks: 0,
            monitors: OrderedMap::new(),
            calls: OrderedMap::new(),
            early_downs: VecDeque::new(),
            watchers: Watchers::default(),
            seen: Seen::default(),
            broadcasts: Seen::default(),
            grafts: Seen::default(),
            told: Vec::new(),
            counters: Counters::default(),
            stopped: false,
        };
        node.on_membership_interval();
        outbox.wake_at = node.timers.next();
        node
    }

    /// Handles an event. `now` never goes back.
    pub fn handle(&mut self, now: Instant, event: Event, outbox: &mut Outbox) {
        self.now = self.now.max(now);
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
            self.fire(timer);
        }
        while let Some((to, message)) = self.local.pop_front() {
            let me = self.spec.name().clone();
            self.on_message(Some(me), to, message);
        }
        mem::swap(&mut self.actions, &mut outbox.actions);
        outbox.wake_at = self.timers.next();
    }

    /// The description of this node.
    #[must_use]
    pub const fn spec(&self) -> &Arc<NodeSpec> {
        &self.spec
    }

    /// All members, this node included, in Erlang's order. In a HyParView cluster, these are the
    /// neighbors.
    pub fn members(&self) -> impl Iterator<Item = &Arc<NodeSpec>> {
        self.membership.members().into_iter()
    }

    /// The nodes to which messages can travel, and back.
    pub fn connected(&self) -> impl Iterator<Item = &NodeName> {
        self.peers.iter().filter(|(_, peer)| peer.up).map(|(name, _)| name)
    }

    /// How often each event has occurred since the start of the node.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    fn fire(&mut self, timer: Timer) {
        match timer {
            Timer::Connection(connection) => self.on_silence(connection),
            Timer::Dial(name) => self.dial_member(&name),
            Timer::Join(number) => self.dial_contact(number),
            Timer::JoinDeadline(number) => self.end_join_wait(number, CommandError::Timeout),
            Timer::Membership => {
                self.on_membership_interval();
                self.check_all_watchers();
                self.forget_told();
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

    /// Whether a peer is known to be a node of this library.
    fn is_kin(&self, node: &NodeName) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_kin)
    }

    fn notify(&mut self, notification: Notification) {
        self.actions.push(Action::Notify(notification));
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The pid of the process with this number.
    fn pid(&self, number: u64) -> RemoteRef {
        let text = format!("<{}.{number}.0>", self.incarnation);
        RemoteRef { node: self.spec.name().clone(), kind: RefKind::Pid(text) }
    }

    /// The reference with this number.
    fn reference(&self, number: u64) -> RemoteRef {
        let text = format!("<0.{}.{number}.0>", self.incarnation);
        RemoteRef { node: self.spec.name().clone(), kind: RefKind::Reference(text) }
    }

    /// The number in a pid or reference that this node made since its start.
    fn number_of(&self, kind: &RefKind) -> Option<u64> {
        let (text, front) = match kind {
            RefKind::Pid(text) => (text, format!("<{}.", self.incarnation)),
            RefKind::Reference(text) => (text, format!("<0.{}.", self.incarnation)),
            RefKind::Name(_) => return None,
        };
        text.strip_prefix(&front)?.strip_suffix(".0>")?.parse().ok()
    }

    fn on_incoming(&mut self, connection: ConnectionId, incoming: Incoming) {
        let from = self.connections.get(&connection).and_then(|known| known.peer.clone());
        match incoming {
            Incoming::Greeting(name) => self.on_greeting(connection, name),
            Incoming::Hello(name, channel) => self.on_hello(connection, name, channel),
            Incoming::State(state) => self.on_state(connection, &state),
            Incoming::Ping { sender, id, time } => self.on_ping(connection, sender, id, time),
            Incoming::Pong => {}
            Incoming::Forward { to, acknowledge, message } if !connection.is_dialled() => {
                if let Some((sender, clock)) = acknowledge
                    && !self.acknowledge(&sender, clock)
                {
                    self.counters.duplicates += 1;
                    return;
                }
                self.on_message(from, to, unwrapped(message));
            }
            Incoming::Membership(message) if !connection.is_dialled() => {
                self.on_membership_message(from, &message);
            }
            Incoming::Relay(relayed) if !connection.is_dialled() => {
                self.on_relayed(from, relayed);
            }
            Incoming::Forward { .. } | Incoming::Membership(_) | Incoming::Relay(_) => {
                self.on_unknown(from, "a connection that this node dialed", &Term::atom("message"));
            }
        }
    }
}
