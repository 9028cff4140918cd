//! The router of one node. It tracks local subscribers and the topics that other routers subscribe
//! to, and forwards events.

use std::collections::{BTreeMap, BTreeSet};

use partisan_proto::interface::{Lane, NodeFilter};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol, ServerRef,
};
use partisan_proto::{ChannelId, Duration, NodeId, ProcessId, Signal};
use serde::{Deserialize, Serialize};

use super::server_name;
use crate::draw::mix;

/// How often routers announce the version of their topic set, so that a router can detect a missed
/// update and request it.
pub(super) const TICK: Duration = Duration::from_secs(5);
/// The maximum number of publishing sessions on one node.
pub const MAX_SESSIONS: usize = 4_096;
/// The maximum number of subscriptions on one node.
pub const MAX_SUBSCRIPTIONS: usize = 4_096;
/// The maximum length of a topic in bytes.
pub const MAX_TOPIC: usize = 255;

/// A topic to which events are published.
pub type Topic = String;

/// A publishing session. Its events arrive in the order in which they were published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Session {
    /// The router of the session.
    pub router: ProcessId,
    /// The number of the session at this router.
    pub number: u64,
}

impl Session {
    /// The ordering key that selects the lane for all events of the session.
    fn ordering_key(self) -> u64 {
        mix(self.router.node.as_u64() ^ mix(self.number))
    }
}

/// An event, as a subscriber gets it in the postcard format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The session that published it.
    pub session: Session,
    /// The sequence number of the event in its session, across all topics, starting at 1.
    pub number: u64,
    /// The topic.
    pub topic: Topic,
    /// The content.
    pub payload: Vec<u8>,
}

/// The requests to a router from processes of its own node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouterCall {
    /// Open a session. The reply is [`RouterReply::Opened`].
    Open,
    /// Close a session. The reply is [`RouterReply::Done`].
    Close(Session),
    /// Send the events of a topic to a process from now on. The reply is [`RouterReply::Done`]. A
    /// repeated subscription has no effect. The subscription is removed when the process exits.
    Subscribe(Topic, ProcessId),
    /// End a subscription. The reply is [`RouterReply::Done`].
    Unsubscribe(Topic, ProcessId),
    /// Publish an event. The reply is [`RouterReply::Published`].
    Publish(Session, Topic, Vec<u8>),
    /// Count the other nodes that subscribe to a topic. The reply is [`RouterReply::Reach`].
    Reach(Topic),
}

/// The replies of a router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouterReply {
    /// The new session.
    Opened(Session),
    /// The request was executed.
    Done,
    /// The event is being sent.
    Published {
        /// The sequence number of the event in its session.
        number: u64,
        /// The number of other nodes that it is sent to.
        nodes: usize,
    },
    /// The number of other nodes that subscribe to the topic.
    Reach(usize),
    /// The request was not executed.
    Refused(RouterRefusal),
}

/// The reason why a router refused a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RouterRefusal {
    /// The session does not exist at this router. Open one at the router of the same node.
    #[error("there is no such session here; open one first")]
    NoSession,
    /// Too many sessions are open. Close some.
    #[error("there are {MAX_SESSIONS} sessions; close some first")]
    TooManySessions,
    /// There are too many subscriptions on this node. End some.
    #[error("there are {MAX_SUBSCRIPTIONS} subscriptions; end some first")]
    TooManySubscriptions,
    /// The topic is too long.
    #[error("the topic is longer than {MAX_TOPIC} bytes; choose a shorter one")]
    TopicTooLong,
    /// The subscriber is on another node. A router serves only its own node.
    #[error("the subscriber is of another node; ask the router there")]
    NotHere,
}

/// The messages between routers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouterCast {
    /// All topics with a subscriber on the sender's node, and the version of this set.
    Topics(ProcessId, u64, BTreeSet<Topic>),
    /// The version of the sender's set of topics.
    Changes(ProcessId, u64),
    /// The router on this node requests the receiver's full topic set.
    Tell(NodeId),
    /// An event for subscribers on the receiver's node.
    Forward(Event),
    /// The periodic timer of the router.
    Tick,
}

/// The known state of the router on another node.
#[derive(Debug, Default)]
struct Remote {
    router: Option<ProcessId>,
    version: u64,
    topics: BTreeSet<Topic>,
}

