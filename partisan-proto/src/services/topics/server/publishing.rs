//! The two ways to publish: by a driver, and by a request to the server. Both follow the same
//! [rules](crate::processes::topics::progress) about other nodes.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter;

use bytes::Bytes;

use super::{TopicServer, links};
use crate::interface::Routes;
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::services::topics::audiences::Receiver;
use crate::services::topics::buffers::RelayBuffers;
use crate::services::topics::discovery::Discovery;
use crate::services::topics::messages::Stamp;
use crate::services::topics::peer::Peer;
use crate::services::topics::progress::{Obstacle, POLL_INTERVAL, RELAY_TIMEOUT};
use crate::services::topics::{
    CopyWay, Dispatch, Draft, Publication, TopicName, TopicRefusal, TopicReply, WaitingCopy,
    WhenFull, record,
};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::rtt::Rtt;
use crate::types::{ChannelId, CommandError, Instant, NodeId, ProcessId};
use crate::wire::Destination;

impl TopicServer {
    /// Begins a publication that bypasses the server's mailbox, for a driver that keeps the server
    /// behind a lock. Numbers one copy of the draft for each forwarder of the topic.
    /// Returns `None` if the driver must first call
    /// [`TopicCall::AwaitReady`](crate::processes::topics::TopicCall::AwaitReady).
    ///
    /// The driver sends the copies ([`Draft::send`]), and asks [`TopicServer::way_of`] about those
    /// that cannot go at once. If there were any copies, it calls [`TopicServer::end_dispatch`], even if
    /// it gave up, and only then begins the next publication of this topic. Subscribers are told of a copy
    /// that it did not send.
    ///
    /// It does the same with [`TopicServer::dispatch_to_pattern`] for each of the [`Draft::patterns`], without
    /// waiting for the topic or another pattern. The publishers of a pattern must take turns on each channel, whatever their topics.
    #[inline]
    #[doc(hidden)]
    pub fn begin_publication(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        draft: &mut Draft,
    ) -> Option<Dispatch> {
        draft.delayed = self.delayed_copies(topic);
        self.is_ready.then(|| self.audiences.begin(topic, channel, draft))
    }

    /// Numbers the copies for one of the [`Draft::patterns`]. `None` if the server has stopped meanwhile. The
    /// publication must then fail.
    #[inline]
    #[doc(hidden)]
    pub fn dispatch_to_pattern(
        &mut self,
        channel: ChannelId,
        draft: &mut Draft,
        position: usize,
    ) -> Option<Dispatch> {
        let (pattern, ..) = draft.patterns.get(position).filter(|_| !self.has_said_goodbye)?;
        draft.delayed = self.delayed_copies(pattern);
        self.audiences.begin_pattern(channel, draft, position)
    }

    /// Records that the copies for a topic or a pattern were sent or given up.
    #[inline]
    #[doc(hidden)]
    pub fn end_dispatch(&mut self, topic: &TopicName, dispatch: Dispatch) {
        self.audiences.end(topic, dispatch);
    }

    /// Gives up a publication that [has patterns left](Draft::has_patterns_left). The remaining subscribers are told of it.
    #[doc(hidden)]
    pub fn cancel_publication(&mut self, channel: ChannelId, draft: &mut Draft) {
        self.audiences.skip_patterns(channel, draft);
    }

    /// Whether a publication to this topic may have a subscriber. That counts patterns, and the nodes that
    /// cannot be reached until they are declared dead. It is also true while the server does not know the
    /// subscriptions of some node.
    ///
    /// A publisher may leave out a publication after `false`. A subscriber that this node learns of too late then
    /// gets a [`TopicEvent::Gap`](crate::processes::topics::TopicEvent::Gap), as if it had been published.
    pub fn has_subscribers(&mut self, topic: &TopicName) -> bool {
        let may_have = !self.is_ready
            || self.audiences.has_receivers(topic)
            || self.discovery.has_unidentified()
            || self.peers.values().any(|peer| !peer.is_known);
        if !may_have {
            self.audiences.add_to_history(topic);
        }
        may_have
    }

