//! The lease server: it keeps the *claims* of its node's processes, which are the leases that they
//! hold or want, and schedules the voting rounds for them.
//!
//! Each input only updates claims and queues. [`LeaseServer::run`] then does all that is due.

mod results;
mod status;
mod suspend;

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::bids::{Bid, BidNumber, Bids, HolderCall};
use super::clocks::Timestamp;
use super::fences::{Fences, Requester, TokenRequest};
use super::highest::HighestToken;
use super::rounds::{Item, Kind, Rounds, Subject};
use super::{LEASE_SERVER, LeaseCall, LeaseOptions, LeaseReply, MAX_LEASES};
use crate::interface::{Server, Signal};
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Never, Next, Protocol, ServerRef,
};
use crate::processes::host::Notice;
use crate::processes::names::Namespace;
use crate::processes::overview::Overview;
use crate::processes::{ActorContext, Condition, Order};
use crate::services::library_call::read_library_call;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    Duration, ExitReason, Instant, NodeId, ProcessId, ProcessName, ReplyTo, Serial,
};

/// Votes on lease requests from all nodes, and acquires and renews the leases of local processes.
/// See the [module](super).
#[derive(Debug)]
#[doc(alias("lock", "leader election"))]
pub struct LeaseServer {
    rounds: Rounds,
    fences: Fences,
    /// The leases that local processes hold or want. Each name has at most one local candidate, so a failed
    /// request never releases votes that another request relies on.
    claims: OrderedMap<ProcessName, Claim>,
    /// The lease of each monitor on a candidate or a holder.
    monitors: OrderedMap<u64, ProcessName>,
    /// The queues for the four kinds of rounds. The first three are ordered by due time.
    to_release: OrderedSet<(Instant, Subject)>,
    to_renew: OrderedSet<(Instant, ProcessName)>,
    to_acquire: OrderedSet<(Instant, ProcessName)>,
    to_find: VecDeque<Item>,
    /// The held leases, by the wall-clock time of their last renewal.
    by_wall_time: OrderedSet<(Duration, ProcessName)>,
    /// The number of waiting callers, summed over all claims.
    callers: usize,
    /// The times of the timers that are set.
    timers: OrderedSet<Instant>,
    /// The condition that was last reported to the node.
    reported: Option<Condition>,
    /// Whether the node has ever reached all the voters it waits for. A later outage does not make it unready.
    has_met_voters: bool,
    /// Whether the node is about to leave. It refuses new leases, which would stay blocked until they expire.
    is_leaving: bool,
}

/// A lease that a process of this node holds or wants.
#[derive(Debug)]
struct Claim {
    process: ProcessId,
    /// The process's requests for this lease. The claim ends when all of them are withdrawn.
    bids: Bids,
    monitor: u64,
    /// Rounds up to this one do not count: their votes may have been released.
    stale_round: u64,
    /// The time of its entry in `to_renew` or `to_acquire`.
    due: Instant,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The process waits for a quorum.
    Candidate {
        since: Instant,
        tries: u32,
        /// The requests for this name.
        callers: Vec<Waiter>,
    },
    /// The process holds the lease.
    Holder {
        /// The start of the last round that won.
        renewed: Timestamp,
    },
    /// The holder is being killed.
    Lost {
        /// No other process may get the lease before this time.
        until: Instant,
    },
}

/// A request for a lease.
#[derive(Clone, Copy, Debug)]
struct Waiter {
    process: ProcessId,
    /// `None` if the request cannot be withdrawn.
    bid: Option<BidNumber>,
    caller: Caller<LeaseReply>,
}

impl LeaseServer {
    /// Creates the lease server of a node. A node that is not a voter can still hold leases.
    #[must_use]
    pub fn new(options: LeaseOptions) -> Self {
        Self {
            rounds: Rounds::new(options),
            fences: Fences::default(),
            claims: OrderedMap::new(),
            monitors: OrderedMap::new(),
            to_release: OrderedSet::new(),
            to_renew: OrderedSet::new(),
            to_acquire: OrderedSet::new(),
            to_find: VecDeque::new(),
            by_wall_time: OrderedSet::new(),
            callers: 0,
            timers: OrderedSet::new(),
            reported: None,
            has_met_voters: false,
            is_leaving: false,
        }
    }

