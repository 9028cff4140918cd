//! HyParView: every node has a few neighbors, and knows some more nodes that can replace them
//! (`partisan_hyparview_peer_service_manager`; Leitão, Pereira, Rodrigues: HyParView, DSN 2007).
//!
//! Two nodes are neighbors as long as each has a connection to the other. A node that loses one of
//! the two closes the other one, because Erlang nodes give up a neighbor only then.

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
use messages::{Exchange, MAX_HOPS, Message, Newcomer, Writer, read_state};
use views::{MAX_ACTIVE, Views, pick, sample};

/// The node looks for neighbors while it has fewer. Partisan's `active_min_size` of 3 includes the
/// node itself.
const MIN_ACTIVE: usize = 3;
/// The node that a newcomer reaches with this many hops left puts it into its passive view. With
/// Partisan's default of 6 for `passive_rwl`, only the first one does.
const PASSIVE_HOPS: u8 = 3;
/// How often the time between two searches for neighbors doubles while they are in vain.
const MAX_DOUBLINGS: u32 = 4;
/// How many names each of the node's lists for the present interval holds. Only an attack needs more.
const MAX_NAMES: usize = 256;
/// For how many intervals a node that was asked to be a neighbor may be silent.
const PATIENCE: u64 = 2;

/// The node's place in the overlay.
#[derive(Debug)]
pub(in crate::erlang::node) struct HyParView {
    writer: Writer,
    views: Views,
    /// The nodes that were asked to be neighbors, and the interval in which they were.
    asked: OrderedMap<NodeName, u64>,
    /// The nodes that were asked in this interval, or lost. They are not asked again in it.
    tried: OrderedSet<NodeName>,
    /// Neighbors without connections in both directions at the last interval.
    half_connected: OrderedSet<NodeName>,
    /// The neighbors that this node disconnected since the last interval. They close their
    /// connections, or else it does.
    disconnected: OrderedSet<NodeName>,
    /// A member to ask again when the node has no neighbor and an empty passive view.
    contact: Option<Arc<NodeSpec>>,
    intervals: u64,
    /// The interval in which the node looks for more neighbors again, and how often in a row it has
    /// found none.
    search_at: u64,
    searches: u32,
    /// The node left its cluster, and no other one has joined it since.
    has_left: bool,
    /// Nodes that have not heard of that, and still dial this one as a member.
    mistaken: OrderedSet<NodeName>,
}

impl HyParView {
    /// A node that is alone. The incarnation is a random number.
    pub(in crate::erlang::node) fn new(me: Arc<NodeSpec>, incarnation: u32) -> Self {
        Self {
            writer: Writer::new(me, incarnation),
            views: Views::default(),
            asked: OrderedMap::new(),
            tried: OrderedSet::new(),
            half_connected: OrderedSet::new(),
            disconnected: OrderedSet::new(),
            contact: None,
            intervals: 0,
            search_at: 0,
            searches: 0,
            has_left: false,
            mistaken: OrderedSet::new(),
        }
    }

    fn me(&self) -> &Arc<NodeSpec> {
        &self.writer.me
    }

    /// Makes a node a neighbor, in place of a random one if there are too many. Returns whether it
    /// was none.
    fn add_neighbor(&mut self, cx: &mut Context<'_>, spec: &Arc<NodeSpec>) -> bool {
        let name = spec.name();
        self.asked.remove(name);
        if name == self.me().name() || self.views.is_active(name) {
            return false;
        }
        if self.views.active.len() >= MAX_ACTIVE {
            self.disconnect_one(cx);
        }
        self.disconnected.remove(name);
        (self.search_at, self.searches) = (0, 0);
        self.views.activate(Arc::clone(spec));
        cx.notify(Notification::MemberJoined(Arc::clone(spec)));
        connect(cx, spec);
        true
    }

