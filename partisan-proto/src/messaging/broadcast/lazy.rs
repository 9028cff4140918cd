//! The lazy side of Plumtree: batches of announcements, missing messages, and requests for them.
//!
//! An announcement is sent once, since a session loses nothing. A new link is told what is kept,
//! and of the trees that are still renewed. How long an answer may take is learned for each link,
//! as in TCP.
//!
//! A large message may take far longer than that, and announcements give no size. So a node that answers a
//! request with one first announces it again, with [`IN_TRANSIT`] hops. The other node then waits for it, and
//! asks nobody else. Nodes before 0.1.5 take that for a repeated announcement.
//!
//! In a fast stream, messages would leave the cache before `announce_interval` has passed. Then the
//! number of messages takes the place of the time: see [`generation`].

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::announcements::Age;
use super::engine::Engine;
use super::missing::{Choice, Missing, News, Noted};
use super::news::replayed;
use super::questions::Asked;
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

/// The minimum wait for an answer to a graft.
const MIN_WAIT: Duration = Duration::from_millis(20);

/// The size from which a requested message is announced as in transit, in bytes.
const LARGE_PAYLOAD: usize = 32 << 10;
/// The hop count of an announcement that says that the message is on its way. Others count at least one hop.
const IN_TRANSIT: u8 = 0;

/// How many missing messages one neighbor may have announced. The limit leaves room for others.
fn share_of_missing(config: &BroadcastConfig) -> usize {
    (config.max_missing / 4).max(1)
}

/// After this many messages a node sends the announcements of the generation before, and requests
/// what it lacks, even if their time has not come. So a message has one generation to arrive by the
/// tree, and is requested within three, while caches hold four. The minimum limits the number of
/// frames with a small cache.
pub(super) fn generation(config: &BroadcastConfig) -> usize {
    (config.cache.messages / 4).max(1024)
}

impl Engine {
    pub(super) fn set_announce_timer(&mut self, cx: &mut Context<'_>) {
        if !self.announcing {
            self.announcing = true;
            let after = cx.config.broadcast.announce_interval;
            Self::set_timer(cx, BroadcastTimer::Announce, after);
        }
    }

    /// Called when this node has passed on a [`generation`] of messages.
    pub(super) fn end_generation(&mut self, cx: &mut Context<'_>) {
        self.announce(cx, Age::Older);
        self.missing.make_due(cx.now, |_, _| true);
        self.set_graft_timer(cx);
    }

    /// Sends pending announcements. Those that remain get a new interval.
    pub(super) fn announce(&mut self, cx: &mut Context<'_>, age: Age) {
        (self.announcing, self.passed_on) = (false, 0);
        let mut remaining = 0;
        for link in self.links.iter_mut() {
            let node = link.node;
            let send = |message| _ = cx.send(node, ControlMessage::Plumtree(message));
            self.counters.announced += link.announce.take(age, send);
            remaining += link.announce.len();
        }
        if remaining > 0 {
            self.set_announce_timer(cx);
        }
    }