    /// Lets a voter keep its highest fencing token across restarts.
    ///
    /// The server calls `store` with a `u64` in the postcard format, rarely and one call at a time. `store`
    /// answers once a loss of power cannot undo the number. `stored` is the last such number, if there is one.
    #[must_use]
    pub fn with_store(mut self, store: Server, stored: Option<u64>) -> Self {
        self.fences.highest = HighestToken::with_store(store, stored);
        self
    }

    /// Returns the lease server of a node.
    #[must_use]
    pub fn on(node: NodeId) -> ServerRef<Self> {
        ServerRef::named(node, ProcessName::new(LEASE_SERVER).expect("the constant name is valid"))
    }

    /// Serves a call whose lease name is already in its wire form.
    fn serve(&mut self, cx: &mut ActorContext<'_>, call: LeaseCall, caller: Caller<LeaseReply>) {
        let reply = match call {
            LeaseCall::Acquire(name, process) => {
                self.acquire(cx, name, Waiter { process, bid: None, caller })
            }
            LeaseCall::Release(name, process) => {
                self.release(cx, name, process);
                Some(LeaseReply::Done)
            }
            LeaseCall::Holder(name) => self.find(cx.now(), name, caller),
            LeaseCall::Compare(options) if options == *self.rounds.options() => {
                Some(LeaseReply::Done)
            }
            LeaseCall::Compare(_) => Some(LeaseReply::OtherOptions(cx.me().node)),
        };

        self.run(cx);
        if let Some(reply) = reply {
            caller.reply(cx, &reply);
        }
    }

    /// Serves a local client's cancelable request for a lease, or its request for a fencing token.
    fn serve_holder(&mut self, cx: &mut ActorContext<'_>, call: HolderCall, from: ReplyTo) {
        match call {
            HolderCall::Hold(Bid { name, process, number }) => {
                let waiter = Waiter { process, bid: Some(number), caller: Caller::new(from) };
                if let Some(reply) = self.acquire(cx, Namespace::LEASES.to_wire(&name), waiter) {
                    waiter.caller.reply(cx, &reply);
                }
            }
            HolderCall::Fence(name, holder) => {
                let name = Namespace::LEASES.to_wire(&name);
                let by = Requester::Call(Caller::new(from));
                self.request_token(cx, TokenRequest { name, holder, by });
            }
        }
        self.run(cx);
    }

    /// Handles the node's notice that it is leaving, a request for a fencing token, or the
    /// withdrawal of a request for a lease.
    fn on_message(&mut self, cx: &mut ActorContext<'_>, from: NodeId, payload: &[u8]) {
        if let Some(notice) = Notice::read(cx, from, payload) {
            self.is_leaving = notice != Notice::Left;
        } else if let Some(mut request) = TokenRequest::read(payload) {
            // The request does not say whether its name is a library's or an application's. Try it as it is,
            // as for a shard, and otherwise escape it as an application's name.
            if !self.is_from_holder(cx.now(), &request) {
                request.name = Namespace::LEASES.to_wire(&request.name);
            }
            self.request_token(cx, request);
        } else if from == cx.me().node
            && let Some(bid) = Bid::read_withdrawal(payload)
        {
            self.on_withdrawal(cx, &bid);
        }
    }

    /// Queues a request for a fencing token, or refuses it if the process does not hold the lease.
    fn request_token(&mut self, cx: &mut ActorContext<'_>, request: TokenRequest) {
        if self.is_from_holder(cx.now(), &request) {
            self.fences.request(cx.now(), request);
        } else {
            request.reply(cx, None);
        }
    }

    /// Takes back one request for a lease, whether or not it has been answered.
    fn on_withdrawal(&mut self, cx: &mut ActorContext<'_>, bid: &Bid) {
        let name = Namespace::LEASES.to_wire(&bid.name);
        let Some(claim) = self.claims.get_mut(&name) else { return };
        if let State::Candidate { callers, .. } = &mut claim.state {
            for waiter in callers.extract_if(.., |waiter| waiter.bid == Some(bid.number)) {
                self.callers -= 1;
                waiter.caller.reply(cx, &LeaseReply::Unavailable);
            }
        }
        // The grant may have crossed the withdrawal. Then the caller does not know that it holds the lease.
        if claim.process == bid.process && claim.bids.withdraw(bid.number) {
            self.release(cx, name, bid.process);
        }
    }

