//! Performs the steps of a graceful shutdown, which the core's [`Stop`] decides.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use partisan_proto::driver::host::ShutdownReport;
use partisan_proto::driver::stop::{Stop, StopLimits, StopStep, StopView, Unsent};
use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::host::{Activity, Role};
use partisan_proto::processes::behaviour::Report;
use partisan_proto::types::Serial;
use partisan_proto::{ChannelId, Command, Event, ExitReason, Instant, Node, ProcessId, Signal};
use tokio::sync::oneshot;

use super::OperationSender;
use crate::driver::connections::{LastSockets, PeerLane};
use crate::driver::event_loop::{EventLoop, Reply};
use crate::types::sync::Mutex;

/// A graceful shutdown in progress, and the callers that wait for it.
#[derive(Debug)]
pub(crate) struct Stopping {
    pub(crate) stop: Box<Stop>,
    /// The callers of `retire`, which wait for the node to leave the cluster.
    leaves: Vec<Reply>,
    replies: Vec<Reply>,
    /// Whether functions were running in the previous turn of the event loop.
    had_functions: bool,
}

/// What a `Service` tells the shutdown of its node, and what that has cut.
#[derive(Debug, Default)]
pub(crate) struct ShutdownState {
    /// The rest of `exit_within` when the node begins to shut down.
    pub(crate) time_left: Mutex<Option<Duration>>,
    pub(crate) has_own_work: AtomicBool,
    /// Whether the node stops like a crash, and so writes nothing more.
    pub(crate) is_aborted: AtomicBool,
    /// The bytes that connections have dropped since the goodbye.
    pub(crate) unflushed: AtomicUsize,
    pub(crate) last_sockets: Mutex<Weak<LastSockets>>,
    pub(crate) report: Mutex<Option<ShutdownReport>>,
}

struct View<'a> {
    event_loop: &'a EventLoop,
    has_functions: bool,
}

impl StopView for View<'_> {
    fn node(&self) -> &Node {
        &self.event_loop.core
    }

    fn processes(&self) -> Vec<(Serial, Role)> {
        self.event_loop.driver.mailboxes.directory.read().roles()
    }

    fn activity(&self, process: Serial) -> Option<Activity> {
        Some(self.event_loop.processes.entries.get(&process)?.state.activity())
    }

    fn label(&self, process: Serial) -> String {
        let entry = self.event_loop.processes.entries.get(&process);
        entry.map_or("", |entry| entry.state.mailbox.label()).into()
    }

    fn unsent(&self) -> Unsent {
        let EventLoop { connections, driver, .. } = self.event_loop;
        let bytes = Unsent::bytes_of(connections.values().map(|it| it.queue.load()));
        Unsent { bytes, calls: driver.calls.unsent_frames() }
    }

    fn has_functions(&self) -> bool {
        self.has_functions
    }

    fn queued_casts(&self) -> usize {
        self.event_loop.driver.functions.queued_casts()
    }

    fn has_own_work(&self) -> bool {
        self.event_loop.driver.shutdown.has_own_work.load(Ordering::Acquire)
    }
}

impl EventLoop {
    /// Starts a graceful shutdown.
    pub(crate) fn stop(&mut self, reply: Reply) {
        // A shutdown is already in progress, so this caller just waits for it too.
        if let Some(stopping) = &mut self.processes.stopping {
            return stopping.replies.push(reply);
        }
        self.driver.is_stopping.store(true, Ordering::Release);
        self.driver.readiness.lock().on_stop();
        self.finish_startup();

        let mut limits = StopLimits::from(self.driver.limits.process_grace);
        limits.flush_deadline = self.driver.limits.flush_deadline;
        limits.shutdown_grace = self.driver.limits.store_grace();
        limits.exit_within = *self.driver.shutdown.time_left.lock();
        let stop = Box::new(Stop::new(self.driver.clock(), limits));
        self.driver.host_status.set_handover_limits(stop.handover_limits());

        // Start the handover. Its reply is not needed, because `continue_stop` polls the core.
        self.command(Command::HandOver, oneshot::channel().0);
        self.processes.stopping =
            Some(Stopping { stop, leaves: Vec::new(), replies: vec![reply], had_functions: false });
    }

    /// Starts a graceful shutdown that also leaves the cluster.
    pub(crate) fn retire(&mut self, reply: Reply) {
        self.stop(oneshot::channel().0);
        if let Some(stopping) = &mut self.processes.stopping {
            stopping.leaves.push(reply);
        }
    }

