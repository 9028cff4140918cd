//! The operations with which tests, faults and workloads control a world.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::interface::{Delivery, Snapshot};
use partisan_proto::types::{HandlerId, HandlerName, Ticket};
use partisan_proto::wire::{Destination, PartitionId};
use partisan_proto::{
    Answer, Broadcast, ChannelId, Command, CommandError, Config, Contact, Duration, Incarnation,
    Instant, Node, NodeOptions, NodeSpec, Notification, Outbox, Send,
};

use super::{Happened, World, tls};
use crate::draw::node_seed;
use crate::network::rules::{InFlight, Verdict};
use crate::network::{Cut, Death, cluster_address};
use crate::world::store::Store;

/// How a node is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Restart {
    /// Whether the node's persisted state survives.
    pub keep_state: bool,
    /// Whether the node listens at a new address.
    pub new_address: bool,
}

impl World {
    /// Starts a node that is down, from the snapshot on its disk if there is one.
    pub(super) fn start(&mut self, number: usize, new_address: bool) {
        self.network.start(number, new_address);
        let now = self.time_at(number);
        let clock = self.wall_clock(number);
        let addresses = self.advertised_addresses(number);
        let host = &mut self.hosts[number];
        host.env.starts += 1;

        let snapshot = host.env.disk.as_ref().and_then(|bytes| Snapshot::decode(bytes).ok());
        // The new incarnation follows the persisted one, or else comes from the wall clock.
        let stored = snapshot.as_ref().map(|snapshot| snapshot.incarnation.next());
        let env = &host.env;
        let channels = &env.config.channels;
        let spec = NodeSpec::new(env.name.clone(), addresses, channels, env.tags.clone());
        let mut options = NodeOptions {
            spec: spec.expect("the number of addresses is within the limit"),
            incarnation: stored.unwrap_or(Incarnation(clock)),
            seed: node_seed(self.options.seed, number, host.env.starts),
            snapshot,
            manager: None,
        };

        let config = host.env.config.clone();
        let mut out = Outbox::default();
        let manager = env.manager.as_ref().map(|start| start(&options)).transpose();
        let started = manager.and_then(|manager| {
            options.manager = manager;
            Node::start(now, options, config, &mut out)
        });
        match started {
            Ok(mut node) => {
                tls::encrypt(&mut node);
                host.env.birth = node.instance().incarnation;
                host.env.max_birth = host.env.max_birth.max(host.env.birth);
                host.env.has_stored_birth = stored.is_some();
                host.node = Some(Box::new(node));
            }
            Err(error) => panic!("node {number} cannot start: {error}"),
        }

        if let Some(trace) = &mut self.trace {
            trace.note(self.now, Some(number), "starts");
        }
        self.finish_step(number, (Happened::Start, None), &mut out);
        self.start_program(number);
    }

    /// Crashes the node's OS process. The operating system closes its connections.
    pub fn crash(&mut self, node: usize) {
        self.crash_as(node, Death::Process);
    }

