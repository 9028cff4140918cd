//! The send queue of one connection.
//!
//! Each sender compresses and encodes its own frame, which spreads that work over many threads.
//!
//! The queue's capacity is divided into *shares*, one for each class of traffic ([`Share`]). A full
//! share applies backpressure: its senders wait in FIFO order, each with a [`CapacityWait`], until the
//! writer has drained enough.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::MutexGuard;
use partisan_proto::Instant;
use partisan_proto::driver::queues::{
    LaneShares, QueueGauge, QueueLimits, Room, Share, is_unreported_message,
};
use partisan_proto::internals;
use partisan_proto::internals::types::into_payload;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::internals::wire::{AppHeader, CallFrame, FRAME_PREFIX};
use partisan_proto::wire::{self, COMPRESS_FROM, Frame};
use tokio::sync::Notify;

use super::Connection;
use super::batch::{Batch, Payload};
use crate::types::sync::Mutex;

/// A frame to be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outgoing<'a> {
    /// An application message.
    App { header: &'a AppHeader, payload: Payload<'a>, may_relay: bool },
    /// A frame of the core.
    Frame(&'a Frame),
    /// A request or a reply, but never a [`CallFrame::Other`].
    Call(&'a CallFrame<'a>),
    /// An encoded frame with a payload.
    Encoded { bytes: &'a Bytes, share: Share, is_unreported_message: bool },
}

impl Outgoing<'_> {
    const fn has_payload(&self) -> bool {
        match self {
            Self::Frame(frame) => frame.has_payload(),
            Self::App { .. } | Self::Call(_) | Self::Encoded { .. } => true,
        }
    }

    #[inline]
    pub(crate) fn share(&self) -> Share {
        match self {
            Self::App { payload: Payload::Record(_), .. } => Share::Messages,
            Self::App { header, payload, .. } => {
                Share::of_message(&header.destination, payload.parts()[0])
            }
            Self::Call(_) => Share::Calls,
            Self::Frame(frame) => Share::of(frame),
            Self::Encoded { share, .. } => *share,
        }
    }

    /// See [`is_unreported_message`].
    #[inline]
    pub(crate) fn is_unreported_message(&self) -> bool {
        match *self {
            Self::App { payload: Payload::Record(_), .. } => false,
            Self::App { header, payload, may_relay } => {
                is_unreported_message(&header.destination, payload.parts()[0], may_relay)
            }
            Self::Frame(Frame::App { destination, payload }) => {
                let may_relay = false;
                is_unreported_message(destination, payload, may_relay)
            }
            Self::Encoded { is_unreported_message, .. } => is_unreported_message,
            Self::Frame(_) | Self::Call(_) => false,
        }
    }
}

/// Whether a frame is rejected when its share of the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admit {
    /// Reject the frame if its share is full.
    IfRoom,
    /// For frames that have reserved capacity with a [`CapacityWait`], or that the core has admitted.
    Always,
}

/// Why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueError {
    /// The queue is at capacity.
    Full,
    /// The connection is closed or being closed.
    Closed,
}

/// Two bounded queues: control frames, which are written first, and application frames. The writer
/// takes all queued frames at once.
///
/// Several threads modify this for every message. To reduce cache contention between senders, the
/// layout packs what a short message touches into few cache lines: the first fields of the queue,
/// its state, the shares and the batch.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Queue {
    /// The bytes of application frames that are queued or being written. It changes only while the
    /// state is locked.
    load: AtomicUsize,
    /// Call frames are blocked on this queue, and other senders must not overtake them.
    has_calls_waiting: AtomicBool,
    /// Whether the queue rejects messages because a session on demand is closing by agreement.
    /// Read while the state is locked.
    is_sealed: AtomicBool,
    state: Mutex<State>,
    /// Wakes the writer.
    ready: Notify,
    /// Wakes the task that notifies the event loop when a share fills or drains.
    shares_changed: Notify,
    limit: usize,
    /// Wakes the tasks that wait for capacity to send signals.
    signals_written: Notify,
}

