//! Broadcast streams. Each wraps a [`Subscription`] of the core in a lock, and adds wakers.

use std::collections::HashMap;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::vec::Drain;

use bytes::Bytes;
use futures_util::Stream;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::driver::mailbox::{Load, Subscription};
use partisan_proto::driver::queues::SubscriberState;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{HandlerId, HandlerName, MessageId, ReadError};
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{Instant, NodeId};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use crate::config::driver::DriverConfig;
use crate::driver::connections::PeerLane;
use crate::driver::messaging::mailbox::NodeFlow;
use crate::types::id_hasher::BuildFixedHasher;
use crate::types::scheduling::{Unit, poll_due_unit, poll_unit};
use crate::types::sync::Mutex;

/// A subscriber spends one unit of tokio's cooperative budget per this many broadcasts. At one unit
/// each it would fall behind, because one turn of the event loop can deliver several budgets'
/// worth.
const BROADCASTS_PER_BUDGET_UNIT: u8 = 8;

/// What happens when a subscriber falls behind and its queue of broadcasts is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// The oldest broadcasts are dropped, and the subscriber is notified of how many. No
    /// backpressure reaches other subscribers or nodes.
    #[default]
    DropOldest,
    /// While the queue is full, the senders wait, on every node of the cluster. The queue also takes
    /// what they have in flight, so it can exceed its limit by about one
    /// [cache](BroadcastConfig::cache).
    ///
    /// If the subscriber takes nothing for [`stall_timeout`](BroadcastConfig::stall_timeout), 5 s by
    /// default, it is skipped and the senders go on. The queue then keeps the newest messages that
    /// fit into its limit plus one cache, and the subscriber is told how many it has missed.
    Wait,
}

/// What a subscriber receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broadcast {
    /// A message.
    Message(ReceivedBroadcast),
    /// Up to this many messages were dropped from the queue, or never reached this node. In the second
    /// case, the count may include messages that their sender broadcast with other handlers.
    Missed(u64),
}

/// A broadcast that another node or this one has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedBroadcast(BroadcastMessage);

impl ReceivedBroadcast {
    /// The identifier of the message.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.0.id
    }

    /// The node that sent it. The nodes that forwarded the message vouch for this.
    #[must_use]
    pub fn from(&self) -> NodeId {
        self.0.id.origin.node
    }

    /// How many hops the message has traveled; 0 at its origin.
    #[must_use]
    pub fn hops(&self) -> u8 {
        self.0.hops
    }

    /// The key under which its handler stores the message.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// The content. It shares a buffer with messages that arrived in the same read, so copy it if
    /// you keep it for long.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.0.payload
    }

    /// Decodes a message that [`Node::broadcast`](crate::Node::broadcast) sent.
    ///
    /// # Errors
    /// When the payload is not a valid `T`, or was written as another type.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        Ok(partisan_proto::types::read_whole(&self.0.payload)?)
    }
}

/// A stream of one handler's broadcasts, from the time of subscribing. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Broadcasts {
    queue: Arc<Queue>,
    registry: Arc<Subscriptions>,
    /// How many broadcasts were received since the task last spent cooperative budget.
    received: u8,
}

impl Broadcasts {
    /// The next message or gap. `None` once the node has stopped and everything is received.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, nothing is lost.
    pub async fn recv(&mut self) -> Option<Broadcast> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns this subscription, which is a [`Stream`] itself.
    pub fn into_stream(self) -> impl Stream<Item = Broadcast> + Send {
        self
    }

    /// The next message or gap, if one is queued.
    pub fn try_recv(&mut self) -> Option<Broadcast> {
        match self.queue.take(None) {
            Taken::Some(broadcast) => Some(broadcast),
            Taken::Nothing | Taken::Closed => None,
        }
    }
}

impl Stream for Broadcasts {
    type Item = Broadcast;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Broadcast>> {
        // Spend coop budget once per batch of broadcasts, so that a busy stream still yields.
        let unit = match self.received {
            BROADCASTS_PER_BUDGET_UNIT => Some(ready!(poll_unit(cx))),
            _ => ready!(poll_due_unit(cx)),
        };
        match self.queue.take(Some(cx.waker())) {
            Taken::Some(broadcast) => {
                self.received = self.received % BROADCASTS_PER_BUDGET_UNIT + 1;
                unit.into_iter().for_each(Unit::pay);
                Poll::Ready(Some(broadcast))
            }
            Taken::Closed => {
                drop(unit);
                ready!(poll_unit(cx)).pay();
                Poll::Ready(None)
            }
            Taken::Nothing => Poll::Pending,
        }
    }
}

