//! The process that holds the lease of one shard, and starts and stops its servers.
//!
//! ```text
//! Acquiring --lease--> Fencing --token--> Serving --move, shutdown or no use--> Draining --> end
//! ```
//!
//! A key never has two servers, because only the holder of the lease starts any, the next server of a key
//! starts only after the previous one has exited, and the shard keeps the lease until all of them have ended.
//!
//! Routers ask the shard to locate a key, and then call its server directly. Starts and stops usually hit the
//! application's database, so each first needs a [`Ticket`] from [admission control](super::admission).

mod crash_loops;
mod hand_over;
mod shutdown;
mod starts;
mod stops;

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::mem;

use self::crash_loops::CrashLoops;
use self::shutdown::Shutdown;
use self::starts::PendingStart;
use self::stops::Purpose;
use super::activity::{Gate, Tenure};
use super::admission::Ticket;
use super::agenda::Agenda;
use super::local::{ADMITTED, MOVE, RENEW, as_nested};
use super::messages::{Found, Question, Request, STARTED, answer, unserved};
use super::moving::Move;
use super::shared::{Kind, Permit};
use super::slot::{Slot, Waiters};
use super::{HANG_WARNING, KEYED_PREFIX, KeyedError, ShardId};
use crate::interface::Signal;
use crate::processes::behaviour::{Pending, Report};
use crate::processes::description::Description;
use crate::processes::{Actor, ActorContext, Input};
use crate::services::leases::{Clocks, FenceRequest, LeaseCall, LeaseReply, LeaseServer, Offset};
use crate::services::library_call::call_as_library;
use crate::types::log::{Text, Variant, debug};
use crate::types::ordered::OrderedMap;
use crate::types::{
    CommandError, Duration, ExitReason, Failure, Instant, ProcessId, ProcessName, ReplyTo, Serial,
    Target,
};

/// A server's fencing token is the lease's token, followed by this many bits that count the shard's activations.
pub(super) const ACTIVATION_BITS: u32 = 20;
/// After this many activations, a shard asks for its next token, so that it has one long before it runs out.
const NEXT_FENCE_AFTER: u64 = 1 << (ACTIVATION_BITS - 1);
/// The maximum number of failed starts that a shard remembers, and of keys whose servers have crashed.
pub(super) const MAX_FAILURES: usize = 1_024;
/// How long an aborted server has to exit before it is killed. A kill is worse, because the callers of its
/// queued requests never learn that those did not run.
pub(super) const ABORT_TIMEOUT: Duration = Duration::from_millis(100);
/// After this long, a router that waits for a server is told the cause of the delay, and asks again.
pub(super) const EXPLAIN_AFTER: Duration = Duration::from_millis(250);
/// The shortest time between two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time between two polls of a wait that may be long.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One attempt of a node to hold a shard. The process ends when the attempt fails, when it has handed the
/// shard over, or when the node kills it for the loss of the lease.
#[derive(Debug)]
pub(super) struct Shard {
    kind: Arc<Kind>,
    lease: ProcessName,
    router: ProcessId,
    began: Instant,
    phase: Phase,
    /// The lease's validity, shared with the servers so that they can check it before each step.
    tenure: Arc<Tenure>,
    /// When a late renewal last ended a pause of the servers.
    resumed_at: Option<Instant>,
    lease_call: Option<Pending<LeaseReply>>,
    /// When [`Task::CheckLease`] is due.
    lease_due: Instant,
    /// An upper bound on how long one renewal lets the shard work.
    working_time: Duration,
    /// `None` on a machine that is never suspended.
    clocks: Option<Clocks>,
    /// The routers that wait to learn whether this process gets the lease.
    waiters: Waiters,
    /// The latest fencing token of the lease.
    fence: u64,
    /// How many servers this process has started with that token.
    activations: u64,
    /// Whether a request for a token is open.
    awaits_fence: bool,
    servers: OrderedMap<Serial, Slot>,
    keys: OrderedMap<String, Serial>,
    pending: OrderedMap<String, PendingStart>,
    queued: QueuedTickets,
    /// The idle servers about which a [`Request::HasCall`] is open, by the number of that call.
    idle_checks: OrderedMap<u64, Serial>,
    /// Recent start failures by key. Callers get the cached error until the backoff ends.
    failures: OrderedMap<String, KeyedError>,
    crash_loops: CrashLoops,
    /// Whether a router has sent a request since the last check of the lease.
    was_asked: bool,
    /// When a router last sent a request.
    asked_at: Instant,
    /// Whether the router wants the shard on another host. [`Task::BeginMove`] acts on it.
    should_move: bool,
    /// `Some` while the shard waits to move to another host.
    moving: Option<Move>,
    /// When [`Task::CheckMove`] is due.
    move_due: Instant,
    /// The shard's ticket in the queue of shards that wait to drain.
    turn: Option<Ticket>,
    /// Which requests may start a server. It closes while the shard pauses for a move.
    gate: Gate,
    /// `Some` once the node stops or leaves.
    shutdown: Option<Shutdown>,
    /// `Shutdown` tells the router that the node stops.
    exit_reason: ExitReason,
    agenda: Agenda<Task>,
    /// Counts this shard in the node's metrics, from when it begins to serve.
    permit: Option<Permit>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// Waits for the lease.
    Acquiring,
    /// Waits for the fencing token.
    Fencing,
    Serving,
    /// Stops its servers, and exits after the last one.
    Draining,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    CheckLease,
    /// Reports this server if the step that began at this time is still in progress.
    CheckStep(Serial, Instant),
    BeginMove,
    CheckMove,
    /// Stops a server that is idle, or kills one that takes too long to start or to stop.
    CheckServer(Serial),
    /// Tells the routers that wait for this server whether it is starting or stopping.
    Explain(Serial),
    /// Sheds the queued start of this key if no router waits for it any more.
    CheckPending(String),
    ForgetFailure(String),
    /// Drains without waiting for admission or for a slow server, because the node shuts down.
    Drain,
    /// Checks whether a drain during a shutdown holds callers up.
    CheckDrain,
    /// Serves again, because the drain is slow.
    Reopen,
}

