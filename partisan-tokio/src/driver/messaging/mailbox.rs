//! The queue of messages for one receiver.
//!
//! The core's [`Admission`] decides what the queue accepts and which senders get backpressure. This
//! module adds the storage, the lock and the wakers. To lock less often, the receiver takes all
//! queued entries at once into a private batch (`prefetched`), and receives from that.

mod entry;
mod flow;
mod offerers;
mod overview;
mod runs;
mod shrinking;
mod signals;
mod unhandled;

pub(crate) use entry::{Entry, Taken};
pub(crate) use flow::NodeFlow;
pub(crate) use partisan_proto::driver::mailbox::Load;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::MutexGuard;
use partisan_proto::driver::mailbox::{Admission, Arrival};
use partisan_proto::internals::driver::Usage;
use partisan_proto::internals::mailbox::Offerers;
use partisan_proto::internals::services::DirectDelivery;
use partisan_proto::types::{Failure, HandlerId, LossCause, ReadError, ReplyTo, Serial};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, NodeId, Signal};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use crate::driver::connections::PeerLane;
use crate::driver::messaging::mailboxes::{Arrived, Mailboxes};
use crate::types::scheduling::{poll_pace, poll_unit};
use crate::types::sync::Mutex;

/// The capacity that a buffer may keep. From there, mailboxes grow by different amounts, once.
pub(crate) const SMALL_CAPACITY: usize = 8;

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
    /// The content. It may share a buffer with messages that arrived in the same read, so copy it
    /// if you keep it for long.
    pub payload: Bytes,
}

impl Message {
    /// Decodes a message that [`Node::send`](crate::Node::send) sent.
    ///
    /// # Errors
    /// When the payload is not a valid `T`, or was written as another type.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        Ok(partisan_proto::types::read_whole(&self.payload)?)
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
    /// The current batch: entries taken from the shared queue but not yet received.
    prefetched: VecDeque<Entry>,
}

impl Mailbox {
    pub(crate) fn new(
        queue: Arc<MailboxQueue>,
        name: Option<Box<str>>,
        registry: Weak<Mailboxes>,
    ) -> Self {
        Self { queue, name, registry, prefetched: VecDeque::new() }
    }

    /// The next message. `None` once the node has stopped and all messages are received.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no message is lost.
    pub async fn recv(&mut self) -> Option<Message> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    #[inline]
    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Message>> {
        if !self.prefetched.is_empty() {
            ready!(poll_pace(cx));
        }
        loop {
            if let Some(message) = self.next_prefetched() {
                return Poll::Ready(Some(message));
            }
            if !ready!(self.queue.poll_refill(&mut self.prefetched, Load::default(), cx)) {
                return Poll::Ready(None);
            }
        }
    }

    /// The next message, if one is queued.
    pub fn try_recv(&mut self) -> Option<Message> {
        if self.prefetched.is_empty() {
            let waker = None;
            self.queue.take(&mut self.prefetched, Load::default(), waker);
        }
        self.next_prefetched()
    }

    /// Returns this mailbox, which is a [`Stream`] itself.
    pub fn into_stream(self) -> impl Stream<Item = Message> + Send {
        self
    }

