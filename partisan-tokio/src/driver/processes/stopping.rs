//! Performs the orderly stop of a node, whose order the core's [`Stop`] decides.

use std::sync::atomic::Ordering;

use partisan_proto::processes::host::{Role, Stop, StopStep, is_service};
use partisan_proto::{Command, Event, ExitReason, ProcessAct, Serial, Signal};

use crate::driver::event_loop::{EventLoop, Reply};

/// A stop in progress, and the callers that wait for it.
#[derive(Debug)]
pub(crate) struct Stopping {
    pub(crate) stop: Stop,
    replies: Vec<Reply>,
}

impl EventLoop {
    /// Begins to stop the node.
    pub(crate) fn stop(&mut self, reply: Reply) {
        if let Some(stopping) = &mut self.processes.stopping {
            return stopping.replies.push(reply);
        }
        self.shared.is_stopping.store(true, Ordering::Release);
        let stop = Stop::new(self.shared.clock(), self.driver.config.process_grace);
        self.processes.stopping = Some(Stopping { stop, replies: vec![reply] });
        let all: Vec<Serial> = self.processes.entries.keys().copied().collect();
        all.into_iter().for_each(|process| self.add_to_stop(process));
    }

    /// Lets a process take part in the stop, if the node is stopping.
    pub(crate) fn add_to_stop(&mut self, process: Serial) {
        let (entries, stopping) = (&self.processes.entries, &mut self.processes.stopping);
        let Some(stopping) = stopping.as_mut().filter(|_| process != Serial::NODE) else { return };
        let Some(entry) = entries.get(&process) else { return };
        let role = match entry.state.supervisor() {
            _ if entry.registered().any(is_service) => Role::Service,
            Some(supervisor) if entries.contains_key(&supervisor) => Role::ChildOf(supervisor),
            _ => Role::Free,
        };
        stopping.stop.add(process, role);
    }

    /// Performs the steps of the stop that are due.
    pub(crate) fn continue_stop(&mut self) {
        while let Some(Stopping { stop, replies }) = &mut self.processes.stopping
            && let Some(step) = stop.poll(self.shared.clock(), self.shared.calls.has_unsent())
        {
            match step {
                StopStep::Ask(process) => self.ask_to_end(process),
                StopStep::Kill(process) => {
                    tracing::warn!(
                        process = process.0,
                        "a process did not end in time and was killed"
                    );
                    self.end_process(process, ExitReason::Killed);
                }
                StopStep::Goodbye => {
                    let replies = std::mem::take(replies);
                    self.processes.stopping = None;
                    replies.into_iter().for_each(|reply| self.command(Command::Stop, reply));
                }
            }
            self.settle();
        }
    }

    fn ask_to_end(&mut self, process: Serial) {
        let traps = self.core.process(process).is_some_and(|known| known.trap_exit);
        let entry = self.processes.entries.get(&process);
        // The signal only wakes an actor that does not trap exits.
        if traps || entry.is_some_and(|entry| entry.state.end_if_actor()) {
            let signal = Signal::Exit { from: self.shared.own.id, reason: ExitReason::Shutdown };
            self.signal(process, signal);
        } else {
            self.end_process(process, ExitReason::Shutdown);
        }
    }

    fn end_process(&mut self, process: Serial, reason: ExitReason) {
        self.on_process_ended(process, &reason);
        let act = Box::new(ProcessAct::Ended(reason));
        self.feed(Event::Process { process, act });
    }
}
