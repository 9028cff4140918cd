//! The bounded queue of messages for one receiver.

mod entry;
mod flow;
mod signals;

pub(crate) use entry::{Entry, Load, Taken};
pub(crate) use flow::{Backpressure, FlowControl};

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use parking_lot::MutexGuard;
use partisan_proto::types::{Failure, ReplyTo};
use partisan_proto::wire::{Destination, ReceiverId};
use partisan_proto::{ChannelId, NodeId, Serial, Signal};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::task::coop;

use crate::driver::connections::Lane;
use crate::driver::messaging::mailboxes::{Arrived, Mailboxes};
use crate::types::sync::Mutex;

/// A message from a node of the cluster, possibly from this node itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The node that sent the message. The handshake proves it. For a relayed message, the nodes
    /// that forwarded it vouch for it.
    pub from: NodeId,
    /// The channel on which the message arrived.
    pub channel: ChannelId,
    /// Whether the message was forwarded by other nodes: see
    /// [`SendOptions::relay`](crate::SendOptions::relay).
    pub relayed: bool,
    /// The content. It shares memory with messages that arrived together with it, so copy what you
    /// keep for long.
    pub payload: Bytes,
}

impl Message {
    /// Decodes a message that [`Node::send`](crate::Node::send) sent.
    ///
    /// # Errors
    /// When the payload is not a valid `T` in the postcard format.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, postcard::Error> {
        partisan_proto::types::read_whole(&self.payload)
    }
}

/// Receives the messages for one destination. Dropping it unregisters its name. Messages for an
/// unregistered name are dropped and counted.
#[derive(Debug)]
pub struct Mailbox {
    queue: Arc<MailboxQueue>,
    /// The registered name; `None` for the inbox.
    name: Option<Box<str>>,
    registry: Weak<Mailboxes>,
    /// Entries that were taken from the queue together and are not received yet.
    taken: VecDeque<Entry>,
}

impl Mailbox {
    pub(crate) fn new(
        queue: Arc<MailboxQueue>,
        name: Option<Box<str>>,
        registry: Weak<Mailboxes>,
    ) -> Self {
        Self { queue, name, registry, taken: VecDeque::new() }
    }

    /// The next message. `None` once the node has stopped and all messages are received. Cancel
    /// safe: no message is lost.
    pub async fn recv(&mut self) -> Option<Message> {
        loop {
            if let Some(message) = self.next_taken() {
                return Some(message);
            }
            let (queue, taken) = (&self.queue, &mut self.taken);
            if !poll_fn(|cx| queue.poll_refill(taken, Load::default(), cx)).await {
                return None;
            }
        }
    }

    /// The next message, if one waits.
    pub fn try_recv(&mut self) -> Option<Message> {
        if self.taken.is_empty() {
            self.queue.take(&mut self.taken, Load::default(), None);
        }
        self.next_taken()
    }

    /// The messages as a [`Stream`]. It ends when [`Mailbox::recv`] returns `None`.
    pub fn into_stream(self) -> impl Stream<Item = Message> + Send {
        stream::unfold(self, async |mut mailbox| {
            let message = mailbox.recv().await?;
            Some((message, mailbox))
        })
    }

    fn next_taken(&mut self) -> Option<Message> {
        loop {
            match self.taken.pop_front()? {
                Entry::Message(message) => return Some(message),
                // Only processes receive other entries.
                Entry::Request(..) | Entry::Signal(_) => {}
            }
        }
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.queue.give_back(mem::take(&mut self.taken));
        if let Some(registry) = self.registry.upgrade() {
            registry.unregister(&self.queue, self.name.as_deref());
        }
    }
}

/// The queue of a [`Mailbox`] or of a process.
#[derive(Debug)]
pub(crate) struct MailboxQueue {
    /// The process that owns the queue, if it belongs to one.
    pub(crate) owner: Option<Serial>,
    most: Load,
    flow: Arc<FlowControl>,
    state: Mutex<State>,
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<Entry>,
    /// The load of the entries, and of inputs that the receiver has skipped and still holds.
    load: Load,
    /// The receiver, if it found nothing and waits.
    receiver: Option<Waker>,
    /// A task waits for room.
    awaited: bool,
    /// A connection waited in vain for room, and there has been none since.
    paused: bool,
    /// The application has not opened the inbox in time. Messages that find no room are dropped.
    abandoned: bool,
    /// How many messages were dropped.
    dropped: u64,
    pressure: Backpressure,
    closed: bool,
}

impl State {
    /// Adds an entry with this payload, unless the mailbox is closed.
    #[inline]
    fn push_with(&mut self, payload: Bytes, entry: impl FnOnce(Bytes) -> Entry) {
        if !self.closed {
            self.load.add(payload.len());
            self.entries.push_back(entry(payload));
        }
    }

