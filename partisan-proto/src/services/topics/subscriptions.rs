//! The subscribers on this node, the couriers of their topics, and the requests that wait for a
//! confirmation.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::audiences::Audiences;
use super::courier::Courier;
use super::interests::Interests;
use super::news::CourierNews;
use super::{
    MAX_SUBSCRIPTIONS, MAX_TOPICS, TopicEvent, TopicName, TopicRefusal, TopicReply, WhenFull,
};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::{ExitReason, ProcessId, Serial};

/// The most subscribers that a courier was given and has not confirmed. Further ones wait in the server,
/// where they leave nothing behind when they are canceled.
const ADDING_MAX: usize = 1 << 6;

/// The subscriptions of one node.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) interests: Interests,
    topics: BTreeMap<TopicName, Topic>,
    /// Each subscriber with the monitor on it, and its topics.
    subscribers: BTreeMap<Serial, (u64, BTreeSet<TopicName>)>,
    monitors: BTreeMap<u64, Monitored>,
    /// The topics with requests that wait for other servers, by the change that these must know.
    unconfirmed: BTreeMap<u64, TopicName>,
    /// The last change for which requests have waited.
    confirmed: u64,
    pub(super) count: usize,
    /// The number of requests without an answer.
    pub(super) waiting: usize,
}

/// A topic that has a subscriber on this node.
#[derive(Debug)]
struct Topic {
    courier: ProcessId,
    monitor: u64,
    /// The change of the interests that added it.
    added: u64,
    /// The change that tells what its subscribers chose.
    chosen: Option<u64>,
    subscribers: BTreeMap<Serial, WhenFull>,
    /// The number of those that chose [`WhenFull::Wait`].
    patient: usize,
    /// Whether the courier was given a subscriber.
    is_open: bool,
    /// The requests of each subscriber that wait for other servers to know a change.
    unconfirmed: BTreeMap<Serial, (u64, Callers)>,
    /// Those that wait for a place in `adding`.
    confirmed: BTreeMap<Serial, Callers>,
    /// Those that wait for the courier, in the order in which it answers.
    adding: VecDeque<(Serial, Callers)>,
    /// The subscribers that the courier was given.
    given: BTreeSet<Serial>,
    /// The number of all these requests.
    waiting: usize,
}

type Callers = Vec<Caller<TopicReply>>;

#[derive(Debug)]
enum Monitored {
    Subscriber(Serial),
    Courier(TopicName),
}

impl Subscriptions {
    pub(super) fn topics(&self) -> usize {
        self.topics.len()
    }

    /// Each topic with the number of its subscribers.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (&str, usize)> {
        self.topics.iter().map(|(name, topic)| (name.as_str(), topic.subscribers.len()))
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// The number of requests about a topic that have no answer.
    pub(super) fn waiting_for(&self, name: &TopicName) -> usize {
        self.topics.get(name).map_or(0, |topic| topic.waiting)
    }

