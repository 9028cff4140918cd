//! The client-server manager (`partisan_client_server_peer_service_manager`): servers form a full
//! mesh, and clients are connected only to servers.
//!
//! A node's tags determine its [`Role`]. Servers run the full-mesh strategy among themselves, so
//! they know every member, including clients. A client knows only the servers, and stays connected
//! to some of them.
//!
//! - *Dialing.* Servers dial servers, and clients dial servers. A server dials a client only when
//!   the application joins it, or to check whether a disconnected client is still a member.
//! - *Attaching.* A client sends its own entry and the entries of the servers that it knows. The
//!   server replies with its server list and any corrections, so both then agree on the servers.
//!   From then on, the server notifies the client whenever a server joins, changes its address or
//!   leaves. The client replies if it has a newer entry.
//! - *Choosing servers.* A dead server remains a member for a long time, so each server reports to
//!   its clients which other servers it is connected to. A client dials those first, ordered by
//!   rendezvous hashing, which spreads the clients evenly. Over time it rebalances to the servers
//!   that come first in its order.
//! - *Routing.* Each server reports its connected clients to every other server. That information
//!   is valid while the session between the two servers lasts. A message to a client goes through
//!   one of its servers ([`Manager::next_hop`](super::Manager::next_hop)), and a message from a
//!   client can go through any of its servers. Clients often disconnect together, so those reports
//!   are batched for `news_interval`.
//!
//! Beyond what Erlang's Partisan does, both sides check whether a connection is allowed, a client
//! that joins another client is referred to the servers, a client that loses a server fails over to
//! another one, and leaves and removals spread from any node.
//!
//! This module is a [`Strategy`] for the pluggable manager, which handles commands, joins and
//! persistence.
//!
//! # Which servers a client keeps
//!
//! About once a minute, a client moves to a server that is up and ranks above one of its own, even
//! one that it has joined. It connects to the new server before it drops the old one, and keeps the
//! old session for as long as a monitor, link, call, stream or lease needs it. Without sessions on
//! demand on both the client and its old server, a client stays until it loses a
//! server.
//!
//! Of the servers that its `join` setting or discovery lists, a client keeps only as many as
//! configured. It also keeps each server that the application joins, but does not replace such an
//! extra server when it loses it.
//!
//! A client that uses groups or topics is notified of each node that starts or stops using them.
//! While idle, it compares only a hash of the directory with its servers. It sees the group members
//! of a dead node leave half a second later than a server does.
//!
//! The application sees a `NodeUp` and a `NodeDown` whenever a client changes servers.
//!
//! Clients choose their servers by a hash, not by distance. With one server in each of three regions, the default of
//! two servers leaves about a third of the clients with distant servers only.
//!
//! # Costs
//!
//! A client that uses groups or topics replicates the directory, so its memory grows with the number of nodes that use
//! them. It gets the whole directory each time it starts. Its idle traffic stays constant if the servers replicate the
//! directory too.
//!
//! A server needs tens of kilobytes for each client, and a join costs it more CPU time the more clients it has.

mod attach;
mod balance;
mod roles;
mod serve;
#[cfg(test)]
mod tests;

pub use roles::Role;
pub(crate) use roles::{Acceptance, acceptance};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hash;

use super::pluggable::Pluggable;
use super::pluggable::full::{Full, split_into_deltas};
use super::pluggable::strategy::{Outcome, Outcomes, Saved, Strategy};
use super::{Member, MembershipCounters, Views};
use crate::config::ClientServerConfig;
use crate::interface::{Context, DialError, Me, Snapshot, Timer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CloseReason, ConfigError, Incarnation, Instance, Instant, NodeId, NodeSpec, Random, Refusal,
    Seed,
};
use crate::wire::{ControlMessage, Entry, StableHasher, StarMessage, StarPiece};
use attach::Attempts;
use balance::Moves;

