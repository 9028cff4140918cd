//! The frames that wait to be written on one connection.
//!
//! The sender compresses and encodes its frame, so that this work runs on many threads.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use partisan_proto::connections::{QueueGauge, QueueLimits};
use partisan_proto::wire::{self, AppHeader, COMPRESS_FROM, FRAME_PREFIX, Frame};
use tokio::sync::{Notify, Semaphore};

use super::Connection;
use super::batch::{Batch, Payload};
use crate::types::sync::Mutex;

/// A frame to be sent.
#[derive(Debug)]
pub(crate) enum Outgoing<'a> {
    /// An application message.
    App { header: &'a AppHeader, payload: Payload<'a>, room: QueuePermit },
    /// A frame of the core, or of a call.
    Frame(&'a Frame, QueuePermit),
    /// An encoded application message.
    Encoded(&'a Bytes, QueuePermit),
}

impl Outgoing<'_> {
    /// Reserves the room for the frame, if that is not done yet.
    pub(crate) fn reserve(&mut self, queue: &Queue) -> Result<(), EnqueueError> {
        let (Self::App { room, .. } | Self::Frame(_, room) | Self::Encoded(_, room)) = self;
        *room = QueuePermit::Reserved(queue.state.lock().take_room(room, &queue.room)?);
        Ok(())
    }

    /// Releases the reserved room of a frame that is not queued, or not in this form.
    pub(crate) fn release(self, queue: &Queue) {
        if let QueuePermit::Reserved(room) = self.into_room() {
            queue.written(0, room);
        }
    }

    pub(crate) fn into_room(self) -> QueuePermit {
        match self {
            Self::App { room, .. } | Self::Frame(_, room) | Self::Encoded(_, room) => room,
        }
    }
}

/// The room for one application frame, in bytes. It is released when the frame is written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QueuePermit {
    /// Reserved before the frame is queued.
    Reserved(u32),
    /// Taken when the frame is queued, if there is as much.
    Wanted(u32),
}

impl QueuePermit {
    /// For frames that need no room.
    pub(crate) const NONE: Self = Self::Reserved(0);
}

/// Why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueError {
    /// There is no room.
    Full,
    /// The connection is closed or being closed.
    Closed,
}

/// What the core has to be told about this queue after a frame was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Congestion {
    /// Nothing.
    Unchanged,
    /// The queue is almost full.
    Congested,
}

/// Two bounded queues: control frames, which are written first, and application frames. The writer
/// takes everything that waits at once.
///
/// Several threads change this with every message. On most machines the layout puts all that a short
/// message changes into one cache line: the first fields of the queue, of its state and of the batch.
/// Otherwise senders on two cores hinder each other.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Queue {
    /// The bytes of application frames that are queued or being written. It changes only while the
    /// state is locked.
    load: AtomicUsize,
    /// Frames of calls wait for room here. Other senders must not overtake them.
    has_calls_waiting: AtomicBool,
    state: Mutex<State>,
    /// Wakes the writer.
    ready: Notify,
    /// Where senders wait for room. Each permit is one byte. They get room in the order in which they
    /// asked, and canceling the wait is safe. What they leave is in the state.
    room: Semaphore,
    /// Wakes the tasks that wait until the core has been told that there is room.
    relief: Notify,
    limit: usize,
    /// Wakes the tasks that wait for room for signals.
    signals_written: Notify,
}

#[derive(Debug)]
#[repr(C)]
struct State {
    /// The free bytes for application frames: 0 while a sender waits for some.
    room: u32,
    /// The writer found nothing to write and waits.
    idle: bool,
    closed: bool,
    app: Batch,
    control: Batch,
    gauge: QueueGauge,
}

impl State {
    /// Takes room for a frame. Returns how much, in bytes.
    fn take_room(
        &mut self,
        room: &QueuePermit,
        waited_for: &Semaphore,
    ) -> Result<u32, EnqueueError> {
        let need = match *room {
            QueuePermit::Reserved(room) => return Ok(room),
            QueuePermit::Wanted(need) => need,
        };
        if self.closed {
            return Err(EnqueueError::Closed);
        }
        if need > self.room {
            self.keep_rest(waited_for);
        }
        self.room = self.room.checked_sub(need).ok_or(EnqueueError::Full)?;
        Ok(need)
    }