    fn next_prefetched(&mut self) -> Option<Message> {
        loop {
            match self.queue.pop(&mut self.prefetched)? {
                Entry::Message(message) => return Some(message),
                // Only processes receive other entries.
                Entry::Request(..) | Entry::Signal(_) | Entry::Run(..) => {}
            }
        }
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        // The inbox keeps its messages for its next receiver.
        match self.name {
            Some(_) => self.queue.on_receiver_dropped(&self.prefetched),
            None => self.queue.give_back(mem::take(&mut self.prefetched)),
        }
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
    flow: Arc<NodeFlow>,
    state: Mutex<State>,
    room: Notify,
    label: OnceLock<Cow<'static, str>>,
    /// Set if the receiver is the forwarder of a topic.
    direct: OnceLock<Arc<dyn DirectDelivery>>,
    /// Approximately how many entries are left in the receiver's current batch.
    prefetched: AtomicUsize,
    /// The additional publications in that batch: a run of `n` is one entry, and adds `n - 1` here.
    prefetched_in_runs: AtomicUsize,
    /// The [backlog](partisan_proto::processes::Actor::backlog) of the receiver.
    backlog: AtomicUsize,
    /// Whether the mailbox has shrunk, and the receiver's own buffers have not yet.
    has_shrunk: AtomicBool,
    is_of_library: AtomicBool,
}

#[derive(Debug)]
struct State {
    entries: VecDeque<Entry>,
    /// An empty buffer: the second large one, or the receiver's small one while it has a large one.
    spare: VecDeque<Entry>,
    usage: Usage<SMALL_CAPACITY>,
    /// Below [`SMALL_CAPACITY`], and different for processes that were spawned in a row.
    stagger: u8,
    /// The additional publications in `entries`: a run of `n` is one entry, and adds `n - 1` here.
    in_runs: usize,
    /// Counts the entries, and the inputs that the receiver has skipped and still holds.
    admission: Admission,
    /// The receiver's waker, while it waits for an entry.
    receiver: Option<Waker>,
    has_receiver: bool,
    /// Only a signal can unblock the receiver, so other entries do not wake it.
    waits_for_signal: bool,
    /// Whether a sender is waiting for capacity.
    has_blocked_sender: bool,
    /// A fair mutex that queues the senders waiting for capacity. Allocated on first use.
    waiters: Option<Arc<tokio::sync::Mutex<()>>>,
    /// The forwarders that wait for capacity, with their own mailboxes.
    offerers: Offerers<Weak<MailboxQueue>>,
}

impl State {
    /// Adds an entry without counting it.
    #[inline]
    fn append(&mut self, entry: Entry) {
        if self.entries.len() == self.entries.capacity() {
            self.grow();
        }
        self.entries.push_back(entry);
    }

    #[cold]
    fn grow(&mut self) {
        match self.entries.capacity() {
            // `VecDeque` would allocate four entries, but most processes get one at a time.
            0 => self.entries.reserve_exact(1),
            // The members of a group fill their mailboxes in step. If all doubled from the same size,
            // one message would reallocate them all, and keep its forwarder's thread for long.
            SMALL_CAPACITY => self.entries.reserve_exact(1 + usize::from(self.stagger)),
            _ => self.entries.reserve(1),
        }
    }

    /// Adds an entry with a payload of `bytes`, even if the mailbox is full.
    #[inline]
    fn push(&mut self, bytes: usize, entry: Entry, mut flow: &NodeFlow) {
        if self.admission.add(bytes, &mut flow) {
            self.append(entry);
        } else {
            self.on_refused(entry, flow);
        }
    }

    #[cold]
    fn on_refused(&self, entry: Entry, flow: &NodeFlow) {
        if self.admission.is_closed() {
            flow.losses.record_payloads(LossCause::NoReceiver, entry.as_message());
        } else if self.admission.dropped() == 1 {
            tracing::warn!(
                "the inbox is full and was never opened: messages are dropped until it is; \
                 call `Node::inbox` and receive, or send to registered names"
            );
        }
    }

    #[inline]
    fn push_message(&mut self, lane: PeerLane, relayed: bool, payload: Bytes, flow: &NodeFlow) {
        let PeerLane { peer: from, channel, .. } = lane;
        self.push(payload.len(), Entry::Message(Message { from, channel, relayed, payload }), flow);
    }

    /// Whether waiting senders can proceed now. If so, clears the flag that says they are waiting.
    fn releases_senders(&mut self) -> bool {
        self.admission.admits_local() && mem::take(&mut self.has_blocked_sender)
    }
}

impl MailboxQueue {
    pub(crate) fn new(
        owner: Option<Serial>,
        (messages, bytes): (usize, usize),
        flow: Arc<NodeFlow>,
    ) -> Self {
        Self::with_admission(owner, Admission::new(Load { messages, bytes }), flow)
    }

    pub(super) fn with_admission(
        owner: Option<Serial>,
        admission: Admission,
        flow: Arc<NodeFlow>,
    ) -> Self {
        let state = Mutex::new(State {
            entries: VecDeque::new(),
            spare: VecDeque::new(),
            usage: Usage::NONE,
            stagger: owner.map_or(0, |owner| (owner.0 % SMALL_CAPACITY as u64) as u8),
            in_runs: 0,
            admission,
            receiver: None,
            has_receiver: true,
            waits_for_signal: false,
            has_blocked_sender: false,
            waiters: None,
            offerers: Offerers::NONE,
        });

        Self {
            owner,
            flow,
            state,
            room: Notify::new(),
            label: OnceLock::new(),
            direct: OnceLock::new(),
            prefetched: AtomicUsize::new(0),
            prefetched_in_runs: AtomicUsize::new(0),
            backlog: AtomicUsize::new(0),
            has_shrunk: AtomicBool::new(false),
            is_of_library: AtomicBool::new(false),
        }
    }

