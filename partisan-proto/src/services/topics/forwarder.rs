//! The forwarder: a process that delivers one topic's publications to the subscribers on its node,
//! and detects losses by their sequence numbers.
//!
//! A *feed* is the numbered sequence of publications from one server on one path, and a *stamp* is
//! a position in it. A *watermark* announces the next stamp of an idle feed, which reveals a loss
//! at its tail. A *gap* is a loss of unknown size.

mod shared;

pub(super) use shared::SharedForwarder;

use alloc::borrow::Cow;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::{iter, mem};

use bytes::Bytes;

use super::messages::{FeedPath, ForwarderMessage, Run, ServerMessage, Stamp};
use super::progress::POLL_INTERVAL;
use super::record::EventRun;
use super::reorder::{Early, ReorderBuffer};
use super::{TopicEvent, TopicName, TopicServer, WhenFull, meaning, record};
use crate::interface::Signal;
use crate::processes::description::{Description, Payload};
use crate::processes::offer::{ROOM_NUMBER, RunMailboxes, turn_at};
use crate::processes::retry::Retry;
use crate::processes::{Actor, ActorContext, Input, Offer};
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::ordered::OrderedMap;
use crate::types::{
    ChannelId, Duration, ExitReason, Instant, LossCause, NodeId, ProcessId, Serial, read_flat,
};
use crate::wire::detach;

/// The maximum number of feeds that a forwarder counts. Beyond that it forgets them, and reports a
/// gap.
pub(super) const MAX_FEEDS: usize = 1 << 16;
/// A forwarder keeps the feeds of this many servers that are gone.
pub(super) const MAX_GONE: usize = 1 << 7;
/// How long a forwarder collects losses before it reports them to its server.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// A forwarder confirms its progress to a publisher after this many bytes, at most once per poll
/// interval.
const PROGRESS_BYTES: usize = 16 << 10;
/// How many publications a subscriber gets in separate buffers after it has missed one. A slow
/// subscriber may get only one publication of each batch, and a shared buffer would pin the whole
/// batch in memory.
const DETACHED_COPIES: u16 = u16::MAX;

/// The forwarder of one topic.
#[derive(Debug)]
pub(super) struct Forwarder {
    server: ProcessId,
    /// The monitor on the server. A killed server cannot stop its forwarders, so they stop
    /// themselves.
    monitor: u64,
    topic: TopicName,
    subscribers: OrderedMap<Serial, Subscriber>,
    /// The current feed for each publishing server and path.
    feeds: OrderedMap<(Run, FeedPath), Feed>,
    /// The servers that are gone and have a feed, the oldest first.
    gone: VecDeque<Run>,
    /// The copies of the last publication that wait for room, by their subscribers.
    blocked: OrderedMap<Serial, Offer>,
    /// The remainder of the batch that the blocked publication came in, with its sender and
    /// channel.
    rest: Option<((NodeId, ChannelId), Bytes)>,
    reorder: ReorderBuffer,
    retry: Retry,
    /// Asks the server whether the subscribers that block this forwarder are still subscribed.
    poll: ReceiverPoll,
    unreported: Unreported,
}

#[derive(Debug)]
struct Feed {
    /// The identifier of the feed, and the sequence number that is expected next.
    next: (u64, u64),
    /// The bytes received since the last confirmation.
    bytes: usize,
    /// The earliest time for the next unrequested confirmation.
    due: Instant,
}

/// What all subscribers together have lost since the last report to the server.
#[derive(Debug, Default)]
struct Unreported {
    missed: u64,
    gaps: u64,
    timer: Option<u64>,
}

/// A subscriber, and the losses that it must learn of before its next publication.
#[derive(Debug, Default)]
struct Subscriber {
    when_full: WhenFull,
    missed: u64,
    has_gap: bool,
    /// How many more publications it gets in separate buffers: see [`DETACHED_COPIES`].
    detached_copies: u16,
}

impl Forwarder {
    pub(super) fn new(server: ProcessId, topic: TopicName) -> Self {
        Self {
            server,
            monitor: 0,
            topic,
            subscribers: OrderedMap::new(),
            feeds: OrderedMap::new(),
            gone: VecDeque::new(),
            blocked: OrderedMap::new(),
            rest: None,
            reorder: ReorderBuffer::default(),
            retry: Retry::default(),
            poll: ReceiverPoll::default(),
            unreported: Unreported::default(),
        }
    }