/// The actions that wait for admission, by ticket number.
#[derive(Debug, Default)]
struct QueuedTickets {
    purposes: OrderedMap<u64, Queued>,
    /// Whether this step has dropped a ticket, which may have made room for another.
    has_dropped: bool,
}

/// What the shard does once a ticket is admitted.
#[derive(Debug)]
enum Queued {
    Start(String),
    Stop(Serial, Purpose),
    /// The drain of the whole shard.
    Turn,
}

impl Shard {
    pub(super) fn new(
        now: Instant,
        kind: Arc<Kind>,
        lease: ProcessName,
        router: ProcessId,
    ) -> Self {
        Self {
            clocks: kind.options.clocks.read().map(|reading| Clocks::new(reading, now)),
            kind,
            lease,
            router,
            began: now,
            phase: Phase::Acquiring,
            tenure: Arc::new(Tenure::new(now)),
            resumed_at: None,
            lease_call: None,
            lease_due: now,
            working_time: Duration::ZERO,
            waiters: Waiters::default(),
            fence: 0,
            activations: 0,
            awaits_fence: false,
            servers: OrderedMap::new(),
            keys: OrderedMap::new(),
            pending: OrderedMap::new(),
            queued: QueuedTickets::default(),
            idle_checks: OrderedMap::new(),
            failures: OrderedMap::new(),
            crash_loops: CrashLoops::default(),
            was_asked: true,
            asked_at: now,
            should_move: false,
            moving: None,
            move_due: now,
            turn: None,
            gate: Gate::Open,
            shutdown: None,
            exit_reason: ExitReason::Normal,
            agenda: Agenda::new(),
            permit: None,
        }
    }

    /// Gets the lease, or learns until when it lasts.
    fn ask_for_lease(&mut self, cx: &mut ActorContext<'_>) {
        let call = LeaseCall::Acquire(self.lease.clone(), cx.me());
        self.lease_call = call_as_library(cx, &LeaseServer::on(cx.me().node), call, None).ok();
    }

    fn set_lease_timer(&mut self, at: Instant) {
        self.agenda.reschedule(&mut self.lease_due, at, || Task::CheckLease);
    }

    /// Handles the lease server's reply, which is `None` if the call failed. If the first request
    /// is not granted, the shard ends, and tells the waiting routers the holder or the error.
    fn on_lease_reply(&mut self, cx: &mut ActorContext<'_>, reply: Option<LeaseReply>) {
        let found = match reply {
            Some(LeaseReply::Held(until)) => return self.on_held(cx, until),
            // A refresh has failed, so retry. If the lease is really lost, the node kills this process.
            _ if self.phase != Phase::Acquiring => {
                return self.set_lease_timer(cx.now() + MIN_POLL_INTERVAL);
            }
            Some(LeaseReply::Taken(holder)) => Ok(holder),
            Some(LeaseReply::OtherOptions(node)) => Err(KeyedError::OtherOptions(node)),
            Some(LeaseReply::Full) => Err(KeyedError::TooManyServers),
            _ => Err(KeyedError::NoMajority),
        };
        self.abandon(cx, &found);
    }

