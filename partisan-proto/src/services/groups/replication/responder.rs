//! Answers the requests of other servers.
//!
//! Each request gets an answer, even an empty one, because its sender would take silence for a page that is queued,
//! and ask no other server meanwhile. The exception is a repeated request for a page that
//! [may be queued](super::sent_pages) indeed.

use alloc::vec::Vec;

use super::sent_pages::SentPages;
use super::transfers::Transfers;
use super::{Context, Output, Replication, Request};
use crate::services::groups::comparison::{Comparison, Kind};
use crate::services::groups::messages::{MemberMessage, NodeValues, ValuesRequest};
use crate::services::groups::records::MAX_CHANGES;
use crate::services::groups::{GroupNews, RecordState};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, NodeId};

/// What this server remembers about its answers.
#[derive(Debug, Default)]
pub(super) struct Responder {
    transfers: Transfers,
    sent_changes: SentPages,
    sent_values: SentPages,
}

impl Responder {
    /// Forgets the last pages of a requester, because they are no longer in flight.
    pub(super) fn forget(&mut self, requester: NodeId) {
        self.sent_changes.forget(requester);
        self.sent_values.forget(requester);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.transfers.expire(now);
        self.sent_changes.expire(now);
        self.sent_values.expire(now);
    }

    pub(super) fn needed_tombstones(&self, now: Instant) -> OrderedMap<NodeId, u64> {
        self.transfers.needed_tombstones(now)
    }

    /// Sends a server the changes that it lacks.
    fn send_changes(&mut self, cx: &mut Context<'_>, to: NodeId, comparison: &Comparison) {
        let Comparison { kind, known } = comparison;
        // The sender of a barrier asks again only for what is missing.
        if kind.is_barrier() {
            self.forget(to);
        }
        let version_of = |node| {
            let listed = known.iter().find(|state| state.node == node);
            listed.map(|state| state.version).or_else(|| kind.is_for_all().then_some(0))
        };
        if self.sent_changes.may_be_queued(cx.now, to, version_of) {
            return;
        }

        let has_departed = |state: &RecordState| {
            state.node != cx.me && cx.roster.is_some_and(|it| it.has_departed(state))
        };
        let is_offered = |state: &RecordState| kind.is_for_all() && !has_departed(state);
        let (parts, more) = self.transfers.answer(cx.now, cx.records, to, known, is_offered);
        let pages = parts.iter().filter(|part| !part.changes.is_empty());
        let owner = pages.max_by_key(|part| part.changes.len()).map(|part| part.state.node);

        let answer = GroupNews::Answer { from: cx.me, parts, more }.write();
        if let Some(page) = owner.zip(owner.and_then(version_of)) {
            self.sent_changes.on_sent(cx.now, to, page, &answer);
        }
        cx.emit(Output::Answer(to, answer));
    }

    /// Sends a server the values that it lacks, of several owners.
    fn send_values(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        requests: Vec<(NodeId, ValuesRequest)>,
    ) {
        let version_of =
            |owner| requests.iter().find(|(node, _)| *node == owner).map(|(_, asked)| asked.after);
        if self.sent_values.may_be_queued(cx.now, to, version_of) {
            return;
        }

        let Some(&(node, asked)) = requests.first() else { return };
        let mut answers = cx.values.answers(cx.records, requests);
        if answers.is_empty() {
            answers.push(NodeValues { node, asked, last: asked.after, values: Vec::new() });
        }
        if let Some(longest) = answers.iter().max_by_key(|answer| answer.values.len()) {
            let page = (longest.node, longest.asked.after);
            let answer = MemberMessage::ValuesOf(answers).write();
            self.sent_values.on_sent(cx.now, to, page, &answer);
            cx.emit(Output::Answer(to, answer));
        }
    }

    /// Like [`Self::send_values`], for a server of 0.1.2.
    fn send_own_values(&mut self, cx: &mut Context<'_>, to: NodeId, asked: ValuesRequest) {
        let version_of = |owner| (owner == cx.me).then_some(asked.after);
        if !self.sent_values.may_be_queued(cx.now, to, version_of)
            && let Some(values) = cx.values.answer(cx.records, cx.me, asked, &mut 0)
        {
            let answer = values.without_numbers().write();
            self.sent_values.on_sent(cx.now, to, (cx.me, asked.after), &answer);
            cx.emit(Output::Answer(to, answer));
        }
    }
}

impl Replication {
    pub(super) fn on_request(&mut self, cx: &mut Context<'_>, from: NodeId, request: Request) {
        match request {
            Request::Compare(comparison) => {
                self.responder.send_changes(cx, from, &comparison);
                self.learn_from_comparison(cx, from, &comparison);
            }
            Request::Values(owners) => self.responder.send_values(cx, from, owners),
            Request::OwnValues(asked) => self.responder.send_own_values(cx, from, asked),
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

/// Tells another server which of the nodes in its list are dead.
pub(super) fn send_death_notices(cx: &mut Context<'_>, to: NodeId, listed: &[RecordState]) {
    let notices = cx.records.dead_among(listed);
    cx.outputs.extend(notices.into_iter().map(|notice| Output::Notice(to, notice)));
}
