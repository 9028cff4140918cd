//! HyParView membership, compatible with `partisan_hyparview_peer_service_manager`
//! (Leitão, Pereira, Rodrigues: HyParView, DSN 2007).
//!
//! Each node has a small symmetric *active view* of neighbors, and a larger *passive view* of
//! replacements. The views are bounded and disjoint.
//!
//! - **Join.** The contact node adds the joiner, and starts a `forward_join` random walk at each of
//!   its other neighbors. The last node of each walk adds the joiner as well.
//! - **Repair.** A node with too few neighbors sends `neighbor_request` to a passive node. The
//!   request has high priority if the active view is empty.
//! - **Shuffle.** Periodic random walks exchange node samples to refresh the passive views.
//!
//! Two nodes are neighbors as long as each has a connection to the other. A node that loses one of
//! the two closes the other, because only then does an Erlang node drop the neighbor.
//!
//! Differences from the paper and from Erlang's Partisan:
//!
//! - As in Erlang but unlike the paper, a shuffle reply goes to the previous hop instead of the
//!   origin, so it needs no new connection.
//! - A non-neighbor that sends `forward_join` or `shuffle` is added or disconnected, because Erlang
//!   nodes may keep asymmetric links.
//! - A joiner enters a passive view in the middle of its walk, not at the first hop as in Erlang.

mod messages;
#[cfg(test)]
mod tests;
mod views;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use crate::erlang::interface::CommandError;
use crate::erlang::members::MembershipError;
use crate::erlang::notification::Notification;
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{CloseReason, Duration, NodeName};

use super::{Change, Context, Membership};
use messages::{Exchange, JoiningNode, MAX_HOPS, Message, Writer, read_state};
use views::{MAX_ACTIVE, Views, pick, sample};

/// The node requests more neighbors while it has fewer than this. Partisan's `active_min_size` is
/// also 3, but counts the node itself.
const MIN_ACTIVE: usize = 3;
/// The passive random walk length: a node that forwards a `forward_join` with this TTL adds the
/// joiner to its passive view. With Partisan's default `passive_rwl` of 6, only the first hop does.
const PASSIVE_HOPS: u8 = 3;
/// How often the backoff between unsuccessful neighbor searches can double.
const MAX_BACKOFF_DOUBLINGS: u32 = 4;
/// The maximum size of each per-interval set of node names. Only an attack reaches it.
const MAX_NAMES: usize = 256;
/// How many intervals a neighbor request may remain unanswered.
const REQUEST_TIMEOUT_INTERVALS: u64 = 2;

/// The HyParView membership manager.
#[derive(Debug)]
pub(in crate::erlang::node) struct HyParView {
    writer: Writer,
    views: Views,
    /// The nodes with an unanswered join or neighbor request, and the interval when it was sent.
    pending_requests: OrderedMap<NodeName, u64>,
    /// The nodes that were requested or lost in this interval. Repair skips them until the next.
    tried: OrderedSet<NodeName>,
    /// The neighbors that were not connected in both directions at the last interval.
    half_connected: OrderedSet<NodeName>,
    /// The neighbors that this node evicted since the last interval. If they have not closed their
    /// connections by the next interval, this node closes them.
    disconnected: OrderedSet<NodeName>,
    /// The fallback for repair when there is no neighbor and no passive candidate.
    contact: Option<Arc<NodeSpec>>,
    intervals: u64,
    /// The interval of the next neighbor search. `searches` counts consecutive failed searches.
    search_at: u64,
    searches: u32,
    /// The node left its cluster, and no other one has joined it since.
    has_left: bool,
    /// Nodes that still treat this node as a member after it has left.
    stale_peers: OrderedSet<NodeName>,
}

impl HyParView {
    /// Creates a manager with empty views. `incarnation` is a random number.
    pub(in crate::erlang::node) fn new(me: Arc<NodeSpec>, incarnation: u32) -> Self {
        Self {
            writer: Writer::new(me, incarnation),
            views: Views::default(),
            pending_requests: OrderedMap::new(),
            tried: OrderedSet::new(),
            half_connected: OrderedSet::new(),
            disconnected: OrderedSet::new(),
            contact: None,
            intervals: 0,
            search_at: 0,
            searches: 0,
            has_left: false,
            stale_peers: OrderedSet::new(),
        }
    }

