//! The process that passes the publications of one topic on to its subscribers on one node.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::iter;

use bytes::Bytes;

use super::news::{CourierNews, Run, ServerNews, Stamp, Way};
use super::progress::LOOK;
use super::record::EventRun;
use super::{TopicEvent, TopicName, TopicServer, WhenFull, meaning, record};
use crate::interface::Signal;
use crate::processes::description::{Description, Payload};
use crate::processes::offer::ROOM_NUMBER;
use crate::processes::retry::Retry;
use crate::processes::{Actor, ActorContext, Input, Offer};
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::{
    ChannelId, Duration, ExitReason, Instant, NodeId, ProcessId, Serial, read_flat,
};
use crate::wire::detach;

/// The most feeds that a courier counts. Beyond that it forgets them, and tells of a gap.
pub(super) const MAX_FEEDS: usize = 1 << 16;
/// A courier keeps the feeds of this many servers that are gone.
pub(super) const MAX_GONE: usize = 1 << 7;
/// How long a courier collects losses before it reports them to its server.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// A courier shows its progress to a publisher after this many bytes, at most once for each look.
const PROGRESS_BYTES: usize = 16 << 10;
/// A subscriber that has missed a publication gets this many as copies of their own. It may get only one
/// of each message, which would keep the memory of the whole message.
const OWN_COPIES: u16 = u16::MAX;

/// The courier of one topic.
#[derive(Debug)]
pub(super) struct Courier {
    server: ProcessId,
    /// The monitor on the server, which cannot end its couriers when it is killed.
    monitor: u64,
    topic: TopicName,
    subscribers: BTreeMap<Serial, Subscriber>,
    /// The feed on each way of each publishing node.
    feeds: BTreeMap<(Run, Way), Feed>,
    /// The servers that are gone and have a feed, the oldest first.
    gone: VecDeque<Run>,
    /// The copies of the last publication that wait for room.
    blocked: Vec<Offer>,
    /// The publications that came in the same message behind that one.
    rest: Option<((NodeId, ChannelId), Bytes)>,
    retry: Retry,
    left: ReceiverPoll,
    unreported: Unreported,
}

#[derive(Debug)]
struct Feed {
    /// The number of the feed, and that of its next publication.
    next: (u64, u64),
    /// The bytes since the last confirmation, and the earliest time of the next one.
    bytes: usize,
    due: Instant,
}

/// What all subscribers together have lost since the last report to the server.
#[derive(Debug, Default)]
struct Unreported {
    missed: u64,
    gaps: u64,
    timer: Option<u64>,
}

/// A subscriber, and what it must be told before its next publication.
#[derive(Debug, Default)]
struct Subscriber {
    when_full: WhenFull,
    missed: u64,
    has_gap: bool,
    own_copies: u16,
}

impl Courier {
    pub(super) fn new(server: ProcessId, topic: TopicName) -> Self {
        Self {
            server,
            monitor: 0,
            topic,
            subscribers: BTreeMap::new(),
            feeds: BTreeMap::new(),
            gone: VecDeque::new(),
            blocked: Vec::new(),
            rest: None,
            retry: Retry::default(),
            left: ReceiverPoll::default(),
            unreported: Unreported::default(),
        }
    }

    /// Passes a message on as a whole, if it continues a feed and each subscriber has room for all of it.
    fn deliver_run(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        message: &Bytes,
    ) -> Option<()> {
        let (mailboxes, (first, run)) = (cx.runs?, EventRun::read(message)?);
        let feed = self.feeds.get_mut(&(first.run, first.way));
        let (feed, load) = (feed.filter(|it| it.next == (first.feed, first.number))?, run.load());
        let is_ready = |(to, it): (&Serial, &Subscriber)| {
            it.is_told() && it.own_copies == 0 && mailboxes.has_room(*to, load)
        };
        self.subscribers.iter().all(is_ready).then_some(())?;
        self.subscribers.keys().for_each(|to| mailboxes.add(*to, from, run.clone()));
        // The run counts as its last publication, with the bytes of all.
        feed.next.1 += load.messages as u64 - 1;
        let last = Stamp { number: feed.next.1, ..first };
        self.count(cx, from.0, last, Some(message.len() - record::HEAD));
        Some(())
    }

