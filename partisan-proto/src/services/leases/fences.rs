//! Gets fencing tokens from the voters, and answers as a voter.
//!
//! A token takes two rounds, which many holders share. The first reads the highest token of a quorum. The
//! second raises a quorum to the next token. Any two quorums share a voter, so a later holder reads at least
//! that token. A voter confirms only for a process that has its vote, so a holder whose clock has stood still
//! cannot get a token above that of its successor.
//!
//! A *sync* is the same two rounds without a holder. It propagates the highest token to new voters. After a
//! request has failed, it also detects when the voters confirm tokens again.
//!
//! A *ballot* is either of these rounds, together with the requests that it serves.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backoff::Backoff;
use super::highest::{HighestToken, TokenReport};
use super::peers::{Peers, send_answer, send_request};
use super::quorum::is_majority;
use super::rounds::Rounds;
use super::{LeaseOptions, MAX_FENCE, MAX_LEASES};
use crate::processes::behaviour::Caller;
use crate::processes::{ActorContext, Mail};
use crate::types::{
    Duration, Instant, NodeId, ProcessId, ProcessName, read_whole, write_behind, write_whole,
};
use crate::wire::LeaseMessage;

/// The first byte of a [`Question`]. No question about votes begins with it.
const QUESTION: u8 = 4;
/// The first bytes of a [`FenceRequest`] and of its reply.
const MARK: &[u8] = b"\xFFfence";
/// Rounds about fencing tokens count from here, and rounds about votes stay below.
const FIRST_ROUND: u64 = 1 << 63;
/// The maximum number of holders in one question. With the longest names they fit into one message.
const MAX_HOLDERS: usize = 96;
/// Raising the highest token to this value changes nothing, and so only reads it.
const READ_ONLY: u64 = 0;
/// The shortest delay between two attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(5);

/// Asks the lease server of a node for a fencing token. It is a plain message, and so is its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("fencing token", "epoch"))]
#[doc(hidden)]
pub struct FenceRequest {
    /// The name of the lease.
    pub name: ProcessName,
    /// The process of that node that holds the lease.
    pub holder: ProcessId,
    /// The process that gets the reply.
    pub reply_to: ProcessId,
}

/// A request for a fencing token, by a message or by a call.
#[derive(Debug)]
pub(super) struct TokenRequest {
    pub(super) name: ProcessName,
    pub(super) holder: ProcessId,
    pub(super) by: Requester,
}

/// Where the reply to a request goes.
#[derive(Debug)]
pub(super) enum Requester {
    Message(ProcessId),
    Call(Caller<Option<u64>>),
}

/// What a lease server asks a voter. The encoding is a part of the wire format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// This lease server lacks its highest token.
    Recover(ProcessId),
    /// Raises the highest token to this one, for these holders. Zero only reads it.
    Raise(u64, Vec<(ProcessName, ProcessId)>),
}

/// What a voter answers. The encoding is a part of the wire format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The node is not a voter, or cannot confirm the token yet.
    Unavailable,
    /// The answer to [`Question::Recover`].
    Recovered(TokenReport),
    /// The highest token, and for each holder whether it has the vote.
    Raised(u64, Vec<bool>),
}

/// The fencing tokens of one lease server.
#[derive(Debug, Default)]
pub(super) struct Fences {
    pub(super) highest: HighestToken,
    last_round: u64,
    /// When this voter next asks for its highest token, if it lacks it.
    next_recovery: Backoff,
    recovery: Option<Round>,
    /// Since when the highest token has needed a sync, which propagates it to a quorum.
    sync_since: Option<Instant>,
    next_sync: Backoff,
    sync: Option<Ballot>,
    /// The requests for the next ballot. Only one ballot is in flight at a time.
    waiting: VecDeque<Pending>,
    backoff_until: Instant,
    ballot: Option<Ballot>,
    /// The requests that have ended, each with its token if it got one.
    pub(super) results: Vec<(TokenRequest, Option<u64>)>,
    /// The leases to renew early, because their holders lacked the votes to confirm a token.
    pub(super) to_renew: Vec<ProcessName>,
}

