//! Voting rounds, on both the requesting and the voting side.
//!
//! A *round* sends one request (a [`Question`]) to all voters. It batches many leases (its [`Subject`]s), and each
//! voter answers with one [`Verdict`] per lease. Each lease is decided as soon as its [`Tally`] is conclusive.

use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::clocks::{Timestamp, WallClock};
use super::conflicts::Conflicts;
use super::peers::{Peers, send_answer, send_request};
use super::tally::{Outcome, Tally};
use super::unconfirmed::Unconfirmed;
use super::votes::{MAX_VOTES, Owner, Verdict, Votes};
use super::{LeaseOptions, LeaseReply};
use crate::interface::Signal;
use crate::processes::behaviour::Caller;
use crate::processes::{ActorContext, Mail, Order};
use crate::types::ordered::OrderedMap;
use crate::types::{
    Incarnation, Instant, NodeId, ProcessId, ProcessName, Serial, read_whole, write_whole,
};
use crate::wire::LeaseMessage;

/// The maximum number of leases in one round.
const MAX_SUBJECTS: usize = 256;
/// A round is also full when its lease names reach this many bytes.
const MAX_NAME_BYTES: usize = 16 << 10;
/// How many rounds of one kind may be undecided. Further leases wait, and then share a round.
const MAX_UNDECIDED: usize = 16;
/// A voter that owes this many answers is not asked, so that its queues do not overflow.
const MAX_UNANSWERED: usize = 256;

/// What a round asks for. The encoding is a part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Release,
    Renew,
    Acquire,
    /// Asks which process has the vote, without changing it.
    Find,
}

/// The request of a round, sent in a [`LeaseMessage`]. The answer is a list with one [`Verdict`] for each subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) kind: Kind,
    pub(super) options: LeaseOptions,
    /// The incarnation in which the processes of the sender were started.
    pub(super) incarnation: Incarnation,
    pub(super) subjects: Vec<Subject>,
}

/// One lease in a question.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Subject {
    pub(super) name: ProcessName,
    /// The process of the sender. It has no meaning for [`Kind::Find`].
    pub(super) process: Serial,
    /// For [`Kind::Release`], the last attempt whose votes are released. Unused for other kinds, whose attempt
    /// is the round number.
    pub(super) attempt: u64,
}

/// A subject, and the caller of a [`Kind::Find`].
pub(super) type Item = (Subject, Option<Caller<LeaseReply>>);

/// The result of a round for one lease.
#[derive(Debug)]
pub(super) struct Decision {
    pub(super) kind: Kind,
    pub(super) round: u64,
    /// When the round began. All its votes were given later, so they last at least one lease length from here.
    pub(super) began: Timestamp,
    pub(super) item: Item,
    pub(super) outcome: Outcome,
}

/// The rounds that this node has in flight, and the votes that it has given.
#[derive(Debug)]
pub(super) struct Rounds {
    pub(super) peers: Peers,
    pub(super) conflicts: Conflicts,
    pub(super) votes: Votes,
    pub(super) clock: WallClock,
    /// How many answers each voter owes, if any.
    unanswered: OrderedMap<NodeId, usize>,
    open: OrderedMap<u64, Round>,
    unconfirmed: Unconfirmed,
    /// The number of undecided rounds of each kind.
    undecided: [usize; 4],
    /// The number of the latest round.
    last: u64,
    /// Identifies the pending [`Order::Receive`], which the node answers with the next [`Mail`].
    receiving: u64,
    /// The results that the lease server has yet to apply.
    pub(super) decisions: Vec<Decision>,
}

/// A round that still has undecided leases, or voters that owe an answer.
#[derive(Debug)]
struct Round {
    kind: Kind,
    began: Timestamp,
    /// `None` for a subject that is decided.
    items: Vec<Option<(Item, Tally)>>,
    undecided: usize,
    /// The voters from which a verdict may come.
    asked: Vec<NodeId>,
    /// The voters that owe an answer.
    awaited: Vec<NodeId>,
}

impl Rounds {
    pub(super) fn new(options: LeaseOptions) -> Self {
        Self {
            votes: Votes::new(Instant::ZERO, options.max_length(), 0),
            peers: Peers::new(options),
            conflicts: Conflicts::default(),
            clock: WallClock::default(),
            unanswered: OrderedMap::new(),
            open: OrderedMap::new(),
            unconfirmed: Unconfirmed::default(),
            undecided: [0; 4],
            last: 0,
            receiving: 0,
            decisions: Vec::new(),
        }
    }

