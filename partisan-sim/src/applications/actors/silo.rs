//! The silo of one node. It knows which slots the node may serve, and activates their virtual
//! actors.

use std::marker::PhantomData;

use partisan_proto::interface::NodeFilter;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, PendingCalls, Protocol, ServerRef,
};
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Duration, ExitReason, Instant, NodeId, ProcessId, Signal};
use serde::{Deserialize, Serialize};

use super::activation::{Activation, Grain, Task};
use super::server_name;
use super::votes::{Denied, SLOTS, Slot, Votes};
use crate::applications::kv::tree::hash;
use crate::draw::mix;

/// The maximum number of times that a request is passed on.
const MAX_HOPS: u8 = 4;
/// The maximum number of requests that wait for one slot or one activation.
const MAX_WAITING: usize = 1_024;
/// The maximum number of activations on one node.
const MAX_ACTIVE: usize = 65_536;

/// The options of a directory. They must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiloOptions {
    /// The nodes that vote. More than half of them must agree on which silo serves a slot. The
    /// voters do not change.
    pub voters: Vec<NodeId>,
    /// How long a vote is valid. After the death of its node, an identifier may be unreachable for
    /// this time.
    pub lease: Duration,
    /// After this time without requests an activation ends.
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
    /// The answer of the virtual actor.
    Answer {
        /// The process of the activation.
        activation: ProcessId,
        /// The answer.
        answer: Vec<u8>,
    },
    /// The request was not executed: no silo may serve it now, or too many requests are waiting.
    /// The caller can try again later.
    Unavailable,
    /// The vote was given.
    Granted,
    /// The vote was denied. The other silo that has it, if any.
    Denied(Option<ProcessId>),
    /// The number of active virtual actors.
    Active(u64),
}

/// The messages between silos.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiloCast {
    /// A request that another silo passes on to this one.
    Pass(Job),
    /// Another silo got too few votes for a slot in this attempt, so the vote for it is free again.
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
    /// Whether the silo waits for the end of this activation, and the requests for the next one.
    ending: bool,
    waiting: Vec<Job>,
}

