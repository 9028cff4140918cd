//! What happened in a run, and the checkers that judge it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use partisan_tokio::{KeyedError, ProcessId, TopicEvent};

use super::plan::Plan;
use crate::ledger::Ledger;

/// How long a publication or a change of presence may take to reach a node.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long an outage may have effects: 10 s each to detect it, to gossip it, and for the leases of
/// the dead nodes to expire.
pub(super) const MAX_RECOVERY: Duration = Duration::from_secs(30);
/// How long a node may exceed `max_sessions`. It cannot refuse a session that the overlay no longer
/// needs, and closing another one requires the peer's agreement.
const MAX_EXCESS: Duration = Duration::from_secs(5);

/// Nodes are given by their numbers, and times count from the start of the run.
pub(super) struct History {
    ledger: Ledger,
    /// See [`Plan::lacks_sessions`].
    lacks_sessions: bool,
    outage_at: Option<Duration>,
    /// When each graceful shutdown or leave has begun.
    shutdowns: Vec<Duration>,
    publications: Vec<Publication>,
    subscriptions: Vec<Subscription>,
    participants: BTreeMap<ProcessId, Participant>,
    /// Since when each node has had too many sessions.
    crowded_since: BTreeMap<usize, Duration>,
}

/// A published message. Its payload is its index in `History::publications`.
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

impl History {
    pub(super) fn new(ledger: Ledger, plan: &Plan) -> Self {
        Self {
            ledger,
            lacks_sessions: plan.lacks_sessions(),
            outage_at: None,
            shutdowns: Vec::new(),
            publications: Vec::new(),
            subscriptions: Vec::new(),
            participants: BTreeMap::new(),
            crowded_since: BTreeMap::new(),
        }
    }

    /// The node begins a graceful shutdown or a leave.
    pub(super) fn on_shutdown(&mut self, node: usize) {
        self.shutdowns.push(self.ledger.now());
        self.on_departure(node);
    }

    fn on_departure(&mut self, node: usize) {
        let now = self.ledger.now();
        for subscription in self.subscriptions.iter_mut().filter(|it| it.node == node) {
            subscription.until.get_or_insert(now);
        }
        for participant in self.participants.values_mut().filter(|it| it.node == node) {
            participant.until.get_or_insert(now);
        }
        self.crowded_since.remove(&node);
    }

    pub(super) fn on_outage(&mut self, nodes: &[usize]) {
        self.ledger.note(format!("the nodes {nodes:?} die"));
        self.outage_at = Some(self.ledger.now());
        nodes.iter().for_each(|node| self.on_departure(*node));
    }

    /// Checks that a call has succeeded, unless it overlaps the outage.
    pub(super) fn on_reply(
        &mut self,
        node: usize,
        key: usize,
        began: Duration,
        reply: &Result<usize, KeyedError>,
    ) {
        let now = self.ledger.now();
        if self.overlaps_outage(began, now) {
            return;
        }
        if reply == &Err(KeyedError::Timeout) && self.is_at_session_limit(began, now) {
            return self.ledger.allow("few sessions: a call times out at a shutdown", 1);
        }
        let guarantee = match self.outage_at {
            Some(_) => "keys: fail over in time",
            None => "keys: no call fails without a fault",
        };
        self.ledger.check_at(began, guarantee, reply.is_ok(), || {
            format!("n{node} to key {key}, in {:.2?}: {reply:?}", now - began)
        });
    }

    /// Returns the message to publish.
    pub(super) fn on_publish(&mut self, node: usize, topic: &str) -> usize {
        self.publications.push(Publication { node, topic: topic.into(), at: self.ledger.now() });
        self.publications.len() - 1
    }

    /// Returns the index of the subscription.
    pub(super) fn on_subscribed(&mut self, node: usize, topic: &str) -> usize {
        self.subscriptions.push(Subscription {
            node,
            topic: topic.into(),
            since: self.ledger.now(),
            until: None,
            received: BTreeSet::new(),
            notified_at: None,
        });
        self.subscriptions.len() - 1
    }

