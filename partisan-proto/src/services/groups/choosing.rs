//! Chooses one member of a group, for `pick` and for a call to any member.
//!
//! Members take turns in the order of their identifiers, unless the call is balanced. Those on a node
//! that is [suspected](super::probes) or [unreachable](super::unreachable) come last, but are never
//! ruled out, because the node may be alive.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use super::draws::Draws;
use super::exchange::rank;
use super::records::Records;
use super::{GROUP_NAMES, GroupServer, MemberReply, Place};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, NodeId, ProcessId, ProcessName};

/// After this many `Overloaded`, a balanced call gives up, and one that prefers local members turns
/// to the other nodes.
const MAX_OVERLOADS: u8 = 3;

/// A call's question which member it should try next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// The group, as the application names it.
    pub(in crate::services) group: ProcessName,
    pub(in crate::services) policy: Policy,
    /// The members that the call has tried, sorted.
    pub(in crate::services) tried: Vec<ProcessId>,
    /// How many of them were overloaded.
    pub(in crate::services) overloads: u8,
}

/// How a call chooses among the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::services) enum Policy {
    LocalFirst,
    Spread,
    /// The server draws two members, and the call takes the one that has fewer open calls.
    Balanced,
}

/// Whose turn it is in a group. All calls of a node share this, so the members get equal shares
/// however briefly a handle lives.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The members that were chosen last.
    among_local: Option<ProcessId>,
    among_all: Option<ProcessId>,
    by_first_pick: Option<ProcessId>,
    by_failed_draw: Option<ProcessId>,
    draws: Option<Box<Draws>>,
}

/// Says whether the members on a node may be chosen.
type Tier<'a> = &'a dyn Fn(NodeId) -> bool;

/// The choices that wait for a first member, or for the first synchronization. The call table bounds
/// those whose callers still wait.
#[derive(Debug, Default)]
pub(super) struct WaitingChoices {
    by_group: OrderedMap<ProcessName, Vec<(Choice, Caller<MemberReply>)>>,
    /// How many more may be added before the abandoned ones are removed.
    until_cleanup: usize,
    /// Whether one of them may have an answer now.
    has_changed: bool,
}

impl Choice {
    /// Whether the call fails with its last error, although members may be left. When many are
    /// overloaded, further attempts would only multiply the requests.
    pub(in crate::services) fn gives_up(&self) -> bool {
        self.policy == Policy::Balanced && self.overloads >= MAX_OVERLOADS
    }

    fn has_tried(&self, member: ProcessId) -> bool {
        self.tried.binary_search(&member).is_ok()
    }

    fn has_tried_node(&self, node: NodeId) -> bool {
        self.tried.binary_search_by_key(&node, |member| member.node).is_ok()
    }
}

impl Turns {
    pub(super) fn on_change(&mut self, member: ProcessId, joined: bool) {
        self.draws.iter_mut().for_each(|draws| draws.on_change(member, joined));
    }
}

impl WaitingChoices {
    pub(super) fn on_join(&mut self, group: &ProcessName) {
        self.has_changed |= self.by_group.contains_key(group);
    }

    fn add(&mut self, cx: &ActorContext<'_>, choice: Choice, caller: Caller<MemberReply>) {
        // Cleaning up only when the number has doubled takes amortized constant time.
        if self.until_cleanup == 0 {
            self.by_group.retain(|_, waiting| {
                waiting.retain(|(_, caller)| !cx.is_abandoned(&caller.reply_to()));
                self.until_cleanup += waiting.len();
                !waiting.is_empty()
            });
        }
        self.until_cleanup = self.until_cleanup.saturating_sub(1);
        self.by_group.entry(GROUP_NAMES.to_wire(&choice.group)).or_default().push((choice, caller));
    }
}

