//! The core's view of a node's processes: names, monitors, links, timers and exit signals.

mod actor;
mod broken_lanes;
mod dropped_casts;
mod early_mail;
mod failure;
mod flushing;
pub(crate) mod host_status;
mod leasing;
mod limits;
mod listeners;
mod losses;
mod membership;
mod monitoring;
mod naming;
mod notices;
mod order;
mod parents;
mod registry;
pub(crate) mod requests;
pub(crate) mod schedule;
mod serving;
mod sessions;
pub(crate) mod stopping;
mod subscriptions;
#[cfg(test)]
pub(crate) mod tests;
pub(super) mod time_of_day;
mod timers;

pub use actor::{Actor, ActorContext, Effect, Input, MAX_PANICS};
pub use failure::FailedSupervisor;

use core::hash::Hash;

pub use self::broken_lanes::SESSION_TAG;
use self::early_mail::EarlyMail;
pub(crate) use self::early_mail::{Addressee, Cancelable, Early, EarlyRequest};
use self::flushing::Stopping;
use self::leasing::Leasing;
pub(crate) use self::leasing::{Condition, Mail, Order};
use self::limits::{Limit, LimitReports};
use self::listeners::Listeners;
pub(crate) use self::losses::Losses;
use self::membership::Membership;
use self::notices::Notices;
use self::order::SignalOrder;
use self::parents::Parents;
use self::registry::{Process, Registry};
pub(crate) use self::requests::NodeRequest;
use self::subscriptions::Subscriptions;
pub(crate) use self::timers::DelayedMessage;
use self::timers::ProcessTimers;
use crate::interface::declaration::{Declaration, is_internal_timer};
use crate::interface::{
    Action, AliasUntil, Change, Context, Lane, ProcessAct, ProcessInfo, Signal, SpawnOptions,
    Transport,
};
use crate::monitors::{self, Monitors};
use crate::types::log::{Variant, debug};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ChannelId, CommandError, ConnectionId, Duration, ExitReason, HandlerId, Incarnation, Instance,
    Instant, MonitorId, NodeId, ProcessId, ProcessName, Serial, Target, TimerId,
};
use crate::wire::{
    ControlMessage, ProcessAt, ProcessMessage, ServerAt, StableHasher, TargetAt, read_notice,
};

/// The processes of a node, with their names, monitors, links, subscriptions and timers.
#[derive(Debug)]
pub(crate) struct Processes {
    registry: Registry,
    monitors: Monitors,
    notices: Notices,
    subscriptions: Subscriptions,
    listeners: Listeners,
    membership: Membership,
    timers: ProcessTimers,
    order: SignalOrder,
    /// The channels whose monitors and links fire unless their session ends first, each with the
    /// membership connection of that session.
    in_doubt: OrderedMap<(NodeId, ChannelId), ConnectionId>,
    /// A cache of remote addresses that the application does not monitor.
    unwatched: OrderedSet<(NodeId, TargetAt)>,
    /// The processes that were asked to stop.
    stopping: OrderedMap<Serial, Stopping>,
    leasing: Leasing,
    limits: LimitReports,
    parents: Parents,
    pub(crate) failed_supervisor: Option<FailedSupervisor>,
    /// Whether the node has begun to stop its processes.
    pub(crate) is_stopping: bool,
    pub(crate) early_mail: EarlyMail,
}

impl Processes {
    pub(crate) fn new(node: NodeId, birth: Incarnation) -> Self {
        Self {
            registry: Registry::new(birth),
            monitors: Monitors::new(node, birth),
            notices: Notices::default(),
            subscriptions: Subscriptions::default(),
            listeners: Listeners::default(),
            membership: Membership::default(),
            timers: ProcessTimers::default(),
            order: SignalOrder::default(),
            in_doubt: OrderedMap::new(),
            unwatched: OrderedSet::new(),
            stopping: OrderedMap::new(),
            leasing: Leasing::default(),
            limits: LimitReports::default(),
            parents: Parents::default(),
            failed_supervisor: None,
            is_stopping: false,
            early_mail: EarlyMail::default(),
        }
    }

    /// Returns the identifier of a local process.
    fn id(&self, cx: &Context<'_>, serial: Serial) -> ProcessId {
        ProcessId { node: cx.me.instance.node, birth: self.registry.birth, serial }
    }

    /// Resolves the address of a request to a running process. `None` for a function.
    pub(crate) fn find(&self, server: &ServerAt) -> Option<Serial> {
        match server {
            ServerAt::Process(at) => self.registry.resolve(&TargetAt::Process(*at)),
            ServerAt::Name(name) => self.named(name),
            ServerAt::Function(_) => None,
        }
    }

