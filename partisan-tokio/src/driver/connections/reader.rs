//! Reads one connection. Plain messages go to their mailboxes and calls to their table; all other
//! frames go to the event loop. The core's [`ReceiveOrder`] decides which, and keeps the order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use partisan_proto::CloseReason;
use partisan_proto::connections::HEARD_EVERY;
use partisan_proto::messaging::fast_path::{ReceiveOrder, ReceivePath};
use partisan_proto::processes::mailbox::{Arrival, Patience};
use partisan_proto::types::{DecodeError, TlsError};
use partisan_proto::wire::{
    self, ControlMessage, Decoded, Frame, Frames, Hello, MIN_FRAME_LIMIT, ReliableRun,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Duration, Instant, Sleep, sleep_until};

use super::pipelining::Pipeline;
use super::read_buffer::{ReadBuffer, SPARES};
use super::runs::{hand_over_broadcasts, hand_over_run, take_broadcasts, take_run};
use super::scattered::{ends_scattered, sort_by_forwarder};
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
    /// What has arrived since this connection last waited for more.
    burst: Burst,
    /// Complete frames that are not decoded yet.
    frames: Frames,
    /// Messages that are not delivered yet.
    arrived: VecDeque<Arrived>,
    /// The reads whose messages wait for those of the next one: see [`scattered`](super::scattered).
    reads_ahead: usize,
    order: ReceiveOrder,
    /// Messages that the core does not see have arrived since it was last told that the peer is
    /// alive.
    unseen: bool,
    /// When the core was last told that the peer is alive.
    reported: Instant,
    /// The last frame of the handshake has arrived. Before that, long frames are not allowed.
    shaken: bool,
    /// The hello of the peer, if the connection may turn to TLS.
    greeting: Option<Box<Hello>>,
    /// Takes the renewed certificates of the peer, if this node has a certificate.
    pub(super) renewals: Option<watch::Sender<Renewal>>,
    patience: Patience,
    /// The origin of the time of `patience`.
    started: Instant,
    /// Ends the wait for a full mailbox. A receiver at work makes room very often, so one timer serves
    /// all waits: moving its deadline is cheaper than a new one.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Messages that arrived one after the other without a wait.
#[derive(Clone, Copy, Debug, Default)]
struct Burst {
    messages: usize,
    bytes: usize,
    pipeline: Pipeline,
}

impl Burst {
    /// Whether the receivers should run before more is read. A single message is no reason: a receiver
    /// that answers it would have to wait for the connection.
    const fn is_long(self) -> bool {
        self.messages > 1 && self.bytes >= LONG_BURST
    }
}

impl Reader {
    pub(crate) fn new(is_aligned: bool) -> Self {
        Self {
            buffer: ReadBuffer::new(is_aligned),
            burst: Burst::default(),
            frames: Frames::default(),
            arrived: VecDeque::new(),
            reads_ahead: 0,
            order: ReceiveOrder::default(),
            unseen: false,
            reported: Instant::now(),
            shaken: false,
            greeting: None,
            renewals: None,
            patience: Patience::default(),
            started: Instant::now(),
            timer: None,
        }
    }