    fn on_message(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        payload: &Bytes,
    ) {
        let mut rest = &payload[..];
        while let Some((stamp, event)) = record::take(&mut rest) {
            if self.count(cx, from.0, stamp, Some(event.len())) {
                self.deliver(cx, from, payload, event);
            }
            if self.is_full() {
                self.rest = Some((from, payload.slice_ref(rest)));
                return;
            }
        }
        if rest.len() == payload.len()
            && let Ok(news) = read_flat(payload)
        {
            self.on_news(cx, from.0, news);
        }
    }

    fn on_news(&mut self, cx: &mut ActorContext<'_>, from: NodeId, news: CourierNews) {
        match news {
            CourierNews::Tally(stamp) => _ = self.count(cx, from, stamp, None),
            CourierNews::NeverSent(Stamp { run, way, feed, number }) => {
                if self.feeds.get(&(run, way)).is_some_and(|known| known.next == (feed, number)) {
                    self.feeds.remove(&(run, way));
                    self.on_loss(cx, None);
                }
            }
            _ if from != cx.me().node => {}
            CourierNews::Add(process, when_full) => {
                if process != cx.me().serial {
                    self.subscribers.entry(process).or_default().when_full = when_full;
                }
                let added = ServerNews::Added(self.topic.clone(), cx.me().serial);
                cx.send(&self.server.into(), added.write());
            }
            CourierNews::Remove(process) => _ = self.subscribers.remove(&process),
            CourierNews::Gap => self.on_loss(cx, None),
            CourierNews::Gone(run) => self.on_gone(run),
        }
    }

    /// Keeps the feeds of a server that is gone, so that its late publications are dropped. No time is
    /// long enough for that: a node that relays them may stand still.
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

    /// Notes that a feed has reached a stamp: that of a publication with this length, or of a tally.
    /// Returns `false` for a stamp that comes late: the subscribers were told that they missed its
    /// publication.
    fn count(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        stamp: Stamp,
        length: Option<usize>,
    ) -> bool {
        let Stamp { run, way, feed, number } = stamp;
        let (known, missed) = match self.feeds.get_mut(&(run, way)) {
            Some(known) => {
                let expected = if known.next.0 == feed { known.next.1 } else { 0 };
                (known, Some(number.saturating_sub(expected)))
            }
            // The courier may have forgotten this feed, so the number says nothing.
            None => {
                let is_full = self.feeds.len() >= MAX_FEEDS;
                if is_full {
                    self.feeds.clear();
                }
                let new = Feed { next: (feed, number), bytes: 0, due: cx.now() };
                let missed = (number == 0 && !is_full).then_some(0);
                (self.feeds.entry((run, way)).or_insert(new), missed)
            }
        };
        let is_late = (feed, number) < known.next;
        if !is_late {
            known.next = (feed, number.saturating_add(length.is_some().into()));
        }
        known.bytes = known.bytes.saturating_add(record::HEAD + length.unwrap_or(0));
        // After a late stamp, the publisher checks that the later one was its own.
        if length.is_none() || ((is_late || known.bytes >= PROGRESS_BYTES) && cx.now() >= known.due)
        {
            (known.bytes, known.due) = (0, cx.now() + LOOK);
            let (feed, number) = known.next;
            let confirmed =
                ServerNews::Confirmed(self.topic.clone(), Stamp { feed, number, ..stamp });
            cx.relay(TopicServer::on(from).target(), confirmed.write());
        }
        if !is_late && missed != Some(0) {
            self.on_loss(cx, missed);
        }
        !is_late
    }

    /// All subscribers have missed this many publications, or an unknown number.
    fn on_loss(&mut self, cx: &mut ActorContext<'_>, missed: Option<u64>) {
        for subscriber in self.subscribers.values_mut() {
            subscriber.missed = subscriber.missed.saturating_add(missed.unwrap_or(0));
            subscriber.has_gap |= missed.is_none();
            self.unreported.add(cx, missed);
        }
        self.catch_up(cx);
    }

    /// `event` is a part of `message`.
    fn deliver(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        message: &Bytes,
        event: &[u8],
    ) {
        for (to, subscriber) in &mut self.subscribers {
            let kept = if subscriber.own_copies > 0 { message.len() } else { 0 };
            subscriber.own_copies = subscriber.own_copies.saturating_sub(1);
            let wake = subscriber.wake(cx);
            let copy = || {
                let payload = detach(message.slice_ref(event), kept);
                Offer { wake, ..Offer::new(*to, from.0, from.1, payload) }
            };
            if subscriber.tell(cx, &self.topic, *to) && cx.offer(copy()) {
                continue;
            }
            match subscriber.when_full {
                WhenFull::Miss => {
                    subscriber.missed = subscriber.missed.saturating_add(1);
                    subscriber.own_copies = OWN_COPIES;
                    self.unreported.add(cx, Some(1));
                }
                WhenFull::Wait => {
                    self.blocked.push(copy());
                    self.retry.on_progress();
                }
            }
            self.retry.set(cx);
        }
    }

