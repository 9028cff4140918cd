//! The graceful shutdown of a node.

mod draining;
mod schedule;
#[cfg(test)]
mod tests;
mod turns;
mod view;

use alloc::collections::VecDeque;

use bytes::Bytes;

use self::draining::Draining;
use self::schedule::Schedule;
pub use self::schedule::{SHUTDOWN_GRACE, StopLimits};
use self::turns::{Turn, Turns};
pub use self::view::{StopView, Unsent};
use crate::interface::{ProcessAct, Signal};
use crate::node::Node;
use crate::processes::behaviour::Report;
use crate::processes::host::{
    HANDOVER_GRACE, HandoverLimits, PROCESS_GRACE, ProcessKind, QUEUED_STOP, Role, ShutdownReport,
};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, ExitReason, Instant, ProcessId, Serial, Target};

/// How often the node checks work in flight. Polling keeps that cost out of handlers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The graceful shutdown of a node. [`ProcessHost::stop`](crate::driver::process_host::ProcessHost::stop) runs it,
/// and so does the tokio driver.
///
/// Each step ends when its work is done. One that makes no progress lets the next one begin, and kills nothing.
/// The times are for the default [`StopLimits`].
///
/// 1. **Keyed servers** move to other hosts. The next step begins once none has exited for 3 s and each shard has
///    stopped serving 3 s ago, or has only servers that were busy for 3 s before. It begins after 12 s at the latest, unless the application has set
///    their grace period.
/// 2. **Handlers and queued casts** finish, while all processes still run. The node spawns no more of them. It waits
///    for a server while its backlog shrinks and no sender waits for room, and 2.5 s for a handler or a function. The
///    wait for functions lasts while their queue of casts shrinks. It follows casts from server to server, until they have returned four times without becoming fewer, or
///    still grow in number after 2.5 s.
/// 3. **Processes** stop. A server handles its mailbox and runs `terminate`. Any other process gets an exit signal
///    if it traps exits. Otherwise an actor exits after its running handler, and a task is canceled. A supervisor
///    stops its children in reverse order, and a process from `spawn_link` stops after its parent. Nobody waits for
///    one that has made no progress for 5 s, or for its `Shutdown` timeout if that is longer and it is saving. Nor
///    for a server that senders are flooding, unless it traps exits. A link does not pass `Shutdown` or `Killed` on to a process that does not trap exits.
/// 4. **The library's servers** exit, within 5 s. Until then they have renewed and released leases.
/// 5. **The node's output** is sent and acknowledged, unless it has not shrunk for 5 s. Expiries do not count.
/// 6. **The goodbye** ends the sessions. A node that retires leaves its cluster before that.
///
/// | From | What is cut |
/// |---|---|
/// | 16 s | Servers skip to `terminate`. One that has been in another handler for 5 s is killed, unless it traps exits. Supervisors wait only for children that trap exits. |
/// | 17 s | Keyed servers, functions, and a `terminate` that has run for 5 s, unless its server traps exits. |
/// | 19.5 s | Any other handler that has run for 5 s, except `terminate`. |
/// | 22 s | All processes of the application. |
/// | 25 s | The goodbye. |
///
/// With a shorter `process_grace`, processes are killed twice that time after step 1, and the earlier cuts begin in the middle.
#[derive(Debug)]
#[doc(alias = "graceful shutdown")]
pub struct Stop {
    schedule: Schedule,
    phase: Phase,
    wake_at: Instant,
    /// When the progress of all processes is checked next.
    check_at: Instant,
    /// The processes that must exit in this phase, each with whether it has been asked to.
    running: OrderedMap<Serial, bool>,
    /// Pairs of a supervisor and a child, which the node leaves to that supervisor.
    children: OrderedSet<(Serial, Serial)>,
    /// Pairs of a parent and a linked process that it has spawned.
    helpers: OrderedSet<(Serial, Serial)>,
    services: OrderedSet<Serial>,
    turns: Turns,
    /// When the timeouts expire that the application has set for children.
    timeouts: OrderedSet<(Instant, Serial)>,
    is_past_first_cut: bool,
    due: VecDeque<Due>,
    report: ShutdownReport,
}

#[derive(Debug)]
enum Phase {
    Keyed(Shrinking<1>),
    Closing,
    Handlers { draining: Draining, timeout: Duration, queued_casts: Shrinking<1> },
    Processes { casts_until: Instant },
    Services { until: Instant },
    Unsent(OutputProgress),
}

/// When the node's output last shrank. A message that expires does not count.
#[derive(Debug)]
struct OutputProgress {
    counts: Shrinking<4>,
    /// How many messages were acknowledged, and how many were not, when the last acknowledgment came.
    at_last_ack: Option<(u64, usize)>,
}