    /// Starts the wait during which a restarted voter gives no votes, and asks the node for the
    /// first messages of its peers.
    pub(super) fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.peers.me = cx.me().node;
        self.peers.incarnation = cx.me().birth;
        let options = &self.peers.options;
        self.votes = Votes::new(cx.now() + options.start_wait(), options.max_length(), MAX_VOTES);
        // Greater than the rounds of an earlier server of this node, whose messages may still arrive.
        self.last = cx.now().as_nanos();
        self.receiving = Order::Receive.give(cx);
    }

    pub(super) const fn options(&self) -> &LeaseOptions {
        &self.peers.options
    }

    /// The number of the last round. Later ones have greater numbers.
    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn can_begin(&self, kind: Kind) -> bool {
        self.undecided[kind as usize] < MAX_UNDECIDED && self.peers.knows_sessions()
    }

    /// Begins a round with as many items as fit. Returns `false` if there is none.
    pub(super) fn begin(
        &mut self,
        cx: &mut ActorContext<'_>,
        kind: Kind,
        mut next: impl FnMut() -> Option<Item>,
    ) -> bool {
        let mut items = Vec::new();
        let mut name_bytes = 0;
        while items.len() < MAX_SUBJECTS
            && name_bytes < MAX_NAME_BYTES
            && let Some(item) = next()
        {
            let (subject, ..) = &item;
            name_bytes += subject.name.as_str().len();
            items.push(item);
        }
        if items.is_empty() {
            return false;
        }

        self.last += 1;
        let number = self.last;
        let me = cx.me();
        let subjects = items.iter().map(|(subject, _)| subject.clone()).collect();
        let options = self.options().clone();
        let question = Question { kind, options, incarnation: me.birth, subjects };
        let items: Vec<_> = items.into_iter().map(|item| Some((item, Tally::default()))).collect();
        let mut round = Round {
            kind,
            began: self.clock.now(cx),
            undecided: items.len(),
            items,
            asked: Vec::new(),
            awaited: Vec::new(),
        };

        let voters = self.peers.quorum.nodes().to_vec();
        for &voter in &voters {
            self.ask(cx, voter, number, &mut round, &question);
        }
        self.open.insert(number, round);
        self.undecided[kind as usize] += 1;

        let own_verdicts = if voters.contains(&me.node) {
            self.answer(cx.now(), me.node, number, &question)
        } else {
            Vec::new()
        };
        if kind == Kind::Release {
            let others = voters.iter().copied().filter(|voter| *voter != me.node).collect();
            let until = cx.now() + self.options().max_length();
            self.unconfirmed.add(number, until, others, question.subjects);
        }

        for voter in voters {
            // A known conflict counts at once, without waiting for that voter.
            if self.peers.differs(voter) {
                self.count_all(number, voter, &[], Verdict::OtherOptions);
            }
        }
        self.count_all(number, me.node, &own_verdicts, Verdict::Unavailable);
        true
    }

    /// Sends the question to a voter, unless it is unreachable or lags. [`Rounds::begin`] adds this node's own verdicts.
    fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        voter: NodeId,
        number: u64,
        round: &mut Round,
        question: &Question,
    ) {
        if voter == self.peers.me {
            return round.asked.push(voter);
        }

        let owed = self.unanswered.get(&voter).copied().unwrap_or(0);
        if self.peers.is_connected(voter) && owed < MAX_UNANSWERED {
            send_request(cx, voter, number, write_whole(question).unwrap_or_default());
            self.unanswered.insert(voter, owed + 1);
            round.awaited.push(voter);
            round.asked.push(voter);
        }
    }

    /// Whether this node votes for a node with these options.
    fn allows(&self, node: NodeId, options: &LeaseOptions) -> bool {
        if node == self.peers.me {
            self.conflicts.contradiction.is_none()
        } else {
            self.conflicts.allows(&self.peers, options)
        }
    }

    /// The verdicts of this node as a voter.
    fn answer(
        &mut self,
        now: Instant,
        from: NodeId,
        round: u64,
        question: &Question,
    ) -> Vec<Verdict> {
        let Question { kind, options, incarnation, subjects } = question;
        // Releasing a vote is safe under any options.
        if *kind != Kind::Release && !self.allows(from, options) {
            return vec![Verdict::OtherOptions; subjects.len().min(MAX_SUBJECTS)];
        }

        // During a reconfiguration, a voter in its startup wait must not report a lease as free. The requester
        // would take shards from other hosts before it can get the votes for them.
        let is_early = options.previous.is_some() && now < self.votes.starts_at();
        let verdict = |Subject { name, process, attempt }: &Subject| {
            let process = ProcessId { node: from, birth: *incarnation, serial: *process };
            match kind {
                Kind::Release => {
                    self.votes.release(name, process, *attempt);
                    Verdict::Yes
                }
                Kind::Find if is_early => Verdict::Unavailable,
                Kind::Find => self.votes.owner(now, name).map_or(Verdict::Yes, Verdict::Taken),
                Kind::Acquire | Kind::Renew => {
                    let is_holder = *kind == Kind::Renew;
                    self.votes.ask(now, name, Owner { process, attempt: round, is_holder })
                }
            }
        };
        subjects.iter().take(MAX_SUBJECTS).map(verdict).collect()
    }

    /// Decodes a signal as [`Mail`]: the peers' messages and session changes, which the node delivers in
    /// batches. Requests the next batch.
    pub(super) fn take_mail(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) -> Option<Mail> {
        let Signal::Timer { number, payload } = signal else { return None };
        if *number != self.receiving {
            return None;
        }
        self.receiving = Order::Receive.give(cx);
        Some(read_whole(payload).unwrap_or_default())
    }

    /// Handles the requests and answers of peers. Returns the releases to resend to voters that have reconnected.
    pub(super) fn on_mail(&mut self, cx: &mut ActorContext<'_>, mail: Mail) -> Vec<Subject> {
        let Mail { routes, messages, .. } = mail;
        for (from, LeaseMessage { round, is_answer, content }) in messages {
            if is_answer {
                let verdicts = read_whole::<Vec<_>>(&content).unwrap_or_default();
                if !verdicts.is_empty() {
                    self.unconfirmed.on_answer(round, from);
                }
                self.on_answer(round, from, &verdicts);
            } else {
                let verdicts = match read_whole(&content) {
                    Ok(question) => self.answer(cx.now(), from, round, &question),
                    Err(_) => Vec::new(),
                };
                let content = write_whole(&verdicts).unwrap_or_default();
                send_answer(cx, from, round, content);
            }
        }

        // A voter that has reconnected may have missed releases. One that has disconnected will never answer.
        let mut to_resend = Vec::new();
        for (voter, is_connected) in routes {
            if is_connected {
                to_resend.extend(self.unconfirmed.take(voter));
            } else if self.unanswered.contains_key(&voter) {
                let rounds: Vec<u64> = self.open.keys().copied().collect();
                rounds.into_iter().for_each(|round| self.on_answer(round, voter, &[]));
            }
        }
        to_resend
    }

    /// Counts a voter's answer to a round, once. A missing verdict counts as `Unavailable`.
    fn on_answer(&mut self, number: u64, voter: NodeId, verdicts: &[Verdict]) {
        // The answer may arrive after the round has timed out, or after a disconnect was counted in its place.
        let Some(round) = self.open.get_mut(&number) else { return };
        let Some(index) = round.awaited.iter().position(|other| *other == voter) else { return };
        round.awaited.remove(index);
        self.decrement_unanswered(voter);
        self.count_all(number, voter, verdicts, Verdict::Unavailable);
    }

    fn decrement_unanswered(&mut self, voter: NodeId) {
        match self.unanswered.get_mut(&voter) {
            Some(owed @ 2..) => *owed -= 1,
            _ => _ = self.unanswered.remove(&voter),
        }
    }

    /// Counts a voter for all subjects of a round, with `otherwise` for each verdict that is missing.
    fn count_all(&mut self, number: u64, voter: NodeId, verdicts: &[Verdict], otherwise: Verdict) {
        let subjects = self.open.get(&number).map_or(0, |round| round.items.len());
        let verdict = |index| (index, verdicts.get(index).copied().unwrap_or(otherwise));
        self.count(number, voter, (0..subjects).map(verdict));
    }

    /// Counts the verdicts of a voter, each with the index of its subject, and records what they decide.
    fn count(
        &mut self,
        number: u64,
        voter: NodeId,
        verdicts: impl Iterator<Item = (usize, Verdict)>,
    ) {
        let Some(round) = self.open.get_mut(&number) else { return };
        let was_undecided = round.undecided > 0;
        for (index, verdict) in verdicts {
            let Some(Some((_, tally))) = round.items.get_mut(index) else { continue };
            tally.count(voter, verdict);
            self.decisions.extend(round.decide(number, index, &self.peers));
        }

        if round.undecided == 0 {
            round.items = Vec::new();
            if was_undecided {
                self.undecided[round.kind as usize] -= 1;
            }
            // A decided round stays open for its slow voters, so that `unanswered` stays exact.
            if round.awaited.is_empty() {
                self.open.remove(&number);
            }
        }
    }

    /// The time at which the oldest round stops waiting for its voters.
    pub(super) fn timeout(&self) -> Option<Instant> {
        self.open
            .first_key_value()
            .map(|(_, round)| round.began.monotonic + self.options().min_length() / 4)
    }

    /// Ends the rounds that have timed out.
    pub(super) fn expire(&mut self, now: Instant) {
        self.unconfirmed.expire(now);
        while self.timeout().is_some_and(|timeout| timeout <= now)
            && let Some((&number, _)) = self.open.first_key_value()
        {
            self.end(number);
        }
    }

    /// Closes a round that has timed out, and decides its remaining leases by the verdicts so far.
    fn end(&mut self, number: u64) {
        let Some(mut round) = self.open.remove(&number) else { return };
        if round.undecided > 0 {
            self.undecided[round.kind as usize] -= 1;
        }
        // With no verdict left to wait for, every tally is conclusive.
        round.asked.clear();
        for index in 0..round.items.len() {
            self.decisions.extend(round.decide(number, index, &self.peers));
        }
        round.awaited.into_iter().for_each(|voter| self.decrement_unanswered(voter));
    }
}

impl Round {
    /// Takes the lease at `index` out of the round if its tally is conclusive.
    fn decide(&mut self, round: u64, index: usize, peers: &Peers) -> Option<Decision> {
        let slot = self.items.get_mut(index)?;
        let (_, tally) = slot.as_ref()?;
        let outcome = tally.outcome(peers, &self.asked)?;
        let (item, _) = slot.take()?;
        self.undecided -= 1;
        Some(Decision { kind: self.kind, round, began: self.began, item, outcome })
    }
}