#[derive(Debug)]
#[repr(C)]
struct State {
    /// Whether the writer found the queue empty and must be woken.
    idle: bool,
    closed: bool,
    /// Whether a cast or a plain message was queued since [`Queue::take_sent_messages`].
    has_sent_messages: bool,
    /// A wrapping count of the frames with payloads, excluding signals.
    frames: u32,
    shares: LaneShares,
    app: Batch,
    control: Batch,
    gauge: QueueGauge,
    /// The senders under backpressure, by share and arrival order, each with its frame length. A
    /// share that has a waiter is always full.
    waiters: OrderedMap<(Share, u64), (usize, Waker)>,
    arrival_count: u64,
    /// How many senders are between [`Queue::begin_follower`] and [`Queue::end_follower`].
    pending_followers: usize,
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        let state = State {
            idle: false,
            closed: false,
            has_sent_messages: false,
            frames: 0,
            shares: LaneShares::new(limits.payload_bytes),
            app: Batch::default(),
            control: Batch::default(),
            gauge: QueueGauge::new(limits),
            waiters: OrderedMap::new(),
            arrival_count: 0,
            pending_followers: 0,
        };

        Self {
            load: AtomicUsize::new(0),
            has_calls_waiting: AtomicBool::new(false),
            is_sealed: AtomicBool::new(false),
            state: Mutex::new(state),
            ready: Notify::new(),
            shares_changed: Notify::new(),
            limit: limits.payload_bytes,
            signals_written: Notify::new(),
        }
    }

    /// The bytes of application frames that are not written yet.
    pub(crate) fn load(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    /// Whether a sender should wait for a [`CapacityWait`]. A closed queue is never full, because it
    /// completes every wait immediately.
    pub(crate) fn is_full(&self, share: Share) -> bool {
        let state = self.state.lock();
        !state.closed && state.shares.is_full(share)
    }

    /// See [`LaneShares::idle_since`].
    pub(crate) fn idle_since(&self, now: Instant) -> Option<Instant> {
        self.state.lock().shares.idle_since(now)
    }

    #[inline]
    pub(crate) fn has_calls_waiting(&self) -> bool {
        self.has_calls_waiting.load(Ordering::Acquire)
    }

    pub(crate) fn set_calls_waiting(&self, are_waiting: bool) {
        self.has_calls_waiting.store(are_waiting, Ordering::Release);
    }

    pub(crate) fn set_sealed(&self, is_sealed: bool) {
        self.is_sealed.store(is_sealed, Ordering::Relaxed);
    }

    /// A counter that changes with each message or call frame that is queued.
    pub(crate) fn frames(&self) -> u64 {
        self.state.lock().frames.into()
    }

    /// Whether a cast or a plain message was queued since the last call.
    pub(crate) fn take_sent_messages(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_sent_messages)
    }

    /// Closes the queue, and returns whether it has accepted a message that
    /// [`Queue::take_sent_messages`] has not reported.
    pub(crate) fn close_with_sent_messages(&self) -> bool {
        self.close();
        let state = self.state.lock();
        state.has_sent_messages || state.pending_followers > 0
    }

    /// Announces a cast or a plain message that may wait behind blocked calls, outside this queue. It
    /// counts as sent only from [`Queue::end_follower`] on, because a probe could overtake it until then.
    pub(crate) fn begin_follower(&self) -> Result<(), EnqueueError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(EnqueueError::Closed);
        }
        state.pending_followers += 1;
        Ok(())
    }

    pub(crate) fn end_follower(&self) {
        let mut state = self.state.lock();
        state.pending_followers -= 1;
        state.has_sent_messages = true;
    }

    /// Queues a frame. Every outgoing frame passes through here. Returns whether a
    /// [`Queue::report`] is pending for the core.
    pub(crate) fn enqueue(&self, frame: Outgoing<'_>, admit: Admit) -> Result<bool, EnqueueError> {
        let share = frame.share();
        let mut state = self.state.lock();
        let State { closed, has_sent_messages, frames, shares, app, control, gauge, .. } =
            &mut *state;
        let was_full = shares.is_full(share);
        let app_bytes_before = app.bytes();

        match frame {
            _ if *closed => return Err(EnqueueError::Closed),
            // A sealed queue rejects messages as if it were closed, but still accepts other frames.
            _ if self.is_sealed.load(Ordering::Relaxed)
                && matches!(share, Share::Messages | Share::Library)
                && frame.has_payload() =>
            {
                return Err(EnqueueError::Closed);
            }
            _ if was_full && admit == Admit::IfRoom => return Err(EnqueueError::Full),
            Outgoing::App { header, payload, .. } => app.put_app(header, payload),
            Outgoing::Call(frame) => app.put_call(frame),
            Outgoing::Encoded { bytes, .. } => app.put_encoded(bytes),
            Outgoing::Frame(frame) if frame.has_payload() => app.put_frame(frame),
            Outgoing::Frame(frame) => {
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

        // Account for the bytes if the frame went into the application batch.
        if let added @ 1.. = app.bytes() - app_bytes_before {
            shares.on_queued(share, added);
            *frames = frames.wrapping_add(u32::from(share != Share::Signals));
            self.load.store(self.load() + added, Ordering::Relaxed);
            if share == Share::Messages && !*has_sent_messages {
                *has_sent_messages = frame.is_unreported_message();
            }
        }

        let has_filled = shares.is_full(share) != was_full;
        let has_report = shares.has_report();
        let was_writer_idle = std::mem::take(&mut state.idle);
        drop(state);

        if was_writer_idle {
            self.ready.notify_one();
        }
        if has_filled {
            self.shares_changed.notify_one();
        }
        Ok(has_report)
    }

    /// Waits for capacity for a frame of this length, in FIFO order among the share's senders.
    pub(crate) const fn wait_for_capacity(&self, share: Share, bytes: usize) -> CapacityWait<'_> {
        CapacityWait { queue: self, share, bytes, position: None }
    }

    /// Applies `change` to the shares, then grants any free capacity to waiters in FIFO order.
    pub(crate) fn update(&self, change: impl FnOnce(&mut LaneShares)) {
        self.update_locked(self.state.lock(), change);
    }

    fn update_locked(
        &self,
        mut state: MutexGuard<'_, State>,
        change: impl FnOnce(&mut LaneShares),
    ) {
        let State { shares, waiters, .. } = &mut *state;
        let had_full_calls = shares.is_full(Share::Calls);
        change(shares);
        // Calls check this queue directly instead of the core, so they may be blocked on a share
        // that was never reported as full. They still need a wake-up when it drains.
        let has_changed = shares.has_report() || had_full_calls != shares.is_full(Share::Calls);

        let mut woken = Vec::new();
        // Waiters are sorted by share, then by arrival. Wake those of each share in FIFO order
        // until it is full, and then skip to the next share.
        let mut next = waiters.keys().next().copied();
        while let Some(position @ (share, _)) = next {
            let mut after = (share, u64::MAX);
            if !shares.is_full(share)
                && let Some((bytes, waker)) = waiters.remove(&position)
            {
                shares.reserve(share, bytes);
                woken.push(waker);
                after = position;
            }
            next = waiters.range(after..).next().map(|(position, _)| *position);
        }

        let has_changed = has_changed || shares.has_report();
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        if has_changed {
            self.shares_changed.notify_one();
        }
    }

    /// Waits until a share has become full or has regained capacity.
    pub(crate) async fn shares_changed(&self) {
        self.shares_changed.notified().await;
    }

    /// See [`LaneShares::report`]. Only the event loop takes reports, so they keep their order.
    pub(crate) fn report(&self) -> Option<Room> {
        self.state.lock().shares.report()
    }

    /// Moves all queued frames to the writer's batches, which must be empty. Returns `false` if
    /// there are none.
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

    /// Frees the spare capacity of the batches that senders fill.
    pub(crate) fn shrink(&self) {
        let mut state = self.state.lock();
        state.control.shrink();
        state.app.shrink();
    }

    /// Waits until there is capacity for process signals, or until the connection closes.
    pub(crate) async fn wait_for_signal_capacity(&self) {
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

    /// How many bytes the writer writes before it releases their capacity to senders.
    pub(crate) const fn release_threshold(&self) -> usize {
        self.limit / 4
    }

    /// Records that `bytes` of application frames are written.
    pub(crate) fn written(&self, bytes: usize) {
        self.update(|shares| {
            self.load.store(self.load() - bytes, Ordering::Relaxed);
            shares.on_written(bytes);
        });
    }

    /// Rejects further frames and wakes all waiting senders. Queued frames can still be written.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        waiters.into_values().for_each(|(_, waker)| waker.wake());
        self.signals_written.notify_waiters();
    }
}

