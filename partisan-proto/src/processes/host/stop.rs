//! The graceful shutdown of the processes of a node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::iter::successors;

use super::Directory;
use super::spared::SparedParents;
use super::supervised::{SupervisedStops, Turn};
use crate::interface::ProcessAct;
use crate::processes::report::Report;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, ExitReason, Instant, ProcessId, Serial, Target};

/// The default grace period in which processes must exit when their node shuts down.
#[doc(alias = "shutdown timeout")]
pub const PROCESS_GRACE: Duration = Duration::from_secs(5);

/// How long library servers may take to exit, unless the grace period is shorter. Keyed routers
/// need this time to wait for their peers.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the shutdown waits for queued requests and replies to be sent.
pub(crate) const UNSENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the node checks whether the work in flight has finished. Polling keeps that cost out
/// of handlers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The graceful shutdown of the processes of a node.
///
/// The driver sends [`Command::HandOver`](crate::Command::HandOver) to the node, and starts the
/// shutdown when the handover is complete. From then on it spawns no processes. So keyed servers
/// exit first, while everything that they depend on is still running. The phases are:
///
/// - **Handlers.** The functions and handlers in flight finish, while the processes that they may
///   call still run. They may be waiting for one of those to exit, so the next phase begins after
///   half of the grace period, or 2.5 s at most. They are killed after the whole grace period.
/// - **Processes.** The node asks its processes to exit. A supervisor stops its children itself, in
///   reverse order. Library servers keep running, so they renew leases and release those of holders
///   that have exited. A process that outlasts the grace period is killed.
/// - **Services.** The library servers exit, within five seconds.
/// - **Unsent.** Queued requests, replies, broadcasts and messages of processes are sent, within one
///   second.
/// - **Goodbye.** The node notifies its peers. A node that retires leaves its cluster before that.
///
/// A supervised actor that does not trap exits may finish its handler until shortly before the
/// deadline of the handlers. That wait extends the processes' phase at the expense of the services,
/// and the timeout of each nested supervisor, so that earlier siblings keep their time.
///
/// The wait also postpones the deadline for the handlers of children that trap exits, because they
/// may have been blocked by the stuck one. It does not if another process that traps exits and
/// is more than a [supervisor](Stop::with_supervisors) has yet to stop, or an unsupervised one still works, because
/// those may need all the remaining time.
///
/// A supervised process outlives the linked processes that it has spawned, unless several supervision
/// trees have children that trap exits. One supervisor above those trees avoids that, if their
/// `terminate` calls fit into the grace period one after another. A *spared* parent may
/// block others, so it ends before its turn, with `Shutdown`, when:
///
/// - half of the grace period, or 2.5 s at most, has passed since the Handlers phase began,
/// - a child's timeout expires, or
/// - a process stays in one handler for 0.25 to 0.5 s, even to serve a `terminate`. A spared one counts
///   only in its own turn, and one that traps exits only until it is asked to exit.
///
/// Only its own node can still call it. The open requests of other nodes fail with `Exited(Shutdown)`, and
/// later ones with `Overloaded`.
///
/// Its time extends the processes' phase, the wait for functions and casts, the running timeouts of
/// children, and the deadline of the handlers whose turns it may have delayed. It extends neither the
/// deadline of a handler that is already awaited, nor a timeout within a `terminate`, nor the limit of
/// the whole shutdown. So a parent that blocks without its linked process should trap exits.
/// Processes that stop concurrently get a shared lock in no defined order.
///
/// Most drivers leave all this to [`ProcessHost::stop`](crate::driver::process_host::ProcessHost::stop). One
/// with its own host also needs hidden methods, and should follow that source. It calls
/// [`Stop::with_supervisors`], and then [`Node::on_processes_stopping`](crate::Node::on_processes_stopping).
/// It reports each exit with [`Stop::on_ended`] and [`Stop::on_unfinished_handler`], calls
/// [`Stop::observe_with`], and performs the steps that [`Stop::poll`] returns.
///
/// A supervised actor finishes its running handler within its own `Shutdown::After`, and
/// `Shutdown::Kill` does not wait. A process from `spawn_link` stops at the start of the Processes
/// phase.
#[derive(Debug)]
#[doc(alias = "graceful shutdown")]
pub struct Stop {
    grace: Duration,
    /// The deadline that all handlers share.
    handlers_end_at: Instant,
    /// When supervisors stop waiting for handlers. It is earlier by the reserve of the library
    /// servers, so that siblings can still have a whole grace period. Spared parents postpone it.
    supervised_end_at: Instant,
    until: Instant,
    phase: Phase,
    /// The processes that must exit in the current phase.
    running: OrderedSet<Serial>,
    /// Pairs of supervisor and child. The node leaves it to the supervisor to stop the child.
    children: OrderedSet<(Serial, Serial)>,
    /// The supervisors, which need no time to save.
    supervisors: OrderedSet<Serial>,
    supervised: SupervisedStops,
    /// Warnings, for [`Stop::take_reports`].
    reports: Vec<(Serial, Report)>,
    services: OrderedSet<Serial>,
    pending_exit_requests: VecDeque<Serial>,
    /// The handlers that were running when the shutdown began, each with its process. Finished ones
    /// are popped from the end, so the last entry is still running. `None` before the first
    /// [`Stop::observe`].
    handlers: Option<Vec<(Serial, u64)>>,
    /// Those of them that may outlast `handlers_end_at`. `None` before that deadline.
    postponed: Option<Vec<(Serial, u64)>>,
    spared: SparedParents,
    /// How many handlers did not finish, and are not reported yet.
    cut_handlers: usize,
    /// While functions or such handlers are in flight: when to check them again.
    next_poll: Option<Instant>,
    /// When a supervised process may have to be killed next, as of the last poll.
    next_supervised_kill: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Handlers,
    Processes,
    Services,
    Unsent,
}

