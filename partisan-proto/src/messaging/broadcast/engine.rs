//! A node's Plumtree state, and its handling of membership changes (NeighborUp, NeighborDown).

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::BroadcastCounters;
use super::backpressure::Refusals;
use super::cache::Cache;
use super::delay::DelayEstimator;
use super::exchange::Exchanges;
use super::flow::Flows;
use super::handlers::Handlers;
use super::heartbeat::{RootState, Sender};
use super::links::Links;
use super::merging::Merges;
use super::missing::{Missing, Recent};
use super::parents::HeldHeartbeats;
use super::questions::Questions;
use super::seen::Seen;
use super::sending::Streak;
use super::tree::Tree;
use crate::interface::{BroadcastTimer, Change, Context, Room, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{
    Bounded, ConnectionId, Duration, Incarnation, Instance, Instant, MessageId, NodeId, Random,
};
use crate::wire::{BroadcastMessage, ControlMessage, Graft, PlumtreeMessage, TreeId};

/// The Plumtree state of one node.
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
    /// The per-sender trees, keyed by root. Names and wire types call these "own" trees.
    pub(super) own: OrderedMap<Instance, Tree>,
    pub(super) root_state: RootState,
    /// Heartbeats that are delayed while this node chooses a parent.
    pub(super) held_heartbeats: HeldHeartbeats,
    pub(super) sender: Sender,
    pub(super) streak: Streak,
    /// When this node last broadcast or received a new message, excluding control broadcasts.
    pub(super) last_active_at: Option<Instant>,
    /// Whether this node has sent or received a [control broadcast](super::control).
    pub(super) has_control_traffic: bool,
    pub(super) missing: Missing,
    /// Estimates of the delay from an IHAVE to the eager push of the same message. Index 0 is for
    /// the shared tree, and index 1 for per-sender trees.
    pub(super) eager_delays: [DelayEstimator; 2],
    pub(super) recent: Recent,
    pub(super) flows: Flows,
    pub(super) refusals: Refusals,
    /// Whether the driver lets senders wait, so that they can be refused before a cache is full.
    pub(super) can_senders_wait: bool,
    pub(super) is_shutting_down: bool,
    /// The value of `sequence` when a link was last lost. That neighbor may not have forwarded the
    /// messages up to this number.
    pub(super) sent_before_lost_link: u64,
    /// When this incarnation got its first neighbor. Earlier broadcasts are not reported as lost.
    pub(super) joined_at: Instant,
    pub(super) next_tick_at: Option<Instant>,
    /// When a link may get its next dose of unsent messages.
    pub(super) next_dose_at: Option<Instant>,
    /// How many bytes a link gets from the cache at a time.
    pub(super) dose: u64,
    /// The deadline to which [`BroadcastTimer::Graft`] is set.
    next_due: Option<Instant>,
    /// The connections whose send queues are at capacity.
    pub(super) congested: Vec<(ConnectionId, Room)>,
    pub(super) questions: Questions,
    pub(super) merges: Merges,
    pub(super) exchanges: Exchanges,
    /// Whether the announcement timer is set.
    pub(super) is_ihave_timer_set: bool,
    pub(super) is_cleanup_scheduled: bool,
    pub(super) counters: BroadcastCounters,
}

impl Engine {
    pub(super) fn new(
        cx: &Context<'_>,
        random: Random,
        congested: Vec<(ConnectionId, Room)>,
        joined_at: Instant,
    ) -> Self {
        let config = &cx.config.broadcast;
        let mut links = Links::default();
        for node in links.choice(cx.me.instance.node, cx.neighbors, Links::max_links(cx.config)) {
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
            held_heartbeats: HeldHeartbeats::default(),
            sender: Sender::default(),
            streak: Streak::default(),
            last_active_at: None,
            has_control_traffic: false,
            missing: Missing::default(),
            eager_delays: [DelayEstimator::new(config.graft_timeout); 2],
            recent: Recent::default(),
            flows: Flows::default(),
            refusals: Refusals::default(),
            can_senders_wait: false,
            is_shutting_down: false,
            sent_before_lost_link: 0,
            joined_at,
            next_tick_at: None,
            next_dose_at: None,
            dose: super::pushing::DOSE,
            next_due: None,
            congested,
            questions: Questions::default(),
            exchanges: Exchanges::default(),
            is_ihave_timer_set: false,
            is_cleanup_scheduled: false,
            counters: BroadcastCounters::default(),
        }
    }