/// The router of one node.
#[derive(Debug)]
pub struct Router {
    channel: ChannelId,
    /// The last sequence number of each session.
    sessions: BTreeMap<u64, u64>,
    last_session: u64,
    subscribers: BTreeMap<Topic, BTreeSet<ProcessId>>,
    /// The monitor of each subscriber.
    monitors: BTreeMap<ProcessId, u64>,
    /// The version of the local topic set, which is incremented on each change.
    version: u64,
    /// The connected nodes.
    remotes: BTreeMap<NodeId, Remote>,
}

impl Router {
    /// Creates a router that sends events on this channel. If the channel has several lanes, the
    /// sessions are distributed over them.
    #[must_use]
    pub const fn new(channel: ChannelId) -> Self {
        Self {
            channel,
            sessions: BTreeMap::new(),
            last_session: 0,
            subscribers: BTreeMap::new(),
            monitors: BTreeMap::new(),
            version: 0,
            remotes: BTreeMap::new(),
        }
    }

    fn send_to(&self, cx: &mut ActorContext<'_>, node: NodeId, cast: &RouterCast) {
        let key = match cast {
            RouterCast::Forward(event) => event.session.ordering_key(),
            // All other messages share one lane, which keeps them in order.
            _ => 0,
        };
        let lane = Lane { channel: self.channel, key: Some(key) };
        // Encoding cannot fail: all parts were decoded from messages.
        _ = ServerRef::<Self>::named(node, server_name()).on(lane).cast(cx, cast);
    }

    fn send_topics(&self, cx: &mut ActorContext<'_>, node: NodeId) {
        let topics = self.subscribers.keys().cloned().collect();
        self.send_to(cx, node, &RouterCast::Topics(cx.me(), self.version, topics));
    }

    fn on_topics_changed(&mut self, cx: &mut ActorContext<'_>) {
        self.version += 1;
        for node in self.remotes.keys() {
            self.send_topics(cx, *node);
        }
    }

    fn subscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        topic: Topic,
        subscriber: ProcessId,
    ) -> RouterReply {
        let count: usize = self.subscribers.values().map(BTreeSet::len).sum();
        if topic.len() > MAX_TOPIC {
            return RouterReply::Refused(RouterRefusal::TopicTooLong);
        }
        if subscriber.node != cx.me().node {
            return RouterReply::Refused(RouterRefusal::NotHere);
        }
        if count >= MAX_SUBSCRIPTIONS {
            return RouterReply::Refused(RouterRefusal::TooManySubscriptions);
        }

        self.monitors.entry(subscriber).or_insert_with(|| cx.monitor(subscriber));
        let is_new_topic = !self.subscribers.contains_key(&topic);
        self.subscribers.entry(topic).or_default().insert(subscriber);
        if is_new_topic {
            self.on_topics_changed(cx);
        }
        RouterReply::Done
    }

    /// Ends the subscriptions of a process to this topic, or to all topics with `None`.
    fn unsubscribe(
        &mut self,
        cx: &mut ActorContext<'_>,
        topic: Option<&Topic>,
        subscriber: ProcessId,
    ) {
        let before = self.subscribers.len();
        self.subscribers.retain(|subscribed_topic, subscribers| {
            if topic.is_none_or(|topic| topic == subscribed_topic) {
                subscribers.remove(&subscriber);
            }
            !subscribers.is_empty()
        });
        if !self.subscribers.values().any(|subscribers| subscribers.contains(&subscriber))
            && let Some(monitor) = self.monitors.remove(&subscriber)
        {
            cx.demonitor(monitor);
        }
        if self.subscribers.len() < before {
            self.on_topics_changed(cx);
        }
    }

    fn publish(
        &mut self,
        cx: &mut ActorContext<'_>,
        session: Session,
        topic: Topic,
        payload: Vec<u8>,
    ) -> RouterReply {
        let last = self.sessions.get_mut(&session.number);
        let Some(last) = last.filter(|_| session.router == cx.me()) else {
            return RouterReply::Refused(RouterRefusal::NoSession);
        };

        *last += 1;
        let event = Event { session, number: *last, topic, payload };
        self.deliver_locally(cx, &event);

        let nodes: Vec<NodeId> = self.subscribed_nodes(&event.topic).collect();
        let number = event.number;
        let forward = RouterCast::Forward(event);
        for node in &nodes {
            self.send_to(cx, *node, &forward);
        }
        RouterReply::Published { number, nodes: nodes.len() }
    }

    /// The other nodes with a subscriber to this topic.
    fn subscribed_nodes<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = NodeId> + 'a {
        let subscribed = self.remotes.iter().filter(|(_, remote)| remote.topics.contains(topic));
        subscribed.map(|(node, _)| *node)
    }

    /// Sends an event to the subscribers on this node.
    fn deliver_locally(&self, cx: &mut ActorContext<'_>, event: &Event) {
        if let Some(subscribers) = self.subscribers.get(&event.topic)
            && let Ok(payload) = postcard::to_allocvec(event)
        {
            let payload = bytes::Bytes::from(payload);
            for subscriber in subscribers {
                cx.send(&(*subscriber).into(), payload.clone());
            }
        }
    }

    /// Handles an announcement of another router's topic set. If the version is new, stores
    /// `topics`, or requests them if the announcement carries only the version.
    fn on_topics_update(
        &mut self,
        cx: &mut ActorContext<'_>,
        (router, version): (ProcessId, u64),
        topics: Option<BTreeSet<Topic>>,
    ) {
        let Some(remote) = self.remotes.get_mut(&router.node) else {
            return;
        };
        let known = (remote.router, remote.version);
        // The version only grows. If the router process was restarted without a restart of its
        // node, its process identifier is greater, so it counts as newer.
        if known >= (Some(router), version) {
            return;
        }
        match topics {
            Some(topics) => *remote = Remote { router: Some(router), version, topics },
            None => self.send_to(cx, router.node, &RouterCast::Tell(cx.me().node)),
        }
    }
}

