//! Where other nodes listen, and when this node asks the cluster for that.
//!
//! A question is a broadcast, and so is its answer. Each carries the address of its sender, and all nodes
//! remember it. So the number of broadcasts grows with the nodes, and not with the pairs that talk.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::config::Config;
use crate::connections::Connections;
use crate::interface::{Context, Peer, Step, Timer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Bounded, Duration, Epoch, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{AddressNews, MAX_SOUGHT};

/// The time from one broadcast of this node to its next. Questions in between share one.
const BROADCAST_PAUSE: Duration = Duration::from_millis(100);
/// For this time, a question or an answer is taken to be on its way. The pause between the questions of
/// this node for one node doubles from here.
const UNDER_WAY: Duration = Duration::from_millis(500);
const QUESTION_PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    entries: OrderedMap<NodeId, Entry>,
    /// The same nodes, the oldest first.
    order: VecDeque<NodeId>,
    /// The nodes that the next broadcast asks for.
    sought: OrderedSet<NodeId>,
    is_answer_due: bool,
    last_broadcast: Option<Instant>,
}

/// What this node remembers of another.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) known: Option<(Instance, Arc<NodeSpec>)>,
    /// The epoch of the last session. Mailboxes tell sessions apart by it, so the next one must be later.
    pub(super) epoch: Option<Epoch>,
    /// When any node last asked for it.
    pub(super) asked_at: Option<Instant>,
    /// How often this node has asked since the last news of it.
    questions: u32,
    /// How many waits for it have failed since then.
    pub(super) failures: u32,
    /// Whether the directory has declared it dead since then.
    pub(super) is_dead: bool,
}

impl Addresses {
    pub(super) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.entries.get(&node)
    }

    /// The entry of a node. A new one may replace the oldest.
    pub(super) fn entry(&mut self, config: &Config, node: NodeId) -> &mut Entry {
        if !self.entries.contains_key(&node) {
            if self.order.len() >= config.on_demand.max_addresses
                && let Some(oldest) = self.order.pop_front()
            {
                self.entries.remove(&oldest);
            }
            self.order.push_back(node);
        }
        self.entries.entry(node).or_default()
    }

    pub(super) fn on_session(&mut self, config: &Config, Peer { instance, spec, epoch }: Peer) {
        let known = Some((instance, spec));
        let epoch = Some(epoch);
        *self.entry(config, instance.node) = Entry { known, epoch, ..Entry::default() };
    }

    /// Asks for a node, unless a question is too recent. Returns when it may be asked for again.
    pub(super) fn ask(&mut self, cx: &mut Context<'_>, node: NodeId) -> Instant {
        let entry = self.entry(cx.config, node);
        let pause = |asked: u32| (UNDER_WAY * (1 << asked.min(5))).min(QUESTION_PAUSE_MAX);
        let next = entry.asked_at.map(|at| at + pause(entry.questions));
        if let Some(next) = next.filter(|next| *next > cx.now) {
            return next;
        }
        if cx.neighbors.is_empty() {
            return cx.now + BROADCAST_PAUSE;
        }
        (entry.asked_at, entry.questions) = (Some(cx.now), entry.questions.saturating_add(1));
        let next = cx.now + pause(entry.questions);
        self.sought.insert(node);
        self.broadcast_soon(cx);
        next
    }

    fn broadcast_soon(&self, cx: &mut Context<'_>) {
        let at = self.last_broadcast.map_or(cx.now, |last| cx.now.max(last + BROADCAST_PAUSE));
        cx.timers.set(Timer::Addresses, at);
    }
}

impl Connections {
    /// Notes the address of a node, unless that of a later incarnation is known to work. Returns whether
    /// it is new.
    pub(crate) fn note_address(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
    ) -> bool {
        let Some(state) = self.on_demand.as_mut().filter(|_| spec.id() == instance.node) else {
            return false;
        };
        let entry = state.addresses.entry(cx.config, instance.node);
        let is_new = entry.known.as_ref().is_none_or(|(known, _)| {
            *known < instance || (*known > instance && entry.failures > 0)
        });
        if is_new {
            let before = entry.known.replace((instance, spec.clone()));
            if before.is_some_and(|(_, before)| before.addresses() != spec.addresses()) {
                self.abandon_dial(cx, instance.node);
            }
            self.on_sign_of_life(cx, instance.node);
        }
        is_new
    }

