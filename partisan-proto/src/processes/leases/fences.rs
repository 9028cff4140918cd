//! Gets fencing numbers from the voters, and answers as a voter.
//!
//! A number takes two questions, which many holders share. The first reads the highest number of a
//! majority. The second raises a majority to the next number. Any two majorities share a voter, so a
//! later holder reads at least that number. A voter confirms only for a process that has its vote, so a
//! holder whose clock has stood still cannot get a number above that of its successor.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::highest::{Highest, Memory};
use super::votes::Votes;
use super::{LeaseOptions, MAX_FENCE, MAX_LEASES};
use crate::processes::{ActorContext, Mail, Order};
use crate::types::{
    Bounded, Duration, Instant, NodeId, ProcessId, ProcessName, read_whole, write_behind,
    write_whole,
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
    /// The other voters that are connected and take these questions.
    peers: Vec<NodeId>,
    last_round: u64,
    /// When this voter next asks for its highest number, if it lacks it.
    recall_at: Option<Instant>,
    /// The earliest time for that. The pauses between its questions grow from here.
    recall_from: Instant,
    recall: Option<Round>,
    waiting: VecDeque<Want>,
    paused_until: Instant,
    ballot: Option<Ballot>,
    /// The requests that have ended, each with its number if it got one.
    pub(super) results: Vec<(FenceRequest, Option<u64>)>,
    /// The leases whose requests are tried again. A renewal gets the votes that their holders lack.
    pub(super) to_renew: Vec<ProcessName>,
}

#[derive(Debug)]
struct Want {
    request: FenceRequest,
    since: Instant,
}

/// One question to all voters.
#[derive(Debug)]
struct Round {
    number: u64,
    until: Instant,
    awaited: Vec<NodeId>,
    answers: Vec<Answer>,
}

/// A round that reads or raises the highest number for some holders.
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

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        read_whole(payload.strip_prefix(MARK)?).ok()
    }

    pub(super) fn reply(&self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        cx.send(&self.reply_to.into(), write_behind(MARK, &fence).unwrap_or_default());
    }
}

impl Fences {
    pub(super) fn start(&mut self, cx: &mut ActorContext<'_>, options: &LeaseOptions) {
        self.last_round = FIRST_ROUND | cx.now().as_nanos();
        if options.voters.contains(&cx.me().node) && !self.highest.raise(cx, 0) {
            // By then all rounds have ended in which this voter confirmed a number before its restart.
            self.recall_from = cx.now() + options.length / 2;
            self.recall_at = Some(self.recall_from);
        }
    }

    pub(super) fn request(&mut self, now: Instant, request: FenceRequest) {
        match self.waiting.len() < MAX_LEASES {
            true => self.waiting.push_back(Want { request, since: now }),
            false => self.results.push((request, None)),
        }
    }

