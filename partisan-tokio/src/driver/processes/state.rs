//! The state that the code of a process and the event loop share.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use partisan_proto::internals::host::{Activity, ExitFlag, ProcessKind, Workload};
use partisan_proto::types::Serial;
use partisan_proto::{CommandError, ProcessId, Signal};
use tokio::sync::oneshot;

use super::flush::Flush;
use crate::driver::messaging::mailbox::{MailboxQueue, NodeFlow};
use crate::types::error::NodeError;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::sync::Mutex;

/// The state that the code of a process and the event loop share: its identity, its mailbox, and
/// the signals that it expects.
///
/// A signal whose number is not expected is dropped. So `demonitor`, `cancel_timer` and canceling a
/// call take effect at once.
#[derive(Debug)]
pub(crate) struct ProcessState {
    pub(crate) id: ProcessId,
    pub(crate) mailbox: Arc<MailboxQueue>,
    numbers: AtomicU64,
    /// Set at the latest when `expected` becomes an error, so that each call can check it without the lock.
    is_gone: AtomicBool,
    /// Set for an actor.
    kind: OnceLock<ProcessKind>,
    /// The [`Workload`] of a server: `handled`, `casts` and `calls`, and whether it is terminating.
    workload: ([AtomicU32; 3], AtomicBool),
    /// Set when a node shutdown asks this actor, which does not trap exits, to exit.
    must_end: AtomicBool,
    /// The number of the actor's running handler plus one, or zero if none runs.
    running_handler: AtomicU64,
    pub(crate) flush: Flush,
    expected: Mutex<Result<HashMap<u64, Expected, BuildIdHasher>, Gone>>,
}

/// Why a process receives no more signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gone {
    /// The process has exited.
    Ended(Serial),
    /// Its node has stopped.
    Stopped,
}

impl From<Gone> for NodeError {
    fn from(gone: Gone) -> Self {
        match gone {
            Gone::Ended(process) => CommandError::NoSuchProcess(process).into(),
            Gone::Stopped => Self::Stopped,
        }
    }
}

/// Where an expected signal goes.
#[derive(Debug)]
enum Expected {
    InMailbox,
    Here(oneshot::Sender<Signal>),
}

impl ProcessState {
    /// Creates a process whose mailbox receives nothing from other nodes, and so needs no flow
    /// control.
    pub(crate) fn new(id: ProcessId, messages: usize, bytes: usize) -> Self {
        Self::controlled(id, (messages, bytes), Arc::default())
    }

    pub(crate) fn controlled(id: ProcessId, limits: (usize, usize), flow: Arc<NodeFlow>) -> Self {
        Self {
            id,
            mailbox: Arc::new(MailboxQueue::new(Some(id.serial), limits, flow)),
            numbers: AtomicU64::new(0),
            is_gone: AtomicBool::new(false),
            kind: OnceLock::new(),
            workload: Default::default(),
            must_end: AtomicBool::new(false),
            running_handler: AtomicU64::new(0),
            flush: Flush::default(),
            expected: Mutex::new(Ok(HashMap::default())),
        }
    }

    pub(crate) fn set_kind(&self, kind: ProcessKind) {
        _ = self.kind.set(kind);
    }