impl GroupServer {
    /// Picks the member after `last`. If the group has local members, it picks only among them.
    pub(super) fn pick(&self, group: &ProcessName, last: Option<ProcessId>) -> Option<ProcessId> {
        let place = Place::Group(group.clone());
        let first = |tier: Tier<'_>| self.next_on(tier, &place, last, &|_| true);
        self.next_local(&place, last, &|_| true)
            .or_else(|| first(&|node| !self.comes_last(node)))
            .or_else(|| first(&|_| true))
    }

    /// Gives a handle its turn among the first picks of this node. Returns the member after which it
    /// picks.
    pub(in crate::services) fn begin_picks(&mut self, group: &ProcessName) -> Option<ProcessId> {
        let group = GROUP_NAMES.to_wire(group);
        let last = self.sizes.turns(&group)?.by_first_pick;
        self.sizes.turns(&group)?.by_first_pick = self.pick(&group, last);
        last
    }

    /// The members of a group, each with whether it comes last.
    pub(super) fn candidates(&self, group: &ProcessName) -> Vec<(ProcessId, bool)> {
        let place = Place::Group(group.clone());
        self.records.at(&place).map(|member| (member, self.comes_last(member.node))).collect()
    }

    /// Chooses the next member for a call. The reply is `Picked` or `Drawn`, and `Picked(None)` if the
    /// call has tried all. The result is `None` if the call must wait.
    pub(in crate::services) fn choose(&mut self, choice: &Choice) -> Option<MemberReply> {
        let me = self.node.filter(|_| !self.is_fetching())?;
        let group = GROUP_NAMES.to_wire(&choice.group);
        let mut turns = mem::take(self.sizes.turns(&group)?);

        let reply = match choice.policy {
            Policy::Balanced => self
                .draw_two(me, &group, choice, &mut turns)
                .map_or(MemberReply::Picked(None), MemberReply::Drawn),
            _ => MemberReply::Picked(self.take_turn(me, &group, choice, &mut turns)),
        };
        *self.sizes.turns(&group)? = turns;
        Some(reply)
    }

    /// Answers a choice, or defers it.
    pub(super) fn on_choice(
        &mut self,
        cx: &mut ActorContext<'_>,
        choice: Choice,
        caller: Caller<MemberReply>,
    ) {
        match self.choose(&choice) {
            Some(reply) => caller.reply(cx, &reply),
            None => {
                self.waiting_choices.has_changed |= self.is_fetching();
                self.waiting_choices.add(cx, choice, caller);
            }
        }
    }

    /// Retries the deferred choices, each group's in FIFO order.
    pub(super) fn resume_choices(&mut self, cx: &mut ActorContext<'_>) {
        if self.waiting_choices.has_changed && !self.is_fetching() {
            let waiting = mem::take(&mut self.waiting_choices).by_group;
            for (choice, caller) in waiting.into_values().flatten() {
                if !cx.is_abandoned(&caller.reply_to()) {
                    self.on_choice(cx, choice, caller);
                }
            }
        }
    }

    fn comes_last(&self, node: NodeId) -> bool {
        self.is_suspected(node) || self.unreachable.contains(&self.records, node)
    }