    /// Takes back what waiting senders leave, and what canceled ones have returned.
    fn keep_rest(&mut self, waited_for: &Semaphore) {
        self.room += permits(waited_for.forget_permits(usize::MAX));
    }
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        let state = State {
            room: permits(limits.payload_bytes),
            idle: false,
            closed: false,
            app: Batch::default(),
            control: Batch::default(),
            gauge: QueueGauge::new(limits),
        };
        Self {
            load: AtomicUsize::new(0),
            has_calls_waiting: AtomicBool::new(false),
            state: Mutex::new(state),
            ready: Notify::new(),
            room: Semaphore::new(0),
            relief: Notify::new(),
            limit: limits.payload_bytes,
            signals_written: Notify::new(),
        }
    }

    /// The bytes of application frames that are not written yet.
    pub(crate) fn load(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    /// Whether frames without a reservation must wait.
    pub(crate) fn is_almost_full(&self) -> bool {
        self.state.lock().gauge.is_almost_full(self.load())
    }

    #[inline]
    pub(crate) fn has_calls_waiting(&self) -> bool {
        self.has_calls_waiting.load(Ordering::Acquire)
    }

    pub(crate) fn set_calls_waiting(&self, are_waiting: bool) {
        self.has_calls_waiting.store(are_waiting, Ordering::Release);
        self.relief.notify_waiters();
    }

    /// The room that a frame needs. A frame longer than the whole queue needs all of it.
    fn need(&self, frame: usize) -> u32 {
        permits(frame.min(self.limit))
    }

    /// The room for a frame of this many bytes, to be taken when the frame is queued.
    pub(crate) fn room_for(&self, frame: usize) -> QueuePermit {
        QueuePermit::Wanted(self.need(frame))
    }

    /// Waits for room, in the order of the requests. Fails when the connection closes.
    pub(crate) async fn reserve(&self, frame: usize) -> Result<QueuePermit, EnqueueError> {
        let need = self.need(frame);
        let mut acquiring = std::pin::pin!(self.room.acquire_many(need));
        let permit = poll_fn(|context| {
            // Locked, so that no room is released before this sender is in the line.
            let mut state = self.state.lock();
            self.room.add_permits(std::mem::take(&mut state.room) as usize);
            let acquired = acquiring.as_mut().poll(context);
            state.keep_rest(&self.room);
            acquired
        });
        permit.await.map_err(|_| EnqueueError::Closed)?.forget();
        Ok(QueuePermit::Reserved(need))
    }

    /// Queues a frame. Every frame that leaves the node passes here.
    ///
    /// Frames with payloads that the core sends need no reservation: the core is told `Congested`
    /// before the queue is full. It may exceed the limit by what it sends in the turn in which it
    /// is told.
    pub(crate) fn enqueue(&self, frame: &Outgoing<'_>) -> Result<Congestion, EnqueueError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(EnqueueError::Closed);
        }
        match frame {
            Outgoing::App { header, payload, room } => {
                state.app.permits += state.take_room(room, &self.room)?;
                self.put_app(&mut state, |batch| batch.put_app(header, *payload));
            }
            Outgoing::Encoded(encoded, room) => {
                state.app.permits += state.take_room(room, &self.room)?;
                self.put_app(&mut state, |batch| batch.put_encoded(encoded));
            }
            Outgoing::Frame(frame, room) if frame.has_payload() => {
                state.app.permits += state.take_room(room, &self.room)?;
                self.put_app(&mut state, |batch| batch.put_frame(frame));
            }
            Outgoing::Frame(frame, _) => {
                let State { gauge, control, .. } = &mut *state;
                let enqueue = || {
                    let before = control.bytes();
                    control.put_frame(frame);
                    control.bytes() - before
                };
                if !gauge.admit_control(frame, enqueue) {
                    return Err(EnqueueError::Full);
                }
            }
        }
        let wake = state.idle;
        state.idle = false;
        let congests = state.gauge.congests(self.load());
        drop(state);
        if wake {
            self.ready.notify_one();
        }
        Ok(if congests { Congestion::Congested } else { Congestion::Unchanged })
    }

    fn put_app(&self, state: &mut State, put: impl FnOnce(&mut Batch)) {
        let before = state.app.bytes();
        put(&mut state.app);
        let added = state.app.bytes() - before;
        self.load.store(self.load() + added, Ordering::Relaxed);
    }

    /// Runs `notify` after [`Congestion::Congested`], unless the queue has drained since. The lock keeps
    /// this report in order with that of [`Queue::drained`]. In the other order the core would take an
    /// empty lane for congested, and no report would end that.
    ///
    /// If `notify` returns `false`, the report is lost, and the next frame causes another one.
    pub(crate) fn report_congestion(&self, notify: impl FnOnce() -> bool) {
        let mut state = self.state.lock();
        if state.gauge.is_congested() && !notify() {
            state.gauge.on_report_lost();
            drop(state);
            self.relief.notify_waiters();
        }
    }

    /// Whether the core must be told that there is room again.
    pub(crate) fn has_drained(&self) -> bool {
        let state = self.state.lock();
        state.gauge.has_drained(self.load()) || self.has_room_for_calls(&state)
    }

    /// Calls go on even if the report of congestion was lost.
    fn has_room_for_calls(&self, state: &State) -> bool {
        self.has_calls_waiting() && state.gauge.is_low(self.load())
    }

    /// Runs `notify` if the core must be told that there is room again.
    pub(crate) fn drained(&self, notify: impl FnOnce()) {
        let mut state = self.state.lock();
        if state.gauge.drains(self.load()) || self.has_room_for_calls(&state) {
            notify();
            drop(state);
            self.relief.notify_waiters();
        }
    }

    /// Waits until the core was told that there is room, or until the connection closes.
    pub(crate) async fn relieved(&self) {
        loop {
            let mut relief = std::pin::pin!(self.relief.notified());
            relief.as_mut().enable();
            {
                let state = self.state.lock();
                if !(state.gauge.is_congested() || self.has_calls_waiting()) || state.closed {
                    return;
                }
            }
            relief.await;
        }
    }

    /// Moves everything to the writer's batches, which must be empty. Returns `false` if nothing
    /// waits.
    pub(crate) fn take(&self, control: &mut Batch, app: &mut Batch) -> bool {
        let mut state = self.state.lock();
        if state.control.is_empty() && state.app.is_empty() {
            state.idle = true;
            return false;
        }
        std::mem::swap(&mut state.control, control);
        std::mem::swap(&mut state.app, app);
        let had_signal_room = state.gauge.has_signal_room();
        state.gauge.on_control_taken();
        drop(state);
        if !had_signal_room {
            self.signals_written.notify_waiters();
        }
        true
    }

    /// Waits until there is room for signals between processes, or until the connection closes.
    pub(crate) async fn signal_room(&self) {
        loop {
            let mut written = std::pin::pin!(self.signals_written.notified());
            written.as_mut().enable();
            {
                let state = self.state.lock();
                if state.gauge.has_signal_room() || state.closed {
                    return;
                }
            }
            written.await;
        }
    }

    /// Waits until [`Queue::take`] may have something again.
    pub(crate) async fn ready(&self) {
        self.ready.notified().await;
    }

    /// How many bytes the writer writes before it releases their room.
    pub(crate) const fn portion(&self) -> usize {
        self.limit / 4
    }

    /// Records that `bytes` of application frames are written, and releases `permits` of room.
    pub(crate) fn written(&self, bytes: usize, permits: u32) {
        // This wakes senders, so the state is not locked yet.
        self.room.add_permits(permits as usize);
        let mut state = self.state.lock();
        self.load.store(self.load() - bytes, Ordering::Relaxed);
        state.keep_rest(&self.room);
    }

    /// Accepts no more frames, and makes waiting senders fail. Queued frames can still be written.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.room.close();
        self.relief.notify_waiters();
        self.signals_written.notify_waiters();
    }
}

