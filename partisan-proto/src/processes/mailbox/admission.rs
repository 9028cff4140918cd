//! The capacity of one mailbox, and how long a connection waits for a full one.

use super::flow::Backpressure;
use super::{Arrival, ENTRY_BYTES, Sender, SharedFlow};
pub use crate::interface::load::Load;
use crate::processes::envelope;
use crate::types::{Duration, Instant, LossCause};

/// The stall timeout: how long a full mailbox blocks a connection before its receiver counts as
/// paused.
#[doc(alias = "stall timeout")]
pub const PATIENCE: Duration = Duration::from_millis(100);

/// A connection waits out the stall timeout at most once per this interval, however many receivers
/// have paused.
const MIN_STALL_INTERVAL: Duration = Duration::from_secs(1);

/// How long after the start of a node senders wait for an inbox that the application has not
/// opened.
pub const INBOX_GRACE: Duration = Duration::from_secs(60);

/// How many system requests a mailbox accepts each time it is full.
const SYSTEM_RESERVE: u8 = 8;

/// How many bytes one receiver gets beyond its backpressure from one node's senders that cannot wait. It
/// is small beside the overflow budget, which the receiver's node shares among all its peers.
pub(crate) const MAX_DETACHED_BYTES: usize = 32 << 20;

/// Decides what one mailbox accepts. The [module](super) says when a driver calls what.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Admission {
    max: Load,
    load: Load,
    /// What the receiver has taken, but cannot handle yet. It counts toward the limits.
    buffered: Load,
    state: State,
    /// A connection has timed out waiting for this mailbox, and it has been full ever since.
    is_paused: bool,
    has_waiting_peer: bool,
    /// How much of [`SYSTEM_RESERVE`] was used since the mailbox last had capacity.
    reserve_used: u8,
    dropped: u64,
    backpressure: Backpressure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    /// The mailbox has a receiver.
    Open,
    /// The application may still open the inbox, so senders get backpressure when it is full.
    Unopened,
    /// The application has not opened the inbox in time. Messages are dropped while it is full.
    Abandoned,
    /// Like `Abandoned`, but nothing is dropped until the acknowledged messages are delivered.
    Promised,
    /// The receiver has exited.
    Closed,
}

impl Admission {
    /// Creates the state for a mailbox that is full at `max` messages or `max` bytes. The message
    /// that crosses the byte limit is still accepted, and an empty mailbox is never full.
    #[must_use]
    pub fn new(max: Load) -> Self {
        Self {
            max: Load { messages: max.messages.max(1), bytes: max.bytes.max(1) },
            load: Load::default(),
            buffered: Load::default(),
            state: State::Open,
            is_paused: false,
            has_waiting_peer: false,
            reserve_used: 0,
            dropped: 0,
            backpressure: Backpressure::default(),
        }
    }

    /// For the inbox of a node, which exists before the application [opens](Self::open) it.
    #[must_use]
    pub fn inbox(max: Load) -> Self {
        Self { state: State::Unopened, ..Self::new(max) }
    }

    /// The messages that are queued in the mailbox.
    #[must_use]
    pub const fn load(&self) -> Load {
        self.load
    }

    /// The load at which the mailbox is full.
    #[doc(hidden)]
    #[must_use]
    pub const fn limit(&self) -> Load {
        self.max
    }

    /// How many messages were dropped because the inbox was never opened.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Whether the receiver has exited.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Whether the mailbox is below both of its limits.
    #[inline]
    #[must_use]
    #[doc(alias = "has_capacity")]
    pub const fn has_room(&self) -> bool {
        let Load { messages, bytes } = self.total();
        messages < self.max.messages && bytes < self.max.bytes
    }