/// A request that has no token yet.
#[derive(Debug)]
struct Pending {
    request: TokenRequest,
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

/// A round that reads or raises the highest token for some holders, or for none in a sync.
#[derive(Debug)]
struct Ballot {
    round: Round,
    /// The token to confirm, or [`READ_ONLY`] in the first of the two rounds.
    fence: u64,
    requests: Vec<Pending>,
}

impl FenceRequest {
    /// Returns the payload of the message.
    #[must_use]
    pub fn write(&self) -> Bytes {
        write_behind(MARK, self).unwrap_or_default()
    }

    /// Reads a message as the reply. The inner `None` says that the process does not hold the lease, or
    /// that too few voters confirm a token.
    #[must_use]
    pub fn read_reply(payload: &[u8]) -> Option<Option<u64>> {
        read_whole(payload.strip_prefix(MARK)?).ok()
    }
}

impl TokenRequest {
    /// Reads a message as a [`FenceRequest`].
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let FenceRequest { name, holder, reply_to } =
            read_whole(payload.strip_prefix(MARK)?).ok()?;
        Some(Self { name, holder, by: Requester::Message(reply_to) })
    }

    pub(super) fn reply(&self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        match self.by {
            Requester::Message(to) => {
                cx.send(&to.into(), write_behind(MARK, &fence).unwrap_or_default())
            }
            Requester::Call(caller) => caller.reply(cx, &fence),
        }
    }
}

impl Fences {
    /// Schedules the recovery of a voter that has no token, and a sync during a reconfiguration.
    pub(super) fn start(&mut self, cx: &mut ActorContext<'_>, options: &LeaseOptions) {
        self.last_round = FIRST_ROUND | cx.now().as_nanos();
        self.highest.start(cx.now(), cx.me());
        if options.is_voter(cx.me().node) && !self.highest.raise(cx, READ_ONLY) {
            // This voter has no token. Delay the recovery until all rounds that it answered before its restart
            // have ended, or the other voters' reports could miss a token that it has confirmed.
            self.next_recovery.begin(cx.now() + options.start_wait() / 2);
        }
        if options.previous.is_some() {
            self.sync(cx.now(), cx.now());
        }
    }

    /// Begins a sync, which has been needed since `since`. It replaces one in flight, whose read may be stale.
    pub(super) fn sync(&mut self, now: Instant, since: Instant) {
        self.sync_since.get_or_insert(since);
        self.sync = None;
        self.next_sync.begin(now);
    }

    /// When the pending sync counts as overdue.
    pub(super) fn overdue_at(&self, options: &LeaseOptions) -> Option<Instant> {
        Some(self.sync_since? + options.min_length() / 2)
    }

    /// Queues a request for the next ballot, or fails it if the queue is full.
    pub(super) fn request(&mut self, now: Instant, request: TokenRequest) {
        if self.waiting.len() < MAX_LEASES {
            self.waiting.push_back(Pending { request, since: now });
        } else {
            self.results.push((request, None));
        }
    }

    /// Consumes the requests and answers in `mail` that concern fencing tokens.
    pub(super) fn on_mail(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds, mail: &mut Mail) {
        for (from, message) in
            mail.messages.extract_if(.., |(_, message)| message.round >= FIRST_ROUND)
        {
            let LeaseMessage { round, is_answer, content } = message;
            if is_answer {
                let answer = read_whole(&content).unwrap_or(Answer::Unavailable);
                if let Some(open) = self.rounds().find(|open| open.number == round) {
                    open.on_answer(from, answer);
                }
                continue;
            }

            let question = content.strip_prefix(&[QUESTION]).and_then(|body| read_whole(body).ok());
            let answer = question.map(|question| self.answer(cx, rounds, &question));
            let content = write_whole(&answer.unwrap_or(Answer::Unavailable)).unwrap_or_default();
            send_answer(cx, from, round, content);
        }

        let peers = &rounds.peers;
        if mail.routes.iter().any(|(node, _)| peers.quorum.nodes().contains(node)) {
            // A disconnected voter will never answer, and a new one may complete a quorum.
            let can_answer = |voter: &NodeId| peers.is_connected(*voter);
            self.rounds().for_each(|round| round.awaited.retain(can_answer));
            self.next_recovery.expedite(cx.now());
            self.next_sync.expedite(cx.now());
        }
    }

    /// Ends the rounds that are decided, and begins those that are due. Returns when to call this again.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds) -> Option<Instant> {
        let now = cx.now();
        let peers = &rounds.peers;
        self.run_recovery(cx, peers);
        // Starts a write to the store if one is due, such as a retry.
        self.highest.raise(cx, READ_ONLY);