    /// Drops a message because the inbox was never opened. Logs a warning for the first one.
    fn drop_message(&mut self) {
        if self.dropped == 0 {
            tracing::warn!(
                "the inbox is full and was never opened: messages are dropped until it is; \
                 call `Node::inbox` and receive, or send to registered names"
            );
        }
        self.dropped += 1;
    }

    fn push_message(&mut self, lane: Lane, relayed: bool, payload: Bytes) {
        let Lane { peer: from, channel, .. } = lane;
        self.push_with(payload, |payload| {
            Entry::Message(Message { from, channel, relayed, payload })
        });
    }
}

impl MailboxQueue {
    pub(crate) fn new(
        owner: Option<Serial>,
        (messages, bytes): (usize, usize),
        flow: Arc<FlowControl>,
    ) -> Self {
        Self {
            owner,
            most: Load { messages, bytes },
            flow,
            state: Mutex::default(),
            room: Notify::new(),
        }
    }

    #[inline]
    fn has_room(&self, state: &State) -> bool {
        let Load { messages, bytes } = state.load;
        state.closed || (messages < self.most.messages && bytes < self.most.bytes)
    }

    /// Takes messages from the front of `arrived`, as long as they have the same destination as the
    /// first one and there is room. Returns `false` if the mailbox is full.
    ///
    /// If the receiver has paused, a peer that understands flow control is asked to pause, too.
    /// Messages that it has sent already are accepted beyond the limit.
    pub(crate) fn push_run(&self, lane: Lane, arrived: &mut VecDeque<Arrived>) -> bool {
        let mut state = self.state.lock();
        let session = lane.session.filter(|_| state.paused);
        let mut last: Option<Destination> = None;
        let mut fits = true;
        while let Some(next) = arrived.front()
            && last.as_ref().is_none_or(|last| *last == next.destination)
        {
            let room = self.has_room(&state);
            fits = room || state.abandoned || (session.is_some() && self.flow.has_room());
            if !fits {
                break;
            }
            if let Some(Arrived { destination, payload }) = arrived.pop_front() {
                if room || !state.abandoned {
                    state.push_message(lane, false, payload);
                } else {
                    state.drop_message();
                }
                last = Some(destination);
            }
        }
        if let Some(session) = session
            && !self.has_room(&state)
            && !state.abandoned
            && let Some(receiver) = last.or_else(|| Some(arrived.front()?.destination.clone()))
        {
            self.weigh(&mut state);
            let receiver = ReceiverId::of(&receiver);
            state.pressure.ask(&self.flow, (lane.peer, session), receiver);
        }
        self.wake(state);
        fits
    }

    /// Adds what this mailbox holds beyond its limit to the total of all mailboxes.
    fn weigh(&self, state: &mut State) {
        let Load { messages, bytes } = state.load;
        let entries = messages.saturating_sub(self.most.messages) * size_of::<Entry>();
        let excess = bytes.saturating_sub(self.most.bytes) + entries;
        state.pressure.set_excess(&self.flow, excess);
    }

    /// Adds a message of this node. Returns it if there is no room, or if the process has ended.
    pub(crate) fn push_local(&self, lane: Lane, payload: Bytes) -> Result<(), Bytes> {
        let mut state = self.state.lock();
        if state.closed && self.owner.is_some() {
            return Err(payload);
        }
        if self.has_room(&state) {
            state.push_message(lane, false, payload);
        } else if state.abandoned {
            state.drop_message();
        } else {
            return Err(payload);
        }
        self.wake(state);
        Ok(())
    }

    /// Whether a message that the core will deliver is accepted, because there is room or in excess
    /// of the limit. In the second case the peer is asked to pause.
    pub(crate) fn admits(&self, lane: Lane, destination: &Destination) -> bool {
        let mut state = self.state.lock();
        if self.has_room(&state) || state.abandoned {
            return true;
        }
        let Some(session) = lane.session.filter(|_| self.flow.has_room()) else {
            return false;
        };
        let receiver = ReceiverId::of(destination);
        state.pressure.ask(&self.flow, (lane.peer, session), receiver);
        true
    }

    /// Stops the wait for the application to open the inbox. From now on, messages that find no
    /// room are dropped, and no sender waits.
    pub(crate) fn abandon(&self) {
        let mut state = self.state.lock();
        state.abandoned = true;
        state.pressure.relieve(&self.flow);
        drop(state);
        self.room.notify_waiters();
    }

    /// The application has opened the inbox.
    pub(crate) fn adopt(&self) {
        self.state.lock().abandoned = false;
    }