/// An attempt to get or renew the permission to serve a slot.
#[derive(Debug)]
struct Attempt {
    number: u64,
    /// The start of the attempt. The lease counts from this time, since the votes are given later.
    asked: Instant,
    /// The number of voters that have not replied.
    open: usize,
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
    /// The slots that the silo may serve, and until when.
    held: OrderedMap<Slot, Instant>,
    attempts: OrderedMap<Slot, Attempt>,
    last_attempt: u64,
    /// The pending requests for votes, with their slots.
    asked: PendingCalls<SiloReply, Slot>,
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
            held: OrderedMap::new(),
            attempts: OrderedMap::new(),
            last_attempt: 0,
            asked: PendingCalls::default(),
            active: OrderedMap::new(),
            grain: PhantomData,
        }
    }

    fn may_serve(&self, slot: Slot, now: Instant) -> bool {
        self.held.get(&slot).is_some_and(|until| now < *until)
    }

    /// Handles a request: gives it to the activation, passes it to another silo, or starts an
    /// attempt to serve its slot.
    fn take(&mut self, cx: &mut ActorContext<'_>, job: Job) {
        let slot = slot_of(&job.id);
        let me = cx.me().node;
        if self.may_serve(slot, cx.now()) {
            return self.hand_over(cx, slot, job);
        }
        let liking = |node: &NodeId| mix(node.as_u64() ^ mix(u64::from(slot)));
        let home = self.connected.iter().copied().chain([me]).max_by_key(liking).unwrap_or(me);
        match self.attempts.get_mut(&slot) {
            Some(attempt) if attempt.waiting.len() < MAX_WAITING => attempt.waiting.push(job),
            Some(_) => job.caller.reply(cx, &SiloReply::Unavailable),
            None if home == me || job.hops > 0 => self.attempt(cx, slot, vec![job]),
            None => pass(cx, home, job),
        }
    }

    /// Gives a request to the activation, which is started if necessary.
    fn hand_over(&mut self, cx: &mut ActorContext<'_>, slot: Slot, job: Job) {
        if !self.active.contains_key(&job.id) {
            if self.active.len() >= MAX_ACTIVE {
                return job.caller.reply(cx, &SiloReply::Unavailable);
            }
            let (process, monitor) = cx.spawn_monitor(Box::new(Activation(G::activate(&job.id))));
            let used = cx.now();
            let waiting = Vec::new();
            let active = Active { process, monitor, used, ending: false, waiting };
            self.active.insert(job.id.clone(), active);
        }
        let until = self.held.get(&slot).map_or(0, |until| until.as_nanos());
        let Some(active) = self.active.get_mut(&job.id) else {
            return;
        };
        active.used = cx.now();
        match active.ending {
            true if active.waiting.len() < MAX_WAITING => active.waiting.push(job),
            true => job.caller.reply(cx, &SiloReply::Unavailable),
            false => {
                let Job { id, request, caller, .. } = job;
                let task = Task { id, request, caller, until };
                cx.send(&active.process.into(), task.write());
            }
        }
    }

    /// Asks all voters for a slot.
    fn attempt(&mut self, cx: &mut ActorContext<'_>, slot: Slot, waiting: Vec<Job>) {
        let asked = cx.now();
        let me = cx.me();
        self.last_attempt += 1;
        let number = self.last_attempt;
        let mut granted = 0;
        let mut held_by = None;
        let mut open = 0;
        for voter in self.options.voters.clone() {
            if voter == me.node {
                match self.vote(asked, slot, (me, number)) {
                    SiloReply::Granted => granted += 1,
                    SiloReply::Denied(other) => held_by = other,
                    _ => {}
                }
                continue;
            }
            let silo = ServerRef::<Self>::named(voter, server_name());
            let vote = SiloCall::Vote(slot, (me, number));
            if let Ok(pending) = silo.call(cx, &vote, Some(self.options.lease / 2)) {
                self.asked.push(pending, slot);
                open += 1;
            }
        }
        self.attempts.insert(slot, Attempt { number, asked, open, granted, held_by, waiting });
        self.conclude(cx, slot);
    }

    fn vote(&mut self, now: Instant, slot: Slot, holder: (ProcessId, u64)) -> SiloReply {
        match self.votes.as_mut().map(|votes| votes.ask(now, slot, holder)) {
            Some(Ok(())) => SiloReply::Granted,
            Some(Err(Denied::Held(other))) => SiloReply::Denied(Some(other)),
            Some(Err(Denied::Young)) | None => SiloReply::Denied(None),
        }
    }

    /// Handles the reply of a voter, or its failure.
    fn answered(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let Some((slot, answer)) = self.asked.take(signal) else {
            return;
        };
        if let Some(attempt) = self.attempts.get_mut(&slot) {
            attempt.open -= 1;
            match answer {
                Ok(SiloReply::Granted) => attempt.granted += 1,
                Ok(SiloReply::Denied(Some(other))) => attempt.held_by = Some(other),
                _ => {}
            }
        }
        self.conclude(cx, slot);
    }

    /// Ends an attempt if its result is certain.
    fn conclude(&mut self, cx: &mut ActorContext<'_>, slot: Slot) {
        let needed = self.options.voters.len() / 2 + 1;
        let Some(attempt) = self.attempts.get(&slot) else {
            return;
        };
        let won = attempt.granted >= needed;
        if !won && attempt.granted + attempt.open >= needed {
            return;
        }
        let Some(Attempt { number, asked, held_by, waiting, .. }) = self.attempts.remove(&slot)
        else {
            return;
        };
        self.asked.retain(cx, |other| *other != slot);
        if won {
            self.held.insert(slot, asked + self.options.lease);
        } else if !self.may_serve(slot, cx.now()) {
            self.give_back(cx, slot, number);
        }
        for job in waiting {
            match held_by {
                _ if self.may_serve(slot, cx.now()) => self.hand_over(cx, slot, job),
                Some(other) if other.node != cx.me().node && job.hops < MAX_HOPS => {
                    pass(cx, other.node, job);
                }
                _ => job.caller.reply(cx, &SiloReply::Unavailable),
            }
        }
    }

    /// Gives back the votes of an attempt that got too few. Otherwise two silos, each with half of
    /// the votes, could block each other as long as both get requests.
    fn give_back(&mut self, cx: &mut ActorContext<'_>, slot: Slot, attempt: u64) {
        let mine = (cx.me(), attempt);
        for voter in &self.options.voters {
            if *voter == mine.0.node {
                self.votes.iter_mut().for_each(|votes| votes.give_back(slot, mine));
                continue;
            }
            // If the message is lost, the vote expires with its lease.
            let silo = ServerRef::<Self>::named(*voter, server_name());
            _ = silo.cast(cx, &SiloCast::GiveBack(slot, mine));
        }
    }

    /// Ends activations that the silo may not serve any more or that are not in use, and renews the
    /// leases of the others.
    fn tick(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.held.retain(|_, until| now < *until);
        let mut used = OrderedSet::new();
        for (id, active) in &mut self.active {
            let slot = slot_of(id);
            let idle = now >= active.used + self.options.idle;
            if !active.ending && (idle || !self.held.contains_key(&slot)) {
                active.ending = true;
                cx.exit(active.process, ExitReason::Shutdown);
            }
            if !active.ending {
                used.insert(slot);
            }
        }
        for slot in used {
            if !self.attempts.contains_key(&slot) {
                self.attempt(cx, slot, Vec::new());
            }
        }
    }

    /// An activation has ended. The requests that waited for its end are handled now.
    fn ended(&mut self, cx: &mut ActorContext<'_>, monitor: u64) {
        let ended = self.active.iter().find(|(_, active)| active.monitor == monitor);
        if let Some(id) = ended.map(|(id, _)| id.clone())
            && let Some(active) = self.active.remove(&id)
        {
            active.waiting.into_iter().for_each(|job| self.take(cx, job));
        }
    }
}

/// Passes a request to the silo on another node.
fn pass(cx: &mut ActorContext<'_>, node: NodeId, job: Job) {
    let job = Job { hops: job.hops + 1, ..job };
    // If the message is lost, the caller's time-out ends the request.
    _ = ServerRef::<Passing>::named(node, server_name()).cast(cx, &SiloCast::Pass(job));
}

/// The protocol of silos, independent of the type of their actors.
#[derive(Debug)]
struct Passing;

impl Protocol for Passing {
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
                self.take(cx, Job { id, request, caller, hops: 0 });
                CallResult::later()
            }
            SiloCall::Vote(slot, holder) => CallResult::reply(self.vote(cx.now(), slot, holder)),
            SiloCall::Active => CallResult::reply(SiloReply::Active(self.active.len() as u64)),
        }
    }

    fn handle_cast(&mut self, cast: SiloCast, cx: &mut ActorContext<'_>) -> Next<Self> {
        match cast {
            SiloCast::Pass(job) => self.take(cx, job),
            SiloCast::GiveBack(slot, holder) => {
                self.votes.iter_mut().for_each(|votes| votes.give_back(slot, holder));
            }
            SiloCast::Tick => {
                self.tick(cx);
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
            Info::Signal(Signal::Down { number, .. }) => self.ended(cx, number),
            Info::Signal(signal @ Signal::Answer { .. }) => self.answered(cx, &signal),
            _ => {}
        }
        Next::Wait
    }
}
