//! The client-server manager (`partisan_client_server_peer_service_manager`): servers form a full
//! mesh, and clients are connected only to servers.
//!
//! A node's tags give it a role ([`Role`]). Servers run the full strategy among themselves, and so
//! know every member, clients included. A client knows the servers, and stays connected to some of
//! them.
//!
//! This module also does what Partisan in Erlang leaves undone. Both sides check whether a
//! connection is allowed. A client that joins a client is told the servers, and joins those. A
//! client that loses a server connects to another one. Leaves and removals spread from any node.
//!
//! - *Dialing.* Servers dial servers, and clients dial servers. A server dials a client only when
//!   the application joins it, or to check whether a lost client is still a member.
//! - *Attaching.* A client introduces itself with everything that it knows of servers. The server
//!   answers with everything that differs, so both then know the same of them. From then on the
//!   server tells the client of each server that joins, moves or leaves, and the client answers if it
//!   knows something later.
//! - *Choosing servers.* A server tells its clients which other servers it is connected to, because
//!   servers that are gone stay members for long. A client dials those first, in an order of its own
//!   that spreads the clients evenly (rendezvous hashing). Over time it moves to the first ones in
//!   that order.
//! - *Finding a client.* Each server tells every other server which clients are connected to it,
//!   for as long as the session between the two servers lasts. So a message to a client goes
//!   through its server ([`Manager::next_hop`](super::Manager::next_hop)), and a message from a
//!   client through any of its servers. Clients are often lost together, so losses are collected for
//!   `news_interval`.
//!
//! The pluggable manager handles commands, joins and storage; this module is a [`Strategy`] for it.

mod attach;
mod balance;
mod roles;
mod serve;
#[cfg(test)]
mod tests;

pub use roles::{Acceptance, Role, acceptance};

#[deprecated(note = "it is called `ClientServer`")]
#[doc(hidden)]
pub use self::ClientServer as Star;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hash;

use super::pluggable::Pluggable;
use super::pluggable::full::{Full, pieces};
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

/// The rules of the client-server manager.
#[derive(Debug)]
pub struct ClientServer {
    me: NodeId,
    role: Role,
    config: ClientServerConfig,
    /// What is known of members: on a server of all members, on a client of the servers and itself.
    /// Its sessions are those between servers.
    full: Full,
    random: Random,
    peers: OrderedMap<NodeId, Peer>,
    /// On a client: the servers that it stays connected to.
    kept: OrderedSet<NodeId>,
    /// On a client: the servers that were up when a server last told of them.
    up: OrderedSet<NodeId>,
    /// On a client: the attempts to connect to servers.
    attempts: Attempts,
    /// On a client: its moves to better servers.
    moves: Moves,
    /// On a client: since when no connected server has told it of the members. `None` while one
    /// has.
    uninformed_since: Option<Instant>,
    /// On a server: the other servers. Clients were told of them.
    servers: OrderedSet<NodeId>,
    /// On a server: each connected server, with the clients that are connected to it.
    remote_clients: OrderedMap<NodeId, OrderedSet<NodeId>>,
    /// On a server: the clients whose sessions ended since the last round.
    lost: OrderedSet<NodeId>,
    /// On a server: the clients whose sessions ended since the other servers were last told.
    unannounced: OrderedSet<NodeId>,
}

/// A connected peer.
#[derive(Clone, Debug)]
struct Peer {
    role: Role,
    instance: Instance,
    spec: Arc<NodeSpec>,
    /// Whether the application joins through this peer.
    joining: bool,
    /// Between a client and a server: whether each of them knows all that the other knew at first.
    synced: bool,
}