/// Determines when, and by whom, a process is asked to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A process without a local supervisor.
    Unsupervised,
    /// A child of this running supervisor.
    ChildOf(Serial),
    /// A library server (`is_service`).
    Service,
}

/// What a driver must do next to stop its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Ask a process to exit. If it traps exits, it gets
    /// [`Node::shutdown_signal`](crate::Node::shutdown_signal). Otherwise it exits with `Shutdown`
    /// once its running handler has finished and its output has drained.
    Ask(Serial),
    /// End a process immediately, with the reason from [`Stop::kill_reason`].
    Kill(Serial),
    /// Give the node [`Command::Stop`](crate::Command::Stop).
    Goodbye,
}

impl Stop {
    /// Begins a shutdown in which processes have `grace` to exit.
    pub(super) fn new(now: Instant, grace: Duration) -> Self {
        let until = now + max_in_flight_wait(grace);
        Self {
            grace,
            handlers_end_at: now + grace,
            supervised_end_at: now + (grace - services_reserve(grace)),
            until,
            phase: Phase::Handlers,
            running: OrderedSet::new(),
            children: OrderedSet::new(),
            supervisors: OrderedSet::new(),
            supervised: SupervisedStops::default(),
            reports: Vec::new(),
            services: OrderedSet::new(),
            pending_exit_requests: VecDeque::new(),
            handlers: None,
            postponed: None,
            spared: SparedParents::new(until),
            cut_handlers: 0,
            next_poll: None,
            next_supervised_kill: None,
        }
    }

    /// Begins the shutdown of all processes in a directory.
    #[must_use]
    #[doc(hidden)]
    pub fn of_all<M: Clone>(now: Instant, grace: Duration, directory: &Directory<M>) -> Self {
        let mut stop = Self::new(now, grace);
        directory.processes().for_each(|(process, _)| stop.add(process, directory.role(process)));
        stop
    }

