//! Processes as pure state machines, which run unchanged under every driver.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;
use core::task::Context;

use bytes::Bytes;

use super::SESSION_TAG;
use super::host_status::HostStatus;
use super::schedule::{ExitFlag, Schedule};
use super::stopping::{HandoverLimits, Workload};
use super::time_of_day::TimeOfDay;
use crate::interface::{
    Alias, Broadcast, Lane, MonitorOptions, NodeFilter, ProcessAct, Send, Server, Signal,
    SpawnOptions,
};
use crate::processes::Offer;
use crate::processes::call::{CallClass, Callers};
use crate::processes::description::Description;
use crate::processes::mailbox::Load;
use crate::processes::offer::{DirectDelivery, RunMailboxes};
use crate::processes::overview::Overview;
use crate::processes::report::Report;
use crate::types::log::{NodeNames, Scope};
use crate::types::rtt::{Rtt, RttEstimator};
use crate::types::{
    ChannelId, Duration, ExitReason, Failure, HandlerId, Instant, LossCause, LossLedger, MonitorId,
    NodeId, NodeName, ProcessId, ProcessName, ReplyTo, Serial, Target,
};
use crate::wire::{Destination, ProcessAt};

/// A process as a pure state machine. It handles one [`Input`] at a time, leaves its effects in the
/// context, and returns. It has no clock, no thread and no way to block, so the same actor runs
/// under tokio, in the simulator and in a loop of your own.
///
/// The driver owns the actor's mailbox and passes it one input at a time. After each input it
/// performs the [`Effect`]s in order. Effects for a slow receiver are queued while the actor keeps
/// running: see `Output`.
///
/// An actor may wrap a behavior and pass its inputs on. The behavior can still shed a request that it
/// has been passed, and its caller may then retry it. So let the wrapper do nothing with such a
/// request that must not happen twice.
pub trait Actor: fmt::Debug + core::marker::Send {
    /// Called once, before the first input.
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        _ = cx;
    }

    /// Handles an input.
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input);

    /// Whether the actor waits for something outside its context, such as a future. A driver that
    /// supports wakers then calls [`Actor::resume`]; others may ignore this.
    fn is_waiting(&self) -> bool {
        false
    }

    /// Polls the actor while it [waits](Actor::is_waiting): once at first, and then each time the
    /// waker of `task` is woken.
    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        _ = (cx, task);
    }

    /// Whether [`Actor::resume`] may have something to do. If not, the actor has registered the
    /// waker of `task`, and the driver can skip that step.
    #[doc(hidden)]
    fn needs_resume(&self, task: &Context<'_>) -> bool {
        _ = task;
        true
    }

    /// Whether the actor implements [`Actor::continue_step`]. The result must not change.
    #[doc(hidden)]
    fn can_split_steps(&self) -> bool {
        false
    }

    /// Goes on with the held inputs, after a step was split at a reply. The driver may have performed
    /// its effects so far.
    #[doc(hidden)]
    fn continue_step(&mut self, cx: &mut ActorContext<'_>) {
        _ = cx;
    }

    /// Whether the driver may pass the actor a *run* (a batch of consecutive inputs) in one step.
    /// That is cheaper, but [`ActorContext::now`] does not advance during a run. The result must
    /// not change.
    #[doc(alias = "batching")]
    fn takes_runs(&self) -> bool {
        false
    }

    /// For the forwarder of a topic: a fast path that bypasses its mailbox. The driver calls this
    /// once, before the start.
    #[doc(hidden)]
    fn direct_delivery(&self) -> Option<Arc<dyn DirectDelivery>> {
        None
    }

    /// For the placeholder of a supervised task: the code that its driver runs instead of the actor.
    #[doc(hidden)]
    fn take_task(&mut self) -> Option<Box<dyn Any>> {
        None
    }

    /// Whether the actor cannot accept messages and requests now. They stay in the mailbox, which
    /// applies backpressure to their senders. The actor still gets urgent signals.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether the actor cannot make progress without the signal that has this number.
    fn awaits(&self, number: u64) -> bool {
        _ = number;
        false
    }

    /// The lowest number, from `from` on, for which [`Actor::awaits`] may be true. It spares the
    /// driver a question about each queued signal.
    #[doc(hidden)]
    fn next_awaited(&self, from: u64) -> Option<u64> {
        Some(from)
    }

    /// The number of the handler that is in progress, for actors whose handlers can span several
    /// steps. Each handler has a different number. A graceful shutdown lets it finish.
    fn running_handler(&self) -> Option<u64> {
        None
    }

    /// Whether the actor stops the processes that it has spawned before it exits, as a supervisor
    /// does. If so, a node that shuts down leaves those processes to the actor.
    fn stops_its_children(&self) -> bool {
        false
    }

    /// The work of a behavior, for a shutdown. `None` for any other actor.
    #[doc(hidden)]
    fn workload(&self) -> Option<Workload> {
        None
    }

    /// Whether the actor is a [keyed server](crate::processes::keyed). If a driver lets code call a
    /// key without the context, it marks the calls that such an actor makes with `nested_request`.
    /// The result must not change.
    fn is_keyed_server(&self) -> bool {
        false
    }

    /// Whether the actor buffers each request, and reports when it begins one. Only the library's
    /// behaviors do. An actor that wraps one may act on a request before that.
    #[doc(hidden)]
    fn dequeues_requests(&self) -> bool {
        false
    }

    /// Whether the actor is a server of the library, or a helper of one. No other may have one of the library's names.
    #[doc(hidden)]
    fn is_of_library(&self) -> bool {
        false
    }

    /// Names the process for operators (`proc_lib:set_label/1`). The driver asks once, before the
    /// start. By default it is the name of the type.
    fn label(&self) -> Cow<'static, str> {
        core::any::type_name::<Self>().into()
    }

    /// The number of inputs that the actor has received and buffered internally. Operators see them
    /// as part of its mailbox.
    fn backlog(&self) -> usize {
        0
    }

    /// Frees the spare capacity of the buffer for the [backlog](Actor::backlog). Drivers call this
    /// between steps, when the actor's mailbox shrinks.
    #[doc(hidden)]
    fn shrink_backlog(&mut self) {}

    /// Lets a library server add its state to an overview. Drivers call this for no other actor.
    fn inspect(&self, now: Instant, overview: &mut Overview) {
        _ = (now, overview);
    }

    /// Called after one of these methods has panicked, including this one; `reason` is
    /// [`ExitReason::Panicked`]. The effects from before the panic are still performed. By default
    /// the actor exits, but one that can repair its state may continue. The driver terminates an
    /// actor that panics [`MAX_PANICS`] times for one input.
    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        cx.end(reason);
    }

    /// Says what the messages of the actor mean, for the report of a failed simulation.
    /// Called before the start, and only in a simulation.
    fn describe(&self) -> Description {
        Description::default()
    }
}

