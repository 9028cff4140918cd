//! Answers the requests of other servers.
//!
//! Each request gets an answer, even an empty one, because its sender would take silence for a page that is queued,
//! and ask no other server meanwhile.

use alloc::vec::Vec;

use super::{Context, Output, Replication, Request};
use crate::services::groups::comparison::{Comparison, Kind};
use crate::services::groups::messages::{MemberMessage, NodeValues, ValuesRequest};
use crate::services::groups::records::MAX_CHANGES;
use crate::services::groups::{GroupNews, RecordState};
use crate::types::NodeId;

impl Replication {
    pub(super) fn on_request(&mut self, cx: &mut Context<'_>, from: NodeId, request: Request) {
        match request {
            Request::Compare(comparison) => {
                self.send_changes(cx, from, &comparison);
                self.learn_from_comparison(cx, from, &comparison);
            }
            Request::Values(owners) => send_values(cx, from, owners),
            Request::Departed => {
                // A server that is catching up may still have to revise its own verdicts.
                let with_unconfirmed = !self.is_catching_up();
                let departed = cx.records.recently_departed(cx.now, with_unconfirmed);
                for states in departed.chunks(MAX_CHANGES) {
                    cx.emit(Output::Answer(from, MemberMessage::Departed(states.to_vec()).write()));
                }
            }
        }
    }

    /// Sends a server the changes that it lacks.
    fn send_changes(&mut self, cx: &mut Context<'_>, to: NodeId, comparison: &Comparison) {
        let Comparison { kind, known } = comparison;
        let has_departed = |state: &RecordState| {
            state.node != cx.me && cx.roster.is_some_and(|it| it.has_departed(state))
        };
        let is_offered = |state: &RecordState| kind.is_for_all() && !has_departed(state);
        let (parts, more) = self.transfers.answer(cx.now, cx.records, to, known, is_offered);
        cx.emit(Output::Answer(to, GroupNews::Answer { from: cx.me, parts, more }.write()));
    }

    /// Acts on what the list of another server shows: what this one lacks, and which deaths that one has missed.
    fn learn_from_comparison(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        comparison: &Comparison,
    ) {
        let Comparison { kind, known } = comparison;
        if let Some(catch_up) = &mut self.catch_up
            && kind.is_for_all()
            && !cx.records.lacks_changes(known)
        {
            catch_up.on_compared(cx, from);
        }

        // Truncated answers do not tell how much is missing.
        if self.is_repeating_request() {
            for state in known {
                if state.node != cx.me && cx.records.lags_behind(state) {
                    let is_behind = true;
                    self.note_gap(cx, *state, is_behind);
                }
            }
        }

        send_death_notices(cx, from, known);
        if *kind == Kind::Exchange && cx.records.is_behind(known) {
            self.request_all(cx, from);
        }
    }
}

/// Sends a server the values that it lacks, of several owners.
fn send_values(cx: &mut Context<'_>, to: NodeId, requests: Vec<(NodeId, ValuesRequest)>) {
    let Some(&(node, asked)) = requests.first() else { return };
    let mut answers = cx.values.answers(cx.records, requests);
    if answers.is_empty() {
        answers.push(NodeValues { node, asked, last: asked.after, values: Vec::new() });
    }
    cx.emit(Output::Answer(to, MemberMessage::ValuesOf(answers).write()));
}

/// Tells another server which of the nodes in its list are dead.
pub(super) fn send_death_notices(cx: &mut Context<'_>, to: NodeId, listed: &[RecordState]) {
    let notices = cx.records.dead_among(listed);
    cx.outputs.extend(notices.into_iter().map(|notice| Output::Notice(to, notice)));
}
