//! The silo of one node: acquires leases for slots, and hosts the activations of their actors.

use std::marker::PhantomData;

use partisan_proto::interface::NodeFilter;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, PendingCalls, Protocol, ServerRef,
};
use partisan_proto::{Duration, ExitReason, Instant, NodeId, ProcessId, Signal};
use serde::{Deserialize, Serialize};

use super::activation::{Activation, Grain, Task};
use super::server_name;
use super::votes::{Denied, SLOTS, Slot, Votes};
use crate::draw::mix;
use crate::showcase::applications::kv::tree::hash;

/// The maximum number of times that a request is forwarded.
const MAX_HOPS: u8 = 4;
/// The maximum number of requests that wait for one slot or one activation.
const MAX_WAITING: usize = 1_024;
/// The maximum number of activations on one node.
const MAX_ACTIVE: usize = 65_536;

/// The options of a directory. They must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiloOptions {
    /// The fixed set of voters. A majority of them must agree on which silo serves a slot.
    pub voters: Vec<NodeId>,
    /// How long a vote is valid. After the death of its node, an identifier may be unreachable for
    /// this time.
    pub lease: Duration,
    /// The idle timeout, after which an activation without requests stops.
    pub idle: Duration,
}

/// The requests to a silo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiloCall {
    /// Send a request to a virtual actor, on whichever node it is active. The reply is
    /// [`SiloReply::Answer`] or [`SiloReply::Unavailable`].
    Ask(String, Vec<u8>),
    /// Another silo requests a vote for a slot. The number counts its attempts. The reply is
    /// [`SiloReply::Granted`] or [`SiloReply::Denied`].
    Vote(Slot, (ProcessId, u64)),
    /// Get the number of active virtual actors. The reply is [`SiloReply::Active`].
    Active,
}

/// The replies of a silo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiloReply {
    /// The reply of the virtual actor.
    Answer {
        /// The process of the activation.
        activation: ProcessId,
        /// The reply payload.
        answer: Vec<u8>,
    },
    /// The request was not executed: no silo may serve it now, or too many requests are waiting.
    /// The caller can try again later.
    Unavailable,
    /// The vote was granted.
    Granted,
    /// The vote was denied. Contains the silo that holds it, if any.
    Denied(Option<ProcessId>),
    /// The number of active virtual actors.
    Active(u64),
}

/// The messages between silos.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiloCast {
    /// A request that another silo forwards to this one.
    Pass(Job),
    /// Another silo failed to reach a quorum for a slot in this attempt, and releases the vote.
    GiveBack(Slot, (ProcessId, u64)),
    /// The periodic timer of the silo.
    Tick,
}

/// A request on its way to its virtual actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    id: String,
    request: Vec<u8>,
    caller: Caller<SiloReply>,
    hops: u8,
}

/// An active virtual actor on this node.
#[derive(Debug)]
struct Active {
    process: ProcessId,
    monitor: u64,
    used: Instant,
    /// Whether this activation is shutting down. If so, `waiting` queues requests for the next one.
    is_stopping: bool,
    waiting: Vec<Job>,
}

/// An attempt to acquire or renew the lease of a slot.
#[derive(Debug)]
struct Attempt {
    number: u64,
    /// When the attempt started. The lease is counted from here, which is safe because each voter
    /// counts from the later time at which it votes.
    started_at: Instant,
    /// The number of voters that have not replied.
    outstanding: usize,
    granted: usize,
    held_by: Option<ProcessId>,
    waiting: Vec<Job>,
}

/// The silo of one node.
#[derive(Debug)]
pub struct Silo<G> {
    options: SiloOptions,
    votes: Option<Votes>,
    connected: OrderedSet<NodeId>,
    /// The slots whose leases this silo holds, with their expiry times.
    leases: OrderedMap<Slot, Instant>,
    attempts: OrderedMap<Slot, Attempt>,
    last_attempt: u64,
    /// The pending requests for votes, with their slots.
    vote_requests: PendingCalls<SiloReply, Slot>,
    active: OrderedMap<String, Active>,
    grain: PhantomData<fn() -> G>,
}

/// The slot of an identifier.
fn slot_of(id: &str) -> Slot {
    (hash(&[id.as_bytes()]) % u64::from(SLOTS)) as Slot
}

impl<G: Grain> Silo<G> {
    /// Creates a silo that does not serve any slot yet.
    #[must_use]
    pub fn new(options: SiloOptions) -> Self {
        Self {
            options,
            votes: None,
            connected: OrderedSet::new(),
            leases: OrderedMap::new(),
            attempts: OrderedMap::new(),
            last_attempt: 0,
            vote_requests: PendingCalls::default(),
            active: OrderedMap::new(),
            grain: PhantomData,
        }
    }

    fn can_serve(&self, slot: Slot, now: Instant) -> bool {
        self.leases.get(&slot).is_some_and(|until| now < *until)
    }

