//! Reads one connection.
//!
//! Plain messages and calls take the fast path, directly to their mailbox or call table. All other
//! frames go to the event loop. The core's [`ReceiveOrder`] chooses the path for each frame, so
//! that the two paths never reorder messages. When a mailbox or the event loop is full, the reader
//! waits, which applies backpressure to the peer through TCP.
//!
//! A read that fills the buffer suggests a backlog. If it has publications for many topics, the reader
//! reads ahead, so that the core's [`PublicationMerger`] can merge those of each topic. Any other read
//! is delivered at once and in the order of arrival, so a connection that keeps up adds no latency.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::{io, mem};

use bytes::Bytes;
use partisan_proto::driver::mailbox::{Arrival, Patience};
use partisan_proto::driver::queues::HEARD_EVERY;
use partisan_proto::internals::driver::PublicationMerger;
use partisan_proto::internals::driver::fast_path::{ReceiveOrder, ReceivePath, may_be_held};
use partisan_proto::internals::wire::{CallFrame, ReliableRun};
use partisan_proto::types::{CloseReason, DecodeError, TlsError};
use partisan_proto::wire::{
    self, BroadcastMessage, ControlMessage, Decoded, Destination, Frame, Frames, Hello,
    MIN_FRAME_LIMIT,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Duration, Instant, Sleep, sleep_until};

use super::pipelining::Pipeline;
use super::read_buffer::{MAX_SPARES, ReadBuffer};
use super::runs::{forward_batch, forward_broadcasts, forward_run, take_broadcasts, take_run};
use super::usage_timer::UsageTimer;
use super::{Connection, Driver};
use crate::driver::event_loop::LoopEvent;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::messaging::mailboxes::Arrived;
use crate::io::tls::{Renewal, close_reason};
use crate::types::watch;

/// The reader yields after this many bytes of messages, so that receivers can run.
const LONG_BURST: usize = 64 << 10;

/// The state of reading one connection.
#[derive(Debug)]
pub(crate) struct Reader {
    buffer: ReadBuffer,
    usage: UsageTimer,
    /// What has arrived since the reader last had to wait for the socket.
    burst: Burst,
    /// Complete frames that are not decoded yet.
    frames: Frames,
    /// Messages that are not delivered yet.
    arrived: VecDeque<Arrived>,
    /// Publications that are not delivered yet. They have arrived after all of `arrived`.
    publications: PublicationMerger,
    /// How many reads' publications are held back for merging.
    reads_ahead: usize,
    order: ReceiveOrder,
    /// Whether fast-path messages have arrived since the last liveness report to the core.
    has_unreported_traffic: bool,
    /// When the reader last reported to the core that the peer is alive.
    reported: Instant,
    /// Whether the last handshake frame has arrived. Until then, long frames are rejected.
    is_handshake_done: bool,
    /// The peer's hello, if the connection may be upgraded to TLS.
    greeting: Option<Box<Hello>>,
    /// Forwards the peer's renewed certificates to their watcher, if this node has a certificate.
    pub(super) renewals: Option<watch::Sender<Renewal>>,
    /// Limits how long a full mailbox may block this connection.
    patience: Patience,
    /// The zero point of the clock that `patience` uses.
    started: Instant,
    /// The timeout of the wait for a full mailbox. All waits share one timer, because they are very
    /// frequent with a busy receiver, and resetting a timer is cheaper than creating one.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Messages that arrived one after the other without a wait.
#[derive(Clone, Copy, Debug, Default)]
struct Burst {
    messages: usize,
    bytes: usize,
    pipeline: Pipeline,
}

/// What remains to be done for the frame of a call.
enum AfterCall {
    Nothing,
    /// More frames follow this request, so yield now and then to let the servers reply.
    Pipeline,
    /// Only the event loop can handle the frame.
    PassToLoop(Box<Frame>),
}

impl Burst {
    /// Whether to yield to the receivers before reading more. A single message never qualifies,
    /// because the receiver's reply would then have to wait for this task to run again.
    const fn is_long(self) -> bool {
        self.messages > 1 && self.bytes >= LONG_BURST
    }
}

impl Reader {
    pub(crate) fn new(is_aligned: bool) -> Self {
        Self {
            buffer: ReadBuffer::new(is_aligned),
            usage: UsageTimer::default(),
            burst: Burst::default(),
            frames: Frames::default(),
            arrived: VecDeque::new(),
            publications: PublicationMerger::default(),
            reads_ahead: 0,
            order: ReceiveOrder::default(),
            has_unreported_traffic: false,
            reported: Instant::now(),
            is_handshake_done: false,
            greeting: None,
            renewals: None,
            patience: Patience::default(),
            started: Instant::now(),
            timer: None,
        }
    }