/// The membership strategy of the client-server manager.
#[derive(Debug)]
pub struct ClientServer {
    me: NodeId,
    role: Role,
    config: ClientServerConfig,
    /// The member set: all members on a server, and only the servers and itself on a client. It
    /// gossips only over sessions between servers.
    full: Full,
    random: Random,
    peers: OrderedMap<NodeId, Peer>,
    /// On a client: the servers that it stays connected to.
    attached_servers: OrderedSet<NodeId>,
    /// On a client: the servers that were last reported as up.
    up: OrderedSet<NodeId>,
    /// On a client: the dial state of each server.
    attempts: Attempts,
    /// On a client: the state of rebalancing.
    moves: Moves,
    /// On a client: since when it has had no synced server, or `None` while it has one.
    out_of_sync_since: Option<Instant>,
    /// On a server: the other servers, as announced to its clients.
    servers: OrderedSet<NodeId>,
    /// On a server: each connected server, with the clients that are connected to it.
    remote_clients: OrderedMap<NodeId, OrderedSet<NodeId>>,
    /// On a server: the clients that have disconnected since the last round.
    lost: OrderedSet<NodeId>,
    /// On a server: the disconnected clients that have not been reported to other servers yet.
    unannounced: OrderedSet<NodeId>,
}

/// A connected peer.
#[derive(Clone, Debug)]
struct Peer {
    role: Role,
    instance: Instance,
    spec: Arc<NodeSpec>,
    /// Whether a join is waiting for this peer. A client does not count the join of a seed.
    joining: bool,
    /// Whether the initial sync is complete. Used only between a client and a server.
    synced: bool,
}

impl ClientServer {
    /// Creates the client-server manager, which is the pluggable manager with this strategy.
    ///
    /// # Errors
    /// [`ConfigError::NoRole`] when the node's tags give it no role, [`ConfigError::Snapshot`] when
    /// the snapshot belongs to another node.
    pub fn manager(
        me: &Me,
        config: &ClientServerConfig,
        seed: &Seed,
        snapshot: Option<Snapshot>,
    ) -> Result<Pluggable, ConfigError> {
        let role = Role::of(&me.spec, config);
        if role == Role::Other {
            let server = config.server_tag.clone();
            let client = config.client_tag.clone();
            return Err(ConfigError::NoRole { server, client });
        }

        let node = me.instance.node;
        Pluggable::with_strategy(me, config.pluggable_config(), seed, snapshot, |saved| {
            let full = Full::new(node, &config.pluggable_config(), seed, saved);
            let full = match role {
                Role::Server => full.with_dial_tag(config.server_tag.clone()),
                Role::Client | Role::Other => full.into_follower(),
            };
            Box::new(Self {
                me: node,
                role,
                config: config.clone(),
                full,
                random: Random::fork(seed, "client-server manager"),
                peers: OrderedMap::new(),
                attached_servers: OrderedSet::new(),
                up: OrderedSet::new(),
                attempts: Attempts::default(),
                moves: Moves::default(),
                out_of_sync_since: None,
                servers: OrderedSet::new(),
                remote_clients: OrderedMap::new(),
                lost: OrderedSet::new(),
                unannounced: OrderedSet::new(),
            })
        })
    }

    fn is_server(&self, node: NodeId) -> bool {
        let known = self.full.set().presence(node);
        known.is_some_and(|known| Role::of(&known.spec, &self.config) == Role::Server)
    }

    /// The entries of all servers.
    fn server_entries(&self) -> impl Iterator<Item = Entry> {
        self.known_servers().into_iter().filter_map(|node| self.full.set().entry(node))
    }

    /// All servers among the members, sorted. A server calls this for every join, so it uses its
    /// `servers` index instead of scanning all its clients.
    fn known_servers(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = match self.role {
            Role::Server => self.servers.iter().copied().chain([self.me]).collect(),
            Role::Client | Role::Other => self.full.set().members().map(|(node, _)| node).collect(),
        };
        nodes.retain(|node| self.is_server(*node));
        nodes.sort_unstable();
        nodes
    }

    /// The connected peers of a role.
    fn peers_of(&self, role: Role) -> Vec<NodeId> {
        let of_role = self.peers.iter().filter(|(_, peer)| peer.role == role);
        of_role.map(|(node, _)| *node).collect()
    }