    fn disconnect_one(&mut self, cx: &mut Context<'_>) {
        let Some(spec) = pick(&self.views.active, cx.random, |_| true) else {
            return;
        };
        let name = spec.name().clone();
        self.views.deactivate(&name);
        cx.notify(Notification::MemberLeft(name.clone()));
        tell(cx, &name, &self.writer.disconnect());
        cx.change(Change::Release(name.clone()));
        self.reserve(cx, [spec]);
        note(&mut self.disconnected, &name);
    }

    /// Removes a neighbor, and closes all connections between the two. Returns it.
    fn remove_neighbor(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Option<Arc<NodeSpec>> {
        let spec = self.views.deactivate(name)?;
        if self.views.active.is_empty() {
            self.contact = Some(Arc::clone(&spec));
        }
        note(&mut self.tried, name);
        (self.search_at, self.searches) = (0, 0);
        cx.notify(Notification::MemberLeft(name.clone()));
        cx.change(Change::Disconnect(name.clone(), CloseReason::NotWanted));
        Some(spec)
    }

    fn reserve(&mut self, cx: &mut Context<'_>, nodes: impl IntoIterator<Item = Arc<NodeSpec>>) {
        for spec in nodes {
            self.views.reserve(spec, self.writer.me.name(), cx.random);
        }
    }

    /// Asks a node of the passive view to be a neighbor, while there are too few.
    fn repair(&mut self, cx: &mut Context<'_>) {
        if self.has_left || self.views.active.len() + self.asked.len() >= MIN_ACTIVE {
            return;
        }
        let is_new = |name: &NodeName| !self.tried.contains(name) && !self.asked.contains_key(name);
        let is_alone = self.views.active.is_empty();
        let contact = self.contact.as_ref().filter(|contact| is_alone && is_new(contact.name()));
        let reserve = pick(&self.views.passive, cx.random, is_new);
        if let Some(spec) = reserve.or_else(|| contact.cloned()) {
            let exchange = self.views.exchange(self.me(), cx.random);
            self.ask(cx, &spec, &self.writer.request(is_alone, &exchange));
        }
    }

    /// Dials a node and asks it to be a neighbor. Its answer, if any, comes as a message.
    fn ask(&mut self, cx: &mut Context<'_>, spec: &Arc<NodeSpec>, request: &Term) {
        note(&mut self.tried, spec.name());
        self.asked.insert(spec.name().clone(), self.intervals);
        connect(cx, spec);
        tell(cx, spec.name(), request);
    }

    /// Sends a message to a node that may have no connection from this one. Then it gets one for the
    /// message alone.
    fn post(&self, cx: &mut Context<'_>, to: &Arc<NodeSpec>, message: &Term) {
        let is_kept = self.views.is_active(to.name()) || self.asked.contains_key(to.name());
        if is_kept {
            tell(cx, to.name(), message);
        } else if to.name() != self.me().name() {
            connect(cx, to);
            tell(cx, to.name(), message);
            cx.change(Change::Release(to.name().clone()));
        }
    }

    /// A node sends what only neighbors send. It is made one if it is none, or told that it is none:
    /// Erlang nodes may keep a neighbor that has forgotten them.
    fn agree(&mut self, cx: &mut Context<'_>, sender: &Arc<NodeSpec>) {
        if self.views.is_active(sender.name()) {
            return;
        }
        if self.views.active.len() < MAX_ACTIVE {
            self.add_neighbor(cx, sender);
            tell(cx, sender.name(), &self.writer.neighbor(sender));
        } else {
            let disconnect = self.writer.disconnect();
            self.post(cx, sender, &disconnect);
        }
    }

    fn on_forward_join(
        &mut self,
        cx: &mut Context<'_>,
        newcomer: &Newcomer,
        hops: u8,
        sender: &Arc<NodeSpec>,
    ) {
        self.agree(cx, sender);
        let name = newcomer.spec.name();
        let goes_on = |next: &NodeName| next != sender.name() && next != name;
        let next = pick(&self.views.active, cx.random, goes_on).filter(|_| hops > 0);
        if let Some(next) = next {
            if hops == PASSIVE_HOPS {
                self.reserve(cx, [Arc::clone(&newcomer.spec)]);
            }
            tell(cx, next.name(), &self.writer.forward_join(newcomer, hops - 1));
        } else if self.add_neighbor(cx, &newcomer.spec) {
            tell(cx, name, &self.writer.neighbor(&newcomer.spec));
        }
    }

    fn on_join(&mut self, cx: &mut Context<'_>, newcomer: &Newcomer) {
        self.has_left = false;
        let name = newcomer.spec.name();
        let is_new = self.add_neighbor(cx, &newcomer.spec);
        // A newcomer that asks again has not got the first answer.
        tell(cx, name, &self.writer.neighbor(&newcomer.spec));
        let others = self.views.active.iter().filter(|other| is_new && other.name() != name);
        for other in others {
            tell(cx, other.name(), &self.writer.forward_join(newcomer, MAX_HOPS));
        }
    }

    fn on_request(
        &mut self,
        cx: &mut Context<'_>,
        sender: &Arc<NodeSpec>,
        is_urgent: bool,
        exchange: Exchange,
    ) {
        let mine = self.views.exchange(self.me(), cx.random);
        let has_room = self.views.active.len() < MAX_ACTIVE || self.views.is_active(sender.name());
        if is_urgent || has_room {
            self.add_neighbor(cx, sender);
            tell(cx, sender.name(), &self.writer.accepted(&mine));
        } else {
            self.post(cx, sender, &self.writer.rejected(&mine));
        }
        self.reserve(cx, exchange);
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, sender: &NodeName, exchange: Exchange) {
        if self.asked.remove(sender).is_some() {
            cx.change(Change::Release(sender.clone()));
        }
        self.reserve(cx, exchange);
        if self.views.active.is_empty() {
            self.repair(cx);
        }
    }

    /// Passes on a shuffle as Erlang nodes do, with this node as its sender. So the answer needs no
    /// new connection.
    fn on_shuffle(
        &mut self,
        cx: &mut Context<'_>,
        exchange: Exchange,
        hops: u8,
        sender: &Arc<NodeSpec>,
    ) {
        self.agree(cx, sender);
        let next = pick(&self.views.active, cx.random, |next| next != sender.name());
        if let Some(next) = next.filter(|_| hops > 0) {
            return tell(cx, next.name(), &self.writer.shuffle(&exchange, hops - 1));
        }
        let mine = sample(&self.views.passive, exchange.len(), cx.random);
        self.post(cx, sender, &self.writer.shuffle_reply(&mine));
        self.reserve(cx, exchange);
    }

    /// A node does not know that this one has left. Erlang nodes forget a node that closes their
    /// connections. If the sender has not said its name yet, this happens when it does.
    fn on_mistaken(&mut self, cx: &mut Context<'_>, sender: &NodeName) {
        note(&mut self.mistaken, sender);
        cx.change(Change::Disconnect(sender.clone(), CloseReason::Left));
    }

    /// Gives up nodes that do not answer, and neighbors that lack a connection.
    fn give_up_silent(&mut self, cx: &mut Context<'_>) {
        for name in mem::take(&mut self.disconnected) {
            if !self.asked.contains_key(&name) {
                cx.change(Change::Disconnect(name, CloseReason::NotWanted));
            }
        }
        let is_late = |(name, since): (&NodeName, &u64)| {
            (self.intervals - since > PATIENCE).then(|| name.clone())
        };
        let late: Vec<NodeName> = self.asked.iter().filter_map(is_late).collect();
        for name in late {
            self.asked.remove(&name);
            self.views.forget(&name);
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
        (self.writer.state(&self.views.active), self.mistaken.remove(name))
    }

    fn on_state(
        &mut self,
        cx: &mut Context<'_>,
        name: &NodeName,
        state: &Term,
        is_contact: bool,
    ) -> Result<bool, MembershipError> {
        let (members, is_kin) = read_state(state).ok_or_else(|| MembershipError::of(state))?;
        let contact = members.iter().find(|spec| spec.name() == name).cloned();
        if is_contact {
            let contact = contact.ok_or(MembershipError::OtherStrategy)?;
            self.ask(cx, &contact, &self.writer.join());
            self.contact = Some(contact);
        }
        self.reserve(cx, members);
        Ok(is_kin)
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
            Message::Join(newcomer) => self.on_join(cx, &newcomer),
            _ if self.has_left => self.on_mistaken(cx, message.sender()),
            Message::ForwardJoin { newcomer, hops, sender } => {
                self.on_forward_join(cx, &newcomer, hops, &sender);
            }
            Message::Neighbor(sender) => {
                self.add_neighbor(cx, &sender);
            }
            Message::Disconnect(sender) => {
                let former = self.remove_neighbor(cx, sender.name());
                self.reserve(cx, former);
                self.repair(cx);
            }
            Message::Request { sender, is_urgent, exchange } => {
                self.on_request(cx, &sender, is_urgent, exchange);
            }
            Message::Accepted { sender, exchange } => {
                self.add_neighbor(cx, &sender);
                self.reserve(cx, exchange);
            }
            Message::Rejected { sender, exchange } => {
                self.on_rejected(cx, sender.name(), exchange);
            }
            Message::Shuffle { exchange, hops, sender } => {
                self.on_shuffle(cx, exchange, hops, &sender);
            }
            Message::ShuffleReply { exchange, .. } => self.reserve(cx, exchange),
        }
        Ok(())
    }

    fn on_connection_lost(&mut self, cx: &mut Context<'_>, name: &NodeName, is_dialed: bool) {
        if is_dialed && self.asked.remove(name).is_some() {
            self.views.forget(name);
            cx.change(Change::Release(name.clone()));
        } else if self.remove_neighbor(cx, name).is_none() {
            return;
        }
        self.repair(cx);
    }

    /// Erlang nodes look for neighbors every 5 s, and shuffle every 10 s.
    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration {
        self.tried.clear();
        self.mistaken.clear();
        self.intervals += 1;
        self.give_up_silent(cx);
        if self.views.active.is_empty() || self.search_at <= self.intervals {
            // All others may have enough neighbors. So a node that finds none asks less often.
            self.search_at = self.intervals + (1 << self.searches.min(MAX_DOUBLINGS));
            self.searches += 1;
            self.repair(cx);
        }
        if self.intervals.is_multiple_of(2)
            && let Some(neighbor) = pick(&self.views.active, cx.random, |_| true)
        {
            let exchange = self.views.exchange(self.me(), cx.random);
            tell(cx, neighbor.name(), &self.writer.shuffle(&exchange, MAX_HOPS));
        }
        cx.config.gossip_interval / 2
    }

    fn on_join_command(&mut self) {
        self.has_left = false;
    }

    /// HyParView has no message for that. Neighbors replace a node that closes its connections.
    fn leave(&mut self, cx: &mut Context<'_>) {
        for neighbor in mem::take(&mut self.views).active {
            cx.notify(Notification::MemberLeft(neighbor.name().clone()));
            cx.change(Change::Disconnect(neighbor.name().clone(), CloseReason::Left));
        }
        for (name, _) in mem::take(&mut self.asked) {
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

/// Whether a message is one of a full mesh.
fn is_gossip(message: &Term) -> bool {
    let tag = message.as_tuple().and_then(|parts| parts.first()?.as_atom());
    tag == Some("membership_strategy")
}

fn note(names: &mut OrderedSet<NodeName>, name: &NodeName) {
    if names.len() < MAX_NAMES {
        names.insert(name.clone());
    }
}

/// Connects to a node. Strangers may name nodes without end, so there is a bound.
fn connect(cx: &mut Context<'_>, spec: &NodeSpec) {
    let name = spec.name();
    if cx.peers.len() < cx.config.max_connections || cx.peers.contains_key(name) {
        cx.change(Change::Connect(name.clone(), spec.addresses().to_vec()));
    }
}

fn tell(cx: &mut Context<'_>, to: &NodeName, message: &Term) {
    if let Some(frame) = cx.frame(message) {
        cx.change(Change::Tell(to.clone(), frame));
    }
}