    /// Delivers a batch by [`Forwarder::deliver_run`], and confirms it if that is due.
    fn on_run(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        message: &mut Bytes,
    ) -> Option<()> {
        let key = self.deliver_run(cx.runs?, from, message, |_| true)?;
        cx.count_copies(self.subscribers.len());
        if let Some(feed) = self.feeds.get_mut(&key).filter(|it| it.must_confirm(cx.now(), 0)) {
            feed.confirm(cx, from.0, &self.topic, key);
        }
        Some(())
    }

    /// The fast path: takes a whole batch, delivers it as one mailbox entry, and returns its feed. Does
    /// nothing unless the batch continues an eligible feed without a loss, and every subscriber has room
    /// for all of it.
    fn deliver_run(
        &mut self,
        mailboxes: &dyn RunMailboxes,
        from: (NodeId, ChannelId),
        message: &mut Bytes,
        is_eligible: impl FnOnce(&Feed) -> bool,
    ) -> Option<(Run, FeedPath)> {
        let (first, load) = EventRun::measure(message)?;
        let key = (first.run, first.path);
        let feed = self.feeds.get_mut(&key);
        let feed = feed.filter(|it| it.next == (first.feed, first.number) && is_eligible(it))?;

        let is_ready = |(to, it): (&Serial, &Subscriber)| {
            it.is_up_to_date() && it.detached_copies == 0 && mailboxes.has_room(*to, load)
        };
        self.subscribers.iter().all(is_ready).then_some(())?;

        feed.next = (first.feed, first.number.saturating_add(load.messages as u64));
        feed.bytes = feed.bytes.saturating_add(message.len());
        // The last subscriber gets the original, because the first clone of a buffer allocates.
        let runs = iter::repeat_n(EventRun::new(mem::take(message), load), self.subscribers.len());
        for (run, to) in runs.zip(self.subscribers.keys()) {
            mailboxes.add(*to, from, run);
        }
        Some(key)
    }

    /// Handles a control message, or a batch one publication at a time. Buffers those that are out
    /// of order, and keeps the rest of the batch for later if a subscriber blocks.
    fn on_message(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        payload: &Bytes,
    ) {
        let (node, _) = from;
        let mut rest = &payload[..];
        while let Some((stamp, event)) = record::take(&mut rest) {
            if is_early(&self.feeds, stamp) {
                let event = Some(Bytes::copy_from_slice(event));
                self.reorder.insert(cx, Early { from, stamp, event });
            } else if self.advance_feed(cx, node, stamp, Some(event.len())) {
                self.deliver(cx, from, payload, event);
            }
            if self.is_full() {
                self.rest = Some((from, payload.slice_ref(rest)));
                return;
            }
        }

        // A payload that holds no publication is a control message.
        if rest.len() == payload.len()
            && let Ok(message) = read_flat(payload)
        {
            self.on_control_message(cx, node, message);
        }
    }

    /// Delivers the buffered publications that are due.
    fn deliver_reordered(&mut self, cx: &mut ActorContext<'_>) {
        while !self.is_full() {
            let Some(early) = self.reorder.pop(|stamp| is_early(&self.feeds, stamp)) else {
                return self.reorder.set_timer(cx);
            };
            let Early { from, stamp, event } = early;
            if self.advance_feed(cx, from.0, stamp, event.as_ref().map(Bytes::len))
                && let Some(event) = event
            {
                self.deliver(cx, from, &event, &event);
            }
        }
    }