    /// Whether the mailbox has held up a peer since it last had capacity.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_waiting_peer(&self) -> bool {
        self.has_waiting_peer
    }

    /// Whether the mailbox would still be below both of its limits after adding `more`.
    #[inline]
    #[must_use]
    #[doc(alias = "has_capacity_for")]
    pub const fn has_room_for(&self, more: Load) -> bool {
        let Load { messages, bytes } = self.total();
        messages.saturating_add(more.messages) < self.max.messages
            && bytes.saturating_add(more.bytes) < self.max.bytes
    }

    /// Whether a local sender may proceed: the mailbox has capacity, or no receiver will ever drain
    /// it.
    #[inline]
    #[must_use]
    pub const fn admits_local(&self) -> bool {
        self.has_room() || matches!(self.state, State::Abandoned | State::Closed)
    }

    /// Whether a local message of a timer or of a crashed actor may be added. That may exceed the limits.
    #[doc(hidden)]
    #[must_use]
    pub const fn admits_detached(&self) -> bool {
        self.overflow() < MAX_DETACHED_BYTES
    }

    /// Whether the driver may add this request. A full mailbox still accepts a few system requests,
    /// so that an overloaded server can be resumed or stopped.
    #[doc(hidden)]
    #[inline]
    pub fn admits_request(&mut self, payload: &[u8]) -> bool {
        if self.has_room() {
            return true;
        }

        let is_admitted = envelope::is_system(payload) && self.reserve_used < SYSTEM_RESERVE;
        self.reserve_used += u8::from(is_admitted);
        is_admitted
    }

    /// Whether a connection may deliver a frame to this mailbox. If the mailbox is full, this may
    /// ask the peer to pause, and admit the frame beyond the limit.
    #[inline]
    pub fn admits(
        &mut self,
        arrival: Arrival<'_>,
        sender: Sender,
        flow: &mut impl SharedFlow,
    ) -> bool {
        if self.admits_local() {
            return true;
        }

        self.has_waiting_peer = true;
        // Only a peer with flow control can be paused. A plain message blocks its connection
        // instead, until a connection has timed out waiting for this mailbox.
        let waits_for_receiver = matches!(arrival, Arrival::Plain(_)) && !self.is_paused;
        sender.session.is_some()
            && !waits_for_receiver
            && self.backpressure.pause(sender, arrival.receiver(), flow)
    }

    /// Counts a message with a payload of `bytes`, even beyond the limit. Returns `false` if the
    /// driver must drop the message: the receiver has exited, or the inbox is full and abandoned.
    #[inline]
    pub fn add(&mut self, bytes: usize, flow: &mut impl SharedFlow) -> bool {
        match self.state {
            State::Closed => return false,
            State::Abandoned if !self.has_room() => {
                self.dropped += 1;
                flow.with(|flow| flow.record_loss(LossCause::UnopenedInbox));
                return false;
            }
            _ => self.load.add(bytes),
        }
        if !self.has_room() {
            self.backpressure.set_overflow(self.overflow(), flow);
        }
        true
    }

    /// The receiver has taken one message with a payload of `bytes`.
    pub fn remove(&mut self, bytes: usize, flow: &mut impl SharedFlow) {
        let messages = self.load.messages.saturating_sub(1);
        self.set_load(Load { messages, bytes: self.load.bytes.saturating_sub(bytes) }, flow);
    }

    /// Sets the load after the receiver has taken messages or put some back. If the mailbox now has
    /// capacity, all paused senders resume.
    #[inline]
    pub fn set_load(&mut self, load: Load, flow: &mut impl SharedFlow) {
        self.load = load;
        self.backpressure.set_overflow(self.overflow(), flow);
        if self.has_room() {
            self.is_paused = false;
            self.has_waiting_peer = false;
            self.reserve_used = 0;
            self.backpressure.resume(flow);
        }
    }

    /// Counts what a server has buffered in place of this mailbox, after each of its steps. Such a server
    /// answers system requests although its mailbox stays full, so their reserve is renewed.
    #[doc(hidden)]
    pub fn set_buffered(&mut self, buffered: Load, flow: &mut impl SharedFlow) {
        self.buffered = buffered;
        self.reserve_used = 0;
        self.set_load(self.load, flow);
    }

    /// Marks the receiver of a full mailbox as paused, until the mailbox has capacity again.
    pub const fn pause(&mut self) {
        self.is_paused = !self.has_room();
    }

    /// Handles the exit of the receiver: resumes all senders, and releases the mailbox's share of
    /// the overflow budget.
    pub fn close(&mut self, flow: &mut impl SharedFlow) {
        self.state = State::Closed;
        self.backpressure.set_overflow(0, flow);
        self.backpressure.resume(flow);
    }

    /// The application has opened the inbox. From now on no message is dropped.
    pub const fn open(&mut self) {
        if !self.is_closed() {
            self.state = State::Open;
        }
    }

    /// Handles the expiry of [`INBOX_GRACE`]. If the application has not opened the inbox, it stops
    /// applying backpressure, and drops messages while it is full.
    pub fn abandon(&mut self, flow: &mut impl SharedFlow) {
        if self.state == State::Unopened {
            self.state = State::Abandoned;
            self.backpressure.resume(flow);
        }
    }

    /// Whether the node may acknowledge a message for this mailbox. This is the result for
    /// [`Receivers::accepts`](crate::messaging::delivery::Receivers::accepts). After `true`, the
    /// mailbox drops no message until [`Admission::on_promises_kept`].
    #[doc(alias = "reserve")]
    pub const fn promise(&mut self) -> bool {
        match self.state {
            State::Open | State::Unopened => true,
            State::Abandoned | State::Promised if self.has_room() => {
                self.state = State::Promised;
                true
            }
            State::Abandoned | State::Promised | State::Closed => false,
        }
    }

    /// The driver has delivered all messages that the node has acknowledged.
    pub fn on_promises_kept(&mut self, flow: &mut impl SharedFlow) {
        if self.state == State::Promised {
            self.state = State::Abandoned;
            self.backpressure.resume(flow);
        }
    }

    /// The bytes that the mailbox holds beyond its limits.
    #[inline]
    pub(super) const fn overflow(&self) -> usize {
        if self.is_closed() {
            return 0;
        }
        let Load { messages, bytes } = self.total();
        bytes.saturating_sub(self.max.bytes)
            + messages.saturating_sub(self.max.messages) * ENTRY_BYTES
    }

    #[inline]
    const fn total(&self) -> Load {
        Load {
            messages: self.load.messages + self.buffered.messages,
            bytes: self.load.bytes + self.buffered.bytes,
        }
    }
}

/// The stall timer of one connection: how long it waits for mailboxes that do not admit its next
/// frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[doc(alias = "stall timer")]
pub struct Patience {
    /// Until this time, the connection pauses a full mailbox immediately instead of waiting.
    exhausted_until: Instant,
}

impl Patience {
    /// Begins a wait, and returns its deadline. The driver calls [`Admission::admits`] again as
    /// soon as the mailbox has capacity, or at the deadline after [`Patience::expire`]. If this
    /// returns `None`, it does so immediately.
    pub fn begin(&self, now: Instant, mailbox: &mut Admission) -> Option<Instant> {
        // If a mailbox refuses a frame although it is paused, flow control is unavailable or its
        // budget is used up, so the connection has to wait.
        if mailbox.is_paused || now >= self.exhausted_until {
            return Some(now + PATIENCE);
        }
        mailbox.pause();
        None
    }

    /// Handles a wait that has timed out with the mailbox still full.
    pub fn expire(&mut self, now: Instant, mailbox: &mut Admission) {
        self.exhausted_until = now + MIN_STALL_INTERVAL;
        mailbox.pause();
    }
}