    /// Routes a request: delivers it to a local activation, forwards it to the slot's preferred
    /// node by rendezvous hashing, or tries to acquire the slot's lease.
    fn route(&mut self, cx: &mut ActorContext<'_>, job: Job) {
        let slot = slot_of(&job.id);
        let me = cx.me().node;
        if self.can_serve(slot, cx.now()) {
            return self.deliver(cx, slot, job);
        }
        let weight = |node: &NodeId| mix(node.as_u64() ^ mix(u64::from(slot)));
        let home = self.connected.iter().copied().chain([me]).max_by_key(weight).unwrap_or(me);
        match self.attempts.get_mut(&slot) {
            Some(attempt) if attempt.waiting.len() < MAX_WAITING => attempt.waiting.push(job),
            Some(_) => job.caller.reply(cx, &SiloReply::Unavailable),
            // A request that was already forwarded stays here, even if this node prefers another.
            None if home == me || job.hops > 0 => self.request_lease(cx, slot, vec![job]),
            None => forward(cx, home, job),
        }
    }

    /// Delivers a request to the activation, and starts one if necessary.
    fn deliver(&mut self, cx: &mut ActorContext<'_>, slot: Slot, job: Job) {
        if !self.active.contains_key(&job.id) {
            if self.active.len() >= MAX_ACTIVE {
                return job.caller.reply(cx, &SiloReply::Unavailable);
            }
            let (process, monitor) = cx.spawn_monitor(Box::new(Activation(G::activate(&job.id))));
            let used = cx.now();
            let waiting = Vec::new();
            let active = Active { process, monitor, used, is_stopping: false, waiting };
            self.active.insert(job.id.clone(), active);
        }

        let until = self.leases.get(&slot).map_or(0, |until| until.as_nanos());
        let Some(active) = self.active.get_mut(&job.id) else {
            return;
        };
        active.used = cx.now();
        match active.is_stopping {
            true if active.waiting.len() < MAX_WAITING => active.waiting.push(job),
            true => job.caller.reply(cx, &SiloReply::Unavailable),
            false => {
                let Job { id, request, caller, .. } = job;
                let task = Task { id, request, caller, until };
                cx.send(&active.process.into(), task.write());
            }
        }
    }

    /// Requests the lease of a slot from all voters.
    fn request_lease(&mut self, cx: &mut ActorContext<'_>, slot: Slot, waiting: Vec<Job>) {
        let started_at = cx.now();
        let me = cx.me();
        self.last_attempt += 1;
        let number = self.last_attempt;

        let mut granted = 0;
        let mut held_by = None;
        let mut outstanding = 0;
        for voter in self.options.voters.clone() {
            // This node's own vote needs no call.
            if voter == me.node {
                match self.vote(started_at, slot, (me, number)) {
                    SiloReply::Granted => granted += 1,
                    SiloReply::Denied(other) => held_by = other,
                    _ => {}
                }
                continue;
            }
            let silo = ServerRef::<Self>::named(voter, server_name());
            let vote = SiloCall::Vote(slot, (me, number));
            if let Ok(pending) = silo.call(cx, &vote, Some(self.options.lease / 2)) {
                self.vote_requests.push(pending, slot);
                outstanding += 1;
            }
        }

        self.attempts
            .insert(slot, Attempt { number, started_at, outstanding, granted, held_by, waiting });
        self.try_complete(cx, slot);
    }

    fn vote(&mut self, now: Instant, slot: Slot, holder: (ProcessId, u64)) -> SiloReply {
        match self.votes.as_mut().map(|votes| votes.ask(now, slot, holder)) {
            Some(Ok(())) => SiloReply::Granted,
            Some(Err(Denied::Held(other))) => SiloReply::Denied(Some(other)),
            Some(Err(Denied::Young)) | None => SiloReply::Denied(None),
        }
    }

    /// Handles the reply of a voter, or its failure.
    fn on_vote_reply(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let Some((slot, answer)) = self.vote_requests.take(signal) else {
            return;
        };
        if let Some(attempt) = self.attempts.get_mut(&slot) {
            attempt.outstanding -= 1;
            match answer {
                Ok(SiloReply::Granted) => attempt.granted += 1,
                Ok(SiloReply::Denied(Some(other))) => attempt.held_by = Some(other),
                _ => {}
            }
        }
        self.try_complete(cx, slot);
    }

    /// Completes an attempt once it has a quorum, or can no longer get one.
    fn try_complete(&mut self, cx: &mut ActorContext<'_>, slot: Slot) {
        let quorum = self.options.voters.len() / 2 + 1;
        let Some(attempt) = self.attempts.get(&slot) else {
            return;
        };
        let won = attempt.granted >= quorum;
        if !won && attempt.granted + attempt.outstanding >= quorum {
            return;
        }

        let Some(Attempt { number, started_at, held_by, waiting, .. }) =
            self.attempts.remove(&slot)
        else {
            return;
        };
        self.vote_requests.retain(cx, |other| *other != slot);
        if won {
            self.leases.insert(slot, started_at + self.options.lease);
        } else if !self.can_serve(slot, cx.now()) {
            // Release the votes only without a valid lease, because a lease that failed to renew
            // still relies on them.
            self.release_votes(cx, slot, number);
        }

        // Serve the waiting jobs here, or else forward them to the lease's holder.
        for job in waiting {
            match held_by {
                _ if self.can_serve(slot, cx.now()) => self.deliver(cx, slot, job),
                Some(other) if other.node != cx.me().node && job.hops < MAX_HOPS => {
                    forward(cx, other.node, job);
                }
                _ => job.caller.reply(cx, &SiloReply::Unavailable),
            }
        }
    }