/// One permit for each byte. The settings limit a queue to 1 GiB.
fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Connection {
    /// Queues a frame. It is compressed if the peer agreed to that and if it becomes shorter.
    pub(crate) fn compress_and_enqueue(
        &self,
        outgoing: Outgoing<'_>,
    ) -> Result<Congestion, EnqueueError> {
        let agreed = self.lane.get().is_some_and(|(_, terms)| terms.compressed);
        if agreed && let Some(encoded) = compressed(&outgoing) {
            return self.queue.enqueue(&Outgoing::Encoded(&encoded, outgoing.into_room()));
        }
        self.queue.enqueue(&outgoing)
    }
}

/// Compresses a frame with a payload. `None` when that does not make it shorter.
fn compressed(outgoing: &Outgoing<'_>) -> Option<Bytes> {
    let bytes = match outgoing {
        Outgoing::App { header, payload, .. } => {
            FRAME_PREFIX + header.encoded_len() + payload.len()
        }
        Outgoing::Frame(frame, _) => frame.payload_frame_len(),
        Outgoing::Encoded(..) => 0,
    };
    if bytes < COMPRESS_FROM {
        return None;
    }
    // A frame of the core does not count its length field.
    let (mut encoded, mut out) = (Vec::with_capacity(FRAME_PREFIX + bytes), Vec::new());
    match outgoing {
        Outgoing::App { header, payload, .. } => {
            wire::encode_app(header, payload.len(), &mut encoded);
            encoded.extend_from_slice(payload.bytes());
        }
        Outgoing::Frame(frame, _) => wire::encode(frame, &mut encoded),
        Outgoing::Encoded(..) => {}
    }
    let shorter = wire::compress_frame(&encoded, &mut out);
    // It was allocated for the longest possible result.
    out.shrink_to_fit();
    shorter.then(|| out.into())
}

