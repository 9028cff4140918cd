//! What a server does besides running the full strategy: admit clients, tell them of servers, and
//! tell other servers where clients are.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{ClientServer, Role};
use crate::interface::{Change, Context};
use crate::membership::pluggable::full::empty_entry;
use crate::membership::pluggable::strategy::{Outcome, Outcomes, Strategy};
use crate::types::{Bounded, Instance, NodeId};
use crate::wire::{ControlMessage, Gossip, MAX_SUMMARY, StarMessage, StarPiece};

impl ClientServer {
    /// A client introduces itself.
    pub(super) fn on_attach(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        piece: &StarPiece,
    ) {
        let new = self.full.set().presence(from).is_none();
        let behind = self.learn(cx, out, from, &piece.entries);
        let member = self.full.set().presence(from).is_some();
        if member && new {
            self.full.introduce(from);
        }
        let gone = behind.into_iter().filter(|node| !self.is_server(*node));
        let gone: Vec<_> = gone.filter_map(|node| self.full.set().entry(node)).collect();
        if !piece.last || !member {
            // A client that is not admitted, or has more to send, is only corrected.
            let correction = StarPiece { entries: Bounded::from_first(gone), last: false };
            if !correction.entries.is_empty() {
                cx.send(from, ControlMessage::Star(StarMessage::Servers(Box::new(correction))));
            }
            return;
        }
        // Before the list, because the client chooses its other servers at the end of that.
        self.tell_server_states(cx, from);
        let entries = gone.into_iter().chain(self.server_entries());
        Self::send_entries(cx, from, entries, StarMessage::Servers);
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| !peer.synced) {
            peer.synced = true;
            let instance = peer.instance;
            let spec = peer.spec.clone();
            if cx
                .routes
                .membership_connection(from)
                .is_some_and(|connection| connection.is_dialled())
            {
                // The side that dialed opens the lanes. This node does not dial again after this
                // session: clients dial.
                out.push(Outcome::Keep { instance, spec });
            }
            self.unannounced.remove(&from);
            self.announce_clients(cx, &[from], true);
            out.push(Outcome::Synced { node: from });
        }
    }

    /// Adapts an outcome of the full strategy to a server.
    pub(super) fn as_server(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, outcome: Outcome) {
        match &outcome {
            // The full strategy returns this after every change of what is known of a member.
            Outcome::Keep { instance, .. } => {
                let node = instance.node;
                if self.is_server(node) {
                    self.servers.insert(node);
                    self.tell(cx, &[node]);
                } else {
                    if self.servers.remove(&node) {
                        self.tell(cx, &[node]);
                    }
                    // Clients dial servers, not the other way round.
                    return;
                }
            }
            Outcome::Forgotten { node } if self.servers.remove(node) => {
                for client in self.peers_of(Role::Client) {
                    let nothing = core::iter::once(empty_entry(*node));
                    Self::send_entries(cx, client, nothing, StarMessage::Servers);
                }
            }
            Outcome::Left { node } => {
                if self.servers.remove(node) {
                    self.tell(cx, &[*node]);
                } else if let Some(peer) = self.peers.get(node)
                    && peer.role == Role::Client
                {
                    // The client is told the reason before its session ends.
                    let entry = self.full.set().entry(*node);
                    Self::send_entries(cx, *node, entry.into_iter(), StarMessage::Servers);
                }
            }
            _ => {}
        }
        out.push(outcome);
    }

    /// Tells a client which other servers are connected here, and which are not.
    fn tell_server_states(&self, cx: &mut Context<'_>, client: NodeId) {
        let up: Vec<NodeId> = self.remote_clients.keys().copied().collect();
        let down = self.servers.iter().filter(|node| !self.remote_clients.contains_key(*node));
        let down: Vec<NodeId> = down.copied().collect();
        send_attached(cx, client, &up, true);
        send_attached(cx, client, &down, false);
    }

    /// Tells all clients that another server connected or disconnected here.
    pub(super) fn announce_server(&self, cx: &mut Context<'_>, server: NodeId, attached: bool) {
        for client in self.peers_of(Role::Client) {
            send_attached(cx, client, &[server], attached);
        }
    }

    /// Tells another server which clients are connected here.
    pub(super) fn tell_clients(&self, cx: &mut Context<'_>, server: NodeId) {
        let clients =
            self.peers.iter().filter(|(_, peer)| peer.role == Role::Client && peer.synced);
        let clients: Vec<NodeId> = clients.map(|(node, _)| *node).collect();
        send_attached(cx, server, &clients, true);
    }

    /// Tells all other servers that clients connected or disconnected here.
    pub(super) fn announce_clients(
        &self,
        cx: &mut Context<'_>,
        clients: &[NodeId],
        attached: bool,
    ) {
        if clients.is_empty() {
            return;
        }
        for server in self.remote_clients.keys() {
            send_attached(cx, *server, clients, attached);
        }
    }

    /// Another server reports that clients connected or disconnected there.
    pub(super) fn on_clients(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        nodes: &[NodeId],
        attached: bool,
    ) {
        let clients = self.remote_clients.entry(from).or_default();
        for node in nodes {
            if !attached {
                clients.remove(node);
            } else if clients.len() < self.config.max_members {
                clients.insert(*node);
            }
        }
        if attached {
            self.within_full(cx, out, |full, cx, out| {
                nodes.iter().for_each(|node| full.is_up_elsewhere(cx, out, *node));
            });
        }
    }

    /// Notes that the clients that are connected to any server are not down.
    pub(super) fn note_attached(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        if self.role != Role::Server {
            return;
        }
        let here = self.peers.iter().filter(|(_, peer)| peer.role == Role::Client && peer.synced);
        let here = here.map(|(node, _)| *node);
        let attached: Vec<NodeId> =
            here.chain(self.remote_clients.values().flatten().copied()).collect();
        self.within_full(cx, out, |full, cx, out| {
            attached.iter().for_each(|node| full.is_up_elsewhere(cx, out, *node));
        });
    }

    /// Dials the clients that were lost since the last round and are not connected to another
    /// server. A client may have left, with its last messages lost. It then says so when it is
    /// dialed, and no other node would dial it.
    pub(super) fn look_for_clients(&mut self, cx: &mut Context<'_>) {
        for node in core::mem::take(&mut self.lost) {
            let mut with = self.remote_clients.values();
            if self.peers.contains_key(&node) || with.any(|clients| clients.contains(&node)) {
                continue;
            }
            if let Some(known) = self.full.set().presence(node) {
                let incarnation = known.incarnation;
                let spec = known.spec.clone();
                cx.change(Change::Probe { instance: Instance { node, incarnation }, spec });
            }
        }
    }

    /// Handles gossip, which only servers exchange.
    pub(super) fn on_gossip(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        gossip: Gossip,
    ) -> Result<(), Box<ControlMessage>> {
        let theirs = self.peers.get(&from.node).map(|peer| peer.role);
        if self.role != Role::Server || theirs != Some(Role::Server) {
            return Err(Box::new(ControlMessage::Gossip(gossip)));
        }
        let message = ControlMessage::Gossip(gossip);
        let mut result = Ok(());
        self.within_full(cx, out, |full, cx, out| result = full.receive(cx, out, from, message));
        result
    }
}

/// Tells a peer that these nodes are connected here, or that they are not.
fn send_attached(cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId], attached: bool) {
    for nodes in nodes.chunks(MAX_SUMMARY) {
        let nodes = Bounded::from_first(nodes.iter().copied());
        cx.send(peer, ControlMessage::Star(StarMessage::Clients { nodes, attached }));
    }
}