    /// Crashes the node. `death` determines how its peers detect the crash.
    pub fn crash_as(&mut self, node: usize, death: Death) {
        if self.hosts[node].node.is_none() {
            return;
        }

        self.resume(node);
        let host = &mut self.hosts[node];
        host.env.lost_join |= host.node().is_some_and(|node| !node.joins().is_empty());
        host.node = None;
        host.env.pending_leaves.clear();
        self.waiting_sends.remove(&node);
        host.env.pending_events.clear();
        host.env.exchanges.clear();
        host.has_processes = false;
        host.env.processes = None;
        host.wake = Instant::FAR_FUTURE;
        // A new generation invalidates the wake-up that is already queued.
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

    /// Records that the simulated operator intervened because an overlay did not recover unaided.
    pub(crate) fn record_intervention(&mut self, intervention: &str) {
        for trace in self.trace.iter_mut().chain([&mut self.interventions]) {
            trace.note(
                self.now,
                None,
                &format!("{}{intervention}", super::trace::INTERVENTION_PREFIX),
            );
        }
    }

    /// Restarts the node, if it is dead.
    pub fn restart(&mut self, node: usize, how: Restart) {
        if self.hosts[node].node.is_some() {
            return;
        }
        if !how.keep_state {
            self.restarted_without_state.insert(node);
            self.hosts[node].env.disk = None;
            self.hosts[node].env.store = Store::default();
        }
        self.start(node, how.new_address);
    }

    /// Gives a dead node another configuration for its next start.
    pub fn reconfigure(&mut self, node: usize, config: Arc<Config>) {
        self.hosts[node].env.config = config;
    }

    /// Pauses the node. Its events are queued until [`World::resume`].
    pub fn pause(&mut self, node: usize) {
        if self.hosts[node].node.is_some() {
            self.hosts[node].paused = true;
            self.network.pause(self.now, node, true, &mut self.queue);
        }
    }

    /// Resumes the node, which first handles the queued events.
    pub fn resume(&mut self, node: usize) {
        if !std::mem::replace(&mut self.hosts[node].paused, false) {
            return;
        }
        // Pop one event at a time, so that `transmit` still sees the rest. The node may send on a
        // connection whose `Closed` event is still in the backlog, which is not a violation.
        while let Some(event) = self.hosts[node].env.backlog.pop_front() {
            self.handle_event(node, event);
        }
        self.network.pause(self.now, node, false, &mut self.queue);
        self.schedule_overdue(node);
    }

    /// Cuts all connections between two nodes.
    pub fn cut(&mut self, a: usize, b: usize, how: Cut) {
        self.network.cut(self.now, a, b, how, &mut self.queue);
    }

    /// Cuts one of the connections between two nodes, which `pick` selects.
    pub fn cut_one(&mut self, (a, b): (usize, usize), pick: usize, how: Cut) {
        self.network.cut_one(self.now, (a, b), pick, how, &mut self.queue);
    }

    /// Partitions the network between groups of nodes, in both directions.
    pub fn partition(&mut self, groups: &[&[usize]]) {
        let groups: Vec<_> = groups.iter().map(|group| group.to_vec()).collect();
        let symmetric = true;
        self.network.partition(&groups, symmetric);
    }

    /// Blocks everything from the nodes in `from` to those in `to`, but not in the other direction.
    pub fn partition_one_way(&mut self, from: &[usize], to: &[usize]) {
        let symmetric = false;
        self.network.partition(&[from.to_vec(), to.to_vec()], symmetric);
    }

    /// Heals all network partitions.
    pub fn heal(&mut self) {
        self.network.heal(self.now, &mut self.queue);
    }

    /// Heals all network faults, and resumes all paused nodes and receivers.
    pub fn heal_all(&mut self) {
        for node in 0..self.hosts.len() {
            self.resume(node);
        }
        self.resume_receivers();
        self.cancel_mid_step_crashes();
        self.network.clear(self.now, &mut self.queue);
    }

    /// Stalls the open connections from one node to another, or clears the stall.
    #[doc(alias = "stall")]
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

    /// Submits a command to a node. The ticket identifies the reply.
    pub fn command(&mut self, node: usize, command: Command) -> Ticket {
        let ticket = self.next_ticket();
        if matches!(command, Command::Leave) && self.hosts[node].node.is_some() {
            self.hosts[node].env.pending_leaves.push(ticket);
        }
        self.submit_command(node, ticket, command);
        ticket
    }

    /// Joins a node to another one by its address.
    pub fn join(&mut self, node: usize, contact: usize) -> Ticket {
        let contact = Contact::at(self.network.address(contact));
        self.hosts[node].record_join(&contact);
        self.command(node, Command::Join(contact))
    }

    /// Like [`World::join`], but the reply comes only once the node is connected and has received
    /// the cluster's state.
    pub fn sync_join(&mut self, node: usize, contact: usize, deadline: Duration) -> Ticket {
        let contact = Contact::at(self.network.address(contact));
        self.hosts[node].record_join(&contact);
        self.command(node, Command::SyncJoin { contact, deadline })
    }

    /// Makes a node leave its cluster.
    pub fn leave(&mut self, node: usize) -> Ticket {
        self.command(node, Command::Leave)
    }

    /// Makes `node` remove `other` from the cluster.
    pub fn remove(&mut self, node: usize, other: usize) -> Ticket {
        let other = self.hosts[other].env.name.id();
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
        let relay = false;
        self.send_to_inbox(from, to, (channel, key, relay), payload.into())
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
        let relay = true;
        self.send_to_inbox(from, to, (channel, key, relay), payload.into())
    }

    fn send_to_inbox(
        &mut self,
        from: usize,
        to: usize,
        (channel, key, relay): (ChannelId, Option<u64>, bool),
        payload: Bytes,
    ) -> Ticket {
        let to = self.hosts[to].env.name.id();
        let destination = Destination::Inbox;
        self.command(from, Command::Send(Send { to, channel, key, destination, relay, payload }))
    }

    /// Broadcasts a message to all nodes of the cluster.
    pub fn broadcast(&mut self, node: usize, payload: impl Into<Bytes>) -> Ticket {
        let name = HandlerName::new(BroadcastConfig::DEFAULT_HANDLER);
        let name = name.expect("the constant name is valid");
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
        let mut last_checked = None;
        loop {
            let millisecond = self.now.as_nanos() / 1_000_000;
            if last_checked != Some(millisecond) {
                last_checked = Some(millisecond);
                if done(self) {
                    return true;
                }
            }
            if !self.advance(until) {
                return done(self);
            }
        }
    }

    /// The node numbers in a live node's member list, which includes the node itself.
    #[must_use]
    pub fn members(&self, node: usize) -> BTreeSet<usize> {
        let node = self.hosts[node].node();
        let members = node.map(Node::members).unwrap_or_default();
        members.iter().filter_map(|member| self.number(member.spec.id())).collect()
    }

    /// Whether these nodes are live and the member list of each is exactly `nodes`.
    #[must_use]
    pub fn agree(&self, nodes: &[usize]) -> bool {
        let expected: BTreeSet<_> = nodes.iter().copied().collect();
        nodes.iter().all(|node| self.members(*node) == expected)
    }

    /// The injected partitions that currently block a node from sending to some peer.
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

    /// Whether a node was ever asked to join an address at which no other live node listens. The
    /// node keeps retrying such a join.
    #[doc(alias = "unreachable contact")]
    #[must_use]
    pub(crate) fn has_vain_join(&self, node: usize) -> bool {
        let mut contacts = self.hosts[node].env.contacts.iter();
        contacts.any(|address| match *address == cluster_address() {
            true => !self.network.named().any(|other| other as usize != node),
            false => !self.live().any(|other| self.network.address(other) == *address),
        })
    }

    /// Whether all lanes from `node` to `other` are open. A live node is connected to itself.
    #[must_use]
    pub fn is_connected(&self, node: usize, other: usize) -> bool {
        if node == other {
            return self.hosts[node].node().is_some();
        }
        let other = self.hosts[other].env.name.id();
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
