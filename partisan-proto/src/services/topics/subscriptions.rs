//! The local subscribers and the forwarders of their topics.
//!
//! A request to subscribe passes three stages before it is answered. It is *unconfirmed* until the
//! other servers know the topic, *confirmed* while it waits for its turn at the forwarder, and
//! *adding* until the forwarder has acknowledged it.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::audiences::Audiences;
use super::forwarder::SharedForwarder;
use super::interests::Interests;
use super::messages::ForwarderMessage;
use super::{
    MAX_SUBSCRIPTIONS, MAX_TOPICS, TopicEvent, TopicName, TopicRefusal, TopicReply, WhenFull,
};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ExitReason, ProcessId, Serial};

/// The maximum number of subscribers in flight to one forwarder. Further ones wait in the server,
/// where a cancellation frees them at once.
const MAX_ADDING: usize = 1 << 6;

/// The subscriptions of one node.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) interests: Interests,
    /// Boxed, because up to half of the slots of the map are empty.
    topics: OrderedMap<TopicName, Box<Topic>>,
    /// Each subscriber with the monitor on it, and its topics.
    subscribers: OrderedMap<Serial, (u64, OrderedSet<TopicName>)>,
    monitors: OrderedMap<u64, Monitored>,
    /// The topics with unconfirmed requests, by the version that the other servers must confirm.
    unconfirmed: OrderedMap<u64, TopicName>,
    /// The highest version that needs no further confirmation.
    pub(super) confirmed: u64,
    /// The limit on the cluster's topics, if it is raised above [`MAX_TOPICS`].
    pub(super) max_in_cluster: Option<usize>,
    /// The number of subscriptions, over all topics.
    pub(super) count: usize,
    /// The number of requests without an answer.
    pub(super) waiting: usize,
}

/// A topic that has a subscriber on this node.
#[derive(Debug)]
struct Topic {
    forwarder: ProcessId,
    monitor: u64,
    /// The version of the interests at which the topic was added.
    added: u64,
    /// The version of the topic's latest policy change.
    policy_version: Option<u64>,
    subscribers: OrderedMap<Serial, WhenFull>,
    /// The number of subscribers with [`WhenFull::Wait`].
    blocking_subscribers: usize,
    /// Whether the forwarder was given a subscriber.
    is_open: bool,
    /// Each subscriber's requests that wait for the other servers, with the version that these must
    /// confirm.
    unconfirmed: OrderedMap<Serial, (u64, Callers)>,
    /// The requests that wait for room in `adding`.
    confirmed: OrderedMap<Serial, Callers>,
    /// The requests that wait for the forwarder, in the order in which it will answer.
    adding: VecDeque<(Serial, Callers)>,
    /// The subscribers that the forwarder was given.
    given: OrderedSet<Serial>,
    /// The number of requests in all three stages.
    waiting: usize,
}

type Callers = Vec<Caller<TopicReply>>;

#[derive(Debug)]
enum Monitored {
    Subscriber(Serial),
    Forwarder(TopicName),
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

    /// Handles a request to subscribe. If the other servers must learn of it, it is answered after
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
        let exceeds_audiences = !audiences.contains(&name)
            && audiences.len() >= self.max_in_cluster.unwrap_or(MAX_TOPICS);
        let exceeds_topics = self.topics.len() >= MAX_TOPICS && !self.topics.contains_key(&name);
        if exceeds_audiences || exceeds_topics {
            return Err(TopicRefusal::TooManyTopics);
        }

        // The first subscriber of a topic starts its forwarder.
        let topic = self.topics.entry(name.clone()).or_insert_with(|| {
            let forwarder = Box::new(SharedForwarder::new(cx.me(), name.clone()));
            let (forwarder, monitor) = cx.spawn_monitor(forwarder);
            self.monitors.insert(monitor, Monitored::Forwarder(name.clone()));
            audiences.set(cx.me(), name.clone(), Some(forwarder.serial));
            let added = self.interests.add(name.clone(), forwarder.serial);
            Box::new(Topic::new(forwarder, monitor, added))
        });
        if let Some(policy) = topic.set(serial, Some(when_full)) {
            topic.set_policy(cx, &mut self.interests, audiences, &name, policy);
        }