    /// Handles a granted or refreshed lease, which lets the shard work until `until`.
    fn on_held(&mut self, cx: &mut ActorContext<'_>, until: Instant) {
        let now = cx.now();
        if self.phase == Phase::Acquiring {
            // The votes were requested after this process began, so this is an upper bound.
            self.working_time = until.since(self.began);
        } else if self.is_paused(now) {
            self.resumed_at = Some(now);
        }

        let mut delay = (until.since(now) / 2).max(MIN_POLL_INTERVAL);
        let mut offset = None;
        if let Some((clocks, reading)) = self.clocks.as_mut().zip(self.kind.options.clocks.read()) {
            // Votes from before a suspend may have expired. The servers wait for a renewal that began after it.
            let last_suspend = clocks.compare(reading, now);
            let is_trusted = until >= last_suspend + self.working_time;
            offset = is_trusted.then(|| clocks.offset());
            if !is_trusted {
                delay = delay.min(SLOW_POLL_INTERVAL);
            }
        }
        self.set_lease_timer(now + delay);

        if !self.tenure.renew(offset, until) {
            // The shared deadline has overflowed, which takes 49 days on a 32-bit target. Start afresh.
            self.drain(cx);
        } else if self.phase == Phase::Acquiring {
            self.ask_for_fence(cx);
            self.phase = Phase::Fencing;
        }
    }

    fn ask_for_fence(&mut self, cx: &mut ActorContext<'_>) {
        if !mem::replace(&mut self.awaits_fence, true) {
            let me = cx.me();
            let request = FenceRequest { name: self.lease.clone(), holder: me, reply_to: me };
            cx.send(LeaseServer::on(me.node).target(), request.write());
        }
    }

    /// Takes the fencing token for a new server. Returns `None` if all are used, until the voters confirm the next.
    fn take_fence(&mut self, cx: &mut ActorContext<'_>) -> Option<u64> {
        if self.activations >= NEXT_FENCE_AFTER {
            self.ask_for_fence(cx);
        }
        let count = Some(self.activations).filter(|count| *count < 1 << ACTIVATION_BITS)?;
        self.activations += 1;
        Some((self.fence << ACTIVATION_BITS) + count)
    }

    /// Whether the servers wait for a renewal, because the lease may have expired.
    fn is_paused(&self, now: Instant) -> bool {
        let is_trusted = |reading| self.tenure.is_trusted(Offset::of(reading));
        !(self.tenure.is_valid(now) && self.kind.options.clocks.read().is_none_or(is_trusted))
    }

    /// Handles the reply to a request for a token. Only the first one is needed to serve.
    fn on_fence(&mut self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        self.awaits_fence = false;
        if let Some(fence) = fence.filter(|fence| *fence > self.fence) {
            self.fence = fence;
            self.activations = 0;
        }

        match (&self.phase, fence) {
            (Phase::Fencing, Some(_)) => self.begin_serving(cx),
            (Phase::Fencing, None) => self.abandon(cx, &Err(KeyedError::NoMajority)),
            // The next start asks again.
            (_, None) => {
                let wait = (self.number(), KeyedError::NoMajority);
                self.kind.counts.note_wait(cx, &self.kind.options, wait);
            }
            (_, Some(_)) => {}
        }
    }

    fn begin_serving(&mut self, cx: &mut ActorContext<'_>) {
        debug!(
            cx,
            "shard acquired",
            kind = Text(&self.kind.options.kind()),
            shard = self.number(),
            process = cx.me().serial.0
        );

        self.phase = Phase::Serving;
        self.was_asked = true;
        self.permit = self.kind.counts.shards.take(usize::MAX);
        self.waiters.answer(cx, &Ok(cx.me()));
    }