    /// Selects the processes that [only supervise](crate::processes::Actor::only_supervises). All others
    /// that trap exits may need time to save.
    #[must_use]
    pub fn with_supervisors(mut self, is_supervisor: impl Fn(Serial) -> bool) -> Self {
        self.supervisors.extend(self.running.iter().copied().filter(|it| is_supervisor(*it)));
        self
    }

    /// Adds a process that runs.
    pub(super) fn add(&mut self, process: Serial, role: Role) {
        match role {
            Role::Service if self.phase == Phase::Handlers => {
                self.services.insert(process);
                return;
            }
            Role::ChildOf(supervisor) => _ = self.children.insert((supervisor, process)),
            Role::Unsupervised | Role::Service => self.pending_exit_requests.push_back(process),
        }
        self.running.insert(process);
    }

    /// Records the exit of a process. Any children that it leaves running are asked to exit.
    pub fn on_ended(&mut self, process: Serial) {
        self.running.remove(&process);
        self.services.remove(&process);
        self.supervised.on_ended(process);
        let children = Vec::from_iter(self.children_of(process));
        self.pending_exit_requests.extend(children);
    }

    /// Records that a process has exited in the middle of a handler. One warning counts those that
    /// the shutdown has cut short.
    pub fn on_unfinished_handler(&mut self, reason: &ExitReason) {
        self.cut_handlers +=
            usize::from(matches!(reason, ExitReason::Killed | ExitReason::Shutdown));
    }

    /// Takes over a supervisor's exit signal to its child, if that would cut a handler short.
    /// Returns whether it has: the driver then drops the act, and gets a [`StopStep::Ask`] instead.
    /// Likewise it delays the kill of a nested supervisor by the wait for such handlers, and
    /// that of any child by the time of spared parents.
    /// `can_finish` says whether a process is an actor that does not trap exits.
    #[doc(hidden)]
    pub fn intercept(
        &mut self,
        now: Instant,
        supervisor: ProcessId,
        act: &ProcessAct,
        can_finish: impl FnOnce(Serial) -> bool,
    ) -> bool {
        let ProcessAct::Exit { target: Target::Process(child), reason } = act else { return false };
        if self.phase != Phase::Processes || !self.is_child(supervisor, *child) {
            return false;
        }

        let child = child.serial;
        let is_supervisor = self.children_of(child).next().is_some();
        if *reason == ExitReason::Shutdown {
            self.spared.begin_timeout(now, child);
        }
        match reason {
            ExitReason::Kill => {
                self.spared.extend_timeout(now, child) || self.supervised.extend_timeout(now, child)
            }
            ExitReason::Shutdown if is_supervisor => {
                self.supervised.begin_timeout(now, child);
                false
            }
            ExitReason::Shutdown if now < self.supervised_end_at && can_finish(child) => {
                self.supervised.add_finishing(now, child);
                self.pending_exit_requests.push_back(child);
                true
            }
            _ => false,
        }
    }

    /// Learns from a supervisor's report which child it is stopping.
    #[doc(hidden)]
    pub fn on_report(&mut self, now: Instant, supervisor: ProcessId, report: &Report) {
        if let Report::ChildStopping { child, process } = report
            && self.is_child(supervisor, *process)
        {
            self.supervised.begin_turn(now, supervisor.serial, child.clone(), process.serial);
        }
    }

    /// The reports that the driver logs after each poll, each with its process.
    #[doc(hidden)]
    pub fn take_reports(&mut self) -> Vec<(Serial, Report)> {
        core::mem::take(&mut self.reports)
    }

    /// Whether at most one supervision tree has children that trap exits. Trees stop at the same time, so a
    /// delay in one could put its `terminate` behind a stuck one of another, in the queue of a lock.
    pub(crate) fn can_spare_parents(&self, traps_exits: impl Fn(Serial) -> bool) -> bool {
        let supervisor_of = OrderedMap::from_iter(
            self.children.iter().map(|&(supervisor, child)| (child, supervisor)),
        );
        let top_of = |child| {
            successors(Some(child), |it| supervisor_of.get(*it))
                .take(supervisor_of.len() + 1)
                .last()
        };
        let saving =
            supervisor_of.keys().filter(|it| traps_exits(**it) && !self.supervisors.contains(it));
        let mut tops = saving.map(top_of);
        tops.next().is_none_or(|first| tops.all(|top| top == first))
    }