/// How many panics one input may cause before the driver terminates the actor. All but the first
/// happen in [`Actor::panicked`].
pub const MAX_PANICS: usize = 100;

/// What an [`Actor`] receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message.
    Message {
        /// The node that sent it.
        from: NodeId,
        /// The channel that it came on.
        channel: ChannelId,
        /// The content.
        payload: Bytes,
    },
    /// A request. Reply with [`ActorContext::reply`], now or later; any other process may reply
    /// instead. By default, requests whose callers have stopped waiting are skipped: see
    /// [`ActorContext::carry_out_late_requests`].
    Request {
        /// The address for the reply.
        reply_to: ReplyTo,
        /// The content of the request.
        payload: Bytes,
    },
    /// Anything that is not a message: see [`Signal`].
    Signal(Signal),
}

impl Input {
    /// Whether this is a signal that concerns this number.
    #[must_use]
    pub fn is_about(&self, number: u64) -> bool {
        matches!(self, Self::Signal(signal) if signal.number() == Some(number))
    }

    pub(crate) const fn as_message(&self) -> Option<&Bytes> {
        match self {
            Self::Message { payload, .. } => Some(payload),
            Self::Request { .. } | Self::Signal(_) => None,
        }
    }

    pub(crate) const fn as_signal(&self) -> Option<&Signal> {
        match self {
            Self::Signal(signal) => Some(signal),
            Self::Message { .. } | Self::Request { .. } => None,
        }
    }
}

