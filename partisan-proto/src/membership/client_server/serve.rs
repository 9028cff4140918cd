//! The server role, on top of the full-mesh strategy: admits clients, sends them the server list,
//! and reports them to other servers for routing.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{ClientServer, Role};
use crate::interface::{Change, Context};
use crate::membership::pluggable::full::empty_entry;
use crate::membership::pluggable::strategy::{Outcome, Outcomes, Strategy};
use crate::types::{Bounded, Instance, NodeId};
use crate::wire::{ControlMessage, Gossip, MAX_SUMMARY, StarMessage, StarPiece};

impl ClientServer {
    /// Handles a chunk of the entries that a client sends when it connects.
    pub(super) fn on_attach(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        chunk: &StarPiece,
    ) {
        let was_unknown = self.full.set().presence(from).is_none();
        let stale = self.merge_entries(cx, out, from, &chunk.entries);
        let is_member = self.full.set().presence(from).is_some();
        if is_member && was_unknown {
            self.full.announce_to_all(from);
        }

        // The entries of servers need no correction, because the server list contains them.
        let corrections = stale.into_iter().filter(|node| !self.is_server(*node));
        let corrections: Vec<_> =
            corrections.filter_map(|node| self.full.set().entry(node)).collect();
        if !chunk.last || !is_member {
            // If the client was not admitted or has more chunks to send, reply only with
            // corrections.
            let correction = StarPiece { entries: Bounded::from_first(corrections), last: false };
            if !correction.entries.is_empty() {
                cx.send(from, ControlMessage::Star(StarMessage::Servers(Box::new(correction))));
            }
            return;
        }

        // Send the up/down states first, because the client chooses its other servers as soon as
        // the list is complete.
        self.send_server_states(cx, from);
        let entries = corrections.into_iter().chain(self.server_entries());
        Self::send_entries(cx, from, entries, StarMessage::Servers);

        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| !peer.synced) {
            peer.synced = true;
            let instance = peer.instance;
            let spec = peer.spec.clone();
            let connection = cx.routes.membership_connection(from);
            let is_dialer = connection.is_some_and(|connection| connection.is_dialled());
            if is_dialer {
                // The dialer opens the lanes, so this server must keep the session. It releases the
                // client when the session closes, because redialing is the client's job.
                out.push(Outcome::Keep { instance, spec });
            }

            self.unannounced.remove(&from);
            let attached = true;
            self.announce_clients(cx, &[from], attached);
            out.push(Outcome::Synced { node: from });
        }
    }

    /// Adapts an outcome of the full strategy to a server.
    pub(super) fn apply_as_server(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        outcome: Outcome,
    ) {
        match &outcome {
            // The full-mesh strategy reports `Keep` after every change to a member's entry.
            Outcome::Keep { instance, .. } => {
                let node = instance.node;
                if self.is_server(node) {
                    self.servers.insert(node);
                    self.send_update(cx, &[node]);
                } else {
                    // If the node used to be a server, the clients must learn of its new role.
                    if self.servers.remove(&node) {
                        self.send_update(cx, &[node]);
                    }
                    // Clients dial servers, not the other way round.
                    return;
                }
            }
            // An empty entry makes the clients forget the server too.
            Outcome::Forgotten { node } if self.servers.remove(node) => {
                for client in self.peers_of(Role::Client) {
                    let empty = core::iter::once(empty_entry(*node));
                    Self::send_entries(cx, client, empty, StarMessage::Servers);
                }
            }
            Outcome::Left { node } => {
                if self.servers.remove(node) {
                    self.send_update(cx, &[*node]);
                } else if let Some(peer) = self.peers.get(node)
                    && peer.role == Role::Client
                {
                    // Send the client its tombstone, so that it knows why its session closes.
                    let entry = self.full.set().entry(*node);
                    Self::send_entries(cx, *node, entry.into_iter(), StarMessage::Servers);
                }
            }
            _ => {}
        }

        out.push(outcome);
    }

    /// Reports to a client which other servers are connected to this one, and which are not.
    fn send_server_states(&self, cx: &mut Context<'_>, client: NodeId) {
        let up: Vec<NodeId> = self.remote_clients.keys().copied().collect();
        let down = self.servers.iter().filter(|node| !self.remote_clients.contains_key(*node));
        let down: Vec<NodeId> = down.copied().collect();
        send_attached(cx, client, &up);
        send_detached(cx, client, &down);
    }

    /// Notifies all clients that another server has connected to this one, or disconnected.
    pub(super) fn announce_server(&self, cx: &mut Context<'_>, server: NodeId, attached: bool) {
        for client in self.peers_of(Role::Client) {
            send_clients(cx, client, &[server], attached);
        }
    }

    /// Sends the list of this server's clients to another server.
    pub(super) fn send_client_list(&self, cx: &mut Context<'_>, server: NodeId) {
        let clients =
            self.peers.iter().filter(|(_, peer)| peer.role == Role::Client && peer.synced);
        let clients: Vec<NodeId> = clients.map(|(node, _)| *node).collect();
        send_attached(cx, server, &clients);
    }

    /// Notifies all other servers that clients have connected to this one, or disconnected.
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
            send_clients(cx, *server, clients, attached);
        }
    }

    /// Handles another server's report that clients have connected to it, or disconnected.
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
            self.step_full(cx, out, |full, cx, out| {
                nodes.iter().for_each(|node| full.mark_up_elsewhere(cx, out, *node));
            });
        }
    }

    /// Resets the downtime of every client that is connected to some server, so that it is not
    /// forgotten.
    pub(super) fn mark_attached_clients_up(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        if self.role != Role::Server {
            return;
        }

        let here = self.peers.iter().filter(|(_, peer)| peer.role == Role::Client && peer.synced);
        let here = here.map(|(node, _)| *node);
        let attached: Vec<NodeId> =
            here.chain(self.remote_clients.values().flatten().copied()).collect();

        self.step_full(cx, out, |full, cx, out| {
            attached.iter().for_each(|node| full.mark_up_elsewhere(cx, out, *node));
        });
    }

    /// Dials the clients that have disconnected since the last round and are not connected to
    /// another server. A client's leave message may have been lost. Such a client reports its leave
    /// when it is dialed, and no other node would dial it.
    pub(super) fn probe_lost_clients(&mut self, cx: &mut Context<'_>) {
        for node in core::mem::take(&mut self.lost) {
            let mut servers = self.remote_clients.values();
            if self.peers.contains_key(&node) || servers.any(|clients| clients.contains(&node)) {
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
        self.step_full(cx, out, |full, cx, out| result = full.receive(cx, out, from, message));
        result
    }
}

/// Reports to a peer that `nodes` are connected to this server.
fn send_attached(cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId]) {
    let attached = true;
    send_clients(cx, peer, nodes, attached);
}

/// Reports to a peer that `nodes` are not connected to this server.
fn send_detached(cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId]) {
    let attached = false;
    send_clients(cx, peer, nodes, attached);
}

/// Reports to a peer whether `nodes` are connected to this server.
fn send_clients(cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId], attached: bool) {
    for nodes in nodes.chunks(MAX_SUMMARY) {
        let nodes = Bounded::from_first(nodes.iter().copied());
        cx.send(peer, ControlMessage::Star(StarMessage::Clients { nodes, attached }));
    }
}