#[cfg(test)]
mod tests {
    use super::super::batch::MAX_SLICES;
    use super::super::{PeerLane, Terms};
    use super::*;
    use crate::config::driver::DriverConfig;
    use bytes::BytesMut;
    use partisan_proto::types::{MonitorId, Serial};
    use partisan_proto::wire::{ControlMessage, Decoded, ProcessMessage};
    use partisan_proto::{ChannelId, ConnectionId, NodeId};
    use std::future::Future;
    use std::io::IoSlice;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    const LIMITS: QueueLimits =
        QueueLimits { payload_bytes: 1024, control_frames: 16, signal_bytes: 100 };

    fn enqueue(queue: &Queue, payload: &Bytes) -> Result<Congestion, EnqueueError> {
        let header = AppHeader::default();
        let room = queue.room_for(payload.len() + 6);
        let payload = Payload::Shared(payload);
        queue.enqueue(&Outgoing::App { header: &header, payload, room })
    }

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_full_queue_refuses_frames_until_some_are_written() {
        let queue = Queue::new(LIMITS);
        let message = Bytes::from(vec![0; 250]);
        for _ in 0..4 {
            enqueue(&queue, &message).unwrap();
        }
        assert_eq!(queue.load(), 1024);
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full));
        let (mut control, mut app) = (Batch::default(), Batch::default());
        assert!(queue.take(&mut control, &mut app));
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full), "not written yet");
        queue.written(256, 256);
        enqueue(&queue, &message).unwrap();
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full));
    }

    #[test]
    fn congestion_is_not_reported_after_the_queue_has_drained() {
        let (queue, message) = (Queue::new(LIMITS), Bytes::from(vec![0; 1018]));
        let mut reports = Vec::new();
        assert_eq!(enqueue(&queue, &message), Ok(Congestion::Congested));
        queue.written(1024, 1024);
        queue.drained(|| reports.push("drained"));
        queue.report_congestion(|| panic!("the report is outdated"));

        assert_eq!(enqueue(&queue, &message), Ok(Congestion::Congested));
        queue.report_congestion(|| {
            reports.push("congested");
            true
        });
        assert_eq!(reports, ["drained", "congested"]);
    }

    #[test]
    fn a_frame_longer_than_the_queue_is_queued_alone() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 5000])).unwrap();
        assert_eq!(enqueue(&queue, &Bytes::from_static(b"x")), Err(EnqueueError::Full));
    }

    #[test]
    fn waiting_senders_get_room_in_order_and_may_cancel_safely() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();
        let mut first = pin!(queue.reserve(900));
        let mut third = pin!(queue.reserve(100));
        assert!(poll(first.as_mut()).is_pending());
        {
            let mut second = pin!(queue.reserve(500));
            assert!(poll(second.as_mut()).is_pending());
        }
        assert!(poll(third.as_mut()).is_pending());
        assert_eq!(enqueue(&queue, &Bytes::new()), Err(EnqueueError::Full));
        queue.written(1024, 1024);
        assert!(poll(third.as_mut()).is_ready() && poll(first.as_mut()).is_ready());
        assert_eq!(enqueue(&queue, &Bytes::from(vec![0; 19])), Err(EnqueueError::Full));
        enqueue(&queue, &Bytes::from(vec![0; 18])).unwrap();
    }

    #[test]
    fn closing_fails_waiting_and_later_senders() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();
        let mut waiting = pin!(queue.reserve(10));
        assert!(poll(waiting.as_mut()).is_pending());
        queue.close();
        assert!(matches!(poll(waiting.as_mut()), Poll::Ready(Err(EnqueueError::Closed))));
        assert_eq!(enqueue(&queue, &Bytes::new()), Err(EnqueueError::Closed));
        let (mut control, mut app) = (Batch::default(), Batch::default());
        assert!(queue.take(&mut control, &mut app), "queued frames can be flushed");
    }

    #[test]
    fn control_frames_have_their_own_queue_and_limit() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();
        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        for _ in 0..16 {
            queue.enqueue(&Outgoing::Frame(&ping, QueuePermit::NONE)).unwrap();
        }
        assert_eq!(
            queue.enqueue(&Outgoing::Frame(&ping, QueuePermit::NONE)),
            Err(EnqueueError::Full)
        );
        let (mut control, mut app) = (Batch::default(), Batch::default());
        assert!(queue.take(&mut control, &mut app));
        assert!(!control.is_empty() && !app.is_empty());
        queue.enqueue(&Outgoing::Frame(&ping, QueuePermit::NONE)).unwrap();
    }

    #[test]
    fn signals_have_their_own_limit_and_processes_wait_at_half_of_it() {
        let queue = Queue::new(LIMITS);
        let monitor = MonitorId { owner: Serial(1), number: 1 };
        let seen = ProcessMessage::DownSeen { monitor };
        let seen = Frame::Control(ControlMessage::Process(seen.into()));
        let mut count = 0;
        while queue.enqueue(&Outgoing::Frame(&seen, QueuePermit::NONE)).is_ok() {
            count += 1;
            assert_eq!(poll(pin!(queue.signal_room())).is_ready(), 2 * count * 9 < 100);
        }
        assert_eq!(count, 12, "of nine bytes each");
        let mut waiting = pin!(queue.signal_room());
        assert!(poll(waiting.as_mut()).is_pending());
        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        queue.enqueue(&Outgoing::Frame(&ping, QueuePermit::NONE)).unwrap();
        assert!(queue.take(&mut Batch::default(), &mut Batch::default()));
        assert!(poll(waiting.as_mut()).is_ready());
        queue.enqueue(&Outgoing::Frame(&seen, QueuePermit::NONE)).unwrap();
    }

    /// Queues a message and a frame of the core with a payload of `length` bytes each. Returns how
    /// many bytes wait in the queue, and the payloads read back from them.
    fn round_trip(compressed: bool, length: usize) -> (usize, Vec<Bytes>) {
        let id = ConnectionId::accepted(1);
        let connection = Connection::new(id, &DriverConfig::default(), None);
        let lane = PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        connection.assign(lane, Terms { max_frame: 1 << 20, compressed });
        let payload = Bytes::from(vec![7; length]);
        let header = AppHeader::default();
        let room = connection.queue.room_for(length + 6);
        let shared = Payload::Shared(&payload);
        connection
            .compress_and_enqueue(Outgoing::App { header: &header, payload: shared, room })
            .unwrap();
        let frame = Frame::App { destination: header.destination, payload };
        connection.compress_and_enqueue(Outgoing::Frame(&frame, QueuePermit::NONE)).unwrap();
        let load = connection.queue.load();
        let (mut control, mut app) = (Batch::default(), Batch::default());
        assert!(connection.queue.take(&mut control, &mut app));
        assert_eq!(app.permits as usize, length + 6, "the reserved room is released");
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let used = app.slices(&mut slices);
        let mut bytes: BytesMut = slices[..used].iter().flat_map(|slice| slice.iter()).collect();
        let mut read = Vec::new();
        while let Ok(Decoded::Frame(Frame::App { payload, .. })) = wire::decode(&mut bytes, 1 << 20)
        {
            read.push(payload);
        }
        (load, read)
    }

    #[test]
    fn compressed_frames_are_shorter_and_read_back_unchanged() {
        let long = vec![Bytes::from(vec![7; 10_000]); 2];
        assert_eq!(round_trip(false, 10_000), (20_012, long.clone()));
        let (load, read) = round_trip(true, 10_000);
        assert!(load < 300, "{load}");
        assert!(read == long);
    }

    #[test]
    fn short_messages_are_not_compressed() {
        let (load, read) = round_trip(true, 100);
        assert_eq!((load, read.len()), (212, 2));
    }
}