/// The lowest values of some counts, and when one of them last fell.
#[derive(Debug)]
struct Shrinking<const N: usize> {
    lowest: [usize; N],
    since: Instant,
}

/// What is due for a process.
#[derive(Clone, Copy, Debug)]
enum Due {
    Ask(Serial),
    /// Let it skip to `terminate`.
    Hurry(Serial),
    /// End its turn if it has stalled.
    CheckTurn(Serial),
    Kill(Serial),
}

/// What a driver must do next to stop its node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum StopStep {
    /// Spawn no more processes, and pass [`Event::ProcessesStopping`](crate::Event::ProcessesStopping).
    Close,
    /// Add a message from this node to a mailbox, even if that is full.
    Deliver(Serial, Bytes),
    /// Give a process a signal.
    Signal(Serial, Signal),
    /// End a process with `Shutdown`. An actor first finishes its running handler, and its output.
    End(Serial),
    /// End a process immediately, with `Killed`.
    Kill(Serial),
    /// Give the node [`Command::Stop`](crate::Command::Stop), and close the connections by this time.
    Goodbye(Instant),
}

impl Phase {
    fn handlers(now: Instant, timeout: Duration) -> Self {
        Self::Handlers {
            draining: Draining::new(timeout),
            timeout,
            queued_casts: Shrinking::new(now),
        }
    }
}

impl<const N: usize> Shrinking<N> {
    const fn new(now: Instant) -> Self {
        Self { lowest: [usize::MAX; N], since: now }
    }

    /// Records the counts, and returns for how long none has reached a new low.
    fn stalled_for(&mut self, now: Instant, counts: [usize; N]) -> Duration {
        for (lowest, count) in self.lowest.iter_mut().zip(counts).filter(|(low, it)| it < low) {
            *lowest = count;
            self.since = now;
        }
        now.since(self.since)
    }
}

impl OutputProgress {
    const fn new(now: Instant) -> Self {
        Self { counts: Shrinking::new(now), at_last_ack: None }
    }

    /// Whether output is left, and has shrunk within the timeout.
    fn is_shrinking(
        &mut self,
        now: Instant,
        counts: [usize; 4],
        node: &Node,
        timeout: Duration,
    ) -> bool {
        let [bytes, waiting, unacknowledged, broadcasts] = counts;
        let acknowledged = node.counters().delivery.acknowledged;
        self.at_last_ack.take_if(|(before, _)| *before != acknowledged);
        let (_, unacknowledged) = *self.at_last_ack.get_or_insert((acknowledged, unacknowledged));

        // A full send queue gets the last fifth of its time after the goodbye.
        let timeout = if bytes > 0 { timeout - timeout / 5 } else { timeout };
        counts != [0; 4]
            && self.counts.stalled_for(now, [bytes, waiting, unacknowledged, broadcasts]) < timeout
    }
}

#[doc(hidden)]
impl Stop {
    /// Begins a shutdown. The driver then passes [`Command::HandOver`](crate::Command::HandOver), before the first poll.
    #[must_use]
    pub fn new(now: Instant, limits: StopLimits) -> Self {
        Self {
            schedule: Schedule::new(now, limits),
            phase: Phase::Keyed(Shrinking::new(now)),
            wake_at: now,
            check_at: now,
            running: OrderedMap::new(),
            children: OrderedSet::new(),
            helpers: OrderedSet::new(),
            services: OrderedSet::new(),
            turns: Turns::default(),
            timeouts: OrderedSet::new(),
            is_past_first_cut: false,
            due: VecDeque::new(),
            report: ShutdownReport::default(),
        }
    }

    /// What the driver passes to [`HostStatus::set_handover_limits`](crate::internals::host::HostStatus) before the handover.
    #[must_use]
    pub fn handover_limits(&self) -> HandoverLimits {
        self.schedule.handover_limits()
    }

    /// Records the exit of a process, with the casts that it has left unhandled. The processes that it leaves behind are asked to exit.
    pub fn on_ended(&mut self, process: Serial, unhandled: usize) {
        self.services.remove(&process);
        if self.running.remove(&process).is_none() {
            return;
        }
        self.turns.on_ended(process);
        let dependents = paired(&self.children, process).chain(paired(&self.helpers, process));
        self.due.extend(dependents.map(Due::Ask));

        match self.is_past_first_cut {
            true => self.report.skipped_messages += unhandled,
            false => self.report.late_messages += unhandled,
        }
    }

