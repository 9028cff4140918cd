//! How a server gets the changes and values that broadcasts have not brought.
//!
//! It asks the owner if that is connected, and otherwise its neighbors in turn, about all owners in one
//! message. A question to a far owner may be flooded, and all nodes may lack the same. So a server asks far
//! owners only if one of its peers cannot pass on what it lacks: the peer runs no server, or an earlier release.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::exchange::{Task, next_in_turn};
use super::news::{MemberNews, NodeValues, ValuesAsked};
use super::{GroupServer, RecordState};
use crate::processes::ActorContext;
use crate::types::{Duration, Instant, NodeId};

/// The first pause before a question is repeated, and how long values may come after their members. Each
/// further pause is longer by half of this.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// One question in this many may go to a far owner.
const FAR_EVERY: u32 = 4;
/// The most owners in one question about values.
const OWNERS_MAX: usize = 256;

/// The nodes of which this server lacks changes or values.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    by_node: BTreeMap<NodeId, Gap>,
    /// The neighbor that was asked last.
    asked: Option<NodeId>,
}

#[derive(Debug)]
struct Gap {
    /// The newest state of the record that this server has heard of.
    wanted: RecordState,
    /// When the next question is due.
    due: Instant,
    /// The questions since the last progress.
    tries: u32,
}

/// The owners about which one server is asked.
#[derive(Debug, Default)]
struct Questions {
    records: Vec<NodeId>,
    values: Vec<(NodeId, ValuesAsked)>,
}

impl Gaps {
    /// A part of what was lacking has arrived. If `is_coming`, more of it is on its way.
    pub(super) fn on_progress(&mut self, now: Instant, node: NodeId, is_coming: bool) {
        if let Some(gap) = self.by_node.get_mut(&node) {
            (gap.due, gap.tries) = (if is_coming { now + PAUSE_MIN } else { now }, 0);
        }
    }
}

impl GroupServer {
    /// Notes what is lacking after news of a record. `is_behind` says that they could not be taken.
    pub(super) fn note_gap(
        &mut self,
        cx: &mut ActorContext<'_>,
        state: RecordState,
        is_behind: bool,
    ) {
        if !is_behind && self.values.question(&self.records, state.node).is_none() {
            return;
        }
        let is_coming = !is_behind && self.records.passes_on(state.node);
        let due = if is_coming { cx.now() + PAUSE_MIN } else { cx.now() };
        let gap =
            self.gaps.by_node.entry(state.node).or_insert(Gap { wanted: state, due, tries: 0 });
        if (state.server, state.version) > (gap.wanted.server, gap.wanted.version) {
            gap.wanted = state;
        }
        self.set(cx, PAUSE_MIN, Task::Repair);
    }

    pub(super) fn repair_if_due(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.gaps.by_node.get(&node).is_some_and(|gap| gap.due <= cx.now()) {
            self.repair(cx, None);
        }
    }

    /// Asks the questions that are due. `source` is a server that has just shown that it knows more.
    pub(super) fn repair(&mut self, cx: &mut ActorContext<'_>, source: Option<NodeId>) {
        for (to, questions) in self.due_questions(cx.me().node, cx.now(), source) {
            self.send_questions(cx, to, &questions);
        }
        if !self.gaps.by_node.is_empty() {
            self.set(cx, PAUSE_MIN, Task::Repair);
        }
    }

    fn due_questions(
        &mut self,
        me: NodeId,
        now: Instant,
        source: Option<NodeId>,
    ) -> BTreeMap<NodeId, Questions> {
        let due = self.gaps.by_node.iter().filter(|(_, gap)| gap.due <= now).map(|(node, _)| *node);
        let (due, mut all) = (due.collect::<Vec<_>>(), BTreeMap::<NodeId, Questions>::new());
        let passes_on = |node: &NodeId| self.records.passes_on(*node);
        let source = source.filter(passes_on);
        // Before its greeting a server may not know yet what its peers run.
        if due.is_empty() || (source.is_none() && self.is_set(Task::Greet)) {
            return all;
        }
        let is_at_border = !self.connected.keys().all(passes_on);
        let neighbor = next_in_turn(me, self.gaps.asked, self.neighbors(now).filter(passes_on));
        self.gaps.asked = neighbor;
        for node in due {
            let Some((lacks_changes, values, tries)) = self.try_again(now, node) else { continue };
            let is_passed_on = lacks_changes || self.records.passes_on(node);
            let near = self.is_settled(now, node).then_some(node);
            let to = match (is_passed_on, source.or(near), neighbor) {
                (true, Some(server), _) => Some(server),
                (true, None, Some(_)) if is_at_border && tries % FAR_EVERY == 1 => Some(node),
                (true, None, _) if neighbor.is_some() || !is_at_border => neighbor,
                _ => (near.is_some() || tries.is_multiple_of(FAR_EVERY)).then_some(node),
            };
            if let Some(questions) = to.map(|to| all.entry(to).or_default()) {
                questions.records.extend(lacks_changes.then_some(node));
                questions.values.extend(values.map(|asked| (node, asked)));
            }
        }
        all
    }

    /// Counts a question about a node. Returns whether changes are lacking, the question for its values, and the
    /// number of earlier questions. Removes the gap if it is closed.
    fn try_again(
        &mut self,
        now: Instant,
        node: NodeId,
    ) -> Option<(bool, Option<ValuesAsked>, u32)> {
        let gap = self.gaps.by_node.get_mut(&node)?;
        let is_behind = |state: RecordState| {
            state.server == gap.wanted.server && state.version < gap.wanted.version
        };
        let lacks_changes = self.records.state(node).is_some_and(is_behind);
        let values = self.values.question(&self.records, node).filter(|_| !lacks_changes);
        if !lacks_changes && values.is_none() {
            self.gaps.by_node.remove(&node);
            return None;
        }
        let tries = gap.tries;
        gap.due = now + (PAUSE_MIN + (PAUSE_MIN / 2).saturating_mul(tries)).min(PAUSE_MAX);
        gap.tries = tries.wrapping_add(1);
        Some((lacks_changes, values, tries))
    }

    fn send_questions(&self, cx: &mut ActorContext<'_>, to: NodeId, questions: &Questions) {
        if !questions.records.is_empty() {
            self.ask_about(cx, to, &questions.records);
        }
        for part in questions.values.chunks(OWNERS_MAX) {
            let question = match part {
                [(_, asked)] if !self.records.passes_on(to) => MemberNews::AskValues(*asked),
                _ => MemberNews::AskValuesOf(part.to_vec()),
            };
            Self::send(cx, to, question.write());
        }
    }

    /// Takes the values that their owner has broadcast.
    pub(super) fn on_new_values(&mut self, now: Instant, values: NodeValues) {
        let node = values.node;
        if self.take_values(values) {
            self.gaps.on_progress(now, node, true);
        }
    }

    /// Takes the answer to a question about values, and asks for the rest.
    pub(super) fn on_values(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        all: Vec<NodeValues>,
    ) {
        let mut has_progress = false;
        for values in all {
            let node = values.node;
            if self.take_values(values) {
                self.gaps.on_progress(cx.now(), node, false);
                has_progress = true;
            }
        }
        if has_progress {
            self.repair(cx, Some(from));
        }
    }
}