    /// Handles the mail that concerns fencing numbers, and leaves the rest.
    pub(super) fn on_mail(
        &mut self,
        cx: &mut ActorContext<'_>,
        (options, votes): (&LeaseOptions, &Votes),
        mail: &mut Mail,
    ) {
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
            let answer = question.map(|question| self.answer(cx, (options, votes), &question));
            let content = write_whole(&answer.unwrap_or(Answer::Unavailable)).unwrap_or_default();
            let content = Bounded::from_first(content);
            Order::Send(from, LeaseMessage { round, is_answer: true, content }).give(cx);
        }
        if let Some(peers) = mail.fencing_voters.take() {
            self.rounds().for_each(|round| round.awaited.retain(|voter| peers.contains(voter)));
            self.peers = peers;
            self.recall_from = self.recall_from.max(cx.now());
            self.recall_at = self.recall_at.and(Some(self.recall_from));
        }
    }

    /// Ends the rounds that are decided, and begins those that are due. Returns when to call this again.
    pub(super) fn run(
        &mut self,
        cx: &mut ActorContext<'_>,
        (options, votes): (&LeaseOptions, &Votes),
    ) -> Option<Instant> {
        let (now, majority) = (cx.now(), options.voters.len() / 2 + 1);
        self.run_recall(cx, options);
        loop {
            if let Some(ballot) = self.ballot.take_if(|ballot| ballot.is_decided(now, majority)) {
                self.conclude(cx, (options, votes), ballot);
            } else if self.ballot.is_none() && !self.waiting.is_empty() && now >= self.paused_until
            {
                let wants = self.waiting.drain(..self.waiting.len().min(MAX_HOLDERS)).collect();
                self.begin_ballot(cx, (options, votes), 0, wants);
            } else {
                break;
            }
        }
        let is_paused = self.ballot.is_none() && !self.waiting.is_empty();
        let due = [self.recall_at, is_paused.then_some(self.paused_until)];
        self.rounds().map(|round| round.until).chain(due.into_iter().flatten()).min()
    }

    fn run_recall(&mut self, cx: &mut ActorContext<'_>, options: &LeaseOptions) {
        let now = cx.now();
        if self.recall_at.take_if(|at| *at <= now).is_some() {
            self.recall = Some(self.ask(cx, options, &Question::Recall(cx.me())));
        }
        let Some(round) = self.recall.take_if(|round| round.is_over(now)) else { return };
        let memories = round.answers.iter().filter_map(|answer| match answer {
            Answer::Recalled(memory) => Some(*memory),
            _ => None,
        });
        self.highest.recall(cx.me(), options.voters.len(), &memories.collect::<Vec<_>>());
        if !self.highest.raise(cx, 0) {
            // Too few voters may be connected for a long time. A new one is asked at once.
            let pause = now.since(self.recall_from) / 4;
            self.recall_at = Some(now + pause.clamp(options.length / 16, options.length));
        }
    }

    fn begin_ballot(
        &mut self,
        cx: &mut ActorContext<'_>,
        (options, votes): (&LeaseOptions, &Votes),
        fence: u64,
        wants: Vec<Want>,
    ) {
        let holders = wants.iter().map(|want| (want.request.name.clone(), want.request.holder));
        let question = Question::Raise(fence, holders.collect());
        let mut round = self.ask(cx, options, &question);
        round.answers.push(self.answer(cx, (options, votes), &question));
        self.ballot = Some(Ballot { round, fence, wants });
    }

    /// Goes on with the holders that a majority has confirmed. The others try again for half a lease.
    fn conclude(
        &mut self,
        cx: &mut ActorContext<'_>,
        (options, votes): (&LeaseOptions, &Votes),
        mut ballot: Ballot,
    ) {
        let (now, mut confirmed) = (cx.now(), Vec::new());
        for (place, want) in mem::take(&mut ballot.wants).into_iter().enumerate() {
            let waited = now.since(want.since);
            if ballot.confirmations(place) > options.voters.len() / 2 {
                confirmed.push(want);
            } else if waited < options.length / 2 {
                self.paused_until = now + MIN_PAUSE + (waited / 4).min(options.length / 32);
                self.to_renew.push(want.request.name.clone());
                self.waiting.push_back(want);
            } else {
                self.results.push((want.request, None));
            }
        }
        if ballot.fence > 0 {
            self.results.extend(confirmed.into_iter().map(|it| (it.request, Some(ballot.fence))));
        } else if !confirmed.is_empty() {
            let highest = ballot.raised().map(|(highest, _)| highest).max().unwrap_or(0);
            self.begin_ballot(cx, (options, votes), highest.saturating_add(1), confirmed);
        }
    }

    fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        options: &LeaseOptions,
        question: &Question,
    ) -> Round {
        self.last_round += 1;
        let (round, content) = (self.last_round, write_question(question));
        for voter in &self.peers {
            let content = Bounded::from_first(content.clone());
            Order::Send(*voter, LeaseMessage { round, is_answer: false, content }).give(cx);
        }
        let until = cx.now() + options.length / 4;
        Round { number: round, until, awaited: self.peers.clone(), answers: Vec::new() }
    }

    /// The answer of this node as a voter.
    fn answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        (options, votes): (&LeaseOptions, &Votes),
        question: &Question,
    ) -> Answer {
        match question {
            _ if !options.voters.contains(&cx.me().node) => Answer::Unavailable,
            Question::Recall(asking) => Answer::Recalled(self.highest.memory(cx.me(), *asking)),
            Question::Raise(fence, holders) => {
                let has_vote = |(name, holder): &(ProcessName, ProcessId)| {
                    votes.owner(cx.now(), name).is_some_and(|owner| owner.process == *holder)
                };
                let votes = holders.iter().take(MAX_HOLDERS).map(has_vote).collect();
                let is_raised = *fence <= MAX_FENCE && self.highest.raise(cx, *fence);
                let highest = self.highest.get().filter(|_| is_raised);
                highest.map_or(Answer::Unavailable, |highest| Answer::Raised(highest, votes))
            }
        }
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        self.recall.iter_mut().chain(self.ballot.iter_mut().map(|ballot| &mut ballot.round))
    }
}

impl Round {
    fn on_answer(&mut self, voter: NodeId, answer: Answer) {
        if let Some(place) = self.awaited.iter().position(|other| *other == voter) {
            self.awaited.remove(place);
            self.answers.push(answer);
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        self.awaited.is_empty() || now >= self.until
    }
}

impl Ballot {
    fn raised(&self) -> impl Iterator<Item = (u64, &[bool])> {
        self.round.answers.iter().filter_map(|answer| match answer {
            Answer::Raised(highest, votes) => Some((*highest, &votes[..])),
            _ => None,
        })
    }

    fn confirmations(&self, place: usize) -> usize {
        self.raised().filter(|(_, votes)| votes.get(place) == Some(&true)).count()
    }

    fn is_decided(&self, now: Instant, majority: usize) -> bool {
        self.round.is_over(now)
            || (0..self.wants.len()).all(|it| self.confirmations(it) >= majority)
    }
}

pub(super) fn write_question(question: &Question) -> Bytes {
    write_behind(&[QUESTION], question).unwrap_or_default()
}