impl Drop for Broadcasts {
    fn drop(&mut self) {
        self.registry.unsubscribe(&self.queue);
    }
}

enum Taken {
    Some(Broadcast),
    Nothing,
    Closed,
}

#[derive(Debug)]
struct Queue {
    handler: HandlerId,
    flow: Arc<NodeFlow>,
    state: Mutex<State>,
    /// Wakes the connections under backpressure when the subscriber has taken a broadcast.
    capacity_freed: Notify,
}

#[derive(Debug)]
struct State {
    subscription: Subscription,
    /// The subscriber's waker, while it waits for a broadcast.
    reader: Option<Waker>,
    /// Whether a connection has hit backpressure since the subscriber last took a broadcast.
    has_blocked_sender: bool,
    /// Whether the event loop was woken to check the subscription, and has not done so yet.
    has_woken_loop: bool,
}

impl Queue {
    /// Queues messages, and returns whether the subscription now holds senders back.
    fn push(
        &self,
        messages: impl Iterator<Item = Arc<BroadcastMessage>>,
        now: Instant,
        config: &BroadcastConfig,
    ) -> SubscriberState {
        self.update(|subscription| {
            // A stalled subscriber that has resumed since the last check must not lose any more.
            subscription.state(now, config);
            messages.for_each(|message| subscription.push(message, &mut &*self.flow));
            subscription.state(now, config)
        })
    }

    /// Changes the subscription, and wakes its subscriber.
    fn update<T>(&self, change: impl FnOnce(&mut Subscription) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.subscription);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        result
    }

    fn state(&self, now: Instant, config: &BroadcastConfig) -> (SubscriberState, Load) {
        let mut state = self.state.lock();
        state.has_woken_loop = false;
        let result = state.subscription.state(now, config);
        if result == SubscriberState::Stalled && mem::take(&mut state.has_blocked_sender) {
            self.capacity_freed.notify_waiters();
        }
        (result, state.subscription.backlog())
    }

    /// Pops the next item. If the queue is empty, registers `reader` to be woken by the next push.
    fn take(&self, reader: Option<&Waker>) -> Taken {
        let mut state = self.state.lock();
        let Some(next) = state.subscription.pop_owned(&mut &*self.flow) else {
            state.reader = reader.cloned().or_else(|| state.reader.take());
            return if state.subscription.is_closed() { Taken::Closed } else { Taken::Nothing };
        };

        let has_blocked_sender = mem::take(&mut state.has_blocked_sender);
        let has_recovered =
            state.subscription.has_recovered() && !mem::replace(&mut state.has_woken_loop, true);
        drop(state);

        if has_recovered {
            self.flow.wake_loop();
        }
        if has_blocked_sender {
            self.capacity_freed.notify_waiters();
        }

        Taken::Some(match next {
            Ok(message) => Broadcast::Message(ReceivedBroadcast(message)),
            Err(count) => Broadcast::Missed(count),
        })
    }

    /// Waits until the subscription admits a broadcast from this lane.
    async fn admit(&self, lane: PeerLane) {
        loop {
            // Created before the check, so that a notification in between is not missed.
            let capacity_freed = self.capacity_freed.notified();
            if self.admits(lane) {
                return;
            }
            capacity_freed.await;
        }
    }

    fn admits(&self, lane: PeerLane) -> bool {
        let mut state = self.state.lock();
        let admits = state.subscription.has_capacity(lane.sender(), &mut &*self.flow);
        state.has_blocked_sender |= !admits;
        admits
    }

    fn close(&self) {
        self.update(|subscription| subscription.close(&mut &*self.flow));
        self.capacity_freed.notify_waiters();
    }
}

type Queues = HashMap<HandlerId, Vec<Arc<Queue>>, BuildFixedHasher>;

/// The subscribers of each handler.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    max: Load,
    /// Caches handler IDs by name, because computing one takes longer than sending a broadcast.
    handlers: OrderedMap<String, HandlerId>,
    /// `None` once the node has stopped.
    queues: Mutex<Option<Queues>>,
}