        topic.waiting += 1;
        // Backpressure holds only once the publishers know the policy, so `Wait` needs that
        // confirmed too.
        let needed = match topic.policy_version {
            Some(version) if when_full == WhenFull::Wait => version,
            _ => topic.added,
        };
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
            (monitor, OrderedSet::new())
        });
        topics.insert(name);
        self.count += usize::from(is_new);
        self.waiting += 1;
        Ok(())
    }

    /// Advances the requests up to `version`, which all responsive servers have confirmed. A
    /// forwarder gets its subscribers only now, so they see no gap from before their subscription.
    pub(super) fn on_confirmed(&mut self, cx: &mut ActorContext<'_>, version: u64) {
        self.confirmed = self.confirmed.max(version.min(self.interests.version));
        while let Some((_, name)) = self.unconfirmed.pop_first_if(|change| *change <= version) {
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            topic.unconfirmed.retain(|serial, (change, callers)| {
                if *change <= version {
                    topic.confirmed.entry(*serial).or_default().append(callers);
                }
                *change > version
            });
            topic.add_confirmed(cx);
        }
    }

    /// Answers the oldest *adding* request, which the forwarder `by` has acknowledged, and sends
    /// that forwarder the next subscriber.
    pub(super) fn on_added(&mut self, cx: &mut ActorContext<'_>, name: &TopicName, by: Serial) {
        // The topic may have ended and restarted with a new forwarder while this answer was in
        // flight.
        if let Some(topic) = self.topics.get_mut(name).filter(|topic| topic.forwarder.serial == by)
            && let Some((_, callers)) = topic.adding.pop_front()
        {
            self.waiting -= topic.answer(cx, callers, &TopicReply::Done);
            topic.add_confirmed(cx);
            if topic.waiting == 0 && topic.adding.is_empty() {
                // Emptied collections would keep their memory for each topic.
                topic.unconfirmed = OrderedMap::new();
                topic.confirmed = OrderedMap::new();
                topic.adding = VecDeque::new();
            }
        }
    }

    /// Ends a subscription, and the topic with its last one. The process's pending requests to
    /// subscribe are answered with `Done`.
    pub(super) fn unsubscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        name: &TopicName,
        serial: Serial,
    ) {
        let topic = self.topics.get_mut(name);
        let Some(topic) = topic.filter(|it| it.subscribers.contains_key(&serial)) else { return };
        let policy = topic.set(serial, None);
        if topic.subscribers.is_empty() {
            self.end(cx, audiences, name, &TopicReply::Done);
            return self.release(cx, name, serial);
        }

        if let Some(policy) = policy {
            topic.set_policy(cx, &mut self.interests, audiences, name, policy);
        }
        if topic.given.remove(&serial) {
            cx.send(&topic.forwarder.into(), ForwarderMessage::Remove(serial).write());
        }

        let callers = topic.take_requests(serial);
        self.waiting -= topic.answer(cx, callers, &TopicReply::Done);
        self.release(cx, name, serial);
    }

    /// Removes a topic from a subscriber's entry, and drops the entry with its last topic.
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

    /// Ends a topic with its forwarder. The requests that wait get this reply.
    fn end(
        &mut self,
        cx: &mut ActorContext<'_>,
        audiences: &mut Audiences,
        name: &TopicName,
        reply: &TopicReply,
    ) {
        let Some(topic) = self.topics.remove(name) else { return };
        self.interests.forget_policy(topic.policy_version);
        self.interests.remove(topic.added);
        self.unconfirmed.remove(&topic.added);
        if let Some(version) = topic.policy_version {
            self.unconfirmed.remove(&version);
        }
        audiences.set(cx.me(), name.clone(), None);

        // Let the monitor fire, because canceling it would scan the mailbox for its signal.
        self.monitors.remove(&topic.monitor);
        cx.exit(topic.forwarder, ExitReason::Kill);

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

    /// Handles the monitor `by`. The exit of a subscriber ends its subscriptions, and that of a
    /// forwarder ends its topic.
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
            Some(Monitored::Forwarder(name)) => {
                self.end(cx, audiences, &name, &TopicReply::Refused(TopicRefusal::NoCourier));
            }
            None => {}
        }
    }

    /// Sends a message to the forwarders of the topics that were added at versions above `after`,
    /// up to `last`.
    pub(super) fn notify(
        &self,
        cx: &mut ActorContext<'_>,
        (after, last): (u64, u64),
        message: &ForwarderMessage,
    ) {
        let topics = self.interests.added(after, last).filter_map(|name| self.topics.get(name));
        let payload = message.write();
        for topic in topics.filter(|topic| topic.is_open) {
            cx.send(&topic.forwarder.into(), payload.clone());
        }
    }

    pub(super) fn notify_all(&self, cx: &mut ActorContext<'_>, message: &ForwarderMessage) {
        self.notify(cx, (0, self.interests.version), message);
    }

    /// If `has_gap` is set, tells the subscribers of all topics that they may have missed
    /// publications.
    pub(super) fn report_gap_if(&self, cx: &mut ActorContext<'_>, has_gap: bool) {
        if has_gap {
            self.notify_all(cx, &ForwarderMessage::Gap);
        }
    }

    /// The forwarders of all topics.
    pub(super) fn forwarders(&self) -> OrderedSet<Serial> {
        self.topics.values().map(|topic| topic.forwarder.serial).collect()
    }
}