    /// Ends a failed attempt to get the shard. `found` tells the routers the actual holder, or the error.
    fn abandon(&mut self, cx: &mut ActorContext<'_>, found: &Found) {
        if let Err(error @ (KeyedError::NoMajority | KeyedError::OtherOptions(_))) = found {
            self.kind.counts.note_wait(cx, &self.kind.options, (self.number(), error.clone()));
        }
        debug!(
            cx,
            "shard not acquired",
            kind = Text(&self.kind.options.kind()),
            shard = self.number(),
            holder = found.as_ref().ok().map(|holder| holder.node),
            reason = found.as_ref().err().map(|error| Variant(error))
        );
        self.waiters.answer(cx, found);
        self.drain(cx);
    }

    /// Handles a router's request to find this shard's holder, or to locate the server of a key.
    fn on_request(&mut self, cx: &mut ActorContext<'_>, from: ReplyTo, payload: &[u8]) {
        self.was_asked = true;
        self.asked_at = cx.now();
        let nested = as_nested(payload);
        let Some(Request::Question(question)) = Request::read(nested.unwrap_or(payload)) else {
            return cx.reply(from, Err(Failure::NotUnderstood));
        };

        let can_serve = match self.phase {
            Phase::Acquiring | Phase::Fencing => false,
            Phase::Serving => true,
            Phase::Draining => nested.is_some() && self.serves_nested(cx, from.node),
        };

        // `None` means that the router was queued, and is answered later.
        let found = match (question, &self.phase) {
            (Question::Find(_), Phase::Acquiring | Phase::Fencing) => {
                let is_queued = self.waiters.add(from);
                if is_queued { None } else { Some(Err(KeyedError::NotRunning)) }
            }
            (Question::Find(_), _) if can_serve => Some(Ok(cx.me())),
            (Question::Locate(key), _) if can_serve => self.locate(cx, key, from, nested.is_some()),
            _ => {
                self.on_refused(cx.now());
                Some(Err(KeyedError::NotRunning))
            }
        };
        if let Some(found) = found {
            answer(cx, from, &found);
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) {
        if let Some(reply) = self.lease_call.and_then(|call| call.answer(&signal)) {
            self.lease_call = None;
            return self.on_lease_reply(cx, reply.ok());
        }

        match signal {
            Signal::Answer { number, result } => self.on_idle_check(cx, number, result.ok()),
            Signal::Down { target, .. } if target == self.router.into() => {
                self.shut_down(cx, ExitReason::Normal);
            }
            Signal::Down { target: Target::Process(server), reason, .. } => {
                // This exit reason says that the server ran none of its queued requests, so callers may retry.
                let error = if reason == unserved(server) {
                    KeyedError::NotRunning
                } else {
                    KeyedError::Start(reason)
                };
                self.on_ended(cx, server.serial, error);
            }
            Signal::NotSpawned { process, error: CommandError::Stopping } => {
                self.on_ended(cx, process.serial, KeyedError::NotRunning);
            }
            Signal::NotSpawned { process, .. } => {
                self.on_ended(cx, process.serial, KeyedError::TooManyServers);
            }
            Signal::Exit { from, .. } if from.serial == Serial::NODE => {
                self.shut_down(cx, ExitReason::Shutdown);
            }
            Signal::Exit { .. } => self.shut_down(cx, ExitReason::Normal),
            _ => {}
        }
    }

    fn on_message(&mut self, cx: &mut ActorContext<'_>, payload: &[u8]) {
        if let Some(serial) = STARTED.read(payload) {
            self.on_started(cx, serial);
        } else if let Some(ticket) = ADMITTED.read::<u64>(payload) {
            match self.queued.purposes.remove(&ticket) {
                Some(Queued::Start(key)) => self.on_start_admitted(cx, key),
                Some(Queued::Stop(serial, purpose)) => self.on_stop_admitted(cx, serial, purpose),
                Some(Queued::Turn) => self.continue_hand_over(cx),
                // The ticket was used or dropped while this message was on its way.
                None => {}
            }
        } else if let Some(is_moving) = MOVE.read(payload) {
            self.on_placement(cx, is_moving);
        } else if RENEW.read(payload) == Some(()) && self.lease_call.is_none() {
            // A server is blocked until it sees a renewal, so refresh the lease early.
            self.set_lease_timer(self.lease_due.min(cx.now() + MIN_POLL_INTERVAL));
        } else if let Some(fence) = FenceRequest::read_reply(payload)
            && self.awaits_fence
        {
            self.on_fence(cx, fence);
        }
    }

    fn perform(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::CheckLease => {
                self.watch_steps();
                // An unused shard releases its lease, which saves the renewals.
                let is_used = mem::take(&mut self.was_asked) || !self.servers.is_empty();
                if is_used { self.ask_for_lease(cx) } else { self.drain(cx) }
            }
            Task::CheckStep(serial, began) => self.on_step_timer(cx, serial, began),
            Task::BeginMove => self.set_moving(cx, self.should_move),
            Task::CheckMove => self.continue_hand_over(cx),
            Task::CheckServer(serial) => self.on_server_timer(cx, serial),
            Task::Explain(serial) => {
                if let Some(slot) = self.servers.get_mut(&serial) {
                    slot.waiters.answer(cx, &Err(slot.cause_of_wait()));
                }
            }
            Task::CheckPending(key) => self.on_pending_timer(cx, &key),
            Task::ForgetFailure(key) => _ = self.failures.remove(&key),
            Task::Drain if self.phase == Phase::Serving => self.drain(cx),
            Task::Drain => {}
            Task::CheckDrain => self.check_drain(cx),
            Task::Reopen if self.shutdown.is_none() => _ = self.reopen(cx),
            Task::Reopen => {}
        }
    }