/// A future that waits in FIFO order for capacity in a share. When it completes, the capacity is
/// reserved or the connection is closed. Dropping it cancels the wait or releases the capacity.
#[derive(Debug)]
pub(crate) struct CapacityWait<'a> {
    queue: &'a Queue,
    share: Share,
    bytes: usize,
    position: Option<u64>,
}

impl Future for CapacityWait<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { queue, share, bytes, position } = &mut *self;
        let mut state = queue.state.lock();
        if let Some(position) = *position {
            // Already queued. A missing entry means that this waiter has been woken.
            let Some((_, waker)) = state.waiters.get_mut(&(*share, position)) else {
                return Poll::Ready(());
            };
            waker.clone_from(cx.waker());
            return Poll::Pending;
        }
        state.arrival_count += 1;
        let position = *position.insert(state.arrival_count);
        if state.shares.is_full(*share) && !state.closed {
            state.waiters.insert((*share, position), (*bytes, cx.waker().clone()));
            return Poll::Pending;
        }
        queue.update_locked(state, |shares| shares.reserve(*share, *bytes));
        Poll::Ready(())
    }
}

impl Drop for CapacityWait<'_> {
    fn drop(&mut self) {
        let Some(position) = self.position else { return };
        let mut state = self.queue.state.lock();
        if state.waiters.remove(&(self.share, position)).is_none() {
            self.queue.update_locked(state, |shares| shares.release(self.share, self.bytes));
        }
    }
}