    fn me(&self) -> &Arc<NodeSpec> {
        &self.writer.me
    }

    /// Adds a node to the active view, and evicts a random neighbor if the view is full. Returns
    /// whether the node was newly added.
    fn add_neighbor(&mut self, cx: &mut Context<'_>, spec: &Arc<NodeSpec>) -> bool {
        let name = spec.name();
        self.pending_requests.remove(name);
        if name == self.me().name() || self.views.is_active(name) {
            return false;
        }
        if self.views.active.len() >= MAX_ACTIVE {
            self.evict_random_neighbor(cx);
        }

        self.disconnected.remove(name);
        self.search_at = 0;
        self.searches = 0;
        self.views.activate(Arc::clone(spec));
        cx.notify(Notification::MemberJoined(Arc::clone(spec)));
        connect(cx, spec);
        true
    }

    fn evict_random_neighbor(&mut self, cx: &mut Context<'_>) {
        let Some(spec) = pick(&self.views.active, cx.random, |_| true) else {
            return;
        };
        let name = spec.name().clone();
        self.views.deactivate(&name);
        cx.notify(Notification::MemberLeft(name.clone()));
        send_message(cx, &name, &self.writer.disconnect());
        cx.change(Change::Release(name.clone()));
        self.add_passive(cx, [spec]);
        insert_bounded(&mut self.disconnected, &name);
    }

