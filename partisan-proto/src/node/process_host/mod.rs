//! Runs all processes, mailboxes and functions of one node, for a single-threaded driver.
//!
//! A [`ProcessHost`] sits between a [`Node`] and its driver. The driver only decides when each
//! process takes its next step:
//!
//! ```
//! use partisan_proto::driver::process_host::{HostEvent, ProcessHost};
//! use partisan_proto::{Action, Event, Instant, Node, Outbox};
//!
//! /// Handles an event and all that follows from it. Returns the actions for the network.
//! /// Call it with `Event::Wake` at `out.wake_at` or at `host.wake_at()`, whichever comes first.
//! fn pump(now: Instant, node: &mut Node, host: &mut ProcessHost, out: &mut Outbox, event: Event) -> Vec<Action> {
//!     let mut rest = Vec::new();
//!     let mut next = Some(HostEvent::Node(event));
//!     while let Some(event) = next {
//!         match event {
//!             HostEvent::Node(event) => {
//!                 host.handle(node, now, event, out);
//!                 let actions = out.actions.drain(..);
//!                 rest.extend(actions.filter_map(|action| host.on_action(node, action)));
//!             }
//!             // A fair driver queues the process, and reads its sockets in between.
//!             HostEvent::Ready(process) => host.run(now, process),
//!             other => println!("{other:?}"),
//!         }
//!         next = host.poll(now, node);
//!     }
//!     rest
//! }
//! ```
//!
//! **The host does not own its node.** Each effect of a process reaches the node as an ordinary
//! event, one at a time, so that a simulator can record and check it. In return, the driver must
//! follow the calling rules of [`ProcessHost::poll`].
//!
//! An actor that waits for something outside its context, such as a channel, makes progress only
//! when the driver calls [`ProcessHost::resume`].

mod effects;
mod functions;
mod life;
mod mailbox_map;
mod mailboxes;
mod overview;
mod shrinking;
mod startup;
mod stopping;
#[cfg(test)]
mod tests;

pub use functions::{Function, Spawnable};

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::task::{Context, Waker};

use self::effects::Awaited;
use self::functions::Functions;
use self::mailbox_map::Key;
use self::mailboxes::Mailboxes;
use self::startup::Startup;
use super::Node;
use super::built_in::RemoteSpawn;
use crate::interface::{Action, Command, Event, HeldSenders, Notification, Outbox, Signal};
use crate::node::stop::Stop;
use crate::processes::behaviour::{Report, TimeOfDay};
use crate::processes::host::HostStatus;
use crate::processes::host::{
    Catch, Pacing, Place, ReportLimit, Runner, ShutdownReport, Step, catch_panic,
};
use crate::processes::mailbox::{Load, OVERFLOW_BYTES};
use crate::processes::{Actor, ActorContext, Effect, Input};
use crate::types::log::NodeNames;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::rtt::RttEstimator;
use crate::types::usage::TimedUsage;
use crate::types::{
    CommandError, ExitReason, Instant, LossCause, NodeId, ProcessId, Serial, Ticket,
};
use crate::wire::Destination;

/// The ticket of the host's own commands. The driver must not use it.
pub const HOST_TICKET: Ticket = Ticket(u64::MAX);

