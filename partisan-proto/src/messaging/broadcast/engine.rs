//! All broadcast state of a node that takes part in broadcasts, and how it changes when neighbors
//! come and go.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::BroadcastCounters;
use super::cache::Cache;
use super::exchange::Exchanges;
use super::handlers::Handlers;
use super::heartbeat::{RootState, Sender};
use super::lag::Lag;
use super::links::Links;
use super::merging::Merges;
use super::missing::{Missing, Noted};
use super::parents::HeldHeartbeats;
use super::questions::Questions;
use super::seen::Seen;
use super::sending::Streak;
use super::tree::Tree;
use crate::interface::{BroadcastTimer, Change, Context, Notification, Room, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{
    Bounded, ConnectionId, Duration, HandlerId, Incarnation, Instance, Instant, MessageId, NodeId,
    Random,
};
use crate::wire::{BroadcastMessage, ControlMessage, Graft, PlumtreeMessage, TreeId};

/// How many requested messages are remembered after their arrival. A second copy shows that the
/// request was unnecessary.
const MAX_RECENT: usize = 64;

/// All state of broadcasts.
#[derive(Debug)]
pub(super) struct Engine {
    pub(super) random: Random,
    pub(super) handlers: Handlers,
    /// The sequence number of this incarnation's last message.
    pub(super) sequence: u64,
    pub(super) seen: Seen,
    pub(super) cache: Cache,
    pub(super) links: Links,
    /// The tree for messages of senders that have no tree of their own.
    pub(super) shared: Tree,
    /// The senders' own trees, by root.
    pub(super) own: OrderedMap<Instance, Tree>,
    pub(super) root_state: RootState,
    pub(super) held: HeldHeartbeats,
    pub(super) sender: Sender,
    pub(super) streak: Streak,
    /// When a message was last sent here or arrived for the first time, if ever. News do not count.
    pub(super) active: Option<Instant>,
    /// Whether any [news](super::news) were sent here or have arrived.
    pub(super) has_news: bool,
    pub(super) missing: Missing,
    /// The delay between a message's announcement and the message: first in the shared tree, then
    /// in senders' own trees.
    pub(super) lags: [Lag; 2],
    /// Messages that arrived after they were requested, with what was noted of each before its
    /// arrival.
    pub(super) recent: VecDeque<(MessageId, Noted)>,
    /// Connections whose queues are full at present.
    pub(super) congested: Vec<(ConnectionId, Room)>,
    pub(super) questions: Questions,
    pub(super) merges: Merges,
    pub(super) exchanges: Exchanges,
    /// Whether the announcement timer is set.
    pub(super) announcing: bool,
    /// How many messages were passed on since announcements were last sent.
    pub(super) passed_on: usize,
    pub(super) tidying: bool,
    /// When this node last looked for messages that will never arrive.
    pub(super) looked: Instant,
    pub(super) counters: BroadcastCounters,
}

impl Engine {
    pub(super) fn new(
        cx: &Context<'_>,
        random: Random,
        congested: Vec<(ConnectionId, Room)>,
    ) -> Self {
        let config = &cx.config.broadcast;
        let mut links = Links::default();
        for node in links.choice(cx.me.instance.node, cx.neighbors, Links::most(cx.config)) {
            links.insert(node);
        }
        let handlers = Handlers::new(cx.config);
        Self {
            random,
            merges: Merges::new(cx, &handlers),
            handlers,
            sequence: 0,
            seen: Seen::default(),
            cache: Cache::default(),
            shared: Tree::flood(&links),
            links,
            own: OrderedMap::new(),
            root_state: RootState::default(),
            held: HeldHeartbeats::default(),
            sender: Sender::default(),
            streak: Streak::default(),
            active: None,
            has_news: false,
            missing: Missing::default(),
            lags: [Lag::new(config.graft_timeout); 2],
            recent: VecDeque::new(),
            congested,
            questions: Questions::default(),
            exchanges: Exchanges::default(),
            announcing: false,
            passed_on: 0,
            tidying: false,
            looked: cx.now,
            counters: BroadcastCounters::default(),
        }
    }

    /// Called once, after creation. Greets the links, and tells the other neighbors that this node
    /// takes part in broadcasts. The neighbor `by` knows already: its message caused this.
    pub(super) fn wake(&mut self, cx: &mut Context<'_>, by: Option<NodeId>) {
        let neighbors: Vec<_> = cx.neighbors.iter().map(|neighbor| neighbor.node).collect();
        for node in neighbors {
            if self.links.contains(node) {
                cx.change(Change::Measure { node });
                self.greet(cx, node);
            } else if by != Some(node) {
                cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Awake));
            }
        }
    }

    /// Whether the node has seen no message for `idle_timeout`. An idle node does not maintain its
    /// trees.
    pub(super) fn is_idle(&self, cx: &Context<'_>) -> bool {
        let most = cx.config.broadcast.idle_timeout;
        self.active.is_none_or(|active| cx.now.since(active) >= most)
    }

    pub(super) fn set_timer(cx: &mut Context<'_>, timer: BroadcastTimer, after: Duration) {
        cx.set_timer(Timer::Broadcast(timer), after);
    }

    /// The tree along which this node forwards a message.
    pub(super) fn tree_of(&self, message: &BroadcastMessage) -> TreeId {
        self.known_tree(message.own, message.id)
    }

    /// The tree along which this node forwards the message `id`. `own` says that its origin sent it
    /// along its own tree. If this node does not know that tree, it uses the shared one.
    pub(super) fn known_tree(&self, own: bool, id: MessageId) -> TreeId {
        match own && self.own.contains_key(&id.origin) {
            true => TreeId::Own(id.origin),
            false => TreeId::Shared,
        }
    }

    pub(super) fn tree(&self, id: TreeId) -> Option<&Tree> {
        match id {
            TreeId::Shared => Some(&self.shared),
            TreeId::Own(root) => self.own.get(&root),
        }
    }

    pub(super) fn tree_mut(&mut self, id: TreeId) -> Option<&mut Tree> {
        match id {
            TreeId::Shared => Some(&mut self.shared),
            TreeId::Own(root) => self.own.get_mut(&root),
        }
    }

    /// Removes the trees of earlier incarnations of a node.
    pub(super) fn forget_older_incarnations(&mut self, instance: Instance) {
        let oldest = Instance { node: instance.node, incarnation: Incarnation::NONE };
        while let Some((older, _)) = self.own.range(oldest..instance).next() {
            let older = *older;
            self.own.remove(&older);
        }
    }

    /// Whether a later incarnation of the node is known.
    pub(super) fn is_outdated(&self, cx: &Context<'_>, instance: Instance) -> bool {
        let newest = Instance { node: instance.node, incarnation: Incarnation::MAX };
        let later = |other: Instance| other.node == instance.node && other > instance;
        self.own.range(instance..=newest).any(|(known, _)| later(*known))
            || self.shared.root.is_some_and(later)
            || cx.neighbors.iter().any(later)
    }

    pub(super) fn tree_ids(&self) -> Vec<TreeId> {
        let own = self.own.keys().map(|root| TreeId::Own(*root));
        core::iter::once(TreeId::Shared).chain(own).collect()
    }

    /// Whether payloads shape this tree (by prunes, as in the Plumtree paper). This is so for
    /// senders' own trees, and for the shared tree when heartbeats are disabled.
    pub(super) fn is_shaped_by_messages(cx: &Context<'_>, tree: TreeId) -> bool {
        !cx.config.broadcast.heartbeats || tree != TreeId::Shared
    }

    pub(super) fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::NeighborUp { instance } => self.neighbor_up(cx, instance.node),
            Change::NeighborDown { node } => self.neighbor_down(cx, *node),
            Change::NeighborSwapped { gone, instance } => {
                self.neighbor_swapped(cx, *gone, instance.node);
            }
            Change::RoundTrip { node, span } => {
                if let Some(link) = self.links.get_mut(*node) {
                    link.round_trip = Some(*span);
                }
            }
            Change::LaneClosed { node, .. } => self.lane_closed(cx, *node),
            Change::PeerDown { instance, .. } => {
                self.merges.on_peer_down(instance.node);
                forget_closed(cx, &mut self.congested);
            }
            Change::Reborn { .. } => self.start_incarnation(cx),
            _ => {}
        }
    }

    /// Messages may have been lost with a lane. A neighbor that has no other link would learn of them
    /// only at the next comparison.
    fn lane_closed(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.missing.on_lane_closed(node, cx.now + cx.config.broadcast.max_graft_timeout);
        self.set_graft_timer(cx);
        if self.links.contains(node) && !self.cache.is_empty() {
            self.send_holdings(cx, node, false);
        }
        if cx.neighbors.contains(node) {
            self.look_for_lost_news(cx);
        }
    }

    fn neighbor_up(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let me = cx.me.instance.node;
        let most = Links::most(cx.config);
        if self.links.wants(me, node, cx.neighbors, most) {
            self.add_link(cx, node);
        } else {
            // The neighbor may still choose this node as a link.
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Awake));
        }
        self.start_exchanges_later(cx);
    }

    fn add_link(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.links.insert(node) {
            return;
        }
        let mut ids = self.tree_ids();
        ids.retain(|id| {
            let flood = *id == TreeId::Shared && !cx.config.broadcast.heartbeats;
            let Some(tree) = self.tree_mut(*id) else { return false };
            let eager = tree.add(node, flood);
            eager && tree.root.is_some_and(|root| root != cx.me.instance)
        });
        self.greet(cx, node);
        // This link may be the only way to this node, even if the neighbor has others. The grafts
        // follow the greeting, because the greeting names no parent.
        for id in ids {
            Self::send_graft(cx, node, id);
        }
    }

    /// Makes a neighbor a link, because it treats this node as one. Returns whether it is a link
    /// now.
    pub(super) fn accept(&mut self, cx: &mut Context<'_>, from: NodeId) -> bool {
        if self.links.contains(from) {
            return true;
        }
        if !cx.neighbors.contains(from) {
            return false;
        }
        self.add_link(cx, from);
        true
    }

    fn neighbor_down(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.end_exchanges_with(cx, node);
        self.questions.forget_peer(node);
        self.held.forget_peer(node);
        self.look_for_lost_news(cx);
        if self.links.remove(node) {
            self.missing.retract_all(node, cx.now);
            for id in self.tree_ids() {
                if self.tree_mut(id).is_some_and(|tree| tree.remove(node)) {
                    self.lose_parent(cx, id, node);
                }
            }
        }
        // With fewer neighbors, more of them can be links, perhaps all.
        let me = cx.me.instance.node;
        let most = Links::most(cx.config);
        for node in self.links.choice(me, cx.neighbors, most) {
            self.add_link(cx, node);
        }
        self.set_graft_timer(cx);
    }

    fn neighbor_swapped(&mut self, cx: &mut Context<'_>, gone: NodeId, node: NodeId) {
        if !self.links.contains(gone) || self.links.contains(node) {
            self.neighbor_down(cx, gone);
            return self.neighbor_up(cx, node);
        }
        self.end_exchanges_with(cx, gone);
        self.questions.forget_peer(gone);
        self.held.forget_peer(gone);
        self.links.remove(gone);
        self.links.insert(node);
        self.missing.retract_all(gone, cx.now);
        for id in self.tree_ids() {
            if let Some(tree) = self.tree_mut(id) {
                tree.replace(gone, node);
            }
        }
        self.greet(cx, node);
        self.set_graft_timer(cx);
    }

    /// Tells a new link the roots of the trees and the messages that this node keeps.
    fn greet(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.is_idle(cx) {
            cx.change(Change::Measure { node });
        }
        self.send_all_heartbeats(cx, node);
        if !self.cache.is_empty() {
            self.send_holdings(cx, node, false);
        }
        self.send_last_number(cx, node);
    }

    /// Tells a neighbor that this node treats the link as eager.
    pub(super) fn send_graft(cx: &mut Context<'_>, node: NodeId, tree: TreeId) {
        let graft = Graft { tree: Some(tree), wanted: Bounded::new() };
        cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Graft(graft.into())));
    }

    /// The node has left its cluster and continues alone as a new incarnation.
    fn start_incarnation(&mut self, cx: &mut Context<'_>) {
        self.end_all_exchanges(cx);
        self.questions = Questions::default();
        self.merges.start_incarnation();
        self.seen.start_incarnation(&cx.config.broadcast);
        self.cache = Cache::default();
        self.missing = Missing::default();
        self.held = HeldHeartbeats::default();
        self.recent.clear();
        self.own.clear();
        self.shared = Tree::flood(&self.links);
        let heartbeats = self.root_state.last_number;
        (self.root_state, self.sender) = (RootState::default(), Sender::default());
        if cx.me.instance.incarnation == Incarnation::MAX {
            // The previous incarnation may be the same one, so its numbers go on.
            self.skip_heartbeats(heartbeats);
        } else {
            self.sequence = 0;
        }
    }

    /// The node stops: ends all exchanges and cancels all timers.
    pub(super) fn stop(&mut self, cx: &mut Context<'_>) {
        self.end_all_exchanges(cx);
        for timer in BroadcastTimer::ALL {
            cx.timers.cancel(Timer::Broadcast(timer));
        }
    }

    /// Remembers a requested message that has arrived.
    pub(super) fn remember_recent(&mut self, id: MessageId, noted: Noted) {
        if self.recent.len() >= MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back((id, noted));
    }

    pub(super) fn tidy_later(&mut self, cx: &mut Context<'_>) {
        if !self.tidying {
            self.tidying = true;
            let config = &cx.config.broadcast;
            let after = (config.cache.age / 4).min(config.idle_timeout / 4);
            Self::set_timer(cx, BroadcastTimer::Tidy, after.max(Duration::from_millis(1)));
        }
    }

    /// Removes old messages and unused trees.
    pub(super) fn tidy(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast;
        self.tidying = false;
        self.cache.expire(cx.now, &config.cache);
        let now = cx.now;
        let most = config.idle_timeout;
        self.own.retain(|_, tree| now.since(tree.used) < most);
        if now.since(self.looked) >= config.cache.age {
            self.looked = now;
            let missed = self.seen.look_for_losses();
            self.report_missed(cx, missed, None);
        }
        self.expire_backlogs(cx);
        let busy = !self.cache.is_empty() || !self.own.is_empty();
        if !busy {
            self.recent.clear();
        }
        if busy || self.seen.may_have_losses() || !self.merges.is_empty() {
            self.tidy_later(cx);
        }
    }

    /// Reports messages that the application will not get, and starts an exchange of the store that
    /// lacks them. The handler of a message that never arrived is unknown, so that may be any store.
    pub(super) fn report_missed(
        &mut self,
        cx: &mut Context<'_>,
        missed: Vec<(Instance, u64)>,
        handler: Option<HandlerId>,
    ) {
        if !missed.is_empty() {
            self.repair_stores(cx, handler);
        }
        for (origin, count) in missed {
            self.counters.missed = self.counters.missed.saturating_add(count);
            cx.notify(Notification::BroadcastsMissed { origin, count });
        }
    }
}

/// Removes closed connections: no event will report that their queues have drained.
pub(super) fn forget_closed(cx: &Context<'_>, congested: &mut Vec<(ConnectionId, Room)>) {
    let is_open = |(connection, _): &(ConnectionId, Room)| {
        // A session on demand may enter the overlay while it is congested.
        let mut sessions = cx.routes.peers().chain(cx.routes.on_demand());
        sessions.any(|peer| peer.connections().any(|other| other == *connection))
    };
    if !congested.is_empty() {
        congested.retain(is_open);
    }
}

impl Hash for Engine {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.sequence, self.active, self.has_news, &self.counters).hash(state);
        (&self.seen, &self.cache, &self.links, &self.missing).hash(state);
        (&self.shared, &self.own, &self.lags, &self.congested).hash(state);
        (&self.root_state, &self.sender, &self.streak, &self.exchanges).hash(state);
        self.merges.backlogs.hash(state);
    }
}