    /// How many messages wait, and how many bytes they have.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let Load { messages, bytes } = self.state.lock().load;
        (messages, bytes)
    }

    /// How many messages were dropped because the inbox was never opened.
    pub(crate) fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    /// Adds a message even if there is no room, because the connection that brought it has waited
    /// for room.
    pub(crate) fn push_waited(&self, lane: Lane, relayed: bool, payload: Bytes) {
        let mut state = self.state.lock();
        if state.abandoned && !self.has_room(&state) {
            return state.drop_message();
        }
        state.push_message(lane, relayed, payload);
        if !self.has_room(&state) {
            self.weigh(&mut state);
        }
        self.wake(state);
    }

    /// Adds a request if there is room, and if the process has not ended.
    #[inline]
    pub(crate) fn push_request(&self, reply_to: ReplyTo, payload: Bytes) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Failure::NoProcess);
        }
        if !self.has_room(&state) {
            return Err(Failure::Overloaded);
        }
        state.push_with(payload, |payload| Entry::Request(reply_to, payload));
        self.wake(state);
        Ok(())
    }

    /// Adds a signal even if there is no room.
    pub(crate) fn push_signal(&self, signal: Signal) {
        let mut state = self.state.lock();
        if !state.closed {
            state.entries.push_back(Entry::Signal(Box::new(signal)));
        }
        self.wake(state);
    }

    /// Wakes the receiver if it waits and there is an entry.
    #[inline]
    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let receiver = if state.entries.is_empty() { None } else { state.receiver.take() };
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }

    /// Waits until there is room.
    pub(crate) async fn room(&self) {
        loop {
            let mut room = std::pin::pin!(self.room.notified());
            room.as_mut().enable();
            {
                let mut state = self.state.lock();
                if self.has_room(&state) || state.abandoned {
                    return;
                }
                state.awaited = true;
            }
            room.await;
        }
    }

    /// A connection has waited in vain for room: from now on the receiver counts as paused, until there
    /// is room again.
    pub(crate) fn pause(&self) {
        let mut state = self.state.lock();
        state.paused = !self.has_room(&state);
    }

    /// Whether the receiver has paused, so that the mailbox accepts messages beyond its limit.
    pub(crate) fn is_paused(&self) -> bool {
        self.state.lock().paused
    }

    /// Takes what there is. Returns `false` when no more can come.
    #[inline]
    pub(crate) fn poll_refill(
        &self,
        taken: &mut VecDeque<Entry>,
        held: Load,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        // Lets other tasks run, even if there is always something to take.
        let budget = ready!(coop::poll_proceed(cx));
        let taken = self.take(taken, held, Some(cx.waker()));
        if taken == Taken::Nothing {
            return Poll::Pending;
        }
        budget.made_progress();
        Poll::Ready(taken == Taken::Some)
    }

    /// Takes all entries; `taken` must be empty. If there are none, the receiver is woken once there is
    /// one. `held` is the load of inputs that the receiver has skipped. They still count as waiting.
    pub(crate) fn take(
        &self,
        taken: &mut VecDeque<Entry>,
        held: Load,
        receiver: Option<&Waker>,
    ) -> Taken {
        let mut state = self.state.lock();
        mem::swap(&mut state.entries, taken);
        if taken.is_empty() && state.load == held && !state.closed {
            // Nothing has changed since the receiver last took something.
            state.receiver = receiver.cloned();
            return Taken::Nothing;
        }
        state.receiver = receiver.filter(|_| taken.is_empty()).cloned();
        state.load = held;
        let closed = state.closed;
        let room = self.has_room(&state);
        let relieved = state.awaited && room;
        state.awaited &= !relieved;
        if !room || state.pressure.is_on() {
            self.weigh(&mut state);
            if room {
                state.pressure.relieve(&self.flow);
            }
        }
        state.paused &= !room;
        drop(state);
        if relieved {
            self.room.notify_waiters();
        }
        match (taken.is_empty(), closed) {
            (false, _) => Taken::Some,
            (true, false) => Taken::Nothing,
            (true, true) => Taken::Closed,
        }
    }

    /// Removes the entries that must not be received any more.
    pub(crate) fn retain(&self, keep: impl Fn(&Entry) -> bool) {
        self.state.lock().entries.retain(keep);
    }

    fn give_back(&self, taken: VecDeque<Entry>) {
        let mut state = self.state.lock();
        for entry in taken.into_iter().rev() {
            if let Some(bytes) = entry.bytes() {
                state.load.add(bytes);
            }
            state.entries.push_front(entry);
        }
    }

    /// How many messages and requests wait.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().load.messages
    }

    /// Accepts no more messages. Those that wait can still be received.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.pressure.relieve(&self.flow);
        let receiver = state.receiver.take();
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        self.room.notify_waiters();
    }
}

impl Drop for MailboxQueue {
    fn drop(&mut self) {
        self.state.lock().pressure.set_excess(&self.flow, 0);
    }
}