    pub(super) fn contains(&self, name: &TopicName, process: Serial) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.subscribers.contains_key(&process))
    }

    /// Takes a request to subscribe. If the other servers must learn of it, it is answered after
    /// [`Subscriptions::on_confirmed`].
    pub(super) fn subscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        (name, process, when_full): (TopicName, ProcessId, WhenFull),
        caller: Caller<TopicReply>,
    ) -> Result<(), TopicRefusal> {
        let serial = process.serial;
        let is_new = !self.contains(&name, serial);
        if is_new && self.count >= MAX_SUBSCRIPTIONS {
            return Err(TopicRefusal::TooManySubscriptions);
        }
        let is_unknown = !audiences.contains(&name) && audiences.len() >= MAX_TOPICS;
        if is_unknown || (self.topics.len() >= MAX_TOPICS && !self.topics.contains_key(&name)) {
            return Err(TopicRefusal::TooManyTopics);
        }
        let topic = self.topics.entry(name.clone()).or_insert_with(|| {
            let courier = Box::new(Courier::new(cx.me(), name.clone()));
            let (courier, monitor) = cx.spawn_monitor(courier);
            self.monitors.insert(monitor, Monitored::Courier(name.clone()));
            audiences.set(cx.me(), name.clone(), Some(courier.serial));
            Topic::new(courier, monitor, self.interests.add(name.clone(), courier.serial))
        });
        if let Some(choice) = topic.set(serial, Some(when_full)) {
            topic.choose(cx, (&mut self.interests, audiences), &name, choice);
        }
        topic.waiting += 1;
        let needed = topic.chosen.filter(|_| when_full == WhenFull::Wait).unwrap_or(topic.added);
        if needed > self.confirmed {
            let (change, callers) = topic.unconfirmed.entry(serial).or_default();
            *change = needed.max(*change);
            callers.push(caller);
            self.unconfirmed.insert(needed, name.clone());
        } else {
            topic.confirmed.entry(serial).or_default().push(caller);
            topic.add_confirmed(cx);
        }
        let (_, topics) = self.subscribers.entry(serial).or_insert_with(|| {
            let monitor = cx.monitor(process);
            self.monitors.insert(monitor, Monitored::Subscriber(serial));
            (monitor, BTreeSet::new())
        });
        topics.insert(name);
        self.count += usize::from(is_new);
        self.waiting += 1;
        Ok(())
    }

    /// All servers that count know the interests up to this change. The couriers get the subscribers
    /// only now, so a gap from before is not told to them.
    pub(super) fn on_confirmed(&mut self, cx: &mut ActorContext<'_>, version: u64) {
        self.confirmed = self.confirmed.max(version.min(self.interests.version));
        while let Some(entry) = self.unconfirmed.first_entry().filter(|it| *it.key() <= version) {
            let Some(topic) = self.topics.get_mut(&entry.remove()) else { continue };
            topic.unconfirmed.retain(|serial, (change, callers)| {
                if *change <= version {
                    topic.confirmed.entry(*serial).or_default().append(callers);
                }
                *change > version
            });
            topic.add_confirmed(cx);
        }
    }

    pub(super) fn on_added(&mut self, cx: &mut ActorContext<'_>, name: &TopicName, by: Serial) {
        if let Some(topic) = self.topics.get_mut(name).filter(|topic| topic.courier.serial == by)
            && let Some((_, callers)) = topic.adding.pop_front()
        {
            self.waiting -= topic.answer(cx, callers, &TopicReply::Done);
            topic.add_confirmed(cx);
        }
    }

    pub(super) fn unsubscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        name: &TopicName,
        serial: Serial,
    ) {
        let topic = self.topics.get_mut(name);
        let Some(topic) = topic.filter(|it| it.subscribers.contains_key(&serial)) else { return };
        let choice = topic.set(serial, None);
        if topic.subscribers.is_empty() {
            self.end(cx, audiences, name, &TopicReply::Done);
            return self.release(cx, name, serial);
        }
        if let Some(choice) = choice {
            topic.choose(cx, (&mut self.interests, audiences), name, choice);
        }
        if topic.given.remove(&serial) {
            cx.send(&topic.courier.into(), CourierNews::Remove(serial).write());
        }
        let callers = topic.take_requests(serial);
        self.waiting -= topic.answer(cx, callers, &TopicReply::Done);
        self.release(cx, name, serial);
    }

    /// Forgets that a process has a topic, and the process with its last one.
    fn release(&mut self, cx: &mut ActorContext<'_>, name: &TopicName, serial: Serial) {
        self.count -= 1;
        let Some((monitor, topics)) = self.subscribers.get_mut(&serial) else { return };
        topics.remove(name);
        if topics.is_empty() {
            cx.demonitor(*monitor);
            self.monitors.remove(monitor);
            self.subscribers.remove(&serial);
        }
    }

    /// Ends a topic with its courier. The requests that wait get this reply.
    fn end(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        name: &TopicName,
        reply: &TopicReply,
    ) {
        let Some(topic) = self.topics.remove(name) else { return };
        self.interests.forget_choice(topic.chosen);
        self.interests.remove(topic.added);
        self.unconfirmed.remove(&topic.added);
        topic.chosen.and_then(|change| self.unconfirmed.remove(&change));
        audiences.set(cx.me(), name.clone(), None);
        // The monitor ends by itself: to end it here would search the mailbox for its signal.
        self.monitors.remove(&topic.monitor);
        cx.exit(topic.courier, ExitReason::Kill);
        let unconfirmed = topic.unconfirmed.into_values().map(|(_, callers)| callers);
        let adding = topic.adding.into_iter().map(|(_, callers)| callers);
        let callers = adding.chain(topic.confirmed.into_values()).chain(unconfirmed).flatten();
        callers.for_each(|caller| caller.reply(cx, reply));
        self.waiting -= topic.waiting;
        for serial in topic.subscribers.into_keys() {
            if topic.is_open {
                cx.send(&ProcessId { serial, ..cx.me() }.into(), name.notice(&TopicEvent::Ended));
            }
            self.release(cx, name, serial);
        }
    }

    pub(super) fn end_all(&mut self, cx: &mut ActorContext<'_>, audiences: &mut Audiences) {
        while let Some(name) = self.topics.keys().next().cloned() {
            self.end(cx, audiences, &name, &TopicReply::Refused(TopicRefusal::NoCourier));
        }
    }

    pub(super) fn on_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        by: u64,
    ) {
        match self.monitors.remove(&by) {
            Some(Monitored::Subscriber(serial)) => {
                for name in self.subscribers.remove(&serial).unwrap_or_default().1 {
                    self.unsubscribe(cx, audiences, &name, serial);
                }
            }
            Some(Monitored::Courier(name)) => {
                self.end(cx, audiences, &name, &TopicReply::Refused(TopicRefusal::NoCourier));
            }
            None => {}
        }
    }

    /// Sends news to the couriers of some topics: those that were added after the change `after` of the
    /// interests, up to the change `last`.
    pub(super) fn tell(
        &self,
        cx: &mut ActorContext<'_>,
        (after, last): (u64, u64),
        news: &CourierNews,
    ) {
        let topics = self.interests.added(after, last).filter_map(|name| self.topics.get(name));
        let payload = news.write();
        for topic in topics.filter(|topic| topic.is_open) {
            cx.send(&topic.courier.into(), payload.clone());
        }
    }

    pub(super) fn tell_all(&self, cx: &mut ActorContext<'_>, news: &CourierNews) {
        self.tell(cx, (0, self.interests.version), news);
    }

    pub(super) fn tell_gap_if(&self, cx: &mut ActorContext<'_>, has_gap: bool) {
        if has_gap {
            self.tell_all(cx, &CourierNews::Gap);
        }
    }

    /// The couriers of all topics.
    pub(super) fn couriers(&self) -> BTreeSet<Serial> {
        self.topics.values().map(|topic| topic.courier.serial).collect()
    }
}

