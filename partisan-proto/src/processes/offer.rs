//! Non-blocking delivery to local mailboxes: a message is enqueued immediately or rejected.

use core::fmt::Debug;
use core::panic::RefUnwindSafe;

use bytes::Bytes;

use super::mailbox::Load;
use crate::interface::Signal;
use crate::services::topics::record::EventRun;
use crate::types::{ChannelId, Instant, NodeId, ProcessId, Serial};

/// The timer number of [`Offer::ROOM`]. No real timer has it, because a process numbers its timers
/// from 1.
pub(crate) const ROOM_NUMBER: u64 = 0;

/// A non-blocking send from an actor to the mailbox of a local process: see
/// [`ActorContext::offering`](super::ActorContext::offering).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
#[doc(alias = "try_send")]
pub struct Offer {
    /// The receiver.
    pub to: Serial,
    /// The node that the receiver sees as the sender.
    pub from: NodeId,
    /// The channel that the receiver sees.
    pub channel: ChannelId,
    /// The content.
    pub payload: Bytes,
    /// If the mailbox is full, this process gets [`Offer::ROOM`] once it has capacity or is closed.
    pub wake: Option<Serial>,
    /// Whether this is no message, but ends the turn of `wake` at the mailbox. Only a driver that
    /// sends `Offer::room_in` gets such offers.
    #[doc(hidden)]
    pub ends_turn: bool,
}

impl Offer {
    /// The wake-up signal for [`Offer::wake`]; for drivers. Without it, the process retries on a
    /// timer.
    pub const ROOM: Signal = Signal::Timer { number: ROOM_NUMBER, payload: Bytes::new() };

    pub(crate) const fn new(to: Serial, from: NodeId, channel: ChannelId, payload: Bytes) -> Self {
        Self { to, from, channel, payload, wake: None, ends_turn: false }
    }

    /// Like [`Offer::ROOM`], but gives the process its turn at the mailbox of `receiver`: see
    /// `Offerers`.
    #[doc(hidden)]
    #[must_use]
    pub fn room_in(receiver: Serial) -> Signal {
        let payload = Bytes::copy_from_slice(&receiver.0.to_le_bytes());
        Signal::Timer { number: ROOM_NUMBER, payload }
    }

    /// The offer with which the process `me` ends its turn at the mailbox of `receiver`.
    pub(crate) const fn end_of_turn(me: ProcessId, receiver: Serial) -> Self {
        let mut offer = Self::new(receiver, me.node, ChannelId::DEFAULT, Bytes::new());
        offer.wake = Some(me.serial);
        offer.ends_turn = true;
        offer
    }
}

/// The receiver at whose mailbox a turn begins, if this signal is an `Offer::room_in`.
pub(crate) fn turn_at(signal: &Signal) -> Option<Serial> {
    let Signal::Timer { number: ROOM_NUMBER, payload } = signal else { return None };
    Some(Serial(u64::from_le_bytes(payload[..].try_into().ok()?)))
}

/// Batch delivery to local mailboxes, for a driver that can store an [`EventRun`] (a *run* of
/// consecutive publications) as one entry. It then locks a mailbox once per run. See
/// [`Runner::share_mailboxes`](super::host::Runner::share_mailboxes).
#[doc(hidden)]
pub trait RunMailboxes: Debug + Send + Sync + RefUnwindSafe {
    /// Whether the mailbox of a process [has capacity](super::mailbox::Admission::has_room_for) for
    /// a run.
    fn has_room(&self, process: Serial, load: Load) -> bool;

    /// Adds a run to the mailbox of a process, even if another thread has filled the mailbox since
    /// the check. The process must receive each event as a message from this node and channel.
    fn add(&self, process: Serial, from: (NodeId, ChannelId), run: EventRun);
}

/// Lets a driver deliver the publications for a topic's forwarder without waking that process.
#[doc(hidden)]
pub trait DirectDelivery: Debug + Send + Sync + RefUnwindSafe {
    /// Takes a message for the forwarder and adds it to the mailboxes of all subscribers. Returns
    /// `false`, and changes nothing, if the message must go into the forwarder's mailbox instead.
    /// It never blocks.
    ///
    /// The driver may call this on any thread, but only if the forwarder has handled all earlier
    /// inputs.
    fn try_deliver(
        &self,
        now: Instant,
        mailboxes: &dyn RunMailboxes,
        from: (NodeId, ChannelId),
        message: &mut Bytes,
    ) -> bool;
}