    /// Decides about a copy that a driver could not send at once. The driver asks again after each
    /// [`CopyWay::pause`], until the copy is sent or skipped. `idle_since` tells since when the
    /// lane of the copy is full and has written nothing.
    ///
    /// At the first [`CopyWay::Later`], the driver should send the server an empty message. The copy may wait
    /// for a probe, which an idle server would send only after up to a second.
    #[doc(hidden)]
    pub fn way_of(
        &mut self,
        now: Instant,
        copy: &WaitingCopy<'_>,
        routes: &Routes,
        idle_since: Option<Instant>,
    ) -> CopyWay {
        let WaitingCopy { topic, forwarder, lane, since } = *copy;
        let node = copy.forwarder.node;
        let rtt = self.rtt;

        // The forwarder may have stopped while the copy waited.
        let receiver =
            self.audiences.receivers(topic).iter().find(|receiver| receiver.process() == forwarder);
        let Some(receiver) = receiver else { return CopyWay::PassedOver };
        // A forwarder without a link is on this node.
        let Some(peer) = self.peers.get_mut(&receiver.server) else { return CopyWay::Direct };
        let when_full = policy(receiver, peer);

        let bytes = 0;
        let no_load = |_| 0;
        let (way, watched_lane) = match routes.lane(node, lane.channel, lane.key, bytes, no_load) {
            Ok(lane) => {
                // A session that has opened since copies were buffered is as good as a reply.
                if self.buffers.has_copies(receiver.server) {
                    peer.progress.on_heard();
                }
                // While the forwarder applies backpressure, other traffic on the lane is not
                // progress.
                let is_held = routes.is_held(node, &Destination::of(&forwarder.into()));
                (CopyWay::Direct, (!is_held).then_some((lane, idle_since.unwrap_or(now))))
            }
            // Let the send fail, so that `CopyWay::after` decides by its error.
            Err(CommandError::NoSuchChannel(_) | CommandError::Partitioned(_)) => {
                return CopyWay::Direct;
            }
            Err(_) if peer.progress.can_dial() && routes.awaits_session(node) => {
                // A dial shows no progress, so its time must not count as a stall.
                let can_relay = when_full == Some(WhenFull::Miss)
                    && (routes.is_at_session_limit(node)
                        || peer.progress.check_slow_dial(now, rtt, since));
                if !can_relay && !self.buffers.could_overtake(now, receiver.server) {
                    return CopyWay::Direct;
                }
                (peer.progress.relay(now, rtt, when_full), None)
            }
            // The driver has seen the session end, but the server's `NodeDown` is still in its
            // mailbox.
            Err(_)
                if routes.peer(node).is_none()
                    && self.discovery.is_connected(node)
                    && now.since(since) < RELAY_TIMEOUT =>
            {
                return CopyWay::Later;
            }
            Err(_) => (peer.progress.relay(now, rtt, when_full), None),
        };

        if way != CopyWay::PassedOver && self.buffers.could_overtake(now, receiver.server) {
            return CopyWay::Later;
        }

        let has_waited = now.since(since) >= POLL_INTERVAL;
        // The released copies for other nodes may fill the queue to the relay, and a probe would wait
        // behind them too. That is no stall of this node, and the publication waits for them anyway.
        let is_unconfirmed = |it: &Receiver| self.buffers.awaits_confirmation(now, it.server);
        if way == CopyWay::Relayed
            && has_waited
            && self.audiences.receivers(topic).iter().any(is_unconfirmed)
        {
            return way;
        }

        let obstacle = Obstacle { lane: watched_lane, unseen_bytes: 0, has_waited };
        peer.progress.on_copy(way);
        match way {
            CopyWay::Direct | CopyWay::Relayed
                if peer.progress.poll_stall(now, rtt, when_full, obstacle) =>
            {
                CopyWay::PassedOver
            }
            way => way,
        }
    }

    /// Whether a [`CopyWay::Direct`] copy waits for a session that it can do without. The driver then
    /// reports [`Event::SessionPreferred`](crate::Event::SessionPreferred), waits for new routes, and
    /// asks [`TopicServer::way_of`] again. Sending the copy instead might evict another session.
    #[must_use]
    #[doc(hidden)]
    pub fn prefers_session(&self, copy: &WaitingCopy<'_>, routes: &Routes) -> bool {
        // A subscriber that applies backpressure needs a session for it, and a local one has no link.
        let can_relay = |it: &Receiver| {
            it.process() == copy.forwarder
                && it.when_full == WhenFull::Miss
                && self.peers.contains_key(&it.server)
        };
        routes.session(copy.forwarder.node).is_none()
            && routes.awaits_session(copy.forwarder.node)
            && self.audiences.receivers(copy.topic).iter().any(can_relay)
    }