    /// Takes over a `Shutdown` exit signal that would end a local actor abruptly, or overtake the mailbox of a
    /// supervisor's child. Returns whether it has, so that the driver must drop the act.
    pub fn intercept(&mut self, sender: ProcessId, act: &ProcessAct, view: &impl StopView) -> bool {
        let ProcessAct::Exit { target: Target::Process(to), reason: ExitReason::Shutdown } = act
        else {
            return false;
        };
        let process = to.serial;
        if *to != (ProcessId { serial: process, ..sender }) || !self.running.contains_key(&process)
        {
            return false;
        }

        let traps_exits = view.node().shutdown_signal(process).is_some();
        let is_taken = match view.activity(process).unwrap_or_default().kind {
            ProcessKind::Server => {
                !traps_exits || self.children.contains(&(sender.serial, process))
            }
            ProcessKind::Actor => !traps_exits,
            ProcessKind::Task | ProcessKind::Keyed => false,
        };
        self.due.extend(is_taken.then_some(Due::Ask(process)));
        is_taken
    }

    /// Learns from a report which child a supervisor is stopping, or how many keyed servers were killed.
    pub fn on_report(&mut self, now: Instant, reporter: Serial, report: &Report) {
        match *report {
            Report::KeysKilled { servers, .. } => self.report.killed_keyed_servers += servers,
            Report::ChildStopping { process, timeout, .. }
                if self.running.contains_key(&process.serial) =>
            {
                let child = process.serial;
                self.timeouts.extend(timeout.map(|timeout| (now + timeout, child)));
                let timeout = timeout.unwrap_or_default();
                self.turns.begin(child, Turn { since: now, supervisor: Some(reporter), timeout });
                self.due.push_back(Due::CheckTurn(child));
            }
            _ => {}
        }
    }

    /// Whether local callers may still call this node's functions, as a process may do while it shuts down.
    /// Peers are refused from step 2 on, because under load the functions would otherwise never finish.
    #[must_use]
    pub const fn allows_local_functions(&self) -> bool {
        match self.phase {
            Phase::Keyed(_) | Phase::Closing | Phase::Handlers { .. } => true,
            Phase::Processes { .. } => !self.running.is_empty(),
            Phase::Services { .. } | Phase::Unsent(_) => false,
        }
    }

    /// When [`Stop::poll`] must be called at the latest.
    #[must_use]
    pub const fn wake_at(&self) -> Instant {
        self.wake_at
    }

    /// What was cut. It is complete at [`StopStep::Goodbye`].
    #[must_use]
    pub fn into_report(self) -> ShutdownReport {
        self.report
    }

    /// Returns the next step. The driver must perform it completely before it polls again.
    pub fn poll(&mut self, now: Instant, view: &impl StopView) -> Option<StopStep> {
        loop {
            while let Some(due) = self.due.pop_front() {
                if let Some(step) = self.perform(now, due, view) {
                    return Some(step);
                }
            }
            if now >= self.check_at && !self.running.is_empty() {
                self.check_processes(now, view);
            }
            while let Some(&(_, child)) = self.timeouts.first().filter(|(at, _)| *at <= now) {
                self.timeouts.pop_first();
                self.due.push_back(Due::Kill(child));
            }
            if !self.due.is_empty() {
                continue;
            }

            let is_poll_due = now >= self.wake_at;
            match self.advance(now, is_poll_due, view) {
                Advance::Step(step) => return Some(step),
                Advance::Again => self.wake_at = now,
                Advance::Wait => {
                    self.schedule_wake(now);
                    return None;
                }
            }
        }
    }
}

enum Advance {
    Step(StopStep),
    Again,
    Wait,
}