    fn on_control_message(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        message: ForwarderMessage,
    ) {
        match message {
            ForwarderMessage::Watermark(stamp) if is_early(&self.feeds, stamp) => {
                let early = Early { from: (from, ChannelId::DEFAULT), stamp, event: None };
                self.reorder.insert(cx, early);
            }
            ForwarderMessage::Watermark(stamp) => _ = self.advance_feed(cx, from, stamp, None),
            ForwarderMessage::NeverSent(Stamp { run, path, feed, number }) => {
                // A duplicate of this notice may arrive after the feed has recovered.
                if self.feeds.get(&(run, path)).is_some_and(|known| known.next == (feed, number)) {
                    self.feeds.remove(&(run, path));
                    self.on_loss(cx, None);
                }
            }

            // The remaining messages are only valid from the local server.
            _ if from != cx.me().node => {}
            ForwarderMessage::Add(process, when_full) => {
                if process != cx.me().serial {
                    self.subscribers.entry(process).or_default().when_full = when_full;
                }
                let added = ServerMessage::Added(self.topic.clone(), cx.me().serial);
                cx.send(&self.server.into(), added.write());
            }
            ForwarderMessage::Remove(process) => _ = self.subscribers.remove(&process),
            ForwarderMessage::Gap => self.on_loss(cx, None),
            ForwarderMessage::Gone(run) => self.on_gone(run),
        }
    }

    /// Marks a server as gone but keeps its feeds, so that its late publications are still dropped.
    /// Feeds are evicted by count and not by age, because a suspended relay can delay a publication
    /// indefinitely.
    fn on_gone(&mut self, run: Run) {
        if self.feeds.keys().any(|(other, _)| *other == run) {
            self.gone.retain(|other| *other != run);
            self.gone.push_back(run);
        }
        if self.gone.len() > MAX_GONE {
            let oldest = self.gone.pop_front();
            self.feeds.retain(|(other, _), _| Some(*other) != oldest);
        }
    }

    /// Advances a feed to `stamp`, and reports any loss to the subscribers. `length` is the size of
    /// the publication, or `None` for a watermark. Returns `false` for a late stamp, whose
    /// publication must be dropped because it was already delivered or reported as missed.
    fn advance_feed(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        stamp: Stamp,
        length: Option<usize>,
    ) -> bool {
        let Stamp { run, path, feed, number } = stamp;
        let (known, missed) = match self.feeds.get_mut(&(run, path)) {
            Some(known) => {
                let (known_feed, next_number) = known.next;
                let expected = if known_feed == feed { next_number } else { 0 };
                (known, Some(number.saturating_sub(expected)))
            }
            // This feed may have been evicted, so a nonzero number shows a loss of unknown size.
            None => {
                let is_full = self.feeds.len() >= MAX_FEEDS;
                if is_full {
                    self.feeds.clear();
                }
                let new = Feed { next: (feed, number), bytes: 0, due: cx.now() };
                let missed = (number == 0 && !is_full).then_some(0);
                (self.feeds.entry((run, path)).or_insert(new), missed)
            }
        };

        let is_watermark = length.is_none();
        let is_late = (feed, number) < known.next;
        if !is_late {
            // A watermark takes no number of its own.
            known.next = (feed, number.saturating_add(u64::from(!is_watermark)));
        }
        known.bytes = known.bytes.saturating_add(record::HEAD + length.unwrap_or(0));

        // A late stamp is confirmed too, so that the publisher can check that the newer one was not
        // corrupt.
        if is_watermark || known.must_confirm(cx.now(), 0) || (is_late && cx.now() >= known.due) {
            known.confirm(cx, from, &self.topic, (run, path));
        }

        if !is_late && missed != Some(0) {
            self.on_loss(cx, missed);
        }
        !is_late
    }

    /// Reports a loss to all subscribers. `missed` is `None` if its size is unknown.
    fn on_loss(&mut self, cx: &mut ActorContext<'_>, missed: Option<u64>) {
        cx.record_loss(LossCause::PublicationMissed, missed.unwrap_or(0));
        for subscriber in self.subscribers.values_mut() {
            subscriber.missed = subscriber.missed.saturating_add(missed.unwrap_or(0));
            subscriber.has_gap |= missed.is_none();
            self.unreported.add(cx, missed);
        }
        self.catch_up(cx);
    }

