//! Takes the changes and values that arrive, and asks for what follows them.
//!
//! An answer with changes takes three steps. [`Input::Answer`](super::Input::Answer) ends the request that it fits,
//! and selects the parts to apply. Each [`Update`] then counts toward its progress. Last, the catch-up learns the
//! result, and the next requests go out. Only progress prompts a request at once, so duplicates cannot multiply.

use alloc::vec::Vec;

use super::fetches::{Answer, Subject};
use super::gaps::Hint;
use super::responder::send_death_notices;
use super::{Context, Output, Replication, Timer};
use crate::services::groups::detector::suspicion_timeout;
use crate::services::groups::messages::NodeValues;
use crate::services::groups::records::{Change, Outcome, Records};
use crate::services::groups::{RecordPart, RecordState};
use crate::types::{Duration, Instant, NodeId};

/// How long a server waits before it asks again after an answer without progress.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

impl Replication {
    pub(super) fn on_answer(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        mut parts: Vec<RecordPart>,
        more: bool,
    ) {
        // Unless the sender learns of these deaths, each of its answers would include the dead
        // nodes again.
        let states: Vec<_> = parts.iter().map(|part| part.state).collect();
        send_death_notices(cx, from, &states);

        let has_new_changes = cx.records.lacks_changes(&states);
        let answer = Answer::of(cx.me, &parts);
        let asked_at = self.fetches.on_answer(cx.now, from, answer);

        // A rewind is meant for a replica that stands still, and would undo the pages of another server.
        let is_stale_rewind = |part: &RecordPart| {
            let has_advanced = |at| self.gaps.has_advanced_since(part.state.node, at);
            part.anew && part.after > 0 && asked_at.is_some_and(has_advanced)
        };
        parts.retain(|part| !self.is_dying(cx, &part.state) && !is_stale_rewind(part));

        self.answer = Some(OpenAnswer {
            from,
            asked_at,
            states,
            is_truncated: more,
            is_empty: answer == Answer::Empty,
            has_new_changes,
            changes: parts.iter().map(|part| part.changes.len()).sum(),
            applied_changes: None,
        });
        cx.outputs.extend(parts.into_iter().map(Output::Apply));
    }

    /// Whether a server has just been declared dead, so that the verdict may still be spreading. Until it
    /// has, others gossip heartbeats from before the crash, which must not revive the server.
    fn is_dying(&self, cx: &Context<'_>, state: &RecordState) -> bool {
        let is_recent = |died_at| cx.now.since(died_at) < suspicion_timeout(cx.rtt);
        // A node that catches up was isolated, and has declared all others dead.
        !self.is_catching_up()
            && !cx.topology.is_connected(state.node)
            && cx.records.died_at(state).is_some_and(is_recent)
    }

    pub(super) fn on_applied(&mut self, cx: &mut Context<'_>, update: Update) {
        let Update { state, is_behind, has_advanced, is_first_page, new_changes } = update;
        if is_behind || has_advanced {
            self.note_gap(cx, state, is_behind);
        }

        if let Some(answer) = self.answer.as_mut().filter(|_| has_advanced) {
            match is_first_page {
                true => self.gaps.reset_backoff(cx.now, state.node, answer.is_truncated),
                false => self.gaps.on_progress(cx.now, state.node, answer.is_truncated),
            }
            *answer.applied_changes.get_or_insert(0) += new_changes;
        }
    }

    pub(super) fn on_answer_applied(&mut self, cx: &mut Context<'_>) {
        let Some(answer) = self.answer.take() else { return };
        let OpenAnswer { from, ref states, is_truncated, is_empty, .. } = answer;
        let progress = answer.progress();

        // An empty answer may be that to a barrier.
        let mut is_complete = !is_truncated && !is_empty;
        for state in states.iter().filter(|state| cx.records.lags_behind(state)) {
            self.gaps.prefer(state.node, from);
            is_complete = false;
        }

        if is_complete || (is_empty && !is_truncated) {
            cx.outputs.extend(answer.asked_at.map(|asked_at| Output::UpToDate(from, asked_at)));
        }

        let timeout = self.fetches.page_timeout(from);
        let is_idle = self.fetches.busy_server(cx.now, from, Subject::Exchange).is_none();
        match &mut self.catch_up {
            Some(catch_up) if is_complete => catch_up.on_compared(cx, from),
            Some(catch_up) if progress == Progress::Page => catch_up.on_page(cx.now, from, timeout),
            Some(catch_up) if !is_empty => catch_up.on_no_page(from),
            Some(catch_up) if is_idle => catch_up.on_lost(cx.now, from),
            _ => {}
        }

        // The peer would keep sending a record that this server rejects. The next periodic comparison
        // fetches the rest.
        if is_truncated && states.iter().all(|state| cx.records.can_keep(state)) {
            self.request_rest(cx, from, states.last().map(|state| state.node), progress);
        }
        self.resume_requests(cx, from);
        if answer.has_new_changes {
            self.repair(cx, Some(Hint { server: from, is_exhausted: !is_truncated }));
        }
    }