impl Connection {
    /// Like [`Queue::enqueue`], but compresses the frame if that was negotiated and saves bytes.
    #[inline]
    pub(crate) fn compress_and_enqueue(
        &self,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        let agreed = self.lane.get().is_some_and(|(_, params)| params.compressed);
        match agreed {
            true => self.enqueue_compressed(outgoing, admit),
            false => self.queue.enqueue(outgoing, admit),
        }
    }

    fn enqueue_compressed(
        &self,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        let Some(encoded) = compressed(&outgoing) else {
            return self.queue.enqueue(outgoing, admit);
        };
        let share = outgoing.share();
        let is_unreported_message = outgoing.is_unreported_message();
        self.queue
            .enqueue(Outgoing::Encoded { bytes: &encoded, share, is_unreported_message }, admit)
    }
}

/// Compresses a frame with a payload. `None` when that does not make it shorter.
fn compressed(outgoing: &Outgoing<'_>) -> Option<Bytes> {
    let bytes = match outgoing {
        Outgoing::App { header, payload, .. } => {
            FRAME_PREFIX + header.encoded_len() + payload.len()
        }
        Outgoing::Frame(frame) => frame.payload_frame_len(),
        Outgoing::Call(frame) => frame.payload_frame_len(),
        Outgoing::Encoded { .. } => 0,
    };
    if bytes < COMPRESS_FROM {
        return None;
    }

    // Except for `Outgoing::App`, `bytes` excludes the length prefix.
    let mut encoded = Vec::with_capacity(FRAME_PREFIX + bytes);
    let mut out = Vec::new();
    match outgoing {
        Outgoing::App { header, payload, .. } => {
            internals::wire::encode_app(header, payload.len(), &mut encoded);
            payload.parts().iter().for_each(|part| encoded.extend_from_slice(part));
        }
        Outgoing::Call(frame) => {
            let rest = frame.encode_start(&mut encoded);
            encoded.extend_from_slice(rest);
        }
        Outgoing::Frame(frame) => wire::encode(frame, &mut encoded),
        Outgoing::Encoded { .. } => {}
    }

    let shorter = wire::compress_frame(&encoded, &mut out);
    // `out` was allocated for the worst case.
    shorter.then(|| into_payload(out))
}

#[cfg(test)]
mod tests {
    use super::super::batch::MAX_SLICES;
    use super::super::{LaneParams, PeerLane};
    use super::*;
    use crate::config::driver::DriverConfig;
    use bytes::BytesMut;
    use partisan_proto::types::{ConnectionId, Incarnation, MonitorId, ProcessId, Serial};
    use partisan_proto::wire::{ControlMessage, Decoded, Destination, ProcessMessage};
    use partisan_proto::{ChannelId, NodeId};
    use std::future::Future;
    use std::io::IoSlice;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    const LIMITS: QueueLimits =
        QueueLimits { payload_bytes: 1024, control_frames: 16, signal_bytes: 100 };