    /// Removes a neighbor and closes all connections with it. Returns its spec.
    fn remove_neighbor(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Option<Arc<NodeSpec>> {
        let spec = self.views.deactivate(name)?;
        if self.views.active.is_empty() {
            self.contact = Some(Arc::clone(&spec));
        }
        insert_bounded(&mut self.tried, name);
        self.search_at = 0;
        self.searches = 0;
        cx.notify(Notification::MemberLeft(name.clone()));
        cx.change(Change::Disconnect(name.clone(), CloseReason::NotWanted));
        Some(spec)
    }

    fn add_passive(
        &mut self,
        cx: &mut Context<'_>,
        nodes: impl IntoIterator<Item = Arc<NodeSpec>>,
    ) {
        for spec in nodes {
            self.views.add_passive(spec, self.writer.me.name(), cx.random);
        }
    }

    /// Sends a neighbor request to a passive node if the active view is below [`MIN_ACTIVE`].
    fn repair(&mut self, cx: &mut Context<'_>) {
        if self.has_left || self.views.active.len() + self.pending_requests.len() >= MIN_ACTIVE {
            return;
        }

        let is_new = |name: &NodeName| {
            !self.tried.contains(name) && !self.pending_requests.contains_key(name)
        };
        let is_alone = self.views.active.is_empty();
        let contact = self.contact.as_ref().filter(|contact| is_alone && is_new(contact.name()));
        let candidate = pick(&self.views.passive, cx.random, is_new);
        if let Some(spec) = candidate.or_else(|| contact.cloned()) {
            let exchange = self.views.exchange(self.me(), cx.random);
            self.request_neighbor(cx, &spec, &self.writer.request(is_alone, &exchange));
        }
    }

    /// Dials a node and sends it a join or neighbor request.
    fn request_neighbor(&mut self, cx: &mut Context<'_>, spec: &Arc<NodeSpec>, request: &Term) {
        insert_bounded(&mut self.tried, spec.name());
        self.pending_requests.insert(spec.name().clone(), self.intervals);
        connect(cx, spec);
        send_message(cx, spec.name(), request);
    }

    /// Sends a message to any node. Opens a temporary connection if the node is neither a neighbor
    /// nor the target of a pending request.
    fn send_one_off(&self, cx: &mut Context<'_>, to: &Arc<NodeSpec>, message: &Term) {
        let is_wanted_peer =
            self.views.is_active(to.name()) || self.pending_requests.contains_key(to.name());
        if is_wanted_peer {
            send_message(cx, to.name(), message);
        } else if to.name() != self.me().name() {
            connect(cx, to);
            send_message(cx, to.name(), message);
            cx.change(Change::Release(to.name().clone()));
        }
    }

    /// Handles a sender that treats this node as its neighbor, although it is not in our active
    /// view: adds it if there is capacity, and sends `disconnect` otherwise. This is needed because
    /// Erlang nodes may keep a neighbor that has already dropped them.
    fn restore_symmetry(&mut self, cx: &mut Context<'_>, sender: &Arc<NodeSpec>) {
        if self.views.is_active(sender.name()) {
            return;
        }
        if self.views.active.len() < MAX_ACTIVE {
            self.add_neighbor(cx, sender);
            send_message(cx, sender.name(), &self.writer.neighbor(sender));
        } else {
            let disconnect = self.writer.disconnect();
            self.send_one_off(cx, sender, &disconnect);
        }
    }

    /// Continues the random walk of a join. Where the walk ends, the joiner becomes a neighbor.
    fn on_forward_join(
        &mut self,
        cx: &mut Context<'_>,
        joiner: &JoiningNode,
        hops: u8,
        sender: &Arc<NodeSpec>,
    ) {
        self.restore_symmetry(cx, sender);
        let name = joiner.spec.name();
        let is_next_hop = |next: &NodeName| next != sender.name() && next != name;
        let next = pick(&self.views.active, cx.random, is_next_hop).filter(|_| hops > 0);
        if let Some(next) = next {
            if hops == PASSIVE_HOPS {
                self.add_passive(cx, [Arc::clone(&joiner.spec)]);
            }
            send_message(cx, next.name(), &self.writer.forward_join(joiner, hops - 1));
        } else if self.add_neighbor(cx, &joiner.spec) {
            send_message(cx, name, &self.writer.neighbor(&joiner.spec));
        }
    }

    fn on_join(&mut self, cx: &mut Context<'_>, joiner: &JoiningNode) {
        self.has_left = false;
        let name = joiner.spec.name();
        let is_new = self.add_neighbor(cx, &joiner.spec);
        // Reply even to an existing neighbor, because a repeated join means our reply was lost.
        send_message(cx, name, &self.writer.neighbor(&joiner.spec));
        let others = self.views.active.iter().filter(|other| is_new && other.name() != name);
        for other in others {
            send_message(cx, other.name(), &self.writer.forward_join(joiner, MAX_HOPS));
        }
    }

    /// Answers a neighbor request. A full active view admits a new neighbor only at high priority.
    fn on_request(
        &mut self,
        cx: &mut Context<'_>,
        sender: &Arc<NodeSpec>,
        is_high_priority: bool,
        exchange: Exchange,
    ) {
        let mine = self.views.exchange(self.me(), cx.random);
        let has_capacity =
            self.views.active.len() < MAX_ACTIVE || self.views.is_active(sender.name());
        if is_high_priority || has_capacity {
            self.add_neighbor(cx, sender);
            send_message(cx, sender.name(), &self.writer.accepted(&mine));
        } else {
            self.send_one_off(cx, sender, &self.writer.rejected(&mine));
        }
        self.add_passive(cx, exchange);
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, sender: &NodeName, exchange: Exchange) {
        if self.pending_requests.remove(sender).is_some() {
            cx.change(Change::Release(sender.clone()));
        }
        self.add_passive(cx, exchange);
        if self.views.active.is_empty() {
            self.repair(cx);
        }
    }

    /// Forwards a shuffle with this node as its sender, as Erlang nodes do. The reply therefore
    /// goes to the previous hop instead of the origin, and needs no new connection.
    fn on_shuffle(
        &mut self,
        cx: &mut Context<'_>,
        exchange: Exchange,
        hops: u8,
        sender: &Arc<NodeSpec>,
    ) {
        self.restore_symmetry(cx, sender);
        let next = pick(&self.views.active, cx.random, |next| next != sender.name());
        if let Some(next) = next.filter(|_| hops > 0) {
            return send_message(cx, next.name(), &self.writer.shuffle(&exchange, hops - 1));
        }
        let mine = sample(&self.views.passive, exchange.len(), cx.random);
        self.send_one_off(cx, sender, &self.writer.shuffle_reply(&mine));
        self.add_passive(cx, exchange);
    }

    /// Disconnects a sender that does not know that this node has left, which makes an Erlang node
    /// drop it. If the sender's hello has not arrived yet, `state_for` disconnects it then.
    fn on_message_after_leave(&mut self, cx: &mut Context<'_>, sender: &NodeName) {
        insert_bounded(&mut self.stale_peers, sender);
        cx.change(Change::Disconnect(sender.clone(), CloseReason::Left));
    }

    /// Closes leftover connections of evicted neighbors, expires unanswered requests, and removes
    /// neighbors that were half-connected at two consecutive intervals.
    fn expire_unresponsive(&mut self, cx: &mut Context<'_>) {
        for name in mem::take(&mut self.disconnected) {
            if !self.pending_requests.contains_key(&name) {
                cx.change(Change::Disconnect(name, CloseReason::NotWanted));
            }
        }

        let is_late = |(name, since): (&NodeName, &u64)| {
            (self.intervals - since > REQUEST_TIMEOUT_INTERVALS).then(|| name.clone())
        };
        let late: Vec<NodeName> = self.pending_requests.iter().filter_map(is_late).collect();
        for name in late {
            self.pending_requests.remove(&name);
            self.views.remove_passive(&name);
            cx.change(Change::Release(name));
        }

        let is_half = |name: &NodeName| cx.peers.get(name).is_none_or(|peer| !peer.up);
        let names = self.views.active.iter().map(|spec| spec.name()).cloned();
        let half: OrderedSet<NodeName> = names.filter(is_half).collect();
        let before = mem::take(&mut self.half_connected);
        for name in half {
            if before.contains(&name) {
                self.remove_neighbor(cx, &name);
            } else {
                self.half_connected.insert(name);
            }
        }
    }
}

impl Membership for HyParView {
    /// The neighbors, as `partisan_peer_service:members/0` returns them.
    fn members(&self) -> Vec<&Arc<NodeSpec>> {
        let mut members: Vec<_> = self.views.active.iter().chain([self.me()]).collect();
        members.sort_unstable();
        members
    }