impl Subscriptions {
    pub(crate) fn new(config: &DriverConfig, broadcast: &BroadcastConfig) -> Self {
        let default = HandlerName::new(BroadcastConfig::DEFAULT_HANDLER).ok();
        let names = broadcast.handlers.keys().chain(&default);
        Self {
            handlers: names.map(|name| (name.as_str().to_owned(), HandlerId::of(name))).collect(),
            max: config.mailbox(),
            queues: Mutex::new(Some(Queues::default())),
        }
    }

    /// The handler with this name, if the application may use it.
    pub(crate) fn handler(&self, name: &str) -> Option<HandlerId> {
        self.handlers.get(name).copied()
    }

    /// `None` when the node has stopped.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        handler: HandlerId,
        overflow: Overflow,
        flow: &Arc<NodeFlow>,
    ) -> Option<Broadcasts> {
        let subscription = match overflow {
            Overflow::DropOldest => Subscription::lossy(self.max),
            Overflow::Wait => Subscription::lossless(self.max),
        };
        let queue = Arc::new(Queue {
            handler,
            flow: Arc::clone(flow),
            state: Mutex::new(State {
                subscription,
                reader: None,
                has_blocked_sender: false,
                has_woken_loop: false,
            }),
            capacity_freed: Notify::new(),
        });

        let mut queues = self.queues.lock();
        queues.as_mut()?.entry(handler).or_default().push(Arc::clone(&queue));
        Some(Broadcasts { queue, registry: Arc::clone(self), received: 0 })
    }

    fn unsubscribe(&self, queue: &Arc<Queue>) {
        if let Some(queues) = self.queues.lock().as_mut()
            && let Some(of_handler) = queues.get_mut(&queue.handler)
        {
            of_handler.retain(|other| !Arc::ptr_eq(other, queue));
        }
        // Closing releases the connections that are waiting for capacity in this queue.
        queue.close();
    }

    fn queues_of(&self, handler: HandlerId) -> Vec<Arc<Queue>> {
        let queues = self.queues.lock();
        queues.as_ref().and_then(|queues| queues.get(&handler)).cloned().unwrap_or_default()
    }

    /// Delivers one handler's messages to all its subscribers. Returns whether they hold senders back,
    /// or `None` if it has none.
    pub(crate) fn deliver(
        &self,
        handler: HandlerId,
        messages: Drain<'_, Arc<BroadcastMessage>>,
        now: Instant,
        config: &BroadcastConfig,
    ) -> Option<SubscriberState> {
        let queues = self.queues_of(handler);
        let (last, others) = queues.split_last()?;
        let push =
            |queue: &Arc<Queue>| queue.push(messages.as_slice().iter().cloned(), now, config);
        let of_others = others.iter().map(push).max();
        Some(last.push(messages, now, config)).max(of_others)
    }

    /// Whether the subscribers of a handler hold senders back, and the backlog of the slowest.
    pub(crate) fn state(
        &self,
        handler: HandlerId,
        now: Instant,
        config: &BroadcastConfig,
    ) -> (SubscriberState, Load) {
        self.queues_of(handler)
            .iter()
            .map(|queue| queue.state(now, config))
            .max_by_key(|(state, backlog)| (*state, backlog.messages))
            .unwrap_or_default()
    }

    /// Tells the subscribers of a handler of broadcasts that never reached this node.
    pub(crate) fn add_missed(&self, handler: HandlerId, count: u64) {
        for queue in self.queues_of(handler) {
            queue.update(|subscription| subscription.add_missed(count));
        }
    }

    /// Waits until all subscriptions to this handler admit a broadcast from this lane.
    pub(crate) async fn admit(&self, lane: PeerLane, handler: HandlerId) {
        for queue in self.queues_of(handler) {
            queue.admit(lane).await;
        }
    }

    /// Accepts no more messages. Queued ones can still be received.
    pub(crate) fn close(&self) {
        let queues = self.queues.lock().take();
        queues.iter().flat_map(HashMap::values).flatten().for_each(|queue| queue.close());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::Incarnation;
    use partisan_proto::types::Instance;

    fn subscriptions(messages: usize) -> Arc<Subscriptions> {
        let config = DriverConfig { mailbox_messages: messages, ..DriverConfig::default() };
        Arc::new(Subscriptions::new(&config, &BroadcastConfig::default()))
    }

    fn handler() -> HandlerId {
        HandlerId::from_u64(1)
    }

    /// The lane of a neighbor that cannot be asked to pause.
    fn lane() -> PeerLane {
        PeerLane::local(NodeId::from_u64(1), partisan_proto::ChannelId::DEFAULT)
    }

    fn deliver(all: &Subscriptions, sequence: u64) -> bool {
        let origin = Instance { node: NodeId::from_u64(7), incarnation: Incarnation(1) };
        let mut messages = vec![Arc::new(BroadcastMessage {
            id: MessageId { origin, sequence },
            hops: 1,
            own: false,
            stored: false,
            handler: handler(),
            key: Bytes::new(),
            payload: Bytes::from_static(b"x"),
        })];
        all.deliver(handler(), messages.drain(..), Instant::ZERO, &BroadcastConfig::default())
            .is_some()
    }

    fn number(broadcast: Option<Broadcast>) -> u64 {
        match broadcast {
            Some(Broadcast::Message(message)) => message.id().sequence,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_slow_subscriber_misses_the_oldest_messages_and_is_notified() {
        // Each subscriber has capacity for two messages.
        let all = subscriptions(2);
        let mut slow = all.subscribe(handler(), Overflow::DropOldest, &Arc::default()).unwrap();

        (1..=5).for_each(|sequence| _ = deliver(&all, sequence));
        assert_eq!(slow.try_recv(), Some(Broadcast::Missed(3)));
        assert_eq!(number(slow.try_recv()), 4);
        assert_eq!(number(slow.try_recv()), 5);
        assert_eq!(slow.try_recv(), None);
    }

    #[tokio::test]
    async fn a_full_lossless_subscriber_applies_backpressure() {
        // Each subscriber has capacity for two messages.
        let all = subscriptions(2);
        let mut lossless = all.subscribe(handler(), Overflow::Wait, &Arc::default()).unwrap();
        (1..=3).for_each(|sequence| _ = deliver(&all, sequence));

        let waiting = {
            let all = Arc::clone(&all);
            tokio::spawn(async move { all.admit(lane(), handler()).await })
        };
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());

        assert_eq!(number(lossless.recv().await), 1);
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "the message beyond the limit still waits");

        assert_eq!(number(lossless.recv().await), 2);
        waiting.await.unwrap();
        assert_eq!(number(lossless.recv().await), 3);
    }

    /// A task that has spent its cooperative budget gets `Pending` even if a broadcast is queued.
    #[tokio::test]
    async fn a_canceled_receive_loses_nothing() {
        use futures_util::FutureExt;
        let all = subscriptions(10_000);
        let mut subscriber = all.subscribe(handler(), Overflow::Wait, &Arc::default()).unwrap();
        (1..=3_000).for_each(|sequence| _ = deliver(&all, sequence));

        let mut next = 1;
        while let Some(broadcast) = subscriber.recv().now_or_never() {
            assert_eq!(number(broadcast), next);
            next += 1;
        }
        assert_eq!(number(subscriber.try_recv()), next);
    }

    #[tokio::test]
    async fn dropping_a_full_subscriber_releases_blocked_senders() {
        let all = subscriptions(1);
        let lossless = all.subscribe(handler(), Overflow::Wait, &Arc::default()).unwrap();
        deliver(&all, 1);
        let waiting = {
            let all = Arc::clone(&all);
            tokio::spawn(async move { all.admit(lane(), handler()).await })
        };
        tokio::task::yield_now().await;

        drop(lossless);
        waiting.await.unwrap();
        assert!(!deliver(&all, 2));
    }

    #[tokio::test]
    async fn every_subscriber_receives_queued_messages_after_close() {
        let all = subscriptions(10);
        let mut one = all.subscribe(handler(), Overflow::DropOldest, &Arc::default()).unwrap();
        let mut other = all.subscribe(handler(), Overflow::Wait, &Arc::default()).unwrap();

        deliver(&all, 1);
        all.close();

        for subscriber in [&mut one, &mut other] {
            let Some(Broadcast::Message(message)) = subscriber.recv().await else { panic!() };
            assert_eq!(message.id().sequence, 1);
            assert!(subscriber.recv().await.is_none());
        }
        assert!(all.subscribe(handler(), Overflow::Wait, &Arc::default()).is_none());
    }
}
