//! Passes every frame that is sent or received to the interposers, whichever path it takes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::Instant;
use partisan_proto::messaging::interposition::{
    Fate, Interposer, Interposers, Kind, Passing, Side, rewrite,
};
use partisan_proto::wire::{AppHeader, Frame};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::driver::connections::{Congestion, Connection, Outgoing, PutError, QueuePermit};
use crate::driver::event_loop::LoopEvent;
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
    places: Arc<Semaphore>,
    /// How many verdicts could not be applied: there was no room to delay the message, its new
    /// payload was too long, or an interposer panicked.
    refused: AtomicU64,
    /// Needed since senders may run on threads outside of any runtime.
    runtime: Handle,
    started: tokio::time::Instant,
}

/// What happens to a frame that has arrived.
pub(crate) enum Arrival {
    /// It is handled now, this many times.
    Now(Frame, u8),
    /// It is handled after a delay, this many times.
    Later(Frame, u8, Delay),
    /// It is dropped.
    Dropped,
}

/// A permit to delay one message, and for how long.
pub(crate) struct Delay {
    span: Duration,
    _place: OwnedSemaphorePermit,
}

impl Interception {
    pub(crate) fn new(places: usize, started: tokio::time::Instant) -> Self {
        Self {
            active: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            interposers: Mutex::default(),
            places: Arc::new(Semaphore::new(places)),
            refused: AtomicU64::new(0),
            runtime: Handle::current(),
            started,
        }
    }

    pub(crate) fn add(&self, name: &str, interposer: impl Interposer + 'static) {
        let mut interposers = self.interposers.lock();
        if self.closed.load(Ordering::Acquire) {
            drop(interposers);
            return;
        }
        interposers.add(name, interposer);
        self.active.store(true, Ordering::Release);
    }