    /// Runs a step of the full strategy, and adapts its outcomes to the role of this node.
    fn step_full(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        step: impl FnOnce(&mut Full, &mut Context<'_>, &mut Outcomes),
    ) {
        let mut outcomes = Outcomes::new();
        step(&mut self.full, cx, &mut outcomes);
        for outcome in outcomes {
            match self.role {
                Role::Server => self.apply_as_server(cx, out, outcome),
                Role::Client | Role::Other => self.apply_as_client(out, outcome),
            }
        }
        if self.role == Role::Client {
            self.dial_missing_servers(cx);
        }
    }

    /// Sends entries to a peer, in as many chunks as needed. Always sends a final chunk, even if it
    /// is empty.
    fn send_entries(
        cx: &mut Context<'_>,
        peer: NodeId,
        entries: impl Iterator<Item = Entry>,
        message: fn(Box<StarPiece>) -> StarMessage,
    ) {
        let mut chunks =
            split_into_deltas(entries).into_iter().map(|delta| delta.entries).peekable();

        if chunks.peek().is_none() {
            let chunk = Box::new(StarPiece { last: true, ..StarPiece::default() });
            cx.send(peer, ControlMessage::Star(message(chunk)));
        }
        while let Some(entries) = chunks.next() {
            let chunk = Box::new(StarPiece { entries, last: chunks.peek().is_none() });
            cx.send(peer, ControlMessage::Star(message(chunk)));
        }
    }

    /// Sends the entries of `nodes` to the peers that full-mesh gossip does not reach: from a
    /// server to its clients, or from a client to its servers.
    fn send_update(&self, cx: &mut Context<'_>, nodes: &[NodeId]) {
        let (role, message): (_, fn(Box<StarPiece>) -> StarMessage) = match self.role {
            Role::Server => (Role::Client, StarMessage::Servers),
            Role::Client | Role::Other => (Role::Server, StarMessage::News),
        };
        for peer in self.peers_of(role) {
            let entries = nodes.iter().filter_map(|node| self.full.set().entry(*node));
            Self::send_entries(cx, peer, entries, message);
        }
    }

    /// Merges entries from a peer. Returns the nodes for which the peer's entry is stale.
    fn merge_entries(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        entries: &[Entry],
    ) -> Vec<NodeId> {
        let mut stale = Vec::new();
        self.step_full(cx, out, |full, cx, out| {
            for entry in entries {
                if full.on_entry(cx, out, from, entry) {
                    stale.push(entry.node);
                }
            }
        });
        stale
    }

    fn on_star(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        message: StarMessage,
    ) {
        let Some(theirs) = self.peers.get(&from).map(|peer| peer.role) else {
            return;
        };

        match (self.role, theirs, message) {
            (Role::Server, Role::Client, StarMessage::Attach(chunk)) => {
                self.on_attach(cx, out, from, &chunk);
            }
            (Role::Server, Role::Client, StarMessage::News(chunk)) => {
                self.merge_entries(cx, out, from, &chunk.entries);
            }
            (Role::Server, Role::Server, StarMessage::Clients { nodes, attached }) => {
                self.on_clients(cx, out, from, &nodes, attached);
            }
            (Role::Client, Role::Server, StarMessage::Servers(chunk)) => {
                self.on_servers(cx, out, from, &chunk);
            }
            (Role::Client, Role::Server, StarMessage::Clients { nodes, attached }) => {
                self.on_server_states(cx, &nodes, attached);
            }
            (Role::Client, Role::Client, StarMessage::Refer(chunk)) => {
                self.on_referral(cx, out, from, &chunk);
            }
            // Ignore messages that are invalid for this pair of roles.
            _ => {}
        }
    }
}

impl Strategy for ClientServer {
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.out_of_sync_since = Some(cx.now);
        self.step_full(cx, out, |full, cx, out| full.start(cx, out));
    }

    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        match acceptance(self.role, Role::of(spec, &self.config)) {
            Acceptance::Accept => self.full.admit(instance, spec, known),
            // Accept a client for a referral only if this node knows a server to refer it to.
            Acceptance::Refer if known.is_none() && self.server_entries().next().is_some() => {
                Ok(())
            }
            Acceptance::Refer | Acceptance::Refuse => Err(Refusal::NotWanted),
        }
    }

    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
    ) {
        self.step_full(cx, out, |full, cx, out| full.not_member(cx, out, node, upto));
    }

    fn peer_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        joining: bool,
    ) {
        let node = instance.node;
        let role = Role::of(spec, &self.config);
        let peer = Peer { role, instance, spec: spec.clone(), joining, synced: false };
        self.peers.insert(node, peer);

        match (acceptance(self.role, role), self.role, role) {
            (Acceptance::Accept, Role::Server, Role::Server) => {
                self.remote_clients.entry(node).or_default();
                self.step_full(cx, out, |full, cx, out| {
                    full.peer_up(cx, out, (instance, spec), joining);
                });
                self.send_client_list(cx, node);
                let attached = true;
                self.announce_server(cx, node, attached);
            }
            // The client sends the first message.
            (Acceptance::Accept, Role::Server, _) => {}
            (Acceptance::Accept, ..) => self.attach(cx, node),
            (Acceptance::Refer, ..) => self.refer(cx, out, node),
            (Acceptance::Refuse, ..) => {
                out.push(Outcome::Unwanted { node });
                out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
            }
        }
    }

    fn join(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.joining = true;
        }
    }

    fn on_contact_reached(&mut self, node: NodeId) {
        if self.role == Role::Server {
            self.full.on_contact_reached(node);
        }
    }

    fn on_seed(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|_| self.role == Role::Client) {
            peer.joining = false;
        }
    }

    fn probe_failed(
        &mut self,
        cx: &mut Context<'_>,
        _out: &mut Outcomes,
        node: NodeId,
        _error: DialError,
    ) {
        self.on_server_lost(cx, node);
    }

    fn fire(&mut self, cx: &mut Context<'_>, _out: &mut Outcomes) {
        self.dial_missing_servers(cx);
    }

    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance) {
        let node = instance.node;
        let Some(peer) = self.peers.remove(&node) else {
            return;
        };

        match (self.role, peer.role) {
            (Role::Server, Role::Server) => {
                self.remote_clients.remove(&node);
                let attached = false;
                self.announce_server(cx, node, attached);
                self.step_full(cx, out, |full, cx, out| full.peer_down(cx, out, instance));
            }
            // A client has disconnected. Other servers learn of that with the next batch.
            (Role::Server, _) if peer.synced => {
                out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
                self.unannounced.insert(node);
                self.lost.insert(node);
            }
            (Role::Client, Role::Server) => {
                out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
                if peer.synced && !self.peers.values().any(|peer| peer.synced) {
                    self.out_of_sync_since = Some(cx.now);
                }
                self.remember_address(node, peer.spec);
                self.on_server_lost(cx, node);
            }
            _ => {}
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        match message {
            ControlMessage::Star(message) => self.on_star(cx, out, from.node, message),
            ControlMessage::Gossip(gossip) => self.on_gossip(cx, out, from, gossip)?,
            other => return Err(Box::new(other)),
        }
        Ok(())
    }

    fn round(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.mark_attached_clients_up(cx, out);
        self.step_full(cx, out, |full, cx, out| full.round(cx, out));
        self.probe_lost_clients(cx);
        self.rebalance(cx);
    }

    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        self.full.remove_contacts(nodes);
        let known = |node: &NodeId| self.member(*node).is_some();
        let nodes: Vec<NodeId> = nodes.iter().copied().filter(known).collect();
        if self.role == Role::Client {
            // Notify the servers before applying the outcomes, because those close sessions.
            let mut outcomes = Outcomes::new();
            self.full.remove(cx, &mut outcomes, &nodes);
            self.send_update(cx, &nodes);
            outcomes.into_iter().for_each(|outcome| self.apply_as_client(out, outcome));
            return self.dial_missing_servers(cx);
        }
        self.step_full(cx, out, |full, cx, out| full.remove(cx, out, &nodes));
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.full.leave(cx);
        self.send_update(cx, &[self.me]);
    }

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation) {
        cx.timers.cancel(Timer::Strategy);

        // A client's set may hold nodes that it never reported as members, so it must not report
        // that they have left.
        let nodes = self.full.set().members().map(|(node, _)| node);
        let unreported = nodes.filter(|node| self.member(*node).is_none());
        let hidden: Vec<_> = unreported.map(|node| Outcome::Left { node }).collect();

        let mut outcomes = Outcomes::new();
        self.full.begin_anew(cx, &mut outcomes, removed);
        out.extend(outcomes.into_iter().filter(|outcome| !hidden.contains(outcome)));

        self.peers.clear();
        self.attached_servers.clear();
        self.up.clear();
        self.attempts = Attempts::default();
        self.moves = Moves::default();
        self.servers.clear();
        self.remote_clients.clear();
        self.lost.clear();
        self.unannounced.clear();
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.step_full(cx, out, |full, cx, out| full.announce(cx, out));
        self.send_update(cx, &[self.me]);
    }

    fn has_news(&self) -> bool {
        self.full.has_news() || !self.unannounced.is_empty()
    }

    fn send_news(&mut self, cx: &mut Context<'_>) {
        self.full.send_news(cx);
        let lost: Vec<NodeId> = core::mem::take(&mut self.unannounced).into_iter().collect();
        let attached = false;
        self.announce_clients(cx, &lost, attached);
    }

    fn is_synced(&self, node: NodeId) -> bool {
        match self.peers.get(&node).map(|peer| (self.role, peer.role, peer.synced)) {
            Some((Role::Server, Role::Server, _)) => self.full.is_synced(node),
            Some((_, _, synced)) => synced,
            None => false,
        }
    }

    fn members(&self) -> Vec<Member> {
        let members = self.full.members();
        let is_visible = |member: &Member| {
            let server = Role::of(&member.spec, &self.config) == Role::Server;
            self.role == Role::Server || server || member.spec.id() == self.me
        };
        members.into_iter().filter(is_visible).collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        let is_visible = self.role == Role::Server || node == self.me || self.is_server(node);
        self.full.member(node).filter(|_| is_visible)
    }

    /// A client becomes a neighbor only once it has synced. Until then, a client that started
    /// without a snapshot does not know this server, and would ignore its broadcasts.
    fn is_neighbor(&self, node: NodeId) -> bool {
        let is_unsynced_client = |peer: &Peer| peer.role == Role::Client && !peer.synced;
        self.member(node).is_some() && !self.peers.get(&node).is_some_and(is_unsynced_client)
    }

    fn is_joined(&self, node: NodeId) -> bool {
        match self.role {
            Role::Server => self.full.member(node).is_some(),
            Role::Client | Role::Other => self.attached_servers.contains(&node),
        }
    }

    fn views(&self) -> Views {
        let known = self.full.set().members().map(|(node, _)| node);
        let others = known.filter(|node| *node != self.me);
        // Active are the other servers for a server, and the attached servers for a client.
        let (active, passive) = match self.role {
            Role::Server => others.partition(|node| self.is_server(*node)),
            Role::Client | Role::Other => {
                others.partition(|node| self.attached_servers.contains(node))
            }
        };
        Views { active, passive }
    }

    fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        match self.role {
            Role::Server => {
                let mut servers =
                    self.remote_clients.iter().filter(|(_, clients)| clients.contains(&to));
                servers.next().map(|(server, _)| *server)
            }
            Role::Client | Role::Other => {
                let synced = self.peers.iter().filter(|(node, peer)| {
                    peer.role == Role::Server
                        && peer.synced
                        && self.attached_servers.contains(*node)
                });
                // Always pick the same server for a given target, to preserve message order.
                let servers: Vec<NodeId> = synced.map(|(node, _)| *node).collect();
                let index = to.as_u64().checked_rem(servers.len() as u64)?;
                servers.get(index as usize).copied()
            }
        }
    }

    fn counters(&self) -> MembershipCounters {
        self.full.counters()
    }

    fn saved(&self) -> Saved {
        self.full.saved()
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        self.full.fingerprint(hasher);
        for (node, peer) in &self.peers {
            (node, peer.synced, peer.joining).hash(hasher);
        }
        self.attached_servers.hash(hasher);
        self.up.hash(hasher);
        self.attempts.hash(hasher);
        self.moves.hash(hasher);
        self.remote_clients.hash(hasher);
        self.lost.hash(hasher);
        self.unannounced.hash(hasher);
    }
}