        loop {
            if let Some(ballot) = self.ballot.take_if(|ballot| ballot.is_decided(now, peers)) {
                self.on_ballot_decided(cx, rounds, ballot);
            } else if self.ballot.is_none() && !self.waiting.is_empty() && now >= self.backoff_until
            {
                let requests = self.waiting.drain(..self.waiting.len().min(MAX_HOLDERS)).collect();
                self.ballot = Some(self.begin_ballot(cx, rounds, READ_ONLY, requests));
            } else {
                break;
            }
        }

        self.run_sync(cx, rounds);

        let is_backing_off = self.ballot.is_none() && !self.waiting.is_empty();
        let backoff_until = is_backing_off.then_some(self.backoff_until);
        let due =
            [self.next_recovery.at, self.next_sync.at, backoff_until, self.highest.retry_at()];
        self.rounds().map(|round| round.until).chain(due.into_iter().flatten()).min()
    }

    /// Asks the other voters for their highest tokens, until this voter has recovered its own.
    fn run_recovery(&mut self, cx: &mut ActorContext<'_>, peers: &Peers) {
        let now = cx.now();
        if self.next_recovery.take(now) {
            self.recovery = Some(self.ask(cx, peers, &Question::Recover(cx.me())));
        }

        let Some(round) = self.recovery.take_if(|round| round.is_over(now)) else { return };
        let reports = round.answers.iter().filter_map(|(voter, answer)| match answer {
            Answer::Recovered(report) => Some((*voter, *report)),
            _ => None,
        });
        self.highest.recover(cx.me(), peers, &reports.collect::<Vec<_>>());
        if self.highest.get().is_none() {
            // The outage may be long, so back off. `on_mail` retries at once when a voter connects.
            self.next_recovery.on_failure(now, peers.options.min_length());
        }
    }

    /// Advances a sync: reads the highest token from a quorum, then raises a quorum above it.
    fn run_sync(&mut self, cx: &mut ActorContext<'_>, rounds: &Rounds) {
        let now = cx.now();
        let peers = &rounds.peers;
        if self.next_sync.take(now) {
            self.sync = Some(self.begin_ballot(cx, rounds, READ_ONLY, Vec::new()));
        }
        while let Some(ballot) = self.sync.take_if(|ballot| ballot.is_decided(now, peers)) {
            if !ballot.is_confirmed(peers, None) {
                self.next_sync.on_failure(now, peers.options.min_length());
            } else if ballot.fence == READ_ONLY {
                self.sync = Some(self.begin_ballot(cx, rounds, ballot.next_fence(), Vec::new()));
            } else {
                self.sync_since = None;
            }
        }
    }

    /// Asks the voters, including this node, to raise their highest token to `fence` and to say
    /// which of the requesting holders have their vote.
    fn begin_ballot(
        &mut self,
        cx: &mut ActorContext<'_>,
        rounds: &Rounds,
        fence: u64,
        requests: Vec<Pending>,
    ) -> Ballot {
        let holders =
            requests.iter().map(|pending| (pending.request.name.clone(), pending.request.holder));
        let question = Question::Raise(fence, holders.collect());
        let mut round = self.ask(cx, &rounds.peers, &question);
        round.answers.push((cx.me().node, self.answer(cx, rounds, &question)));
        Ballot { round, fence, requests }
    }

    /// Advances the requests that a quorum has confirmed: from the read round to the raise round, or from there
    /// to their result. The other requests are retried for half a lease length.
    fn on_ballot_decided(
        &mut self,
        cx: &mut ActorContext<'_>,
        rounds: &Rounds,
        mut ballot: Ballot,
    ) {
        let now = cx.now();
        let length = rounds.options().min_length();
        let mut confirmed = Vec::new();
        for (index, pending) in mem::take(&mut ballot.requests).into_iter().enumerate() {
            let waited = now.since(pending.since);
            if ballot.is_confirmed(&rounds.peers, Some(index)) {
                confirmed.push(pending);
            } else if waited < length / 2 {
                self.backoff_until = now + MIN_BACKOFF + (waited / 4).min(length / 32);
                self.to_renew.push(pending.request.name.clone());
                self.waiting.push_back(pending);
            } else {
                // The sync keeps probing, so the health check recovers without another request.
                if self.sync_since.is_none() {
                    self.sync(now, pending.since);
                }
                self.results.push((pending.request, None));
            }
        }

        if ballot.fence != READ_ONLY {
            for pending in confirmed {
                self.results.push((pending.request, Some(ballot.fence)));
            }
        } else if !confirmed.is_empty() {
            self.ballot = Some(self.begin_ballot(cx, rounds, ballot.next_fence(), confirmed));
        }
    }

    /// Sends a request to all connected voters.
    fn ask(&mut self, cx: &mut ActorContext<'_>, peers: &Peers, question: &Question) -> Round {
        self.last_round += 1;
        let number = self.last_round;
        let content = write_question(question);
        let mut awaited = peers.quorum.nodes().to_vec();
        awaited.retain(|voter| peers.is_connected(*voter));
        for &voter in &awaited {
            send_request(cx, voter, number, content.clone());
        }
        let until = cx.now() + peers.options.min_length() / 4;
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
            Question::Recover(asking) => Answer::Recovered(self.highest.report(cx.me(), *asking)),
            Question::Raise(fence, holders) => {
                let has_vote = |(name, holder): &(ProcessName, ProcessId)| {
                    rounds.votes.owner(cx.now(), name).is_some_and(|owner| owner.process == *holder)
                };
                let votes = holders.iter().take(MAX_HOLDERS).map(has_vote).collect();
                let is_raised = *fence <= MAX_FENCE && self.highest.raise(cx, *fence);
                match self.highest.get() {
                    Some(highest) if is_raised => Answer::Raised(highest, votes),
                    _ => Answer::Unavailable,
                }
            }
        }
    }

    /// The rounds in flight.
    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        let ballots = self.ballot.iter_mut().chain(&mut self.sync);
        self.recovery.iter_mut().chain(ballots.map(|ballot| &mut ballot.round))
    }
}