    /// Handles a request for a lease. Returns `None` if the reply has to wait for the votes.
    fn acquire(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: ProcessName,
        waiter: Waiter,
    ) -> Option<LeaseReply> {
        let Waiter { process, bid, .. } = waiter;
        if (process.node, process.birth) != (cx.me().node, cx.me().birth) {
            return Some(LeaseReply::NotHere);
        }
        if let Some(node) = self.contradicted_by() {
            return Some(LeaseReply::OtherOptions(node));
        }

        let now = cx.now();
        let is_full = self.claims.len() >= MAX_LEASES;
        match self.claims.get_mut(&name) {
            // A local process has the lease, so the voters need not be asked.
            Some(claim @ Claim { state: State::Holder { .. } | State::Lost { .. }, .. }) => {
                if claim.process == process {
                    let is_holder = true;
                    claim.bids.add(bid, is_holder);
                }
                return self.local_reply(now, &name, Some(process));
            }
            _ if self.callers >= MAX_LEASES => return Some(LeaseReply::Full),
            // A local candidate is already collecting votes. Wait for its result.
            Some(Claim {
                state: State::Candidate { callers, .. }, process: owner, bids, ..
            }) => {
                if *owner == process {
                    let is_holder = false;
                    bids.add(bid, is_holder);
                }
                callers.push(waiter);
            }
            None if self.is_leaving => return Some(LeaseReply::Unavailable),
            None if is_full => return Some(LeaseReply::Full),
            None => {
                let monitor = cx.monitor(process);
                let stale_round = self.rounds.last();
                let state = State::Candidate { since: now, tries: 0, callers: vec![waiter] };
                let bids = Bids::new(bid);
                self.monitors.insert(monitor, name.clone());
                self.to_acquire.insert((now, name.clone()));
                let claim = Claim { process, bids, monitor, stale_round, due: now, state };
                self.claims.insert(name, claim);
            }
        }

        self.callers += 1;
        None
    }

    /// Answers a request about a lease that a local process holds. Returns `None` for any other lease.
    fn local_reply(
        &self,
        now: Instant,
        name: &ProcessName,
        asking: Option<ProcessId>,
    ) -> Option<LeaseReply> {
        let claim = self.claims.get(name)?;
        let options = self.rounds.options();
        Some(match claim.state {
            State::Candidate { .. } => return None,
            State::Holder { renewed } if now < options.kill_at(renewed.monotonic) => {
                if asking == Some(claim.process) {
                    LeaseReply::Held(options.work_until(renewed.monotonic, now))
                } else {
                    LeaseReply::Taken(claim.process)
                }
            }
            // The holder is being killed, and its `Down` has not arrived yet.
            State::Holder { .. } | State::Lost { .. } => LeaseReply::Unavailable,
        })
    }

    /// Looks up the holder of a lease. Returns `None` if the reply has to wait for the voters.
    fn find(
        &mut self,
        now: Instant,
        name: ProcessName,
        caller: Caller<LeaseReply>,
    ) -> Option<LeaseReply> {
        if let Some(reply) = self.local_reply(now, &name, None) {
            return Some(reply);
        }
        if self.to_find.len() >= MAX_LEASES {
            return Some(LeaseReply::Full);
        }
        let subject = Subject { name, process: Serial::NODE, attempt: 0 };
        self.to_find.push_back((subject, Some(caller)));
        None
    }

    /// Ends the claim of `process`, if it has one, and tells the node not to kill it at the lease's
    /// deadline.
    fn release(&mut self, cx: &mut ActorContext<'_>, name: ProcessName, process: ProcessId) {
        if let Some(claim) = self.claims.get(&name).filter(|claim| claim.process == process) {
            cx.demonitor(claim.monitor);
            self.withdraw(cx, &name);
        }
        if (process.node, process.birth) == (cx.me().node, cx.me().birth) {
            Order::Release(process.serial, name).give(cx);
        }
    }

    /// Ends the claim of a process that has ended or does not need the lease. The next process that waits
    /// for the name takes its place.
    fn withdraw(&mut self, cx: &mut ActorContext<'_>, name: &ProcessName) {
        let owner = self.claims.get(name).map(|claim| claim.process);
        for waiter in self.remove(cx.now(), name) {
            let reply = if Some(waiter.process) == owner {
                Some(LeaseReply::Unavailable)
            } else {
                self.acquire(cx, name.clone(), waiter)
            };
            if let Some(reply) = reply {
                waiter.caller.reply(cx, &reply);
            }
        }
    }