impl Protocol for Router {
    type Call = RouterCall;
    type Reply = RouterReply;
    type Cast = RouterCast;
}

impl GenServer for Router {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        Init::Run(self.handle_cast(RouterCast::Tick, cx))
    }

    fn handle_call(
        &mut self,
        call: RouterCall,
        _from: Caller<RouterReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(match call {
            RouterCall::Open if self.sessions.len() >= MAX_SESSIONS => {
                RouterReply::Refused(RouterRefusal::TooManySessions)
            }
            RouterCall::Open => {
                self.last_session += 1;
                self.sessions.insert(self.last_session, 0);
                RouterReply::Opened(Session { router: cx.me(), number: self.last_session })
            }
            RouterCall::Close(session) => {
                if session.router == cx.me() {
                    self.sessions.remove(&session.number);
                }
                RouterReply::Done
            }
            RouterCall::Subscribe(topic, subscriber) => self.subscribe(cx, topic, subscriber),
            RouterCall::Unsubscribe(topic, subscriber) => {
                self.unsubscribe(cx, Some(&topic), subscriber);
                RouterReply::Done
            }
            RouterCall::Publish(session, topic, payload) => {
                self.publish(cx, session, topic, payload)
            }
            RouterCall::Reach(topic) => RouterReply::Reach(self.subscribed_nodes(&topic).count()),
        })
    }

    fn handle_cast(&mut self, cast: RouterCast, cx: &mut ActorContext<'_>) -> Next<Self> {
        match cast {
            RouterCast::Topics(router, version, topics) => {
                self.on_topics_update(cx, (router, version), Some(topics));
            }
            RouterCast::Changes(router, version) => {
                let topics = None;
                self.on_topics_update(cx, (router, version), topics);
            }
            RouterCast::Tell(node) => self.send_topics(cx, node),
            RouterCast::Forward(event) => self.deliver_locally(cx, &event),
            RouterCast::Tick => {
                for node in self.remotes.keys() {
                    self.send_to(cx, *node, &RouterCast::Changes(cx.me(), self.version));
                }
                // Encoding this message cannot fail.
                _ = ServerRef::<Self>::new(cx.me()).cast_after(cx, TICK, &RouterCast::Tick);
            }
        }
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::NodeUp { instance, .. }) => {
                self.remotes.insert(instance.node, Remote::default());
                self.send_topics(cx, instance.node);
            }
            Info::Signal(Signal::NodeDown { instance, .. }) => {
                self.remotes.remove(&instance.node);
            }
            Info::Signal(Signal::Down { number, .. }) => {
                let exited = self.monitors.iter().find(|(_, monitor)| **monitor == number);
                if let Some(subscriber) = exited.map(|(subscriber, _)| *subscriber) {
                    let all_topics = None;
                    self.unsubscribe(cx, all_topics, subscriber);
                }
            }
            _ => {}
        }
        Next::Wait
    }
}
