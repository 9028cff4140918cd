//! The tasks of a simulated machine, which do not run while it is paused.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use partisan_proto::NodeId;
use partisan_proto::types::Serial;

use super::{Disturbance, SimulatedNetwork};
use crate::types::sync::Mutex;

thread_local! {
    /// While a task of a machine is polled: whether the machine was killed after that task began.
    static IS_LEFTOVER: Cell<Option<bool>> = const { Cell::new(None) };
}

/// What a task runs. This decides which pauses apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// The event loop of the node, or a registered function.
    Node,
    /// A process of the node.
    Process(Serial),
    /// A task of the application that is not a process.
    Application,
}

/// The pauses of one machine.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// How many pauses of the whole machine overlap.
    pub(super) of_machine: usize,
    /// How many pauses of the receivers overlap.
    pub(super) of_receivers: usize,
    /// The processes that count as receivers.
    pub(super) receivers: Vec<Serial>,
    /// The tasks that were woken during a pause.
    pub(super) waiting: Vec<Waker>,
    /// The task that is being polled.
    pub(super) running: Option<TaskKind>,
    /// How often the machine was killed or has crashed.
    pub(super) kills: u64,
}

impl Pauses {
    fn applies_to(&self, kind: TaskKind) -> bool {
        let is_receiver = match kind {
            TaskKind::Node => false,
            TaskKind::Process(serial) => self.receivers.contains(&serial),
            TaskKind::Application => true,
        };
        self.of_machine > 0 || (self.of_receivers > 0 && is_receiver)
    }
}

/// A future that is not polled during a pause.
pub(crate) struct Pausable<F> {
    pauses: Arc<Mutex<Pauses>>,
    kind: TaskKind,
    /// [`Pauses::kills`] when the task began.
    kills: u64,
    task: Pin<Box<F>>,
}

impl<F: Future> Future for Pausable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let mut pauses = self.pauses.lock();
        if !pauses.applies_to(self.kind) {
            // Record which task is running, so that observers can attribute its messages.
            let outer = pauses.running.replace(self.kind);
            let _restore = RestoreLeftover(IS_LEFTOVER.replace(Some(pauses.kills > self.kills)));
            drop(pauses);
            let polled = self.task.as_mut().poll(cx);
            self.pauses.lock().running = outer;
            return polled;
        }
        pauses.waiting.push(cx.waker().clone());
        Poll::Pending
    }
}

/// Restores [`IS_LEFTOVER`] after a poll, even one that panics.
struct RestoreLeftover(Option<bool>);

impl Drop for RestoreLeftover {
    fn drop(&mut self) {
        IS_LEFTOVER.set(self.0);
    }
}

impl SimulatedNetwork {
    /// Pauses a node as `SIGSTOP` does, until [`SimulatedNetwork::resume`]. Its processes and
    /// functions do not run, and its connections stay open and silent. Time goes on.
    pub fn pause(&self, node: NodeId) {
        self.change_pauses(node, |pauses| pauses.of_machine += 1);
    }

    /// Ends one pause or suspend of a node. Its tasks resume in an order determined by the seed.
    pub fn resume(&self, node: NodeId) {
        self.change_pauses(node, |pauses| pauses.of_machine = pauses.of_machine.saturating_sub(1));
        self.wake();
    }

    /// Pauses a node's receivers: the given processes, and the application's pausable tasks.
    pub(crate) fn pause_processes(&self, node: NodeId, processes: Vec<Serial>) {
        self.change_pauses(node, |pauses| {
            pauses.of_receivers += 1;
            pauses.receivers = processes;
        });
    }

    /// Ends one pause of the receivers of a node.
    pub fn resume_receivers(&self, node: NodeId) {
        self.change_pauses(node, |pauses| {
            pauses.of_receivers = pauses.of_receivers.saturating_sub(1);
        });
    }

    /// Wraps an application future so that it pauses whenever the node or its receivers do. Use it
    /// for futures that the application passes to `tokio::spawn`.
    pub fn pausable<F: Future>(
        &self,
        node: NodeId,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        self.with_pauses(node, TaskKind::Application, task)
    }

    /// Returns a function that says whether its caller may be a task that has outlived its machine.
    /// It takes no lock, so a panic hook can call it.
    ///
    /// Tokio does not tell who has spawned a task. So after the first kill, each task may be one, unless
    /// it belongs to a node or is [pausable](Self::pausable).
    #[doc(hidden)]
    pub fn leftover_check(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let has_killed = Arc::clone(&self.0.lock().has_killed);
        let is_suspect =
            move || has_killed.load(Ordering::Relaxed) && tokio::task::try_id().is_some();
        move || IS_LEFTOVER.get().unwrap_or_else(&is_suspect)
    }

    /// Makes a task subject to the pauses of a node's machine.
    pub(in crate::io) fn with_pauses<F>(
        &self,
        node: NodeId,
        kind: TaskKind,
        task: F,
    ) -> Pausable<F> {
        let pauses = Arc::clone(&self.0.lock().host(node).pauses);
        let kills = pauses.lock().kills;
        Pausable { pauses, kind, kills, task: Box::pin(task) }
    }

    /// Changes a machine's pauses, and wakes its waiting tasks in random order to recheck them.
    pub(super) fn change_pauses(&self, node: NodeId, change: impl FnOnce(&mut Pauses)) {
        let mut state = self.0.lock();
        let pauses = Arc::clone(&state.host(node).pauses);
        let mut pauses = pauses.lock();
        change(&mut pauses);
        if pauses.of_machine == 0 {
            state.host(node).suspends.end();
        }
        state.on_disturbance(node, Disturbance::Pause, pauses.of_machine > 0);
        state.on_disturbance(node, Disturbance::ReceiverPause, pauses.of_receivers > 0);
        let mut waiting = std::mem::take(&mut pauses.waiting);
        // A Fisher-Yates shuffle.
        for last in (1..waiting.len()).rev() {
            waiting.swap(last, state.random.below(last + 1));
        }
        drop((pauses, state));
        waiting.into_iter().for_each(Waker::wake);
    }
}
