//! What happened in a run, and the checkers that judge it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use partisan_tokio::{KeyedError, ProcessId, TopicEvent};
use tokio::time::Instant;

/// How long a publication or a change of presence may take to reach a node.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long an outage may have effects: 10 s each to detect it, to spread the news, and for the
/// leases of the dead nodes to expire.
pub(super) const MAX_RECOVERY: Duration = Duration::from_secs(30);
/// How long a node may exceed `max_sessions`. It cannot refuse a session that the overlay has
/// dropped, and ending another one takes the peer's agreement.
const MAX_EXCESS: Duration = Duration::from_secs(5);

/// Nodes are given by their numbers, and times count from the start of the run.
pub(super) struct Ledger {
    began: Instant,
    events: Vec<(Duration, String)>,
    outage_at: Option<Duration>,
    calls: usize,
    publications: Vec<Publication>,
    subscriptions: Vec<Subscription>,
    participants: BTreeMap<ProcessId, Participant>,
    /// Since when each node has had too many sessions.
    crowded_since: BTreeMap<usize, Duration>,
    /// The times and details of the violations of each kind.
    violations: BTreeMap<&'static str, Vec<(Duration, String)>>,
}

/// Its index in the ledger is the message.
struct Publication {
    node: usize,
    topic: String,
    at: Duration,
}

struct Subscription {
    node: usize,
    topic: String,
    since: Duration,
    until: Option<Duration>,
    received: BTreeSet<usize>,
    /// The time of the last `Gap` or `Missed`.
    notified_at: Option<Duration>,
}