    /// Whether a process is running.
    pub(crate) fn is_alive(&self, serial: Serial) -> bool {
        self.registry.running.contains_key(&serial)
    }

    /// Returns the running process that is registered under a name.
    pub(crate) fn named(&self, name: &ProcessName) -> Option<Serial> {
        self.registry.names.get(name).copied()
    }

    /// Whether a process is a library server or one of its helpers.
    pub(crate) fn is_of_library(&self, serial: Serial) -> bool {
        self.registry.is_of_library(serial)
    }

    /// The declarations of the services that have this process as their server.
    fn declarations(&self, serial: Serial) -> impl Iterator<Item = &'static Declaration> {
        let names =
            self.registry.running.get(&serial).into_iter().flat_map(|process| process.names.iter());
        names.filter_map(|name| Declaration::of_server(name.as_str()))
    }

    /// Starts a process.
    pub(crate) fn spawn(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        options: SpawnOptions,
    ) -> Result<(), CommandError> {
        let SpawnOptions { link, monitor, name, trap_exit } = options;
        let limit = cx.config.processes.max_processes;
        if self.registry.running.contains_key(&serial) {
            return Err(CommandError::ProcessExists(serial));
        }
        if self.registry.running.len() >= limit {
            return Err(CommandError::TooManyProcesses { limit });
        }
        if let Some(parent) = link.filter(|parent| self.has_failed(*parent)) {
            return Err(CommandError::NoSuchProcess(parent));
        }
        let limit = cx.config.processes.max_links;
        if link.is_some() && !self.monitors.can_link_locally(limit) {
            self.limits.on_reached(cx, Limit::Links);
            return Err(CommandError::TooManyLinks { limit });
        }

        let is_helper =
            monitor.is_some_and(|monitor| self.registry.is_library_server(monitor.owner));
        self.registry
            .running
            .insert(serial, Process { trap_exit, is_helper, parent: link, ..Process::default() });
        if let Some(name) = name
            && let Err(error) = self.register(cx, serial, name)
        {
            self.registry.running.remove(&serial);
            return Err(error);
        }

        let process = self.id(cx, serial);
        if let Some(monitor) = monitor {
            let target = process.into();
            let input = monitors::Input::Monitor { monitor, target, lane: Lane::default(), tag: 0 };
            self.feed(cx, transport, input);
        }
        if let Some(parent) = link {
            self.feed(cx, transport, monitors::Input::Link { process: parent, other: process });
        }
        Ok(())
    }

    /// Handles an operation that a process has requested, or its exit.
    pub(crate) fn act(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        act: ProcessAct,
    ) {
        if !self.registry.running.contains_key(&serial) {
            return log_unknown_process(cx, serial, &act);
        }

        match act {
            ProcessAct::Ended(reason) => self.end(cx, transport, serial, reason),

            ProcessAct::Monitor { number, target, lane, tag, alias } => {
                if !self.unwatched.is_empty() {
                    self.unwatched.remove(&(target.node(), TargetAt::of(&target)));
                }
                let monitor = MonitorId { owner: serial, number };
                match alias {
                    Some(until) if !self.alias(cx, monitor, until) => {
                        self.kill_at_limit(cx, transport, serial, Limit::Names);
                    }
                    _ => self.feed(
                        cx,
                        transport,
                        monitors::Input::Monitor { monitor, target, lane, tag },
                    ),
                }
            }
            ProcessAct::Alias { number } => {
                let alias = MonitorId { owner: serial, number };
                if !self.alias(cx, alias, AliasUntil::TakenBack) {
                    self.kill_at_limit(cx, transport, serial, Limit::Names);
                }
            }
            ProcessAct::Unalias { number } => self.unalias(cx, MonitorId { owner: serial, number }),
            ProcessAct::MonitorNode { number, node } => {
                self.monitor_node(cx, transport, MonitorId { owner: serial, number }, node);
            }
            ProcessAct::Demonitor { number } => {
                self.demonitor(cx, transport, MonitorId { owner: serial, number });
            }
            ProcessAct::AwaitMembers { number, known } => {
                self.await_members(cx, transport, MonitorId { owner: serial, number }, known);
            }

            ProcessAct::MonitorNodes(filter) => self.subscribe(cx, transport, serial, &filter),
            ProcessAct::DemonitorNodes(filter) => self.subscriptions.remove(serial, &filter),
            ProcessAct::Subscribe(handler) => {
                self.listeners.add(handler, serial);
                self.early_mail.on_process_subscribed(handler);
            }
            ProcessAct::Unsubscribe(handler) => self.listeners.remove(handler, serial),

            ProcessAct::Link(other) => {
                self.feed(cx, transport, monitors::Input::Link { process: serial, other });
            }
            ProcessAct::Unlink(other) => {
                self.feed(cx, transport, monitors::Input::Unlink { process: serial, other });
            }
            ProcessAct::Exit { target, reason } => {
                self.exit(cx, transport, serial, &target, reason)
            }
            ProcessAct::TrapExit(on) => self.trap_exit(serial, on),

            // `Calls` handles these.
            ProcessAct::Call { .. }
            | ProcessAct::Abandon { .. }
            | ProcessAct::Reply { .. }
            | ProcessAct::ReplyBack { .. } => {}

            ProcessAct::CancelTimer { number } => {
                self.timers.cancel(cx, TimerId { owner: serial, number });
            }
            ProcessAct::SendAfter { number, after, target, payload } => {
                let delayed = DelayedMessage { target, payload };
                self.send_later(cx, transport, (serial, number), cx.now + after, delayed);
            }
            ProcessAct::SendAt { number, at, target, payload } => {
                let delayed = DelayedMessage { target, payload };
                self.send_later(cx, transport, (serial, number), at.max(cx.now), delayed);
            }
        }
    }

    fn trap_exit(&mut self, process: Serial, on: bool) {
        if let Some(process) = self.registry.running.get_mut(&process) {
            process.trap_exit = on;
        }
    }

    /// Sets a process's timer, which sends a message at `at`. Kills the process if the node is at
    /// `max_timers`. A lease order sets no such timer, and is handled at once.
    fn send_later(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (owner, number): (Serial, u64),
        at: Instant,
        delayed: DelayedMessage,
    ) {
        let timer = TimerId { owner, number };

        // The lease server sends its orders to the node as timers with a reserved target.
        if Order::is_target(&delayed.target, cx.me.instance.node) {
            return self.on_lease_order(cx, transport, timer, &delayed.payload);
        }

        // The library's timers do not count toward the limit, even those in application processes.
        let is_exempt = self.is_of_library(owner) || is_internal_timer(&delayed.payload);
        let limit = (!is_exempt).then_some(cx.config.processes.max_timers);
        if !self.timers.set(cx, timer, at, delayed, limit) {
            self.kill_at_limit(cx, transport, owner, Limit::Timers);
        }
    }

    /// Kills a process: tells the driver to terminate it, and handles its exit.
    pub(crate) fn kill(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        reason: ExitReason,
    ) {
        cx.act(Action::End { process: serial, reason: reason.clone() });
        self.end(cx, transport, serial, reason);
    }

    fn kill_at_limit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        limit: Limit,
    ) {
        let reason = self.limits.on_reached(cx, limit);
        self.kill(cx, transport, serial, reason);
    }

    /// Handles the exit of a process: removes its names, monitors, links and timers, and notifies
    /// its watchers. Linked processes that exit as a result are handled in the same loop.
    fn end(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        reason: ExitReason,
    ) {
        let mut first = Some((serial, reason));
        let mut ending = alloc::collections::VecDeque::new();
        while let Some((serial, reason)) = first.take().or_else(|| ending.pop_front()) {
            let Some(process) = self.registry.running.remove(&serial) else { continue };
            self.parents.on_exit(serial, &reason);
            for name in process.names {
                self.registry.names.remove(&name);
            }
            self.subscriptions.forget(serial);
            self.listeners.forget(serial);
            self.membership.forget_all(serial);
            self.timers.forget(cx, serial);
            self.leasing.forget(cx, serial);
            self.forget_stop(cx, serial);

            let exited = monitors::Input::Exited { process: serial, reason: reason.clone() };
            for output in self.outputs_of(cx, exited) {
                ending.extend(self.perform(cx, transport, output));
            }

            cx.change(Change::ProcessEnded { process: serial, reason });
        }
    }

    /// Delivers an exit signal; `linked` says whether a link caused it. Returns the exit reason if
    /// the signal terminates the process. The caller must then call `end`.
    fn take_exit(
        &mut self,
        cx: &mut Context<'_>,
        serial: Serial,
        from: ProcessId,
        reason: &ExitReason,
        linked: bool,
    ) -> Option<ExitReason> {
        // Exit signals never terminate the node's own process.
        if serial == Serial::NODE {
            return None;
        }
        let traps_exits = self.registry.running.get(&serial)?.trap_exit;
        if !linked {
            self.record_stop(cx, serial, from, reason);
        }

        // As in Erlang, only an explicit `Kill` cannot be trapped; one from a link can.
        let is_kill = !linked && *reason == ExitReason::Kill;
        if traps_exits && !is_kill {
            let signal = Signal::Exit { from, reason: reason.clone() };
            cx.act(Action::Signal { process: serial, signal });
            return None;
        }

        // A shutdown stops each process in its own turn.
        let is_local_stop = matches!(reason, ExitReason::Shutdown | ExitReason::Killed)
            && from.node == cx.me.instance.node;
        if self.is_stopping && linked && is_local_stop {
            return None;
        }

        // A normal exit signal terminates only a process that has sent it to itself.
        if reason.is_normal() && (linked || from != self.id(cx, serial)) {
            return None;
        }

        let reason = if is_kill { ExitReason::Killed } else { reason.clone() };
        if !linked && self.exits_after_flush(cx, serial, &reason) {
            return None;
        }
        cx.act(Action::End { process: serial, reason: reason.clone() });
        Some(reason)
    }

    /// Sends an exit signal for a process (`exit/2`). A target that does not exist is no error.
    fn exit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: Serial,
        target: &Target,
        reason: ExitReason,
    ) {
        let from = self.id(cx, from);
        let to = TargetAt::of(target);
        if target.node() != from.node {
            let from = ProcessAt::of(from);
            let exit = ProcessMessage::Exit { from, to, reason, linked: false };
            self.signal(cx, target.node(), Lane::default(), exit);
        } else if *target == Target::Process(self.id(cx, Serial::NODE)) {
            // Not every driver registers this process.
            self.on_exit_to_node(from, &reason);
        } else if let Some(to) = self.registry.resolve(&to) {
            self.on_exit_signal(cx, transport, from, to, &reason);
        } else if let Some(request) = read_notice(&to, &reason) {
            self.on_request(cx, transport, from.serial, request);
        }
    }

    /// Delivers an exit signal that no link has caused, and handles the exit if it ends its target.
    fn on_exit_signal(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: ProcessId,
        to: Serial,
        reason: &ExitReason,
    ) {
        let linked = false;
        if let Some(reason) = self.take_exit(cx, to, from, reason, linked) {
            self.end(cx, transport, to, reason);
        }
    }

    /// Handles a message about processes that arrived on the membership channel.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: Instance,
        message: ProcessMessage,
    ) {
        if self.order.record_signal(from.node) {
            self.handle_or_hold(cx, transport, from, message);
        }
    }

    /// Handles a peer's signal that is no duplicate, unless it must wait for its name.
    fn handle_or_hold(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: Instance,
        message: ProcessMessage,
    ) {
        if let ProcessMessage::Demonitor { monitor } = message {
            self.early_mail.cancel(Cancelable::monitor(from.node, monitor));
        }
        if let Some(Early::Signal(_, message)) = self.hold(cx, Early::Signal(from, message)) {
            self.handle(cx, transport, from, message);
        }
    }

    pub(crate) fn handle(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: Instance,
        message: ProcessMessage,
    ) {
        let peer = from.node;
        match message {
            ProcessMessage::Monitor { .. } => self.on_monitor(cx, transport, peer, message),
            ProcessMessage::Demonitor { monitor } | ProcessMessage::DownSeen { monitor } => {
                self.notices.take((peer, monitor));
                let message = ProcessMessage::Demonitor { monitor };
                self.feed(cx, transport, monitors::Input::Message { from: peer, message });
            }
            ProcessMessage::Exit { from, to, reason, linked: false } => {
                if let Some(to) = self.registry.resolve(&to) {
                    self.on_exit_signal(cx, transport, from.on(peer), to, &reason);
                } else if let Some(notice) = read_notice(&to, &reason) {
                    self.on_notice(cx, transport, from.on(peer), notice);
                }
            }
            ProcessMessage::Down { .. }
            | ProcessMessage::Link { .. }
            | ProcessMessage::Unlink { .. }
            | ProcessMessage::Unlinked { .. }
            | ProcessMessage::Exit { .. } => {
                self.feed(cx, transport, monitors::Input::Message { from: peer, message });
            }

            // `Calls` handles this.
            ProcessMessage::Abandon { .. } => {}
            ordering_message => self.on_ordering_message(cx, peer, &ordering_message),
        }
    }

    /// Handles a `Down` that arrived on a lane, and acknowledges it.
    pub(crate) fn receive_on_lane(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: Instance,
        monitor: MonitorId,
        reason: ExitReason,
    ) {
        send(cx, from.node, ProcessMessage::DownSeen { monitor });
        self.handle(cx, transport, from, ProcessMessage::Down { monitor, reason });
    }

    /// Fires a timer. If its target is its owner, delivers a timer signal. Otherwise returns the
    /// message to send.
    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
    ) -> Option<DelayedMessage> {
        let delayed = self.timers.take(timer)?;
        let DelayedMessage { target, payload } = delayed;
        let to_itself = matches!(&target, Target::Process(process)
            if *process == self.id(cx, timer.owner));
        if to_itself {
            let signal = Signal::Timer { number: timer.number, payload };
            cx.act(Action::Signal { process: timer.owner, signal });
            return None;
        }
        Some(DelayedMessage { target, payload })
    }

    /// Cancels a timer. Returns how long it had left (`cancel_timer/1`).
    pub(crate) fn cancel_timer(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
    ) -> Option<Duration> {
        self.timers.cancel(cx, timer)
    }

    /// Returns the processes that receive the broadcasts of a handler.
    pub(crate) fn listeners(&self, handler: HandlerId) -> impl Iterator<Item = ProcessAt> {
        self.listeners.of(handler).map(|serial| ProcessAt { birth: self.registry.birth, serial })
    }

    /// Returns a description of a process.
    pub(crate) fn info(&self, node: NodeId, serial: Serial) -> Option<ProcessInfo> {
        let process = self.registry.running.get(&serial)?;
        let monitors = self.monitors.set_by(serial);
        let monitors =
            monitors.filter_map(|(monitor, target)| Some((monitor.number, target?.clone())));
        Some(ProcessInfo {
            process: ProcessId { node, birth: self.registry.birth, serial },
            names: process.names.iter().filter(|name| !name.is_reserved()).cloned().collect(),
            trap_exit: process.trap_exit,
            links: self.monitors.linked_to(serial).collect(),
            monitors: monitors.collect(),
            watched_by: self.monitors.count_watchers_of(serial),
            timers: self.timers.of(serial).collect(),
        })
    }

    /// Returns the numbers of all processes, ascending.
    pub(crate) fn list(&self) -> impl Iterator<Item = Serial> {
        self.registry.running.keys().copied()
    }

    /// Returns the registered names, without aliases, and their processes.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&ProcessName, Serial)> {
        let registered = self.registry.names.iter().filter(|(name, _)| !name.is_reserved());
        registered.map(|(name, serial)| (name, *serial))
    }

    /// Counts the processes and their resources.
    pub(crate) fn counts(&self) -> ProcessCounts {
        ProcessCounts {
            processes: self.registry.running.len(),
            names: self.registry.names.len(),
            monitors: self.monitors.count_monitors(),
            watchers: self.monitors.count_watchers() + self.notices.len(),
            links: self.monitors.count_links(),
            subscriptions: self.subscriptions.len() + self.listeners.len() + self.membership.len(),
            timers: self.timers.len(),
            leases: self.leasing.len(),
        }
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        self.registry.hash(hasher);
        self.monitors.hash(hasher);
        self.notices.hash(hasher);
        self.subscriptions.hash(hasher);
        self.listeners.hash(hasher);
        self.membership.hash(hasher);
        self.timers.hash(hasher);
        self.order.hash(hasher);
        self.in_doubt.iter().for_each(|channel| channel.hash(hasher));
        self.stopping.iter().for_each(|process| process.hash(hasher));
        self.leasing.hash(hasher);
        self.failed_supervisor.iter().for_each(|it| it.hash(hasher));
        self.early_mail.fingerprint(hasher);
    }
}