    fn children_of(&self, supervisor: Serial) -> impl Iterator<Item = Serial> {
        let all = (supervisor, Serial(0))..=(supervisor, Serial(u64::MAX));
        self.children.range(all).map(|(_, child)| *child)
    }

    /// The children whose supervisors still run.
    fn supervised_children(&self) -> impl Iterator<Item = Serial> {
        let pairs =
            self.children.iter().filter(|(supervisor, _)| self.running.contains(supervisor));
        pairs.map(|(_, child)| *child)
    }

    fn is_child(&self, supervisor: ProcessId, child: ProcessId) -> bool {
        child == ProcessId { serial: child.serial, ..supervisor }
            && self.children.contains(&(supervisor.serial, child.serial))
            && self.running.contains(&child.serial)
    }

    /// Records the work in flight: whether any function is running or any cast waits for its
    /// session, and the running handler of each process.
    pub fn observe(
        &mut self,
        now: Instant,
        has_functions: bool,
        handler_of: impl Fn(Serial) -> Option<u64>,
    ) {
        // Only the handlers that were running at the first call are awaited.
        let handlers = self.handlers.get_or_insert_with(|| {
            self.running
                .iter()
                .filter_map(|&process| Some((process, handler_of(process)?)))
                .collect()
        });
        // Remove completed handlers from the end, up to one that is still running.
        while handlers.pop_if(|(process, handler)| handler_of(*process) != Some(*handler)).is_some()
        {
        }
        let is_busy = has_functions || !handlers.is_empty();
        let deadline = self.handlers_end_at + self.spared.delay_at(now);
        self.next_poll = (is_busy && now < deadline).then(|| deadline.min(now + POLL_INTERVAL));
    }

    /// Like [`Stop::observe`], but can also postpone the handlers of children that trap exits,
    /// and end the [`Node::spared_parents`](crate::Node::spared_parents).
    ///
    /// Call it before every poll. `handler_of` identifies the handler that a process is running, and
    /// `traps_exits` says whether it has a [`Node::shutdown_signal`](crate::Node::shutdown_signal).
    pub fn observe_with(
        &mut self,
        now: Instant,
        has_functions: bool,
        handler_of: impl Fn(Serial) -> Option<u64>,
        traps_exits: impl Fn(Serial) -> bool,
        mut spared: impl Iterator<Item = Serial>,
    ) {
        let is_running =
            |(process, handler): &(Serial, u64)| handler_of(*process) == Some(*handler);
        if now >= self.handlers_end_at && self.postponed.is_none() {
            self.handlers.iter_mut().for_each(|handlers| handlers.retain(is_running));
            self.postponed = Some(self.take_postponable(&traps_exits));
        }
        if let Some(postponed) = &mut self.postponed {
            while postponed.pop_if(|handler| !is_running(handler)).is_some() {}
        }
        self.observe(now, has_functions, &handler_of);

        if self.phase == Phase::Processes {
            let parent = spared.find(|parent| self.running.contains(parent));
            let delay = self.spared.observe(now, parent);
            if self.spared.is_check_due(now) {
                let watched = self.watched_processes(traps_exits, spared.chain(parent));
                let handlers =
                    watched.filter_map(|process| Some((process, handler_of(process)?))).collect();
                self.spared.check_handlers(now, handlers);
            }

            let wait = self.supervised.take_wait(now);
            self.extend_processes(delay + wait);
            // A handler that is already awaited keeps its deadline, because its siblings need the rest.
            self.supervised_end_at += delay.saturating_sub(wait);
        }
    }