/// The processes of one incarnation of a node, with their mailboxes, and the functions that the
/// node offers. The [module](self) shows how to drive it.
#[derive(Debug)]
pub struct ProcessHost {
    /// The process of the node itself.
    me: ProcessId,
    options: HostOptions,
    /// The time of the last event.
    now: Instant,
    time_of_day: TimeOfDay,
    rtt: RttEstimator,
    node_names: NodeNames,
    status: HostStatus,
    last_serial: u64,
    processes: OrderedMap<Serial, Process>,
    mailboxes: Mailboxes,
    functions: Functions,
    counters: HostCounters,
    report_limit: ReportLimit,
    events: VecDeque<HostEvent>,
    /// The effects of steps that are not performed yet.
    effects: VecDeque<(Serial, Effect)>,
    /// An empty buffer that is reused for the effects of each step.
    effect_buffer: Vec<Effect>,
    /// The usage of `effects` and `effect_buffer`.
    usage: TimedUsage,
    /// What each command in `events` is for. The node replies in the same order.
    awaited: VecDeque<Awaited>,
    /// The processes for which [`HostEvent::Ready`] is due.
    ready: VecDeque<Serial>,
    /// The actors that [wait](Actor::is_waiting) for something outside their context.
    resumable: OrderedSet<Serial>,
    /// One entry per effect to retry. Processes are served round-robin, and each retries its oldest
    /// effect.
    retry_queue: VecDeque<Serial>,
    /// The effects that are blocked on a peer, oldest first. They are retried by `retry_at`.
    blocked: Vec<Head>,
    retry_at: Option<Instant>,
    /// The sends that are blocked because their remote receiver applies backpressure.
    held: HeldSenders<Vec<Head>>,
    /// The forwarder to which the topic server last sent a publication.
    forwarder: Option<(NodeId, Destination)>,
    routes_version: u64,
    without_signal_room: OrderedSet<NodeId>,
    /// When the output of each process must be polled.
    deadlines: OrderedSet<(Instant, Serial)>,
    startup: Option<Startup>,
    is_retiring: bool,
    stop: Option<Box<Stop>>,
    /// What the driver's connections still have to write, during that shutdown.
    unsent_bytes: usize,
    /// What it has cut and when the connections must be closed, once it is over.
    stopped: Option<Box<(ShutdownReport, Instant)>>,
}

/// Identifies the effect at the head of one of a process's output queues.
type Head = (Serial, Place);

#[derive(Debug)]
struct Process {
    runner: Runner,
    label: Cow<'static, str>,
    state: State,
    /// Whether the driver has yet to run the process for the last [`HostEvent::Ready`].
    is_ready: bool,
    /// Its entry in `deadlines`.
    deadline: Option<Instant>,
}

#[derive(Debug)]
enum State {
    /// The node has not accepted the actor yet.
    Spawning,
    /// Spawned suspended by another node, which has not released it yet.
    Held(Box<RemoteSpawn>),
    /// Its first step is due.
    Starting,
    Running,
    /// It has no actor: the application reads its inputs and acts on its behalf.
    Attached,
}

/// The settings of a [`ProcessHost`].
#[derive(Clone, Copy, Debug)]
pub struct HostOptions {
    /// The limit of the inbox, and of the mailbox of each process.
    pub mailbox: Load,
    /// How many bytes all mailboxes together accept beyond their limits, while backpressure
    /// propagates to the senders.
    pub overflow_bytes: usize,
    /// Wraps every call into actors and functions, to catch panics.
    pub catch: Catch,
    /// If true, [`ProcessHost::on_action`] returns the messages for names without a mailbox and the
    /// requests for unknown functions, and the inbox exists only while it is open.
    pub returns_unclaimed: bool,
}

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            mailbox: Load::MAILBOX,
            overflow_bytes: OVERFLOW_BYTES,
            catch: catch_panic,
            returns_unclaimed: false,
        }
    }
}

/// A request or notification from a [`ProcessHost`] to its driver.
#[derive(Debug)]
#[non_exhaustive]
pub enum HostEvent {
    /// Give this event to [`ProcessHost::handle`], and its actions to [`ProcessHost::on_action`].
    Node(Event),
    /// Call [`ProcessHost::run`] for this process, now or later.
    Ready(Serial),
    /// A mailbox of the application or of an attached process is no longer empty.
    Readable(Destination),
    /// A process has emitted a report for the operator's log.
    Report {
        /// The process.
        process: ProcessId,
        /// What it reports.
        report: Box<Report>,
    },
    /// The node has refused a process of [`ProcessHost::spawn`] or [`ProcessHost::attach`].
    NotSpawned {
        /// The identifier that the process would have had.
        process: ProcessId,
        /// The reason.
        error: CommandError,
    },
    /// A process has exited.
    Ended {
        /// The process.
        process: ProcessId,
        /// The reason.
        reason: ExitReason,
    },
    /// All processes have exited after [`ProcessHost::stop`]. The driver should now send the node
    /// [`Command::Stop`](crate::Command::Stop).
    Stopped,
}

