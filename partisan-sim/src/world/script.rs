//! What tests, faults and workloads can do to a world.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::wire::{Destination, PartitionId};
use partisan_proto::{
    Answer, Broadcast, ChannelId, Command, CommandError, Config, Contact, Delivery, Duration,
    HandlerId, HandlerName, Incarnation, Instant, Node, NodeOptions, NodeSpec, Notification,
    Outbox, Send, Snapshot, Ticket,
};

use super::{Happened, World, tls};
use crate::draw::node_seed;
use crate::network::rules::{InFlight, Verdict};
use crate::network::{Cut, Death, cluster_address};
use crate::world::store::Store;

/// How a node is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Restart {
    /// Whether the node finds its stored state.
    pub keep_state: bool,
    /// Whether the node listens at a new address.
    pub new_address: bool,
}

impl World {
    /// Starts a dead node with the state on its disk.
    pub(super) fn start(&mut self, number: usize, new_address: bool) {
        self.network.start(number, new_address);
        let now = self.time_at(number);
        let clock = self.wall_clock(number);
        let addresses = self.told_addresses(number);
        let host = &mut self.hosts[number];
        host.rest.starts += 1;
        let snapshot = host.rest.disk.as_ref().and_then(|bytes| Snapshot::decode(bytes).ok());
        let stored = snapshot.as_ref().map(|snapshot| snapshot.incarnation.next());
        let rest = &host.rest;
        let channels = &rest.config.channels;
        let spec = NodeSpec::new(rest.name.clone(), addresses, channels, rest.tags.clone());
        let mut options = NodeOptions {
            spec: spec.expect("the number of addresses is within the limit"),
            incarnation: stored.unwrap_or(Incarnation(clock)),
            seed: node_seed(self.options.seed, number, host.rest.starts),
            snapshot,
            manager: None,
        };
        let config = host.rest.config.clone();
        let mut out = Outbox::default();
        let manager = rest.manager.as_ref().map(|start| start(&options)).transpose();
        let started = manager.and_then(|manager| {
            options.manager = manager;
            Node::start(now, options, config, &mut out)
        });
        match started {
            Ok(mut node) => {
                tls::encrypt(&mut node);
                host.rest.incarnation = node.instance().incarnation;
                host.rest.birth = node.instance().incarnation;
                host.node = Some(Box::new(node));
            }
            Err(error) => panic!("node {number} cannot start: {error}"),
        }
        if let Some(trace) = &mut self.trace {
            trace.note(self.now, Some(number), "starts");
        }
        self.after(number, (Happened::Start, None), &mut out);
        self.start_program(number);
    }

    /// The node dies at once, and the operating system closes its connections.
    pub fn crash(&mut self, node: usize) {
        self.crash_as(node, Death::Process);
    }

    /// The node dies at once. `death` decides how its peers notice.
    pub fn crash_as(&mut self, node: usize, death: Death) {
        if self.hosts[node].node.is_none() {
            return;
        }
        self.resume(node);
        let host = &mut self.hosts[node];
        host.rest.lost_join |= host.node().is_some_and(|node| !node.joins().is_empty());
        host.node = None;
        self.waiting_sends.remove(&node);
        host.rest.intended.clear();
        host.rest.exchanges.clear();
        (host.has_processes, host.rest.processes) = (false, None);
        host.wake = Instant::FAR_FUTURE;
        host.wake_generation = host.wake_generation.wrapping_add(1);
        self.network.stop(self.now, node, death, &mut self.queue);
        if let Some(trace) = &mut self.trace {
            trace.note(self.now, Some(node), &format!("crashes ({death:?})"));
        }
        let mut checkers = std::mem::take(&mut self.checkers);
        for checker in &mut checkers {
            checker.on_crash(self, node);
        }
        self.checkers = checkers;
    }

    /// Notes what the simulated operator does, because an overlay has not done it.
    pub(crate) fn note_help(&mut self, deed: &str) {
        for trace in self.trace.iter_mut().chain([&mut self.help]) {
            trace.note(self.now, None, &format!("{}{deed}", super::trace::HELP));
        }
    }

    /// Restarts the node, if it is dead.
    pub fn restart(&mut self, node: usize, how: Restart) {
        if self.hosts[node].node.is_some() {
            return;
        }
        if !how.keep_state {
            self.restarted_without_state.insert(node);
            self.hosts[node].rest.disk = None;
            self.hosts[node].rest.store = Store::default();
        }
        self.start(node, how.new_address);
    }

    /// Gives a dead node another configuration for its next start.
    pub fn reconfigure(&mut self, node: usize, config: Arc<Config>) {
        self.hosts[node].rest.config = config;
    }

