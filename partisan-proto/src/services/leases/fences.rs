//! Gets fencing numbers from the voters, and answers as a voter.
//!
//! A number takes two questions, which many holders share. The first reads the highest number of a
//! majority. The second raises a majority to the next number. Any two majorities share a voter, so a
//! later holder reads at least that number. A voter confirms only for a process that has its vote, so a
//! holder whose clock has stood still cannot get a number above that of its successor.
//!
//! A *carry* is the same two questions for no holder. It brings the highest number to new voters. After a
//! request has failed, it also finds out when the voters confirm numbers again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backoff::Backoff;
use super::highest::{Highest, Memory};
use super::peers::{Peers, send};
use super::quorum::is_majority;
use super::rounds::Rounds;
use super::{LeaseOptions, MAX_FENCE, MAX_LEASES};
use crate::processes::behaviour::Caller;
use crate::processes::{ActorContext, Mail, VoterRoute};
use crate::types::{
    Duration, Instant, NodeId, ProcessId, ProcessName, read_whole, write_behind, write_whole,
};
use crate::wire::LeaseMessage;

/// The first byte of a [`Question`]. No question about votes begins with it.
const QUESTION: u8 = 4;
/// The first bytes of a [`FenceRequest`] and of its reply.
const MARK: &[u8] = b"\xFFfence";
/// Rounds about fencing numbers count from here, and rounds about votes stay below.
const FIRST_ROUND: u64 = 1 << 63;
/// The most holders in one question. With the longest names they fit into one message.
const MAX_HOLDERS: usize = 96;
/// The shortest pause between two tries.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// Asks the lease server of a node for a fencing number. It is a plain message, and so is its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceRequest {
    /// The name of the lease.
    pub name: ProcessName,
    /// The process of that node that holds the lease.
    pub holder: ProcessId,
    /// The process that gets the reply.
    pub reply_to: ProcessId,
}

/// A request for a fencing number, by a message or by a call.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) name: ProcessName,
    pub(super) holder: ProcessId,
    pub(super) by: Asker,
}

#[derive(Debug)]
pub(super) enum Asker {
    Message(ProcessId),
    Call(Caller<Option<u64>>),
}

/// What a lease server asks a voter. The encoding is a part of the wire format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// This lease server lacks its highest number.
    Recall(ProcessId),
    /// Raise your highest number to this one, for these holders. Zero only reads it.
    Raise(u64, Vec<(ProcessName, ProcessId)>),
}

/// What a voter answers. The encoding is a part of the wire format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The node is no voter, or cannot confirm the number yet.
    Unavailable,
    Recalled(Memory),
    /// The highest number, and for each holder whether it has the vote.
    Raised(u64, Vec<bool>),
}

/// The fencing numbers of one lease server.
#[derive(Debug, Default)]
pub(super) struct Fences {
    pub(super) highest: Highest,
    last_round: u64,
    /// When this voter next asks for its highest number, if it lacks it.
    next_recall: Backoff,
    recall: Option<Round>,
    /// Since when a carry is needed.
    carry_since: Option<Instant>,
    next_carry: Backoff,
    carry: Option<Ballot>,
    waiting: VecDeque<Want>,
    paused_until: Instant,
    ballot: Option<Ballot>,
    /// The requests that have ended, each with its number if it got one.
    pub(super) results: Vec<(Asked, Option<u64>)>,
    /// The leases whose requests are tried again. A renewal gets the votes that their holders lack.
    pub(super) to_renew: Vec<ProcessName>,
}

#[derive(Debug)]
struct Want {
    request: Asked,
    since: Instant,
}

/// One question to all voters.
#[derive(Debug)]
struct Round {
    number: u64,
    until: Instant,
    awaited: Vec<NodeId>,
    answers: Vec<(NodeId, Answer)>,
}

