//! Runs a node's interposers (message hooks) under a lock, and spawns tasks for delayed frames.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use partisan_proto::Instant;
use partisan_proto::internals::wire::AppHeader;
use partisan_proto::messaging::interposition::{
    Fate, Interposer, Interposers, Kind, Passage, Passing, Side,
};
use partisan_proto::types::{LossCause, LossLedger};
use partisan_proto::wire::Frame;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::driver::connections::{Admit, Connection, EnqueueError, Outgoing, Payload};
use crate::types::panics::{Contained, caught};
use crate::types::sync::Mutex;

/// The interposers of a node, and the messages that they delay.
#[derive(Debug)]
pub(crate) struct Interception {
    /// Whether there are any interposers. Without them, reading this flag is the only cost for a
    /// message.
    active: AtomicBool,
    /// The node has stopped.
    closed: AtomicBool,
    interposers: Mutex<Interposers>,
    /// One permit for each message that may be delayed at a time.
    delays: Arc<Semaphore>,
    /// How many verdicts could not be applied: too many messages were already delayed, the new
    /// payload was too long, or an interposer panicked.
    refused: AtomicU64,
    /// Needed since senders may run on threads outside of any runtime.
    runtime: Handle,
    started: tokio::time::Instant,
    losses: LossLedger,
}

/// A permit to delay one message, and for how long.
pub(crate) struct Delay {
    span: Duration,
    _permit: OwnedSemaphorePermit,
}

impl Interception {
    pub(crate) fn new(max_delayed: usize, losses: &LossLedger) -> Self {
        Self {
            active: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            interposers: Mutex::default(),
            delays: Arc::new(Semaphore::new(max_delayed)),
            refused: AtomicU64::new(0),
            runtime: Handle::current(),
            started: tokio::time::Instant::now(),
            losses: losses.clone(),
        }
    }