impl Stop {
    /// Begins the next phase, if the present one is over.
    fn advance(&mut self, now: Instant, is_poll_due: bool, view: &impl StopView) -> Advance {
        let node = view.node();
        let StopLimits { process_grace: grace, flush_deadline, .. } = self.schedule.limits;
        self.phase = match &mut self.phase {
            Phase::Keyed(servers) => {
                let is_explicit = node.has_explicit_handover();
                let stalled_for = servers.stalled_for(now, [node.processes_to_hand_over()]);
                let is_slow = stalled_for >= HANDOVER_GRACE && !node.has_serving_shards()
                    || now >= self.schedule.close_by();
                if node.is_handing_over() && (is_explicit || !is_slow) {
                    return Advance::Wait;
                }
                self.schedule.close(now, is_explicit);
                self.phase = Phase::Closing;
                self.wake_at = now;
                return Advance::Step(StopStep::Close);
            }
            Phase::Closing => {
                self.add_processes(view);
                let timeout = self.schedule.grace().min(PROCESS_GRACE) / 2;
                Phase::handlers(now, timeout)
            }

            Phase::Handlers { .. } if !is_poll_due => return Advance::Wait,
            Phase::Handlers { draining, timeout, queued_casts } => {
                let has_functions = queued_casts.stalled_for(now, [view.queued_casts()]) < *timeout
                    && now < self.schedule.first_cut()
                    && (view.has_functions() || node.has_waiting_casts());
                let processes = self.running.keys().copied();
                if draining.poll(now, has_functions, processes, |it| view.activity(it))
                    && !self.is_past_first_cut
                {
                    return Advance::Wait;
                }
                self.ask_independent_processes();
                Phase::Processes { casts_until: self.schedule.closed_at + grace }
            }

            Phase::Processes { casts_until } => {
                let has_work = view.has_functions() || view.has_own_work();
                if !self.running.is_empty()
                    || has_work && now < self.schedule.second_cut()
                    || node.has_waiting_casts() && now < self.schedule.kill_at.min(*casts_until)
                {
                    return Advance::Wait;
                }
                self.running.extend(self.services.iter().map(|service| (*service, false)));
                self.due.extend(self.services.iter().copied().map(Due::Ask));
                let until = now + grace.min(PROCESS_GRACE);
                Phase::Services { until: until.min(self.schedule.thirds_after_kill(1)) }
            }
            Phase::Services { .. } if self.running.is_empty() => {
                Phase::Unsent(OutputProgress::new(now))
            }
            Phase::Services { until } if now >= *until => {
                self.due.extend(self.running.keys().copied().map(Due::Kill));
                return Advance::Again;
            }
            Phase::Services { .. } => return Advance::Wait,

            Phase::Unsent(output) => {
                let Unsent { bytes, calls } = view.unsent();
                let (waiting, unacknowledged, broadcasts) = node.output_backlog();
                let counts = [bytes, calls + waiting, unacknowledged, broadcasts];
                if output.is_shrinking(now, counts, node, flush_deadline.min(grace))
                    && now < self.schedule.thirds_after_kill(2)
                {
                    return Advance::Wait;
                }
                return Advance::Step(self.say_goodbye(now, counts, view));
            }
        };
        Advance::Again
    }

    fn say_goodbye(&mut self, now: Instant, counts: [usize; 4], view: &impl StopView) -> StopStep {
        let [bytes, waiting, _, broadcasts] = counts;
        self.report.has_canceled_functions = view.has_functions();
        self.report.skipped_messages += view.queued_casts();
        self.report.has_dropped_work = view.has_own_work();
        self.report.unsent_bytes = bytes;
        self.report.unacknowledged_messages = view.node().deliveries().0;
        self.report.has_waiting_output = waiting > 0;
        self.report.has_unconfirmed_broadcasts = broadcasts > 0;

        let StopLimits { process_grace, flush_deadline, shutdown_grace, .. } = self.schedule.limits;
        let flush = if bytes > 0 {
            flush_deadline - flush_deadline.min(process_grace) / 5 * 4
        } else {
            shutdown_grace
        };
        // A late turn of the driver must not take all the time of the goodbye.
        let end_at = self.schedule.end_at.max(now + POLL_INTERVAL * 10);
        StopStep::Goodbye(end_at.min(now + flush))
    }

    fn schedule_wake(&mut self, now: Instant) {
        // An early poll does not postpone the next one, or a busy driver would never get to it.
        let next_poll = if self.wake_at > now { self.wake_at } else { now + POLL_INTERVAL };
        let timeout = self.timeouts.first().map(|(at, _)| *at);
        let check = (!self.running.is_empty()).then_some(self.check_at);
        self.wake_at = timeout.into_iter().chain(check).fold(next_poll, Instant::min);
    }

    fn add_processes(&mut self, view: &impl StopView) {
        for (process, role) in view.processes() {
            match role {
                _ if view.activity(process).is_none_or(|it| it.kind == ProcessKind::Keyed) => {
                    continue;
                }
                Role::Service => {
                    self.services.insert(process);
                    continue;
                }
                Role::ChildOf(supervisor) => _ = self.children.insert((supervisor, process)),
                Role::Unsupervised => {
                    self.helpers.extend(view.node().linked_parent(process).map(|it| (it, process)));
                }
            }
            self.running.insert(process, false);
        }
    }

