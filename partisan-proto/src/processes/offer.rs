//! Messages that go into a mailbox at once, or not at all.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::panic::RefUnwindSafe;

use bytes::Bytes;

use super::ActorContext;
use super::behaviour::{Caller, Never, Pending, Protocol, ServerRef};
use super::mailbox::Load;
use super::topics::record::EventRun;
use crate::interface::Signal;
use crate::types::{ChannelId, Duration, Instant, NodeId, ProcessId, ReplyTo, Serial, read_flat};

/// The number of [`Offer::ROOM`]. The numbers of a process begin at 1.
pub(crate) const ROOM_NUMBER: u64 = 0;
/// The time between two questions whether a receiver that holds others up has left.
pub const RECHECK: Duration = Duration::from_millis(250);

/// The first byte of a [`LeftQuestion`]. No other call to the server of a courier begins with it.
const CALL_MARK: u8 = 0x42;

/// A message that an actor passes on to a process of its node: see
/// [`ActorContext::offering`](super::ActorContext::offering).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Offer {
    /// The receiver.
    pub to: Serial,
    /// The node that the receiver sees as the sender.
    pub from: NodeId,
    /// The channel that the receiver sees.
    pub channel: ChannelId,
    /// The content.
    pub payload: Bytes,
    /// If the mailbox is full, this process wants [`Offer::ROOM`] once it has room or is closed.
    pub wake: Option<Serial>,
}

impl Offer {
    /// The signal for [`Offer::wake`]; for drivers. Without it the process tries again by a timer.
    pub const ROOM: Signal = Signal::Timer { number: ROOM_NUMBER, payload: Bytes::new() };

    pub(crate) const fn new(to: Serial, from: NodeId, channel: ChannelId, payload: Bytes) -> Self {
        Self { to, from, channel, payload, wake: None }
    }
}

/// The mailboxes of a node, for a driver that can keep an [`EventRun`] as one entry. It then locks a mailbox
/// once for many publications. See [`Runner::share_mailboxes`](super::host::Runner::share_mailboxes).
pub trait RunMailboxes: Debug + Send + Sync + RefUnwindSafe {
    /// Whether the mailbox of a process [has room](super::mailbox::Admission::has_room_for) for a run.
    fn has_room(&self, process: Serial, load: Load) -> bool;

    /// Adds a run to the mailbox of a process, even if another thread has taken the room meanwhile. The
    /// process must receive each event as a message from this node and channel.
    fn add(&self, process: Serial, from: (NodeId, ChannelId), run: EventRun);
}

/// How a courier that waits for full mailboxes learns that their receivers have left. The message of
/// its server waits behind the work, so the courier asks: an answer passes the work.
#[derive(Debug, Default)]
pub(crate) struct LeftQuestion {
    call: Option<Pending<Vec<Serial>>>,
    due: Instant,
}

impl Protocol for LeftQuestion {
    type Call = (u8, String, Vec<Serial>);
    type Reply = Vec<Serial>;
    type Cast = Never;
}

impl LeftQuestion {
    /// Asks the server about the receivers of these copies, unless it was asked a moment ago.
    pub(crate) fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        (server, subject): (ProcessId, &str),
        blocked: &[Offer],
    ) {
        if self.call.is_none() && !blocked.is_empty() && cx.now() >= self.due {
            let question = (CALL_MARK, subject.into(), blocked.iter().map(|it| it.to).collect());
            self.call = ServerRef::<Self>::new(server).call(cx, &question, None).ok();
            self.due = cx.now() + RECHECK;
        }
    }

    /// Returns the receivers that have left, in ascending order, if this signal is the answer.
    pub(crate) fn on_signal(&mut self, signal: &Signal) -> Option<Vec<Serial>> {
        let answer = self.call?.answer(signal)?;
        self.call = None;
        answer.ok()
    }

    /// Answers the question, in the server. Returns `false` for any other call.
    pub(crate) fn answer(
        cx: &mut ActorContext<'_>,
        (call, from): (&[u8], ReplyTo),
        is_in: impl Fn(&str, Serial) -> bool,
    ) -> bool {
        let question = read_flat::<(u8, &str, Vec<Serial>)>(call);
        let Ok((CALL_MARK, subject, mut receivers)) = question else { return false };
        receivers.retain(|receiver| !is_in(subject, *receiver));
        receivers.sort_unstable();
        Caller::new(from).reply(cx, &receivers);
        true
    }
}