/// A round that reads or raises the highest number for some holders, or for none in a carry.
#[derive(Debug)]
struct Ballot {
    round: Round,
    /// Zero while the ballot reads.
    fence: u64,
    wants: Vec<Want>,
}

impl FenceRequest {
    /// Returns the payload of the message.
    #[must_use]
    pub fn write(&self) -> Bytes {
        write_behind(MARK, self).unwrap_or_default()
    }

    /// Reads a message as the reply. The inner `None` says that the process does not hold the lease, or
    /// that too few voters confirm a number.
    #[must_use]
    pub fn read_reply(payload: &[u8]) -> Option<Option<u64>> {
        read_whole(payload.strip_prefix(MARK)?).ok()
    }
}

impl Asked {
    /// Reads a message as a [`FenceRequest`].
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let FenceRequest { name, holder, reply_to } =
            read_whole(payload.strip_prefix(MARK)?).ok()?;
        Some(Self { name, holder, by: Asker::Message(reply_to) })
    }

    pub(super) fn reply(&self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        match self.by {
            Asker::Message(to) => {
                cx.send(&to.into(), write_behind(MARK, &fence).unwrap_or_default())
            }
            Asker::Call(caller) => caller.reply(cx, &fence),
        }
    }
}

impl Fences {
    pub(super) fn start(&mut self, cx: &mut ActorContext<'_>, options: &LeaseOptions) {
        self.last_round = FIRST_ROUND | cx.now().as_nanos();
        self.highest.start(cx.now(), cx.me());
        if options.is_voter(cx.me().node) && !self.highest.raise(cx, 0) {
            // By then all rounds have ended in which this voter confirmed a number before its restart.
            self.next_recall.begin(cx.now() + options.start_wait() / 2);
        }
        if options.previous.is_some() {
            self.carry(cx.now(), cx.now());
        }
    }

    /// Begins a carry, which has been needed since `since`. One that is under way may have read too early.
    pub(super) fn carry(&mut self, now: Instant, since: Instant) {
        self.carry_since.get_or_insert(since);
        self.carry = None;
        self.next_carry.begin(now);
    }

    /// From when on the carry that is needed has taken too long.
    pub(super) fn overdue_at(&self, options: &LeaseOptions) -> Option<Instant> {
        Some(self.carry_since? + options.shortest() / 2)
    }

    pub(super) fn request(&mut self, now: Instant, request: Asked) {
        match self.waiting.len() < MAX_LEASES {
            true => self.waiting.push_back(Want { request, since: now }),
            false => self.results.push((request, None)),
        }
    }

    /// Handles the mail that concerns fencing numbers, and leaves the rest.
    pub(super) fn on_mail(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds, mail: &mut Mail) {
        for (from, message) in mail.messages.extract_if(.., |(_, it)| it.round >= FIRST_ROUND) {
            let LeaseMessage { round, is_answer, content } = message;
            if is_answer {
                let answer = read_whole(&content).unwrap_or(Answer::Unavailable);
                if let Some(round) = self.rounds().find(|open| open.number == round) {
                    round.on_answer(from, answer);
                }
                continue;
            }
            let question = content.strip_prefix(&[QUESTION]).and_then(|it| read_whole(it).ok());
            let answer = question.map(|question| self.answer(cx, rounds, &question));
            let content = write_whole(&answer.unwrap_or(Answer::Unavailable)).unwrap_or_default();
            send(cx, from, (round, true), content);
        }
        let peers = &rounds.peers;
        if mail.routes.iter().any(|(node, _)| peers.quorum.nodes().contains(node)) {
            let can_answer = |voter: &NodeId| peers.route(*voter) >= VoterRoute::Fences;
            self.rounds().for_each(|round| round.awaited.retain(can_answer));
            self.next_recall.hurry(cx.now());
            self.next_carry.hurry(cx.now());
        }
    }