/// What an [`Actor`] asks its driver to do.
#[derive(Debug)]
pub enum Effect {
    /// Report this to the node ([`Event::Process`](crate::Event::Process)). After a `Demonitor`, an
    /// `Abandon` or a `CancelTimer`, also remove the inputs from the mailbox that concern its
    /// number.
    Act(ProcessAct),
    /// Send a message ([`Command::Send`](crate::Command::Send)), best effort.
    Send(Send),
    /// Broadcast a message ([`Command::Broadcast`](crate::Command::Broadcast)).
    Broadcast(Broadcast),
    /// Register the process under a name ([`Command::Register`](crate::Command::Register)). If that
    /// fails, end the process with [`ExitReason::Other`] and the text of the error.
    Register(ProcessName),
    /// Start another process ([`Command::Spawn`](crate::Command::Spawn)). If that fails, give this
    /// process the signals that [`SpawnOptions::refused`] returns.
    Spawn {
        /// The number of the new process.
        serial: Serial,
        /// Its actor.
        actor: Box<dyn Actor>,
        /// Its name, link and monitor, and whether it traps exits.
        options: SpawnOptions,
    },
    /// Log and count this report for the operators.
    Report(Box<Report>),
    /// Terminate the process, and ignore all effects after this one.
    End(ExitReason),
}

/// What an [`Actor`] may use: the time, its identity, and a list for its effects.
pub struct ActorContext<'a> {
    now: Instant,
    me: ProcessId,
    numbers: &'a mut u64,
    serials: &'a mut dyn FnMut() -> Serial,
    effects: &'a mut Vec<Effect>,
    mailboxes: Option<&'a mut dyn FnMut(Offer) -> bool>,
    pub(crate) runs: Option<&'a dyn RunMailboxes>,
    pub(crate) callers: Option<&'a mut Callers>,
    pub(crate) clock: Option<&'a TimeOfDay>,
    pub(crate) rtt: Option<&'a RttEstimator>,
    pub(crate) names: &'a Option<NodeNames>,
    pub(crate) status: &'a Option<HostStatus>,
    pub(crate) losses: &'a Option<LossLedger>,
    /// The inputs that the actor has buffered, and that still count toward the limit of its mailbox.
    pub(crate) buffered: Load,
    pub(crate) exit_flag: &'a Option<Arc<dyn ExitFlag>>,
    /// Whether the actor's output was congested when this step began.
    pub(crate) is_congested: bool,
    /// What the driver allows, and what this step has asked of it.
    pub(crate) schedule: Schedule,
    /// When the caller of the current request times out.
    pub(crate) deadline: Option<Instant>,
    /// The class of the call for which this step has begun an async handler.
    pub(crate) call_class: Option<CallClass>,
    /// The requests that this step has dropped without a reply.
    pub(crate) skipped: Vec<ReplyTo>,
}

impl Scope for ActorContext<'_> {
    fn local_node(&self) -> NodeId {
        self.me.node
    }

    fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.names.as_ref()?.get(node)
    }
}

impl fmt::Debug for ActorContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { now, me, numbers, effects, .. } = self;
        let mut debug = f.debug_struct("ActorContext");
        debug.field("now", now).field("me", me).field("numbers", numbers);
        debug.field("effects", effects).finish_non_exhaustive()
    }
}

impl<'a> ActorContext<'a> {
    /// Creates a context; for drivers. `numbers` counts the monitors, calls, timers and aliases of
    /// this process, and starts at 0. `serials` returns a new process number with each call.
    #[inline]
    pub fn new(
        now: Instant,
        me: ProcessId,
        numbers: &'a mut u64,
        serials: &'a mut dyn FnMut() -> Serial,
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        Self {
            now,
            me,
            numbers,
            serials,
            effects,
            mailboxes: None,
            runs: None,
            callers: None,
            clock: None,
            rtt: None,
            names: &None,
            status: &None,
            losses: &None,
            buffered: Load::default(),
            exit_flag: &None,
            is_congested: false,
            schedule: Schedule::default(),
            deadline: None,
            call_class: None,
            skipped: Vec::new(),
        }
    }

    /// Gives the context direct access to local mailboxes; for drivers. `mailboxes` enqueues a
    /// message immediately, or returns `false` if the mailbox is full. For a process that has
    /// exited it returns `true`.
    ///
    /// This is how groups and topics detect a slow consumer. Without it, their messages become an
    /// [`Effect::Send`], and appear to come from the receiver's own node.
    #[inline]
    #[must_use]
    #[doc(hidden)]
    pub fn offering(self, mailboxes: &'a mut dyn FnMut(Offer) -> bool) -> Self {
        Self { mailboxes: Some(mailboxes), ..self }
    }

    /// Returns the current time.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// The node's round-trip time, from which timeouts are derived.
    pub(crate) fn rtt(&self) -> Rtt {
        self.rtt.map(RttEstimator::get).unwrap_or_default()
    }

    /// Whether the node spawns no more processes because it shuts down. Only supervisors and actors
    /// that split their steps are told.
    pub(crate) fn is_node_stopping(&self) -> bool {
        self.status.as_ref().is_some_and(HostStatus::is_stopping)
    }