    /// Tells the subscribers what they have missed, and gives them the copies that wait.
    fn catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let mut is_done = true;
        for (to, subscriber) in &mut self.subscribers {
            is_done &= subscriber.tell(cx, &self.topic, *to);
        }
        let is_told = |to| self.subscribers.get(&to).is_none_or(Subscriber::is_told);
        self.blocked.retain(|copy| !(is_told(copy.to) && cx.offer(copy.clone())));
        match is_done && self.blocked.is_empty() {
            true => self.retry.on_progress(),
            false => self.retry.set(cx),
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, number: u64) {
        if self.retry.on_timer(number) {
            self.go_on(cx);
            if number != ROOM_NUMBER && self.retry.is_slow() {
                self.left.ask(cx, (self.server, self.topic.as_str()), &self.blocked);
            }
        } else if self.unreported.timer == Some(number) {
            let Unreported { missed, gaps, .. } = core::mem::take(&mut self.unreported);
            let lost = ServerNews::Lost { topic: self.topic.clone(), missed, gaps };
            cx.send(&self.server.into(), lost.write());
        }
    }

    /// These subscribers have left. The server's message about them waits behind the publications.
    fn on_left(&mut self, cx: &mut ActorContext<'_>, left: &[Serial]) {
        left.iter().for_each(|process| _ = self.subscribers.remove(process));
        self.blocked.retain(|copy| left.binary_search(&copy.to).is_err());
        self.go_on(cx);
    }

    fn go_on(&mut self, cx: &mut ActorContext<'_>) {
        self.catch_up(cx);
        if let Some((from, rest)) = self.rest.take_if(|_| self.blocked.is_empty()) {
            self.on_message(cx, from, &rest);
        }
    }

    fn on_server_down(&self, cx: &mut ActorContext<'_>) {
        let ended = self.topic.notice(&TopicEvent::Ended);
        for serial in self.subscribers.keys().copied() {
            cx.send(&ProcessId { serial, ..self.server }.into(), ended.clone());
        }
        cx.end(ExitReason::Shutdown);
    }
}

impl Actor for Courier {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.monitor = cx.monitor(self.server);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { from, channel, payload } => {
                if self.deliver_run(cx, (from, channel), &payload).is_none() {
                    self.on_message(cx, (from, channel), &payload);
                }
            }
            Input::Signal(Signal::Timer { number, .. }) => self.on_timer(cx, number),
            Input::Signal(Signal::Down { .. }) => self.on_server_down(cx),
            Input::Signal(signal) => {
                if let Some(left) = self.left.on_signal(&signal) {
                    self.on_left(cx, &left);
                }
            }
            Input::Request { .. } => {}
        }
    }

    fn takes_runs(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        !self.blocked.is_empty()
    }

    fn awaits(&self, number: u64) -> bool {
        number == self.monitor
    }

    fn label(&self) -> Cow<'static, str> {
        format!("topic {}", self.topic).into()
    }

    fn describe(&self) -> Description {
        Description::library().unpacking(|payload| {
            let Payload::Message(mut message) = payload else { return Vec::new() };
            let records = iter::from_fn(|| record::take(&mut message));
            records.filter_map(|(_, event)| meaning(event)).collect()
        })
    }
}

impl Unreported {
    /// One subscriber has missed this many publications, or an unknown number.
    fn add(&mut self, cx: &mut ActorContext<'_>, missed: Option<u64>) {
        self.missed = self.missed.saturating_add(missed.unwrap_or(0));
        self.gaps += u64::from(missed.is_none());
        self.timer.get_or_insert_with(|| cx.send_after(REPORT_DELAY, cx.me(), Bytes::new()));
    }
}

impl Subscriber {
    const fn is_told(&self) -> bool {
        self.missed == 0 && !self.has_gap
    }

    /// The courier, if it waits for room in the mailbox of this subscriber.
    fn wake(&self, cx: &ActorContext<'_>) -> Option<Serial> {
        (self.when_full == WhenFull::Wait).then_some(cx.me().serial)
    }

    /// Tells the subscriber what it has missed. Returns `false` if its mailbox is full.
    #[inline]
    fn tell(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName, to: Serial) -> bool {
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
        self.is_told()
    }
}