    pub(crate) fn add(&self, name: &str, interposer: impl Interposer + 'static) {
        let mut interposer = Contained::new("an interposer", interposer);
        let mut interposers = self.interposers.lock();
        if self.closed.load(Ordering::Acquire) {
            drop(interposers);
            return;
        }
        let replaced = interposers.replace(name, move |it: &Passing<'_>| interposer.judge(it));
        self.active.store(true, Ordering::Release);
        // Released first, because the `Drop` of an interposer may send.
        drop(interposers);
        drop(replaced);
    }

    pub(crate) fn remove(&self, name: &str) -> bool {
        let mut interposers = self.interposers.lock();
        let removed = interposers.take(name);
        self.active.store(!interposers.is_empty(), Ordering::Release);
        // Released first, because the `Drop` of an interposer may send.
        drop(interposers);
        removed.is_some()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.interposers.lock().names().map(str::to_owned).collect()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Whether there are interposers.
    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// Runs the interposers on an outgoing frame, and queues the resulting frames. They see each
    /// message of a batch on its own.
    pub(crate) fn outgoing(
        &self,
        connection: &Arc<Connection>,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        // Check capacity once, up front. Whatever the interposers produce is then always admitted.
        if admit == Admit::IfRoom && connection.queue.is_full(outgoing.share()) {
            return Err(EnqueueError::Full);
        }
        if let Outgoing::Frame(Frame::Broadcast(batch)) = outgoing
            && batch.is_batch()
        {
            return batch.unbatch().try_fold(false, |is_congested, message| {
                let frame = Frame::Broadcast(Arc::new(message));
                Ok(self.intercept(connection, Outgoing::Frame(&frame))? || is_congested)
            });
        }
        self.intercept(connection, outgoing)
    }

    fn intercept(
        &self,
        connection: &Arc<Connection>,
        outgoing: Outgoing<'_>,
    ) -> Result<bool, EnqueueError> {
        let shown = match &outgoing {
            // Interposers see whole frames.
            Outgoing::App { payload: Payload::Parts(_), .. } | Outgoing::Call(_) => {
                let whole = outgoing.to_frame();
                return whole
                    .map_or(Ok(false), |it| self.intercept(connection, Outgoing::Frame(&it)));
            }
            Outgoing::App { header, payload, .. } => {
                Some((Kind::Message(&header.destination), payload.parts()[0]))
            }
            Outgoing::Frame(frame) => Kind::of(frame),
            Outgoing::Encoded { .. } => None,
        };
        let fate = self.fate(connection, Side::Sending, shown);

        // Build an owned frame only if an interposer changes what happens to it.
        let touched = if fate == Fate::UNTOUCHED { None } else { outgoing.to_frame() };
        let Some(frame) = touched else {
            return connection.compress_and_enqueue(outgoing, Admit::Always);
        };

        match self.apply(fate, frame, connection.max_frame()) {
            None => Ok(false),
            Some((passage, None)) => enqueue(connection, passage),
            Some((passage, Some(delay))) => {
                let connection = Arc::clone(connection);
                self.spawn(async move {
                    if delay.passes(&connection).await {
                        // This fails if the connection has closed, which loses queued frames too.
                        _ = enqueue(&connection, passage);
                    }
                });
                Ok(false)
            }
        }
    }

    /// Runs the interposers on a received frame. Returns `None` if they drop it.
    pub(crate) fn incoming(
        &self,
        connection: &Connection,
        frame: Frame,
    ) -> Option<(Passage, Option<Delay>)> {
        let fate = self.fate(connection, Side::Receiving, Kind::of(&frame));
        self.apply(fate, frame, usize::MAX)
    }

    fn apply(
        &self,
        fate: Fate,
        frame: Frame,
        max_frame: usize,
    ) -> Option<(Passage, Option<Delay>)> {
        let is_delayed = matches!(fate, Fate::Passes { delay, .. } if !delay.is_zero());
        // A delay needs a permit, because the number of delayed frames is bounded.
        let permit =
            is_delayed.then(|| Arc::clone(&self.delays).try_acquire_owned().ok()).flatten();
        let passage = fate.apply(frame, max_frame, permit.is_some())?;
        self.refused.fetch_add(passage.refused.into(), Ordering::Relaxed);
        let delay = permit.map(|permit| Delay { span: passage.delay, _permit: permit });
        Some((passage, delay))
    }

    fn fate(&self, connection: &Connection, side: Side, shown: Option<(Kind<'_>, &[u8])>) -> Fate {
        // Interposers do not see handshake frames.
        let (Some((kind, payload)), Some(lane)) = (shown, connection.lane()) else {
            return Fate::UNTOUCHED;
        };
        let nanos = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let at = Instant::from_nanos(nanos);
        let passing = Passing { at, side, peer: lane.peer, channel: lane.channel, kind, payload };
        let mut interposers = self.interposers.lock();
        // Interposers are application code, so their panics must not crash the node.
        let fate =
            catch_unwind(AssertUnwindSafe(|| interposers.judge(&passing))).unwrap_or_else(|_| {
                let text = "an interposer panicked; the message passes as it is";
                caught(|| tracing::error!(?side, ?kind, "{text}"));
                self.refused.fetch_add(1, Ordering::Relaxed);
                Fate::UNTOUCHED
            });
        self.losses.record(LossCause::Injected, (fate == Fate::Dropped).into());
        fate
    }

    /// Removes and drops all interposers, and accepts no more.
    pub(crate) fn close(&self) {
        let interposers = {
            let mut interposers = self.interposers.lock();
            self.closed.store(true, Ordering::Release);
            self.active.store(false, Ordering::Release);
            std::mem::take(&mut *interposers)
        };
        // Dropped after the lock is released, since this may run code of the application.
        drop(interposers);
    }

    /// Runs a task that handles a delayed frame.
    pub(crate) fn spawn(&self, later: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(later);
    }
}

impl Delay {
    /// Sleeps for the delay. Returns `false` if the connection closes first.
    pub(crate) async fn passes(&self, connection: &Connection) -> bool {
        tokio::select! {
            biased;
            () = connection.ended() => false,
            () = tokio::time::sleep(self.span) => true,
        }
    }
}

fn enqueue(connection: &Connection, passage: Passage) -> Result<bool, EnqueueError> {
    let enqueue =
        |_, frame| connection.compress_and_enqueue(Outgoing::Frame(&frame), Admit::Always);
    passage.into_frames().try_fold(false, enqueue)
}

impl Outgoing<'_> {
    /// Converts this to a frame of the core. `None` when it is encoded already.
    pub(crate) fn to_frame(self) -> Option<Frame> {
        match self {
            Self::App { header: AppHeader { destination }, payload, .. } => {
                let destination = destination.clone();
                let payload = payload.to_bytes();
                Some(Frame::App { destination, payload })
            }
            Self::Frame(frame) => Some(frame.clone()),
            Self::Call(frame) => Some(frame.clone().into()),
            Self::Encoded { .. } => None,
        }
    }
}