impl ClientServer {
    /// Creates the client-server manager of a node: the pluggable manager with these rules.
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
        Pluggable::with_strategy(me, config.machinery(), seed, snapshot, |saved| {
            let full = Full::new(node, &config.machinery(), seed, saved);
            let full = match role {
                Role::Server => full.seeking(config.server_tag.clone()),
                Role::Client | Role::Other => full.following(),
            };
            Box::new(Self {
                me: node,
                role,
                config: config.clone(),
                full,
                random: Random::fork(seed, "client-server manager"),
                peers: OrderedMap::new(),
                kept: OrderedSet::new(),
                up: OrderedSet::new(),
                attempts: Attempts::default(),
                moves: Moves::default(),
                uninformed_since: None,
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

    /// All servers among the members, sorted. A server needs them at each join, so it does not
    /// search its clients.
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
    fn within_full(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        step: impl FnOnce(&mut Full, &mut Context<'_>, &mut Outcomes),
    ) {
        let mut outcomes = Outcomes::new();
        step(&mut self.full, cx, &mut outcomes);
        for outcome in outcomes {
            match self.role {
                Role::Server => self.as_server(cx, out, outcome),
                Role::Client | Role::Other => self.as_client(out, outcome),
            }
        }
        if self.role == Role::Client {
            self.seek(cx);
        }
    }

    /// Sends entries to a peer, in as many pieces as needed.
    fn send_entries(
        cx: &mut Context<'_>,
        peer: NodeId,
        entries: impl Iterator<Item = Entry>,
        message: fn(Box<StarPiece>) -> StarMessage,
    ) {
        let mut pieces = pieces(entries).into_iter().map(|delta| delta.entries).peekable();
        if pieces.peek().is_none() {
            let piece = Box::new(StarPiece { last: true, ..StarPiece::default() });
            cx.send(peer, ControlMessage::Star(message(piece)));
        }
        while let Some(entries) = pieces.next() {
            let piece = Box::new(StarPiece { entries, last: pieces.peek().is_none() });
            cx.send(peer, ControlMessage::Star(message(piece)));
        }
    }

    /// Tells the peers with which the full strategy does not speak what is known of some nodes: a
    /// server tells its clients, and a client its servers.
    fn tell(&self, cx: &mut Context<'_>, nodes: &[NodeId]) {
        let (role, message): (_, fn(Box<StarPiece>) -> StarMessage) = match self.role {
            Role::Server => (Role::Client, StarMessage::Servers),
            Role::Client | Role::Other => (Role::Server, StarMessage::News),
        };
        for peer in self.peers_of(role) {
            let entries = nodes.iter().filter_map(|node| self.full.set().entry(*node));
            Self::send_entries(cx, peer, entries, message);
        }
    }

    /// Takes in what a peer tells. Returns the nodes of which the peer knows less.
    fn learn(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        entries: &[Entry],
    ) -> Vec<NodeId> {
        let mut behind = Vec::new();
        self.within_full(cx, out, |full, cx, out| {
            for entry in entries {
                if full.learn(cx, out, from, entry) {
                    behind.push(entry.node);
                }
            }
        });
        behind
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
            (Role::Server, Role::Client, StarMessage::Attach(piece)) => {
                self.on_attach(cx, out, from, &piece);
            }
            (Role::Server, Role::Client, StarMessage::News(piece)) => {
                self.learn(cx, out, from, &piece.entries);
            }
            (Role::Server, Role::Server, StarMessage::Clients { nodes, attached }) => {
                self.on_clients(cx, out, from, &nodes, attached);
            }
            (Role::Client, Role::Server, StarMessage::Servers(piece)) => {
                self.on_servers(cx, out, from, &piece);
            }
            (Role::Client, Role::Server, StarMessage::Clients { nodes, attached }) => {
                self.on_server_states(cx, &nodes, attached);
            }
            (Role::Client, Role::Client, StarMessage::Refer(piece)) => {
                self.on_referral(cx, out, from, &piece);
            }
            // A peer with that role must not send this message.
            _ => {}
        }
    }
}

impl Strategy for ClientServer {
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.uninformed_since = Some(cx.now);
        self.within_full(cx, out, |full, cx, out| full.start(cx, out));
    }

    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        match acceptance(self.role, Role::of(spec, &self.config)) {
            Acceptance::Accept => self.full.admit(instance, spec, known),
            // The peer can only be referred to servers that are known here.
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
        self.within_full(cx, out, |full, cx, out| full.not_member(cx, out, node, upto));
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
                self.within_full(cx, out, |full, cx, out| {
                    full.peer_up(cx, out, (instance, spec), joining);
                });
                self.tell_clients(cx, node);
                self.announce_server(cx, node, true);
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

    fn probe_failed(
        &mut self,
        cx: &mut Context<'_>,
        _out: &mut Outcomes,
        node: NodeId,
        _error: DialError,
    ) {
        self.lost_server(cx, node);
    }

    fn fire(&mut self, cx: &mut Context<'_>, _out: &mut Outcomes) {
        self.seek(cx);
    }

    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance) {
        let node = instance.node;
        let Some(peer) = self.peers.remove(&node) else {
            return;
        };
        match (self.role, peer.role) {
            (Role::Server, Role::Server) => {
                self.remote_clients.remove(&node);
                self.announce_server(cx, node, false);
                self.within_full(cx, out, |full, cx, out| full.peer_down(cx, out, instance));
            }
            (Role::Server, _) if peer.synced => {
                out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
                self.unannounced.insert(node);
                self.lost.insert(node);
            }
            (Role::Client, Role::Server) => {
                out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
                if peer.synced && !self.peers.values().any(|peer| peer.synced) {
                    self.uninformed_since = Some(cx.now);
                }
                self.note_address(node, peer.spec);
                self.lost_server(cx, node);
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
        self.note_attached(cx, out);
        self.within_full(cx, out, |full, cx, out| full.round(cx, out));
        self.look_for_clients(cx);
        self.rebalance(cx);
    }

    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        let known = |node: &NodeId| self.member(*node).is_some();
        let nodes: Vec<NodeId> = nodes.iter().copied().filter(known).collect();
        if self.role == Role::Client {
            // The peers are told first, because the outcomes end sessions.
            let mut outcomes = Outcomes::new();
            self.full.remove(cx, &mut outcomes, &nodes);
            self.tell(cx, &nodes);
            outcomes.into_iter().for_each(|outcome| self.as_client(out, outcome));
            return self.seek(cx);
        }
        self.within_full(cx, out, |full, cx, out| full.remove(cx, out, &nodes));
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.full.leave(cx);
        self.tell(cx, &[self.me]);
    }

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation) {
        cx.timers.cancel(Timer::Strategy);
        let visible = |outcome: &Outcome| match outcome {
            Outcome::Left { node } => self.member(*node).is_some(),
            _ => true,
        };
        let before = self.full.set().members().map(|(node, _)| Outcome::Left { node });
        let hidden: Vec<_> = before.filter(|outcome| !visible(outcome)).collect();
        let mut outcomes = Outcomes::new();
        self.full.begin_anew(cx, &mut outcomes, removed);
        out.extend(outcomes.into_iter().filter(|outcome| !hidden.contains(outcome)));
        self.peers.clear();
        self.kept.clear();
        self.up.clear();
        self.attempts = Attempts::default();
        self.moves = Moves::default();
        self.servers.clear();
        self.remote_clients.clear();
        self.lost.clear();
        self.unannounced.clear();
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.within_full(cx, out, |full, cx, out| full.announce(cx, out));
        self.tell(cx, &[self.me]);
    }

    fn has_news(&self) -> bool {
        self.full.has_news() || !self.unannounced.is_empty()
    }

    fn send_news(&mut self, cx: &mut Context<'_>) {
        self.full.send_news(cx);
        let lost: Vec<NodeId> = core::mem::take(&mut self.unannounced).into_iter().collect();
        self.announce_clients(cx, &lost, false);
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
        let seen = |member: &Member| {
            let server = Role::of(&member.spec, &self.config) == Role::Server;
            self.role == Role::Server || server || member.spec.id() == self.me
        };
        members.into_iter().filter(seen).collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        let seen = self.role == Role::Server || node == self.me || self.is_server(node);
        self.full.member(node).filter(|_| seen)
    }

    /// A client that starts without its state does not know this server before it is told. Until then it
    /// would ignore broadcasts of the server.
    fn is_neighbor(&self, node: NodeId) -> bool {
        let waits = |peer: &Peer| peer.role == Role::Client && !peer.synced;
        self.member(node).is_some() && !self.peers.get(&node).is_some_and(waits)
    }

    fn is_joined(&self, node: NodeId) -> bool {
        match self.role {
            Role::Server => self.full.member(node).is_some(),
            Role::Client | Role::Other => self.kept.contains(&node),
        }
    }

    fn views(&self) -> Views {
        let known = self.full.set().members().map(|(node, _)| node);
        let others = known.filter(|node| *node != self.me);
        let (active, passive) = match self.role {
            Role::Server => others.partition(|node| self.is_server(*node)),
            Role::Client | Role::Other => others.partition(|node| self.kept.contains(node)),
        };
        Views { active, passive }
    }

    fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        match self.role {
            Role::Server => {
                let mut with =
                    self.remote_clients.iter().filter(|(_, clients)| clients.contains(&to));
                with.next().map(|(server, _)| *server)
            }
            Role::Client | Role::Other => {
                let synced = self.peers.iter().filter(|(node, peer)| {
                    peer.role == Role::Server && peer.synced && self.kept.contains(*node)
                });
                // Always the same server for the same target, so that messages keep their order.
                let servers: Vec<NodeId> = synced.map(|(node, _)| *node).collect();
                let place = to.as_u64().checked_rem(servers.len() as u64)?;
                servers.get(place as usize).copied()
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
        self.kept.hash(hasher);
        self.up.hash(hasher);
        self.attempts.hash(hasher);
        self.moves.hash(hasher);
        self.remote_clients.hash(hasher);
        self.lost.hash(hasher);
        self.unannounced.hash(hasher);
    }
}