/// The cumulative counters of a [`ProcessHost`] since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostCounters {
    /// Messages that reached the mailbox of a process.
    pub delivered: u64,
    /// Messages without a receiver, or whose receiver has exited before it took them:
    /// [`LossCause::NoReceiver`] and [`LossCause::Unhandled`].
    pub undeliverable: u64,
    /// Messages, broadcasts and requests that found the mailbox of a process full. The message is
    /// accepted, the broadcast is lost, and the request fails.
    pub overflowed: u64,
    /// Messages that were dropped because the inbox was full and was never opened.
    pub unopened: u64,
    /// Warnings that processes reported.
    pub warnings: u64,
    /// Errors that processes reported.
    pub errors: u64,
    /// Messages of processes that could not be sent: [`LossCause::Unreachable`], [`LossCause::Unsendable`] and
    /// [`LossCause::SenderOverflow`].
    pub casts_lost: u64,
}

impl ProcessHost {
    /// Creates a host without processes, which serves this node for the node's lifetime.
    #[must_use]
    pub fn new(now: Instant, node: &Node, options: HostOptions) -> Self {
        let me = node.own_process();
        let drops_late = false;
        Self {
            me,
            options,
            now,
            time_of_day: TimeOfDay::default(),
            rtt: node.rtt_estimator(),
            node_names: node.names(),
            status: HostStatus::new(node.supervisor_seed(), drops_late),
            last_serial: Serial::NODE.0,
            processes: OrderedMap::new(),
            mailboxes: Mailboxes::new(now, node, &options),
            functions: Functions::new(node),
            counters: HostCounters::default(),
            report_limit: ReportLimit::default(),
            events: VecDeque::new(),
            effects: VecDeque::new(),
            effect_buffer: Vec::new(),
            usage: TimedUsage::default(),
            awaited: VecDeque::new(),
            ready: VecDeque::new(),
            resumable: OrderedSet::new(),
            retry_queue: VecDeque::new(),
            blocked: Vec::new(),
            retry_at: None,
            held: HeldSenders::default(),
            forwarder: None,
            routes_version: node.routes().version(),
            without_signal_room: OrderedSet::new(),
            deadlines: OrderedSet::new(),
            startup: node.is_starting().then(Startup::default),
            is_retiring: false,
            stop: None,
            unsent_bytes: 0,
            stopped: None,
        }
    }

    /// Lets the node handle an event. The driver calls this in place of [`Node::handle`].
    pub fn handle(&mut self, node: &mut Node, now: Instant, event: Event, out: &mut Outbox) {
        self.now = now;
        let has_drained = matches!(event, Event::Drained { .. });
        let name = self.mailboxes.directory.changed_by(&event);
        self.report_startup(node, now, out);
        self.pass_trace(node, &event);
        if self.status.is_stopping() {
            node.handle(now, Event::ProcessesStopping, out);
            self.track_queued_requests();
        }
        if self.is_goodbye(&event) {
            node.handle(now, Event::ServingStopped, out);
        }
        match event {
            Event::Command { ticket: HOST_TICKET, command: Command::Send(send) } => {
                let sender = self.sender();
                let receivers = self.mailboxes.receivers(&self.options);
                node.send_from(now, HOST_TICKET, sender, send, &receivers, out);
            }
            event => node.handle_with(now, event, &self.mailboxes.receivers(&self.options), out),
        }
        self.notify_ended_requests(node);
        if let Some(name) = name {
            self.mailboxes.update_name(node, &name);
        }
        // New routes or a drained lane may unblock effects, so retry them.
        let version = node.routes().version();
        if core::mem::replace(&mut self.routes_version, version) != version || has_drained {
            self.mailboxes
                .woken
                .extend(self.held.take_resumed(node.routes()).into_iter().flatten());
            self.retry_blocked();
        }
    }

