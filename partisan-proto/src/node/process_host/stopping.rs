//! Performs the steps of a graceful shutdown, which [`Stop`] decides.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::task::{Context, Waker};

use super::effects::Awaited;
use super::mailbox_map::Key;
use super::{HostEvent, ProcessHost, State};
use crate::interface::declaration::Declaration;
use crate::interface::{Command, Event, ProcessAct};
use crate::node::Node;
use crate::node::stop::{Stop, StopLimits, StopStep, StopView, Unsent};
use crate::processes::Input;
use crate::processes::behaviour::Report;
use crate::processes::host::{Activity, ProcessKind, Role, ShutdownReport};
use crate::types::{ChannelId, ExitReason, Instant, Serial};

struct View<'a>(&'a ProcessHost, &'a Node);

impl StopView for View<'_> {
    fn node(&self) -> &Node {
        self.1
    }

    fn processes(&self) -> Vec<(Serial, Role)> {
        self.0.mailboxes.directory.roles()
    }

    fn activity(&self, process: Serial) -> Option<Activity> {
        self.0.activity(process)
    }

    fn label(&self, process: Serial) -> String {
        self.0.processes.get(&process).map(|entry| entry.label.clone()).unwrap_or_default().into()
    }

    fn unsent(&self) -> Unsent {
        Unsent { bytes: self.0.unsent_bytes, calls: 0 }
    }
}

impl ProcessHost {
    /// Starts a graceful shutdown, as [`Stop`] describes. A duration stands for the default limits with that
    /// `process_grace`. [`HostEvent::Stopped`] reports completion.
    pub fn stop(&mut self, now: Instant, limits: impl Into<StopLimits>) {
        if self.stop.is_some() || self.stopped.is_some() {
            return;
        }
        self.finish_startup();
        let hands_over = |name| Declaration::of_server(name).is_some_and(|it| it.hands_over);
        if !self.mailboxes.directory.registered().any(|(name, _)| hands_over(name)) {
            self.status.on_stop();
        }
        // Even without such servers, the node has its broadcasts to hand over.
        self.command(Command::HandOver, Awaited::Nothing);
        let stop = Stop::new(now, limits.into());
        self.status.set_handover_limits(stop.handover_limits());
        self.stop = Some(Box::new(stop));
    }

    /// Like [`ProcessHost::stop`], but the node also leaves its cluster once its processes have
    /// exited.
    pub fn retire(&mut self, now: Instant, limits: impl Into<StopLimits>) {
        self.is_retiring = true;
        self.stop(now, limits);
    }

    /// What the shutdown has cut. `None` before [`HostEvent::Stopped`].
    #[must_use]
    pub fn shutdown_report(&self) -> Option<&ShutdownReport> {
        self.stopped.as_deref().map(|(report, _)| report)
    }

    /// When the driver must drop the connections that are still flushing. `None` before [`HostEvent::Stopped`].
    #[must_use]
    pub fn shutdown_deadline(&self) -> Option<Instant> {
        self.stopped.as_deref().map(|(_, deadline)| *deadline)
    }

    /// Tells a shutdown the lengths of the driver's send queues, in bytes, so that it waits while they shrink. Call it
    /// before each poll. It reads them only during a shutdown.
    pub fn set_send_queues(&mut self, lengths: impl Iterator<Item = usize>) {
        if self.stop.is_some() {
            self.unsent_bytes = Unsent::bytes_of(lengths);
        }
    }

    /// Whether an event closes the node's sessions for good, after its processes have exited.
    pub(super) const fn is_goodbye(&self, event: &Event) -> bool {
        matches!(event, Event::Command { command: Command::Stop | Command::Leave, .. })
            && self.stopped.is_some()
    }

    pub(super) fn activity(&self, process: Serial) -> Option<Activity> {
        let entry = self.processes.get(&process)?;
        let kind = entry.runner.kind();
        let mut workload = entry.runner.workload();
        let mut has_waiting_senders = false;
        if kind == ProcessKind::Server {
            let mailbox = self.mailboxes.get(Key::Process(process))?;
            workload.casts += mailbox.admission.load().messages as u32;
            has_waiting_senders = mailbox.has_waiting_senders();
        }
        Some(Activity {
            kind,
            handler: entry.runner.running_handler(),
            workload,
            has_waiting_senders,
        })
    }

    /// Offers an act to the shutdown in progress. Returns whether that has taken it over.
    pub(super) fn intercept(&mut self, node: &Node, process: Serial, act: &ProcessAct) -> bool {
        let Some(mut stop) = self.stop.take() else { return false };
        let is_taken = stop.intercept(self.id(process), act, &View(self, node));
        self.stop = Some(stop);
        is_taken
    }

    /// Performs the next step of the shutdown. Returns `false` if none is due.
    pub(super) fn continue_stop(&mut self, now: Instant, node: &Node) -> bool {
        let Some(mut stop) = self.stop.take() else { return false };
        let step = stop.poll(now, &View(self, node));
        self.stop = Some(stop);

        match step {
            None => return false,
            Some(StopStep::Close) => self.status.on_stop(),
            Some(StopStep::Deliver(process, payload)) => {
                let message =
                    Input::Message { from: self.me.node, channel: ChannelId::DEFAULT, payload };
                self.put(Key::Process(process), super::mailboxes::Entry::Other(message));
            }
            Some(StopStep::Signal(process, signal)) => self.signal(process, signal),
            Some(StopStep::End(process)) => self.shut_down(now, process),
            Some(StopStep::Kill(process)) => self.end(process, ExitReason::Killed),
            Some(StopStep::Goodbye(deadline)) => self.say_goodbye(deadline),
        }
        true
    }

    fn say_goodbye(&mut self, deadline: Instant) {
        let report = self.stop.take().map(|stop| stop.into_report()).unwrap_or_default();
        if !report.is_clean() {
            self.report(Serial::NODE, Box::new(Report::ShutdownCut(Box::new(report.clone()))));
        }
        self.stopped = Some(Box::new((report, deadline)));
        if self.is_retiring {
            self.command(Command::Leave, Awaited::Nothing);
        }
        self.events.push_back(HostEvent::Stopped);
    }

    /// Shuts down a process that does not trap exits. Runs its first step beforehand if it has not
    /// started yet.
    fn shut_down(&mut self, now: Instant, process: Serial) {
        if self.processes.get(&process).is_some_and(|it| matches!(it.state, State::Starting)) {
            self.run(now, process);
        }
        let task = &mut Context::from_waker(Waker::noop());
        self.step(now, process, |runner, step| runner.shut_down(step, task));
    }
}