    /// Called once, after creation. Sends the initial state on each link, and `Awake` to the other
    /// neighbors, so that they create their engines too. The neighbor `by` needs no `Awake`,
    /// because its message caused this call.
    pub(super) fn activate(&mut self, cx: &mut Context<'_>, by: Option<NodeId>) {
        let neighbors: Vec<_> = cx.neighbors.iter().map(|neighbor| neighbor.node).collect();
        for node in neighbors {
            if self.links.contains(node) {
                cx.change(Change::Measure { node });
                self.send_initial_state(cx, node);
            } else if by != Some(node) {
                cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Awake));
            }
        }
    }

    /// Whether the node has seen no message for `idle_timeout`. An idle node does not maintain its
    /// trees.
    pub(super) fn is_idle(&self, cx: &Context<'_>) -> bool {
        let timeout = cx.config.broadcast.idle_timeout;
        self.last_active_at.is_none_or(|last_active_at| cx.now.since(last_active_at) >= timeout)
    }

    pub(super) fn set_timer(cx: &mut Context<'_>, timer: BroadcastTimer, after: Duration) {
        cx.set_timer(Timer::Broadcast(timer), after);
    }

    /// Ends the handling of an event: wakes senders that can retry, and sets the timer that missing
    /// messages, held heartbeats and flow control share.
    pub(super) fn finish(&mut self, cx: &mut Context<'_>) {
        self.wake_senders(cx);
        if self.is_shutting_down {
            self.continue_shutdown(cx);
        }
        if self.next_tick_at.is_none() && (self.flows.busy > 0 || self.cache.has_retained()) {
            self.start_ticking(cx);
        }
        // The updates wait for the timer, so that one status covers all events of the driver's turn.
        let updates = (!self.flows.changed.is_empty()).then_some(cx.now);
        let of_trees = [self.missing.next_due(), self.held_heartbeats.next_due()];
        let of_flows = [self.next_tick_at, self.next_dose_at, updates];
        let due = of_trees.into_iter().chain(of_flows).flatten().min().map(|at| at.max(cx.now));
        if core::mem::replace(&mut self.next_due, due) != due {
            let timer = Timer::Broadcast(BroadcastTimer::Graft);
            match due {
                Some(due) => cx.timers.set(timer, due),
                None => _ = cx.timers.cancel(timer),
            }
        }
    }

    /// Handles the timer that [`Engine::finish`] has set.
    pub(super) fn on_due(&mut self, cx: &mut Context<'_>) {
        self.next_due = None;
        self.release_due(cx);
        if self.next_dose_at.is_some_and(|at| at <= cx.now) {
            self.send_next_doses(cx);
        }
        if self.next_tick_at.is_some_and(|at| at <= cx.now) {
            self.on_tick(cx);
        }
        self.on_gaps_due(cx);
        self.send_updates(cx);
    }

    /// The tree along which this node forwards a message.
    pub(super) fn tree_of(&self, message: &BroadcastMessage) -> TreeId {
        self.known_tree(message.own, message.id)
    }

    /// The tree along which this node forwards the message `id`. `own` is set if the origin used
    /// its per-sender tree. If this node does not know that tree, it falls back to the shared tree.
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
    pub(super) fn remove_older_trees(&mut self, instance: Instance) {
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

    /// Whether payloads and PRUNEs shape this tree, as in the paper. They do for per-sender trees,
    /// and for the shared tree when heartbeats are disabled.
    pub(super) fn is_shaped_by_messages(cx: &Context<'_>, tree: TreeId) -> bool {
        !cx.config.broadcast.heartbeats || tree != TreeId::Shared
    }

    pub(super) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::NeighborUp { instance } => self.on_neighbor_up(cx, instance.node),
            Change::NeighborDown { node } => self.on_neighbor_down(cx, *node),
            Change::NeighborSwapped { gone, instance } => {
                self.on_neighbor_swapped(cx, *gone, instance.node);
            }
            Change::RoundTrip { node, span } => {
                if let Some(link) = self.links.get_mut(*node) {
                    link.round_trip = Some(*span);
                }
            }
            Change::LaneOpened { node } => self.send_unsent(cx, *node),
            Change::LaneClosed { node, .. } => self.on_lane_closed(cx, *node),
            Change::PeerDown { instance, .. } => {
                // A pause ends with its session.
                for consumer in &mut self.flows.consumers {
                    consumer.paused.retain(|node| *node != instance.node);
                }
                remove_closed(cx, &mut self.congested);
            }
            Change::Reborn { .. } => self.start_incarnation(cx),
            _ => {}
        }
    }

    /// Advertises the cache to `node`, because messages may have been lost when the lane closed. A
    /// neighbor without another link would otherwise learn of them only at the next exchange.
    fn on_lane_closed(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.on_replies_lost(cx, node);
        self.requeue_in_flight(cx, node);
        if self.links.contains(node) && !self.cache.is_empty() {
            self.send_holdings(cx, node);
        }
        if cx.neighbors.contains(node) {
            self.schedule_control_repair(cx);
        }
    }

    fn on_neighbor_up(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.joined_at = self.joined_at.min(cx.now);
        let me = cx.me.instance.node;
        let max_links = Links::max_links(cx.config);
        if self.links.wants(me, node, cx.neighbors, max_links) {
            self.add_link(cx, node);
        } else {
            // The neighbor may still choose this node as a link.
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Awake));
        }
        self.schedule_exchanges(cx);
    }

    /// Adds the neighbors that should be links under this limit.
    pub(super) fn choose_links(&mut self, cx: &mut Context<'_>, max_links: usize) {
        for node in self.links.choice(cx.me.instance.node, cx.neighbors, max_links) {
            self.add_link(cx, node);
        }
    }

    fn add_link(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.links.insert(node) {
            return;
        }
        // Add the link to every tree. Keep the IDs of those in which it is eager and another node
        // is the root.
        let mut ids = self.tree_ids();
        ids.retain(|id| {
            let flood = *id == TreeId::Shared && !cx.config.broadcast.heartbeats;
            let Some(tree) = self.tree_mut(*id) else { return false };
            let eager = tree.add(node, flood);
            eager && tree.root.is_some_and(|root| root != cx.me.instance)
        });
        self.send_initial_state(cx, node);
        // GRAFT, because this link may be the only path to this node even if the neighbor has other
        // eager links. The GRAFTs must come after the initial heartbeats, which do not mark the
        // neighbor as the parent and would make the link lazy again.
        for id in ids {
            Self::send_graft(cx, node, id);
        }
    }

    /// Accepts a neighbor as a link, because it treats this node as one. Returns `false` if `from`
    /// is not a neighbor.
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

    fn on_neighbor_down(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.end_exchanges_with(cx, node);
        self.questions.remove_peer(node);
        self.held_heartbeats.remove_peer(node);
        self.schedule_control_repair(cx);
        if self.links.remove(node) {
            self.sent_before_lost_link = self.sequence;
            self.forget_offers(cx, node);
            for id in self.tree_ids() {
                if self.tree_mut(id).is_some_and(|tree| tree.remove(node)) {
                    self.on_parent_lost(cx, id, node);
                }
            }
        }
        // With fewer neighbors, more of them can be links, perhaps all.
        self.choose_links(cx, Links::max_links(cx.config));
        self.release_all_acknowledged(cx);
    }

    fn on_neighbor_swapped(&mut self, cx: &mut Context<'_>, gone: NodeId, node: NodeId) {
        // The new neighbor can inherit a role only if `gone` was a link and `node` is not one yet.
        if !self.links.contains(gone) || self.links.contains(node) {
            self.on_neighbor_down(cx, gone);
            return self.on_neighbor_up(cx, node);
        }
        self.end_exchanges_with(cx, gone);
        self.questions.remove_peer(gone);
        self.held_heartbeats.remove_peer(gone);
        self.links.remove(gone);
        self.sent_before_lost_link = self.sequence;
        self.links.insert(node);
        self.forget_offers(cx, gone);
        for id in self.tree_ids() {
            if let Some(tree) = self.tree_mut(id) {
                tree.replace(gone, node);
            }
        }
        self.send_initial_state(cx, node);
        self.release_all_acknowledged(cx);
    }

    /// Sends a new link the heartbeats of the trees, this node's progress, the ranges of cached
    /// messages, and the highest sequence number received from that neighbor.
    fn send_initial_state(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.is_idle(cx) {
            cx.change(Change::Measure { node });
        }
        self.send_all_heartbeats(cx, node);
        self.announce_shutdown(cx, node);
        self.send_initial_status(cx, node);
        if !self.cache.is_empty() {
            self.send_holdings(cx, node);
        }
        self.send_last_number(cx, node);
        // The new link may be the first in a while, so it gets its full time to offer what is missing.
        for origin in self.missing.origins() {
            self.missing.get_or_insert(origin).unoffered = None;
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Sends a GRAFT that requests no messages and only makes the link eager.
    pub(super) fn send_graft(cx: &mut Context<'_>, node: NodeId, tree: TreeId) {
        let graft = Graft { tree: Some(tree), wanted: Bounded::new() };
        cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Graft(graft.into())));
    }

    /// Resets the state after the node has left its cluster and become a new incarnation.
    fn start_incarnation(&mut self, cx: &mut Context<'_>) {
        self.end_all_exchanges(cx);
        self.questions = Questions::default();
        self.merges.start_incarnation();
        self.seen.start_incarnation(&cx.config.broadcast);
        self.cache = Cache::default();
        self.missing = Missing::default();
        self.held_heartbeats = HeldHeartbeats::default();
        self.recent = Recent::default();
        let Flows { new_bytes, consumers, .. } = core::mem::take(&mut self.flows);
        self.flows = Flows { new_bytes, consumers, ..Flows::default() };
        for link in self.links.iter_mut() {
            link.offers = 0;
            link.cursors.clear();
        }
        self.joined_at = if cx.neighbors.is_empty() { Instant::FAR_FUTURE } else { cx.now };
        self.own.clear();
        self.shared = Tree::flood(&self.links);
        let last_heartbeat_number = self.root_state.last_number;
        self.root_state = RootState::default();
        self.sender = Sender::default();
        self.sent_before_lost_link = 0;
        if cx.me.instance.incarnation == Incarnation::MAX {
            // The incarnation cannot increase any further, so the sequence numbers must continue.
            self.skip_heartbeats(last_heartbeat_number);
        } else {
            self.sequence = 0;
        }
    }

    /// Ends all exchanges and cancels all timers when the node shuts down.
    pub(super) fn stop(&mut self, cx: &mut Context<'_>) {
        self.end_all_exchanges(cx);
        for timer in BroadcastTimer::ALL {
            cx.timers.cancel(Timer::Broadcast(timer));
        }
    }

    pub(super) fn schedule_cleanup(&mut self, cx: &mut Context<'_>) {
        if !self.is_cleanup_scheduled {
            self.is_cleanup_scheduled = true;
            let config = &cx.config.broadcast;
            let after = (config.cache.age / 4).min(config.idle_timeout / 4);
            Self::set_timer(cx, BroadcastTimer::Tidy, after.max(Duration::from_millis(1)));
        }
    }

    /// Expires old messages, unused trees and idle flows.
    pub(super) fn on_cleanup_timer(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast;
        self.is_cleanup_scheduled = false;
        self.cache.expire(cx.now, &config.cache);
        let now = cx.now;
        let idle_timeout = config.idle_timeout;
        self.own.retain(|_, tree| now.since(tree.used) < idle_timeout);
        self.retire_flows(cx);
        self.expire_backlogs(cx);
        let is_active = !self.cache.is_empty() || !self.own.is_empty();
        if !is_active {
            self.recent = Recent::default();
        }
        if is_active || !self.flows.all.is_empty() || !self.merges.is_empty() {
            self.schedule_cleanup(cx);
        }
    }
}

/// Removes closed connections from `congested`, because no event will report them as drained.
pub(super) fn remove_closed(cx: &Context<'_>, congested: &mut Vec<(ConnectionId, Room)>) {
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
        (self.sequence, self.last_active_at, self.has_control_traffic, &self.counters).hash(state);
        (&self.seen, &self.cache, &self.links, &self.missing).hash(state);
        (&self.shared, &self.own, &self.eager_delays, &self.congested).hash(state);
        (&self.root_state, &self.sender, &self.streak, &self.exchanges).hash(state);
        (&self.merges.backlogs, &self.flows, &self.refusals, self.joined_at).hash(state);
    }
}