    /// Pauses the node: it handles no events, and they wait.
    pub fn pause(&mut self, node: usize) {
        if self.hosts[node].node.is_some() {
            self.hosts[node].paused = true;
            self.network.pause(self.now, node, true, &mut self.queue);
        }
    }

    /// Resumes the node, which handles the events that waited.
    pub fn resume(&mut self, node: usize) {
        if !std::mem::replace(&mut self.hosts[node].paused, false) {
            return;
        }
        // Handles one event at a time. The node may still send on a connection whose closing is in
        // the backlog, and that is not a violation.
        while let Some(event) = self.hosts[node].rest.backlog.pop_front() {
            self.hand_over(node, event);
        }
        self.network.pause(self.now, node, false, &mut self.queue);
        self.plan_overdue(node);
    }

    /// Cuts all connections between two nodes.
    pub fn cut(&mut self, a: usize, b: usize, how: Cut) {
        self.network.cut(self.now, a, b, how, &mut self.queue);
    }

    /// Cuts one of the connections between two nodes, which `pick` selects.
    pub fn cut_one(&mut self, (a, b): (usize, usize), pick: usize, how: Cut) {
        self.network.cut_one(self.now, (a, b), pick, how, &mut self.queue);
    }

    /// Separates groups of nodes from each other, in both directions.
    pub fn partition(&mut self, groups: &[&[usize]]) {
        let groups: Vec<_> = groups.iter().map(|group| group.to_vec()).collect();
        self.network.partition(&groups, true);
    }

    /// Blocks everything from the nodes in `from` to those in `to`, but not in the other direction.
    pub fn partition_one_way(&mut self, from: &[usize], to: &[usize]) {
        self.network.partition(&[from.to_vec(), to.to_vec()], false);
    }

    /// Ends every partition.
    pub fn heal(&mut self) {
        self.network.heal(self.now, &mut self.queue);
    }

    /// Ends every network fault and every pause.
    pub fn heal_all(&mut self) {
        for node in 0..self.hosts.len() {
            self.resume(node);
        }
        self.resume_receivers();
        self.survive_steps();
        self.network.clear(self.now, &mut self.queue);
    }

    /// Stalls the open connections from one node to another, or lets them continue.
    pub fn clog(&mut self, from: usize, to: usize, on: bool) {
        self.network.clog(self.now, from, to, on, &mut self.queue);
    }

    /// The network, for example to inject faults.
    pub const fn network_mut(&mut self) -> &mut crate::network::Network {
        &mut self.network
    }

    /// Adds a rule that is applied to every frame.
    pub fn rule(&mut self, rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static) {
        self.network.rules.add(Box::new(rule));
    }

    /// Gives a node a command. The ticket identifies the reply.
    pub fn command(&mut self, node: usize, command: Command) -> Ticket {
        let ticket = self.next_ticket();
        self.give_command(node, ticket, command);
        ticket
    }

    /// Joins a node to another one by its address.
    pub fn join(&mut self, node: usize, contact: usize) -> Ticket {
        let contact = Contact::at(self.network.address(contact));
        self.hosts[node].note_join(&contact);
        self.command(node, Command::Join(contact))
    }

    /// Like [`World::join`], but replied to only when the node is connected and has the state of
    /// the cluster.
    pub fn sync_join(&mut self, node: usize, contact: usize, deadline: Duration) -> Ticket {
        let contact = Contact::at(self.network.address(contact));
        self.hosts[node].note_join(&contact);
        self.command(node, Command::SyncJoin { contact, deadline })
    }

    /// A node leaves its cluster.
    pub fn leave(&mut self, node: usize) -> Ticket {
        self.command(node, Command::Leave)
    }

    /// A node removes another from the cluster.
    pub fn remove(&mut self, node: usize, other: usize) -> Ticket {
        let other = self.hosts[other].rest.name.id();
        self.command(node, Command::Remove(other))
    }

    /// Sends a message to the inbox of another node.
    pub fn send(
        &mut self,
        from: usize,
        to: usize,
        channel: ChannelId,
        key: Option<u64>,
        payload: impl Into<Bytes>,
    ) -> Ticket {
        self.send_any_way(from, to, (channel, key, false), payload.into())
    }

    /// Like [`World::send`], but other nodes may relay the message.
    pub fn relay(
        &mut self,
        from: usize,
        to: usize,
        channel: ChannelId,
        key: Option<u64>,
        payload: impl Into<Bytes>,
    ) -> Ticket {
        self.send_any_way(from, to, (channel, key, true), payload.into())
    }