impl Topic {
    const fn new(courier: ProcessId, monitor: u64, added: u64) -> Self {
        Self {
            courier,
            monitor,
            added,
            chosen: None,
            subscribers: BTreeMap::new(),
            patient: 0,
            is_open: false,
            unconfirmed: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            adding: VecDeque::new(),
            given: BTreeSet::new(),
            waiting: 0,
        }
    }

    /// Adds, changes or removes a subscriber. Returns the choice of all together, if that has changed.
    fn set(&mut self, serial: Serial, when_full: Option<WhenFull>) -> Option<WhenFull> {
        let before = match when_full {
            Some(when_full) => self.subscribers.insert(serial, when_full),
            None => self.subscribers.remove(&serial),
        };
        let has_waited = self.patient > 0;
        self.patient += usize::from(when_full == Some(WhenFull::Wait));
        self.patient -= usize::from(before == Some(WhenFull::Wait));
        let choice = if self.patient > 0 { WhenFull::Wait } else { WhenFull::Miss };
        (has_waited != (self.patient > 0)).then_some(choice)
    }

    /// Lets the publishers know the choice of the subscribers.
    fn choose(
        &mut self,
        cx: &ActorContext<'_>,
        (interests, audiences): (&mut Interests, &mut Audiences),
        name: &TopicName,
        choice: WhenFull,
    ) {
        interests.forget_choice(self.chosen);
        self.chosen = Some(interests.choose(name.clone(), choice));
        audiences.choose(cx.me(), name, choice);
    }

    /// Gives the courier the next subscribers.
    fn add_confirmed(&mut self, cx: &mut ActorContext<'_>) {
        while self.adding.len() < ADDING_MAX
            && let Some((serial, callers)) = self.confirmed.pop_first()
        {
            let when_full = self.subscribers.get(&serial).copied().unwrap_or_default();
            cx.send(&self.courier.into(), CourierNews::Add(serial, when_full).write());
            self.adding.push_back((serial, callers));
            self.given.insert(serial);
            self.is_open = true;
        }
    }

    fn take_requests(&mut self, serial: Serial) -> Callers {
        let mut callers = self.unconfirmed.remove(&serial).unwrap_or_default().1;
        callers.extend(self.confirmed.remove(&serial).unwrap_or_default());
        let adding = self.adding.iter_mut().filter(|(other, _)| *other == serial);
        adding.for_each(|(_, more)| callers.append(more));
        callers
    }

    /// Returns the number of the requests.
    fn answer(&mut self, cx: &mut ActorContext<'_>, callers: Callers, reply: &TopicReply) -> usize {
        let count = callers.len();
        callers.into_iter().for_each(|caller| caller.reply(cx, reply));
        self.waiting -= count;
        count
    }
}
