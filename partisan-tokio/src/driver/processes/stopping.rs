//! Performs the graceful shutdown of a node.
//!
//! The node first hands off its shards. The core's [`Stop`] then decides when each process is asked
//! to exit, when it is killed, and when the node says goodbye to its peers.

use std::sync::atomic::Ordering;

use partisan_proto::driver::host::{Stop, StopStep};
use partisan_proto::interface::ProcessAct;
use partisan_proto::processes::behaviour::Report;
use partisan_proto::types::Serial;
use partisan_proto::{Command, ExitReason, ProcessId, Signal};
use tokio::sync::oneshot;

use super::OperationSender;
use crate::driver::event_loop::{EventLoop, Reply};

/// A graceful shutdown in progress, and the callers that wait for it.
#[derive(Debug)]
pub(crate) struct Stopping {
    /// `None` until the node has handed over its shards.
    pub(crate) stop: Option<Stop>,
    /// The callers of `retire`, which wait for the node to leave the cluster.
    leaves: Vec<Reply>,
    replies: Vec<Reply>,
    /// Whether functions were running in the previous turn of the event loop.
    had_functions: bool,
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
        // Start the handover. Its reply is not needed, because `continue_stop` polls the core.
        self.command(Command::HandOver, oneshot::channel().0);
        self.processes.stopping = Some(Stopping {
            stop: None,
            leaves: Vec::new(),
            replies: vec![reply],
            had_functions: false,
        });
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
        // Fence the fast path, so that one process cannot reach another before both are signaled.
        let operations = self.processes.stopping.as_ref().map(|_| self.driver.operations.clone());
        let _fence = operations.as_ref().map(OperationSender::fence);

        // The processes' grace period starts only after the core's handover.
        if let Some(Stopping { stop: stop @ None, .. }) = &mut self.processes.stopping
            && !self.core.is_handing_over()
        {
            let now = self.driver.clock();
            let grace = self.driver.limits.process_grace;
            self.driver.host_status.on_stop();
            self.driver.calls.on_stopping();
            let entries = &self.processes.entries;
            let is_supervisor =
                |process| entries.get(&process).is_some_and(|it| it.state.is_supervisor());
            let all = Stop::of_all(now, grace, &self.driver.mailboxes.directory.read());
            self.core.on_processes_stopping(stop.insert(all.with_supervisors(is_supervisor)));
        }

        let Some(stopping) = &mut self.processes.stopping else { return };
        // Wait one more turn after the last function returns, because its reply may be queued.
        let is_running = self.driver.functions.has_running();
        let has_functions = stopping.had_functions || is_running;
        stopping.had_functions = is_running;

        while let Some(step) = self.poll_stop(has_functions) {
            match step {
                StopStep::Ask(process) => self.ask_to_end(process),
                StopStep::Kill(process) => self.kill_overdue(process),
                StopStep::Goodbye => {
                    let Some(Stopping { leaves, replies, .. }) = self.processes.stopping.take()
                    else {
                        return;
                    };
                    if is_running {
                        tracing::warn!("a function did not end in time and was canceled");
                    }
                    self.driver.flush_followers();
                    self.stop_serving();
                    leaves.into_iter().for_each(|reply| self.command(Command::Leave, reply));
                    replies.into_iter().for_each(|reply| self.command(Command::Stop, reply));
                }
            }
            self.settle();
        }
    }

    fn poll_stop(&mut self, has_functions: bool) -> Option<StopStep> {
        self.refuse_peers_of_spared_parents();

        // Move `stop` out temporarily, because `observe` needs to borrow `self.processes`.
        let mut stop = self.processes.stopping.as_mut()?.stop.take()?;
        let now = self.driver.clock();
        let has_functions = has_functions || self.core.has_waiting_casts();
        let handler_of = |process| self.processes.state(process)?.running_handler();
        let traps_exits = |process| self.core.shutdown_signal(process).is_some();
        stop.observe_with(now, has_functions, handler_of, traps_exits, self.core.spared_parents());
        let has_unsent_calls =
            self.driver.calls.has_unsent(self.core.routes()) || self.core.has_unsent_calls();
        let step = stop.poll(now, has_unsent_calls || self.core.has_unsent_broadcasts());
        self.driver.functions.restrict(stop.allows_local_functions());
        for (serial, report) in stop.take_reports() {
            self.driver.log_report(ProcessId { serial, ..self.driver.own.id }, &report);
        }
        self.processes.stopping.as_mut()?.stop = Some(stop);
        step
    }

    /// Offers an act to the shutdown in progress. Returns whether that has taken it over.
    pub(crate) fn intercept(&mut self, process: Serial, act: &ProcessAct) -> bool {
        let Some(Stopping { stop: Some(stop), .. }) = &mut self.processes.stopping else {
            return false;
        };
        let process = ProcessId { serial: process, ..self.driver.own.id };
        stop.intercept(self.driver.clock(), process, act, |child| {
            self.processes.entries.get(&child).is_some_and(|entry| entry.state.is_actor())
                && self.core.shutdown_signal(child).is_none()
        })
    }

    pub(crate) fn on_report(&mut self, process: ProcessId, report: &Report) {
        if let Some(Stopping { stop: Some(stop), .. }) = &mut self.processes.stopping {
            stop.on_report(self.driver.clock(), process, report);
        }
    }

    fn ask_to_end(&mut self, process: Serial) {
        match (self.core.shutdown_signal(process), self.processes.state(process)) {
            (Some(signal), _) => self.signal(process, signal),
            // This signal only wakes the actor. It exits once its handler and its output are done.
            (None, Some(state)) if state.end_if_actor() => {
                state.signal(Signal::Exit { from: state.id, reason: ExitReason::Shutdown });
            }
            (None, _) => self.end_process(process, ExitReason::Shutdown),
        }
    }

    fn kill_overdue(&mut self, process: Serial) {
        let stop = self.processes.stopping.as_ref().and_then(|it| it.stop.as_ref());
        let reason = stop.map_or(ExitReason::Killed, |stop| stop.kill_reason(process));
        if reason == ExitReason::Killed {
            tracing::warn!(process = process.0, "a process did not end in time and was killed");
        }
        self.end_process(process, reason);
    }

    fn end_process(&mut self, process: Serial, reason: ExitReason) {
        self.act(process, Box::new(ProcessAct::Ended(reason)));
    }
}
