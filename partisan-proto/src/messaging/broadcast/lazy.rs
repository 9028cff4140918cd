//! Lazy push and tree repair: batching IHAVEs, and requesting missing messages with GRAFT.
//!
//! Each IHAVE is sent only once, because sessions are reliable. A new link instead gets the ranges
//! of all cached messages and the heartbeats of the live trees. The timeout for the reply to a
//! GRAFT adapts to each link, like TCP's retransmission timeout.
//!
//! A large message may take far longer than that timeout, and an IHAVE carries no size. So before a
//! node replies to a GRAFT with a large payload, it sends another IHAVE whose hop count is
//! [`IN_TRANSIT`]. The requester then keeps waiting instead of asking another neighbor. Nodes
//! before 0.1.5 treat it as a duplicate IHAVE.
//!
//! At high throughput, messages would be evicted from the cache before `announce_interval` has
//! passed. So a message count also triggers IHAVEs and GRAFTs: see [`generation`].

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::announcements::Age;
use super::control::replayed;
use super::engine::Engine;
use super::missing::{Choice, IHaveEntry, Missing, MissingMessage};
use super::questions::Query;
use super::tree::Tree;
use crate::config::BroadcastConfig;
use crate::interface::{BroadcastTimer, Context, Question, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{Bounded, Duration, Instant, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, Graft, MAX_ANNOUNCED, PlumtreeMessage, Subject,
    TreeId, Wanted,
};

/// The minimum timeout for the reply to a GRAFT.
const MIN_WAIT: Duration = Duration::from_millis(20);

/// The size from which a requested message is announced as in transit, in bytes.
const LARGE_PAYLOAD: usize = 32 << 10;
/// The hop count that marks an IHAVE as "payload in transit". Regular IHAVEs have at least one hop.
const IN_TRANSIT: u8 = 0;

/// The quota of missing messages per announcer, so that one neighbor cannot fill the whole table.
fn max_missing_per_neighbor(config: &BroadcastConfig) -> usize {
    (config.max_missing / 4).max(1)
}

/// The number of messages in a *generation*. Each time a node has forwarded this many, it flushes
/// the previous generation's IHAVEs and requests its missing messages without waiting for the
/// timers. A message thus has one generation to arrive by eager push and is requested within three,
/// while caches hold four. The lower bound limits the number of frames when the cache is small.
pub(super) fn generation(config: &BroadcastConfig) -> usize {
    (config.cache.messages / 4).max(1024)
}

impl Engine {
    pub(super) fn set_announce_timer(&mut self, cx: &mut Context<'_>) {
        if !self.is_ihave_timer_set {
            self.is_ihave_timer_set = true;
            let after = cx.config.broadcast.announce_interval;
            Self::set_timer(cx, BroadcastTimer::Announce, after);
        }
    }

    /// Called when this node has forwarded a [`generation`] of messages.
    pub(super) fn end_generation(&mut self, cx: &mut Context<'_>) {
        self.flush_ihaves(cx, Age::Older);
        self.missing.make_due(cx.now, |_, _| true);
        self.set_graft_timer(cx);
    }

    /// Sends the queued IHAVEs that `age` selects, and restarts the timer if any remain.
    pub(super) fn flush_ihaves(&mut self, cx: &mut Context<'_>, age: Age) {
        self.is_ihave_timer_set = false;
        self.forwarded_since_flush = 0;
        let mut remaining = 0;
        for link in self.links.iter_mut() {
            let node = link.node;
            let send = |message| _ = cx.send(node, ControlMessage::Plumtree(message));
            self.counters.announced += link.ihave_queue.take(age, send);
            remaining += link.ihave_queue.len();
        }
        if remaining > 0 {
            self.set_announce_timer(cx);
        }
    }

    /// Handles IHAVE.
    pub(super) fn on_ihave(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        list: Bounded<Announcement, MAX_ANNOUNCED>,
    ) {
        if !self.accept(cx, from) {
            return;
        }
        self.counters.announcements += list.len() as u64;
        for Announcement { id, hops, own, subject } in list {
            self.check_own_number(cx, id.origin, id.sequence);
            // An IHAVE for a message of this node acknowledges it.
            if id.origin == cx.me.instance {
                self.on_acknowledged(from, id.sequence);
            }
            // Wait for at most a quarter of the cache's age limit, so that other neighbors still
            // have the message if this transfer fails.
            let deadline = cx.now + cx.config.broadcast.cache.age / 4;
            if hops == IN_TRANSIT && self.missing.on_in_transit(id, from, deadline) {
                continue;
            }
            self.record_ihave(cx, from, IHaveEntry { id, hops, own, promote: true, subject });
        }
        self.request_if_near_quota(cx, from);
        self.set_graft_timer(cx);
    }

    /// Makes the missing messages due now if this neighbor has used more than half of its quota,
    /// because IHAVEs beyond the quota would be dropped.
    pub(super) fn request_if_near_quota(&mut self, cx: &Context<'_>, from: NodeId) {
        let quota = max_missing_per_neighbor(&cx.config.broadcast);
        if self.links.get(from).is_some_and(|link| link.missing > quota / 2) {
            self.missing.make_due(cx.now, |_, _| true);
        }
    }

    /// Returns whether this node is missing a message that a neighbor has. If so, records that it
    /// exists, so that its loss is reported even if the table of missing messages is full.
    pub(super) fn await_arrival(&mut self, cx: &Context<'_>, id: MessageId, is_new: bool) -> bool {
        let me = cx.me.instance;
        let is_own = id.origin.node == me.node && id.origin.incarnation >= me.incarnation;
        let is_missing = !self.seen.contains(id) && !is_own && id.sequence != 0;
        if is_missing {
            self.seen.await_arrival(id, is_new, cx.now, cx.config.broadcast.max_origins);
        }
        is_missing
    }

    /// Records that a neighbor has a message, if this node is missing it. Returns `false` if the
    /// neighbor's quota or the table of missing messages is full.
    pub(super) fn record_ihave(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        ihave: IHaveEntry,
    ) -> bool {
        let id = ihave.id;
        let config = &cx.config.broadcast;
        if !self.await_arrival(cx, id, ihave.promote) {
            // The message is not missing, so there is nothing to record.
            return true;
        }
        let is_tracked = self.missing.get_mut(id).is_some();
        let Some(link) = self.links.get_mut(from) else { return false };
        if link.missing >= max_missing_per_neighbor(config)
            || (!is_tracked && self.missing.len() >= config.max_missing)
        {
            return false;
        }
        let due = cx.now + self.ihave_timeout(cx, from, id, ihave.own);
        if self.missing.note(ihave, from, cx.now, due)
            && let Some(link) = self.links.get_mut(from)
        {
            link.missing += 1;
        }
        true
    }

    /// How long to wait after an IHAVE before sending GRAFT (the paper's first timeout). This is
    /// the estimated delay of the eager push, capped at half the cache's retention time, but at
    /// least one round trip to the announcer. It never exceeds `max_graft_timeout`.
    ///
    /// The timeout is zero if this node has no parent in the tree. It is also zero if the announcer
    /// is already grafted: its IHAVE crossed the GRAFT, so it will not push this message.
    fn ihave_timeout(&self, cx: &Context<'_>, from: NodeId, id: MessageId, own: bool) -> Duration {
        let config = &cx.config.broadcast;
        let has_no_eager_path =
            |tree: &Tree| tree.is_orphan(cx.me.instance) || tree.is_grafted(from);
        if self.tree(self.known_tree(own, id)).is_some_and(has_no_eager_path) {
            return Duration::ZERO;
        }
        let estimate = self.eager_delays[usize::from(own)].timeout();
        let round_trip = self.links.round_trip(from).unwrap_or_default();
        let retention = self.cache.retention(cx.now, &config.cache);
        estimate.min(retention / 2).max(round_trip).min(config.max_graft_timeout)
    }

    /// Stops tracking a missing message, because it has arrived or is no longer wanted.
    pub(super) fn remove_missing(&mut self, id: MessageId) -> Option<MissingMessage> {
        let entry = self.missing.remove(id)?;
        for announcer in &entry.announcers {
            if let Some(link) = self.links.get_mut(announcer.node) {
                link.missing = link.missing.saturating_sub(1);
            }
        }
        Some(entry)
    }

    /// Updates the delay estimates when a message arrives that was announced earlier.
    pub(super) fn sample_delays(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        id: MessageId,
        entry: MissingMessage,
    ) {
        let delay = cx.now.since(entry.since);
        if !entry.was_requested() {
            return self.eager_delays[usize::from(entry.own)].add_sample(delay);
        }
        if !entry.was_requested_from(from) {
            // It arrived by eager push, so the GRAFTs to other neighbors were spurious.
            self.counters.spurious_grafts += 1;
            self.eager_delays[usize::from(entry.own)].add_sample(delay);
            return;
        }
        if let Some(at) = entry.sole_request_time(from) {
            self.links.sample_reply_time(from, cx.now.since(at));
        }
        self.remember_recent(id, entry);
    }

    /// Updates the delay estimates when a second copy of a requested message arrives. The copy is
    /// either a late eager push, or a reply to a GRAFT that had timed out.
    pub(super) fn sample_duplicate_delay(&mut self, cx: &Context<'_>, from: NodeId, id: MessageId) {
        let Some(index) = self.recent.iter().position(|(recent, _)| *recent == id) else {
            return;
        };
        let entry = &self.recent[index].1;
        if entry.was_requested_from(from) {
            if let Some(at) = entry.sole_request_time(from) {
                self.links.sample_reply_time(from, cx.now.since(at));
            }
            return;
        }
        let own = self.own.contains_key(&id.origin);
        self.eager_delays[usize::from(own)].add_sample(cx.now.since(entry.since));
        self.counters.spurious_grafts += 1;
        self.recent.remove(index);
    }

    pub(super) fn set_graft_timer(&self, cx: &mut Context<'_>) {
        match self.missing.next_due().into_iter().chain(self.held_heartbeats.next_due()).min() {
            Some(due) => cx.timers.set(Timer::Broadcast(BroadcastTimer::Graft), due.max(cx.now)),
            None => _ = cx.timers.cancel(Timer::Broadcast(BroadcastTimer::Graft)),
        }
    }

    /// Sends GRAFTs for the missing messages that are due, batched by neighbor.
    pub(super) fn request_due_messages(&mut self, cx: &mut Context<'_>) {
        let mut batches: OrderedMap<(NodeId, Option<TreeId>), Vec<Wanted>> = OrderedMap::new();
        let due = self.missing.due(cx.now);
        self.sample_graft_timeouts(cx, &due);
        let mut loads = self.missing.loads(&due);
        for id in due {
            // The message's store applies backpressure, so postpone the request.
            if self.is_paused_for(id) {
                self.missing.set_due(id, cx.now + cx.config.broadcast.max_graft_timeout);
                continue;
            }
            if self.query_staleness(cx, id) {
                continue;
            }
            match self.missing.choose(id, &self.links, cx.now, &loads) {
                Choice::Ask(_, 2..) if Bug::GraftsOnce.is_planted() => {
                    self.missing.set_due(id, Instant::FAR_FUTURE);
                }
                Choice::Ask(node, attempts) => {
                    loads.entry(node).or_default().add();
                    let deadline = self.graft_deadline(cx, node, attempts);
                    self.missing.set_due(id, deadline);
                    let (tree, subject) = self.graft_details(id);
                    batches.entry((node, tree)).or_default().push(Wanted { id, subject });
                }
                Choice::GiveUp => {
                    self.remove_missing(id);
                    self.on_given_up(cx);
                }
            }
        }
        for ((node, tree), wanted) in batches {
            self.send_grafts(cx, node, tree, wanted);
        }
        self.set_graft_timer(cx);
    }

    /// Raises the delay estimates of neighbors whose GRAFTs have timed out. Each neighbor gets one
    /// sample, however many of its replies are overdue.
    fn sample_graft_timeouts(&mut self, cx: &Context<'_>, due: &[MessageId]) {
        let mut silent: OrderedMap<NodeId, Instant> = OrderedMap::new();
        for (node, at) in due.iter().filter_map(|id| self.missing.overdue(*id)) {
            let since = silent.entry(node).or_insert(at);
            *since = at.min(*since);
        }
        for (node, since) in silent {
            self.links.sample_reply_time(node, cx.now.since(since));
        }
    }

    /// Asks the application's store whether a missing message is stale, at most once per message.
    /// Returns whether the GRAFT should wait for the response.
    fn query_staleness(&mut self, cx: &mut Context<'_>, id: MessageId) -> bool {
        let Some(entry) = self.missing.get_mut(id) else { return false };
        let is_staleness_checked = core::mem::replace(&mut entry.is_staleness_checked, true);
        let subject = &entry.subject;
        let Some(subject) = subject.as_ref().filter(|_| !is_staleness_checked) else {
            return false;
        };
        let has_store =
            self.handlers.get(subject.handler).is_some_and(|handler| handler.has_store());
        // Skip the query if the store is busy, because it would queue behind the merges, and the
        // response can only save one transfer.
        if !has_store || self.questions.is_full(cx) || self.merges.is_busy(subject.handler) {
            return false;
        }
        let handler = subject.handler;
        let key = subject.key.to_vec().into();
        let question = cx.ask(Question::IsStale { handler, id, key });
        self.track_query(cx, question, Query::IsStale(id));
        self.missing.set_due(id, cx.now + cx.config.broadcast.question_timeout);
        true
    }

    /// Handles the store's response to whether a missing message is stale.
    pub(super) fn on_is_stale(&mut self, cx: &mut Context<'_>, id: MessageId, stale: bool) {
        if stale {
            if let Some(entry) = self.remove_missing(id) {
                self.mark_seen(cx, id);
                self.announce_stored(cx, id, &entry);
            }
        } else {
            self.missing.set_due(id, cx.now);
        }
        self.set_graft_timer(cx);
    }

    /// Announces a message that the local store obtained by other means, such as anti-entropy.
    /// Other neighbors may be missing it, and this node can serve it from the store.
    fn announce_stored(&mut self, cx: &mut Context<'_>, id: MessageId, entry: &MissingMessage) {
        let hops = entry.shortest().map_or(0, |announcer| announcer.hops).saturating_add(1);
        let own = entry.own;
        let subject = &entry.subject;
        for index in 0..self.links.len() {
            let node = self.links.at(index);
            if !entry.has(node) && node != id.origin.node {
                let subject = subject.clone();
                self.queue_ihaves(cx, node, Announcement { id, hops, own, subject }, 1);
            }
        }
    }

    /// Queues IHAVEs to a neighbor for a run of `count` messages.
    pub(super) fn queue_ihaves(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        first: Announcement,
        count: usize,
    ) {
        let Some(link) = self.links.get_mut(node) else { return };
        // Bound the queue by the cache size, because an evicted message cannot be requested anyway.
        link.ihave_queue.add(first, count, cx.config.broadcast.cache.messages);
        self.set_announce_timer(cx);
    }

    /// The deadline for the reply to a GRAFT (the paper's second timeout). The timeout is two round
    /// trips, or the neighbor's usual reply time if that is longer. It doubles with each retry to
    /// the same neighbor, up to `max_graft_timeout`.
    fn graft_deadline(&self, cx: &Context<'_>, node: NodeId, times: u8) -> Instant {
        let config = &cx.config.broadcast;
        let estimate = self.links.round_trip(node).map(|span| span * 2);
        let reply_delay = self.links.get(node).map(|link| link.reply_delay.timeout());
        let estimate = estimate.unwrap_or(config.graft_timeout / 2).max(MIN_WAIT);
        let estimate = estimate.max(reply_delay.unwrap_or_default());
        let backoff = 1 << u32::from(times.saturating_sub(1)).min(8);
        cx.now + estimate.saturating_mul(backoff).min(config.max_graft_timeout.max(MIN_WAIT))
    }

    /// The fields of the GRAFT for a missing message: the tree in which the link becomes eager, if
    /// any, and the message's handler and key.
    fn graft_details(&mut self, id: MessageId) -> (Option<TreeId>, Option<Box<Subject>>) {
        let Some(entry) = self.missing.get_mut(id) else { return (None, None) };
        let promote = entry.promote;
        let own = entry.own;
        let subject = entry.subject.clone();
        (promote.then(|| self.known_tree(own, id)), subject)
    }

    fn send_grafts(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        tree: Option<TreeId>,
        wanted: Vec<Wanted>,
    ) {
        if let Some(tree) = tree {
            self.make_eager(cx, node, tree, &wanted);
        }
        self.counters.grafts += wanted.len() as u64;
        let mut wanted = wanted.into_iter().peekable();
        while wanted.peek().is_some() {
            let wanted = Bounded::from_first(wanted.by_ref().take(MAX_ANNOUNCED));
            let graft = Box::new(Graft { tree, wanted });
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Graft(graft)));
        }
    }

    /// Makes the link to `node` eager, because this node is sending it a GRAFT. The parent normally
    /// stays eager too. But if the parent sent only IHAVEs for these messages, its lane is
    /// congested, so `node` replaces it.
    fn make_eager(&mut self, cx: &mut Context<'_>, node: NodeId, id: TreeId, wanted: &[Wanted]) {
        let me = cx.me.instance;
        let Some(parent) = self.tree(id).map(|tree| tree.parent) else { return };
        let congested_parent = parent.filter(|parent| {
            *parent != node && wanted.iter().any(|one| self.missing.has(one.id, *parent))
        });
        let Some(tree) = self.tree_mut(id) else { return };
        tree.graft(node);
        if congested_parent.is_some() || tree.is_orphan(me) {
            tree.attach(node);
        }
        if let Some(parent) = congested_parent.filter(|parent| tree.demote(*parent)) {
            self.send_prune(cx, parent, id);
        }
    }

    /// Handles GRAFT: makes the link eager if a tree is named, and sends the requested messages.
    pub(super) fn on_graft(&mut self, cx: &mut Context<'_>, from: NodeId, graft: Graft) {
        if !self.accept(cx, from) {
            return;
        }
        let Graft { tree, wanted } = graft;
        if let Some(id) = tree {
            self.release(cx, id);
            if let Some(tree) = self.tree_mut(id) {
                tree.graft(from);
            }
        }
        let mut not_found = Vec::new();
        for Wanted { id, subject } in wanted {
            match self.cache.get(id) {
                Some(message) => self.send_requested(cx, from, replayed(message)),
                // The handler's store was asked for the payload, and its response is sent later.
                None if self.fetch(cx, from, id, subject.as_deref(), tree) => {}
                None => not_found.push(id),
            }
        }
        self.send_not_found(cx, from, not_found);
    }

    /// Sends a requested message. If the lane is congested, the neighbor retries later.
    pub(super) fn send_requested(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: BroadcastMessage,
    ) {
        let BroadcastMessage { id, handler, hops, own, .. } = message;
        // Send the in-transit IHAVE first, because its connection may share a slow network link
        // with the lane of the payload.
        if message.payload.len() >= LARGE_PAYLOAD
            && self.lane(cx.routes, node, (id, handler), hops, message.frame_len()).is_ok()
        {
            let list =
                Bounded::from_first([Announcement { id, hops: IN_TRANSIT, own, subject: None }]);
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::IHave(list)));
        }
        self.push(cx, node, &[Arc::new(message)]);
    }

    pub(super) fn send_not_found(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lacking: Vec<MessageId>,
    ) {
        if !lacking.is_empty() {
            self.counters.not_found += lacking.len() as u64;
            let list = Bounded::from_first(lacking);
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::NotFound(list)));
        }
    }

    /// Handles a neighbor's reply that it does not have the requested messages, by trying another
    /// announcer. For a message of this node, `NotFound` instead reports a reused sequence number.
    pub(super) fn on_not_found(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        list: impl IntoIterator<Item = MessageId>,
    ) {
        for id in list {
            if id.origin == cx.me.instance {
                self.on_number_conflict(cx, id);
            } else if self.missing.retract(id, from, cx.now)
                && let Some(link) = self.links.get_mut(from)
            {
                link.missing = link.missing.saturating_sub(1);
            }
        }
        self.set_graft_timer(cx);
    }

    /// Looks for another parent in a tree after the loss of one, and requests the messages that it
    /// would have delivered.
    pub(super) fn on_parent_lost(&mut self, cx: &mut Context<'_>, id: TreeId, gone: NodeId) {
        self.reattach(cx, id, gone);
        let Self { missing, own, .. } = self;
        let missing: &mut Missing = missing;
        missing.make_due(cx.now, |message, entry| match id {
            TreeId::Own(root) => entry.own && message.origin == root,
            TreeId::Shared => !(entry.own && own.contains_key(&message.origin)),
        });
    }
}
