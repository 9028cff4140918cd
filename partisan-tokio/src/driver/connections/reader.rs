//! Reads one connection. Plain application messages go directly to their mailboxes, everything else
//! to the core.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;

use partisan_proto::CloseReason;
use partisan_proto::types::{DecodeError, TlsError};
use partisan_proto::wire::{
    self, ControlMessage, Decoded, Frame, Frames, Hello, MIN_FRAME_LIMIT, ReliableRun,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Duration, Instant, Sleep, sleep};

use super::read_buffer::ReadBuffer;
use super::reliable::{hand_over_run, take_run};
use super::{Connection, Driver, Gate, Lane};
use crate::driver::calls::is_of_call;
use crate::driver::event_loop::LoopEvent;
use crate::driver::messaging::interception::Arrival;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::messaging::mailboxes::Arrived;
use crate::io::tls::{Renewal, close_reason};
use crate::types::watch;

/// After this many bytes of messages in a row, their receivers run.
const LONG_BURST: usize = 64 << 10;

/// The core is told at most this often about arriving bytes that it does not see itself.
const HEARD_EVERY: Duration = Duration::from_millis(500);

/// How long a full mailbox may hold up the connection that fills it. A receiver that is at work makes
/// room sooner, and TCP alone slows the sender, which costs nothing. A receiver that makes no room
/// within this time has paused: then the sender is asked to pause, too.
const PATIENCE: Duration = Duration::from_millis(100);

/// A connection waits for a paused receiver only once in this time, however many there are.
const PATIENT_EVERY: Duration = Duration::from_secs(1);

/// At most this many messages follow a call through the core, one after the other. Otherwise a long stream
/// of messages would never get past it again.
const FOLLOWERS: usize = 64;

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
    /// How many frames were passed to the core.
    handed_over: u64,
    /// How many frames the core must have handled before messages may go past it: they must not overtake
    /// an earlier call or signal.
    barrier: u64,
    /// How many messages were passed to the core because of that, one after the other.
    followed: usize,
    /// Messages that the core does not see have arrived since it was last told that the peer is
    /// alive.
    unseen: bool,
    /// When the core was last told that the peer is alive.
    told: Instant,
    /// The last frame of the handshake has arrived. Before that, long frames are not allowed.
    shaken: bool,
    /// The hello of the peer, if the connection may turn to TLS.
    greeting: Option<Box<Hello>>,
    /// Takes the renewed certificates of the peer, if this node has a certificate.
    pub(super) renewals: Option<watch::Sender<Renewal>>,
    /// When this connection last waited in vain for a full mailbox.
    in_vain: Option<Instant>,
    /// Ends the wait for a full mailbox.
    patience: Option<Pin<Box<Sleep>>>,
}

/// Messages that arrived one after the other without a wait.
#[derive(Clone, Copy, Debug, Default)]
struct Burst {
    messages: usize,
    bytes: usize,
}

impl Burst {
    /// Whether the receivers should run before more is read. A single message is no reason: a receiver
    /// that answers it would have to wait for the connection.
    const fn is_long(self) -> bool {
        self.messages > 1 && self.bytes >= LONG_BURST
    }
}