    /// Performs an action that concerns a process, mailbox or function, and returns any other
    /// action. An [`Action::DeliverBroadcast`] is delivered to processes and also returned.
    pub fn on_action(&mut self, node: &Node, action: Action) -> Option<Action> {
        match action {
            Action::Deliver(delivery) => return self.deliver(node, delivery).map(Action::Deliver),
            Action::DeliverBroadcast(ref message) => {
                let handler = message.target_handler();
                for delivery in node.broadcast_deliveries(message) {
                    self.deliver_broadcast(handler, delivery);
                }
                return Some(action);
            }
            Action::Notify(Notification::SubscribersMissed { handler, count }) => {
                for process in node.broadcast_subscribers(handler) {
                    self.report_missed(Key::Process(process.serial), handler, count);
                }
                return Some(action);
            }
            Action::Notify(Notification::BroadcastsWritable) => {
                self.retry_blocked();
                return Some(action);
            }

            Action::Serve(request) => return self.serve(node, request).map(Action::Serve),
            Action::Signal { process, signal: Signal::FlushAndExit(reason) } => {
                self.dispatch(self.now, node, process, |it| it.flush_and_exit(reason));
            }
            Action::Signal { process, signal } if self.processes.contains_key(&process) => {
                // The signal may end an alias of the process, whose name must then be refreshed.
                if let Some(alias) = self.mailboxes.directory.ended_by(process, &signal) {
                    self.mailboxes.update_name(node, &alias);
                }
                self.signal(process, signal);
            }
            Action::End { process, reason } => self.remove(process, reason),
            Action::Reply { ticket: HOST_TICKET, result } => self.on_reply(node, result.map(drop)),
            other => return Some(other),
        }
        None
    }