    /// Serves a request to publish. Returns `None` if it is answered through `caller`.
    pub(super) fn on_publication(
        &mut self,
        cx: &mut ActorContext<'_>,
        publication: Publication,
        caller: Caller<TopicReply>,
    ) -> Result<Option<TopicReply>, TopicRefusal> {
        let topic = &publication.topic;
        topic.refuse_pattern()?;
        let patterns =
            if self.is_ready { self.audiences.match_patterns(topic) } else { Vec::new() };
        if patterns.is_empty() && self.try_publish(cx, topic, &publication) {
            return Ok(Some(TopicReply::Done));
        }

        // A refusal must change nothing, so it precedes the first copy.
        let backlogs = iter::once(topic).chain(&patterns).map(|it| self.queue.waiting_for(it));
        let backlog = backlogs.max().unwrap_or(0);
        self.refuse_if_busy(backlog)?;
        let waiting = self.queue.admit(publication, caller, backlog)?;

        for topic in iter::once(waiting.publication.topic.clone()).chain(patterns) {
            if !self.try_publish(cx, &topic, &waiting.publication)
                && self.queue.push(topic.clone(), &waiting)
            {
                self.publish_queued(cx, &topic);
            }
        }
        if !self.is_ready {
            self.queue.unmatched.push_back(Arc::clone(&waiting));
        }
        self.queue.release(cx, waiting);
        Ok(None)
    }

    /// Sends a publication to its topic or to a pattern, unless it must wait. It does not overtake those
    /// that are queued.
    fn try_publish(
        &mut self,
        cx: &mut ActorContext<'_>,
        topic: &TopicName,
        publication: &Publication,
    ) -> bool {
        let can_publish = self.queue.waiting_for(topic) == 0
            && self.poll_receivers(cx, topic, publication, |_| true).is_empty()
            && self.is_ready;
        if can_publish {
            self.audiences.published += u64::from(!topic.is_pattern());
            self.publish(cx, topic, publication, |_| true);
        }
        can_publish
    }

    /// The forwarders for which `is_due` holds, and that cannot be sent a publication now.
    fn poll_receivers(
        &mut self,
        cx: &ActorContext<'_>,
        topic: &TopicName,
        next: &Publication,
        is_due: impl Fn(ProcessId) -> bool,
    ) -> Vec<ProcessId> {
        let mut blocked = Vec::new();
        let length = record::HEAD + next.event.len();
        // Poll every node without an early exit, so that their stall timeouts run concurrently.
        for receiver in self.audiences.receivers(topic).iter().filter(|it| is_due(it.process())) {
            let Self { peers, discovery, buffers, .. } = self;
            if way_to(cx.now(), self.rtt, peers, discovery, buffers, receiver) == CopyWay::Later
                && !self.can_buffer(cx.now(), receiver, length)
            {
                blocked.push(receiver.process());
                self.queue.needs_polling |= self.peers.get(&receiver.server).is_some_and(|peer| {
                    policy(receiver, peer) == Some(WhenFull::Miss)
                        || peer.progress.is_probing()
                        || peer.progress.is_held()
                });
            }
        }
        blocked
    }

    /// Sends, relays or skips the copy for each forwarder for which `is_due` holds. The caller must have
    /// checked [`TopicServer::poll_receivers`].
    fn publish(
        &mut self,
        cx: &mut ActorContext<'_>,
        topic: &TopicName,
        publication: &Publication,
        is_due: impl Fn(ProcessId) -> bool,
    ) {
        let now = cx.now();
        let length = publication.event.len();
        let mut shared_event = None;
        self.audiences.publish(cx, topic, publication, is_due, |receiver, stamp, lane| {
            let Self { peers, discovery, buffers, .. } = self;
            let way = way_to(now, self.rtt, peers, discovery, buffers, receiver);
            let Some(Peer { progress, .. }) = peers.get_mut(&receiver.server) else {
                return (way, false);
            };
            if matches!(way, CopyWay::Later | CopyWay::PassedOver)
                && buffers.accepts(
                    receiver,
                    record::HEAD + length,
                    progress.is_reply_late(now, self.rtt),
                )
            {
                let head = Bytes::copy_from_slice(&record::head(stamp, length));
                let event =
                    shared_event.get_or_insert_with(|| Bytes::copy_from_slice(&publication.event));
                buffers.push(now, topic, receiver, lane, [head, event.clone()]);
            }

            progress.on_copy(way);
            (way, progress.can_dial())
        });
    }

