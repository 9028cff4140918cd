//! Rounds: syncing with many servers that are not directly connected, for about three frames each.
//!
//! A *round* is one broadcast with the changes of the sender's interests. Each receiver applies
//! what it lacks, and answers with the state of its link. The answers are
//! [aggregated](super::aggregation) on their way back. A round is only an optimization: a server
//! that it does not reach gets pairwise syncs.
//!
//! A round follows the broadcast tree. If several servers miss it, the next one is flooded, which gets
//! around a relay that hangs. Relayed answers prefer the flood's path to the manager's hop. After the first
//! round they still prefer a learned path, which may lead through that relay.
//!
//! A large round may be queued on a slow link, so it times out only after twice the delay that this
//! node's links have shown, and the flood repeats only its first changes. If an answer shows that the
//! round was lost, another flood has the rest.
//!
//! A flood can overtake a queued round, which then seems lost. So syncs replace it if those links are slow,
//! or if more than one batch waits, because each further batch would queue behind the needless copies.
//!
//! A new server [sends first](super::search), while the others *hold* their syncs. Each answers its
//! first round with an *offer* of its own interests. The next round confirms all offers at once,
//! with a *receipt*.
//!
//! Neighbors replay recent broadcasts to a new node. Rounds are
//! [exempt](crate::interface::Dissemination::ephemeral_key) from that. Otherwise the new server would
//! answer every other server over stale routes, and each answer would be flooded.

use alloc::vec::Vec;
use core::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::dialing::NodeAddress;
use super::interests::Changes;
use super::messages::{Link, Run};
use crate::types::ordered::OrderedSet;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId, ProcessId};
use crate::wire::StableHasher;

/// The minimum number of receivers for a round. Fewer get pairwise syncs.
pub(super) const MIN_ROUND_SIZE: usize = 3;
/// How long a server waits for the answer to a round. The time doubles with each attempt.
const ROUND_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest that a large round may be queued before it times out.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(8);
/// After this many unanswered rounds, a server gets pairwise syncs.
const MAX_ATTEMPTS: u8 = 3;
/// How long a server holds its syncs while it waits for a new server's first round, or for its
/// receipt.
pub(super) const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a receipt is delayed, so that it covers more offers.
const RECEIPT_DELAY: Duration = Duration::from_millis(150);
/// The maximum number of dead servers that are remembered.
const MAX_DEAD: usize = 1 << 14;

/// A broadcast to all servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Round {
    pub(super) from: ProcessId,
    /// The number of the round, which starts at one.
    pub(super) number: u64,
    /// The sender's epoch, for receivers that have no link to it yet.
    pub(super) link: u64,
    pub(super) receipt: Option<Receipt>,
    /// The sender's new interests. A round without them needs no answer.
    pub(super) changes: Option<Changes>,
    /// The sender's address, which accompanies its first changes.
    pub(super) address: Option<NodeAddress>,
    /// If not empty, only these nodes answer, and their answers are not aggregated.
    pub(super) only: Vec<NodeId>,
}

/// Confirms the interests that servers have offered in their answers.
///
/// A server that the sender does not know cannot be listed as an exception, so it wrongly accepts
/// the receipt. That causes no silent loss: the sender later meets it with a higher epoch, which
/// resets the link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The sender has the answers to this round, or to a later one.
    pub(super) round: u64,
    /// The nodes whose answers are missing, or are confirmed by a sync.
    pub(super) except: Vec<NodeId>,
    /// Always false. It stays because it takes a byte on the wire.
    pub(super) has_published: bool,
}

impl Receipt {
    /// The version of a node's interests that this confirms, given its [`RoundState::offered`].
    pub(super) fn confirms(&self, node: NodeId, offered: Option<(u64, u64)>) -> Option<u64> {
        let (round, version) = offered?;
        (round <= self.round && !self.except.contains(&node)).then_some(version)
    }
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
    pub(super) address: Option<NodeAddress>,
}

/// A hash that identifies one link in a broadcast goodbye.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LinkDigest(#[serde(with = "postcard::fixint::le")] u32);

impl LinkDigest {
    /// Hashes the link to the server `to`. `epochs` holds the sender's epoch, then that of `to`.
    pub(super) fn of(to: ProcessId, epochs: (u64, u64)) -> Self {
        let mut hasher = StableHasher::default();
        [Run::of(to).0, epochs.0, epochs.1].into_iter().for_each(|part| hasher.write_u64(part));
        let hash = hasher.finish();
        Self((hash ^ hash >> 32) as u32)
    }
}

/// The rounds of this server.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The number of the latest round.
    pub(super) last: u64,
    /// The number of the latest round that all servers had to answer.
    pub(super) last_for_all: u64,
    /// The time of the last offer, while offers await a receipt.
    pub(super) pending_receipt: Option<Instant>,
    /// The last round with a receipt, without its changes.
    pub(super) last_receipt: Option<Round>,
    /// Whether servers were added since the holds were last reviewed.
    pub(super) has_newcomers: bool,
    /// The latest round with changes, if they are large.
    pub(super) large: Option<LargeRound>,
    /// How long a large round takes to arrive and be answered, by the latest evidence.
    delay: Duration,
    /// The servers that this one has declared dead.
    dead: OrderedSet<ProcessId>,
}