    /// Schedules a check of each step that is in progress, because a server that blocks its thread
    /// cannot report itself. This shares the lease's timer, so an idle shard wakes no more often.
    fn watch_steps(&mut self) {
        if !self.tenure.take_search() {
            return;
        }
        for (serial, slot) in self.servers.iter() {
            if let Some(began) = slot.activity.step_began() {
                self.agenda.add(began + HANG_WARNING, Task::CheckStep(*serial, began));
            }
        }
    }

    fn on_step_timer(&self, cx: &mut ActorContext<'_>, serial: Serial, began: Instant) {
        if let Some(slot) = self.servers.get(&serial)
            && slot.activity.claim_step(began)
        {
            let kind = self.kind.options.kind().into();
            let blocked = cx.now().since(began);
            cx.report(Report::KeyBlocksThread { kind, key: slot.key.clone(), blocked });
        }
    }

    /// Parses the shard number from the end of the lease name.
    fn number(&self) -> ShardId {
        self.lease
            .as_str()
            .rsplit('-')
            .next()
            .and_then(|suffix| suffix.parse().ok())
            .unwrap_or_default()
    }
}

impl QueuedTickets {
    /// Returns whether a ticket is already admitted. If not, records the action to take on its admission.
    fn admit_or_queue(&mut self, ticket: &Ticket, purpose: impl FnOnce() -> Queued) -> bool {
        let is_admitted = ticket.is_admitted();
        if !is_admitted {
            self.purposes.insert(ticket.id(), purpose());
        }
        is_admitted
    }

    /// Drops a ticket, if there is one, together with the action that waited for it.
    fn cancel(&mut self, ticket: &mut Option<Ticket>) {
        if let Some(ticket) = ticket.take() {
            self.purposes.remove(&ticket.id());
            self.has_dropped = true;
        }
    }
}

impl Actor for Shard {
    fn is_of_library(&self) -> bool {
        true
    }

    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.monitor(self.router);
        self.ask_for_lease(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } => self.on_request(cx, reply_to, &payload),
            Input::Signal(signal) => self.on_signal(cx, signal),
            Input::Message { payload, .. } => self.on_message(cx, &payload),
        }

        while let Some(task) = self.agenda.take(cx) {
            self.perform(cx, task);
        }
        if mem::take(&mut self.queued.has_dropped) {
            self.kind.admission.dispatch(cx);
        }

        if self.phase == Phase::Draining && self.servers.is_empty() {
            self.tenure.end();
            self.report_move(cx);
            cx.end(self.exit_reason.clone());
        }
    }

    fn stops_its_children(&self) -> bool {
        true
    }

    fn label(&self) -> Cow<'static, str> {
        format!("shard {}", self.lease.as_str().trim_start_matches(KEYED_PREFIX)).into()
    }

    fn describe(&self) -> Description {
        Description::library()
    }
}

impl Drop for Shard {
    /// The servers of a shard that was killed take no more steps.
    fn drop(&mut self) {
        self.tenure.end();
    }
}

#[cfg(test)]
impl Shard {
    /// A shard that has started this many servers with a token.
    pub(super) const fn with_activations(mut self, fence: u64, count: u64) -> Self {
        self.fence = fence;
        self.activations = count;
        self
    }
}