impl Reader {
    pub(crate) fn new() -> Self {
        Self {
            buffer: ReadBuffer::default(),
            burst: Burst::default(),
            frames: Frames::default(),
            arrived: VecDeque::new(),
            handed_over: 0,
            barrier: 0,
            followed: 0,
            unseen: false,
            told: Instant::now(),
            shaken: false,
            greeting: None,
            renewals: None,
            in_vain: None,
            patience: None,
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
                self.tell_heard(connection, driver);
            }
            if self.burst.is_long() {
                // The receivers get their messages while these are in the cache, and before there are more.
                self.burst = Burst::default();
                tokio::task::yield_now().await;
            }
            self.buffer.make_room(missing, driver.config.read_chunk, established);
            let within_frame = !self.buffer.bytes.is_empty();
            match self.read(from).await {
                Ok(0) => return Err(CloseReason::ClosedByPeer),
                Ok(count) => {
                    connection.received.add(count, 0);
                    self.buffer.on_read(count, within_frame);
                }
                Err(error) => return Err(close_reason(&error)),
            }
        }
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
        self.hand_over(connection, Frame::Hello(greeting), None, driver).await
    }

    /// Tells the core from time to time that bytes arrive which it does not see itself.
    fn tell_heard(&mut self, connection: &Connection, driver: &Driver) {
        if self.told.elapsed() >= HEARD_EVERY {
            // If the event loop is busy, a later read tells it.
            if driver.events.try_send(LoopEvent::Heard(connection.id)).is_ok() {
                (self.told, self.unseen) = (Instant::now(), false);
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
                self.frames = Frames::take(&mut self.buffer.bytes, driver.max_frame);
            }
            if !driver.interception.is_active()
                && let Some(run) = take_run(&mut self.frames)
            {
                frames += run.count;
                self.hand_over_run(connection, run, driver).await?;
                continue;
            }
            match self.next_frame(driver.max_frame) {
                Ok(Decoded::Frame(Frame::Hello(hello))) if driver.tls.is_some() && !self.shaken => {
                    let waits = connection.id.is_dialled() && hello.begins_tls();
                    connection.received.add(0, 1);
                    self.greeting = Some(hello.clone());
                    if waits {
                        return Ok(0);
                    }
                    self.hand_over(connection, Frame::Hello(hello), None, driver).await?;
                }
                // The most frequent frame needs neither a decision nor a wait.
                Ok(Decoded::Frame(Frame::App { destination, payload }))
                    if self.barrier == 0 && !driver.interception.is_active() =>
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
                    match driver.interception.incoming(connection, frame) {
                        Arrival::Now(frame, times) => {
                            self.take_in(connection, frame, times, driver).await?;
                        }
                        Arrival::Later(frame, times, delay) => {
                            let (connection, all) = (Arc::clone(connection), Arc::clone(driver));
                            driver.interception.spawn(async move {
                                if delay.passes(&connection).await {
                                    Self::take_in_late(&connection, frame, times, &all).await;
                                }
                            });
                        }
                        Arrival::Dropped => {}
                    }
                }
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(missing)) => break Ok(missing),
                // Messages before the malformed frame are delivered first.
                Err(error) => break Err(CloseReason::Malformed(error)),
            }
        };
        connection.received.add(0, frames);
        self.deliver(connection, driver).await?;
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
        self.handed_over += run.count as u64;
        self.barrier = self.handed_over;
        hand_over_run(connection, run, driver).await
    }

    /// Keeps an application message until all frames of the read are decoded.
    fn keep(&mut self, message: Arrived) {
        self.burst.messages += 1;
        self.burst.bytes += message.payload.len();
        self.arrived.push_back(message);
        self.unseen = true;
    }

    /// Handles a frame `times` times.
    async fn take_in(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        times: u8,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        for _ in 1..times {
            self.take_in_once(connection, frame.clone(), driver).await?;
        }
        self.take_in_once(connection, frame, driver).await
    }

    async fn take_in_once(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Arc<Driver>,
    ) -> Result<(), CloseReason> {
        match frame {
            Frame::App { destination, payload } => {
                if self.barrier == 0 || self.has_passed(connection).await {
                    self.keep(Arrived { destination, payload });
                    return Ok(());
                }
                self.hand_over_payload(connection, Frame::App { destination, payload }, driver)
                    .await
            }
            frame @ (Frame::Relayed { .. } | Frame::Broadcast(_)) => {
                self.hand_over_payload(connection, frame, driver).await
            }
            mut frame if frame.has_payload() => {
                // Calls and signals of processes must not overtake messages that were sent
                // before them, nor the other way round.
                if !self.arrived.is_empty() {
                    self.deliver(connection, driver).await?;
                }
                if is_of_call(&frame) && (self.barrier == 0 || self.has_passed(connection).await) {
                    self.unseen = true;
                    match driver.take_call(connection, frame) {
                        None => return Ok(()),
                        Some(left) => frame = left,
                    }
                }
                self.hand_over_payload(connection, frame, driver).await?;
                self.barrier = self.handed_over;
                Ok(())
            }
            frame => self.hand_over(connection, frame, None, driver).await,
        }
    }

    /// Whether the core has handled all calls and signals that have arrived, so that messages may go past
    /// it. Otherwise they follow through the core; when many have done so, this waits.
    async fn has_passed(&mut self, connection: &Connection) -> bool {
        if self.followed >= FOLLOWERS {
            connection.until_handled(self.barrier).await;
        }
        let passed = connection.has_handled(self.barrier);
        if passed {
            (self.barrier, self.followed) = (0, 0);
        } else {
            self.followed += 1;
            // The message that follows is the next one to be passed to the core.
            self.barrier = self.handed_over + 1;
        }
        passed
    }

    /// Handles a frame that was delayed, after those that have arrived since.
    async fn take_in_late(
        connection: &Arc<Connection>,
        frame: Frame,
        times: u8,
        driver: &Arc<Driver>,
    ) {
        let mut reader = Self::new();
        // An error does not matter here: the reader of the connection notices it as well.
        if reader.take_in(connection, frame, times, driver).await.is_ok() {
            _ = reader.deliver(connection, driver).await;
        }
    }

    /// The next frame. All frames of one read are decoded together, except those of the handshake.
    fn next_frame(&mut self, max_frame: u32) -> Result<Decoded, DecodeError> {
        if let Some(decoded) = self.frames.next() {
            return decoded;
        }
        if !self.shaken {
            return wire::decode(&mut self.buffer.bytes, MIN_FRAME_LIMIT.min(max_frame));
        }
        wire::missing(&self.buffer.bytes, max_frame).map(Decoded::Incomplete)
    }

    async fn hand_over(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        room: Option<OwnedSemaphorePermit>,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        self.handed_over += 1;
        if matches!(&frame, Frame::Control(message) if message.is_handshake()) {
            self.shaken = true;
            self.greeting = None;
        }
        let connection = Arc::clone(connection);
        let event = LoopEvent::Frame { connection, frame, room };
        let sent = driver.events.send(event).await;
        sent.map_err(|_| CloseReason::Stopped)
    }

    /// Passes a frame with a payload to the core. This connection waits until the core has room for
    /// the payload. It also waits for room in the mailbox of a relayed message for this node or of
    /// a reliable message, and for subscribers that must not miss a broadcast.
    async fn hand_over_payload(
        &mut self,
        connection: &Arc<Connection>,
        frame: Frame,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        let destination = match &frame {
            Frame::Relayed { header, .. } if header.target == driver.me => {
                Some(&header.destination)
            }
            Frame::App { destination, .. } => Some(destination),
            Frame::Reliable { header, .. } => Some(&header.destination),
            Frame::Newest { header, .. } => Some(&header.destination),
            _ => None,
        };
        if let Some(lane) = connection.lane() {
            match (destination, &frame) {
                (Some(destination), _) => driver.mailboxes.room(lane, destination).await,
                (None, Frame::Broadcast(message)) => {
                    driver.subscriptions.room(lane, message.handler).await;
                }
                (None, _) => {}
            }
        }
        let room = driver.room_in_loop(frame.payload_frame_len()).await?;
        self.hand_over(connection, frame, Some(room), driver).await
    }

    /// Delivers the messages that have arrived. Waits while a mailbox is full, which delays only
    /// this connection.
    async fn deliver(
        &mut self,
        connection: &Arc<Connection>,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        while !self.arrived.is_empty() {
            if connection.lane().is_some_and(Lane::is_anchor) {
                self.judge_next(connection, driver).await?;
                continue;
            }
            let delivered =
                connection.while_open(|lane| driver.mailboxes.deliver(lane, &mut self.arrived));
            match delivered {
                Ok(Ok(())) => {}
                Ok(Err(full)) => self.wait_for_room(&full).await,
                Err(Gate::Handshaking) => self.judge(connection, driver).await?,
                Err(_) => return Err(CloseReason::Stopped),
            }
        }
        Ok(())
    }

    /// Waits for room in a full mailbox, or until its receiver counts as paused.
    async fn wait_for_room(&mut self, full: &MailboxQueue) {
        let began = Instant::now();
        // A paused mailbox that accepts nothing more waits for memory that all mailboxes share.
        if !full.is_paused() && self.in_vain.is_some_and(|then| began < then + PATIENT_EVERY) {
            return full.pause();
        }
        // One timer for many waits, since a receiver at work makes room very often: when it fires too
        // early for this wait, it is set again.
        let patience = self.patience.get_or_insert_with(|| Box::pin(sleep(PATIENCE)));
        let mut room = pin!(full.room());
        loop {
            tokio::select! {
                biased;
                () = &mut room => return,
                () = patience.as_mut() => patience.as_mut().reset(began + PATIENCE),
            }
            if began.elapsed() >= PATIENCE {
                self.in_vain = Some(Instant::now());
                return full.pause();
            }
        }
    }

    /// Handles application messages during the handshake. The core may not have handled the last
    /// frame of the handshake yet, so this waits for it. If the handshake is still unfinished then,
    /// the messages violate the protocol, and the core decides what to do.
    async fn judge(
        &mut self,
        connection: &Arc<Connection>,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        connection.until_handled(self.handed_over).await;
        if connection.while_open(|_| ()) != Err(Gate::Handshaking) {
            return Ok(());
        }
        self.judge_next(connection, driver).await
    }

    /// Passes a message to the core where the protocol does not allow one. The core decides what to
    /// do.
    async fn judge_next(
        &mut self,
        connection: &Arc<Connection>,
        driver: &Driver,
    ) -> Result<(), CloseReason> {
        let Some(Arrived { destination, payload }) = self.arrived.pop_front() else {
            return Ok(());
        };
        let frame = Frame::App { destination, payload };
        self.hand_over(connection, frame, None, driver).await
    }
}