    /// Offers one publication to each subscriber. `event` must be a slice of `message`.
    fn deliver(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        message: &Bytes,
        event: &[u8],
    ) {
        let (node, channel) = from;
        for (to, subscriber) in self.subscribers.iter_mut() {
            let pinned_bytes = if subscriber.detached_copies > 0 { message.len() } else { 0 };
            subscriber.detached_copies = subscriber.detached_copies.saturating_sub(1);
            let wake = subscriber.wake(cx);
            let copy = || {
                let payload = detach(message.slice_ref(event), pinned_bytes);
                Offer { wake, ..Offer::new(*to, node, channel, payload) }
            };

            // A publication must not overtake the notice of an earlier loss.
            if subscriber.report_losses(cx, &self.topic, *to) && cx.offer(copy()) {
                continue;
            }

            match subscriber.when_full {
                WhenFull::Miss => {
                    subscriber.missed = subscriber.missed.saturating_add(1);
                    subscriber.detached_copies = DETACHED_COPIES;
                    self.unreported.add(cx, Some(1));
                    cx.record_loss(LossCause::SlowSubscriber, 1);
                }
                WhenFull::Wait => {
                    self.blocked.insert(*to, copy());
                    self.retry.on_blocked(cx);
                }
            }
            self.retry.set(cx);
        }
    }

    /// Tells the subscribers what they have missed, and gives them the copies that wait.
    fn catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let mut is_done = true;
        for (to, subscriber) in self.subscribers.iter_mut() {
            is_done &= subscriber.report_losses(cx, &self.topic, *to);
        }
        let is_up_to_date = |to| self.subscribers.get(&to).is_none_or(Subscriber::is_up_to_date);
        self.blocked.retain(|to, copy| !(is_up_to_date(*to) && cx.offer(copy.clone())));
        match is_done && self.blocked.is_empty() {
            true => self.retry.on_progress(),
            false => self.retry.set(cx),
        }
    }

    /// Like [`Forwarder::catch_up`], for one subscriber whose mailbox has room.
    fn on_turn(&mut self, cx: &mut ActorContext<'_>, to: Serial) {
        let subscriber = self.subscribers.get_mut(&to);
        let is_done = subscriber.is_none_or(|it| it.report_losses(cx, &self.topic, to))
            && self.blocked.get(&to).is_none_or(|copy| cx.offer(copy.clone()));
        if is_done {
            self.blocked.remove(&to);
            // The rest of the batch must queue behind the other forwarders that wait for this mailbox.
            cx.offer(Offer::end_of_turn(cx.me(), to));
            self.continue_batch(cx);
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, number: u64) {
        self.reorder.on_timer(number, self.is_full());
        if self.retry.on_timer(number) {
            self.resume(cx);
            if number != ROOM_NUMBER && self.retry.is_slow() {
                // The wait is long, so the blocked subscribers may have unsubscribed meanwhile.
                self.poll.ask(cx, self.server, self.topic.as_wire(), &self.blocked);
            }
        } else if self.unreported.timer == Some(number) {
            let Unreported { missed, gaps, .. } = mem::take(&mut self.unreported);
            let lost = ServerMessage::Lost { topic: self.topic.clone(), missed, gaps };
            cx.send(&self.server.into(), lost.write());
        }
    }

    /// Drops the subscribers that a poll has found to be gone. The server's own notice is stuck
    /// behind the backlog.
    fn on_left(&mut self, cx: &mut ActorContext<'_>, left: &[Serial]) {
        for process in left {
            self.subscribers.remove(process);
            self.blocked.remove(process);
        }
        self.resume(cx);
    }

    /// Retries the blocked copies, and continues with the interrupted batch once all are delivered.
    fn resume(&mut self, cx: &mut ActorContext<'_>) {
        self.catch_up(cx);
        self.continue_batch(cx);
    }

    fn continue_batch(&mut self, cx: &mut ActorContext<'_>) {
        if let Some((from, rest)) = self.rest.take_if(|_| self.blocked.is_empty()) {
            self.on_message(cx, from, &rest);
        }
    }

    /// Tells the subscribers that their subscriptions have ended, and exits.
    fn on_server_down(&mut self, cx: &mut ActorContext<'_>) {
        let ended = self.topic.notice(&TopicEvent::Ended);
        // A connection that is about to deliver directly must find no subscriber after this notice.
        for serial in mem::take(&mut self.subscribers).into_keys() {
            cx.send(&ProcessId { serial, ..self.server }.into(), ended.clone());
        }
        cx.end(ExitReason::Shutdown);
    }
}