    fn is_member(&self, name: &NodeName) -> bool {
        self.views.is_active(name)
    }

    fn is_partial(&self) -> bool {
        true
    }

    fn state_for(&mut self, _: &mut Context<'_>, name: &NodeName) -> (Term, bool) {
        (self.writer.state(&self.views.active), self.stale_peers.remove(name))
    }

    fn on_state(
        &mut self,
        cx: &mut Context<'_>,
        name: &NodeName,
        state: &Term,
        is_contact: bool,
    ) -> Result<bool, MembershipError> {
        let (members, is_rust_peer) =
            read_state(state).ok_or_else(|| MembershipError::of(state))?;
        let contact = members.iter().find(|spec| spec.name() == name).cloned();
        if is_contact {
            let contact = contact.ok_or(MembershipError::OtherStrategy)?;
            self.request_neighbor(cx, &contact, &self.writer.join());
            self.contact = Some(contact);
        }
        self.add_passive(cx, members);
        Ok(is_rust_peer)
    }

    fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<&NodeName>,
        message: &Term,
    ) -> Result<(), MembershipError> {
        let message = match Message::from_term(message) {
            Some(message) if from.is_none_or(|from| from == message.sender()) => message,
            None if is_gossip(message) => return Err(MembershipError::FullMesh),
            _ => {
                cx.change(Change::Unknown(from.cloned(), message.clone()));
                return Ok(());
            }
        };

        match message {
            Message::Join(joiner) => self.on_join(cx, &joiner),
            _ if self.has_left => self.on_message_after_leave(cx, message.sender()),
            Message::ForwardJoin { joiner, hops, sender } => {
                self.on_forward_join(cx, &joiner, hops, &sender);
            }
            Message::Neighbor(sender) => {
                self.add_neighbor(cx, &sender);
            }
            Message::Disconnect(sender) => {
                let former = self.remove_neighbor(cx, sender.name());
                self.add_passive(cx, former);
                self.repair(cx);
            }
            Message::Request { sender, is_high_priority, exchange } => {
                self.on_request(cx, &sender, is_high_priority, exchange);
            }
            Message::Accepted { sender, exchange } => {
                self.add_neighbor(cx, &sender);
                self.add_passive(cx, exchange);
            }
            Message::Rejected { sender, exchange } => {
                self.on_rejected(cx, sender.name(), exchange);
            }
            Message::Shuffle { exchange, hops, sender } => {
                self.on_shuffle(cx, exchange, hops, &sender);
            }
            Message::ShuffleReply { exchange, .. } => self.add_passive(cx, exchange),
        }
        Ok(())
    }