    pub(crate) fn kind(&self) -> ProcessKind {
        self.kind.get().copied().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn set_workload(
        &self,
        Workload { handled, casts, calls, is_terminating }: Workload,
    ) {
        let (counts, flag) = &self.workload;
        counts
            .iter()
            .zip([handled, casts, calls])
            .for_each(|(count, it)| count.store(it, Ordering::Release));
        flag.store(is_terminating, Ordering::Release);
    }

    /// What the process is doing, for a shutdown.
    pub(crate) fn activity(&self) -> Activity {
        let kind = self.kind();
        // The mailbox first, because inputs move from there to the server.
        let (queued, is_idle) =
            if kind == ProcessKind::Server { self.mailbox.unreceived() } else { (0, true) };
        let [handled, casts, calls] =
            self.workload.0.each_ref().map(|it| it.load(Ordering::Acquire));
        let handler = self.running_handler();
        // A step that runs on another thread right now has not been published yet.
        let in_step = u32::from(!is_idle && queued == 0 && handler.is_none());
        let casts = casts + queued as u32 + in_step;
        let is_terminating = self.workload.1.load(Ordering::Acquire);
        let has_waiting_senders = queued > 0 && self.mailbox.has_waiting_senders();
        Activity {
            kind,
            handler,
            workload: Workload { handled, casts, calls, is_terminating },
            has_waiting_senders,
        }
    }

    /// The casts and messages that a server has left behind at its exit.
    pub(crate) fn unhandled(&self) -> usize {
        let queued =
            if self.kind() == ProcessKind::Server { self.mailbox.unreceived().0 } else { 0 };
        queued + self.workload.0[1].load(Ordering::Acquire) as usize
    }

    /// Asks an actor to exit once its output is sent. Returns `false` if this is not an actor.
    pub(crate) fn end_if_actor(&self) -> bool {
        self.must_end.store(true, Ordering::Release);
        self.kind() != ProcessKind::Task
    }

    /// Whether the exit of an actor must wait for its buffered output. If not, it performs no further effect.
    pub(crate) fn defer_exit(&self) -> bool {
        self.flush.defer_exit(|| self.is_gone.store(true, Ordering::Release))
    }

    #[inline]
    pub(crate) fn must_end(&self) -> bool {
        self.must_end.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn set_running_handler(&self, handler: Option<u64>) {
        self.running_handler.store(handler.map_or(0, |it| it.saturating_add(1)), Ordering::Release);
    }

    pub(crate) fn running_handler(&self) -> Option<u64> {
        self.running_handler.load(Ordering::Acquire).checked_sub(1)
    }

    /// Allocates a number that identifies one of this process's calls, monitors or timers.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn add(&self, number: u64, expected: Expected) -> Result<(), Gone> {
        self.expected.lock().as_mut().map_err(|gone| *gone)?.insert(number, expected);
        Ok(())
    }

    /// Why this process receives no more signals. `None` while it receives them.
    pub(crate) fn gone(&self) -> Option<Gone> {
        self.expected.lock().as_ref().err().copied()
    }

    /// Whether this process has exited or its node has stopped.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Expects the signal with this number in the mailbox.
    pub(crate) fn expect(&self, number: u64) -> Result<(), Gone> {
        self.add(number, Expected::InMailbox)
    }

    /// Routes the signal with this number to the returned receiver instead of the mailbox. The
    /// receiver fails if the process exits.
    pub(crate) fn expect_here(&self, number: u64) -> Result<oneshot::Receiver<Signal>, Gone> {
        let (sender, receiver) = oneshot::channel();
        self.add(number, Expected::Here(sender))?;
        Ok(receiver)
    }

    /// Stops expecting the signal with this number, and removes it from the mailbox. Returns
    /// whether it was still expected.
    pub(crate) fn forget(&self, number: u64) -> bool {
        let was = self.stop_expecting(number);
        // Skip the scan of a possibly long mailbox if the signal has not arrived yet.
        if !was {
            self.mailbox.retain(|entry| !entry.is_signal(number));
        }
        was
    }

    /// Like [`ProcessState::forget`], but leaves a signal that has arrived in the mailbox.
    pub(crate) fn stop_expecting(&self, number: u64) -> bool {
        self.expected.lock().as_mut().is_ok_and(|expected| expected.remove(&number).is_some())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if let Signal::FlushAndExit(reason) = signal {
            return self.flush.request(reason);
        }
        // Hold the lock until the signal is in the mailbox, or a concurrent `forget` could miss it.
        let mut expected = self.expected.lock();
        let Ok(known) = expected.as_mut() else { return };
        match signal.number().map(|number| known.remove(&number)) {
            None | Some(Some(Expected::InMailbox)) => _ = self.mailbox.push_signal(signal),
            // The receiver may have been dropped.
            Some(Some(Expected::Here(sender))) => drop(sender.send(signal)),
            Some(None) => {}
        }
    }

    /// Marks the process as exited: closes its mailbox, and fails its waits for signals.
    pub(crate) fn end(&self) {
        self.close(Gone::Ended(self.id.serial));
    }

    /// Closes the mailbox and fails all waits, because the node has stopped.
    pub(crate) fn stop(&self) {
        self.close(Gone::Stopped);
    }

    /// Closes the mailbox and drops all waiters. Only the first reason is kept.
    fn close(&self, gone: Gone) {
        self.mailbox.close();
        let mut expected = self.expected.lock();
        self.is_gone.store(true, Ordering::Release);
        if expected.is_ok() {
            let waiting = std::mem::replace(&mut *expected, Err(gone));
            drop(expected);
            drop(waiting);
        }
    }
}

impl ExitFlag for ProcessState {
    fn has_exited(&self) -> bool {
        self.is_gone()
    }
}