    /// Handles a neighbor's announcements.
    pub(super) fn announced(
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
            if id.origin == cx.me.instance {
                self.on_confirmed(from, id.sequence);
            }
            // Three quarters of the time in the caches remain for other neighbors.
            let deadline = cx.now + cx.config.broadcast.cache.age / 4;
            if hops == IN_TRANSIT && self.missing.on_in_transit(id, from, deadline) {
                continue;
            }
            self.note(cx, from, News { id, hops, own, promote: true, subject });
        }
        self.request_if_crowded(cx, from);
        self.set_graft_timer(cx);
    }

    /// Makes the missing messages due now, if there will soon be no room to note more announcements
    /// of this neighbor.
    pub(super) fn request_if_crowded(&mut self, cx: &Context<'_>, from: NodeId) {
        let share = share_of_missing(&cx.config.broadcast);
        if self.links.get(from).is_some_and(|link| link.missing > share / 2) {
            self.missing.make_due(cx.now, |_, _| true);
        }
    }

    /// Returns whether this node lacks a message that a neighbor has. If so, its loss will be reported,
    /// even if there is no room to note who has it.
    pub(super) fn await_arrival(&mut self, cx: &Context<'_>, id: MessageId, is_new: bool) -> bool {
        let me = cx.me.instance;
        let is_own = id.origin.node == me.node && id.origin.incarnation >= me.incarnation;
        let is_missing = !self.seen.contains(id) && !is_own && id.sequence != 0;
        if is_missing {
            self.seen.await_arrival(id, is_new, cx.now, cx.config.broadcast.max_origins);
        }
        is_missing
    }

    /// Notes that a neighbor has a message that this node lacks. Returns `false` if there was no
    /// room.
    pub(super) fn note(&mut self, cx: &Context<'_>, from: NodeId, news: News) -> bool {
        let id = news.id;
        let config = &cx.config.broadcast;
        if !self.await_arrival(cx, id, news.promote) {
            return true;
        }
        let known = self.missing.get_mut(id).is_some();
        let Some(link) = self.links.get_mut(from) else { return false };
        if link.missing >= share_of_missing(config)
            || (!known && self.missing.len() >= config.max_missing)
        {
            return false;
        }
        let due = cx.now + self.patience(cx, from, id, news.own);
        if self.missing.note(news, from, cx.now, due)
            && let Some(link) = self.links.get_mut(from)
        {
            link.missing += 1;
        }
        true
    }

    /// How long to wait for an announced message before requesting it (the first timeout of the
    /// Plumtree paper). This is the time that such messages usually take, and at least a round trip
    /// to the announcer, but at most half the time for which messages are kept.
    ///
    /// Zero if this node has no parent in the tree. Also zero if the announcer was grafted in the
    /// parent's place: it sent the announcement before the graft reached it, so it will not send
    /// the message unasked.
    fn patience(&self, cx: &Context<'_>, from: NodeId, id: MessageId, own: bool) -> Duration {
        let config = &cx.config.broadcast;
        let lost = |tree: &Tree| tree.is_orphan(cx.me.instance) || tree.is_grafted(from);
        if self.tree(self.known_tree(own, id)).is_some_and(lost) {
            return Duration::ZERO;
        }
        let usual = self.lags[usize::from(own)].timeout();
        let least = self.links.round_trip(from).unwrap_or_default();
        let kept = self.cache.turnover(cx.now, &config.cache);
        usual.min(kept / 2).max(least).min(config.max_graft_timeout)
    }

    /// Removes a message from the missing ones, because it has arrived or is of no use.
    pub(super) fn forget_missing(&mut self, id: MessageId) -> Option<Noted> {
        let noted = self.missing.remove(id)?;
        for announcer in &noted.announcers {
            if let Some(link) = self.links.get_mut(announcer.node) {
                link.missing = link.missing.saturating_sub(1);
            }
        }
        Some(noted)
    }

    /// Updates the estimates after a message that was announced before it arrived.
    pub(super) fn learn(&mut self, cx: &Context<'_>, from: NodeId, id: MessageId, noted: Noted) {
        let lag = cx.now.since(noted.since);
        if !noted.was_any_asked() {
            return self.lags[usize::from(noted.own)].learn(lag);
        }
        if !noted.was_asked(from) {
            // It arrived by itself, although other neighbors were asked.
            self.counters.spurious_grafts += 1;
            self.lags[usize::from(noted.own)].learn(lag);
            return;
        }
        if let Some(at) = noted.asked_once(from) {
            self.links.learn_answer_time(from, cx.now.since(at));
        }
        self.remember_recent(id, noted);
    }

    /// Updates the estimates when a requested message arrives again. Either it also came unasked,
    /// or a neighbor answered after the wait for it had ended.
    pub(super) fn learn_from_duplicate(&mut self, cx: &Context<'_>, from: NodeId, id: MessageId) {
        let Some(place) = self.recent.iter().position(|(recent, _)| *recent == id) else {
            return;
        };
        let noted = &self.recent[place].1;
        if noted.was_asked(from) {
            if let Some(at) = noted.asked_once(from) {
                self.links.learn_answer_time(from, cx.now.since(at));
            }
            return;
        }
        let own = self.own.contains_key(&id.origin);
        self.lags[usize::from(own)].learn(cx.now.since(noted.since));
        self.counters.spurious_grafts += 1;
        self.recent.remove(place);
    }

    pub(super) fn set_graft_timer(&self, cx: &mut Context<'_>) {
        match self.missing.next_due().into_iter().chain(self.held.next_due()).min() {
            Some(due) => cx.timers.set(Timer::Broadcast(BroadcastTimer::Graft), due.max(cx.now)),
            None => _ = cx.timers.cancel(Timer::Broadcast(BroadcastTimer::Graft)),
        }
    }

    /// Requests the messages that are due, from each neighbor in as few frames as possible.
    pub(super) fn graft(&mut self, cx: &mut Context<'_>) {
        let mut batches: OrderedMap<(NodeId, Option<TreeId>), Vec<Wanted>> = OrderedMap::new();
        let due = self.missing.due(cx.now);
        self.learn_from_missing_answers(cx, &due);
        let mut loads = self.missing.loads(&due);
        for id in due {
            if self.is_paused_for(id) {
                self.missing.set_due(id, cx.now + cx.config.broadcast.max_graft_timeout);
                continue;
            }
            if self.ask_whether_stale(cx, id) {
                continue;
            }
            match self.missing.choose(id, &self.links, cx.now, &loads) {
                Choice::Ask(_, 2..) if Bug::GraftsOnce.is_planted() => {
                    self.missing.set_due(id, Instant::FAR_FUTURE);
                }
                Choice::Ask(node, times) => {
                    loads.entry(node).or_default().add();
                    let wait = self.wait_for_answer(cx, node, times);
                    self.missing.set_due(id, wait);
                    let (tree, subject) = self.graft_details(id);
                    batches.entry((node, tree)).or_default().push(Wanted { id, subject });
                }
                Choice::GiveUp => {
                    self.forget_missing(id);
                    self.note_given_up(cx);
                }
            }
        }
        for ((node, tree), wanted) in batches {
            self.send_grafts(cx, node, tree, wanted);
        }
        self.set_graft_timer(cx);
    }

    /// Raises the estimates for neighbors that have not answered in time. Each neighbor counts
    /// once, however many answers it owes.
    fn learn_from_missing_answers(&mut self, cx: &Context<'_>, due: &[MessageId]) {
        let mut silent: OrderedMap<NodeId, Instant> = OrderedMap::new();
        for (node, at) in due.iter().filter_map(|id| self.missing.overdue(*id)) {
            let since = silent.entry(node).or_insert(at);
            *since = at.min(*since);
        }
        for (node, since) in silent {
            self.links.learn_answer_time(node, cx.now.since(since));
        }
    }

    /// Asks the handler that stores a missing message whether the message is stale, at most once.
    /// Returns whether to wait for the answer.
    fn ask_whether_stale(&mut self, cx: &mut Context<'_>, id: MessageId) -> bool {
        let Some(noted) = self.missing.get_mut(id) else { return false };
        let judged = core::mem::replace(&mut noted.judged, true);
        let subject = &noted.subject;
        let Some(subject) = subject.as_ref().filter(|_| !judged) else {
            return false;
        };
        let keeps = self.handlers.get(subject.handler).is_some_and(|handler| handler.keeps());
        // The question would wait behind the merges, and the answer only saves a transfer.
        if !keeps || self.questions.is_full(cx) || self.merges.is_busy(subject.handler) {
            return false;
        }
        let handler = subject.handler;
        let key = subject.key.to_vec().into();
        let question = cx.ask(Question::IsStale { handler, id, key });
        self.await_answer(cx, question, Asked::IsStale(id));
        self.missing.set_due(id, cx.now + cx.config.broadcast.question_timeout);
        true
    }

    /// Handles a handler's answer whether a missing message is stale.
    pub(super) fn judged(&mut self, cx: &mut Context<'_>, id: MessageId, stale: bool) {
        if stale {
            if let Some(noted) = self.forget_missing(id) {
                self.see(cx, id);
                self.announce_stored(cx, id, &noted);
            }
        } else {
            self.missing.set_due(id, cx.now);
        }
        self.set_graft_timer(cx);
    }

    /// Announces a message that the store of this node got in another way, such as a comparison of
    /// stores. Other neighbors may lack it, and can request it from the store.
    fn announce_stored(&mut self, cx: &mut Context<'_>, id: MessageId, noted: &Noted) {
        let hops = noted.shortest().map_or(0, |announcer| announcer.hops).saturating_add(1);
        let own = noted.own;
        let subject = &noted.subject;
        for place in 0..self.links.len() {
            let node = self.links.at(place);
            if !noted.has(node) && node != id.origin.node {
                let subject = subject.clone();
                self.announce_later(cx, node, Announcement { id, hops, own, subject }, 1);
            }
        }
    }

    /// Adds a run of `count` announcements to the next ones for a neighbor.
    pub(super) fn announce_later(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        first: Announcement,
        count: usize,
    ) {
        let Some(link) = self.links.get_mut(node) else { return };
        // Neighbors cannot get a message that has left the cache, so the oldest announcements are
        // dropped.
        link.announce.add(first, count, cx.config.broadcast.cache.messages);
        self.set_announce_timer(cx);
    }

    /// Until when to wait for the answer to a graft (the second timeout of the Plumtree paper). The
    /// wait is twice the round trip to the neighbor, and at least the time that its answers usually
    /// take. It doubles each time that the same neighbor is asked again.
    fn wait_for_answer(&self, cx: &Context<'_>, node: NodeId, times: u8) -> Instant {
        let config = &cx.config.broadcast;
        let usual = self.links.round_trip(node).map(|span| span * 2);
        let answers = self.links.get(node).map(|link| link.answers.timeout());
        let usual = usual.unwrap_or(config.graft_timeout / 2).max(MIN_WAIT);
        let usual = usual.max(answers.unwrap_or_default());
        let longer = 1 << u32::from(times.saturating_sub(1)).min(8);
        cx.now + usual.saturating_mul(longer).min(config.max_graft_timeout.max(MIN_WAIT))
    }

    /// The tree in which the neighbor that is asked for a message becomes an eager link, if any,
    /// and the handler's key of the message.
    fn graft_details(&mut self, id: MessageId) -> (Option<TreeId>, Option<Box<Subject>>) {
        let Some(noted) = self.missing.get_mut(id) else { return (None, None) };
        let promote = noted.promote;
        let own = noted.own;
        let subject = noted.subject.clone();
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

    /// Makes the neighbor that is asked for missing messages an eager link. The parent stays eager
    /// too, unless it has only announced these messages: then its lane is full, and the neighbor
    /// replaces it.
    fn make_eager(&mut self, cx: &mut Context<'_>, node: NodeId, id: TreeId, wanted: &[Wanted]) {
        let me = cx.me.instance;
        let Some(parent) = self.tree(id).map(|tree| tree.parent) else { return };
        let full = parent.filter(|parent| {
            *parent != node && wanted.iter().any(|one| self.missing.has(one.id, *parent))
        });
        let Some(tree) = self.tree_mut(id) else { return };
        tree.graft(node);
        if full.is_some() || tree.is_orphan(me) {
            tree.attach(node);
        }
        if let Some(full) = full.filter(|full| tree.demote(*full)) {
            self.send_prune(cx, full, id);
        }
    }

    /// Handles a neighbor's request for messages.
    pub(super) fn grafted(&mut self, cx: &mut Context<'_>, from: NodeId, graft: Graft) {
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
        let mut lacking = Vec::new();
        for Wanted { id, subject } in wanted {
            match self.cache.get(id) {
                Some(message) => self.send_requested(cx, from, replayed(message)),
                None if self.fetch(cx, from, id, subject.as_deref(), tree) => {}
                None => lacking.push(id),
            }
        }
        self.send_not_found(cx, from, lacking);
    }

    /// Sends a message that a neighbor has requested. If the lane is full, the neighbor asks again later.
    pub(super) fn send_requested(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: BroadcastMessage,
    ) {
        let BroadcastMessage { id, handler, hops, own, .. } = message;
        // The announcement goes first, because the two connections may share one slow link.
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

    /// Handles the answer that a neighbor lacks messages that it announced: another announcer is
    /// asked.
    pub(super) fn not_found(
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
    pub(super) fn lose_parent(&mut self, cx: &mut Context<'_>, id: TreeId, gone: NodeId) {
        self.reattach(cx, id, gone);
        let Self { missing, own, .. } = self;
        let missing: &mut Missing = missing;
        missing.make_due(cx.now, |message, noted| match id {
            TreeId::Own(root) => noted.own && message.origin == root,
            TreeId::Shared => !(noted.own && own.contains_key(&message.origin)),
        });
    }
}