    /// Ends the rounds that are decided, and begins those that are due. Returns when to call this again.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds) -> Option<Instant> {
        let (now, peers) = (cx.now(), &rounds.peers);
        self.run_recall(cx, peers);
        self.highest.raise(cx, 0);
        loop {
            if let Some(ballot) = self.ballot.take_if(|ballot| ballot.is_decided(now, peers)) {
                self.conclude(cx, rounds, ballot);
            } else if self.ballot.is_none() && !self.waiting.is_empty() && now >= self.paused_until
            {
                let wants = self.waiting.drain(..self.waiting.len().min(MAX_HOLDERS)).collect();
                self.ballot = Some(self.begin_ballot(cx, rounds, 0, wants));
            } else {
                break;
            }
        }
        self.run_carry(cx, rounds);
        let is_paused = self.ballot.is_none() && !self.waiting.is_empty();
        let paused_until = is_paused.then_some(self.paused_until);
        let due = [self.next_recall.at, self.next_carry.at, paused_until, self.highest.retry_at()];
        self.rounds().map(|round| round.until).chain(due.into_iter().flatten()).min()
    }

    fn run_recall(&mut self, cx: &mut ActorContext<'_>, peers: &Peers) {
        let now = cx.now();
        if self.next_recall.take(now) {
            self.recall = Some(self.ask(cx, peers, &Question::Recall(cx.me())));
        }
        let Some(round) = self.recall.take_if(|round| round.is_over(now)) else { return };
        let memories = round.answers.iter().filter_map(|(voter, answer)| match answer {
            Answer::Recalled(memory) => Some((*voter, *memory)),
            _ => None,
        });
        self.highest.recall(cx.me(), peers, &memories.collect::<Vec<_>>());
        if self.highest.get().is_none() {
            // Too few voters may be connected for a long time. A new one is asked at once.
            self.next_recall.on_failure(now, peers.options.shortest());
        }
    }

    fn run_carry(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds) {
        let (now, peers) = (cx.now(), &rounds.peers);
        if self.next_carry.take(now) {
            self.carry = Some(self.begin_ballot(cx, rounds, 0, Vec::new()));
        }
        while let Some(ballot) = self.carry.take_if(|ballot| ballot.is_decided(now, peers)) {
            if !ballot.is_confirmed(peers, None) {
                self.next_carry.on_failure(now, peers.options.shortest());
            } else if ballot.fence == 0 {
                self.carry = Some(self.begin_ballot(cx, rounds, ballot.next_fence(), Vec::new()));
            } else {
                self.carry_since = None;
            }
        }
    }

    fn begin_ballot(
        &mut self,
        cx: &mut ActorContext<'_>,
        rounds: &Rounds,
        fence: u64,
        wants: Vec<Want>,
    ) -> Ballot {
        let holders = wants.iter().map(|want| (want.request.name.clone(), want.request.holder));
        let question = Question::Raise(fence, holders.collect());
        let mut round = self.ask(cx, &rounds.peers, &question);
        round.answers.push((cx.me().node, self.answer(cx, rounds, &question)));
        Ballot { round, fence, wants }
    }

    /// Goes on with the holders that a majority has confirmed. The others try again for half a lease.
    fn conclude(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds, mut ballot: Ballot) {
        let (now, length, mut confirmed) = (cx.now(), rounds.options().shortest(), Vec::new());
        for (place, want) in mem::take(&mut ballot.wants).into_iter().enumerate() {
            let waited = now.since(want.since);
            if ballot.is_confirmed(&rounds.peers, Some(place)) {
                confirmed.push(want);
            } else if waited < length / 2 {
                self.paused_until = now + MIN_PAUSE + (waited / 4).min(length / 32);
                self.to_renew.push(want.request.name.clone());
                self.waiting.push_back(want);
            } else {
                if self.carry_since.is_none() {
                    self.carry(now, want.since);
                }
                self.results.push((want.request, None));
            }
        }
        if ballot.fence > 0 {
            self.results.extend(confirmed.into_iter().map(|it| (it.request, Some(ballot.fence))));
        } else if !confirmed.is_empty() {
            self.ballot = Some(self.begin_ballot(cx, rounds, ballot.next_fence(), confirmed));
        }
    }

    fn ask(&mut self, cx: &mut ActorContext<'_>, peers: &Peers, question: &Question) -> Round {
        self.last_round += 1;
        let (number, content) = (self.last_round, write_question(question));
        let mut awaited = peers.quorum.nodes().to_vec();
        awaited.retain(|voter| peers.route(*voter) >= VoterRoute::Fences);
        awaited.iter().for_each(|voter| send(cx, *voter, (number, false), content.clone()));
        let until = cx.now() + peers.options.shortest() / 4;
        Round { number, until, awaited, answers: Vec::new() }
    }

    /// The answer of this node as a voter.
    fn answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        rounds: &Rounds,
        question: &Question,
    ) -> Answer {
        match question {
            _ if !rounds.options().is_voter(cx.me().node) => Answer::Unavailable,
            Question::Recall(asking) => Answer::Recalled(self.highest.memory(cx.me(), *asking)),
            Question::Raise(fence, holders) => {
                let has_vote = |(name, holder): &(ProcessName, ProcessId)| {
                    rounds.votes.owner(cx.now(), name).is_some_and(|it| it.process == *holder)
                };
                let votes = holders.iter().take(MAX_HOLDERS).map(has_vote).collect();
                let is_raised = *fence <= MAX_FENCE && self.highest.raise(cx, *fence);
                let highest = self.highest.get().filter(|_| is_raised);
                highest.map_or(Answer::Unavailable, |highest| Answer::Raised(highest, votes))
            }
        }
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        let ballots = self.ballot.iter_mut().chain(&mut self.carry);
        self.recall.iter_mut().chain(ballots.map(|ballot| &mut ballot.round))
    }
}