impl Actor for Forwarder {
    fn is_of_library(&self) -> bool {
        true
    }

    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.monitor = cx.monitor(self.server);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { from, channel, mut payload } => {
                // The fast path takes a whole run of publications at once.
                if self.on_run(cx, (from, channel), &mut payload).is_none() {
                    self.on_message(cx, (from, channel), &payload);
                }
            }
            Input::Signal(signal @ Signal::Timer { number, .. }) => match turn_at(&signal) {
                Some(subscriber) => self.on_turn(cx, subscriber),
                None => self.on_timer(cx, number),
            },
            Input::Signal(Signal::Down { .. }) => self.on_server_down(cx),
            Input::Signal(signal) => {
                if let Some(left) = self.poll.on_signal(&signal) {
                    self.on_left(cx, &left);
                }
            }
            Input::Request { .. } => {}
        }

        if !self.reorder.is_empty() {
            self.deliver_reordered(cx);
        }
    }

    fn is_full(&self) -> bool {
        !self.blocked.is_empty()
    }

    fn awaits(&self, number: u64) -> bool {
        number == self.monitor
    }

    fn label(&self) -> Cow<'static, str> {
        let kind = if self.topic.is_pattern() { "pattern" } else { "topic" };
        format!("{kind} {}", self.topic).into()
    }

    fn describe(&self) -> Description {
        Description::library().unpacking(|payload| {
            let Payload::Message(mut message) = payload else { return Vec::new() };
            let records = iter::from_fn(|| record::take(&mut message));
            records.filter_map(|(_, event)| meaning(event)).collect()
        })
    }
}

/// Whether a publication that precedes this stamp in its feed is missing.
#[inline]
fn is_early(feeds: &OrderedMap<(Run, FeedPath), Feed>, stamp: Stamp) -> bool {
    let Stamp { run, path, feed, number } = stamp;
    number > 0 && feeds.get(&(run, path)).is_none_or(|known| known.next < (feed, number))
}

impl Feed {
    /// Whether the publisher is owed a confirmation once this many more bytes have arrived.
    fn must_confirm(&self, now: Instant, bytes: usize) -> bool {
        self.bytes.saturating_add(bytes) >= PROGRESS_BYTES && now >= self.due
    }

    /// Tells the publisher's server how far this feed has come.
    fn confirm(
        &mut self,
        cx: &mut ActorContext<'_>,
        publisher: NodeId,
        topic: &TopicName,
        (run, path): (Run, FeedPath),
    ) {
        self.bytes = 0;
        self.due = cx.now() + POLL_INTERVAL;
        let (feed, number) = self.next;
        let confirmed = ServerMessage::Confirmed(topic.clone(), Stamp { run, path, feed, number });
        cx.relay(TopicServer::on(publisher).target(), confirmed.write());
    }
}

impl Unreported {
    /// Counts one subscriber's loss. `missed` is `None` if its size is unknown.
    fn add(&mut self, cx: &mut ActorContext<'_>, missed: Option<u64>) {
        self.missed = self.missed.saturating_add(missed.unwrap_or(0));
        self.gaps += u64::from(missed.is_none());
        self.timer.get_or_insert_with(|| cx.send_after(REPORT_DELAY, cx.me(), Bytes::new()));
    }
}

impl Subscriber {
    const fn is_up_to_date(&self) -> bool {
        self.missed == 0 && !self.has_gap
    }

    /// The process to wake when this subscriber's mailbox has room: the forwarder, if it waits for
    /// that.
    fn wake(&self, cx: &ActorContext<'_>) -> Option<Serial> {
        (self.when_full == WhenFull::Wait).then_some(cx.me().serial)
    }

    /// Tells the subscriber what it has missed. Returns `false` if its mailbox is full.
    #[inline]
    fn report_losses(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName, to: Serial) -> bool {
        let wake = self.wake(cx);
        let mut offer = |event: TopicEvent<()>| {
            let notice = Offer::new(to, cx.me().node, ChannelId::DEFAULT, topic.notice(&event));
            cx.offer(Offer { wake, ..notice })
        };
        if self.missed > 0 && offer(TopicEvent::Missed(self.missed)) {
            self.missed = 0;
        }
        if self.has_gap && offer(TopicEvent::Gap) {
            self.has_gap = false;
        }
        self.is_up_to_date()
    }
}