    /// Moves messages from the front of `arrived` into this mailbox, as long as they have the same
    /// destination as the first one. Returns `false` if the mailbox does not admit the next one.
    pub(crate) fn push_run(&self, lane: PeerLane, arrived: &mut VecDeque<Arrived>) -> bool {
        let mut state = self.state.lock();
        let mut flow = &*self.flow;
        let mut last: Option<Destination> = None;
        let mut is_admitted = true;

        while is_admitted
            && let Some(Arrived { destination, .. }) = arrived.front()
            && last.as_ref().is_none_or(|last| last == destination)
        {
            let arrival = Arrival::Plain(destination);
            is_admitted = state.admission.admits(arrival, lane.sender(), &mut flow);
            if is_admitted && let Some(Arrived { destination, payload }) = arrived.pop_front() {
                state.push_message(lane, false, payload, flow);
                last = Some(destination);
            }
        }

        self.wake(state);
        is_admitted
    }

    /// Adds a local message. Returns the payload if the mailbox is full or its process has exited.
    pub(crate) fn push_local(&self, lane: PeerLane, payload: Bytes) -> Result<(), Bytes> {
        let mut state = self.state.lock();
        let has_ended = state.admission.is_closed() && self.owner.is_some();
        if has_ended || !state.admission.admits_local() {
            return Err(payload);
        }
        state.push_message(lane, false, payload, &self.flow);
        self.wake(state);
        Ok(())
    }

    /// Adds a message even if the mailbox is full, because its sender already waited for capacity.
    pub(crate) fn push_admitted(&self, lane: PeerLane, relayed: bool, payload: Bytes) {
        let mut state = self.state.lock();
        state.push_message(lane, relayed, payload, &self.flow);
        self.wake(state);
    }

    /// Calls `change` on the admission state, then wakes waiting senders if there is capacity.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Admission, &mut &NodeFlow) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.admission, &mut &*self.flow);
        if state.releases_senders() {
            drop(state);
            self.on_room();
        }
        result
    }

