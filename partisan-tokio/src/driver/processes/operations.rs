//! The operations of processes, and of handles that call and monitor them, in one order for the
//! event loop.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::ReentrantMutex;
use partisan_proto::interface::Call;
use partisan_proto::messaging::fast_path::Fence;
use partisan_proto::{Answer, Command, CommandError, ProcessAct, ProcessName, Serial};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::order::{Sender, UnderWay};
use super::spawn::Spawn;
use crate::driver::calls::Caller;
use crate::driver::event_loop::EventLoop;
use crate::types::entrance::Entrance;
use crate::types::error::NodeError;

/// How many bytes one operation counts in addition to its payload.
const OPERATION_BYTES: usize = 256;

/// An operation that a process performs or requests.
#[derive(Debug)]
pub(crate) enum Operation {
    Act(Serial, Box<ProcessAct>),
    /// A command that must keep its order among the other operations.
    Command(Command, oneshot::Sender<Result<Answer, CommandError>>),
    Spawn(Box<Spawn>),
    Register(Serial, ProcessName, oneshot::Sender<Result<(), NodeError>>),
    Unregister(ProcessName, oneshot::Sender<Result<(), NodeError>>),
    /// The call of a task to a built-in function.
    Call(Box<Call>, Caller),
    /// A step of an actor.
    Run(Job),
    /// Causes a turn of the event loop, because the calls need one.
    Wake,
    /// Answered when all operations before it are done.
    Barrier(oneshot::Sender<()>),
}

/// Code that runs in the event loop.
pub(crate) struct Job(pub(super) Box<dyn FnOnce(&mut EventLoop) + Send>);

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// An operation, and what is held until it and all resulting actions are done.
#[derive(Debug)]
pub(crate) struct QueuedOperation {
    pub(crate) operation: Operation,
    pub(crate) reservation: Reservation,
}

/// What an operation holds until it is done.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    _room: Option<OwnedSemaphorePermit>,
    /// Present if its sender must wait for it before it sends anything straight.
    _under_way: Option<UnderWay>,
}

impl Reservation {
    /// Room for a payload.
    pub(crate) const fn room(room: OwnedSemaphorePermit) -> Self {
        Self { _room: Some(room), _under_way: None }
    }
}

/// Sends operations to the event loop.
///
/// The queue has no limit of its own. Instead, each operation must reserve room first, from the
/// same room as the payloads that arrive. The exceptions are operations that end something (a
/// process, a call, a monitor): there cannot be more of them than of what they end. An actor that finds no
/// room waits for the event loop after its step.
#[derive(Clone, Debug)]
pub(crate) struct OperationSender(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    queue: mpsc::UnboundedSender<QueuedOperation>,
    entrance: Entrance,
    room: Arc<Semaphore>,
    max_bytes: usize,
    /// Counts the monitors, links and exit signals that the event loop has not performed yet. An
    /// application may set a monitor with one handle and send with another, so all handles wait for them.
    signals: Sender,
    /// The event loop holds this during a step whose messages others must not act on yet. Code of the
    /// application may run in that step and look up a name.
    step: AssertUnwindSafe<ReentrantMutex<()>>,
}

impl OperationSender {
    pub(crate) fn new(
        queue: mpsc::UnboundedSender<QueuedOperation>,
        entrance: Entrance,
        room: Arc<Semaphore>,
        max_bytes: usize,
    ) -> Self {
        let (signals, step) = Default::default();
        Self(Arc::new(Inner { queue, entrance, room, max_bytes, signals, step }))
    }

    fn bytes(&self, payload: usize) -> u32 {
        let bytes = payload.saturating_add(OPERATION_BYTES).min(self.0.max_bytes);
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Waits for room for an operation with a payload of this many bytes.
    pub(crate) async fn room(&self, payload: usize) -> LoopPermit<'_> {
        // This fails when the event loop has ended; then the operation is refused.
        let permit = Arc::clone(&self.0.room).acquire_many_owned(self.bytes(payload)).await.ok();
        if permit.is_none() {
            // A closed semaphore never makes a task give way.
            tokio::task::coop::consume_budget().await;
        }
        LoopPermit { operations: self, permit }
    }