    /// Releases the votes of a failed attempt. Otherwise two silos with half of the votes each
    /// could livelock for as long as both receive requests.
    fn release_votes(&mut self, cx: &mut ActorContext<'_>, slot: Slot, attempt: u64) {
        let me = cx.me();
        let holder = (me, attempt);
        for voter in &self.options.voters {
            if *voter == me.node {
                self.votes.iter_mut().for_each(|votes| votes.give_back(slot, holder));
                continue;
            }
            // If the message is lost, the vote expires with its lease.
            let silo = ServerRef::<Self>::named(*voter, server_name());
            _ = silo.cast(cx, &SiloCast::GiveBack(slot, holder));
        }
    }

    /// Stops activations that are idle or have lost their lease, and renews the other leases.
    fn on_tick(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.leases.retain(|_, until| now < *until);

        let mut used = OrderedSet::new();
        for (id, active) in &mut self.active {
            let slot = slot_of(id);
            let idle = now >= active.used + self.options.idle;
            if !active.is_stopping && (idle || !self.leases.contains_key(&slot)) {
                active.is_stopping = true;
                cx.exit(active.process, ExitReason::Shutdown);
            }
            if !active.is_stopping {
                used.insert(slot);
            }
        }

        for slot in used {
            if !self.attempts.contains_key(&slot) {
                self.request_lease(cx, slot, Vec::new());
            }
        }
    }

    /// Handles the exit of an activation, and routes the requests that were queued behind it.
    fn on_activation_exit(&mut self, cx: &mut ActorContext<'_>, monitor: u64) {
        let exited = self.active.iter().find(|(_, active)| active.monitor == monitor);
        if let Some(id) = exited.map(|(id, _)| id.clone())
            && let Some(active) = self.active.remove(&id)
        {
            active.waiting.into_iter().for_each(|job| self.route(cx, job));
        }
    }
}

/// Forwards a request to the silo on another node.
fn forward(cx: &mut ActorContext<'_>, node: NodeId, job: Job) {
    let job = Job { hops: job.hops + 1, ..job };
    // If the message is lost, the caller times out.
    _ = ServerRef::<SiloProtocol>::named(node, server_name()).cast(cx, &SiloCast::Pass(job));
}

/// The protocol of silos, independent of the type of their actors.
#[derive(Debug)]
struct SiloProtocol;

impl Protocol for SiloProtocol {
    type Call = SiloCall;
    type Reply = SiloReply;
    type Cast = SiloCast;
}

impl<G: Grain> Protocol for Silo<G> {
    type Call = SiloCall;
    type Reply = SiloReply;
    type Cast = SiloCast;
}

impl<G: Grain> GenServer for Silo<G> {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        self.votes = Some(Votes::new(self.options.lease, cx.now()));
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        Init::Run(self.handle_cast(SiloCast::Tick, cx))
    }

    fn handle_call(
        &mut self,
        call: SiloCall,
        caller: Caller<SiloReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match call {
            SiloCall::Ask(id, request) => {
                self.route(cx, Job { id, request, caller, hops: 0 });
                CallResult::later()
            }
            SiloCall::Vote(slot, holder) => CallResult::reply(self.vote(cx.now(), slot, holder)),
            SiloCall::Active => CallResult::reply(SiloReply::Active(self.active.len() as u64)),
        }
    }

    fn handle_cast(&mut self, cast: SiloCast, cx: &mut ActorContext<'_>) -> Next<Self> {
        match cast {
            SiloCast::Pass(job) => self.route(cx, job),
            SiloCast::GiveBack(slot, holder) => {
                self.votes.iter_mut().for_each(|votes| votes.give_back(slot, holder));
            }
            SiloCast::Tick => {
                self.on_tick(cx);
                // Encoding this message cannot fail.
                let me = ServerRef::<Self>::new(cx.me());
                _ = me.cast_after(cx, self.options.lease / 4, &SiloCast::Tick);
            }
        }
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::NodeUp { instance, .. }) => {
                self.connected.insert(instance.node);
            }
            Info::Signal(Signal::NodeDown { instance, .. }) => {
                self.connected.remove(&instance.node);
            }
            Info::Signal(Signal::Down { number, .. }) => self.on_activation_exit(cx, number),
            Info::Signal(signal @ Signal::Answer { .. }) => self.on_vote_reply(cx, &signal),
            _ => {}
        }
        Next::Wait
    }
}