    /// Sends each node the publications of a topic that wait for it, as far as it has room.
    fn publish_queued(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName) {
        if !self.is_ready {
            return;
        }
        let Some(mut line) = self.queue.by_topic.remove(topic) else { return };
        let forwarders = self.audiences.receivers(topic).iter().map(Receiver::process);
        let mut behind: OrderedSet<(usize, ProcessId)> =
            forwarders.map(|it| (line.sent.get(&it).copied().unwrap_or(0), it)).collect();
        let has_forwarders = !behind.is_empty();

        // The forwarders that are furthest behind go first, so that they share a copy with those that they reach.
        let mut stopped = Vec::new();
        let mut position = behind.first().map_or(0, |(position, _)| *position);
        while let Some(next) = line.waiting.get(position).map(|it| &it.publication) {
            let blocked =
                self.poll_receivers(cx, topic, next, |it| behind.contains(&(position, it)));
            for forwarder in blocked {
                behind.remove(&(position, forwarder));
                stopped.push((position, forwarder));
            }

            let due = behind.iter().take_while(|(other, _)| *other == position);
            let due: Vec<ProcessId> = due.map(|(_, forwarder)| *forwarder).collect();
            if !due.is_empty() || !has_forwarders {
                self.audiences.published +=
                    u64::from(position >= line.begun && !topic.is_pattern());
                line.begun = line.begun.max(position + 1);
                self.publish(cx, topic, next, |it| due.binary_search(&it).is_ok());
            }
            for forwarder in due {
                behind.remove(&(position, forwarder));
                behind.insert((position + 1, forwarder));
            }

            position = match behind.first() {
                Some((next, _)) => *next,
                None if has_forwarders => break,
                None => position + 1,
            };
        }

        stopped.extend(behind);
        let done = stopped.iter().map(|(sent, _)| *sent).min().unwrap_or(line.waiting.len());
        line.waiting.drain(..done).for_each(|waiting| self.queue.release(cx, waiting));
        line.begun -= done;
        let ahead = stopped.into_iter().filter(|(sent, _)| *sent > done);
        line.sent = ahead.map(|(sent, forwarder)| (forwarder, sent - done)).collect();
        if !line.waiting.is_empty() {
            self.queue.by_topic.insert(topic.clone(), line);
        }
    }

    pub(super) fn publish_all_queued(&mut self, cx: &mut ActorContext<'_>) {
        while self.is_ready
            && let Some(waiting) = self.queue.unmatched.pop_front()
        {
            for pattern in self.audiences.match_patterns(&waiting.publication.topic) {
                self.queue.push(pattern, &waiting);
            }
            self.queue.release(cx, waiting);
        }

        self.queue.needs_polling = false;
        for topic in self.queue.by_topic.keys().cloned().collect::<Vec<_>>() {
            self.publish_queued(cx, &topic);
        }
    }

    /// Handles a forwarder's acknowledgment of publications. It counts as progress of its node, and
    /// may reopen the window for the queued publications of the topic.
    pub(super) fn on_confirmed(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        topic: &TopicName,
        stamp: Stamp,
    ) {
        let version = self.subscriptions.interests.version;
        for (server, peer) in self.peers.range_mut(links::processes_of(from)) {
            peer.on_confirmed(version);
            self.buffers.on_confirmed(cx.now(), *server, stamp);
        }
        self.audiences.on_confirmed(cx, from, topic, stamp);
        self.publish_queued(cx, topic);
    }

    /// Runs a step of the sweep that tells the forwarders of idle topics how many publications were
    /// sent. It skips disconnected nodes that seem dead, because relaying to them would flood the
    /// cluster, and nodes with buffered copies, which a watermark would report as lost.
    pub(super) fn sweep(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.audiences.sweep(cx, |server| {
            if self.buffers.has_copies(server) {
                return false;
            }
            let indirect =
                self.peers.get_mut(&server).filter(|_| !self.discovery.is_connected(server.node));
            indirect.is_none_or(|peer| {
                peer.progress.way_by_silence(now, self.rtt, None) == CopyWay::Relayed
            })
        });
    }
}

/// Decides what to do with a copy that the server sends itself. The server cannot see the lanes, so
/// it goes by the feed's window. Relayed copies ignore the window.
fn way_to(
    now: Instant,
    rtt: Rtt,
    peers: &mut OrderedMap<ProcessId, Peer>,
    discovery: &Discovery,
    buffers: &RelayBuffers,
    receiver: &Receiver,
) -> CopyWay {
    let window = receiver.full_window();
    let Some(peer) = peers.get_mut(&receiver.server) else {
        return window.map_or(CopyWay::Direct, |_| CopyWay::Later);
    };

    let when_full = policy(receiver, peer);
    let is_behind = buffers.has_copies(receiver.server);
    if is_behind || (!peer.progress.can_dial() && !discovery.is_connected(receiver.server.node)) {
        let way = peer.progress.relay(now, rtt, when_full);
        return if is_behind && way == CopyWay::Relayed { CopyWay::Later } else { way };
    }

    let Some(unseen_bytes) = window else { return CopyWay::Direct };
    let obstacle = Obstacle { lane: None, unseen_bytes, has_waited: true };
    match peer.progress.poll_stall(now, rtt, when_full, obstacle) {
        true => CopyWay::PassedOver,
        false => CopyWay::Later,
    }
}

/// A forwarder's overflow policy. `None` until its server has reported one.
fn policy(receiver: &Receiver, peer: &Peer) -> Option<WhenFull> {
    peer.is_linked().then_some(receiver.when_full)
}