    fn enqueue(queue: &Queue, payload: &Bytes) -> Result<bool, EnqueueError> {
        let header = &AppHeader::default();
        let payload = Payload::Shared(payload);
        queue.enqueue(Outgoing::App { header, payload, may_relay: false }, Admit::IfRoom)
    }

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_record_is_classified_as_the_core_classifies_its_bytes() {
        // The head of a record, and the mark of an event.
        let record = [&[0x70][..], &[0; 30], b"\xffte\x01\x9d\xc4\xe7\xb1"].concat();
        let (node, birth) = (NodeId::from_u64(1), Incarnation(1));
        let forwarder = ProcessId { node, birth, serial: Serial(1) };
        let header = &AppHeader { destination: Destination::of(&forwarder.into()) };
        let classify = |payload| {
            let outgoing = Outgoing::App { header, payload, may_relay: false };
            (outgoing.share(), outgoing.is_unreported_message())
        };
        assert_eq!(classify(Payload::Record(&record)), classify(Payload::Borrowed(&record)));
    }

    #[test]
    fn a_full_queue_rejects_frames_until_some_are_written() {
        let queue = Queue::new(LIMITS);
        // With 6 bytes of framing each, four messages fill the 1,024 bytes of the queue.
        let message = Bytes::from(vec![0; 250]);
        for _ in 0..4 {
            enqueue(&queue, &message).unwrap();
        }
        assert_eq!(queue.load(), 1024);
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full));

        let mut control = Batch::default();
        let mut app = Batch::default();
        assert!(queue.take(&mut control, &mut app));
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full), "not written yet");

        queue.written(512);
        enqueue(&queue, &message).unwrap();
        enqueue(&queue, &message).unwrap();
        assert_eq!(enqueue(&queue, &message), Err(EnqueueError::Full));
    }

    #[test]
    fn a_full_share_is_not_reported_after_the_queue_has_drained() {
        let queue = Queue::new(LIMITS);
        // With its 6 bytes of framing, the message fills the queue.
        let message = Bytes::from(vec![0; 1018]);
        assert_eq!(enqueue(&queue, &message), Ok(true));
        queue.written(1024);
        assert_eq!(queue.report(), None);

        assert_eq!(enqueue(&queue, &message), Ok(true));
        assert!(queue.report().unwrap().is_full(Share::Messages));
    }

    #[test]
    fn a_frame_longer_than_the_queue_is_queued_alone() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 5000])).unwrap();
        assert_eq!(enqueue(&queue, &Bytes::from_static(b"x")), Err(EnqueueError::Full));
    }

    #[test]
    fn blocked_senders_get_capacity_in_fifo_order_and_can_cancel() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();

        // The first and the third sender together need all 1,024 bytes of the queue.
        let sizes = [900, 500, 124, 10];
        let mut waits =
            sizes.map(|bytes| Box::pin(queue.wait_for_capacity(Share::Messages, bytes)));
        assert!(waits.iter_mut().all(|wait| poll(wait.as_mut()).is_pending()));

        let [mut first, canceled, mut third, mut last] = waits;
        drop(canceled);
        queue.written(1024);
        assert!(poll(third.as_mut()).is_ready() && poll(first.as_mut()).is_ready());
        assert!(poll(last.as_mut()).is_pending());
        assert_eq!(enqueue(&queue, &Bytes::new()), Err(EnqueueError::Full));

        drop(first);
        assert!(poll(last.as_mut()).is_ready(), "a canceled sender releases its capacity");
    }

    #[test]
    fn closing_fails_waiting_and_later_senders() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();
        let mut waiting = pin!(queue.wait_for_capacity(Share::Messages, 10));
        assert!(poll(waiting.as_mut()).is_pending() && queue.is_full(Share::Messages));

        queue.close();
        assert!(poll(waiting.as_mut()).is_ready());
        assert!(!queue.is_full(Share::Messages), "a sender would try again without waiting");
        assert_eq!(enqueue(&queue, &Bytes::new()), Err(EnqueueError::Closed));

        let mut control = Batch::default();
        let mut app = Batch::default();
        assert!(queue.take(&mut control, &mut app), "queued frames can be flushed");
    }

    #[test]
    fn every_accepted_message_is_reported_by_a_take_or_by_the_close() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::new()).unwrap();
        assert_eq!([(); 2].map(|()| queue.take_sent_messages()), [true, false]);

        queue.begin_follower().unwrap();
        assert!(!queue.take_sent_messages(), "a probe could still overtake it");
        assert!(queue.close_with_sent_messages());
        assert_eq!(queue.begin_follower(), Err(EnqueueError::Closed));
        assert_eq!(enqueue(&queue, &Bytes::new()), Err(EnqueueError::Closed));
    }

    #[test]
    fn control_frames_have_their_own_queue_and_limit() {
        let queue = Queue::new(LIMITS);
        enqueue(&queue, &Bytes::from(vec![0; 1018])).unwrap();
        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        let mut encoded = Vec::new();
        wire::encode(&ping, &mut encoded);

        // The limit is in bytes: 4 KiB for each of the 16 `control_frames`.
        for _ in 0..(16_usize << 12).div_ceil(encoded.len()) {
            queue.enqueue(Outgoing::Frame(&ping), Admit::Always).unwrap();
        }
        assert_eq!(queue.enqueue(Outgoing::Frame(&ping), Admit::Always), Err(EnqueueError::Full));

        let mut control = Batch::default();
        let mut app = Batch::default();
        assert!(queue.take(&mut control, &mut app));
        assert!(!control.is_empty() && !app.is_empty());
        queue.enqueue(Outgoing::Frame(&ping), Admit::Always).unwrap();
    }

    #[test]
    fn signals_have_their_own_limit_with_backpressure_at_half_of_it() {
        let queue = Queue::new(LIMITS);
        let monitor = MonitorId { owner: Serial(1), number: 1 };
        let seen = ProcessMessage::DownSeen { monitor };
        let seen = Frame::Control(ControlMessage::Process(seen.into()));

        // Each signal takes 9 of the 100 `signal_bytes`.
        let mut count = 0;
        while queue.enqueue(Outgoing::Frame(&seen), Admit::Always).is_ok() {
            count += 1;
            assert_eq!(
                poll(pin!(queue.wait_for_signal_capacity())).is_ready(),
                2 * count * 9 < 100
            );
        }
        assert_eq!(count, 12, "of nine bytes each");
        let mut waiting = pin!(queue.wait_for_signal_capacity());
        assert!(poll(waiting.as_mut()).is_pending());

        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        queue.enqueue(Outgoing::Frame(&ping), Admit::Always).unwrap();

        assert!(queue.take(&mut Batch::default(), &mut Batch::default()));
        assert!(poll(waiting.as_mut()).is_ready());
        queue.enqueue(Outgoing::Frame(&seen), Admit::Always).unwrap();
    }

    /// Queues a message and a frame of the core with a payload of `length` bytes each. Returns how
    /// many bytes wait in the queue, and the payloads read back from them.
    fn round_trip(compressed: bool, length: usize) -> (usize, Vec<Bytes>) {
        let id = ConnectionId::accepted(1);
        let connection = Connection::new(id, &DriverConfig::default(), None);
        let lane = PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        connection.assign(lane, LaneParams { max_frame: 1 << 20, compressed });
        let payload = Bytes::from(vec![7; length]);
        let header = AppHeader::default();
        let message =
            Outgoing::App { header: &header, payload: Payload::Shared(&payload), may_relay: false };
        connection.compress_and_enqueue(message, Admit::IfRoom).unwrap();
        let frame = Frame::App { destination: header.destination, payload };
        connection.compress_and_enqueue(Outgoing::Frame(&frame), Admit::Always).unwrap();
        let load = connection.queue.load();
        let mut control = Batch::default();
        let mut app = Batch::default();
        assert!(connection.queue.take(&mut control, &mut app));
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
        // Each of the two frames has 6 bytes of framing.
        assert_eq!(round_trip(false, 10_000), (20_012, long.clone()));

        let (load, read) = round_trip(true, 10_000);
        assert!(load < 300, "{load}");
        assert!(read == long);
    }

    #[test]
    fn short_messages_are_not_compressed() {
        let (load, read) = round_trip(true, 100);
        // Each of the two frames has 6 bytes of framing.
        assert_eq!((load, read.len()), (212, 2));
    }
}