    /// Reads until the connection closes, and returns the reason. Returns `Ok` when the acceptor's
    /// hello has arrived and the TLS upgrade must follow. The core has not seen that hello yet.
    pub(crate) async fn run(
        &mut self,
        connection: &Arc<Connection>,
        from: &mut (impl AsyncRead + Unpin),
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        loop {
            let missing = self.decode_all(connection, driver).await?;
            if self.greeting.as_ref().is_some_and(|hello| hello.begins_tls()) {
                return Ok(());
            }

            let established = connection.lane().is_some();
            // Tell the core that the peer is alive, since it sees no fast-path or partial frames.
            if established && (self.has_unreported_traffic || !self.buffer.bytes.is_empty()) {
                self.report_heard(connection, driver);
            }

            if self.burst.is_long() && self.publications.is_empty() {
                // Let receivers handle the messages while they are in the CPU cache.
                self.burst = Burst::default();
                tokio::task::yield_now().await;
            }

            let reserve = |buffer: &mut ReadBuffer| {
                buffer.reserve_for_read(missing, driver.limits.read_chunk, established);
            };
            reserve(&mut self.buffer);
            let within_frame = !self.buffer.bytes.is_empty();
            let read = match self.read_ahead(connection, from, driver).await? {
                Poll::Ready(read) => read,
                Poll::Pending => self.read(from, reserve).await,
            };
            match read {
                Ok(0) => return Err(CloseReason::ClosedByPeer),
                Ok(count) => {
                    connection.received.add_bytes(count);
                    self.buffer.on_read(count, within_frame);
                    self.usage.record(self.buffer.bytes.len());
                    driver.operations.after_step().await;
                }
                Err(error) => return Err(close_reason(&error)),
            }
        }
    }

    /// Tries to read more without blocking while publications are held back for merging. If no data
    /// is ready, delivers them.
    async fn read_ahead(
        &mut self,
        connection: &Connection,
        from: &mut (impl AsyncRead + Unpin),
        driver: &Driver,
    ) -> Result<Poll<io::Result<usize>>, CloseReason> {
        if self.publications.is_empty() {
            return Ok(Poll::Pending);
        }
        let bytes = &mut self.buffer.bytes;
        let read = poll_fn(|task| Poll::Ready(pin!(from.read_buf(bytes)).poll(task))).await;
        if !matches!(read, Poll::Ready(Ok(1..))) {
            self.deliver(connection, driver).await?;
        }
        Ok(read)
    }

    /// Reads once. Having to wait ends the burst, because the receivers can run in the meantime.
    /// If the buffer shrinks during the wait, `reserve` prepares it for the read again.
    async fn read(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        reserve: impl Fn(&mut ReadBuffer),
    ) -> io::Result<usize> {
        poll_fn(|context| {
            let polled = pin!(from.read_buf(&mut self.buffer.bytes)).poll(context);
            if polled.is_pending() {
                self.burst = Burst::default();
                if self.usage.must_shrink(self.buffer.bytes.len(), context) {
                    self.shrink();
                    reserve(&mut self.buffer);
                }
            }
            polled
        })
        .await
    }

    /// Frees the spare capacity. All complete frames are delivered while the reader waits for more.
    #[cold]
    fn shrink(&mut self) {
        debug_assert!(self.publications.is_empty());
        self.buffer.shrink();
        self.arrived.shrink_to_fit();
        self.publications = PublicationMerger::default();
    }

    /// Takes the peer's hello for the TLS upgrade. Fails if any plaintext has followed it.
    pub(crate) fn take_greeting(&mut self) -> Result<Box<Hello>, CloseReason> {
        let greeting = self.greeting.take().filter(|_| self.buffer.bytes.is_empty());
        greeting.ok_or(CloseReason::Tls(TlsError::Corrupt))
    }

    /// Passes the acceptor's hello to the core, now that the connection is encrypted.
    pub(crate) async fn resume(
        &mut self,
        connection: &Arc<Connection>,
        greeting: Box<Hello>,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        self.pass_to_loop(connection, Frame::Hello(greeting), driver).await
    }

