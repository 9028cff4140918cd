//! Chooses one member of a group, for `pick` and for a call to any member.
//!
//! Members take turns in the order of their identifiers. Those on a [suspected](super::probes) node
//! come last, but are never ruled out, because the node may be alive.

use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use super::records::Records;
use super::{GROUP_NAMES, GroupServer, MemberReply, Place};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::OrderedMap;
use crate::types::{NodeId, ProcessId, ProcessName};

/// A call's question which member it should try next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// The group, as the application names it.
    pub(in crate::services) group: ProcessName,
    pub(in crate::services) prefers_local: bool,
    /// The members that the call has tried, sorted.
    pub(in crate::services) tried: Vec<ProcessId>,
}

/// The members of a group that were chosen last. All calls of a node share them, so the load is
/// balanced however briefly a handle lives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursors {
    among_local: Option<ProcessId>,
    among_all: Option<ProcessId>,
}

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
    fn has_tried(&self, member: ProcessId) -> bool {
        self.tried.binary_search(&member).is_ok()
    }

    fn has_tried_node(&self, node: NodeId) -> bool {
        self.tried.binary_search_by_key(&node, |member| member.node).is_ok()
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
        let first = |accepts: &dyn Fn(NodeId) -> bool| self.next_on(accepts, &place, last, None);
        self.next_local(&place, last, None)
            .or_else(|| first(&|node| !self.is_suspected(node)))
            .or_else(|| first(&|_| true))
    }

    /// The members of a group, each with whether its node is suspected.
    pub(super) fn candidates(&self, group: &ProcessName) -> Vec<(ProcessId, bool)> {
        let place = Place::Group(group.clone());
        self.records.at(&place).map(|member| (member, self.is_suspected(member.node))).collect()
    }

    /// Chooses the next member for a call, and advances the group's cursor. The member is `None` if
    /// the call has tried all. The result is `None` if the call must wait.
    pub(in crate::services) fn choose(&mut self, choice: &Choice) -> Option<Option<ProcessId>> {
        let me = self.node.filter(|_| !self.is_fetching())?;
        let group = GROUP_NAMES.to_wire(&choice.group);
        let Cursors { among_local, among_all } = *self.sizes.cursors(&group)?;
        let place = Place::Group(group.clone());

        if choice.prefers_local
            && let Some(member) = self.next_local(&place, among_local, Some(choice))
        {
            self.sizes.cursors(&group)?.among_local = Some(member);
            return Some(Some(member));
        }

        // Each node begins at its own identifier, so that the first calls of all nodes spread too.
        let last = Some(among_all.unwrap_or(ProcessId { node: me, ..Records::FIRST }));
        let first =
            |accepts: &dyn Fn(NodeId) -> bool| self.next_on(accepts, &place, last, Some(choice));
        // A node that stops refuses for all of its members, and each refusal takes a round trip.
        let member = first(&|node| !self.is_suspected(node) && !choice.has_tried_node(node))
            .or_else(|| first(&|node| !self.is_suspected(node)))
            .or_else(|| first(&|_| true));
        self.sizes.cursors(&group)?.among_all = member.or(last);
        Some(member)
    }

    /// Answers a choice, or defers it.
    pub(super) fn on_choice(
        &mut self,
        cx: &mut ActorContext<'_>,
        choice: Choice,
        caller: Caller<MemberReply>,
    ) {
        match self.choose(&choice) {
            Some(member) => caller.reply(cx, &MemberReply::Picked(member)),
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

    /// The next local member after `last` that `choice` has not tried.
    fn next_local(
        &self,
        place: &Place,
        last: Option<ProcessId>,
        choice: Option<&Choice>,
    ) -> Option<ProcessId> {
        let me = self.node?;
        let later = last.and_then(|last| {
            let mut members = self.records.from(place, last).take_while(|it| it.node == me);
            members.find(|it| *it != last && is_untried(choice, *it))
        });
        later.or_else(|| self.records.on_node(place, me).find(|it| is_untried(choice, *it)))
    }

    /// The next member after `last` that `choice` has not tried, on a node that `accepts`.
    fn next_on(
        &self,
        accepts: &dyn Fn(NodeId) -> bool,
        place: &Place,
        last: Option<ProcessId>,
        choice: Option<&Choice>,
    ) -> Option<ProcessId> {
        let first_after = |last: Option<ProcessId>| {
            let mut start = last.unwrap_or(Records::FIRST);
            loop {
                let mut members = self.records.from(place, start);
                let member = members.find(|it| Some(*it) != last && is_untried(choice, *it))?;
                if accepts(member.node) {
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

fn is_untried(choice: Option<&Choice>, member: ProcessId) -> bool {
    choice.is_none_or(|choice| !choice.has_tried(member))
}
