//! The state of one connection. It converts between socket bytes and the node's frames.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use bytes::BytesMut;

use super::dial::Dial;
use super::queue::SendQueue;
use super::tls::{Encryptor, Session};
use crate::connections::QueueLimits;
use crate::interface::{Share, TlsBinding};
use crate::processes::mailbox::Patience;
use crate::types::usage::TimedUsage;
use crate::types::{CloseReason, Instant, NodeId, TlsError};
use crate::wire::{self, Decoded, FEATURE_TLS, Frame, Frames, Hello, MIN_FRAME_LIMIT, Role};

/// One connection, from the time it is dialed or accepted until its socket is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) phase: Phase,
    /// When the current dial attempt, or the graceful close, times out.
    pub(super) deadline: Option<Instant>,
    pub(super) queue: SendQueue,
    /// The driver has been sent [`Io::Write`](super::Io::Write) and has not drained the queue yet.
    pub(super) is_writing: bool,
    /// The peer to which process signals are paused because this send queue is congested.
    pub(super) signals_paused_to: Option<NodeId>,
    /// Received frames that have passed the interposers, and wait for their receiver to admit them.
    pub(super) arrived: VecDeque<Frame>,
    pub(super) admission_timeout: Patience,
    /// When the first frame in `arrived` stops waiting for capacity in its mailbox.
    pub(super) admission_deadline: Option<Instant>,
    /// When the node last got `Event::Heard` for this connection.
    pub(super) heard_at: Instant,
    /// Bytes have arrived since the last control frame, so the peer's ping may be stuck behind
    /// them.
    pub(super) is_busy: bool,
    /// Plaintext that is not decoded yet.
    input: BytesMut,
    /// An upper bound on the size of the allocation behind `input`, in bytes.
    input_size: usize,
    /// An empty `input` is released at once, so the reads of a busy lane take the place of a timer.
    input_usage: TimedUsage,
    /// Complete frames that were split off `input` and are not decoded yet.
    frames: Frames,
    /// The peer's last handshake frame has arrived. Until then, `MIN_FRAME_LIMIT` applies.
    has_handshake: bool,
    /// The connector's hello, if it offers TLS, until the acceptor's hello answers it.
    connector_hello: Option<Box<Hello>>,
    /// The acceptor's hello. The connector withholds it from its node until TLS is established.
    acceptor_hello: Option<Box<Hello>>,
    tls: Option<Box<Session>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The driver is dialing one of the peer's addresses.
    Dialing(Box<Dial>),
    /// Frames travel both ways.
    Open,
    /// The node has closed the connection, and the send queue is being flushed. If `lingers`, the
    /// socket then stays open until the peer closes it, because closing with unread bytes causes a
    /// TCP reset, and the peer could lose the last frames.
    Flushing { lingers: bool },
    /// The queue is flushed, and the peer has not closed its side yet.
    Lingering,
}

