//! Sends the copies of a publication, without a call to the topic server.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{OptionFuture, join, join_all};
use partisan_proto::internals::services::{CopyWay, Dispatch, Draft, WaitingCopy};
use partisan_proto::internals::wire::AppHeader;
use partisan_proto::processes::topics::{TOPIC_SERVER, TopicName, TopicServer};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, NodeId, ProcessId};
use tokio::time::{sleep, timeout};

use crate::driver::connections::{MIN_SHARED_PAYLOAD, Payload};
use crate::driver::sending::Envelope;
use crate::driver::services::{PublishLock, PublishState, Publishers};
use crate::types::boxed::Boxed;
use crate::types::sync::{Mutex, RwLock};
use crate::{Node, SendError, SendOptions};

/// A publication that the server has begun. Dropping it tells the patterns that it has not reached.
pub(super) struct Publishing<'a> {
    node: &'a Node,
    server: &'a RwLock<TopicServer>,
    channel: ChannelId,
    state: &'a mut PublishState,
    /// The copies for the topic that must wait.
    blocked: Option<Blocked<'a>>,
    /// Whether the task should yield, because there was no copy or one had to wait.
    pub(super) should_yield: bool,
}

/// A future that sends the copies which must wait.
type Blocked<'a> = Boxed<'a, Result<(), SendError>>;

/// The copies for a topic or for one pattern. Dropping it tells the server that they are sent or abandoned.
struct Copies<'a> {
    server: &'a RwLock<TopicServer>,
    topic: &'a TopicName,
    dispatch: Dispatch,
}

impl<'a> Publishing<'a> {
    /// Sends the copies for the topic that need no waiting.
    #[inline]
    pub(super) fn begin(
        node: &'a Node,
        server: &'a RwLock<TopicServer>,
        topic: &'a TopicName,
        dispatch: Dispatch,
        state: &'a mut PublishState,
    ) -> Self {
        let draft = &mut state.draft;
        let should_yield = draft.is_for_nobody() && draft.patterns().len() == 0;
        let channel = dispatch.lane.channel;
        // This guard exists before the first copy is sent, in case an interposer panics.
        let mut this = Self { node, server, channel, state, blocked: None, should_yield };
        this.blocked = Copies::send(node, server, topic, dispatch, &mut this.state.draft);
        this
    }

    /// Whether [`Publishing::complete`] has nothing to do. Most publications are spared its future.
    #[inline]
    pub(super) fn is_complete(&self) -> bool {
        let PublishState { draft, patterns } = &*self.state;
        self.blocked.is_none() && draft.patterns().len() == 0 && patterns.is_empty()
    }

    /// Sends the other copies for the topic, and those for each pattern. None waits for another, and an error keeps
    /// none back.
    pub(super) async fn complete(&mut self) -> Result<(), SendError> {
        let Self { node, server, channel, .. } = *self;
        let PublishState { draft, patterns } = &mut *self.state;
        update_locks(node, patterns, draft, channel);
        let patterns = &*patterns;
        let send_to_pattern = |position: usize, draft: &mut Draft| {
            let dispatch = server.write().dispatch_to_pattern(channel, draft, position);
            let pattern = &patterns[position].of.topic;
            dispatch
                .map(|it| Copies::send(node, server, pattern, it, draft))
                .ok_or(SendError::Stopped)
        };

        let mut blocked = Vec::new();
        let mut locked = Vec::new();
        for (position, lock) in patterns.iter().enumerate() {
            match lock.try_lock() {
                // The copies come first, so that they are dropped before the lock is released.
                Some(guard) => {
                    blocked.extend(send_to_pattern(position, draft)?.map(|it| (it, guard)))
                }
                None => locked.push(position),
            }
        }
        self.should_yield |= self.blocked.is_some() || !blocked.is_empty();
        let of_topic = OptionFuture::from(self.blocked.take());
        if blocked.is_empty() && locked.is_empty() {
            return of_topic.await.unwrap_or(Ok(()));
        }

        let draft = Mutex::new(draft);
        let (draft, send_to_pattern) = (&draft, &send_to_pattern);
        let mut sends: Vec<Blocked<'_>> = Vec::new();
        for held in blocked {
            sends.push(Boxed::new(async move {
                let mut held = held;
                (&mut held.0).await
            }));
        }
        for position in locked {
            sends.push(Boxed::new(async move {
                let _guard = patterns[position].lock().await;
                let copies = send_to_pattern(position, &mut draft.lock())?;
                OptionFuture::from(copies).await.unwrap_or(Ok(()))
            }));
        }
        let (of_topic, of_patterns) = join(of_topic, join_all(sends)).await;
        of_topic.into_iter().chain(of_patterns).collect()
    }
}

impl Drop for Publishing<'_> {
    #[inline]
    fn drop(&mut self) {
        let draft = &mut self.state.draft;
        if draft.has_patterns_left() {
            self.server.write().cancel_publication(self.channel, draft);
        }
        draft.release();
    }
}

/// Gets the lock of each pattern of a publication. The next publication usually has the same.
#[inline]
fn update_locks(node: &Node, locks: &mut Vec<Arc<PublishLock>>, draft: &Draft, channel: ChannelId) {
    let channel = Some(channel);
    for (position, pattern) in draft.patterns().enumerate() {
        if locks.get(position).is_none_or(|it| it.of.topic != *pattern || it.of.channel != channel)
        {
            locks.truncate(position);
            let publishers = Publishers { topic: pattern.clone(), channel };
            locks.push(node.driver.services.publish_lock(publishers));
        }
    }
    locks.truncate(draft.patterns().len());
}