    /// Checks an event of a live subscription: the order of a message, or the cause of a loss.
    pub(super) fn on_topic_event(&mut self, index: usize, event: &TopicEvent<usize>) {
        let now = self.ledger.now();
        let is_excused = self.overlaps_outage(now, now);
        let is_at_session_limit = self.is_at_session_limit(now, now);
        let subscription = &mut self.subscriptions[index];
        if subscription.until.is_some() {
            return;
        }
        let lasts =
            matches!(event, TopicEvent::Message(_) | TopicEvent::Gap | TopicEvent::Missed(_));
        self.ledger.check("topics: a subscription lasts", lasts, || {
            format!("{subscription} gets {event:?}")
        });
        let (guarantee, holds) = match *event {
            TopicEvent::Message(message) => {
                let publisher = self.publications[message].node;
                let mut later = subscription.received.range(message..);
                let is_in_order = later.all(|it| self.publications[*it].node != publisher);
                subscription.received.insert(message);
                ("topics: once and in order", is_in_order)
            }
            TopicEvent::Missed(_) if is_at_session_limit => {
                subscription.notified_at = Some(now);
                return self.ledger.allow("few sessions: `Missed` at a shutdown", 1);
            }
            TopicEvent::Gap | TopicEvent::Missed(_) => {
                subscription.notified_at = Some(now);
                ("topics: `Gap` and `Missed` only during an outage", is_excused)
            }
            _ => return,
        };
        self.ledger.check(guarantee, holds, || format!("{subscription} gets {event:?}"));
    }

    pub(super) fn on_present(&mut self, node: usize, process: ProcessId) {
        self.participants
            .insert(process, Participant { node, since: self.ledger.now(), until: None });
    }

    pub(super) fn check_first_read(&self, node: usize, count: usize) {
        if self.participants.values().any(|it| it.is_established(self.ledger.now())) {
            self.ledger.check("presence: the first read is not empty", count > 0, || {
                format!("n{node} finds nobody present")
            });
        }
    }

    /// Compares the presence that the node of the participant `reader` lists with the truth.
    pub(super) fn check_presence(&self, reader: ProcessId, listed: &BTreeSet<ProcessId>) {
        let now = self.ledger.now();
        let reader = &self.participants[&reader];
        if !reader.is_established(now) || self.overlaps_outage(now, now) {
            return;
        }
        for (process, participant) in &self.participants {
            let has_left = participant.until.is_some_and(|until| until + MAX_DELAY < now);
            let guarantee = match has_left {
                true if participant.until == self.outage_at => "presence: lists no dead node",
                true => "presence: lists no departed node",
                false if participant.is_established(now) => "presence: lists each live node",
                false => continue,
            };
            self.ledger.check(guarantee, listed.contains(process) != has_left, || {
                format!("n{} in the replica of n{}", participant.node, reader.node)
            });
        }
    }

    pub(super) fn check_sessions(&mut self, node: usize, sessions: usize, max_sessions: usize) {
        let now = self.ledger.now();
        let holds = if sessions <= max_sessions {
            self.crowded_since.remove(&node);
            true
        } else {
            now < *self.crowded_since.entry(node).or_insert(now) + MAX_EXCESS
        };
        self.ledger.check("sessions: at most `max_sessions`", holds, || {
            format!("n{node} has {sessions} on demand")
        });
    }

    /// Looks for lost publications, at the end of the run.
    pub(super) fn check_deliveries(&self) {
        let end = self.ledger.now();
        for subscription in &self.subscriptions {
            for (message, Publication { node, topic, at }) in self.publications.iter().enumerate() {
                let deadline = *at + MAX_DELAY;
                let is_owed = *topic == subscription.topic
                    && subscription.since < *at
                    && deadline <= subscription.until.unwrap_or(end);
                let is_received = subscription.received.contains(&message);
                let guarantee = match subscription.notified_at >= Some(*at) {
                    _ if !is_owed => continue,
                    false => "topics: no loss goes unreported",
                    true if self.overlaps_outage(*at, deadline) => continue,
                    true if !is_received && self.is_at_session_limit(*at, deadline) => {
                        self.ledger.allow("few sessions: a reported loss at a shutdown", 1);
                        continue;
                    }
                    true => "topics: nothing is lost outside an outage",
                };
                self.ledger.check_at(*at, guarantee, is_received, || {
                    format!("{subscription} lacks message {message} of n{node}")
                });
            }
        }
    }

    /// Whether the manual's weaker promise applies at some time between `from` and `to`.
    fn is_at_session_limit(&self, from: Duration, to: Duration) -> bool {
        self.lacks_sessions && self.shutdowns.iter().any(|at| *at <= to && from < *at + MAX_DELAY)
    }

    fn overlaps_outage(&self, from: Duration, to: Duration) -> bool {
        self.outage_at.is_some_and(|at| at <= to && from < at + MAX_RECOVERY)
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
