//! Sends requests, unless an answer in flight may bring the same page.
//!
//! Each request is first [admitted](Replication::admit), with one of three results: it is sent, it waits for the
//! answer that its server still owes, or it gives way to the source. Only a probe and the first request of a
//! catch-up skip that.

use alloc::vec;
use alloc::vec::Vec;

use super::fetches::Subject;
use super::{Context, Output, Replication, Request, Route, Timer};
use crate::services::groups::comparison::{Comparison, Kind};
use crate::types::{Duration, NodeId};

/// How often a request for all records checks whether another server is still sending pages.
const RESUME_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of owners in one request about values.
const MAX_OWNERS: usize = 256;

/// Whether a request may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Granted,
    /// The same server still owes an answer that may bring the data.
    AwaitsAnswer,
    /// Another server is the source of the data, and its page is not overdue.
    AwaitsSource,
}

impl Replication {
    /// Asks a server for all records, now or as soon as that is admitted.
    pub(super) fn request_all(&mut self, cx: &mut Context<'_>, server: NodeId) {
        match self.admit(cx, server, Subject::All) {
            Admission::Granted => self.send_full(cx, server, Subject::All),
            Admission::AwaitsAnswer => self.fetches.defer(server, Subject::All),
            Admission::AwaitsSource => {
                self.schedule(cx, RESUME_INTERVAL, Timer::RequestAll(server))
            }
        }
    }

    /// Like [`Self::request_all`], but the other server asks in return if it is behind.
    pub(super) fn exchange_all(&mut self, cx: &mut Context<'_>, server: NodeId) {
        match self.admit(cx, server, Subject::Exchange) {
            Admission::Granted => self.send_full(cx, server, Subject::Exchange),
            _ => self.fetches.defer(server, Subject::Exchange),
        }
    }

    /// Asks a server for those changes and values that are admitted. Each kind must be sorted.
    pub(super) fn request_missing(
        &mut self,
        cx: &mut Context<'_>,
        server: NodeId,
        subjects: Vec<Subject>,
    ) {
        let mut records = Vec::new();
        let mut values = Vec::new();
        for subject in subjects {
            // During the catch-up, every request for changes is one for all of them.
            let is_widened = self.awaits_names() && matches!(subject, Subject::Changes(_));
            let asked = if is_widened { Subject::All } else { subject };
            match (self.admit(cx, server, asked), subject) {
                (Admission::Granted, Subject::Changes(owner)) => records.push(owner),
                (Admission::Granted, Subject::Values(owner)) => {
                    values.extend(cx.values.request(cx.records, owner).map(|it| (owner, it)));
                }
                (Admission::AwaitsAnswer, _) => self.fetches.defer(server, subject),
                _ => {}
            }
        }

        if !records.is_empty() {
            self.send_partial(cx, server, &records);
        }
        for owners in values.chunks(MAX_OWNERS) {
            let subjects = owners.iter().map(|(owner, _)| Subject::Values(*owner)).collect();
            self.send(cx, server, subjects, Request::Values(owners.to_vec()), Route::Any);
        }

        let records = records.into_iter().map(|owner| (owner, Subject::Changes(owner)));
        let values = values.into_iter().map(|(owner, _)| (owner, Subject::Values(owner)));
        for (owner, subject) in records.chain(values) {
            // Repeats go to a connected owner anyway. As the source, one that is cut off would only
            // hold up the servers that answer.
            if self.gaps.may_fill_page(cx, subject) && server != owner {
                self.fetches.set_source(cx.now, server, subject);
            }
        }
    }

    /// Sends the requests that have waited for an answer of this server.
    pub(super) fn resume_requests(&mut self, cx: &mut Context<'_>, server: NodeId) {
        let mut subjects = self.fetches.take_resumed(server);
        match subjects.first() {
            Some(Subject::Exchange) => self.exchange_all(cx, server),
            Some(Subject::All) => self.request_all(cx, server),
            _ => {}
        }
        subjects.retain(|subject| self.gaps.is_missing(cx, *subject));
        self.request_missing(cx, server, subjects);
    }

    /// Whether a request for all records waits for its timer.
    pub(super) fn is_repeating_request(&self) -> bool {
        self.timers.iter().any(|timer| matches!(timer, Timer::RequestAll(_)))
    }

    /// Decides whether a server may be asked. If not, the server that owes the page gets a barrier when one is due.
    pub(super) fn admit(
        &mut self,
        cx: &mut Context<'_>,
        server: NodeId,
        subject: Subject,
    ) -> Admission {
        let Some(busy) = self.fetches.busy_server(cx.now, server, subject) else {
            return Admission::Granted;
        };

        if self.fetches.needs_barrier(cx.now, busy) {
            self.send(cx, busy, vec![], Request::Compare(Comparison::barrier()), Route::Any);
        }
        if busy == server { Admission::AwaitsAnswer } else { Admission::AwaitsSource }
    }

    /// Sends a comparison of all records, which also serves for those that were deferred.
    fn send_full(&mut self, cx: &mut Context<'_>, server: NodeId, subject: Subject) {
        self.fetches.cancel(server, Subject::All);
        let is_mutual =
            self.fetches.cancel(server, Subject::Exchange) || subject == Subject::Exchange;
        let kind = if is_mutual { Kind::Exchange } else { Kind::All };
        let known = cx.records.states().collect();

        let mut comparison = Comparison { kind, known };
        if self.awaits_names() || self.fetches.has_open_barrier(server) {
            comparison.demand_receipt(server);
        }
        self.send(cx, server, vec![subject], Request::Compare(comparison), Route::Any);
    }

    /// Sends a request for the missing changes of some records. `owners` must be sorted.
    pub(super) fn send_partial(&mut self, cx: &mut Context<'_>, server: NodeId, owners: &[NodeId]) {
        if self.awaits_names() {
            // The catch-up would mistake the answer to a partial request for a complete one, and
            // end early.
            return self.send_full(cx, server, Subject::All);
        }

        let known = owners.iter().filter_map(|owner| cx.records.state(*owner)).collect();
        let request = Request::Compare(Comparison { kind: Kind::Partial, known });
        let subjects = owners.iter().copied().map(Subject::Changes).collect();
        self.send(cx, server, subjects, request, Route::Any);
    }

    /// Sends a request, and notes that its answer is in flight.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        server: NodeId,
        subjects: Vec<Subject>,
        request: Request,
        route: Route,
    ) {
        self.fetches.on_request(cx.now, server, subjects);
        cx.emit(Output::Request(server, request, route));
    }
}
