//! The requests for changes and values whose answers may still be queued on a slow link.
//!
//! An answer can be a page of 60 kB, and a copy behind its own original only doubles the backlog. So
//! the timers of the [catch-up](super::catch_up) and of [repairs](super::gaps) repeat a request only
//! if its answer is known to be missing:
//!
//! - While a server has not answered, it gets a *barrier* in place of a request for the same data. That is a
//!   comparison of no records, whose answer is empty. A server answers in FIFO order, so an answer to the
//!   barrier proves that nothing older is in flight. The deferred request follows at once.
//! - The server that is sending a long record is its *source*. No other server is asked for that data
//!   until the next page is overdue. The record's owner becomes the source only with its first page, so that
//!   one that is cut off does not hold up a server that answers.
//!
//! Answers do not name their requests, so each is matched with the oldest request that it fits. After a loss, that
//! can cost a further barrier, but repeats no data.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::services::groups::RecordPart;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, NodeId};

/// The bounds of the time after which a page is overdue. Between them, it is three times what the last
/// answer took.
pub(in crate::services::groups) const MIN_PAGE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The bounds of the interval between barriers. Between them, it is a quarter of the time that the
/// server has been silent.
const MIN_BARRIER_INTERVAL: Duration = Duration::from_millis(100);
const MAX_BARRIER_INTERVAL: Duration = Duration::from_secs(2);
/// After this long without an answer, a request is forgotten.
pub(super) const REQUEST_TTL: Duration = Duration::from_secs(60);

/// The unanswered requests of this server.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    by_server: OrderedMap<NodeId, Asked>,
    /// The source of each long record or list of values, and when its page is overdue.
    sources: OrderedMap<Subject, (NodeId, Instant)>,
}

impl Fetches {
    /// The server whose answer may already be bringing what `server` would be asked for.
    pub(super) fn busy_server(
        &self,
        now: Instant,
        server: NodeId,
        subject: Subject,
    ) -> Option<NodeId> {
        if self.by_server.get(&server).is_some_and(|it| it.is_answering(subject)) {
            return Some(server);
        }

        let in_time = |&(source, due): &(NodeId, Instant)| (now < due).then_some(source);
        match subject {
            // It carries heartbeats, which must not wait for another server.
            Subject::Exchange => None,
            Subject::All => {
                let overlapping = self.sources.iter().filter(|(it, _)| it.overlaps(subject));
                overlapping.map(|(_, source)| source).find_map(in_time)
            }
            _ => self.sources.get(&subject).and_then(in_time),
        }
    }

    /// Records a request. `subjects` must be sorted.
    pub(super) fn on_request(&mut self, now: Instant, server: NodeId, subjects: Vec<Subject>) {
        let asked = self.by_server.entry(server).or_default();
        asked.requests.push_back(OpenRequest { subjects, sent_at: now });
    }

    /// Makes a server the source of some data, until it answers or its page is overdue.
    pub(super) fn set_source(&mut self, now: Instant, server: NodeId, subject: Subject) {
        self.sources.insert(subject, (server, now + self.page_timeout(server)));
    }

    /// Makes a server that has sent a page the source, if it has been asked for the next one.
    pub(super) fn set_source_if_asked(&mut self, now: Instant, server: NodeId, subject: Subject) {
        if self.busy_server(now, server, subject) == Some(server) {
            self.set_source(now, server, subject);
        }
    }

    pub(super) fn clear_source(&mut self, subject: Subject) {
        self.sources.remove(&subject);
    }

    /// The time after which a page from this server is overdue.
    pub(super) fn page_timeout(&self, server: NodeId) -> Duration {
        let answer_time = self.by_server.get(&server).map_or(Duration::ZERO, |it| it.answer_time);
        (3 * answer_time).clamp(MIN_PAGE_TIMEOUT, MAX_PAGE_TIMEOUT)
    }

    /// Whether an empty answer from this server could be the answer to a barrier.
    pub(super) fn has_open_barrier(&self, server: NodeId) -> bool {
        self.by_server
            .get(&server)
            .is_some_and(|it| it.requests.iter().any(OpenRequest::is_barrier))
    }

    /// Keeps a request until the server has answered the earlier ones for the same data.
    pub(super) fn defer(&mut self, server: NodeId, subject: Subject) {
        self.by_server.entry(server).or_default().deferred.insert(subject);
    }

    /// Drops a deferred request. Returns whether there was one.
    pub(super) fn cancel(&mut self, server: NodeId, subject: Subject) -> bool {
        self.by_server.get_mut(&server).is_some_and(|it| it.deferred.remove(&subject))
    }

    /// Takes the deferred requests that no longer have to wait, in ascending order. If a comparison of all records
    /// is among them, those for changes stay, because it may bring these.
    pub(super) fn take_resumed(&mut self, server: NodeId) -> Vec<Subject> {
        let Some(asked) = self.by_server.get_mut(&server) else { return Vec::new() };
        let mut resumed = Vec::new();
        for subject in asked.deferred.iter().copied() {
            let is_covered = resumed.first().is_some_and(|first: &Subject| first.overlaps(subject));
            if !is_covered && !asked.is_answering(subject) {
                resumed.push(subject);
            }
        }
        resumed.iter().for_each(|subject| _ = asked.deferred.remove(subject));
        resumed
    }