/// A round that takes long on a slow link.
#[derive(Clone, Copy, Debug)]
pub(super) struct LargeRound {
    pub(super) number: u64,
    /// The version of its last change.
    pub(super) last: u64,
    pub(super) sent_at: Instant,
}

impl Rounds {
    /// Whether the latest round is large and may still be queued, so that it must not time out.
    ///
    /// The neighbors get the same changes in syncs. `confirmed` is the highest version that any of
    /// them has confirmed. While all of them lack the changes, this node's own links are slow.
    pub(super) fn poll_queued(&mut self, now: Instant, confirmed: Option<u64>) -> bool {
        let Some(round) = self.large else { return false };
        let age = now.since(round.sent_at).min(MAX_QUEUE_TIME);
        if confirmed.is_some_and(|confirmed| confirmed < round.last) {
            // A neighbor's link carries both, so the round may need more than twice as long.
            self.delay = self.delay.max(age * 3 / 2);
        }
        age < (2 * self.delay).min(MAX_QUEUE_TIME)
    }

    /// Whether the links are so slow that they, and not the round trip, determine a large round's timeout.
    pub(super) fn has_slow_links(&self, rtt: Rtt) -> bool {
        2 * self.delay > rtt.scale(ROUND_TIMEOUT)
    }

    pub(super) fn on_answered(&mut self, now: Instant, number: u64) {
        if let Some(round) = self.large.filter(|round| round.number == number) {
            self.delay = now.since(round.sent_at).min(MAX_QUEUE_TIME);
        }
    }

    /// Forgets the delay, because a session has begun or ended.
    pub(super) const fn on_route_changed(&mut self) {
        self.large = None;
        self.delay = Duration::ZERO;
    }

    pub(super) fn is_receipt_due(&self, now: Instant, rtt: Rtt) -> bool {
        self.pending_receipt.is_some_and(|since| now.since(since) >= rtt.scale(RECEIPT_DELAY))
    }

    /// Remembers a dead server. At [`MAX_DEAD`], all earlier ones are forgotten.
    pub(super) fn on_declared_dead(&mut self, server: ProcessId) {
        if self.dead.len() >= MAX_DEAD {
            self.dead.clear();
        }
        self.dead.insert(server);
    }

    pub(super) fn is_declared_dead(&self, server: ProcessId) -> bool {
        self.dead.contains(&server)
    }

    /// Returns until when to hold the syncs to a server that was just added. A server that was
    /// declared dead may not know that and would never send first, so it is not held.
    pub(super) fn on_peer_added(&mut self, now: Instant, rtt: Rtt, server: ProcessId) -> Instant {
        self.has_newcomers = true;
        if self.dead.remove(&server) { now } else { now + rtt.scale(HOLD_TIMEOUT) }
    }
}

/// The part of a link's state that concerns rounds.
#[derive(Debug, Default)]
pub(super) struct RoundState {
    /// Until when this server waits for the peer to send first.
    pub(super) held_until: Option<Instant>,
    /// When the peer's answer to a round times out.
    asked_until: Option<Instant>,
    /// How many rounds have asked the peer since it was last heard.
    attempts: u8,
    /// The latest local round that the peer has answered.
    pub(super) answered: u64,
    /// The number of the peer's latest round, and when it arrived.
    pub(super) heard: (u64, Instant),
    /// The peer's first round that this server answered with an offer, and the lowest version at which
    /// an offer has ended since. A receipt does not say which offer has arrived.
    pub(super) offered: Option<(u64, u64)>,
}

impl RoundState {
    /// The state after a reset of the link. It keeps the pending round, whose answer may still be
    /// in flight.
    pub(super) fn after_reset(&self) -> Self {
        Self { asked_until: self.asked_until, attempts: self.attempts, ..Self::default() }
    }

    /// Starts the timeout for the peer's answer to a round, which doubles with each attempt.
    pub(super) fn on_asked(&mut self, now: Instant, rtt: Rtt) {
        self.asked_until = Some(now + rtt.scale(ROUND_TIMEOUT * (1 << self.attempts)));
        self.attempts += 1;
    }

    /// Resets the attempts. The round stays pending, because the peer's message may not be its
    /// answer.
    pub(super) const fn on_heard(&mut self) {
        self.attempts = 0;
    }

    pub(super) const fn end_wait(&mut self) {
        self.asked_until = None;
    }

    /// Ends the wait, and counts the peer as having missed one round.
    pub(super) const fn on_lost(&mut self) {
        self.asked_until = None;
        self.attempts = 1;
    }

    /// Whether the peer has missed a round, and has yet to answer a later one.
    pub(super) const fn is_asked_again(&self) -> bool {
        self.is_asked() && self.attempts > 1
    }