    /// Asks for what follows an answer that was truncated in the record of `owner`.
    fn request_rest(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        owner: Option<NodeId>,
        progress: Progress,
    ) {
        let owner = match (progress, owner) {
            (Progress::Page, Some(owner)) => owner,
            (Progress::None, _) if self.is_repeating_request() => return,
            (Progress::None, _) => return self.schedule(cx, REPEAT_DELAY, Timer::RequestAll(from)),
            _ => return self.request_all(cx, from),
        };

        // Of two servers that send the same record, the one whose page came first continues.
        let subject = Subject::Changes(owner);
        self.fetches.clear_source(subject);
        self.gaps.on_page(owner, from);
        self.request_all(cx, from);

        // Another server is sending another record. This one can go on with its own meanwhile.
        if !self.awaits_names() && self.fetches.busy_server(cx.now, from, subject).is_none() {
            self.send_partial(cx, from, &[owner]);
        }
        self.fetches.set_source_if_asked(cx.now, from, subject);
    }

    /// Applies the answer to a request for values, and asks for the rest.
    pub(super) fn on_values(&mut self, cx: &mut Context<'_>, from: NodeId, all: Vec<NodeValues>) {
        if let Some(first) = all.first() {
            let answer = match first.last == first.asked.after {
                true => Answer::NoValues(first.node),
                false => Answer::Values(first.node),
            };
            self.fetches.on_answer(cx.now, from, answer);
        }

        let mut advanced = Vec::new();
        for values in all {
            let owner = values.node;
            if apply_values(cx, values) {
                let expects_more = false;
                self.gaps.on_progress(cx.now, owner, expects_more);
                self.fetches.clear_source(Subject::Values(owner));
                self.fetches.cancel(from, Subject::Values(owner));
                advanced.push(Subject::Values(owner));
            }
        }
        if !advanced.is_empty() {
            self.repair(cx, Some(Hint { server: from, is_exhausted: false }));
        }
        advanced.into_iter().for_each(|it| self.fetches.set_source_if_asked(cx.now, from, it));
        self.resume_requests(cx, from);
    }

    pub(super) fn on_broadcast(&mut self, cx: &mut Context<'_>, owner: NodeId, has_changes: bool) {
        if let Some(catch_up) = self.catch_up.as_mut().filter(|_| has_changes) {
            catch_up.on_broadcast(cx.now);
        }
        if self.gaps.is_due(cx.now, owner) {
            self.repair(cx, None);
        }
    }

    pub(super) fn on_new_values(&mut self, cx: &mut Context<'_>, values: NodeValues) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_broadcast(cx.now);
        }

        let owner = values.node;
        if apply_values(cx, values) {
            let expects_more = true;
            self.gaps.on_progress(cx.now, owner, expects_more);
        }
    }
}

/// What one part has done to a replica.
#[derive(Clone, Copy, Debug)]
pub(in crate::services::groups) struct Update {
    state: RecordState,
    /// Whether the part could not be applied, because earlier changes are missing.
    is_behind: bool,
    /// Whether the replica has another version or another run.
    has_advanced: bool,
    /// Whether the part begins a snapshot.
    is_first_page: bool,
    /// How many of its changes were above the replica's version.
    new_changes: usize,
}

impl Update {
    /// Applies a part of another node's record. Also returns the resulting joins and leaves.
    pub(in crate::services::groups) fn apply(
        records: &mut Records,
        now: Instant,
        part: RecordPart,
    ) -> (Self, Vec<Change>) {
        let state = part.state;
        let position =
            |records: &Records| records.state(state.node).map(|it| (it.server, it.version));
        let before = position(records);
        let version =
            before.filter(|(run, _)| *run == state.server).map_or(0, |(_, version)| version);
        let new_changes = part.changes.iter().filter(|(number, _)| *number > version).count();
        let is_first_page = part.anew;

        let Outcome { changes, is_behind } = records.apply(now, part);
        let has_advanced = position(records) != before;
        (Self { state, is_behind, has_advanced, is_first_page, new_changes }, changes)
    }
}

/// An answer whose parts the server is applying.
#[derive(Debug)]
pub(super) struct OpenAnswer {
    from: NodeId,
    /// When its request was sent, if that is known.
    asked_at: Option<Instant>,
    /// The state of each part, including those that are not applied.
    states: Vec<RecordState>,
    is_truncated: bool,
    /// Whether it says nothing about other nodes.
    is_empty: bool,
    /// Whether its sender knew a change that this server did not.
    has_new_changes: bool,
    /// The number of changes in the parts to apply.
    changes: usize,
    /// How many of those were new. `None` until a part has advanced its replica.
    applied_changes: Option<usize>,
}

impl OpenAnswer {
    const fn progress(&self) -> Progress {
        match self.applied_changes {
            Some(new) if self.is_truncated && 2 * new > self.changes => Progress::Page,
            Some(_) => Progress::Some,
            None => Progress::None,
        }
    }
}

/// What an answer has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    None,
    Some,
    /// It was truncated, and most of its changes were new. Those of a repeated page are not, even if some members
    /// have been replaced meanwhile.
    Page,
}

/// Applies the values of another node. Returns whether the replica has advanced.
fn apply_values(cx: &mut Context<'_>, values: NodeValues) -> bool {
    let is_remote = values.node != cx.me;
    let changed = is_remote.then(|| cx.values.apply(cx.records, values)).flatten();
    let Some(members) = changed else { return false };
    cx.emit(Output::ValuesChanged(members));
    true
}