    fn on_connection_lost(&mut self, cx: &mut Context<'_>, name: &NodeName, is_dialed: bool) {
        if is_dialed && self.pending_requests.remove(name).is_some() {
            self.views.remove_passive(name);
            cx.change(Change::Release(name.clone()));
        } else if self.remove_neighbor(cx, name).is_none() {
            return;
        }
        self.repair(cx);
    }

    /// Erlang nodes look for neighbors every 5 s, and shuffle every 10 s.
    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration {
        self.tried.clear();
        self.stale_peers.clear();
        self.intervals += 1;
        self.expire_unresponsive(cx);

        if self.views.active.is_empty() || self.search_at <= self.intervals {
            // Back off, because all other nodes may already have full active views.
            self.search_at = self.intervals + (1 << self.searches.min(MAX_BACKOFF_DOUBLINGS));
            self.searches += 1;
            self.repair(cx);
        }

        if self.intervals.is_multiple_of(2)
            && let Some(neighbor) = pick(&self.views.active, cx.random, |_| true)
        {
            let exchange = self.views.exchange(self.me(), cx.random);
            send_message(cx, neighbor.name(), &self.writer.shuffle(&exchange, MAX_HOPS));
        }
        cx.config.gossip_interval / 2
    }

    fn on_join_command(&mut self) {
        self.has_left = false;
    }

    /// HyParView has no leave message. Neighbors replace a node that closes its connections.
    fn leave(&mut self, cx: &mut Context<'_>) {
        for neighbor in mem::take(&mut self.views).active {
            cx.notify(Notification::MemberLeft(neighbor.name().clone()));
            cx.change(Change::Disconnect(neighbor.name().clone(), CloseReason::Left));
        }
        for (name, _) in mem::take(&mut self.pending_requests) {
            cx.change(Change::Release(name));
        }
        self.contact = None;
        self.has_left = true;
        cx.change(Change::DisconnectAll(CloseReason::Left));
    }

    fn remove(&mut self, _: &mut Context<'_>, _: &NodeName) -> Result<(), CommandError> {
        Err(CommandError::NotInHyParView("remove other nodes; stop the node, and it is forgotten"))
    }
}

/// Whether a message is full-mesh gossip.
fn is_gossip(message: &Term) -> bool {
    let tag = message.as_tuple().and_then(|parts| parts.first()?.as_atom());
    tag == Some("membership_strategy")
}

fn insert_bounded(names: &mut OrderedSet<NodeName>, name: &NodeName) {
    if names.len() < MAX_NAMES {
        names.insert(name.clone());
    }
}

/// Connects to a node. The peer count is bounded, because messages can name any number of nodes.
fn connect(cx: &mut Context<'_>, spec: &NodeSpec) {
    let name = spec.name();
    if cx.peers.len() < cx.config.max_connections || cx.peers.contains_key(name) {
        cx.change(Change::Connect(name.clone(), spec.addresses().to_vec()));
    }
}

fn send_message(cx: &mut Context<'_>, to: &NodeName, message: &Term) {
    if let Some(frame) = cx.frame(message) {
        cx.change(Change::Send(to.clone(), frame));
    }
}