    /// Ends the request that an answer fits, and all older ones. Returns when that request was sent.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        server: NodeId,
        answer: Answer,
    ) -> Option<Instant> {
        let asked = self.by_server.get_mut(&server)?;
        let position = asked.requests.iter().position(|request| request.fits(answer))?;
        let request = asked.requests.drain(..=position).next_back()?;
        if !matches!(answer, Answer::Empty | Answer::NoValues(_)) {
            // The server has written this answer after whatever prompted the deferred request.
            if matches!(request.subjects[..], [Subject::Exchange | Subject::All]) {
                asked.deferred.remove(&Subject::All);
            }
            asked.answer_time = now.since(request.sent_at);
        }

        self.sources.retain(|it, (source, _)| *source != server || asked.is_answering(*it));
        Some(request.sent_at)
    }

    /// Forgets a server whose session has begun or ended, so that its earlier answers will not come.
    pub(super) fn forget(&mut self, server: NodeId) {
        if self.by_server.remove(&server).is_some() {
            self.sources.retain(|_, (source, _)| *source != server);
        }
    }

    /// Forgets the servers that owe no answer, or have owed one for [`REQUEST_TTL`].
    pub(super) fn expire(&mut self, now: Instant) {
        let is_recent = |request: &OpenRequest| now.since(request.sent_at) < REQUEST_TTL;
        self.by_server.retain(|_, asked| asked.requests.front().is_some_and(is_recent));
        self.sources.retain(|_, (source, _)| self.by_server.contains_key(source));
    }

    /// Whether a server owes an answer, and no barrier follows its last request or that barrier may have been lost.
    pub(super) fn needs_barrier(&self, now: Instant, server: NodeId) -> bool {
        let Some(asked) = self.by_server.get(&server) else { return false };
        let Some((age, last)) = asked.age(now).zip(asked.requests.back()) else { return false };
        let interval = (age / 4).clamp(MIN_BARRIER_INTERVAL, MAX_BARRIER_INTERVAL);
        !last.is_barrier() || now.since(last.sent_at) >= interval
    }
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The changes of all records, and a request in return if the other server is behind.
    Exchange,
    /// The changes of all records.
    All,
    /// The changes of this node's record.
    Changes(NodeId),
    /// The values of this node's members.
    Values(NodeId),
}

impl Subject {
    /// Whether both could draw the same page.
    fn overlaps(self, other: Self) -> bool {
        match (self, other) {
            (Self::Values(_), _) | (_, Self::Values(_)) | (Self::Changes(_), Self::Changes(_)) => {
                self == other
            }
            _ => true,
        }
    }
}

/// What an answer contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Nothing about other nodes, so it may answer a barrier.
    Empty,
    /// Changes or heartbeats.
    Records,
    /// Values, which begin with those of this node.
    Values(NodeId),
    /// No values, in answer to a request that begins with those of this node.
    NoValues(NodeId),
}

impl Answer {
    /// Classifies the answer to a comparison of the node `me`.
    pub(super) fn of(me: NodeId, parts: &[RecordPart]) -> Self {
        let is_empty = parts.iter().all(|part| part.changes.is_empty() && part.state.node == me);
        if is_empty { Self::Empty } else { Self::Records }
    }
}

/// A server that has been asked.
#[derive(Debug, Default)]
struct Asked {
    /// The unanswered requests and barriers, oldest first.
    requests: VecDeque<OpenRequest>,
    deferred: OrderedSet<Subject>,
    /// How long the last answer took that was not empty.
    answer_time: Duration,
}

impl Asked {
    fn is_answering(&self, subject: Subject) -> bool {
        self.requests.iter().any(|request| request.covers(subject))
    }

    /// The age of the oldest request that is no barrier.
    fn age(&self, now: Instant) -> Option<Duration> {
        self.requests.iter().find(|it| !it.is_barrier()).map(|it| now.since(it.sent_at))
    }
}

#[derive(Debug)]
struct OpenRequest {
    /// Either all or none of them are about values. They are sorted, and a barrier has none.
    subjects: Vec<Subject>,
    sent_at: Instant,
}

impl OpenRequest {
    const fn is_barrier(&self) -> bool {
        self.subjects.is_empty()
    }

    fn covers(&self, subject: Subject) -> bool {
        self.subjects.first().is_some_and(|first| first.overlaps(subject))
            || self.subjects.binary_search(&subject).is_ok()
    }

    fn fits(&self, answer: Answer) -> bool {
        match answer {
            Answer::Empty => self.is_barrier() || self.covers(Subject::All),
            Answer::Records => self.covers(Subject::All),
            Answer::Values(owner) | Answer::NoValues(owner) => self.covers(Subject::Values(owner)),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn a_prompt_answer_without_values_keeps_the_page_timeout_of_a_slow_server() {
        let server = NodeId::from_u64(2);
        let owner = NodeId::from_u64(3);
        let mut fetches = Fetches::default();
        for (asked, answered, answer) in
            [(0, 4, Answer::Values(owner)), (4, 4, Answer::NoValues(owner))]
        {
            fetches.on_request(Instant::from_secs(asked), server, vec![Subject::Values(owner)]);
            let now = Instant::from_secs(answered);
            assert!(fetches.on_answer(now, server, answer).is_some());
            assert_eq!(fetches.page_timeout(server), Duration::from_secs(12));
        }
    }
}
