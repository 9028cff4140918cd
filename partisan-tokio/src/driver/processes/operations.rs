//! The FIFO queue through which processes, and handles that call or monitor them, send operations
//! to the event loop.
//!
//! Messages on the fast path bypass this queue, so they could overtake an operation such as a
//! monitor. To prevent that, such an operation acts as a *fence* until it has been performed: see
//! [`order`](super::order).

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::ReentrantMutex;
use partisan_proto::driver::host;
use partisan_proto::interface::{Call, ProcessAct};
use partisan_proto::internals::driver::fast_path::Fence;
use partisan_proto::types::Serial;
use partisan_proto::{Answer, Command, CommandError, ProcessName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::order::{InFlight, Sender};
use super::spawn::Spawn;
use crate::driver::calls::Caller;
use crate::driver::event_loop::EventLoop;
use crate::driver::on_demand::CastOutcome;
use crate::types::error::NodeError;
use crate::types::send_gate::SendGate;

/// The bytes that each operation is charged in addition to its payload.
const OPERATION_BYTES: usize = 256;

/// An operation that a process performs or requests. Large contents are boxed, because each operation is moved
/// several times.
#[derive(Debug)]
pub(crate) enum Operation {
    Act(Serial, Box<ProcessAct>),
    /// A command that must keep its order among the other operations.
    Command(Box<Command>, oneshot::Sender<Result<Answer, CommandError>>),
    /// A cast, or a message of this actor, for a node without a session.
    Cast(Box<(host::Sender, partisan_proto::Send)>, oneshot::Sender<CastOutcome>),
    Spawn(Box<Spawn>),
    Register(Serial, ProcessName, oneshot::Sender<Result<(), NodeError>>),
    Unregister(ProcessName, oneshot::Sender<Result<(), NodeError>>),
    /// A task's call to a built-in function.
    Call(Box<Call>, Caller),
    /// A step of an actor.
    Run(Job),
    /// Does nothing but wake the event loop, so that it checks for work outside its queues.
    Wake,
    /// Completes when all earlier operations are done.
    Barrier(oneshot::Sender<()>),
}

/// Code that runs in the event loop.
pub(crate) struct Job(pub(super) Box<dyn FnOnce(&mut EventLoop) + Send>);

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// An operation, with the resources that it holds until it and all resulting actions are done.
#[derive(Debug)]
pub(crate) struct QueuedOperation {
    pub(crate) operation: Operation,
    pub(crate) reservation: Reservation,
}

/// The event loop capacity and the fence that an operation holds until it is done.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    _room: Option<OwnedSemaphorePermit>,
    /// Present if the sender must not use the fast path until the operation is done.
    _in_flight: Option<InFlight>,
}

impl Reservation {
    /// A reservation that holds only capacity for a payload.
    pub(crate) const fn room(room: OwnedSemaphorePermit) -> Self {
        Self { _room: Some(room), _in_flight: None }
    }
}

/// Sends operations to the event loop.
///
/// The channel is unbounded. Backpressure comes from a byte semaphore instead, which operations
/// share with received payloads. Operations that terminate a process, a call or a monitor need no
/// permit, because their number is bounded by the things that they terminate. An actor that gets no
/// permit sends anyway, and waits for the event loop after its step.
#[derive(Clone, Debug)]
pub(crate) struct OperationSender(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    queue: mpsc::UnboundedSender<QueuedOperation>,
    send_gate: SendGate,
    room: Arc<Semaphore>,
    max_bytes: usize,
    /// Counts the monitors, links and exit signals that the event loop has not performed yet. They
    /// fence all handles, because an application may monitor with one handle and send with another.
    signals: Sender,
    /// The event loop holds this during a step whose messages others must not act on yet. It is
    /// reentrant because application code may run in that step and look up a name.
    step: AssertUnwindSafe<ReentrantMutex<()>>,
}

impl OperationSender {
    pub(crate) fn new(
        queue: mpsc::UnboundedSender<QueuedOperation>,
        send_gate: SendGate,
        room: Arc<Semaphore>,
        max_bytes: usize,
    ) -> Self {
        let (signals, step) = Default::default();
        Self(Arc::new(Inner { queue, send_gate, room, max_bytes, signals, step }))
    }

    fn bytes(&self, payload: usize) -> u32 {
        let bytes = payload.saturating_add(OPERATION_BYTES).min(self.0.max_bytes);
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Waits for event loop capacity for an operation with a payload of this many bytes.
    pub(crate) async fn room(&self, payload: usize) -> LoopPermit<'_> {
        // This fails if the event loop has exited. Sending the operation then fails too.
        let permit = Arc::clone(&self.0.room).acquire_many_owned(self.bytes(payload)).await.ok();
        if permit.is_none() {
            // A closed semaphore never yields, so a caller that retries could starve other tasks.
            tokio::task::coop::consume_budget().await;
        }
        LoopPermit { operations: self, permit }
    }