    /// How much time the node has for its keyed servers when it stops or leaves. Only supervisors are told.
    pub(crate) fn handover_limits(&self) -> HandoverLimits {
        self.status.as_ref().map_or(HandoverLimits::DEFAULT, HostStatus::handover_limits)
    }

    /// Records that the actor has dropped this many messages.
    pub(crate) fn record_loss(&self, cause: LossCause, count: u64) {
        self.losses.iter().for_each(|losses| losses.record(cause, count));
    }

    /// Returns the identifier of this process (`self/0`).
    #[must_use]
    pub const fn me(&self) -> ProcessId {
        self.me
    }

    pub(super) fn number(&mut self) -> u64 {
        *self.numbers += 1;
        *self.numbers
    }

    #[inline]
    pub(super) fn act(&mut self, act: ProcessAct) {
        self.effects.push(Effect::Act(act));
    }

    /// Sends a message, best effort (`partisan:send/2`). A message for a member that is about to
    /// connect is queued, in order with casts, calls and signals.
    ///
    /// Encode a typed value with [`write_checked`](crate::types::write_checked), here and for calls, replies and timers.
    pub fn send(&mut self, target: &Target, payload: Bytes) {
        self.send_on(target, Lane::default(), payload);
    }

    /// Like [`ActorContext::send`], on a lane of your choice.
    pub fn send_on(&mut self, target: &Target, lane: Lane, payload: Bytes) {
        let Lane { channel, key } = lane;
        let to = target.node();
        let destination = Destination::of(target);
        let send = Send { to, channel, key, destination, relay: false, payload };
        self.effects.push(Effect::Send(send));
    }

    /// Sends a message with any options. One with `relay` does not wait for a session.
    pub fn send_with(&mut self, send: Send) {
        self.effects.push(Effect::Send(send));
    }

    /// Sends a message, relayed through other nodes if necessary.
    pub(crate) fn relay(&mut self, target: &Target, payload: Bytes) {
        let to = target.node();
        let destination = Destination::of(target);
        let channel = ChannelId::DEFAULT;
        let key = None;
        let relay = true;
        self.send_with(Send { to, channel, key, destination, relay, payload });
    }

    /// Puts a message into a mailbox of this node immediately, ahead of the effects of this step.
    /// Returns `false` if the mailbox is full.
    #[inline]
    pub(crate) fn offer(&mut self, offer: Offer) -> bool {
        self.count_copies(1);
        if let Some(mailboxes) = &mut self.mailboxes {
            return mailboxes(offer);
        }
        let to = ProcessId { serial: offer.to, ..self.me };
        self.send_on(&to.into(), Lane { channel: offer.channel, key: None }, offer.payload);
        true
    }

    /// Broadcasts a message. Under backpressure it waits in the process's queue of effects.
    pub fn broadcast(&mut self, broadcast: Broadcast) {
        self.effects.push(Effect::Broadcast(broadcast));
    }

    /// Monitors a process (`monitor/2`). [`Signal::Down`] arrives exactly once, with the number
    /// that this method returns.
    pub fn monitor(&mut self, target: impl Into<Target>) -> u64 {
        self.monitor_on(target, Lane::default())
    }

    /// Like [`ActorContext::monitor`]. The signal keeps its order with the messages on this lane.
    pub fn monitor_on(&mut self, target: impl Into<Target>, lane: Lane) -> u64 {
        self.monitor_with(target, MonitorOptions { lane, ..MonitorOptions::default() }).number
    }

    /// Like [`ActorContext::monitor`], for the library's own protocols. Neither a broken lane nor a dropped cast fires it.
    pub(crate) fn monitor_in_session(&mut self, target: impl Into<Target>) -> u64 {
        let options = MonitorOptions { tag: SESSION_TAG, ..MonitorOptions::default() };
        self.monitor_with(target, options).number
    }

    /// Like [`ActorContext::monitor`], with options (`monitor/3`). The number of the result is that
    /// of the monitor. The result works as an alias only if the options ask for one.
    pub fn monitor_with(&mut self, target: impl Into<Target>, options: MonitorOptions) -> Alias {
        let MonitorOptions { lane, tag, alias } = options;
        let number = self.number();
        let target = target.into();
        self.act(ProcessAct::Monitor { number, target, lane, tag, alias });
        Alias { process: self.me, number }
    }

