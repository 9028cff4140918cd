//! How a server talks to many servers that are not connected, for about three frames each.
//!
//! A *round* is one broadcast with the changes of the sender's interests. Each server takes what it
//! lacks, and answers with the state of its link. The answers [travel together](super::gathering). A
//! round only stands in for messages on the links: a server that it does not reach gets those.
//!
//! A new server [speaks first](super::search), and the others wait for that. They answer its first round
//! with their own interests, and its next round confirms them all at once.
//!
//! A new node gets the broadcasts of the last minutes from its neighbors. Rounds are
//! [fleeting](crate::interface::Spread::fleeting_key), so its server does not see those. It would answer
//! every other server, and the paths of old broadcasts break, so each answer would be flooded.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::dialing::Place;
use super::interests::Changes;
use super::news::{Link, Run};
use crate::types::{Duration, Instant, NodeId, ProcessId};
use crate::wire::StableHasher;

/// Fewer servers than this get a message each.
pub(super) const ROUND_MIN: usize = 3;
/// How long a server waits for the answer to a round. The time doubles with each attempt.
const PATIENCE: Duration = Duration::from_millis(300);
/// A server that leaves this many rounds unanswered gets messages of its own.
const ATTEMPTS_MAX: u8 = 3;
/// How long a server waits for a new one to speak first, and to confirm what it was offered.
pub(super) const HOLD: Duration = Duration::from_secs(1);
/// A receipt waits this long for further offers.
const RECEIPT_DELAY: Duration = Duration::from_millis(150);
/// The most servers that are remembered after they were given up.
const MAX_GIVEN_UP: usize = 1 << 14;

/// A broadcast to all servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Round {
    pub(super) from: ProcessId,
    /// Counts from one.
    pub(super) number: u64,
    /// The sender's number for the link, if the receiver knows none.
    pub(super) link: u64,
    pub(super) receipt: Option<Receipt>,
    /// Without them the round needs no answer.
    pub(super) changes: Option<Changes>,
    /// Goes with the first changes.
    pub(super) place: Option<Place>,
    /// If there are any, only these nodes answer, and each by a message of its own.
    pub(super) only: Vec<NodeId>,
}

/// Confirms the interests that servers have offered in their answers.
///
/// A server that the sender does not know takes it as well. That loses nothing untold: the sender meets
/// it later with a greater number, so both begin anew.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The sender has the answers to this round, or to a later one.
    pub(super) round: u64,
    /// It lacks those of these nodes.
    pub(super) except: Vec<NodeId>,
    /// Whether its node had published when it took the last offer.
    pub(super) has_published: bool,
}

/// Answers to a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) to: ProcessId,
    pub(super) round: u64,
    pub(super) answers: Vec<Answer>,
}

/// The answer of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) link: Link,
    /// A hash of the receiver's interests, as the sender knows them.
    #[serde(with = "postcard::fixint::le")]
    pub(super) digest: u64,
    pub(super) offer: Option<Offer>,
}

/// The first interests of a server, for another one that has confirmed none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) changes: Changes,
    /// A hash of all its interests.
    #[serde(with = "postcard::fixint::le")]
    pub(super) digest: u64,
    pub(super) place: Option<Place>,
}

/// Stands for one link in the goodbye to many servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LinkDigest(#[serde(with = "postcard::fixint::le")] u32);

impl LinkDigest {
    /// The link to a server. Its own number comes second.
    pub(super) fn of(to: ProcessId, numbers: (u64, u64)) -> Self {
        let mut hasher = StableHasher::default();
        [Run::of(to).0, numbers.0, numbers.1].into_iter().for_each(|part| hasher.write_u64(part));
        let hash = hasher.finish();
        Self((hash ^ hash >> 32) as u32)
    }
}

/// The rounds of this server.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The number of the last one, and that of the last one which all had to answer.
    pub(super) last: u64,
    pub(super) last_for_all: u64,
    /// If offers wait for a receipt: when this server took the last, and whether its node had published.
    pub(super) owed: Option<(Instant, bool)>,
    /// Whether servers were met since the last look at those that are held.
    pub(super) has_newcomers: bool,
    given_up: BTreeSet<ProcessId>,
}

impl Rounds {
    pub(super) fn is_receipt_due(&self, now: Instant) -> bool {
        self.owed.is_some_and(|(since, _)| now.since(since) >= RECEIPT_DELAY)
    }

    pub(super) fn on_given_up(&mut self, server: ProcessId) {
        if self.given_up.len() >= MAX_GIVEN_UP {
            self.given_up.clear();
        }
        self.given_up.insert(server);
    }

    pub(super) fn has_given_up(&self, server: ProcessId) -> bool {
        self.given_up.contains(&server)
    }

