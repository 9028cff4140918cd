//! The room in one mailbox, and how long a connection waits for it.

use super::flow::Backpressure;
use super::{Arrival, ENTRY_BYTES, Sender, SharedFlow};
use crate::types::{Duration, Instant};

/// How long a full mailbox holds up a connection before its receiver counts as paused.
pub const PATIENCE: Duration = Duration::from_millis(100);

/// A connection waits in vain at most once in this time, however many receivers have paused.
const PATIENT_EVERY: Duration = Duration::from_secs(1);

/// How long after the start of a node senders wait for an inbox that the application has not opened.
pub const INBOX_GRACE: Duration = Duration::from_secs(60);

/// An amount of messages. Calls count as messages; signals do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Load {
    /// The number of messages.
    pub messages: usize,
    /// The bytes of their payloads.
    pub bytes: usize,
}

impl Load {
    /// The default limit of a mailbox.
    pub const MAILBOX: Self = Self { messages: 1 << 16, bytes: 16 << 20 };

    /// Counts one more message with a payload of `bytes`.
    #[inline]
    pub const fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }
}

/// Decides what one mailbox accepts. The [module](super) says when a driver calls what.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Admission {
    max: Load,
    load: Load,
    state: State,
    /// A connection has waited in vain, and there has been no room since.
    is_paused: bool,
    dropped: u64,
    backpressure: Backpressure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    /// The mailbox has a receiver.
    Open,
    /// The application may still open the inbox, so senders wait for room.
    Unopened,
    /// The application has not opened the inbox in time. Messages that find no room are dropped.
    Abandoned,
    /// As `Abandoned`, but nothing is dropped until the acknowledged messages are delivered.
    Promised,
    /// The receiver has ended.
    Closed,
}

impl Admission {
    /// For a mailbox that is full when it has `max` messages or `max` bytes. The message that
    /// crosses the limit of bytes is still accepted, and an empty mailbox always has room.
    #[must_use]
    pub fn new(max: Load) -> Self {
        Self {
            max: Load { messages: max.messages.max(1), bytes: max.bytes.max(1) },
            load: Load::default(),
            state: State::Open,
            is_paused: false,
            dropped: 0,
            backpressure: Backpressure::default(),
        }
    }

    /// For the inbox of a node, which exists before the application [opens](Self::open) it.
    #[must_use]
    pub fn inbox(max: Load) -> Self {
        Self { state: State::Unopened, ..Self::new(max) }
    }

    /// What waits in the mailbox.
    #[must_use]
    pub const fn load(&self) -> Load {
        self.load
    }

    /// How many messages were dropped because the inbox was never opened.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Whether the receiver has ended.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Whether the mailbox is below both of its limits.
    #[inline]
    #[must_use]
    pub const fn has_room(&self) -> bool {
        self.load.messages < self.max.messages && self.load.bytes < self.max.bytes
    }

    /// Whether the mailbox is still below both of its limits with this much more.
    #[inline]
    #[must_use]
    pub const fn has_room_for(&self, more: Load) -> bool {
        self.load.messages.saturating_add(more.messages) < self.max.messages
            && self.load.bytes.saturating_add(more.bytes) < self.max.bytes
    }

    /// Whether a sender on this node may go on: there is room, or no receiver will ever make any.
    #[inline]
    #[must_use]
    pub const fn admits_local(&self) -> bool {
        self.has_room() || matches!(self.state, State::Abandoned | State::Closed)
    }

    /// Whether a connection may go on with a frame for this mailbox. If the mailbox is full, this
    /// may ask the sender to wait, and admit the frame beyond the limit.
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
        let is_patient = matches!(arrival, Arrival::Plain(_)) && !self.is_paused;
        sender.session.is_some()
            && !is_patient
            && self.backpressure.hold(sender, arrival.receiver(), flow)
    }

    /// Counts a message with a payload of `bytes`, even beyond the limit. Returns `false` if the
    /// driver must drop the message: the receiver has ended, or the inbox is full and abandoned.
    #[inline]
    pub fn add(&mut self, bytes: usize, flow: &mut impl SharedFlow) -> bool {
        match self.state {
            State::Closed => return false,
            State::Abandoned if !self.has_room() => {
                self.dropped += 1;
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

    /// The receiver has taken messages or put some back, and `load` waits now. If there is room, all
    /// senders may go on.
    #[inline]
    pub fn set_load(&mut self, load: Load, flow: &mut impl SharedFlow) {
        self.load = load;
        self.backpressure.set_overflow(self.overflow(), flow);
        if self.has_room() {
            self.is_paused = false;
            self.backpressure.resume(flow);
        }
    }

    /// If the mailbox is full, its receiver counts as paused until it makes room.
    pub const fn pause(&mut self) {
        self.is_paused = !self.has_room();
    }

    /// The receiver has ended. All senders go on, and the mailbox returns its part of the budget.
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

    /// [`INBOX_GRACE`] is over. If the application has not opened the inbox, no sender waits for it
    /// any more, and messages that find it full are dropped.
    pub fn abandon(&mut self, flow: &mut impl SharedFlow) {
        if self.state == State::Unopened {
            self.state = State::Abandoned;
            self.backpressure.resume(flow);
        }
    }

    /// Whether the node may acknowledge a message for this mailbox: the answer to
    /// [`Receivers::accepts`](crate::messaging::delivery::Receivers::accepts). After `true`, the
    /// mailbox drops no message until [`Admission::on_promises_kept`].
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
    const fn overflow(&self) -> usize {
        if self.is_closed() {
            return 0;
        }
        let entries = self.load.messages.saturating_sub(self.max.messages);
        self.load.bytes.saturating_sub(self.max.bytes) + entries * ENTRY_BYTES
    }
}

/// How long one connection waits for mailboxes that do not admit its next frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Patience {
    /// Until then the connection does not wait for a receiver to make room.
    exhausted_until: Instant,
}

impl Patience {
    /// Begins a wait, and returns its deadline. The driver asks the mailbox again as soon as it has
    /// room, or at the deadline after [`Patience::expire`]. With `None` it asks again at once.
    pub fn begin(&self, now: Instant, mailbox: &mut Admission) -> Option<Instant> {
        // A paused mailbox that refuses a frame has no other means than to hold up the connection.
        if mailbox.is_paused || now >= self.exhausted_until {
            return Some(now + PATIENCE);
        }
        mailbox.pause();
        None
    }

    /// The deadline of a wait has come, and the receiver has made no room.
    pub fn expire(&mut self, now: Instant, mailbox: &mut Admission) {
        self.exhausted_until = now + PATIENT_EVERY;
        mailbox.pause();
    }
}