    /// Reads until the connection ends, and returns the reason. `Ok` when the acceptor's hello has
    /// arrived, after which the connection turns to TLS. The core has not seen that hello yet.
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
            if established && (self.unseen || !self.buffer.bytes.is_empty()) {
                self.report_heard(connection, driver);
            }
            if self.burst.is_long() && self.arrived.is_empty() {
                // The receivers get their messages while these are in the cache, and before there are more.
                self.burst = Burst::default();
                tokio::task::yield_now().await;
            }
            self.buffer.make_room(missing, driver.limits.read_chunk, established);
            let within_frame = !self.buffer.bytes.is_empty();
            let read = match self.read_ahead(connection, from, driver).await? {
                Poll::Ready(read) => read,
                Poll::Pending => self.read(from).await,
            };
            match read {
                Ok(0) => return Err(CloseReason::ClosedByPeer),
                Ok(count) => {
                    connection.received.add(count, 0);
                    self.buffer.on_read(count, within_frame);
                    driver.operations.after_step().await;
                }
                Err(error) => return Err(close_reason(&error)),
            }
        }
    }

    /// Reads what has arrived behind messages that are not delivered yet. If nothing has, it delivers them.
    async fn read_ahead(
        &mut self,
        connection: &Connection,
        from: &mut (impl AsyncRead + Unpin),
        driver: &Driver,
    ) -> Result<Poll<io::Result<usize>>, CloseReason> {
        if self.arrived.is_empty() {
            return Ok(Poll::Pending);
        }
        let bytes = &mut self.buffer.bytes;
        let read = poll_fn(|task| Poll::Ready(pin!(from.read_buf(bytes)).poll(task))).await;
        if !matches!(read, Poll::Ready(Ok(1..))) {
            self.deliver(connection, driver).await?;
        }
        Ok(read)
    }

    /// Reads once. A wait ends the burst, since the receivers can run meanwhile.
    async fn read(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        let mut reading = pin!(from.read_buf(&mut self.buffer.bytes));
        poll_fn(|context| {
            let polled = reading.as_mut().poll(context);
            if polled.is_pending() {
                self.burst = Burst::default();
            }
            polled
        })
        .await
    }

    /// The peer's hello, when the connection turns to TLS. Nothing may have followed it.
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

    /// Tells the core from time to time that bytes arrive which it does not see itself.
    fn report_heard(&mut self, connection: &Connection, driver: &Driver) {
        if self.reported.elapsed() >= HEARD_EVERY {
            // If the event loop is busy, a later read tells it.
            if driver.events.try_send(LoopEvent::Heard(connection.id)).is_ok() {
                (self.reported, self.unseen) = (Instant::now(), false);
            }
        }
    }

    /// Reads and discards everything until the peer closes its side.
    pub(crate) async fn discard(&mut self, from: &mut (impl AsyncRead + Unpin)) {
        self.arrived.clear();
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
        let mut frames = 0;
        let missing = loop {
            if self.frames.is_empty() && self.shaken {
                let limit = driver.config.connections.max_frame;
                let size = self.buffer.size;
                self.frames = Frames::take_detached(&mut self.buffer.bytes, limit, size);
            }
            if !driver.interception.is_active() {
                if let Some(run) = take_run(&mut self.frames) {
                    frames += run.count;
                    self.hand_over_run(connection, run, driver).await?;
                    continue;
                }
                if let Some(run) = take_broadcasts(&mut self.frames) {
                    frames += run.count;
                    hand_over_broadcasts(connection, run, driver).await?;
                    continue;
                }
            }
            match self.next_frame(driver.config.connections.max_frame) {
                Ok(Decoded::Frame(Frame::Hello(hello))) if driver.tls.is_some() && !self.shaken => {
                    let waits = connection.id.is_dialled() && hello.begins_tls();
                    connection.received.add(0, 1);
                    self.greeting = Some(hello.clone());
                    if waits {
                        return Ok(0);
                    }
                    self.pass_to_loop(connection, Frame::Hello(hello), driver).await?;
                }
                // The most frequent frame needs neither a decision nor a wait.
                Ok(Decoded::Frame(Frame::App { destination, payload }))
                    if self.order.is_clear() && !driver.interception.is_active() =>
                {
                    frames += 1;
                    self.keep(Arrived { destination, payload });
                }
                Ok(Decoded::Frame(Frame::Control(ControlMessage::Certificate(renewal))))
                    if self.renewals.is_some() =>
                {
                    frames += 1;
                    self.renewals.as_ref().inspect(|to| to.send_replace(Some(renewal)));
                }
                Ok(Decoded::Frame(frame)) => {
                    frames += 1;
                    match driver.interception.is_active() {
                        false => self.route(connection, frame, driver).await?,
                        true => self.intercept(connection, frame, driver).await?,
                    }
                }
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(missing)) => break Ok(missing),
                // Messages before the malformed frame are delivered first.
                Err(error) => break Err(CloseReason::Malformed(error)),
            }
        };
        connection.received.add(0, frames);
        let has_more = missing.is_ok() && self.buffer.filled && self.reads_ahead < SPARES;
        match has_more && ends_scattered(&self.arrived) {
            true => self.reads_ahead += 1,
            false => self.deliver(connection, driver).await?,
        }
        missing
    }

    /// Passes acknowledged messages to the core. They must not overtake plain messages, nor the other
    /// way round.
    async fn hand_over_run(
        &mut self,
        connection: &Arc<Connection>,
        run: ReliableRun,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        self.deliver(connection, driver).await?;
        hand_over_run(connection, run, self.order.number_run(), driver).await
    }

    /// Keeps an application message until all frames of the read are decoded.
    fn keep(&mut self, message: Arrived) {
        self.burst.messages += 1;
        self.burst.bytes += message.payload.len();
        self.arrived.push_back(message);
        self.unseen = true;
    }

    /// Sends a frame on its way: by the fast path if it may take that, or else to the event loop.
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
        if is_fast && let Frame::App { destination, payload } = frame {
            self.keep(Arrived { destination, payload });
            return Ok(());
        }
        if (ReceiveOrder::is_ordered(&frame) || self.reads_ahead > 0) && !self.arrived.is_empty() {
            self.deliver(connection, driver).await?;
        }
        self.unseen |= is_fast;
        let is_request = matches!(frame, Frame::Request { .. });
        let left = if is_fast { driver.on_call_frame(connection, frame) } else { Some(frame) };
        match left {
            Some(frame) => self.pass_to_loop(connection, frame, driver).await,
            None if is_request && !self.frames.is_empty() => {
                self.burst.pipeline.on_request(|| driver.clock()).await;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Shows a frame to the interposers, and routes what they leave of it. A delayed frame has lost
    /// its place in the order, and goes to the event loop.
    async fn intercept(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        match driver.interception.incoming(connection, frame) {
            None => {}
            Some((passage, None)) => {
                for frame in passage.into_frames() {
                    self.route(connection, frame, driver).await?;
                }
            }
            Some((passage, Some(delay))) => {
                let connection = Arc::clone(connection);
                let own = Arc::clone(driver);
                driver.interception.spawn(async move {
                    if delay.passes(&connection).await {
                        for frame in passage.into_frames() {
                            // This fails when the node has stopped.
                            _ = send_to_loop(&connection, frame, 0, &own).await;
                        }
                    }
                });
            }
        }
        Ok(())
    }

    /// The next frame. All frames of one read are decoded together, except those of the handshake.
    fn next_frame(&mut self, max_frame: u32) -> Result<Decoded, DecodeError> {
        if let Some(decoded) = self.frames.next() {
            return decoded;
        }
        if !self.shaken {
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
            self.shaken = true;
            self.greeting = None;
        }
        let number = self.order.number(&frame);
        send_to_loop(connection, frame, number, driver).await
    }

    /// Delivers the messages that have arrived. Waits while a mailbox is full, which delays only
    /// this connection.
    async fn deliver(
        &mut self,
        connection: &Connection,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        if std::mem::take(&mut self.reads_ahead) > 0 {
            sort_by_forwarder(self.arrived.make_contiguous());
        }
        while !self.arrived.is_empty() {
            let deliver =
                |lane| driver.mailboxes.deliver(lane, &mut self.arrived, || driver.clock());
            match connection.while_open(deliver) {
                Ok(Ok(())) => {}
                Ok(Err(full)) => self.wait_for_room(&full).await,
                Err(_) => return Err(CloseReason::Stopped),
            }
        }
        Ok(())
    }

    /// Waits for room in a full mailbox, as long as the patience of this connection lasts.
    async fn wait_for_room(&mut self, full: &MailboxQueue) {
        let Self { patience, started, timer, .. } = self;
        let now = || partisan_proto::Instant::ZERO + started.elapsed();
        let Some(deadline) = full.update(|full, _| patience.begin(now(), full)) else {
            return;
        };
        let deadline = *started + Duration::from_nanos(deadline.as_nanos());
        let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().reset(deadline);
        tokio::select! {
            biased;
            () = full.room() => {}
            () = timer => full.update(|full, _| patience.expire(now(), full)),
        }
    }
}

/// Gives a frame to the event loop, once its receiver admits it and the loop has room for its payload.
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
    let room = match frame.has_payload() {
        true => Some(driver.room_in_loop(frame.payload_frame_len()).await?),
        false => None,
    };
    let event = LoopEvent::Frame { connection: Arc::clone(connection), frame, number, room };
    driver.events.send(event).await.map_err(|_| CloseReason::Stopped)
}