    /// The processes whose slow handlers end the `spared` parents.
    fn watched_processes(
        &self,
        traps_exits: impl Fn(Serial) -> bool,
        spared: impl Iterator<Item = Serial>,
    ) -> impl Iterator<Item = Serial> {
        // A parent may serve a sibling that saves, until its own turn.
        let serving = OrderedSet::from_iter(spared.filter(|it| !self.supervised.is_finishing(*it)));
        // A process that traps exits may be in its `terminate`, unless its turn is still to come.
        let before_turn = self.supervised_children().filter(|it| !self.spared.has_timeout(*it));

        let not_trapping = self.running.iter().copied().filter(move |it| !traps_exits(*it));
        not_trapping.chain(before_turn).filter(move |it| !serving.contains(it))
    }

    /// Lengthens the processes' phase, within the limit of the whole shutdown.
    fn extend_processes(&mut self, by: Duration) {
        let limit = self.handlers_end_at + (self.grace - services_reserve(self.grace));
        self.until = (self.until + by).min(limit).max(self.until);
    }

    /// Takes the overdue handlers of children that trap exits, unless others may need their time.
    fn take_postponable(&mut self, traps_exits: impl Fn(Serial) -> bool) -> Vec<(Serial, u64)> {
        let supervised: OrderedSet<Serial> = self.supervised_children().collect();
        let overdue: OrderedSet<Serial> =
            self.handlers.iter().flatten().map(|(process, _)| *process).collect();
        let needs_time = |process: &Serial| {
            !overdue.contains(process)
                && !self.supervisors.contains(process)
                && (traps_exits(*process) || !supervised.contains(process))
        };
        if self.running.iter().any(needs_time) {
            return Vec::new();
        }

        let Some(handlers) = &mut self.handlers else { return Vec::new() };
        handlers.extract_if(.., |(it, _)| supervised.contains(it) && traps_exits(*it)).collect()
    }

    /// Whether local callers may still call this node's functions, as a process may do while it
    /// shuts down. Peers are refused from the start of the shutdown, because under load the
    /// functions would otherwise never finish.
    #[must_use]
    pub const fn allows_local_functions(&self) -> bool {
        match self.phase {
            Phase::Handlers => true,
            Phase::Processes => !self.running.is_empty(),
            Phase::Services | Phase::Unsent => false,
        }
    }

    /// When [`Stop::poll`] must be called at the latest.
    #[must_use]
    pub const fn wake_at(&self) -> Instant {
        let mut at = self.until;
        if let Some(next_poll) = self.next_poll
            && next_poll.as_nanos() < at.as_nanos()
        {
            at = next_poll;
        }
        if let Some(next_kill) = self.next_supervised_kill
            && next_kill.as_nanos() < at.as_nanos()
        {
            at = next_kill;
        }
        at
    }