    /// Searches the nodes tier by tier, in the order in which a call tries them, until `find` succeeds.
    fn in_best_tier<T>(
        &self,
        choice: &Choice,
        mut find: impl FnMut(Tier<'_>) -> Option<T>,
    ) -> Option<T> {
        // A call that prefers local members gets here only if they have refused it.
        let is_deferred = |node| choice.policy == Policy::LocalFirst && Some(node) == self.node;
        let is_preferred = |node| !self.comes_last(node) && !is_deferred(node);
        // A node that stops refuses for all of its members, and each refusal takes a round trip.
        find(&|node| is_preferred(node) && !choice.has_tried_node(node))
            .or_else(|| find(&is_preferred))
            .or_else(|| find(&is_deferred))
            .or_else(|| find(&|_| true))
    }

    fn take_turn(
        &self,
        me: NodeId,
        group: &ProcessName,
        choice: &Choice,
        turns: &mut Turns,
    ) -> Option<ProcessId> {
        let place = Place::Group(group.clone());
        let is_untried = |member| !choice.has_tried(member);
        if choice.policy == Policy::LocalFirst
            && choice.overloads < MAX_OVERLOADS
            && let Some(member) = self.next_local(&place, turns.among_local, &is_untried)
        {
            return Some(*turns.among_local.insert(member));
        }

        let last = turns.among_all.or_else(|| self.before_first_turn(me, group, &place));
        let member =
            self.in_best_tier(choice, |tier| self.next_on(tier, &place, last, &is_untried));
        turns.among_all = member.or(last);
        member
    }

    /// Where a node's turns begin, so that the first calls of all nodes spread too. A node with members
    /// begins at those, which no other node does. Any other begins at a place that its identifier determines.
    fn before_first_turn(
        &self,
        me: NodeId,
        group: &ProcessName,
        place: &Place,
    ) -> Option<ProcessId> {
        if self.records.on_node(place, me).next().is_some() {
            return Some(ProcessId { node: me, ..Records::FIRST });
        }
        let position = rank(me, me).checked_rem(self.sizes.count(group) as u64)?;
        self.records.at(place).nth(position as usize)
    }

    /// Draws two different members of one tier, or the same one twice if it is alone there.
    fn draw_two(
        &self,
        me: NodeId,
        group: &ProcessName,
        choice: &Choice,
        turns: &mut Turns,
    ) -> Option<[ProcessId; 2]> {
        let place = Place::Group(group.clone());
        let me = Instance { node: me, incarnation: self.records.state(me)?.server.birth };
        let Turns { draws, by_failed_draw: last, .. } = turns;
        let draws = draws.get_or_insert_with(|| Box::new(Draws::new(me, self.records.at(&place))));

        // If a tier is a small part of the group, draws miss it, and its members take turns instead.
        let mut draw = |tier: Tier<'_>, other: Option<ProcessId>, last: &mut Option<ProcessId>| {
            let is_left = |member| !choice.has_tried(member) && Some(member) != other;
            draws
                .draw(|member| tier(member.node) && is_left(member))
                .or_else(|| Some(*last.insert(self.next_on(tier, &place, *last, &is_left)?)))
        };
        self.in_best_tier(choice, |tier| {
            let first = draw(tier, None, last)?;
            // Only the first member uses up a turn, because it wins a tie.
            let second = draw(tier, Some(first), &mut Some(first));
            Some([first, second.unwrap_or(first)])
        })
    }

    /// The next local member after `last` that `is_left`.
    fn next_local(
        &self,
        place: &Place,
        last: Option<ProcessId>,
        is_left: &dyn Fn(ProcessId) -> bool,
    ) -> Option<ProcessId> {
        let me = self.node?;
        let later = last.and_then(|last| {
            let mut members = self.records.from(place, last).take_while(|it| it.node == me);
            members.find(|it| *it != last && is_left(*it))
        });
        later.or_else(|| self.records.on_node(place, me).find(|it| is_left(*it)))
    }

    /// The next member after `last` that `is_left`, on a node of this tier.
    fn next_on(
        &self,
        tier: Tier<'_>,
        place: &Place,
        last: Option<ProcessId>,
        is_left: &dyn Fn(ProcessId) -> bool,
    ) -> Option<ProcessId> {
        let first_after = |last: Option<ProcessId>| {
            let mut start = last.unwrap_or(Records::FIRST);
            loop {
                let mut members = self.records.from(place, start);
                let member = members.find(|it| Some(*it) != last && is_left(*it))?;
                if tier(member.node) {
                    return Some(member);
                }
                // Skip all members of that node in one step.
                let node = NodeId::from_u64(member.node.as_u64().checked_add(1)?);
                start = ProcessId { node, ..Records::FIRST };
            }
        };
        first_after(last).or_else(|| first_after(None))
    }
}