    /// Asks the processes to exit that wait for no supervisor and no parent.
    fn ask_independent_processes(&mut self) {
        let pairs = self.children.iter().chain(self.helpers.iter());
        let waiting = pairs.filter(|(first, _)| self.running.contains_key(first));
        let waiting = OrderedSet::from_iter(waiting.map(|(_, second)| *second));
        let independent = self.running.keys().filter(|process| !waiting.contains(process));
        self.due.extend(independent.copied().map(Due::Ask));
    }

    /// Records the progress of all processes, and makes the cuts that are due.
    fn check_processes(&mut self, now: Instant, view: &impl StopView) {
        let schedule = &self.schedule;
        let grace = schedule.grace();
        let cuts =
            [schedule.first_cut(), schedule.second_cut(), schedule.third_cut(), schedule.kill_at];
        let next_check = now + (grace.min(PROCESS_GRACE) / 20).max(Duration::from_millis(1));
        self.check_at = cuts.into_iter().filter(|at| *at > now).fold(next_check, Instant::min);
        if matches!(self.phase, Phase::Services { .. }) {
            return;
        }

        for &process in self.running.keys() {
            self.turns.observe(now, process, view.activity(process).unwrap_or_default());
        }
        self.turns.renew_supervisors(now);

        let [is_first, is_second, is_third, is_last] = cuts.map(|at| now >= at);
        let is_new_cut = is_first && !core::mem::replace(&mut self.is_past_first_cut, true);
        if is_last {
            // Children first, so that no exit of a supervisor hides their kills.
            return self.due.extend(self.running.keys().rev().copied().map(Due::Kill));
        }
        let max_busy = schedule.limits.process_grace.min(cuts[3].since(schedule.closed_at));
        for (process, is_terminating) in self.turns.stuck(now, max_busy) {
            // Those that are more likely to have something to save go later, since the others may have blocked them.
            let is_due = match (view.node().shutdown_signal(process).is_some(), is_terminating) {
                (false, false) => is_first,
                (false, true) => is_second,
                (true, false) => is_third,
                (true, true) => false,
            };
            if is_due {
                self.due.push_back(Due::Kill(process));
            }
        }
        if is_new_cut {
            let asked = self.running.iter().filter(|(_, is_asked)| **is_asked);
            self.due.extend(asked.map(|(process, _)| Due::Hurry(*process)));
        }
        self.due.extend(self.turns.awaited().into_iter().map(Due::CheckTurn));
    }

    fn perform(&mut self, now: Instant, due: Due, view: &impl StopView) -> Option<StopStep> {
        let (Due::Ask(process)
        | Due::Hurry(process)
        | Due::CheckTurn(process)
        | Due::Kill(process)) = due;
        let is_asked = self.running.get_mut(&process)?;
        let node = view.node().own_process();
        let is_server = || {
            view.activity(process).is_some_and(|it| it.kind == ProcessKind::Server)
                && !self.services.contains(&process)
        };

        match due {
            Due::Ask(_) if core::mem::replace(is_asked, true) => None,
            Due::Ask(_) => {
                if paired(&self.helpers, process).next().is_some() && !self.turns.has_turn(process)
                {
                    self.turns.begin(
                        process,
                        Turn { since: now, supervisor: None, timeout: Duration::ZERO },
                    );
                }
                if self.is_past_first_cut {
                    self.due.push_back(Due::Hurry(process));
                }
                Some(match view.node().shutdown_signal(process) {
                    _ if is_server() => StopStep::Deliver(process, QUEUED_STOP.write(&())),
                    Some(signal) => StopStep::Signal(process, signal),
                    None => StopStep::End(process),
                })
            }
            Due::Hurry(_) => {
                let signal = Signal::Exit { from: node, reason: ExitReason::Killed };
                is_server().then_some(StopStep::Signal(process, signal))
            }
            Due::CheckTurn(_) => {
                let wait = (self.schedule.grace(), self.is_past_first_cut);
                let turn = self.turns.end_if_stalled(now, process, wait, view)?;
                self.due.extend(paired(&self.helpers, process).map(Due::Ask));
                // The supervisor goes on as if the child had exited. The node keeps waiting for it.
                let from = ProcessId { serial: process, ..node };
                let signal = Signal::Exit { from, reason: ExitReason::Shutdown };
                Some(StopStep::Signal(turn.supervisor?, signal))
            }
            Due::Kill(_) => {
                self.report.on_killed(|| view.label(process));
                Some(StopStep::Kill(process))
            }
        }
    }
}

/// The second elements of the pairs with this first one.
fn paired(pairs: &OrderedSet<(Serial, Serial)>, first: Serial) -> impl Iterator<Item = Serial> {
    pairs.range((first, Serial(0))..=(first, Serial(u64::MAX))).map(|(_, second)| *second)
}