impl Topic {
    const fn new(forwarder: ProcessId, monitor: u64, added: u64) -> Self {
        Self {
            forwarder,
            monitor,
            added,
            policy_version: None,
            subscribers: OrderedMap::new(),
            blocking_subscribers: 0,
            is_open: false,
            unconfirmed: OrderedMap::new(),
            confirmed: OrderedMap::new(),
            adding: VecDeque::new(),
            given: OrderedSet::new(),
            waiting: 0,
        }
    }

    /// Adds or updates a subscriber, or removes it if `when_full` is `None`. Returns the topic's
    /// combined overflow policy if that has changed.
    fn set(&mut self, serial: Serial, when_full: Option<WhenFull>) -> Option<WhenFull> {
        let before = match when_full {
            Some(when_full) => self.subscribers.insert(serial, when_full),
            None => self.subscribers.remove(&serial),
        };
        let was_blocking = self.blocking_subscribers > 0;
        self.blocking_subscribers += usize::from(when_full == Some(WhenFull::Wait));
        self.blocking_subscribers -= usize::from(before == Some(WhenFull::Wait));
        let policy = if self.blocking_subscribers > 0 { WhenFull::Wait } else { WhenFull::Miss };
        (was_blocking != (self.blocking_subscribers > 0)).then_some(policy)
    }

    /// Announces the topic's overflow policy to its publishers.
    fn set_policy(
        &mut self,
        cx: &ActorContext<'_>,
        interests: &mut Interests,
        audiences: &mut Audiences,
        name: &TopicName,
        policy: WhenFull,
    ) {
        interests.forget_policy(self.policy_version);
        self.policy_version = Some(interests.set_policy(name.clone(), policy));
        audiences.set_policy(cx.me(), name, policy);
    }

    /// Gives the forwarder the next subscribers.
    fn add_confirmed(&mut self, cx: &mut ActorContext<'_>) {
        while self.adding.len() < MAX_ADDING
            && let Some((serial, callers)) = self.confirmed.pop_first()
        {
            let when_full = self.subscribers.get(&serial).copied().unwrap_or_default();
            cx.send(&self.forwarder.into(), ForwarderMessage::Add(serial, when_full).write());
            self.adding.push_back((serial, callers));
            self.given.insert(serial);
            self.is_open = true;
        }
    }

    /// Takes a subscriber's requests out of all three stages. Its entries in `adding` stay, without
    /// callers, because acknowledgments are matched by their order.
    fn take_requests(&mut self, serial: Serial) -> Callers {
        let mut callers = self.unconfirmed.remove(&serial).unwrap_or_default().1;
        callers.extend(self.confirmed.remove(&serial).unwrap_or_default());
        let adding = self.adding.iter_mut().filter(|(other, _)| *other == serial);
        adding.for_each(|(_, more)| callers.append(more));
        callers
    }

    /// Answers requests, and returns how many there were.
    fn answer(&mut self, cx: &mut ActorContext<'_>, callers: Callers, reply: &TopicReply) -> usize {
        let count = callers.len();
        callers.into_iter().for_each(|caller| caller.reply(cx, reply));
        self.waiting -= count;
        count
    }
}
