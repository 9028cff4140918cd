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
use super::messages::{Found, Question, Request, STARTED, STOP, answer, unserved};
use super::shared::{Activity, Kind, Permit, Tenure};
use super::{
    Activation, KEYED_PREFIX, KeyedError, START_PAUSE, START_TIMEOUT, STOP_TIMEOUT, check_key,
};
use crate::interface::Signal;
use crate::processes::behaviour::Pending;
use crate::processes::description::Description;
use crate::processes::leases::{FenceRequest, LeaseCall, LeaseReply, LeaseServer};
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{
    CommandError, Duration, ExitReason, Failure, Instant, ProcessId, ProcessName, ReplyTo, Serial,
    Target,
};

/// The low bits of a fencing number count the activations under one number of the lease.
pub(super) const ACTIVATION_BITS: u32 = 20;
/// The most questions that wait for the lease, or for one server.
pub(super) const MAX_ASKING: usize = 4_096;
/// The most failed starts that a shard remembers.
pub(super) const MAX_FAILURES: usize = 1_024;
/// The shortest time between two looks at the lease.
const MIN_LOOK: Duration = Duration::from_millis(10);

/// One attempt of a node to hold a shard. The process ends when the attempt fails, when it has handed the
/// shard over, or when the node kills it for the loss of the lease.
#[derive(Debug)]
pub(super) struct Shard {
    kind: Arc<Kind>,
    lease: ProcessName,
    router: ProcessId,
    phase: Phase,
    tenure: Arc<Tenure>,
    lease_call: Option<Pending<LeaseReply>>,
    /// The routers that wait for the end of the attempt.
    asking: Vec<ReplyTo>,
    /// The fencing number of the lease.
    fence: u64,
    /// How many servers this process has started.
    activations: u64,
    servers: BTreeMap<Serial, Slot>,
    keys: BTreeMap<String, Serial>,
    failures: BTreeMap<String, KeyedError>,
    /// Whether a question has come since the last look at the lease.
    was_asked: bool,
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

#[derive(Debug)]
struct Slot {
    key: String,
    state: State,
    activity: Arc<Activity>,
    /// The time of its [`Task::LookAtServer`].
    due: Instant,
    /// The routers that wait for this server, or for the next if it stops.
    asking: Vec<ReplyTo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Starting,
    Running,
    Stopping,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    LookAtLease,
    /// Stops a server that runs and is idle. Kills one that still starts or stops.
    LookAtServer(Serial),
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
            kind,
            lease,
            router,
            phase: Phase::Acquiring,
            tenure: Arc::new(Tenure::new(now)),
            lease_call: None,
            asking: Vec::new(),
            fence: 0,
            activations: 0,
            servers: BTreeMap::new(),
            keys: BTreeMap::new(),
            failures: BTreeMap::new(),
            was_asked: true,
            agenda: Agenda::new(),
            permit: None,
        }
    }

    /// Gets the lease, or learns until when it lasts.
    fn ask_for_lease(&mut self, cx: &mut ActorContext<'_>) {
        let call = LeaseCall::Acquire(self.lease.clone(), cx.me());
        self.lease_call = LeaseServer::on(cx.me().node).call(cx, &call, None).ok();
    }

    fn on_lease_reply(&mut self, cx: &mut ActorContext<'_>, reply: Option<LeaseReply>) {
        let (now, me) = (cx.now(), cx.me());
        let found = match reply {
            Some(LeaseReply::Held(until)) => {
                self.agenda.add(now + (until.since(now) / 2).max(MIN_LOOK), Task::LookAtLease);
                if !self.tenure.extend(until) {
                    self.drain(cx, ExitReason::Normal);
                } else if self.phase == Phase::Acquiring {
                    let request =
                        FenceRequest { name: self.lease.clone(), holder: me, reply_to: me };
                    cx.send(LeaseServer::on(me.node).target(), request.write());
                    self.phase = Phase::Fencing;
                }
                return;
            }
            // If the lease is lost, the node kills this process.
            _ if self.phase != Phase::Acquiring => {
                return self.agenda.add(now + MIN_LOOK, Task::LookAtLease);
            }
            Some(LeaseReply::Taken(holder)) => Ok(holder),
            Some(LeaseReply::OtherOptions(voter)) => Err(KeyedError::OtherOptions(voter)),
            Some(LeaseReply::Full) => Err(KeyedError::TooManyServers),
            _ => Err(KeyedError::NoMajority),
        };
        self.give_up(cx, &found);
    }

    fn on_fence(&mut self, cx: &mut ActorContext<'_>, fence: Option<u64>) {
        let Some(fence) = fence else { return self.give_up(cx, &Err(KeyedError::NoMajority)) };
        (self.fence, self.phase, self.was_asked) = (fence, Phase::Serving, true);
        self.permit = self.kind.counts.shards.take(usize::MAX);
        answer_all(cx, mem::take(&mut self.asking), &Ok(cx.me()));
    }

    fn give_up(&mut self, cx: &mut ActorContext<'_>, found: &Found) {
        answer_all(cx, mem::take(&mut self.asking), found);
        self.drain(cx, ExitReason::Normal);
    }

    /// Stops all servers. The lease is held until the last has ended.
    fn drain(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        if self.phase != Phase::Draining(ExitReason::Shutdown) {
            self.phase = Phase::Draining(reason);
        }
        let mut asking = mem::take(&mut self.asking);
        for serial in self.servers.keys().copied().collect::<Vec<_>>() {
            self.stop(cx, serial);
        }
        self.servers.values_mut().for_each(|slot| asking.append(&mut slot.asking));
        answer_all(cx, asking, &Err(KeyedError::NotRunning));
    }

    fn on_request(&mut self, cx: &mut ActorContext<'_>, reply_to: ReplyTo, payload: &[u8]) {
        self.was_asked = true;
        let Some(Request::Question(question)) = Request::read(payload) else {
            return cx.reply(reply_to, Err(Failure::NotUnderstood));
        };
        let found = match (question, &self.phase) {
            (Question::Find(_), Phase::Acquiring | Phase::Fencing) => {
                wait(&mut self.asking, reply_to)
            }
            (Question::Find(_), Phase::Serving) => Some(Ok(cx.me())),
            (Question::Locate(key), Phase::Serving) => self.locate(cx, key, reply_to),
            _ => Some(Err(KeyedError::NotRunning)),
        };
        if let Some(found) = found {
            answer(cx, reply_to, &found);
        }
    }

    /// Returns the answer, unless the router has to wait for it.
    fn locate(&mut self, cx: &mut ActorContext<'_>, key: String, from: ReplyTo) -> Option<Found> {
        let known = self.keys.get(&key).copied();
        let serial = match known.map_or_else(|| self.activate(cx, key), Ok) {
            Ok(serial) => serial,
            Err(error) => return Some(Err(error)),
        };
        let slot = self.servers.get_mut(&serial)?;
        match slot.state {
            State::Running => Some(Ok(ProcessId { serial, ..cx.me() })),
            State::Starting | State::Stopping => wait(&mut slot.asking, from),
        }
    }

    fn activate(&mut self, cx: &mut ActorContext<'_>, key: String) -> Result<Serial, KeyedError> {
        check_key(&key)?;
        if let Some(error) = self.failures.get(&key) {
            return Err(error.clone());
        }
        let Kind { options, counts, .. } = &*self.kind;
        let permit = counts.servers.take(options.max_servers).ok_or(KeyedError::TooManyServers)?;
        if self.activations == 1 << ACTIVATION_BITS {
            // The next holder gets new numbers.
            self.drain(cx, ExitReason::Normal);
            return Err(KeyedError::NotRunning);
        }
        let fence = (self.fence << ACTIVATION_BITS) + self.activations;
        self.activations += 1;
        let activity = Arc::new(Activity::new(Arc::clone(&self.tenure)));
        let (activation, shard) =
            (Activation { key: key.clone(), fence }, (cx.me(), Arc::clone(&activity)));
        let process = KeyedProcess::new(Arc::clone(&self.kind), activation, shard, permit);
        let (ProcessId { serial, .. }, _) = cx.spawn_monitor(Box::new(process));
        let due = cx.now() + START_TIMEOUT;
        self.agenda.add(due, Task::LookAtServer(serial));
        self.keys.insert(key.clone(), serial);
        let slot = Slot { key, state: State::Starting, activity, due, asking: Vec::new() };
        self.servers.insert(serial, slot);
        Ok(serial)
    }

    fn on_started(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        if slot.state == State::Starting {
            slot.state = State::Running;
            slot.look_at(&mut self.agenda, serial, cx.now() + self.kind.options.idle);
            answer_all(cx, mem::take(&mut slot.asking), &Ok(ProcessId { serial, ..cx.me() }));
        }
    }

    fn look_at_server(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let (now, options) = (cx.now(), &self.kind.options);
        let idle_at = slot.activity.idle_since().unwrap_or(now) + options.idle;
        match slot.state {
            State::Running if options.kept.contains(&slot.key) => {}
            State::Running if now < idle_at => slot.look_at(&mut self.agenda, serial, idle_at),
            State::Running => self.stop(cx, serial),
            State::Starting | State::Stopping => {
                cx.exit(ProcessId { serial, ..cx.me() }, ExitReason::Kill);
            }
        }
    }

    fn stop(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        if mem::replace(&mut slot.state, State::Stopping) != State::Stopping {
            slot.activity.stop();
            slot.look_at(&mut self.agenda, serial, cx.now() + STOP_TIMEOUT);
            cx.send(&ProcessId { serial, ..cx.me() }.into(), STOP.write(&()));
        }
    }

    /// Forgets a server that has ended. `error` is for its callers if it was starting.
    fn on_ended(&mut self, cx: &mut ActorContext<'_>, serial: Serial, error: KeyedError) {
        let Some(Slot { key, state, due, asking, .. }) = self.servers.remove(&serial) else {
            return;
        };
        self.agenda.remove(due, Task::LookAtServer(serial));
        self.keys.remove(&key);
        if state != State::Starting || error == KeyedError::NotRunning {
            // The routers ask again, which starts the next server.
            return answer_all(cx, asking, &Err(KeyedError::NotRunning));
        }
        answer_all(cx, asking, &Err(error.clone()));
        if self.failures.len() < MAX_FAILURES {
            self.agenda.add(cx.now() + START_PAUSE, Task::ForgetFailure(key.clone()));
            self.failures.insert(key, error);
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) {
        if let Some(reply) = self.lease_call.and_then(|call| call.answer(&signal)) {
            return self.on_lease_reply(cx, reply.ok());
        }
        match signal {
            Signal::Down { target, .. } if target == self.router.into() => {
                self.drain(cx, ExitReason::Normal);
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
                self.drain(cx, ExitReason::Shutdown);
            }
            Signal::Exit { .. } => self.drain(cx, ExitReason::Normal),
            _ => {}
        }
    }

    fn perform(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::LookAtLease => {
                let is_used = mem::take(&mut self.was_asked) || !self.servers.is_empty();
                if is_used { self.ask_for_lease(cx) } else { self.drain(cx, ExitReason::Normal) }
            }
            Task::LookAtServer(serial) => self.look_at_server(cx, serial),
            Task::ForgetFailure(key) => _ = self.failures.remove(&key),
        }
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
            Input::Message { payload, .. } => {
                if let Some(serial) = STARTED.read(&payload) {
                    self.on_started(cx, serial);
                } else if let Some(fence) = FenceRequest::read_reply(&payload)
                    && self.phase == Phase::Fencing
                {
                    self.on_fence(cx, fence);
                }
            }
        }
        while let Some(task) = self.agenda.take(cx) {
            self.perform(cx, task);
        }
        if let (Phase::Draining(reason), true) = (&self.phase, self.servers.is_empty()) {
            self.tenure.end();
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

impl Slot {
    /// Moves the next look at this server to another time.
    fn look_at(&mut self, agenda: &mut Agenda<Task>, serial: Serial, at: Instant) {
        agenda.remove(mem::replace(&mut self.due, at), Task::LookAtServer(serial));
        agenda.add(at, Task::LookAtServer(serial));
    }
}

/// Lets a router wait. Returns its answer if too many do.
fn wait(asking: &mut Vec<ReplyTo>, reply_to: ReplyTo) -> Option<Found> {
    if asking.len() >= MAX_ASKING {
        return Some(Err(KeyedError::NotRunning));
    }
    asking.push(reply_to);
    None
}

fn answer_all(cx: &mut ActorContext<'_>, asking: Vec<ReplyTo>, found: &Found) {
    asking.into_iter().for_each(|reply_to| answer(cx, reply_to, found));
}

#[cfg(test)]
impl Shard {
    /// A shard that has started this many servers.
    pub(super) const fn with_activations(mut self, count: u64) -> Self {
        self.activations = count;
        self
    }
}