    fn send_any_way(
        &mut self,
        from: usize,
        to: usize,
        (channel, key, relay): (ChannelId, Option<u64>, bool),
        payload: Bytes,
    ) -> Ticket {
        let to = self.hosts[to].rest.name.id();
        let destination = Destination::Inbox;
        self.command(from, Command::Send(Send { to, channel, key, destination, relay, payload }))
    }

    /// Broadcasts a message to all nodes of the cluster.
    pub fn broadcast(&mut self, node: usize, payload: impl Into<Bytes>) -> Ticket {
        let name = HandlerName::new(BroadcastConfig::DEFAULT_HANDLER);
        let name = name.expect("a constant name is a good one");
        self.broadcast_to(node, HandlerId::of(&name), Bytes::new(), payload)
    }

    /// Like [`World::broadcast`], to another handler and with a key.
    pub fn broadcast_to(
        &mut self,
        node: usize,
        handler: HandlerId,
        key: Bytes,
        payload: impl Into<Bytes>,
    ) -> Ticket {
        let payload = payload.into();
        self.command(node, Command::Broadcast(Broadcast { handler, key, payload }))
    }

    /// Advances the time by `span`.
    pub fn run_for(&mut self, span: Duration) {
        let until = self.now + span;
        while self.advance(until) {}
    }

    /// Advances the time until `done` returns `true` or the deadline has passed. Returns the last
    /// result of `done`. It is called once for each simulated millisecond in which an event
    /// happens.
    pub fn run_until(&mut self, done: impl Fn(&Self) -> bool, deadline: Duration) -> bool {
        let until = self.now + deadline;
        let mut asked = None;
        loop {
            let millisecond = self.now.as_nanos() / 1_000_000;
            if asked != Some(millisecond) {
                asked = Some(millisecond);
                if done(self) {
                    return true;
                }
            }
            if !self.advance(until) {
                return done(self);
            }
        }
    }

    /// The numbers of the members that a live node knows, itself included.
    #[must_use]
    pub fn members(&self, node: usize) -> BTreeSet<usize> {
        let node = self.hosts[node].node();
        let members = node.map(Node::members).unwrap_or_default();
        members.iter().filter_map(|member| self.number(member.spec.id())).collect()
    }

    /// Whether these nodes are live and each knows exactly them as members.
    #[must_use]
    pub fn agree(&self, nodes: &[usize]) -> bool {
        let expected: BTreeSet<_> = nodes.iter().copied().collect();
        nodes.iter().all(|node| self.members(*node) == expected)
    }

    /// The injected partitions that a node is part of and that keep it from sending to some node.
    #[must_use]
    pub fn partitions(&self, node: usize) -> BTreeSet<PartitionId> {
        let node = self.hosts[node].node();
        let listed = node.map(Node::partitions).unwrap_or_default();
        listed.into_iter().map(|(id, _)| id).collect()
    }

    /// Starts or stops recording deliveries, notifications and replies.
    pub const fn record(&mut self, on: bool) {
        self.options.record = on;
    }

    /// Whether a node was ever told to join an address at which no other live node listens. Such a
    /// join continues.
    #[must_use]
    pub fn has_vain_join(&self, node: usize) -> bool {
        let mut contacts = self.hosts[node].rest.contacts.iter();
        contacts.any(|address| match *address == cluster_address() {
            true => !self.network.named().any(|other| other as usize != node),
            false => !self.live().any(|other| self.network.address(other) == *address),
        })
    }

    /// Whether a node is connected to another with all lanes. Always true for a running node itself.
    #[must_use]
    pub fn is_connected(&self, node: usize, other: usize) -> bool {
        if node == other {
            return self.hosts[node].node().is_some();
        }
        let other = self.hosts[other].rest.name.id();
        let node = self.hosts[node].node();
        node.and_then(|node| node.routes().peer(other)).is_some_and(|routes| routes.is_full())
    }

    /// The messages that were delivered on a node.
    #[must_use]
    pub fn deliveries(&self, node: usize) -> &[(Instant, Delivery)] {
        &self.hosts[node].observed().deliveries
    }

    /// The notifications of a node to its application.
    #[must_use]
    pub fn notifications(&self, node: usize) -> &[(Instant, Notification)] {
        &self.hosts[node].observed().notifications
    }

    /// The reply to a command, if it has arrived.
    #[must_use]
    pub fn reply(&self, node: usize, ticket: Ticket) -> Option<&Result<Answer, CommandError>> {
        self.hosts[node].observed().replies.get(&ticket)
    }
}