    /// Removes a claim and releases its votes. Returns the requests that wait for it.
    fn remove(&mut self, now: Instant, name: &ProcessName) -> Vec<Waiter> {
        let Some(claim) = self.claims.remove(name) else { return Vec::new() };
        self.monitors.remove(&claim.monitor);
        self.to_renew.remove(&(claim.due, name.clone()));
        self.to_acquire.remove(&(claim.due, name.clone()));
        if let State::Holder { renewed } = claim.state {
            self.by_wall_time.remove(&(renewed.wall, name.clone()));
        }

        let options = self.rounds.options();
        let (release_at, callers) = match claim.state {
            State::Candidate { callers, .. } => (now, callers),
            // The holder was killed, but its current handler may still run. Keep the votes until the time
            // that it was promised.
            State::Holder { renewed } if now >= options.kill_at(renewed.monotonic) => {
                (renewed.monotonic + options.working_time(), Vec::new())
            }
            State::Holder { .. } => (now, Vec::new()),
            State::Lost { until } => (until.max(now), Vec::new()),
        };

        self.release_votes(release_at, name, claim.process);
        self.callers -= callers.len();
        callers
    }

    /// Schedules the release of all votes that a process has collected. If the queue is full, they expire instead.
    fn release_votes(&mut self, at: Instant, name: &ProcessName, process: ProcessId) {
        if self.to_release.len() < MAX_LEASES {
            let name = name.clone();
            let process = process.serial;
            let attempt = self.rounds.last();
            self.to_release.insert((at, Subject { name, process, attempt }));
        }
    }

    /// Acts on the results of rounds, begins the rounds that are due, and sets the timer.
    fn run(&mut self, cx: &mut ActorContext<'_>) {
        const KINDS: [Kind; 4] = [Kind::Release, Kind::Renew, Kind::Acquire, Kind::Find];
        self.compare_options(cx);
        self.kill_lapsed_holders(cx);
        self.rounds.expire(cx.now());

        self.apply_decisions(cx);
        while KINDS.into_iter().any(|kind| self.rounds.can_begin(kind) && self.begin(cx, kind)) {
            self.apply_decisions(cx);
        }

        let deadlines = [self.run_fences(cx), self.report_condition(cx), self.rounds.timeout()];
        self.set_timer(cx, deadlines.into_iter().flatten().min());
    }

    /// Sets a timer for the next round that can begin, or for `other_deadline` if that is earlier.
    fn set_timer(&mut self, cx: &mut ActorContext<'_>, other_deadline: Option<Instant>) {
        let due = [
            (Kind::Release, self.to_release.first().map(|(at, _)| *at)),
            (Kind::Renew, self.to_renew.first().map(|(at, _)| *at)),
            (Kind::Acquire, self.to_acquire.first().map(|(at, _)| *at)),
        ];
        let due = due
            .into_iter()
            .filter(|(kind, _)| self.rounds.can_begin(*kind))
            .filter_map(|(_, at)| at);

        // Timers are never canceled. Forget those that have fired, and add one only if it is the earliest.
        self.timers.remove_below(&(cx.now() + Duration::from_nanos(1)));
        if let Some(at) = due.chain(other_deadline).min()
            && self.timers.first().is_none_or(|first| at < *first)
        {
            self.timers.insert(at);
            cx.send_at(at, cx.me(), Bytes::new());
        }
    }

    /// Gives out the fencing tokens that the voters have confirmed. Returns the next deadline.
    fn run_fences(&mut self, cx: &mut ActorContext<'_>) -> Option<Instant> {
        let due = self.fences.run(cx, &self.rounds);
        for (request, fence) in mem::take(&mut self.fences.results) {
            // The holder may have lost its lease while the token was in flight.
            let fence = fence.filter(|_| self.is_from_holder(cx.now(), &request));
            request.reply(cx, fence);
        }

        // A token needs a quorum of live voters that vote for the holder. One of those that elected it may be
        // gone, so renew early to collect the other votes.
        for name in mem::take(&mut self.fences.to_renew) {
            if let Some(claim) = self.claims.get_mut(&name)
                && self.to_renew.remove(&(claim.due, name.clone()))
            {
                claim.due = cx.now();
                self.to_renew.insert((claim.due, name));
            }
        }
        due
    }

    fn is_from_holder(&self, now: Instant, request: &TokenRequest) -> bool {
        let reply = self.local_reply(now, &request.name, Some(request.holder));
        matches!(reply, Some(LeaseReply::Held(_)))
    }