impl Drop for Copies<'_> {
    fn drop(&mut self) {
        self.server.write().end_dispatch(self.topic, self.dispatch);
    }
}

impl<'a> Copies<'a> {
    /// Sends each copy that needs no waiting. Returns a future for the others, which sends them concurrently,
    /// so that a slow node does not delay the rest. It is boxed because it is rare, and would enlarge the
    /// future of every `publish`.
    fn send(
        node: &'a Node,
        server: &'a RwLock<TopicServer>,
        topic: &'a TopicName,
        dispatch: Dispatch,
        draft: &mut Draft,
    ) -> Option<Blocked<'a>> {
        if draft.is_for_nobody() {
            return None;
        }
        let copies = Self { server, topic, dispatch };
        let unsent = copies.try_send(node, draft);
        (!unsent.is_empty()).then(|| {
            Boxed::new(async move {
                let sends = unsent.into_iter().map(|copy| copies.send_when_possible(node, copy));
                join_all(sends).await.into_iter().collect()
            })
        })
    }

    /// Returns the copies that must wait, each in two parts.
    #[inline]
    fn try_send(&self, node: &Node, draft: &mut Draft) -> Vec<(ProcessId, [Bytes; 2])> {
        let lane = self.dispatch.lane;
        let published = node.driver.published.load();
        let try_send = |forwarder: ProcessId, copy: Payload<'_>| {
            let header = AppHeader { destination: Destination::of(&forwarder.into()) };
            let envelope = Envelope { channel: lane.channel, key: lane.key, relay: false, header };
            node.driver.try_send_by(|| &*published, forwarder.node, &envelope, copy).is_ok()
        };

        if draft.copy_len() >= MIN_SHARED_PAYLOAD {
            return draft.send_shared(|forwarder, copy| try_send(forwarder, Payload::Parts(copy)));
        }
        draft.send(|forwarder, copy| try_send(forwarder, Payload::Record(copy)))
    }

    /// If a copy has to wait for a session on demand, requests that session and returns `true`.
    fn request_session(&self, node: &Node, copy: &WaitingCopy<'_>, to: NodeId) -> bool {
        let published = node.driver.published.load();
        let routes = &published.routes;
        if to == node.id() || !routes.awaits_session(to) {
            return false;
        }
        match self.server.read().prefers_session(copy, routes) {
            true => node.driver.prefer_session(to),
            false => node.driver.want_session(to),
        }
        true
    }

    /// Sends a blocked copy directly or by relay, or delays, buffers or skips it, as the server
    /// decides.
    async fn send_when_possible(
        &self,
        node: &Node,
        (forwarder, mut parts): (ProcessId, [Bytes; 2]),
    ) -> Result<(), SendError> {
        let driver = &node.driver;
        let lane = self.dispatch.lane;
        let copy = WaitingCopy::new(driver.clock(), self.topic, forwarder, lane);
        let choose_way = || {
            let idle_since = driver.idle_since(forwarder.node, lane.channel, lane.key);
            let published = driver.published.load();
            self.server.write().way_of(driver.clock(), &copy, &published.routes, idle_since)
        };

        let mut way = choose_way();
        let mut has_woken_server = false;
        loop {
            if matches!(way, CopyWay::Later | CopyWay::PassedOver) {
                let is_buffered = self.server.write().try_buffer(driver.clock(), &copy, &parts);
                if way == CopyWay::Later && !std::mem::replace(&mut has_woken_server, true) {
                    wake_topic_server(node);
                }
                if is_buffered || way == CopyWay::PassedOver {
                    return Ok(());
                }
                sleep(way.pause()).await;
                way = choose_way();
                continue;
            }

            let mut version = driver.version.subscribe();
            if way == CopyWay::Direct && self.request_session(node, &copy, forwarder.node) {
                _ = timeout(way.pause(), version.changed()).await;
                way = choose_way();
                continue;
            }

            // A relay and a local mailbox need one buffer, which each retry would otherwise join again.
            if way == CopyWay::Relayed || forwarder.node == node.id() {
                parts = [Payload::of_parts(&parts).to_bytes(), Bytes::new()];
            }
            let options = SendOptions::from_parts(lane.channel, lane.key, way == CopyWay::Relayed)
                .with_destination(Destination::of(&forwarder.into()));
            let mut send =
                pin!(node.send_payload(forwarder.node, Payload::of_parts(&parts), &options));
            // Keep waiting on this send until the server chooses a different way.
            let attempted_way = way;
            while way == attempted_way {
                way = match timeout(way.pause(), &mut send).await {
                    Ok(Err(SendError::Command(error))) => way.after(error)?,
                    Ok(result) => return result,
                    Err(_) => choose_way(),
                };
            }
        }
    }
}

/// Makes the topic server set its timers. This fails only if the server has other input, or has exited.
fn wake_topic_server(node: &Node) {
    if let Ok(options) = SendOptions::default().destination(TOPIC_SERVER) {
        _ = node.try_send_bytes(node.id(), &Bytes::new(), &options);
    }
}
