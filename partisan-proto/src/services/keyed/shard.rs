//! The process that holds the lease of one shard, and starts and stops its servers.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::activation::KeyedProcess;
use super::agenda::Agenda;
use super::local::{LOOK, MOVE, RENEW, as_nested};
use super::messages::{Found, Question, Request, STARTED, STOP, answer, unserved};
use super::moving::{Move, Plan};
use super::shared::{Activity, Gate, Kind, Permit, Tenure};
use super::slot::{Asking, Slot, State};
use super::{
    Activation, KEYED_PREFIX, KeyedError, START_PAUSE, START_TIMEOUT, ShardId, StopCause, check_key,
};
use crate::interface::Signal;
use crate::processes::behaviour::{Pending, Report};
use crate::processes::description::Description;
use crate::processes::names::call_as_library;
use crate::processes::{Actor, ActorContext, Input};
use crate::services::leases::{Clocks, FenceRequest, LeaseCall, LeaseReply, LeaseServer};
use crate::types::{
    CommandError, Duration, ExitReason, Failure, Instant, ProcessId, ProcessName, ReplyTo, Serial,
    Target, TraceParent,
};

/// The low bits of a fencing number count the activations under one number of the lease.
pub(super) const ACTIVATION_BITS: u32 = 20;
/// The most failed starts that a shard remembers.
pub(super) const MAX_FAILURES: usize = 1_024;
/// How long a server has to end once it is told to do so at once. Then it is killed, and the callers of the
/// requests in its mailbox cannot know that those have not run.
pub(super) const ABORT_TIMEOUT: Duration = Duration::from_millis(100);
/// A router that has waited this long for a server learns why, and asks again.
pub(super) const EXPLAIN_AFTER: Duration = Duration::from_millis(250);
/// The shortest time between two looks at anything.
const MIN_LOOK: Duration = Duration::from_millis(10);
/// The time between two looks at a wait that may be long.
const SLOW_LOOK: Duration = Duration::from_millis(50);