    /// Handles the broadcast of another node.
    pub(crate) fn on_address_news(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        news: &AddressNews,
    ) {
        if !self.note_address(cx, from, &news.spec) {
            self.on_sign_of_life(cx, from.node);
        }
        let Some(state) = &mut self.on_demand else { return };
        let addresses = &mut state.addresses;
        let me = cx.me.instance.node;
        for node in news.sought.iter().filter(|node| **node != me) {
            addresses.entry(cx.config, *node).asked_at = Some(cx.now);
            addresses.sought.remove(node);
        }
        if !news.sought.contains(&me) {
            return;
        }
        if cx.me.spec.addresses().is_empty() {
            // No node can dial this one.
            cx.on_demand(Step::Wanted(from.node));
        } else if addresses.last_broadcast.is_none_or(|last| cx.now.since(last) >= UNDER_WAY) {
            addresses.is_answer_due = true;
            addresses.broadcast_soon(cx);
        }
    }

    /// Broadcasts the questions and the answer that are due. `broadcast` returns whether it could.
    pub(crate) fn tell_address(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: impl FnOnce(&mut Context<'_>, &AddressNews) -> bool,
    ) {
        let Some(state) = &mut self.on_demand else { return };
        let addresses = &mut state.addresses;
        let sought: Vec<NodeId> = addresses.sought.iter().copied().take(MAX_SOUGHT).collect();
        if sought.is_empty() && !addresses.is_answer_due {
            return;
        }
        let news = AddressNews { spec: cx.me.spec.clone(), sought: Bounded::from_first(sought) };
        if broadcast(cx, &news) {
            state.counters.broadcasts += 1;
            (addresses.is_answer_due, addresses.last_broadcast) = (false, Some(cx.now));
            news.sought.iter().for_each(|node| _ = addresses.sought.remove(node));
        }
        addresses.sought.retain(|node| state.demands.contains_key(node));
        if addresses.is_answer_due || !addresses.sought.is_empty() {
            cx.set_timer(Timer::Addresses, BROADCAST_PAUSE);
        }
    }

    /// The epoch of the last session with a node that the connections have forgotten.
    pub(in crate::connections) fn remembered_epoch(&self, node: NodeId) -> Epoch {
        let entry = self.on_demand.as_ref().and_then(|state| state.addresses.get(node));
        entry.and_then(|entry| entry.epoch).unwrap_or(Epoch(0))
    }

    /// Makes senders wait only briefly for a node that the directory has declared dead. They still get
    /// one lookup and one dial, because the node may have restarted.
    pub(crate) fn on_declared_dead(&mut self, cx: &mut Context<'_>, dead: Instance) {
        let Some(state) = &mut self.on_demand else { return };
        let entry = state.addresses.entry(cx.config, dead.node);
        if entry.known.as_ref().is_some_and(|(known, _)| *known > dead) {
            return;
        }
        entry.is_dead = true;
        if let Some(demand) = state.demands.get_mut(&dead.node) {
            demand.doubts_address = true;
            cx.on_demand(Step::Poll(dead.node));
        }
    }

    /// A node has shown that it runs, so earlier failures mean nothing.
    fn on_sign_of_life(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(state) = &mut self.on_demand else { return };
        state.addresses.sought.remove(&node);
        let entry = state.addresses.entry(cx.config, node);
        entry.failures = 0;
        entry.is_dead = false;
        // A peer that is alive may still be full, and each further dial would make it evict a session.
        if cx.routes.is_crowded(node) {
            return;
        }
        if let Some(until) = state.failed.get_mut(&node) {
            *until = cx.now;
        } else if let Some(demand) = state.demands.get_mut(&node) {
            demand.dial_at(cx.now);
        } else {
            return;
        }
        cx.on_demand(Step::Poll(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::Environment;
    use crate::interface::Neighbors;
    use crate::interface::testing::id;

    #[test]
    fn the_questions_for_one_node_become_rarer() {
        let mut node = Environment::numbered(0, &Config::default());
        let mut addresses = Addresses::default();
        node.neighbors = Neighbors::of([id(1)]);
        let mut pauses = Vec::new();
        for _ in 0..6 {
            let next = addresses.ask(&mut node.context(), id(2));
            assert!(addresses.sought.remove(&id(2)));
            assert_eq!(
                (addresses.ask(&mut node.context(), id(2)), addresses.sought.len()),
                (next, 0)
            );
            pauses.push(next.since(core::mem::replace(&mut node.now, next)).as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 10, 10]);
    }

    #[test]
    fn the_oldest_address_makes_room() {
        let mut config = Config::default();
        let mut addresses = Addresses::default();
        config.on_demand.max_addresses = 2;
        (0..3).for_each(|node| _ = addresses.entry(&config, id(node)));
        assert_eq!([0, 1, 2].map(|node| addresses.get(id(node)).is_some()), [false, true, true]);
    }
}