    pub(crate) fn remove(&self, name: &str) -> bool {
        let mut interposers = self.interposers.lock();
        let removed = interposers.remove(name);
        self.active.store(!interposers.is_empty(), Ordering::Release);
        removed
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

    /// Every frame to be sent passes here, from the core and from senders.
    pub(crate) fn outgoing(
        &self,
        connection: &Arc<Connection>,
        mut outgoing: Outgoing<'_>,
        events: &mpsc::Sender<LoopEvent>,
    ) -> Result<Congestion, PutError> {
        if !self.is_active() {
            return connection.put(outgoing);
        }
        outgoing.reserve(&connection.queue)?;
        let shown = match &outgoing {
            Outgoing::App { header, payload, .. } => {
                Some((Kind::Message(&header.destination), payload.bytes()))
            }
            Outgoing::Frame(frame, _) => Kind::of(frame),
            Outgoing::Encoded(..) => None,
        };
        let fate = self.fate(connection, Side::Sending, shown);
        let Fate::Passes { rewritten, delay, copies } = fate else {
            outgoing.release(&connection.queue);
            return Ok(Congestion::Unchanged);
        };
        let touched = rewritten.is_some() || !delay.is_zero() || copies > 0;
        let Some(frame) = outgoing.to_frame().filter(|_| touched) else {
            return connection.put(outgoing);
        };
        let frame = self.rewritten(connection, frame, rewritten);
        outgoing.release(&connection.queue);
        match self.place(delay) {
            Some(delay) => {
                let (connection, events) = (Arc::clone(connection), events.clone());
                self.runtime.spawn(send_later(connection, frame, copies, delay, events));
                Ok(Congestion::Unchanged)
            }
            None => put(connection, &frame, copies),
        }
    }

    /// Every frame that arrives passes here, for the core and for mailboxes.
    pub(crate) fn incoming(&self, connection: &Connection, frame: Frame) -> Arrival {
        if !self.is_active() {
            return Arrival::Now(frame, 1);
        }
        let fate = self.fate(connection, Side::Receiving, Kind::of(&frame));
        let Fate::Passes { rewritten, delay, copies } = fate else {
            return Arrival::Dropped;
        };
        let frame = match rewritten {
            Some(payload) => rewrite(frame, payload),
            None => frame,
        };
        let times = copies.saturating_add(1);
        match self.place(delay) {
            Some(delay) => Arrival::Later(frame, times, delay),
            None => Arrival::Now(frame, times),
        }
    }

    fn fate(&self, connection: &Connection, side: Side, shown: Option<(Kind<'_>, &[u8])>) -> Fate {
        // Frames of the handshake are not shown.
        let (Some((kind, payload)), Some(lane)) = (shown, connection.lane()) else {
            return Fate::UNTOUCHED;
        };
        let nanos = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let at = Instant::from_nanos(nanos);
        let passing = Passing { at, side, peer: lane.peer, channel: lane.channel, kind, payload };
        let mut interposers = self.interposers.lock();
        // This is code of the application. Its panic must not end the node.
        catch_unwind(AssertUnwindSafe(|| interposers.judge(&passing))).unwrap_or_else(|_| {
            tracing::error!(?side, ?kind, "an interposer panicked; the message passes as it is");
            self.refused.fetch_add(1, Ordering::Relaxed);
            Fate::UNTOUCHED
        })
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

    /// The frame with the new payload, or the old frame if the peer does not accept one that long.
    fn rewritten(&self, connection: &Connection, frame: Frame, with: Option<Bytes>) -> Frame {
        let Some(payload) = with else {
            return frame;
        };
        let rewritten = rewrite(frame.clone(), payload);
        if rewritten.payload_frame_len() > connection.max_frame() {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return frame;
        }
        rewritten
    }

    /// A permit to delay a message. `None` when there is no delay, or when too many messages are
    /// delayed.
    fn place(&self, span: Duration) -> Option<Delay> {
        if span.is_zero() {
            return None;
        }
        match Arc::clone(&self.places).try_acquire_owned() {
            Ok(place) => Some(Delay { span, _place: place }),
            Err(_) => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                None
            }
        }
    }

    /// Runs a task that handles a delayed frame.
    pub(crate) fn spawn(&self, later: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(later);
    }
}

impl Delay {
    /// Waits for the delay. Returns `false` if the connection has ended in the meantime.
    pub(crate) async fn passes(&self, connection: &Connection) -> bool {
        tokio::select! {
            biased;
            () = connection.ended() => false,
            () = tokio::time::sleep(self.span) => true,
        }
    }
}

fn put(connection: &Connection, frame: &Frame, copies: u8) -> Result<Congestion, PutError> {
    let mut pressure = connection.put(Outgoing::Frame(frame, QueuePermit::NONE))?;
    for _ in 0..copies {
        if connection.put(Outgoing::Frame(frame, QueuePermit::NONE))? == Congestion::Congested {
            pressure = Congestion::Congested;
        }
    }
    Ok(pressure)
}

async fn send_later(
    connection: Arc<Connection>,
    frame: Frame,
    copies: u8,
    delay: Delay,
    events: mpsc::Sender<LoopEvent>,
) {
    if !delay.passes(&connection).await {
        return;
    }
    // A frame that finds no room is lost, as if the connection had broken.
    if let Ok(Congestion::Congested) = put(&connection, &frame, copies) {
        // This fails when the event loop has ended; then no task needs the result.
        _ = events.send(LoopEvent::Congested(connection.id)).await;
    }
}

impl Outgoing<'_> {
    /// Converts this to a frame of the core. `None` when it is encoded already.
    fn to_frame(&self) -> Option<Frame> {
        match self {
            Self::App { header: AppHeader { destination }, payload, .. } => {
                let (destination, payload) = (destination.clone(), payload.to_bytes());
                Some(Frame::App { destination, payload })
            }
            Self::Frame(frame, _) => Some((*frame).clone()),
            Self::Encoded(..) => None,
        }
    }
}