    /// Creates another name for this process, which lasts until [`ActorContext::unalias`]
    /// (`alias/0`).
    pub fn alias(&mut self) -> Alias {
        let number = self.number();
        self.act(ProcessAct::Alias { number });
        Alias { process: self.me, number }
    }

    /// Removes an alias, so that later messages to it are dropped (`unalias/1`). Does nothing for
    /// an alias of another process, or one that was already removed.
    pub fn unalias(&mut self, alias: Alias) {
        if alias.process == self.me {
            self.act(ProcessAct::Unalias { number: alias.number });
        }
    }

    /// Monitors a node (`monitor_node/2`). [`Signal::NodeLost`] arrives exactly once.
    pub fn monitor_node(&mut self, node: NodeId) -> u64 {
        let number = self.number();
        self.act(ProcessAct::MonitorNode { number, node });
        number
    }

    /// Cancels a monitor. No signal about it arrives after this (`demonitor/2` with `flush`).
    pub fn demonitor(&mut self, number: u64) {
        self.act(ProcessAct::Demonitor { number });
    }

    /// Subscribes to all nodes that come up and go down (`monitor_nodes/2`).
    pub fn monitor_nodes(&mut self, filter: NodeFilter) {
        self.act(ProcessAct::MonitorNodes(filter));
    }

    /// Cancels a subscription to nodes.
    pub fn demonitor_nodes(&mut self, filter: NodeFilter) {
        self.act(ProcessAct::DemonitorNodes(filter));
    }

    /// Subscribes to the broadcasts of a handler. They arrive as messages from their senders, and
    /// are dropped while the mailbox is full, which [`Signal::BroadcastsMissed`] reports. If the node does
    /// not have the handler, or the application stores its broadcasts, this process exits with a reason that says so.
    pub fn subscribe(&mut self, handler: HandlerId) {
        self.act(ProcessAct::Subscribe(handler));
    }

    /// Cancels a subscription to broadcasts.
    pub fn unsubscribe(&mut self, handler: HandlerId) {
        self.act(ProcessAct::Unsubscribe(handler));
    }

    /// Waits until the members differ from those of version `known`; with `None`, asks for the
    /// current ones. [`Signal::Members`] comes once, with the number that this method returns.
    /// [`ActorContext::demonitor`] cancels the wait.
    pub fn await_members(&mut self, known: Option<u64>) -> u64 {
        let number = self.number();
        self.act(ProcessAct::AwaitMembers { number, known });
        number
    }

    /// Links this process to another (`link/1`).
    pub fn link(&mut self, other: ProcessId) {
        self.act(ProcessAct::Link(other));
    }

    /// Removes a link (`unlink/1`).
    pub fn unlink(&mut self, other: ProcessId) {
        self.act(ProcessAct::Unlink(other));
    }

    /// Sends an exit signal (`exit/2`).
    pub fn exit(&mut self, target: impl Into<Target>, reason: ExitReason) {
        self.act(ProcessAct::Exit { target: target.into(), reason });
    }

    /// Turns exit signals into [`Signal::Exit`], or stops doing so (`process_flag(trap_exit, _)`).
    pub fn trap_exit(&mut self, on: bool) {
        self.act(ProcessAct::TrapExit(on));
    }

    /// Calls a process or a function. [`Signal::Answer`] arrives exactly once, with the number that
    /// this method returns (`send_request`).
    pub fn call(&mut self, server: Server, payload: Bytes, timeout: Option<Duration>) -> u64 {
        self.call_on(server, payload, timeout, Lane::default())
    }

    /// Like [`ActorContext::call`], on a lane of your choice.
    pub fn call_on(
        &mut self,
        server: Server,
        payload: Bytes,
        timeout: Option<Duration>,
        lane: Lane,
    ) -> u64 {
        let number = self.number();
        if let Some(handlers) = self.handlers() {
            handlers.plan(number);
        }
        self.act(ProcessAct::Call { number, server, payload, timeout, lane });
        number
    }

    /// Cancels a call. No reply to it arrives after this.
    #[doc(alias = "cancel")]
    pub fn abandon(&mut self, number: u64) {
        self.act(ProcessAct::Abandon { number });
    }

    /// Replies to a request (`gen:reply/2`).
    #[inline]
    pub fn reply(&mut self, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        self.act(ProcessAct::Reply { reply_to, result });
    }