impl Connection {
    pub(super) fn new(now: Instant, phase: Phase, limits: QueueLimits) -> Self {
        Self {
            phase,
            deadline: None,
            queue: SendQueue::new(limits),
            is_writing: false,
            signals_paused_to: None,
            arrived: VecDeque::new(),
            admission_timeout: Patience::default(),
            admission_deadline: None,
            heard_at: now,
            is_busy: false,
            input: BytesMut::new(),
            input_size: 0,
            input_usage: TimedUsage::default(),
            frames: Frames::default(),
            has_handshake: false,
            connector_hello: None,
            acceptor_hello: None,
            tls: None,
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Buffers received bytes. Returns the channel binding if they complete the TLS handshake.
    pub(super) fn on_read(
        &mut self,
        now: Instant,
        bytes: &[u8],
    ) -> Result<Option<TlsBinding>, TlsError> {
        self.is_busy = true;
        self.input_usage.record(self.input.len() + bytes.len());
        if self.input_usage.must_shrink(now) {
            self.input = BytesMut::from(&self.input[..]);
            self.input_size = 0;
        }

        let Some(tls) = &mut self.tls else {
            self.input.extend_from_slice(bytes);
            return Ok(None);
        };
        let binding = tls.decrypt(bytes, &mut self.input)?;
        // TLS is established, so release the hello that was withheld from the node.
        if binding.is_some() {
            self.arrived.extend(self.acceptor_hello.take().map(Frame::Hello));
        }
        Ok(binding)
    }

    /// Decodes the next frame, if it has arrived completely.
    pub(super) fn decode(
        &mut self,
        max_frame: u32,
        encryptor: Option<&Encryptor>,
    ) -> Result<Option<Frame>, CloseReason> {
        let limit = if self.has_handshake { max_frame } else { MIN_FRAME_LIMIT };
        self.input_size = self.input_size.max(self.input.capacity());

        let frame = loop {
            // After the handshake, split off all complete frames at once.
            if self.has_handshake && self.frames.is_empty() {
                self.frames = Frames::take_detached(&mut self.input, limit, self.input_size);
            }
            match self.frames.next().unwrap_or_else(|| wire::decode(&mut self.input, limit))? {
                Decoded::Frame(frame) => break frame,
                Decoded::Skipped => {}
                Decoded::Incomplete(_) => {
                    if self.input.is_empty() {
                        // Release the buffer. It is freed with the last message that shares it.
                        (self.input, self.input_size, self.frames) = Default::default();
                    }
                    return Ok(None);
                }
            }
        };

        self.is_busy = frame.has_payload() || !self.frames.is_empty() || !self.input.is_empty();
        match frame {
            // This hello starts TLS. Withhold it from the node until TLS is established.
            Frame::Hello(hello) if self.on_hello(&hello, Role::Connector, encryptor)? => {
                self.acceptor_hello = Some(hello);
                return Ok(None);
            }
            Frame::Control(ref message) => self.has_handshake |= message.is_handshake(),
            _ => {}
        }
        Ok(Some(frame))
    }

    /// Adds a frame to the send queue.
    pub(super) fn enqueue(
        &mut self,
        frame: &Frame,
        may_compress: bool,
        encryptor: Option<&Encryptor>,
    ) -> Result<(), CloseReason> {
        if !self.queue.enqueue(frame, may_compress) {
            return Err(CloseReason::Stalled);
        }
        if let Frame::Hello(hello) = frame {
            self.on_hello(hello, Role::Acceptor, encryptor)?;
        }
        Ok(())
    }

    /// Handles a sent or received hello. Returns whether it upgrades the connection to TLS.
    ///
    /// Only the acceptor's hello starts TLS, so `role` is `Acceptor` if this node sends the hello,
    /// and `Connector` if it receives it.
    fn on_hello(
        &mut self,
        hello: &Hello,
        role: Role,
        encryptor: Option<&Encryptor>,
    ) -> Result<bool, CloseReason> {
        // Only a plaintext connection in its handshake can upgrade, and only if this node has TLS.
        let Some(encryptor) = encryptor else { return Ok(false) };
        if self.has_handshake || self.tls.is_some() {
            return Ok(false);
        }

        if !hello.begins_tls() {
            // Store a connector's TLS offer, because the upgrade needs both hellos.
            self.connector_hello =
                (hello.features & FEATURE_TLS != 0).then(|| hello.clone().into());
            return Ok(false);
        }

        // Reject plaintext that follows the hello, because it would be mistaken for TLS data.
        let connector_hello = match self.connector_hello.take() {
            Some(offer) if self.input.is_empty() => offer,
            _ => return Err(CloseReason::Tls(TlsError::Corrupt)),
        };
        let (ours, theirs) = match role {
            Role::Connector => (&*connector_hello, hello),
            Role::Acceptor => (hello, &*connector_hello),
        };
        self.tls = Some(encryptor.begin(ours, theirs, &mut self.queue).map_err(CloseReason::Tls)?);
        Ok(true)
    }

    /// Whether there may be bytes to write. Unlike [`Connection::front`], this starts no batch.
    pub(super) fn has_output(&self) -> bool {
        !self.queue.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.has_output())
    }

    /// Whether the send queue has capacity for monitors, links and exit signals.
    pub(super) fn has_signal_room(&self) -> bool {
        self.queue.gauge.has_signal_room() && !self.queue.shares.is_full(Share::Signals)
    }

    /// The bytes to write next. Empty if there are none.
    pub(super) fn front(&mut self) -> &[u8] {
        match &mut self.tls {
            Some(tls) => tls.front(&mut self.queue),
            None => self.queue.front(),
        }
    }

    /// Marks the first `count` bytes of [`Connection::front`] as written.
    pub(super) fn consume(&mut self, count: usize) {
        match &mut self.tls {
            Some(tls) => tls.consume(count),
            None => self.queue.consume(count),
        }
    }

    /// Discards all received data. From now on the connection only flushes its send queue.
    pub(super) fn begin_flush(&mut self, lingers: bool) {
        self.phase = Phase::Flushing { lingers };
        (self.input, self.frames, self.arrived, self.admission_deadline) = Default::default();
    }

    /// Whether the peer has sent the last frame of its handshake.
    pub(super) const fn has_handshake(&self) -> bool {
        self.has_handshake
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;
    use crate::wire::Destination;

    #[test]
    fn a_lane_whose_reads_never_end_with_a_frame_frees_the_buffer_of_a_long_one() {
        let mut connection = Connection::new(Instant::ZERO, Phase::Open, QueueLimits::default());
        connection.has_handshake = true;
        // The length of each frame begins with a zero, which the previous read has brought.
        connection.on_read(Instant::ZERO, &[0]).unwrap();

        for second in 0..=60 {
            let payload = vec![7; if second == 0 { 1 << 20 } else { 100 }].into();
            let frame = Frame::App { destination: Destination::Inbox, payload };
            let mut bytes = Vec::new();
            wire::encode(&frame, &mut bytes);
            bytes.rotate_left(1);

            connection.on_read(Instant::from_secs(second), &bytes).unwrap();
            assert_eq!(connection.decode(2 << 20, None), Ok(Some(frame)));
            assert_eq!(connection.decode(2 << 20, None), Ok(None));
            assert_eq!(connection.input.try_reclaim(1 << 19), second < 60);
        }
    }
}
