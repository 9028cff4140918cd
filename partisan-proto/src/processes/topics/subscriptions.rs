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

/// The subscriptions of one node.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) interests: Interests,
    topics: BTreeMap<TopicName, Topic>,
    /// Each subscriber with the monitor on it, and its topics.
    subscribers: BTreeMap<Serial, (u64, BTreeSet<TopicName>)>,
    monitors: BTreeMap<u64, Monitored>,
    /// The topics with requests that wait for other servers, by the change that added each.
    unconfirmed: BTreeMap<u64, TopicName>,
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
    subscribers: BTreeMap<Serial, WhenFull>,
    /// Whether the courier was given a subscriber.
    is_open: bool,
    /// The requests that wait for other servers.
    unconfirmed: Vec<(Serial, Caller<TopicReply>)>,
    /// The requests that wait for the courier, in the order in which it answers.
    adding: VecDeque<Caller<TopicReply>>,
}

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

    /// Takes a request to subscribe. It is answered after [`Subscriptions::on_confirmed`].
    pub(super) fn subscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        (name, process, when_full): (TopicName, ProcessId, WhenFull),
        caller: Caller<TopicReply>,
    ) -> Result<(), TopicRefusal> {
        let serial = process.serial;
        let is_new = self.topics.get(&name).is_none_or(|it| !it.subscribers.contains_key(&serial));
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
        topic.subscribers.insert(serial, when_full);
        topic.unconfirmed.push((serial, caller));
        self.unconfirmed.insert(topic.added, name.clone());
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
        while let Some(entry) = self.unconfirmed.first_entry().filter(|it| *it.key() <= version) {
            let Some(topic) = self.topics.get_mut(&entry.remove()) else { continue };
            for (serial, caller) in core::mem::take(&mut topic.unconfirmed) {
                let Some(when_full) = topic.subscribers.get(&serial) else {
                    self.waiting -= 1;
                    caller.reply(cx, &TopicReply::Done);
                    continue;
                };
                cx.send(&topic.courier.into(), CourierNews::Add(serial, *when_full).write());
                topic.adding.push_back(caller);
                topic.is_open = true;
            }
        }
    }

    pub(super) fn on_added(&mut self, cx: &mut ActorContext<'_>, name: &TopicName, by: Serial) {
        let topic = self.topics.get_mut(name).filter(|topic| topic.courier.serial == by);
        if let Some(caller) = topic.and_then(|topic| topic.adding.pop_front()) {
            self.waiting -= 1;
            caller.reply(cx, &TopicReply::Done);
        }
    }

    pub(super) fn unsubscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        name: &TopicName,
        serial: Serial,
    ) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        if topic.subscribers.remove(&serial).is_none() {
            return;
        }
        match topic.subscribers.is_empty() {
            true => self.end(cx, audiences, name, &TopicReply::Done),
            false => cx.send(&topic.courier.into(), CourierNews::Remove(serial).write()),
        }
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
        self.interests.remove(topic.added);
        self.unconfirmed.remove(&topic.added);
        audiences.set(cx.me(), name.clone(), None);
        // The monitor ends by itself: to end it here would search the mailbox for its signal.
        self.monitors.remove(&topic.monitor);
        cx.exit(topic.courier, ExitReason::Kill);
        for caller in topic.unconfirmed.into_iter().map(|(_, caller)| caller).chain(topic.adding) {
            self.waiting -= 1;
            caller.reply(cx, reply);
        }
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

    /// Sends news to the couriers of some topics: those that the changes `after + 1..=last` of the
    /// interests have added.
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
    fn new(courier: ProcessId, monitor: u64, added: u64) -> Self {
        let (subscribers, unconfirmed, adding) = (BTreeMap::new(), Vec::new(), VecDeque::new());
        Self { courier, monitor, added, subscribers, is_open: false, unconfirmed, adding }
    }
}