/// One attempt of a node to hold a shard. The process ends when the attempt fails, when it has handed the
/// shard over, or when the node kills it for the loss of the lease.
#[derive(Debug)]
pub(super) struct Shard {
    kind: Arc<Kind>,
    lease: ProcessName,
    router: ProcessId,
    began: Instant,
    phase: Phase,
    tenure: Arc<Tenure>,
    lease_call: Option<Pending<LeaseReply>>,
    /// The time of its [`Task::LookAtLease`].
    lease_due: Instant,
    /// At least the time for which a renewal lasts.
    working_time: Duration,
    /// `None` on a machine that is never suspended.
    clocks: Option<Clocks>,
    /// The routers that wait for the end of the attempt.
    asking: Asking,
    /// The fencing number of the lease.
    fence: u64,
    /// How many servers this process has started.
    activations: u64,
    servers: BTreeMap<Serial, Slot>,
    keys: BTreeMap<String, Serial>,
    failures: BTreeMap<String, KeyedError>,
    /// Whether a question has come since the last look at the lease.
    was_asked: bool,
    /// `Some` while the shard is wanted elsewhere.
    moving: Option<Move>,
    /// The time of its [`Task::LookAtMove`].
    move_due: Instant,
    /// For which requests the shard starts a server while it serves.
    gate: Gate,
    /// The end of the grace, once the node stops or leaves.
    deadline: Option<Instant>,
    agenda: Agenda<Task>,
    permit: Option<Permit>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Acquiring,
    Fencing,
    Serving,
    /// The process ends with this reason when its servers have.
    Draining(ExitReason),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    LookAtLease,
    LookAtMove,
    /// Stops a server that runs and is idle. Ends one that takes too long to start or to stop.
    LookAtServer(Serial),
    /// Tells the routers that wait for a server why they do.
    Explain(Serial),
    ForgetFailure(String),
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
            lease_call: None,
            lease_due: now,
            working_time: Duration::ZERO,
            asking: Asking::default(),
            fence: 0,
            activations: 0,
            servers: BTreeMap::new(),
            keys: BTreeMap::new(),
            failures: BTreeMap::new(),
            was_asked: true,
            moving: None,
            move_due: now,
            gate: Gate::Open,
            deadline: None,
            agenda: Agenda::new(),
            permit: None,
        }
    }

    /// Gets the lease, or learns until when it lasts.
    fn ask_for_lease(&mut self, cx: &mut ActorContext<'_>) {
        let call = LeaseCall::Acquire(self.lease.clone(), cx.me());
        self.lease_call = call_as_library(cx, &LeaseServer::on(cx.me().node), call, None).ok();
    }

    fn look_at_lease_at(&mut self, at: Instant) {
        self.agenda.reschedule(&mut self.lease_due, at, || Task::LookAtLease);
    }

    fn on_lease_reply(&mut self, cx: &mut ActorContext<'_>, reply: Option<LeaseReply>) {
        let found = match reply {
            Some(LeaseReply::Held(until)) => return self.on_held(cx, until),
            // If the lease is lost, the node kills this process.
            _ if self.phase != Phase::Acquiring => {
                return self.look_at_lease_at(cx.now() + MIN_LOOK);
            }
            Some(LeaseReply::Taken(holder)) => Ok(holder),
            Some(LeaseReply::OtherOptions(node)) => Err(KeyedError::OtherOptions(node)),
            Some(LeaseReply::Full) => Err(KeyedError::TooManyServers),
            _ => Err(KeyedError::NoMajority),
        };
        self.give_up(cx, &found);
    }

    fn on_held(&mut self, cx: &mut ActorContext<'_>, until: Instant) {
        let (now, me) = (cx.now(), cx.me());
        if self.phase == Phase::Acquiring {
            // The node asked for these votes after this process began.
            self.working_time = until.since(self.began);
        }
        let mut pause = (until.since(now) / 2).max(MIN_LOOK);
        if let Some((clocks, reading)) = self.clocks.as_mut().zip(self.kind.options.clocks.read()) {
            let is_trusted = until >= clocks.compare(reading, now) + self.working_time;
            self.tenure.trust(is_trusted.then(|| clocks.offset()));
            pause = if is_trusted { pause } else { pause.min(SLOW_LOOK) };
        }
        self.look_at_lease_at(now + pause);
        if !self.tenure.extend(until) {
            self.drain(cx);
        } else if self.phase == Phase::Acquiring {
            let request = FenceRequest { name: self.lease.clone(), holder: me, reply_to: me };
            cx.send(LeaseServer::on(me.node).target(), request.write());
            self.phase = Phase::Fencing;
        }
    }

    fn on_fence(&mut self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        let Some(fence) = fence else { return self.give_up(cx, &Err(KeyedError::NoMajority)) };
        (self.fence, self.phase, self.was_asked) = (fence, Phase::Serving, true);
        self.permit = self.kind.counts.shards.take(usize::MAX);
        self.asking.answer(cx, &Ok(cx.me()));
    }

    fn give_up(&mut self, cx: &mut ActorContext<'_>, found: &Found) {
        if let Err(error @ (KeyedError::NoMajority | KeyedError::OtherOptions(_))) = found {
            self.kind.counts.note_wait(cx, &self.kind.options, (self.number(), error.clone()));
        }
        self.asking.answer(cx, found);
        self.drain(cx);
    }

    fn set_moving(&mut self, cx: &mut ActorContext<'_>, is_moving: bool) {
        match self.phase {
            Phase::Acquiring | Phase::Fencing if is_moving => self.drain(cx),
            Phase::Serving if is_moving && self.moving.is_none() => {
                self.moving = Some(Move::new(cx.now(), self.kind.counts.moving.take(usize::MAX)));
                self.look_at_move(cx);
            }
            Phase::Serving if !is_moving && self.moving.take().is_some() => {
                self.set_gates(cx, Gate::Open, None);
            }
            _ => {}
        }
    }

    /// Drains the shard if no server works. Otherwise helps the servers to get there.
    fn look_at_move(&mut self, cx: &mut ActorContext<'_>) {
        let (Some(moving), Phase::Serving, now) = (&mut self.moving, &self.phase, cx.now()) else {
            return;
        };
        let Some(Plan { gate, last, to_stop }) = moving.plan(now, &self.servers) else {
            return self.drain(cx);
        };
        to_stop.into_iter().for_each(|serial| self.stop(cx, serial, StopCause::Move));
        self.set_gates(cx, gate, last);
        let pause = if gate == Gate::Open { SLOW_LOOK } else { MIN_LOOK };
        self.agenda.reschedule(&mut self.move_due, now + pause, || Task::LookAtMove);
    }

    /// Gives all servers this gate. `last` begins only nested requests, or none.
    fn set_gates(&mut self, cx: &mut ActorContext<'_>, gate: Gate, last: Option<Serial>) {
        self.gate = gate;
        for (&serial, slot) in &mut self.servers {
            let gate = if last == Some(serial) { gate.max(Gate::Nested) } else { gate };
            let (before, server) = (slot.activity.gate(), ProcessId { serial, ..cx.me() });
            if slot.state != State::Running || before == gate || before == Gate::Final {
                continue;
            }
            slot.activity.set_gate(gate);
            if gate == Gate::Open {
                slot.announce(cx, server);
            } else if slot.activity.busy_since().is_some() {
                cx.send(&server.into(), LOOK.write(&()));
            }
        }
    }

    /// Drains the shard within the grace, because its node stops or leaves.
    fn hurry(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        self.deadline.get_or_insert_with(|| cx.now() + self.kind.options.grace);
        if self.phase != Phase::Draining(ExitReason::Shutdown) {
            self.phase = Phase::Draining(reason);
        }
        self.drain(cx);
    }

    /// Stops all servers. The lease is held until the last has ended.
    fn drain(&mut self, cx: &mut ActorContext<'_>) {
        if !matches!(self.phase, Phase::Draining(_)) {
            self.phase = Phase::Draining(ExitReason::Normal);
        }
        let moves = Err(KeyedError::NotRunning);
        self.asking.answer(cx, &moves);
        self.servers.values_mut().for_each(|slot| slot.asking.answer(cx, &moves));
        for serial in self.servers.keys().copied().collect::<Vec<_>>() {
            self.stop(cx, serial, self.cause_of_drain());
        }
    }

    const fn cause_of_drain(&self) -> StopCause {
        if self.deadline.is_some() { StopCause::Shutdown } else { StopCause::Move }
    }

    /// Whether a server of a shard that drains may still wait for a nested request.
    fn serves_nested(&self, now: Instant) -> bool {
        match self.deadline {
            Some(deadline) => now < deadline,
            // Handlers of other shards go on, and would keep this one forever.
            None => self.servers.values().any(|slot| !slot.is_extra),
        }
    }

    fn on_request(&mut self, cx: &mut ActorContext<'_>, from: ReplyTo, payload: &[u8]) {
        self.was_asked = true;
        let nested = as_nested(payload);
        let Some(Request::Question(question)) = Request::read(nested.unwrap_or(payload)) else {
            return cx.reply(from, Err(Failure::NotUnderstood));
        };
        let serves = match self.phase {
            Phase::Acquiring | Phase::Fencing => false,
            Phase::Serving => true,
            Phase::Draining(_) => nested.is_some() && self.serves_nested(cx.now()),
        };
        let found = match (question, &self.phase) {
            (Question::Find(_), Phase::Acquiring | Phase::Fencing) => {
                (!self.asking.add(from)).then_some(Err(KeyedError::NotRunning))
            }
            (Question::Find(_), _) if serves => Some(Ok(cx.me())),
            (Question::Locate(key), _) if serves => self.locate(cx, key, from, nested.is_some()),
            _ => Some(Err(KeyedError::NotRunning)),
        };
        if let Some(found) = found {
            answer(cx, from, &found);
        }
    }

    /// Returns the answer, unless the router has to wait for it.
    fn locate(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: String,
        from: ReplyTo,
        is_nested: bool,
    ) -> Option<Found> {
        let serial = match self.keys.get(&key) {
            Some(serial) => *serial,
            None if self.phase == Phase::Serving && !self.gate.admits(is_nested) => {
                return Some(Err(KeyedError::NotRunning));
            }
            None => match self.activate(cx, key, cx.trace_of(&from)) {
                Ok(serial) => serial,
                Err(error) => return Some(Err(error)),
            },
        };
        let slot = self.servers.get_mut(&serial)?;
        if slot.state != State::Starting && slot.activity.gate().admits(is_nested) {
            return Some(slot.found(cx.now(), ProcessId { serial, ..cx.me() }, from));
        }
        if slot.asking.is_empty() {
            self.agenda.add(cx.now() + EXPLAIN_AFTER, Task::Explain(serial));
        }
        (!slot.asking.add(from)).then_some(Err(KeyedError::NotRunning))
    }

    fn activate(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: String,
        trace: Option<TraceParent>,
    ) -> Result<Serial, KeyedError> {
        check_key(&key)?;
        if let Some(error) = self.failures.get(&key) {
            return Err(error.clone());
        }
        let (Kind { options, counts, .. }, now) = (&*self.kind, cx.now());
        let permit = counts.servers.take(options.max_servers).ok_or(KeyedError::TooManyServers)?;
        if self.activations == 1 << ACTIVATION_BITS {
            // The next holder gets new numbers.
            self.drain(cx);
            return Err(KeyedError::NotRunning);
        }
        let fence = (self.fence << ACTIVATION_BITS) + self.activations;
        self.activations += 1;
        let is_extra = self.phase != Phase::Serving;
        let activity = Arc::new(Activity::new(Arc::clone(&self.tenure), now));
        activity.set_gate(if is_extra { Gate::Nested } else { Gate::Open });
        let activation = Activation { key: key.clone(), fence, activity: Arc::clone(&activity) };
        let process = KeyedProcess::new(Arc::clone(&self.kind), activation, cx.me(), permit);
        let (ProcessId { serial, .. }, _) = cx.spawn_monitor(Box::new(process.traced(trace)));
        let (state, asking) = (State::Starting, Asking::default());
        self.keys.insert(key.clone(), serial);
        let slot = Slot { key, state, activity, due: now, is_extra, asking, located_at: now };
        self.servers.insert(serial, slot);
        self.look_at(serial, now + if is_extra { self.kind.options.grace } else { START_TIMEOUT });
        Ok(serial)
    }

    fn on_started(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        if slot.state == State::Starting {
            slot.state = State::Running;
            slot.announce(cx, ProcessId { serial, ..cx.me() });
            let pause = if slot.is_extra { MIN_LOOK } else { self.kind.options.idle };
            self.look_at(serial, cx.now() + pause);
        }
    }

    /// Moves the next look at a server to another time, or to the end of the grace.
    fn look_at(&mut self, serial: Serial, at: Instant) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let deadline = self.deadline.filter(|_| slot.state != State::Aborted);
        let at = deadline.map_or(at, |deadline| deadline.min(at));
        self.agenda.reschedule(&mut slot.due, at, || Task::LookAtServer(serial));
    }

    fn look_at_server(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let (now, options) = (cx.now(), &self.kind.options);
        let (server, has_time) =
            (ProcessId { serial, ..cx.me() }, self.deadline.is_none_or(|it| now < it));
        let idle_at = slot.activity.idle_since().unwrap_or(now) + options.idle;
        let grace_end = slot.activity.awaited_until().unwrap_or(now) + options.grace;
        match slot.state {
            State::Running if has_time && slot.expects_callers(now) => {
                let pause = if slot.is_extra { MIN_LOOK } else { options.idle.max(SLOW_LOOK) };
                self.look_at(serial, now + pause);
            }
            State::Running if slot.is_extra => self.stop(cx, serial, self.cause_of_drain()),
            State::Running if options.kept.contains(&slot.key) => {}
            State::Running if now < idle_at => self.look_at(serial, idle_at),
            State::Running => self.stop(cx, serial, StopCause::Idle),
            State::Stopping if has_time && now < grace_end => self.look_at(serial, grace_end),
            State::Stopping => {
                slot.state = State::Aborted;
                slot.activity.abort();
                cx.send(&server.into(), STOP.write(&()));
                self.look_at(serial, now + ABORT_TIMEOUT);
            }
            State::Starting | State::Aborted => cx.exit(server, ExitReason::Kill),
        }
    }

    fn stop(&mut self, cx: &mut ActorContext<'_>, serial: Serial, cause: StopCause) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        if matches!(slot.state, State::Starting | State::Running) {
            slot.state = State::Stopping;
            // In a shutdown the server may still work, and so may handlers that call it.
            let is_shutdown = cause == StopCause::Shutdown;
            slot.activity.set_gate(if is_shutdown { Gate::Nested } else { Gate::Final });
            slot.activity.stop(cause);
            cx.send(&ProcessId { serial, ..cx.me() }.into(), STOP.write(&()));
            self.look_at(serial, cx.now() + self.kind.options.grace);
        }
    }

    /// Forgets a server that has ended. `error` is for its callers if it was starting.
    fn on_ended(&mut self, cx: &mut ActorContext<'_>, serial: Serial, error: KeyedError) {
        let Some(mut slot) = self.servers.remove(&serial) else { return };
        self.agenda.remove(slot.due, Task::LookAtServer(serial));
        self.keys.remove(&slot.key);
        if let Some(reason) = slot.crash(&error) {
            self.kind.counts.note_crash();
            let (kind, key) = (self.kind.options.kind().into(), slot.key.clone());
            cx.report(Report::KeyCrashed { kind, key, reason });
        }
        if self.moving.is_some() {
            // Before its callers start the next server here.
            self.agenda.reschedule(&mut self.move_due, cx.now(), || Task::LookAtMove);
        }
        // A handler has set a timer at the moment at which this process found the server idle. The next server
        // can set it again.
        if slot.activity.is_kept()
            && slot.activity.stop_cause() == Some(StopCause::Idle)
            && (&self.phase, self.gate) == (&Phase::Serving, Gate::Open)
        {
            _ = self.activate(cx, slot.key.clone(), None);
        }
        if slot.state != State::Starting || error == KeyedError::NotRunning {
            // The routers ask again, which starts the next server.
            return slot.asking.answer(cx, &Err(KeyedError::NotRunning));
        }
        slot.asking.answer(cx, &Err(error.clone()));
        if self.failures.len() < MAX_FAILURES {
            self.agenda.add(cx.now() + START_PAUSE, Task::ForgetFailure(slot.key.clone()));
            self.failures.insert(slot.key, error);
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) {
        if let Some(reply) = self.lease_call.and_then(|call| call.answer(&signal)) {
            self.lease_call = None;
            return self.on_lease_reply(cx, reply.ok());
        }
        match signal {
            Signal::Down { target, .. } if target == self.router.into() => {
                self.hurry(cx, ExitReason::Normal);
            }
            Signal::Down { target: Target::Process(server), reason, .. } => {
                let error = match reason == unserved(server) {
                    true => KeyedError::NotRunning,
                    false => KeyedError::Start(reason),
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
                self.hurry(cx, ExitReason::Shutdown);
            }
            Signal::Exit { .. } => self.hurry(cx, ExitReason::Normal),
            _ => {}
        }
    }

    fn on_message(&mut self, cx: &mut ActorContext<'_>, payload: &[u8]) {
        if let Some(serial) = STARTED.read(payload) {
            self.on_started(cx, serial);
        } else if let Some(is_moving) = MOVE.read(payload) {
            self.set_moving(cx, is_moving);
        } else if RENEW.read(payload) == Some(()) && self.lease_call.is_none() {
            self.look_at_lease_at(self.lease_due.min(cx.now() + MIN_LOOK));
        } else if let Some(fence) = FenceRequest::read_reply(payload)
            && self.phase == Phase::Fencing
        {
            self.on_fence(cx, fence);
        }
    }

    fn perform(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::LookAtLease => {
                let is_used = mem::take(&mut self.was_asked) || !self.servers.is_empty();
                if is_used { self.ask_for_lease(cx) } else { self.drain(cx) }
            }
            Task::LookAtMove => self.look_at_move(cx),
            Task::LookAtServer(serial) => self.look_at_server(cx, serial),
            Task::Explain(serial) => {
                if let Some(slot) = self.servers.get_mut(&serial) {
                    slot.asking.answer(cx, &Err(slot.cause_of_wait()));
                }
            }
            Task::ForgetFailure(key) => _ = self.failures.remove(&key),
        }
    }

    /// Reports and counts the end of a shard that another host is to take.
    fn report_move(&self, cx: &mut ActorContext<'_>) {
        let (now, grace) = (cx.now(), self.kind.options.grace);
        let waited = match (&self.moving, self.deadline) {
            _ if self.permit.is_none() || self.kind.counts.is_alone() => return,
            (Some(moving), _) => now.since(moving.began),
            (None, Some(deadline)) => (now + grace).since(deadline),
            (None, None) => return,
        };
        self.kind.counts.note_move();
        let kind = self.kind.options.kind().into();
        cx.report(Report::ShardMoved { kind, shard: self.number(), waited });
    }

    /// Returns the number of the shard, with which the name of its lease ends.
    fn number(&self) -> ShardId {
        self.lease.as_str().rsplit('-').next().and_then(|it| it.parse().ok()).unwrap_or_default()
    }
}

impl Actor for Shard {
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
        if let (Phase::Draining(reason), true) = (&self.phase, self.servers.is_empty()) {
            self.tenure.end();
            self.report_move(cx);
            cx.end(reason.clone());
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
    /// A shard that has started this many servers.
    pub(super) const fn with_activations(mut self, count: u64) -> Self {
        self.activations = count;
        self
    }
}