impl Round {
    fn on_answer(&mut self, voter: NodeId, answer: Answer) {
        if let Some(index) = self.awaited.iter().position(|other| *other == voter) {
            self.awaited.remove(index);
            self.answers.push((voter, answer));
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        self.awaited.is_empty() || now >= self.until
    }
}

impl Ballot {
    /// The positive answers: each voter, its highest token, and which holders have its vote.
    fn raised(&self) -> impl Iterator<Item = (NodeId, u64, &[bool])> {
        self.round.answers.iter().filter_map(|(voter, answer)| match answer {
            Answer::Raised(highest, votes) => Some((*voter, *highest, &votes[..])),
            _ => None,
        })
    }

    /// The token for the second round: one above the highest that any voter has reported.
    fn next_fence(&self) -> u64 {
        self.raised().map(|(_, highest, _)| highest).max().unwrap_or(0).saturating_add(1)
    }

    /// Whether enough voters have confirmed the ballot, for the holder at this index if there is one.
    ///
    /// During a reconfiguration, a new voter that still runs with the old options keeps no token. It counts as
    /// having confirmed, provided that a real majority of one voter set has. That is safe because no holder relies
    /// on the new set alone until those voters have restarted, and each restart syncs the token.
    fn is_confirmed(&self, peers: &Peers, index: Option<usize>) -> bool {
        let has_vote = |votes: &[bool]| index.is_none_or(|index| votes.get(index) == Some(&true));
        let confirms = |voter| {
            !peers.differs(voter)
                && self.raised().any(|(from, _, votes)| from == voter && has_vote(votes))
        };
        peers.quorum.is_met(|voter| confirms(voter) || peers.is_tokenless_voter(voter))
            && peers.options.voter_sets().any(|set| is_majority(&set.voters, confirms))
    }

    /// Whether there is no need to wait for more answers: all have come, the round has timed out,
    /// or a quorum has confirmed every request.
    fn is_decided(&self, now: Instant, peers: &Peers) -> bool {
        let are_all_confirmed =
            || (0..self.requests.len()).all(|index| self.is_confirmed(peers, Some(index)));
        self.round.is_over(now) || (self.is_confirmed(peers, None) && are_all_confirmed())
    }
}

pub(super) fn write_question(question: &Question) -> Bytes {
    write_behind(&[QUESTION], question).unwrap_or_default()
}