    /// Performs the shutdown steps that are due.
    pub(crate) fn continue_stop(&mut self) {
        let Some(stopping) = &mut self.processes.stopping else { return };
        // Wait one more turn after the last function returns, because its reply may be queued.
        let is_running = self.driver.functions.has_running();
        let has_functions =
            std::mem::replace(&mut stopping.had_functions, is_running) || is_running;
        // Fence the fast path, so that one process cannot reach another before both are signaled.
        let operations = self.driver.operations.clone();
        let _fence = OperationSender::fence(&operations);

        while let Some(step) = self.poll_stop(has_functions) {
            match step {
                StopStep::Close => {
                    self.driver.host_status.on_stop();
                    self.driver.calls.on_stopping();
                    self.tell_core(Event::ProcessesStopping);
                    self.driver.functions.restrict(true);
                }
                StopStep::Deliver(process, payload) => {
                    let lane = PeerLane::local(self.driver.me, ChannelId::DEFAULT);
                    let state = self.processes.state(process);
                    state.inspect(|it| it.mailbox.push_admitted(lane, false, payload));
                }
                StopStep::Signal(process, signal) => self.signal(process, signal),
                StopStep::End(process) => self.shut_down(process),
                StopStep::Kill(process) => self.end_process(process, ExitReason::Killed),
                StopStep::Goodbye(deadline) => self.say_goodbye(deadline),
            }
            self.settle();
        }
    }

    fn poll_stop(&mut self, has_functions: bool) -> Option<StopStep> {
        // Move it out temporarily, because the view borrows the event loop.
        let mut stopping = self.processes.stopping.take()?;
        let step =
            stopping.stop.poll(self.driver.clock(), &View { event_loop: self, has_functions });
        if self.driver.host_status.is_stopping() {
            self.driver.functions.restrict(stopping.stop.allows_local_functions());
        }
        self.processes.stopping = Some(stopping);
        step
    }

    fn say_goodbye(&mut self, deadline: Instant) {
        let Some(Stopping { stop, leaves, replies, .. }) = self.processes.stopping.take() else {
            return;
        };
        self.driver.functions.drop_queued_casts();
        *self.driver.shutdown.report.lock() = Some(stop.into_report());
        self.processes.shutdown_deadline = Some(deadline);

        self.driver.flush_followers();
        self.stop_serving();
        leaves.into_iter().for_each(|reply| self.command(Command::Leave, reply));
        replies.into_iter().for_each(|reply| self.command(Command::Stop, reply));
    }

    /// Adds what the connections could not flush to the report, and logs it.
    pub(crate) fn report_shutdown(&self) {
        let mut stored = self.driver.shutdown.report.lock();
        let report = stored.get_or_insert_default();
        report.unsent_bytes = self.driver.shutdown.unflushed.load(Ordering::Relaxed);
        if !report.is_clean() {
            let report = Report::ShutdownCut(Box::new(report.clone()));
            drop(stored);
            self.driver.log_report(self.driver.own.id, &report);
        }
    }

    /// Offers an act to the shutdown in progress. Returns whether that has taken it over.
    pub(crate) fn intercept(&mut self, process: Serial, act: &ProcessAct) -> bool {
        let Some(mut stopping) = self.processes.stopping.take() else { return false };
        let sender = ProcessId { serial: process, ..self.driver.own.id };
        let is_taken =
            stopping.stop.intercept(sender, act, &View { event_loop: self, has_functions: false });
        self.processes.stopping = Some(stopping);
        is_taken
    }

    pub(crate) fn on_report(&mut self, process: ProcessId, report: &Report) {
        if let Some(stopping) = &mut self.processes.stopping {
            stopping.stop.on_report(self.driver.clock(), process.serial, report);
        }
    }

    fn shut_down(&mut self, process: Serial) {
        match self.processes.state(process) {
            // This signal only wakes the actor. It exits once its handler and its output are done.
            Some(state) if state.end_if_actor() => {
                state.signal(Signal::Exit { from: state.id, reason: ExitReason::Shutdown });
            }
            _ => self.end_process(process, ExitReason::Shutdown),
        }
    }

    fn end_process(&mut self, process: Serial, reason: ExitReason) {
        self.act(process, Box::new(ProcessAct::Ended(reason)));
    }
}