/// A member of the presence group.
struct Participant {
    node: usize,
    since: Duration,
    until: Option<Duration>,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            events: Vec::new(),
            outage_at: None,
            calls: 0,
            publications: Vec::new(),
            subscriptions: Vec::new(),
            participants: BTreeMap::new(),
            crowded_since: BTreeMap::new(),
            violations: BTreeMap::new(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn has_violations(&self) -> bool {
        !self.violations.is_empty()
    }

    /// Records an event as the context of the violations that follow it.
    pub(super) fn note(&mut self, event: impl Into<String>) {
        self.events.push((self.now(), event.into()));
    }

    pub(super) fn report(&mut self, kind: &'static str, detail: String) {
        self.report_at(self.now(), kind, detail);
    }

    /// The node begins to shut down, or dies.
    pub(super) fn on_departure(&mut self, node: usize) {
        let now = self.now();
        for subscription in self.subscriptions.iter_mut().filter(|it| it.node == node) {
            subscription.until.get_or_insert(now);
        }
        for participant in self.participants.values_mut().filter(|it| it.node == node) {
            participant.until.get_or_insert(now);
        }
        self.crowded_since.remove(&node);
    }

    pub(super) fn on_outage(&mut self, nodes: &[usize]) {
        self.note(format!("the nodes {nodes:?} die"));
        self.outage_at = Some(self.now());
        nodes.iter().for_each(|node| self.on_departure(*node));
    }

    pub(super) fn on_reply(
        &mut self,
        node: usize,
        key: usize,
        began: Duration,
        reply: &Result<usize, KeyedError>,
    ) {
        self.calls += 1;
        let Err(error) = reply else { return };
        if !self.overlaps_outage(began, self.now()) {
            let kind = if self.outage_at.is_some() { "late failover" } else { "failed call" };
            let took = self.now() - began;
            self.report_at(began, kind, format!("n{node} to key {key}, in {took:.2?}: {error:?}"));
        }
    }

    /// Returns the message to publish.
    pub(super) fn on_publish(&mut self, node: usize, topic: &str) -> usize {
        self.publications.push(Publication { node, topic: topic.into(), at: self.now() });
        self.publications.len() - 1
    }

    /// Returns the index of the subscription.
    pub(super) fn on_subscribed(&mut self, node: usize, topic: &str) -> usize {
        self.subscriptions.push(Subscription {
            node,
            topic: topic.into(),
            since: self.now(),
            until: None,
            received: BTreeSet::new(),
            notified_at: None,
        });
        self.subscriptions.len() - 1
    }

    pub(super) fn on_topic_event(&mut self, index: usize, event: &TopicEvent<usize>) {
        let now = self.now();
        let is_excused = self.overlaps_outage(now, now);
        let subscription = &mut self.subscriptions[index];
        if subscription.until.is_some() {
            return;
        }
        if matches!(event, TopicEvent::Gap | TopicEvent::Missed(_)) {
            subscription.notified_at = Some(now);
        }
        let kind = match *event {
            TopicEvent::Message(message) => {
                let publisher = self.publications[message].node;
                let mut later = subscription.received.range(message..);
                let is_in_order = later.all(|it| self.publications[*it].node != publisher);
                subscription.received.insert(message);
                if is_in_order {
                    return;
                }
                "duplicate or reordering"
            }
            TopicEvent::Gap | TopicEvent::Missed(_) if is_excused => return,
            TopicEvent::Gap | TopicEvent::Missed(_) if self.outage_at.is_some() => "late notice",
            TopicEvent::Gap => "needless gap",
            TopicEvent::Missed(_) => "missed without a fault",
            _ => "broken subscription",
        };
        let detail = format!("{subscription} gets {event:?}");
        self.report(kind, detail);
    }

    pub(super) fn on_present(&mut self, node: usize, process: ProcessId) {
        self.participants.insert(process, Participant { node, since: self.now(), until: None });
    }

    pub(super) fn check_first_read(&mut self, node: usize, count: usize) {
        if count == 0 && self.participants.values().any(|it| it.is_established(self.now())) {
            self.report("empty first read", format!("n{node} finds nobody present"));
        }
    }

    /// Compares the presence that the node of the participant `reader` lists with the truth.
    pub(super) fn check_presence(&mut self, reader: ProcessId, listed: &BTreeSet<ProcessId>) {
        let now = self.now();
        let reader = &self.participants[&reader];
        if !reader.is_established(now) || self.overlaps_outage(now, now) {
            return;
        }
        for (process, participant) in &self.participants {
            let has_left = participant.until.is_some_and(|until| until + MAX_DELAY < now);
            let kind = match listed.contains(process) {
                true if has_left && participant.until == self.outage_at => "dead node present",
                true if has_left => "departed node present",
                false if participant.is_established(now) => "live node absent",
                _ => continue,
            };
            let detail = format!("n{} in the replica of n{}", participant.node, reader.node);
            self.violations.entry(kind).or_default().push((now, detail));
        }
    }

    pub(super) fn check_sessions(&mut self, node: usize, sessions: usize, max_sessions: usize) {
        let now = self.now();
        if sessions <= max_sessions {
            self.crowded_since.remove(&node);
        } else if *self.crowded_since.entry(node).or_insert(now) + MAX_EXCESS <= now {
            self.report("too many sessions", format!("n{node} has {sessions} on demand"));
        }
    }

    /// Looks for lost publications, at the end of the run.
    pub(super) fn check_deliveries(&mut self) {
        let end = self.now();
        for subscription in &self.subscriptions {
            for (message, Publication { node, topic, at }) in self.publications.iter().enumerate() {
                let deadline = *at + MAX_DELAY;
                let is_owed = *topic == subscription.topic
                    && subscription.since < *at
                    && deadline <= subscription.until.unwrap_or(end);
                if !is_owed || subscription.received.contains(&message) {
                    continue;
                }
                let kind = match subscription.notified_at >= Some(*at) {
                    false => "unreported loss",
                    true if self.overlaps_outage(*at, deadline) => continue,
                    true => "loss",
                };
                let detail = format!("{subscription} lacks message {message} of n{node}");
                self.violations.entry(kind).or_default().push((*at, detail));
            }
        }
    }

    fn overlaps_outage(&self, from: Duration, to: Duration) -> bool {
        self.outage_at.is_some_and(|at| at <= to && from < at + MAX_RECOVERY)
    }

    fn report_at(&mut self, at: Duration, kind: &'static str, detail: String) {
        self.violations.entry(kind).or_default().push((at, detail));
    }
}

/// Prints the totals, and for each kind of violation the first one after each event.
impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let deliveries: usize = self.subscriptions.iter().map(|it| it.received.len()).sum();
        writeln!(f, "  {:.0?}, {} calls, {deliveries} deliveries", self.now(), self.calls)?;
        let event_before = |at| self.events.iter().rfind(|(began, _)| *began <= at).unwrap();
        for (kind, violations) in &self.violations {
            writeln!(f, "  {kind}: {}", violations.len())?;
            let mut violations = violations.clone();
            violations.sort();
            for series in violations.chunk_by(|a, b| event_before(a.0) == event_before(b.0)) {
                let count = series.len();
                let (first, detail) = &series[0];
                let (last, _) = series[count - 1];
                let (began, event) = event_before(*first);
                write!(f, "    {count} after \"{event}\" ({began:.3?}), until {last:.1?}; ")?;
                writeln!(f, "first at {first:.3?}: {detail}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} (on \"{}\" since {:.3?})", self.node, self.topic, self.since)
    }
}

impl Participant {
    /// Whether it is alive, and all nodes have had the time to learn of it.
    fn is_established(&self, now: Duration) -> bool {
        self.until.is_none() && self.since + MAX_DELAY < now
    }
}