    /// Dispatches a batch of messages from other lease servers, or else the answer to a call to the
    /// token store.
    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        if let Some(mut mail) = self.rounds.take_mail(cx, signal) {
            self.rounds.peers.on_mail(cx, &mut mail);
            // The same mail may hold a conflicting introduction and a request for votes.
            self.compare_options(cx);
            self.fences.on_mail(cx, &self.rounds, &mut mail);
            let room = MAX_LEASES.saturating_sub(self.to_release.len());
            for subject in self.rounds.on_mail(cx, mail).into_iter().take(room) {
                self.to_release.insert((cx.now(), subject));
            }
        } else {
            self.fences.highest.on_signal(cx.now(), signal);
        }
    }

    /// Begins a round for the leases that are due in the queue of `kind`. Returns `false` if there are none.
    fn begin(&mut self, cx: &mut ActorContext<'_>, kind: Kind) -> bool {
        let now = cx.now();
        let options = self.rounds.options();
        // The retry of a renewal is scheduled up front, so that a slow round cannot delay it.
        let retry_at = options.batch_time(now + options.min_length() / 8);
        let kill_after = options.kill_after();

        let Self { rounds, claims, to_release, to_renew, to_acquire, to_find, .. } = self;
        let item = |name, process: ProcessId| {
            (Subject { name, process: process.serial, attempt: 0 }, None)
        };
        rounds.begin(cx, kind, || match kind {
            Kind::Release => pop_due(to_release, now).map(|subject| (subject, None)),
            Kind::Find => to_find.pop_front(),
            Kind::Acquire => {
                let name = pop_due(to_acquire, now)?;
                let process = claims.get(&name)?.process;
                Some(item(name, process))
            }
            Kind::Renew => loop {
                let name = pop_due(to_renew, now)?;
                let claim = claims.get_mut(&name)?;
                // Renewing for a holder that is being killed would only delay the failover.
                if let State::Holder { renewed } = claim.state
                    && now < renewed.monotonic + kill_after
                {
                    claim.due = retry_at;
                    to_renew.insert((retry_at, name.clone()));
                    break Some(item(name, claim.process));
                }
            },
        })
    }
}

impl Protocol for LeaseServer {
    type Call = LeaseCall;
    type Reply = LeaseReply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl GenServer for LeaseServer {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        self.rounds.start(cx);
        self.fences.start(cx, self.rounds.options());
        self.run(cx);
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        call: LeaseCall,
        caller: Caller<LeaseReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        // The application's names are escaped, so that they cannot collide with the library's.
        let to_wire = |name| Namespace::LEASES.to_wire(&name);
        let call = match call {
            LeaseCall::Acquire(name, process) => LeaseCall::Acquire(to_wire(name), process),
            LeaseCall::Release(name, process) => LeaseCall::Release(to_wire(name), process),
            LeaseCall::Holder(name) => LeaseCall::Holder(to_wire(name)),
            from_peer => from_peer,
        };
        self.serve(cx, call, caller);
        CallResult::later()
    }

    fn handle_other_call(&mut self, call: &[u8], from: ReplyTo, cx: &mut ActorContext<'_>) -> bool {
        if from.node == cx.me().node
            && let Some(call) = HolderCall::read(call)
        {
            self.serve_holder(cx, call, from);
            return true;
        }

        let Some(call) = read_library_call::<Self>(call) else { return false };
        self.serve(cx, call, Caller::new(from));
        true
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::Down { number, .. }) => {
                if let Some(name) = self.monitors.remove(&number) {
                    self.withdraw(cx, &name);
                }
            }
            Info::Signal(signal) => self.on_signal(cx, &signal),
            Info::Message { from, payload, .. } => self.on_message(cx, from, &payload),
        }
        self.run(cx);
        Next::Wait
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.add_to(now, overview);
    }

    /// Releases the votes of candidates. The node kills the remaining holders, and their votes are left to
    /// expire, because a killed task may still finish its current handler.
    fn terminate(&mut self, _: &ExitReason, cx: &mut ActorContext<'_>) {
        for (name, claim) in mem::take(&mut self.claims) {
            if matches!(claim.state, State::Candidate { .. }) {
                self.release_votes(cx.now(), &name, claim.process);
            }
        }
        while self.begin(cx, Kind::Release) {}
    }
}

/// Removes the first entry of a queue if it is due.
fn pop_due<T: Ord>(queue: &mut OrderedSet<(Instant, T)>, now: Instant) -> Option<T> {
    let (due, _) = queue.first()?;
    if now < *due {
        return None;
    }
    queue.pop_first().map(|(_, entry)| entry)
}