/// The number of a node's processes, and of their resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ProcessCounts {
    /// Running processes.
    pub processes: usize,
    /// Registered names and aliases.
    pub names: usize,
    /// Monitors that this node's processes have set.
    pub monitors: usize,
    /// Monitors on this node's processes, and `Down` signals that the watcher has not acknowledged.
    pub watchers: usize,
    /// Link endpoints on this node, and unlinks that the peer has not acknowledged.
    pub links: usize,
    /// Subscriptions to nodes and broadcasts, and processes that wait for a change of the
    /// membership.
    pub subscriptions: usize,
    /// Timers that are set.
    pub timers: usize,
    /// Leases that local processes hold.
    pub leases: usize,
}

/// Sends a signal on the membership channel. Returns whether there is a session with the node.
fn send(cx: &mut Context<'_>, node: NodeId, message: ProcessMessage) -> bool {
    cx.send_in_session(node, ControlMessage::Process(message.into()))
}

fn log_unknown_process(cx: &Context<'_>, serial: Serial, act: &ProcessAct) {
    if !matches!(act, ProcessAct::Ended(_)) {
        debug!(
            cx,
            "process operation ignored",
            process = serial.0,
            operation = Variant(act),
            reason = "the process has exited, or had no `Command::Spawn`"
        );
    }
}
