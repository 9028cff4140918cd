//! Aggregates the answers to a [round](super::rounds) along a tree (a convergecast).
//!
//! A server's *parent* is its connected server with the smallest node identifier, if that is
//! smaller than its own. This rule needs no messages and cannot form a cycle. A server waits for
//! the answers of its children, and sends them to its parent together with its own. Only a server
//! without a parent needs a relay to reach the round's sender. With five neighbors per node, that
//! is one server in six.
//!
//! A server learns of a child from the child's report, and forgets the child when a report times
//! out.

use alloc::vec::Vec;
use core::mem;

use super::rounds::Report;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId, ProcessId};

/// How long a server waits for its children.
const CHILD_TIMEOUT: Duration = Duration::from_millis(100);
/// A report is sent without further waiting once it has this many bytes.
const MAX_REPORT_BYTES: usize = 32 << 10;
/// The maximum number of rounds that are aggregated at once. Answers to further rounds are
/// forwarded directly.
const MAX_ROUNDS: usize = 1 << 10;

/// The answers that wait in one server.
#[derive(Debug, Default)]
pub(super) struct Aggregation {
    children: OrderedSet<NodeId>,
    /// The rounds in progress, by their sender and their number.
    rounds: OrderedMap<(ProcessId, u64), Waiting>,
}

/// The answers to one round that have been collected so far.
#[derive(Debug)]
struct Waiting {
    report: Report,
    bytes: usize,
    /// The nodes that have not reported, this one among them.
    awaited: OrderedSet<NodeId>,
    until: Instant,
}

/// A report of this node or of a child.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) from: NodeId,
    pub(super) report: Report,
    pub(super) bytes: usize,
    /// Whether this report may start an aggregation. False if this server has already answered the
    /// round, or never will.
    pub(super) may_begin: bool,
}

impl Aggregation {
    pub(super) fn is_waiting(&self) -> bool {
        !self.rounds.is_empty()
    }

    pub(super) fn add_child(&mut self, node: NodeId) {
        self.children.insert(node);
    }

    pub(super) fn remove_child(&mut self, node: NodeId) {
        self.children.remove(&node);
    }

    /// Adds a report, and returns the aggregate if that is ready to send. Even an empty aggregate
    /// is sent, because the parent waits for it.
    pub(super) fn add(
        &mut self,
        now: Instant,
        rtt: Rtt,
        me: NodeId,
        arrival: Arrival,
    ) -> Option<Report> {
        let Arrival { from, mut report, bytes, may_begin } = arrival;
        let requester = report.to;
        let key = (requester, report.round);
        if !self.rounds.contains_key(&key) && (!may_begin || self.rounds.len() >= MAX_ROUNDS) {
            return (!report.answers.is_empty()).then_some(report);
        }

        let answers = mem::take(&mut report.answers);
        let waiting = self.rounds.entry(key).or_insert_with(|| {
            let children = self.children.iter().copied().filter(|child| *child != requester.node);
            let awaited = children.chain([me]).collect();
            Waiting { report, bytes: 0, awaited, until: now + rtt.scale(CHILD_TIMEOUT) }
        });
        waiting.awaited.remove(&from);
        waiting.report.answers.extend(answers);
        waiting.bytes += bytes;

        if waiting.awaited.is_empty() {
            return self.rounds.remove(&key).map(|waiting| waiting.report);
        }
        if waiting.bytes < MAX_REPORT_BYTES {
            return None;
        }

        // The aggregate is full. Send it now, and keep waiting for the other reports.
        waiting.bytes = 0;
        Some(Report { answers: mem::take(&mut waiting.report.answers), ..waiting.report })
    }

    /// Returns the reports whose wait has timed out, and forgets the children that did not answer.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Report> {
        let mut due = Vec::new();
        self.rounds.retain(|_, Waiting { report, awaited, until, .. }| {
            if *until <= now {
                self.children.retain(|child| !awaited.contains(child));
                due.push(Report { answers: mem::take(&mut report.answers), ..*report });
            }
            now < *until
        });
        due
    }
}