    /// Sends a message later (`send_after/3`). A message to this process itself comes as
    /// [`Signal::Timer`], with the number that this method returns.
    ///
    /// The node sends it, so it may overtake earlier messages of this actor that still wait for a
    /// session or for a slow receiver.
    pub fn send_after(
        &mut self,
        after: Duration,
        target: impl Into<Target>,
        payload: Bytes,
    ) -> u64 {
        let number = self.number();
        self.act(ProcessAct::SendAfter { number, after, target: target.into(), payload });
        number
    }

    /// Like [`ActorContext::send_after`], at a time of the clock that [`ActorContext::now`] reads.
    /// A time in the past means now (`send_after/4` with `abs`).
    pub fn send_at(&mut self, at: Instant, target: impl Into<Target>, payload: Bytes) -> u64 {
        let number = self.number();
        self.act(ProcessAct::SendAt { number, at, target: target.into(), payload });
        number
    }

    /// Cancels a delayed message (`cancel_timer/1`). It does not arrive after this, unless it is
    /// already in flight to another process.
    pub fn cancel_timer(&mut self, number: u64) {
        self.act(ProcessAct::CancelTimer { number });
    }

    /// Registers this process under a name (`register/2`). The process exits if the name is taken.
    pub fn register(&mut self, name: ProcessName) {
        self.effects.push(Effect::Register(name));
    }

    /// Starts another process (`spawn/1`).
    pub fn spawn(&mut self, actor: Box<dyn Actor>) -> ProcessId {
        self.spawn_with(actor, SpawnOptions::default())
    }

    /// Like [`ActorContext::spawn`], and links the new process to this one from its start
    /// (`spawn_link/1`).
    pub fn spawn_link(&mut self, actor: Box<dyn Actor>) -> ProcessId {
        let options = SpawnOptions { link: Some(self.me.serial), ..SpawnOptions::default() };
        self.spawn_with(actor, options)
    }

    /// Like [`ActorContext::spawn`], and monitors the new process from its start. Returns the
    /// number of the monitor, too (`spawn_monitor/1`).
    pub fn spawn_monitor(&mut self, actor: Box<dyn Actor>) -> (ProcessId, u64) {
        self.spawn_monitor_with(actor, SpawnOptions::default())
    }

    /// Like [`ActorContext::spawn_monitor`], with more options. `options.monitor` is ignored.
    pub fn spawn_monitor_with(
        &mut self,
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) -> (ProcessId, u64) {
        let number = self.number();
        let monitor = Some(MonitorId { owner: self.me.serial, number });
        (self.spawn_with(actor, SpawnOptions { monitor, ..options }), number)
    }

    /// Like [`ActorContext::spawn`], with options.
    pub fn spawn_with(&mut self, actor: Box<dyn Actor>, options: SpawnOptions) -> ProcessId {
        let serial = (self.serials)();
        self.effects.push(Effect::Spawn { serial, actor, options });
        ProcessId { serial, ..self.me }
    }

    /// Reports something about this process to the operators.
    pub fn report(&mut self, report: Report) {
        self.effects.push(Effect::Report(Box::new(report)));
    }

    /// Returns a checkpoint (a *mark*) in the list of effects, for methods such as
    /// [`ActorContext::revoked`].
    pub(crate) fn mark(&self) -> usize {
        self.effects.len()
    }

    /// Returns the effects since a mark.
    pub(crate) fn effects_since(&mut self, mark: usize) -> &mut [Effect] {
        &mut self.effects[mark..]
    }

    /// Discards the effects since a mark.
    pub(crate) fn drop_effects_since(&mut self, mark: usize) {
        self.effects.truncate(mark);
    }

    /// Returns the numbers of the calls, monitors and timers that were canceled since a mark. No
    /// input about them may be handled.
    pub(crate) fn revoked(&self, mark: usize) -> impl Iterator<Item = u64> {
        let since = self.effects.iter().skip(mark);
        since.filter_map(|effect| match effect {
            Effect::Act(act) => act.revokes(),
            _ => None,
        })
    }

    /// Terminates this process (`exit/1`).
    #[doc(alias = "terminate")]
    pub fn end(&mut self, reason: ExitReason) {
        self.effects.push(Effect::End(reason));
    }
}

impl Destination {
    /// Returns where messages for a target go on its node.
    #[must_use]
    pub fn of(target: &Target) -> Self {
        match target {
            Target::Process(ProcessId { birth, serial, .. }) => {
                Self::Process(ProcessAt { birth: *birth, serial: *serial })
            }
            // The name of a process is always valid as the name of a destination.
            Target::Name(_, name) => Self::name(name.as_str()).unwrap_or_default(),
        }
    }
}