    /// Returns the next step. The driver must perform it completely before it polls again.
    /// `has_unsent` is [`Node::has_unsent_calls`](crate::Node::has_unsent_calls) or
    /// [`Node::has_unsent_broadcasts`](crate::Node::has_unsent_broadcasts).
    pub fn poll(&mut self, now: Instant, has_unsent: bool) -> Option<StopStep> {
        let has_work = self.next_poll.is_some();
        if self.phase == Phase::Handlers {
            if has_work && now < self.until {
                return None;
            }
            // Restart the grace period, so that a slow handler, such as a long poll, does not
            // shorten the time that other processes have for their final writes.
            self.phase = Phase::Processes;
            self.until = now + self.grace;
        }

        let wait = self.supervised.take_wait(now);
        if self.phase == Phase::Processes {
            self.extend_processes(wait);
            self.supervised.end_turns(now);
        }

        while let Some(process) = self.pending_exit_requests.pop_front() {
            if self.running.contains(&process) {
                return Some(StopStep::Ask(process));
            }
        }

        if let Some(process) = self.next_to_kill(now) {
            return Some(StopStep::Kill(process));
        }

        let is_late = now >= self.until;
        if let Some(&process) = self.running.first() {
            if is_late {
                self.blame_slowest_children(now);
            }
            return is_late.then_some(StopStep::Kill(process));
        }

        // All processes of this phase have exited, so begin the next one.
        let (phase, timeout) = match self.phase {
            Phase::Processes if has_work => return None,
            Phase::Handlers | Phase::Processes => {
                // Subtract the time spent waiting for handlers, so that it does not extend the whole
                // shutdown.
                let overrun = now.since(self.handlers_end_at);
                let left = SERVICES_TIMEOUT.min(self.grace).saturating_sub(overrun);
                (Phase::Services, left.max(services_reserve(self.grace)))
            }
            Phase::Services => (Phase::Unsent, UNSENT_TIMEOUT),
            Phase::Unsent => return (is_late || !has_unsent).then_some(StopStep::Goodbye),
        };
        if let count @ 1.. = core::mem::take(&mut self.cut_handlers) {
            self.reports.push((Serial::NODE, Report::HandlersCut { count }));
        }
        self.phase = phase;
        self.until = now + self.grace.min(timeout);
        for service in core::mem::take(&mut self.services).iter() {
            self.add(*service, Role::Service);
        }
        self.poll(now, has_unsent)
    }

    /// The exit reason for the [`StopStep::Kill`] that was just returned. It is `Killed`, except for a
    /// spared parent, which its link would have ended with `Shutdown`.
    #[must_use]
    pub fn kill_reason(&self, process: Serial) -> ExitReason {
        if self.spared.is_running(process) { ExitReason::Shutdown } else { ExitReason::Killed }
    }

    /// A child, a spared parent or a handler that has outlasted its own deadline.
    fn next_to_kill(&mut self, now: Instant) -> Option<Serial> {
        if let Some(parent) = self.spared.overdue_parent(now).filter(|it| self.running.contains(it))
        {
            return Some(parent);
        }
        while let Some(child) = self.spared.pop_overdue_child(now) {
            if self.running.contains(&child) && !self.supervised.extend_timeout(now, child) {
                return Some(child);
            }
        }
        while let Some(process) = self.supervised.pop_overdue(now) {
            if self.running.contains(&process) {
                return Some(process);
            }
        }

        let postponed_end_at = self.handlers_end_at + self.supervised.total_wait(now);
        let has_postponed = self.postponed.as_ref().is_some_and(|it| !it.is_empty());
        let next_kill = match self.supervised.is_waiting() {
            true => Some(self.supervised_end_at),
            false => self.supervised.next_timeout(),
        };
        let deadlines =
            [next_kill, has_postponed.then_some(postponed_end_at), self.spared.next_deadline()];
        self.next_supervised_kill = deadlines.into_iter().flatten().min();

        if now >= self.supervised_end_at
            && let Some(process) = self.supervised.first_finishing()
        {
            return Some(process);
        }
        let lists =
            [(&mut self.handlers, self.handlers_end_at), (&mut self.postponed, postponed_end_at)];
        let mut overdue = lists.into_iter().filter(|(_, deadline)| now >= *deadline);
        overdue.find_map(|(handlers, _)| handlers.as_mut()?.pop()).map(|(process, _)| process)
    }

    /// Prepares a warning for each tree that is still stopping when the grace period ends.
    fn blame_slowest_children(&mut self, now: Instant) {
        for Turn { top, child, took } in self.supervised.take_longest(now) {
            if self.running.contains(&top) {
                self.reports.push((top, Report::GraceUsedUp { child, took }));
            }
        }
    }
}

/// The time that the library servers keep in any case. It is enough to notify peers.
fn services_reserve(grace: Duration) -> Duration {
    grace.min(SERVICES_TIMEOUT) / 20
}

/// How long the work in flight may delay the shutdown of the other processes.
fn max_in_flight_wait(grace: Duration) -> Duration {
    grace.min(SERVICES_TIMEOUT) / 2
}