    /// Periodically reports to the core that the peer is alive, for traffic that bypasses the core.
    fn report_heard(&mut self, connection: &Connection, driver: &Driver) {
        if self.reported.elapsed() >= HEARD_EVERY {
            // If the event queue is full, a later read tries again.
            if driver.events.try_send(LoopEvent::Heard(connection.id)).is_ok() {
                self.reported = Instant::now();
                self.has_unreported_traffic = false;
            }
        }
    }

    /// Reads and discards everything until the peer closes its side.
    pub(crate) async fn discard(&mut self, from: &mut (impl AsyncRead + Unpin)) {
        self.arrived.clear();
        self.publications = PublicationMerger::default();
        self.frames = Frames::default();
        loop {
            self.buffer.bytes.clear();
            self.buffer.bytes.reserve(16 << 10);
            match from.read_buf(&mut self.buffer.bytes).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    /// Handles every complete frame. Returns how many bytes the next one is missing.
    async fn decode_all(
        &mut self,
        connection: &Arc<Connection>,
        driver: &Arc<Driver>,
    ) -> Result<usize, CloseReason> {
        let limit = driver.config.connections.max_frame;
        let mut frames = 0;

        let missing = loop {
            if self.frames.is_empty() && self.is_handshake_done {
                self.frames =
                    Frames::take_detached(&mut self.buffer.bytes, limit, self.buffer.size);
            }

            // Shortcuts for the most common frames, when there is nothing that they could overtake.
            let is_intercepted = driver.interception.is_active();
            let is_direct = self.order.is_clear() && !is_intercepted && !driver.is_starting();
            if is_direct && let taken @ 1.. = self.hold_publications() {
                frames += taken;
                continue;
            }
            if !self.publications.is_empty() && !self.frames.is_empty() {
                self.deliver(connection, driver).await?;
                continue;
            }
            if is_direct
                && self.arrived.is_empty()
                && let Some(step) = self.take_call(connection, driver)
            {
                frames += 1;
                self.after_call(connection, step, driver).await?;
                continue;
            }

            // Forward runs of frames in bulk, unless interposers must see each frame.
            if !is_intercepted {
                if let Some(run) = take_run(&mut self.frames) {
                    frames += run.count;
                    self.forward_run(connection, run, driver).await?;
                    continue;
                }
                if let Some(run) = take_broadcasts(&mut self.frames) {
                    frames += run.count;
                    forward_broadcasts(connection, run, driver).await?;
                    continue;
                }
            }

            match self.next_frame(limit) {
                Ok(Decoded::Frame(Frame::App { destination, payload })) if is_direct => {
                    frames += self.buffer_run(destination, payload);
                }
                Ok(Decoded::Frame(frame)) => {
                    frames += 1;
                    if self.on_frame(connection, frame, driver).await?.is_break() {
                        break Ok(0);
                    }
                }
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(missing)) => break Ok(missing),
                // Messages before the malformed frame are delivered first.
                Err(error) => break Err(CloseReason::Malformed(error)),
            }
        };

        connection.received.add_frames(frames);
        match missing.is_ok() && self.should_read_ahead() {
            true => self.reads_ahead += 1,
            false => self.deliver(connection, driver).await?,
        }
        missing
    }

    /// Handles a frame that takes no shortcut. Breaks if the TLS upgrade must follow it at once.
    async fn on_frame(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Arc<Driver>,
    ) -> Result<ControlFlow<()>, CloseReason> {
        match frame {
            Frame::Hello(hello) if driver.tls.is_some() && !self.is_handshake_done => {
                self.greeting = Some(hello.clone());
                // A connector turns to TLS before the core sees this hello.
                if connection.id.is_dialled() && hello.begins_tls() {
                    return Ok(ControlFlow::Break(()));
                }
                self.pass_to_loop(connection, Frame::Hello(hello), driver).await?;
            }
            Frame::Control(ControlMessage::Certificate(renewal)) if self.renewals.is_some() => {
                self.on_renewal(Some(renewal));
            }
            // Batches get here only if they were compressed, or if there are interposers.
            Frame::Broadcast(batch) if batch.is_batch() => {
                self.on_batch(connection, batch, driver).await?;
            }
            frame if driver.interception.is_active() => {
                self.intercept(connection, frame, driver).await?;
            }
            frame => self.route(connection, frame, driver).await?,
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Passes the peer's renewed certificate to the task that watches its validity.
    fn on_renewal(&self, renewal: Renewal) {
        if let Some(renewals) = &self.renewals {
            renewals.send_replace(renewal);
        }
    }

    /// Whether to read more before delivering, so that more publications can be merged.
    fn should_read_ahead(&self) -> bool {
        self.buffer.filled && self.reads_ahead < MAX_SPARES && !self.publications.is_empty()
    }

    /// Passes a run of acknowledged messages to the core, in order with the plain messages before
    /// and after it.
    async fn forward_run(
        &mut self,
        connection: &Arc<Connection>,
        run: ReliableRun,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        self.deliver(connection, driver).await?;
        forward_run(connection, run, self.order.number_run(), driver).await
    }

    /// Under a backlog, holds the next publications back for merging.
    /// Returns the number of their frames.
    #[inline]
    fn hold_publications(&mut self) -> usize {
        if !self.buffer.filled && self.publications.is_empty() {
            return 0;
        }

        let (frames, bytes) = self.publications.take_from(&mut self.frames);
        self.burst.messages += frames;
        self.burst.bytes += bytes;
        self.has_unreported_traffic |= frames > 0;
        frames
    }

    /// Buffers a message that was just decoded, and those for the same receiver that follow it. Returns
    /// their number.
    fn buffer_run(&mut self, destination: Destination, mut payload: Bytes) -> usize {
        let mut count = 1;
        while let Some(next) = self.frames.next_for(&destination) {
            let payload = mem::replace(&mut payload, next);
            self.buffer_message(Arrived { destination: destination.clone(), payload });
            count += 1;
        }
        self.buffer_message(Arrived { destination, payload });
        count
    }

    /// Buffers an application message until all frames of the read are decoded.
    #[inline]
    fn buffer_message(&mut self, message: Arrived) {
        self.burst.messages += 1;
        self.burst.bytes += message.payload.len();
        self.arrived.push_back(message);
        self.has_unreported_traffic = true;
    }

    /// Routes a frame to the fast path if ordering allows that, and otherwise to the event loop.
    async fn route(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        let is_fast = loop {
            match self.order.path(&frame, || connection.progress()) {
                ReceivePath::Wait(number) => connection.until_handled(number).await,
                path => break path == ReceivePath::Fast,
            }
        };
        let is_fast = is_fast && !(driver.is_starting() && may_be_held(&frame));
        match frame {
            Frame::App { destination, payload } if is_fast => {
                self.buffer_message(Arrived { destination, payload });
                Ok(())
            }
            frame => {
                // Deliver the buffered messages first, so that this frame does not overtake them.
                if ReceiveOrder::is_ordered(&frame) {
                    self.deliver(connection, driver).await?;
                }
                if !is_fast {
                    return self.pass_to_loop(connection, frame, driver).await;
                }
                let step = self.on_call(connection, frame.into(), driver);
                self.after_call(connection, step, driver).await
            }
        }
    }

    /// Handles the next frame if it is a request or a reply.
    fn take_call(&mut self, connection: &Connection, driver: &Arc<Driver>) -> Option<AfterCall> {
        let frame = self.frames.take_call()?;
        Some(self.on_call(connection, frame, driver))
    }

    /// Handles the frame of a call on the fast path. This is not async, so that the frame is not
    /// moved into a future.
    #[inline]
    fn on_call(
        &mut self,
        connection: &Connection,
        frame: CallFrame<'_>,
        driver: &Arc<Driver>,
    ) -> AfterCall {
        self.has_unreported_traffic = true;
        let is_request = matches!(frame, CallFrame::Request(..));
        match driver.on_call_frame(connection, frame) {
            Some(frame) => AfterCall::PassToLoop(Box::new(frame)),
            None if is_request && !self.frames.is_empty() => AfterCall::Pipeline,
            None => AfterCall::Nothing,
        }
    }

    #[inline]
    async fn after_call(
        &mut self,
        connection: &Arc<Connection>,
        step: AfterCall,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        match step {
            AfterCall::Nothing => {}
            AfterCall::Pipeline => self.burst.pipeline.on_request(|| driver.clock()).await,
            AfterCall::PassToLoop(frame) => self.pass_to_loop(connection, *frame, driver).await?,
        }
        Ok(())
    }

    /// Sends a batch of broadcasts to the event loop. Interposers see each of its messages on its own.
    async fn on_batch(
        &mut self,
        connection: &Arc<Connection>,
        batch: Arc<BroadcastMessage>,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        if !driver.interception.is_active() {
            return forward_batch(connection, batch, driver).await;
        }
        // The core may discard most of them as duplicates.
        for message in batch.unbatch_detached() {
            self.intercept(connection, Frame::Broadcast(Arc::new(message)), driver).await?;
        }
        Ok(())
    }

    /// Runs the interposers on a frame, and routes the resulting frames. A delayed frame is exempt
    /// from ordering, and goes to the event loop.
    async fn intercept(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        let Some((passage, delay)) = driver.interception.incoming(connection, frame) else {
            return Ok(());
        };
        let Some(delay) = delay else {
            for frame in passage.into_frames() {
                self.route(connection, frame, driver).await?;
            }
            return Ok(());
        };

        let connection = Arc::clone(connection);
        let task_driver = Arc::clone(driver);
        driver.interception.spawn(async move {
            if delay.passes(&connection).await {
                for frame in passage.into_frames() {
                    let unordered = 0;
                    // This fails when the node has stopped.
                    _ = send_to_loop(&connection, frame, unordered, &task_driver).await;
                }
            }
        });
        Ok(())
    }

    /// The next frame. All frames of one read are decoded together, except those of the handshake.
    fn next_frame(&mut self, max_frame: u32) -> Result<Decoded, DecodeError> {
        if let Some(decoded) = self.frames.next() {
            return decoded;
        }
        if !self.is_handshake_done {
            return wire::decode(&mut self.buffer.bytes, MIN_FRAME_LIMIT);
        }
        wire::missing(&self.buffer.bytes, max_frame).map(Decoded::Incomplete)
    }

    async fn pass_to_loop(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        if matches!(&frame, Frame::Control(message) if message.is_handshake()) {
            self.is_handshake_done = true;
            self.greeting = None;
        }
        let number = self.order.number(&frame);
        send_to_loop(connection, frame, number, driver).await
    }

    /// Delivers the buffered messages. Waits while a mailbox is full, which applies backpressure to
    /// this connection only.
    async fn deliver(
        &mut self,
        connection: &Connection,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        self.reads_ahead = 0;
        while !self.arrived.is_empty() || !self.publications.is_empty() {
            let Self { arrived, publications, .. } = self;
            let deliver = |lane| {
                if !arrived.is_empty() {
                    return driver.mailboxes.deliver(lane, arrived, || driver.clock());
                }
                driver.mailboxes.deliver_merged(driver.clock(), lane, publications, arrived);
                Ok(())
            };
            match connection.while_open(deliver) {
                Ok(Ok(())) => {}
                Ok(Err(full_mailbox)) => self.wait_for_capacity(&full_mailbox).await,
                Err(_) => return Err(CloseReason::Stopped),
            }
        }
        Ok(())
    }

    /// Waits for capacity in a full mailbox, at most until the deadline that [`Patience`] sets.
    async fn wait_for_capacity(&mut self, mailbox: &MailboxQueue) {
        let Self { patience, started, timer, .. } = self;
        let now = || partisan_proto::Instant::ZERO + started.elapsed();
        let Some(deadline) = mailbox.update(|admission, _| patience.begin(now(), admission)) else {
            return;
        };

        let deadline = *started + Duration::from_nanos(deadline.as_nanos());
        let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().reset(deadline);
        tokio::select! {
                    biased;
        () = mailbox.room() => {}
        () = timer => mailbox.update(|admission, _| patience.expire(now(), admission)),
                }
    }
}

/// Sends a frame to the event loop, after waiting for capacity in its receiver and in the loop.
async fn send_to_loop(
    connection: &Arc<Connection>,
    frame: Frame,
    number: u64,
    driver: &Driver,
) -> Result<(), CloseReason> {
    // The core must see a message that breaks the protocol even if its mailbox is full.
    let lane = connection.lane().filter(|lane| !lane.is_membership());
    match lane.zip(Arrival::of(&frame, driver.me)) {
        Some((lane, Arrival::Plain(destination) | Arrival::Indirect(destination))) => {
            driver.mailboxes.admit(lane, destination).await;
        }
        Some((lane, Arrival::Broadcast(handler))) => {
            driver.subscriptions.admit(lane, handler).await
        }
        None => {}
    }

    let room = match frame.has_payload() && !connection.is_membership() {
        true => Some(driver.reserve_loop_capacity(frame.payload_frame_len()).await?),
        false => None,
    };

    let event = LoopEvent::Frame { connection: Arc::clone(connection), frame, number, room };
    driver.events.send(event).await.map_err(|_| CloseReason::Stopped)
}