    /// Returns the next event for the driver.
    ///
    /// The driver must call this until it returns `None`: after performing the actions of each
    /// event, after each call that changes the host, and at [`ProcessHost::wake_at`]. It must
    /// handle a [`HostEvent::Node`] completely before it polls again.
    #[inline]
    pub fn poll(&mut self, now: Instant, node: &Node) -> Option<HostEvent> {
        self.mailboxes.on_actions_performed(now);
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            if let Some(event) = self.mailboxes.flow.next_event() {
                return Some(HostEvent::Node(event));
            }
            if !self.perform_next(now, node) && !self.continue_stop(now, node) {
                // Run processes last, because a pending effect may revoke the input that a process
                // would receive.
                return self.ready.pop_front().map(HostEvent::Ready);
            }
        }
    }

    /// When [`ProcessHost::poll`] must be called at the latest.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let stop = self.stop.as_ref().map(|stop| stop.wake_at());
        let startup = self.startup.as_ref().is_some_and(Startup::has_news).then_some(self.now);
        let usage_check = self.usage_check_at().map(|at| at.max(self.now));
        [deadline, stop, startup, usage_check, self.retry_at, self.mailboxes.grace_until]
            .into_iter()
            .flatten()
            .min()
    }

    /// Runs one step of an actor, for a [`HostEvent::Ready`]. That event comes again if the actor
    /// has more to do.
    pub fn run(&mut self, now: Instant, process: Serial) {
        let Some(entry) = self.processes.get_mut(&process) else { return };
        entry.is_ready = false;
        if matches!(entry.state, State::Starting) {
            entry.state = State::Running;
            self.step(now, process, Runner::start);
        } else if entry.runner.is_step_split() {
            self.step(now, process, Runner::continue_step);
        } else if entry.is_running()
            && let Some(input) = self.mailboxes.take_for(&entry.runner)
        {
            self.step(now, process, |runner, step| runner.handle(step, input.into()));
        }
    }

    /// Polls each actor that [waits](Actor::is_waiting) for something outside its context, such as
    /// a channel. The driver calls this once per iteration of its event loop, after the steps of
    /// [`ProcessHost::run`] and after [`ProcessHost::poll`] has returned `None`. `waker` is woken
    /// when another iteration is needed.
    pub fn resume(&mut self, now: Instant, waker: &Waker) {
        for process in self.resumable().collect::<Vec<_>>() {
            self.resume_one(now, process, waker);
        }
    }

    /// Like [`ProcessHost::resume`], for one actor. Does nothing unless that actor is waiting.
    pub(crate) fn resume_one(&mut self, now: Instant, process: Serial, waker: &Waker) {
        if !self.resumable.remove(&process) {
            return;
        }
        let before = self.effects.len();
        self.step(now, process, |runner, step| {
            if runner.is_step_split() {
                runner.continue_step(step);
            } else if !runner.output().is_ending() {
                runner.resume(step, &mut Context::from_waker(waker));
            }
        });
        // An actor that yields to have its effects performed may not have registered the waker, so
        // request another poll.
        if self.effects.len() > before && self.resumable.contains(&process) {
            waker.wake_by_ref();
        }
    }

    /// Sets whether a behavior takes a [step](ProcessHost::run) for each input that it has buffered.
    pub(crate) fn set_pacing(&mut self, process: Serial, pacing: Pacing) {
        if let Some(entry) = self.processes.get_mut(&process) {
            entry.runner.set_pacing(pacing, &self.status);
        }
    }

    /// The actors that wait for something outside their context.
    pub(crate) fn resumable(&self) -> impl Iterator<Item = Serial> {
        self.resumable.iter().copied()
    }

    /// Whether a process is a keyed server.
    pub(crate) fn is_keyed_server(&self, process: Serial) -> bool {
        self.processes.get(&process).is_some_and(|entry| entry.runner.is_keyed_server())
    }

    /// A copy of the input that [`ProcessHost::run`] would give to an actor now.
    #[must_use]
    pub fn peek(&self, process: Serial) -> Option<Input> {
        let entry = self.processes.get(&process).filter(|entry| entry.is_running())?;
        self.mailboxes.get(Key::Process(process))?.peek(&entry.runner).map(Input::from)
    }

    /// Takes the next input of an [attached](ProcessHost::attach) process.
    pub fn receive(&mut self, process: Serial) -> Option<Input> {
        loop {
            let entry = self.processes.get_mut(&process).filter(|entry| entry.is_attached())?;
            let input = self.mailboxes.take(Key::Process(process))?.into();
            entry.runner.output_mut().on_step(Some(&input));
            if self.admits(process, &input) {
                return Some(input);
            }
        }
    }

    /// Lets an [attached](ProcessHost::attach) process do what an actor can: send, call, reply,
    /// monitor, set timers, end. Effects for a slow receiver wait in its
    /// `Output`.
    ///
    /// # Errors
    /// [`CommandError::QueueFull`] while too many effects wait: try again after the next event.
    /// [`CommandError::NoSuchProcess`] if the process has ended or is not attached.
    pub fn act<R>(
        &mut self,
        now: Instant,
        process: Serial,
        code: impl FnOnce(&mut ActorContext<'_>) -> R,
    ) -> Result<R, CommandError> {
        let runner = match self.processes.get_mut(&process) {
            Some(entry) if entry.is_attached() && !entry.runner.output().is_ending() => {
                &mut entry.runner
            }
            _ => return Err(CommandError::NoSuchProcess(process)),
        };
        if runner.output().is_congested() {
            return Err(CommandError::QueueFull(self.me.node));
        }

        let step = Step {
            now,
            serials: &mut || next_serial(&mut self.last_serial),
            effects: &mut self.effect_buffer,
            mailboxes: None,
            catch: &self.options.catch,
        };
        let result = runner.with_context(step, |_, cx| code(cx));
        self.after_step(process);
        Ok(result)
    }

    /// The actors that have run their first step, by number.
    pub fn actors(&self) -> impl Iterator<Item = (ProcessId, &dyn Actor)> {
        let running = self.processes.values().filter(|one| one.is_running());
        running.map(|one| (one.runner.me(), one.runner.actor() as &dyn Actor))
    }

    /// Sets the wall clock for actors that are spawned from now on.
    #[must_use]
    pub fn with_time_of_day(self, time_of_day: TimeOfDay) -> Self {
        Self { time_of_day, ..self }
    }

    /// The host's cumulative counters.
    #[must_use]
    pub fn counters(&self) -> HostCounters {
        let losses = self.mailboxes.losses.counts();
        HostCounters {
            undeliverable: losses.undeliverable(),
            unopened: losses.of(LossCause::UnopenedInbox),
            casts_lost: losses.casts_lost(),
            ..self.counters
        }
    }

    /// Runs one step of an actor, and queues its effects.
    fn step(&mut self, now: Instant, process: Serial, run: impl FnOnce(&mut Runner, Step<'_>)) {
        let Some(Process { runner, .. }) = self.processes.get_mut(&process) else { return };
        if let backlog @ 1.. = runner.backlog() {
            self.mailboxes.record_backlog(process, backlog);
        }
        let mut filled = Vec::new();
        let mut offer = |offer| self.mailboxes.offer(offer, &mut filled);
        let step = Step {
            now,
            serials: &mut || next_serial(&mut self.last_serial),
            effects: &mut self.effect_buffer,
            mailboxes: Some(&mut offer),
            catch: &self.options.catch,
        };
        run(runner, step);
        runner.drop_if_ended(&mut self.effect_buffer, self.options.catch);
        if let Some(buffered) = runner.buffered() {
            self.mailboxes.set_buffered(process, buffered);
        }

        match runner.is_waiting() {
            true => self.resumable.insert(process),
            false => self.resumable.remove(&process),
        };

        // These mailboxes were empty before this step forwarded a message to them.
        let is_first = true;
        for key in filled {
            self.on_entry(key, is_first);
        }
        self.after_step(process);
    }

    fn after_step(&mut self, process: Serial) {
        self.on_requests_taken(process);
        for effect in self.effect_buffer.drain(..) {
            self.effects.push_back((process, effect));
        }
        self.usage.record(self.effects.len());
        self.schedule(process);
    }

    /// Queues a [`HostEvent::Ready`] for an actor that has work to do, unless one is already
    /// pending.
    fn schedule(&mut self, process: Serial) {
        let Some(entry) = self.processes.get_mut(&process).filter(|one| !one.is_ready) else {
            return;
        };
        entry.is_ready = match entry.state {
            State::Starting => true,
            State::Running if entry.runner.is_step_split() => true,
            State::Running => {
                let mailbox = self.mailboxes.all.get_mut(Key::Process(process));
                mailbox.is_some_and(|mailbox| mailbox.has_input_for(&entry.runner))
            }
            State::Spawning | State::Held(_) | State::Attached => false,
        };
        if entry.is_ready {
            self.ready.push_back(process);
        }
    }

    const fn id(&self, serial: Serial) -> ProcessId {
        ProcessId { serial, ..self.me }
    }

    fn queue_event(&mut self, event: Event) {
        self.events.push_back(HostEvent::Node(event));
    }
}

impl Process {
    const fn is_running(&self) -> bool {
        matches!(self.state, State::Running)
    }

    const fn is_attached(&self) -> bool {
        matches!(self.state, State::Attached)
    }
}

const fn next_serial(last: &mut u64) -> Serial {
    *last += 1;
    Serial(*last)
}