impl Round {
    fn on_answer(&mut self, voter: NodeId, answer: Answer) {
        if let Some(place) = self.awaited.iter().position(|other| *other == voter) {
            self.awaited.remove(place);
            self.answers.push((voter, answer));
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        self.awaited.is_empty() || now >= self.until
    }
}

impl Ballot {
    fn raised(&self) -> impl Iterator<Item = (NodeId, u64, &[bool])> {
        self.round.answers.iter().filter_map(|(voter, answer)| match answer {
            Answer::Raised(highest, votes) => Some((*voter, *highest, &votes[..])),
            _ => None,
        })
    }

    fn next_fence(&self) -> u64 {
        self.raised().map(|(_, highest, _)| highest).max().unwrap_or(0).saturating_add(1)
    }

    /// Whether enough voters have confirmed the ballot, for the holder at this place if there is one.
    ///
    /// During a change, one set of voters may include nodes that keep no number. They count as if they had
    /// confirmed: no holder relies on that set alone before they restart, and each restart begins a carry.
    fn is_confirmed(&self, peers: &Peers, place: Option<usize>) -> bool {
        let has_vote = |votes: &[bool]| place.is_none_or(|place| votes.get(place) == Some(&true));
        let confirms = |voter| {
            !peers.differs(voter)
                && self.raised().any(|(it, _, votes)| it == voter && has_vote(votes))
        };
        peers.quorum.is_met(|voter| confirms(voter) || peers.is_guest_voter(voter))
            && peers.options.terms().any(|terms| is_majority(&terms.voters, confirms))
    }

    fn is_decided(&self, now: Instant, peers: &Peers) -> bool {
        let is_confirmed = |place| self.is_confirmed(peers, place);
        self.round.is_over(now)
            || is_confirmed(None) && (0..self.wants.len()).map(Some).all(is_confirmed)
    }
}

pub(super) fn write_question(question: &Question) -> Bytes {
    write_behind(&[QUESTION], question).unwrap_or_default()
}