    /// Like [`OperationSender::room`], but does not wait. The result may be
    /// [overdrawn](LoopPermit::is_overdrawn).
    pub(crate) fn reserve_now(&self, payload: usize) -> LoopPermit<'_> {
        let permit = Arc::clone(&self.0.room).try_acquire_many_owned(self.bytes(payload)).ok();
        LoopPermit { operations: self, permit }
    }

    /// Runs an actor's job in the event loop. It needs no permit, because the actor awaits it.
    pub(crate) fn run(&self, job: impl FnOnce(&mut EventLoop) + Send + 'static) {
        // If the event loop has exited, this drops the job, which its actor notices.
        let _ = self.enqueue(Operation::Run(Job(Box::new(job))), Reservation::default());
    }

    /// Keeps all senders off the fast path until the result is dropped.
    pub(crate) fn fence(&self) -> impl Sized + use<'_> {
        (self.0.step.lock(), self.0.signals.begin())
    }

    /// Blocks until the event loop has finished any fenced step. Call it before a name lookup.
    pub(crate) fn await_step(&self) {
        if self.has_signals() {
            drop(self.0.step.lock());
        }
    }

    /// The async form of [`OperationSender::await_step`], used before delivering a peer's messages.
    pub(crate) async fn after_step(&self) {
        if self.has_signals() && self.0.step.is_locked() {
            // This fails only if the node has stopped, and then ordering no longer matters.
            _ = Box::pin(self.ask(Operation::Barrier)).await;
        }
    }

    /// Sends an operation that terminates a process, call or monitor, and so needs no permit.
    pub(crate) fn end(&self, process: Serial, act: ProcessAct) {
        // This fails only if the event loop has exited, and then nothing is left to terminate.
        let _ = self.enqueue(Operation::Act(process, Box::new(act)), Reservation::default());
    }

    /// Sends a process's operation, fenced so that the sender's later messages cannot overtake it.
    pub(crate) async fn act(
        &self,
        sender: &Sender,
        process: Serial,
        act: ProcessAct,
    ) -> Result<(), Stopped> {
        let payload = match &act {
            ProcessAct::Exit { reason, .. } => reason.payload_len(),
            _ => 0,
        };
        self.room(payload).await.act(sender, process, act)
    }

    /// Whether a monitor, link or exit signal is still waiting for the event loop.
    pub(crate) fn has_signals(&self) -> bool {
        self.0.signals.is_behind()
    }

    /// Wakes the event loop for a turn.
    pub(crate) fn wake(&self) {
        // This fails only if the event loop has exited, and then there is nothing to wake.
        let _ = self.enqueue(Operation::Wake, Reservation::default());
    }

    /// Sends an operation and waits for its reply.
    pub(crate) async fn ask<T>(
        &self,
        operation: impl FnOnce(oneshot::Sender<T>) -> Operation,
    ) -> Result<T, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.room(0).await.submit(operation(reply))?;
        answer.await.map_err(|_| Stopped)
    }

    #[allow(clippy::result_large_err, reason = "a refused operation is dropped outside the lock")]
    fn enqueue(&self, operation: Operation, reservation: Reservation) -> Result<(), Stopped> {
        let queued = QueuedOperation { operation, reservation };
        let sent = self.0.send_gate.pass(queued, |queued| self.0.queue.send(queued));
        sent.and_then(Result::ok).ok_or(Stopped)
    }
}

/// The node has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stopped;

impl From<Stopped> for NodeError {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

/// Event loop capacity reserved for one operation. Sending with it does not wait, so it cannot be
/// canceled halfway.
#[derive(Debug)]
pub(crate) struct LoopPermit<'a> {
    operations: &'a OperationSender,
    permit: Option<OwnedSemaphorePermit>,
}

impl LoopPermit<'_> {
    /// Whether no capacity could be reserved, so that sending exceeds the limit.
    pub(crate) const fn is_overdrawn(&self) -> bool {
        self.permit.is_none()
    }

    pub(crate) fn submit(self, operation: Operation) -> Result<(), Stopped> {
        let fence = None;
        self.send(operation, fence)
    }

    /// Sends an operation, fenced so that the sender's later messages cannot overtake it.
    pub(crate) fn in_order(self, sender: &Sender, operation: Operation) -> Result<(), Stopped> {
        self.send(operation, Some(sender.begin()))
    }

    /// Sends a process's operation, with the [`Fence`] that this kind of operation requires.
    pub(crate) fn act(
        self,
        sender: &Sender,
        process: Serial,
        act: ProcessAct,
    ) -> Result<(), Stopped> {
        let in_flight = Fence::of(&act).map(|fence| match fence {
            Fence::Node => self.operations.0.signals.begin(),
            Fence::Sender => sender.begin(),
        });
        self.send(Operation::Act(process, Box::new(act)), in_flight)
    }

    fn send(self, operation: Operation, in_flight: Option<InFlight>) -> Result<(), Stopped> {
        let reservation = Reservation { _room: self.permit, _in_flight: in_flight };
        self.operations.enqueue(operation, reservation)
    }
}