    /// Returns until when a server that was just met may speak first. One that was given up may not know
    /// of that.
    pub(super) fn on_met(&mut self, now: Instant, server: ProcessId) -> Instant {
        self.has_newcomers = true;
        if self.given_up.remove(&server) { now } else { now + HOLD }
    }
}

/// What rounds add to the link with one server.
#[derive(Debug, Default)]
pub(super) struct Attendance {
    /// Until this time the other server is expected to speak next.
    pub(super) held_until: Option<Instant>,
    /// Until this time its answer to a round is expected.
    asked_until: Option<Instant>,
    /// The rounds that have asked it since it was last heard.
    attempts: u8,
    /// The last round of this server that it has answered.
    pub(super) answered: u64,
    /// Its own last round, and when that came.
    pub(super) heard: (u64, Instant),
    /// Its first round that was answered with an offer, and the last change in that offer.
    pub(super) offered: Option<(u64, u64)>,
}

impl Attendance {
    /// The link begins anew, and the answer to a round may still come.
    pub(super) fn renewed(&self) -> Self {
        Self { asked_until: self.asked_until, attempts: self.attempts, ..Self::default() }
    }

    pub(super) fn on_asked(&mut self, now: Instant) {
        self.asked_until = Some(now + PATIENCE * (1 << self.attempts));
        self.attempts += 1;
    }

    /// The other server has sent a message, which may leave a question of the last round open.
    pub(super) const fn on_heard(&mut self) {
        self.attempts = 0;
    }

    pub(super) const fn end_question(&mut self) {
        self.asked_until = None;
    }

    pub(super) fn end_question_if_due(&mut self, now: Instant) {
        self.asked_until.take_if(|until| *until <= now);
    }

    pub(super) const fn is_asked(&self) -> bool {
        self.asked_until.is_some()
    }

    /// Whether its answer to a round is of use. One that was not asked for still keeps it out of the
    /// exceptions of the receipt.
    pub(super) const fn expects_answer(&self, round: u64) -> bool {
        self.is_asked() || self.attempts > 0 || (0 < self.answered && self.answered < round)
    }

    /// Whether the next round waits for its answer. It waits for no server that has missed one.
    pub(super) const fn delays_next(&self) -> bool {
        self.is_asked() && self.attempts <= 1
    }

    pub(super) const fn attempts(&self) -> u8 {
        self.attempts
    }

    pub(super) const fn can_be_asked(&self) -> bool {
        self.attempts < ATTEMPTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use alloc::vec;

    use super::super::interests::Interests;
    use super::super::news::{Details, ServerNews};
    use super::super::{TopicName, WhenFull};
    use super::*;
    use crate::processes::testing::assert_golden;
    use crate::types::{Incarnation, Serial};

    /// Nodes of different releases exchange these.
    #[test]
    fn rounds_and_their_answers_never_change() {
        let (node, topic) = (NodeId::from_u64(2), TopicName::new("t").unwrap());
        let from = ProcessId { node, birth: Incarnation(1), serial: Serial(3) };
        let mut interests = Interests::default();
        let first = interests.add(topic.clone(), Serial(8));
        interests.remove(first);
        interests.add(topic.clone(), Serial(9));
        interests.choose(topic, WhenFull::Wait);
        let spec = crate::connections::tests::net::spec(0, &crate::Config::default());
        let place = Place { incarnation: Incarnation(7), spec: Arc::new(spec) };
        let link = Link { from, number: 4, peer_number: 5, known: Some(6), has_published: true };
        let round = Round {
            from,
            number: 2,
            link: 4,
            receipt: Some(Receipt { round: 1, except: vec![node], has_published: true }),
            changes: Some(interests.changes(0)),
            place: None,
            only: vec![node],
        };
        let offer = Some(Offer { changes: interests.changes(3), digest: 301, place: None });
        let report =
            Report { to: from, round: 2, answers: vec![Answer { link, digest: 300, offer }] };
        let links = vec![LinkDigest::of(from, (4, 5))];
        let batch = interests.batch(4).unwrap().0;
        let payloads = [
            ("round", ServerNews::Round(round).write()),
            ("report", ServerNews::Report(report).write()),
            ("farewell", ServerNews::Farewell { from, has_published: true, links }.write()),
            ("place", ServerNews::SyncAt(link, batch, Details::default(), place).write()),
        ];
        assert_golden(GOLDEN, &payloads);
    }

    const GOLDEN: &str = "\
        round [ff746e019dc4e7b1080201030204010101020101000400030201740203017400090401740\
        101000102]\n\
        report [ff746e019dc4e7b109020103020102010304050106012c01000000000000010304000104\
        017401012d0100000000000000]\n\
        farewell [ff746e019dc4e7b10a020103010196ef93f2]\n\
        place [ff746e019dc4e7b10b02010304050106010404000000000000000000000007076e6f64653\
        040680100007f000001a846020764656661756c74010a6d656d626572736869700100]\n";
}