    pub(super) fn end_wait_if_due(&mut self, now: Instant) {
        self.asked_until.take_if(|until| *until <= now);
    }

    pub(super) const fn is_asked(&self) -> bool {
        self.asked_until.is_some()
    }

    /// Whether the peer's answer to this round is useful. Even an unrequested answer is, because it
    /// keeps the peer out of the receipt's exceptions.
    pub(super) const fn expects_answer(&self, round: u64) -> bool {
        self.is_asked() || self.attempts > 0 || (0 < self.answered && self.answered < round)
    }

    /// Whether the next round waits for this peer's answer. It does not once the peer has missed a
    /// round.
    pub(super) const fn delays_next(&self) -> bool {
        self.is_asked() && self.attempts <= 1
    }

    pub(super) const fn attempts(&self) -> u8 {
        self.attempts
    }

    pub(super) const fn can_be_asked(&self) -> bool {
        self.attempts < MAX_ATTEMPTS
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use alloc::vec;

    use super::super::interests::Interests;
    use super::super::messages::{Details, ServerMessage};
    use super::super::{TopicName, WhenFull};
    use super::*;
    use crate::processes::testing::assert_golden;
    use crate::types::{Incarnation, Serial};

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    /// Sends a large round with the changes up to version 9.
    fn send_large(rounds: &mut Rounds, millis: u64) {
        rounds.last += 1;
        rounds.large = Some(LargeRound { number: rounds.last, last: 9, sent_at: at(millis) });
    }

    #[test]
    fn a_large_round_waits_three_times_as_long_as_the_neighbors_need_for_its_changes() {
        let mut rounds = Rounds::default();
        send_large(&mut rounds, 0);
        assert!(rounds.poll_queued(at(1_000), Some(8)));
        assert_eq!([2_999, 3_000].map(|it| rounds.poll_queued(at(it), Some(9))), [true, false]);
        assert_eq!([7_999, 8_000].map(|it| rounds.poll_queued(at(it), Some(8))), [true, false]);
    }

    #[test]
    fn a_late_answer_lengthens_the_next_wait_and_a_prompt_one_or_a_new_session_ends_that() {
        for reset in [|it: &mut Rounds| it.on_answered(at(5_010), 2), Rounds::on_route_changed] {
            let mut rounds = Rounds::default();
            send_large(&mut rounds, 0);
            assert!(!rounds.poll_queued(at(300), Some(9)));
            rounds.on_answered(at(2_000), 1);

            send_large(&mut rounds, 5_000);
            assert!(rounds.poll_queued(at(5_300), Some(9)));
            reset(&mut rounds);
            assert!(!rounds.poll_queued(at(5_300), Some(9)));
        }
    }

    #[test]
    fn links_are_slow_if_the_neighbors_lack_a_large_round_for_a_third_of_its_timeout() {
        let mut rounds = Rounds::default();
        send_large(&mut rounds, 0);
        let is_slow = [100, 101].map(|millis| {
            rounds.poll_queued(at(millis), Some(8));
            rounds.has_slow_links(Rtt::default())
        });
        assert_eq!(is_slow, [false, true]);
    }

    /// Nodes of different releases exchange these.
    #[test]
    fn rounds_and_their_replies_keep_their_encoding() {
        let node = NodeId::from_u64(2);
        let topic = TopicName::new("t").unwrap();
        let from = ProcessId { node, birth: Incarnation(1), serial: Serial(3) };
        let mut interests = Interests::default();
        let first = interests.add(topic.clone(), Serial(8));
        interests.remove(first);
        interests.add(topic.clone(), Serial(9));
        interests.set_policy(topic, WhenFull::Wait);
        let spec = crate::connections::tests::net::spec(0, &crate::Config::default());
        let address = NodeAddress { incarnation: Incarnation(7), spec: Arc::new(spec) };
        let link = Link { from, epoch: 4, peer_epoch: 5, known: Some(6), has_published: true };
        let round = Round {
            from,
            number: 2,
            link: 4,
            receipt: Some(Receipt { round: 1, except: vec![node], has_published: true }),
            changes: Some(interests.changes(0)),
            address: None,
            only: vec![node],
        };
        let offer = Some(Offer { changes: interests.changes(3), digest: 301, address: None });
        let report =
            Report { to: from, round: 2, answers: vec![Answer { link, digest: 300, offer }] };
        let links = vec![LinkDigest::of(from, (4, 5))];
        let batch = interests.batch(4).unwrap().0;

        let payloads = [
            ("round", ServerMessage::Round(round).write()),
            ("report", ServerMessage::Report(report).write()),
            ("farewell", ServerMessage::GoodbyeToAll { from, has_published: true, links }.write()),
            ("place", ServerMessage::SyncAt(link, batch, Details::default(), address).write()),
        ];
        assert_golden(GOLDEN, &payloads);

        let to_search = ServerMessage::Report(Report { to: from, round: 1, answers: Vec::new() });
        assert!(crate::interface::declaration::is_flood_answer(&to_search.write()));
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
