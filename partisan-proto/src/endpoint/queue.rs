//! The send queue of one connection.

use alloc::vec::Vec;
use core::mem;

use crate::connections::{LaneShares, QueueGauge, QueueLimits, RecordFrame};
use crate::interface::Share;
use crate::types::Instant;
use crate::types::usage::TimedUsage;
use crate::wire::{self, AppHeader, Frame};

/// The capacity, in bytes, that each buffer retains when the queue is empty.
const RETAINED_CAPACITY: usize = 16 << 10;

/// Encoded frames that are waiting to be written. Control frames overtake payload frames, except
/// for those in the batch that is being written.
#[derive(Debug)]
pub(super) struct SendQueue {
    pub(super) gauge: QueueGauge,
    pub(super) shares: LaneShares,
    control: Vec<u8>,
    payloads: Vec<u8>,
    records: RecordFrame,
    /// The batch being written: the former contents of either `control` or `payloads`.
    batch: Vec<u8>,
    batch_has_payloads: bool,
    /// How many bytes of `batch` are written.
    written: usize,
    usage: TimedUsage,
}

impl SendQueue {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self {
            gauge: QueueGauge::new(limits),
            shares: LaneShares::new(limits.payload_bytes),
            control: Vec::new(),
            payloads: Vec::new(),
            records: RecordFrame::default(),
            batch: Vec::new(),
            batch_has_payloads: false,
            written: 0,
            usage: TimedUsage::default(),
        }
    }

    /// How many bytes are not written yet.
    pub(super) const fn len(&self) -> usize {
        self.control.len() + self.payloads.len() + self.batch.len() - self.written
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.control.is_empty() && self.payloads.is_empty() && self.written == self.batch.len()
    }

    /// Adds a frame. Returns `false` if the connection is stalled.
    pub(super) fn enqueue(&mut self, frame: &Frame, may_compress: bool) -> bool {
        if !frame.has_payload() {
            return self.gauge.admit_control(frame, || {
                let before = self.control.len();
                wire::encode(frame, &mut self.control);
                self.control.len() - before
            });
        }

        let start = self.payloads.len();
        wire::encode(frame, &mut self.payloads);
        let mut compressed = Vec::new();
        if may_compress && wire::compress_frame(&self.payloads[start..], &mut compressed) {
            self.payloads.truncate(start);
            self.payloads.extend_from_slice(&compressed);
        }

        self.shares.on_queued(Share::of(frame), self.payloads.len() - start);
        true
    }

    /// Adds a topic publication, without compression.
    pub(super) fn enqueue_record(&mut self, header: &AppHeader, record: &[u8]) {
        let start = self.payloads.len();
        self.records.put(header, record, &mut self.payloads);
        self.shares.on_queued(Share::Messages, self.payloads.len() - start);
    }

    /// The bytes to write next, or an empty slice if there are none.
    pub(super) fn front(&mut self) -> &[u8] {
        if self.written == self.batch.len() {
            // The batch is fully written, so start the next one. Control frames go first.
            self.batch.clear();
            (self.written, self.records) = Default::default();
            self.batch_has_payloads = self.control.is_empty();
            let next = if self.batch_has_payloads { &mut self.payloads } else { &mut self.control };
            mem::swap(&mut self.batch, next);
            self.gauge.on_control_taken();
            if self.batch.is_empty() {
                self.shrink();
            }
        }
        &self.batch[self.written..]
    }

    /// Marks the first `count` bytes of [`SendQueue::front`] as written.
    pub(super) fn consume(&mut self, count: usize) {
        let count = count.min(self.batch.len() - self.written);
        self.written += count;
        if self.batch_has_payloads {
            self.shares.on_written(count);
        }
    }

    /// Shrinks the buffers of a queue that never runs empty, when that is due. Its writes take the
    /// place of a timer.
    pub(super) fn check_usage(&mut self, now: Instant) {
        self.usage.record(self.batch.len());
        if self.usage.must_shrink(now) {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        for buffer in [&mut self.batch, &mut self.control, &mut self.payloads] {
            buffer.shrink_to(RETAINED_CAPACITY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{ControlMessage, Decoded, Destination};
    use bytes::BytesMut;

    #[test]
    fn a_queue_that_never_runs_empty_frees_the_buffer_of_a_long_frame() {
        let message = |bytes| Frame::App {
            destination: Destination::Inbox,
            payload: alloc::vec![7; bytes].into(),
        };
        let mut queue = SendQueue::new(QueueLimits::default());
        queue.enqueue(&message(1 << 20), false);

        for second in 0..=60 {
            assert!(queue.batch.capacity() + queue.payloads.capacity() > 1 << 20);
            let count = queue.front().len();
            queue.enqueue(&message(100), false);
            queue.consume(count);
            queue.check_usage(Instant::from_secs(second));
        }
        assert!(queue.batch.capacity().max(queue.payloads.capacity()) <= RETAINED_CAPACITY);
        assert_eq!(queue.front().len(), 106);
    }

    #[test]
    fn control_frames_overtake_messages_outside_the_current_batch() {
        let message = |text: &'static str| Frame::App {
            destination: Destination::Inbox,
            payload: text.into(),
        };
        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        let mut queue = SendQueue::new(QueueLimits::default());

        // The socket takes three bytes of the first message before the other frames are queued.
        queue.enqueue(&message("begun"), false);
        let mut wire = BytesMut::from(&queue.front()[..3]);
        queue.consume(3);
        queue.enqueue(&message("waits"), false);
        queue.enqueue(&ping, false);

        while let Some(&byte) = queue.front().first() {
            wire.extend_from_slice(&[byte]);
            queue.consume(1);
        }

        for frame in [message("begun"), ping, message("waits")] {
            assert_eq!(wire::decode(&mut wire, 1 << 10), Ok(Decoded::Frame(frame)));
        }
        assert_eq!((queue.shares.idle_since(Instant::ZERO), wire.len()), (None, 0));
    }
}