    /// As [`OperationSender::room`], without a wait. The result may be [overdrawn](LoopPermit::is_overdrawn).
    pub(crate) fn room_now(&self, payload: usize) -> LoopPermit<'_> {
        let permit = Arc::clone(&self.0.room).try_acquire_many_owned(self.bytes(payload)).ok();
        LoopPermit { operations: self, permit }
    }

    /// Runs code in the event loop, for an actor that waits for it and so needs no room.
    pub(crate) fn run(&self, job: impl FnOnce(&mut EventLoop) + Send + 'static) {
        // This fails when the event loop has ended. It drops the job, which its actor notices.
        let _ = self.enqueue(Operation::Run(Job(Box::new(job))), Reservation::default());
    }

    /// Keeps all senders off the fast path until the result is dropped.
    pub(crate) fn fence(&self) -> impl Sized + use<'_> {
        (self.0.step.lock(), self.0.signals.begin())
    }

    /// Waits until the event loop has performed the rest of a step, before a look at the names.
    pub(crate) fn await_step(&self) {
        if self.has_signals() {
            drop(self.0.step.lock());
        }
    }

    /// As [`OperationSender::await_step`], before messages of a peer are delivered.
    pub(crate) async fn after_step(&self) {
        if self.has_signals() && self.0.step.is_locked() {
            // This fails when the node has stopped; then there is no order to keep.
            _ = Box::pin(self.ask(Operation::Barrier)).await;
        }
    }

    /// Sends an operation that ends something, and so needs no room.
    pub(crate) fn end(&self, process: Serial, act: ProcessAct) {
        // This fails when the event loop has ended; then there is nothing left to end.
        let _ = self.enqueue(Operation::Act(process, Box::new(act)), Reservation::default());
    }

    /// Sends what a process does, in order with what the sender does next.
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

    /// Whether a monitor, a link or an exit signal of this node is under way.
    pub(crate) fn has_signals(&self) -> bool {
        self.0.signals.is_behind()
    }

    /// Causes a turn of the event loop.
    pub(crate) fn wake(&self) {
        // This fails when the event loop has ended; then there are no calls.
        let _ = self.enqueue(Operation::Wake, Reservation::default());
    }

    /// Sends an operation and waits for its answer.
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
        let sent = self.0.entrance.pass(queued, |queued| self.0.queue.send(queued));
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

/// Reserved room for one operation. Sending with reserved room does not wait, so it cannot be
/// canceled half way.
#[derive(Debug)]
pub(crate) struct LoopPermit<'a> {
    operations: &'a OperationSender,
    permit: Option<OwnedSemaphorePermit>,
}

impl LoopPermit<'_> {
    /// Whether there was no room.
    pub(crate) const fn is_overdrawn(&self) -> bool {
        self.permit.is_none()
    }

    pub(crate) fn submit(self, operation: Operation) -> Result<(), Stopped> {
        self.send(operation, None)
    }

    /// Sends an operation, in order with what the sender does next.
    pub(crate) fn in_order(self, sender: &Sender, operation: Operation) -> Result<(), Stopped> {
        self.send(operation, Some(sender.begin()))
    }

    /// Sends what a process does, in order with what the sender does next.
    pub(crate) fn act(
        self,
        sender: &Sender,
        process: Serial,
        act: ProcessAct,
    ) -> Result<(), Stopped> {
        let under_way = Fence::of(&act).map(|fence| match fence {
            Fence::Node => self.operations.0.signals.begin(),
            Fence::Sender => sender.begin(),
        });
        self.send(Operation::Act(process, Box::new(act)), under_way)
    }

    fn send(self, operation: Operation, under_way: Option<UnderWay>) -> Result<(), Stopped> {
        let reservation = Reservation { _room: self.permit, _under_way: under_way };
        self.operations.enqueue(operation, reservation)
    }
}