    /// Adds a request. Fails if the mailbox is full or its process has exited.
    #[inline]
    pub(crate) fn push_request(&self, reply_to: ReplyTo, payload: Bytes) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if state.admission.is_closed() {
            return Err(Failure::NoProcess);
        }
        if !state.admission.admits_request(&payload) {
            return Err(Failure::Overloaded);
        }
        state.push(payload.len(), Entry::Request(reply_to, payload), &self.flow);
        self.wake(state);
        Ok(())
    }

    /// Adds a signal, even if the mailbox is full. Returns `false` if it is closed.
    pub(crate) fn push_signal(&self, signal: Signal) -> bool {
        let mut state = self.state.lock();
        let is_open = !state.admission.is_closed();
        if is_open {
            state.append(Entry::Signal(Box::new(signal)));
            state.waits_for_signal = false;
        }
        self.wake(state);
        is_open
    }

    /// Tells a subscribed process that it has missed broadcasts.
    pub(crate) fn report_missed(&self, handler: HandlerId, count: u64) {
        let mut state = self.state.lock();
        let trailing = state.entries.iter_mut().rev().map_while(|entry| match entry {
            Entry::Signal(signal) => Some(&mut **signal),
            _ => None,
        });
        let signal = Signal::report_missed(trailing, handler, count);
        drop(state);
        signal.into_iter().for_each(|signal| _ = self.push_signal(signal));
    }

    /// Wakes the receiver if it waits and there is an entry for it.
    #[inline]
    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let has_work = !state.entries.is_empty() && !state.waits_for_signal;
        let receiver = if has_work { state.receiver.take() } else { None };
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }

    /// Waits for capacity, in FIFO order. Only the first waiter is woken.
    pub(crate) async fn room(&self) {
        let waiters = Arc::clone(self.state.lock().waiters.get_or_insert_default());
        let _first = waiters.lock().await;
        loop {
            let mut room = std::pin::pin!(self.room.notified());
            room.as_mut().enable();
            {
                let mut state = self.state.lock();
                if state.admission.admits_local() {
                    return;
                }
                state.has_blocked_sender = true;
            }
            room.await;
        }
    }

    fn on_room(&self) {
        self.room.notify_waiters();
        self.wake_offerer();
    }

    /// Refills the receiver's batch. Returns `false` once the mailbox is closed and empty.
    #[inline]
    pub(crate) fn poll_refill(
        self: &Arc<Self>,
        prefetched: &mut VecDeque<Entry>,
        held: Load,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        // Yield cooperatively, so that a mailbox that is never empty cannot starve other tasks.
        let unit = ready!(poll_unit(cx));
        let outcome = self.take(prefetched, held, Some(cx.waker()));
        if outcome == Taken::Nothing {
            return Poll::Pending;
        }
        unit.pay();
        Poll::Ready(outcome == Taken::Some)
    }

    /// Moves all entries into `prefetched`, which must be empty. If there are none, registers
    /// `receiver` to be woken by the next one. `held` is the load of the inputs that the receiver
    /// has skipped, which still count against the mailbox's limits.
    pub(crate) fn take(
        self: &Arc<Self>,
        prefetched: &mut VecDeque<Entry>,
        held: Load,
        receiver: Option<&Waker>,
    ) -> Taken {
        let mut state = self.state.lock();
        self.record_usage(&mut state);
        state.move_entries(prefetched);
        self.set_prefetched(prefetched.len());
        self.prefetched_in_runs.store(mem::take(&mut state.in_runs), Ordering::Relaxed);
        state.waits_for_signal = false;

        let is_closed = state.admission.is_closed();
        if prefetched.is_empty() && state.admission.load() == held && !is_closed {
            // Nothing has changed since the receiver last took something.
            state.receiver = receiver.cloned();
            return Taken::Nothing;
        }

        state.receiver = if prefetched.is_empty() { receiver.cloned() } else { None };
        state.admission.set_load(held, &mut &*self.flow);
        let releases_senders = state.releases_senders();
        drop(state);
        if releases_senders {
            self.on_room();
        }

        match (prefetched.is_empty(), is_closed) {
            (false, _) => Taken::Some,
            (true, false) => Taken::Nothing,
            (true, true) => Taken::Closed,
        }
    }

    /// Removes the entries that must not be received any more.
    pub(crate) fn retain(self: &Arc<Self>, keep: impl Fn(&Entry) -> bool) {
        let mut state = self.state.lock();
        self.record_usage(&mut state);
        state.entries.retain(keep);
    }

    fn give_back(&self, prefetched: VecDeque<Entry>) {
        let mut state = self.state.lock();
        self.set_prefetched(0);
        let mut load = state.admission.load();
        prefetched.iter().filter_map(Entry::bytes).for_each(|bytes| load.add(bytes));
        state.admission.set_load(load, &mut &*self.flow);
        prefetched.into_iter().rev().for_each(|entry| state.entries.push_front(entry));
    }

    /// The number and size of the queued entries, excluding signals.
    pub(crate) fn load(&self) -> Load {
        self.state.lock().admission.load()
    }

    /// How many entries are queued, including signals.
    pub(crate) fn entry_count(&self) -> usize {
        self.state.lock().entries.len()
    }

    /// How many messages and requests are queued.
    pub(crate) fn len(&self) -> usize {
        self.load().messages
    }

    /// Rejects further messages. Queued ones can still be received.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.admission.close(&mut &*self.flow);
        self.drop_unhandled(&mut state);
        let receiver = state.receiver.take();
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        self.on_room();
    }
}

impl Drop for MailboxQueue {
    fn drop(&mut self) {
        self.state.lock().admission.close(&mut &*self.flow);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mailboxes_that_fill_in_step_grow_at_different_entries() {
        let mailboxes = (0..SMALL_CAPACITY as u64)
            .map(|serial| MailboxQueue::new(Some(Serial(serial)), (1, 1), Arc::default()));
        let mut growths = Vec::new();
        for mailbox in mailboxes {
            for number in 0..1_000 {
                let capacity = mailbox.state.lock().entries.capacity();
                mailbox.push_signal(Signal::Timer { number, payload: Bytes::new() });
                let grown = mailbox.state.lock().entries.capacity();
                if grown > capacity && capacity > SMALL_CAPACITY {
                    assert_eq!(grown, 2 * capacity);
                    growths.push(number);
                }
            }
        }
        growths.sort_unstable();
        assert!(growths.len() > 40 && growths.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
