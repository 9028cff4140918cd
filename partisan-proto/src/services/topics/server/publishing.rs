//! The two ways to publish: by a driver, and by a request to the server. Both follow the same
//! [rules](crate::processes::topics::progress) about other nodes.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::{TopicServer, links};
use crate::interface::{Lane, Routes};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::services::topics::audiences::Receiver;
use crate::services::topics::directory::Directory;
use crate::services::topics::news::Stamp;
use crate::services::topics::peer::Peer;
use crate::services::topics::progress::{CUT_PATIENCE, LOOK, Obstacle};
use crate::services::topics::{
    CopyWay, Draft, MAX_WAITING_BYTES, Publication, TopicName, TopicRefusal, TopicReply,
    WaitingCopy, WhenFull,
};
use crate::types::{ChannelId, CommandError, Instant, NodeId, ProcessId};
use crate::wire::Destination;

/// The publications that wait in the server.
#[derive(Debug, Default)]
pub(super) struct Queue {
    by_topic: BTreeMap<TopicName, VecDeque<(Publication, Caller<TopicReply>)>>,
    pub(super) count: usize,
    bytes: usize,
    /// Whether one of them waits for a node that may be passed over.
    pub(super) is_watched: bool,
}

impl Queue {
    pub(super) fn waiting_for(&self, topic: &TopicName) -> usize {
        self.by_topic.get(topic).map_or(0, VecDeque::len)
    }

    /// The first publication of a topic has a reserve, so that a blocked topic keeps no other one out.
    pub(super) fn push(
        &mut self,
        publication: Publication,
        caller: Caller<TopicReply>,
    ) -> Result<(), TopicRefusal> {
        let is_first = self.waiting_for(&publication.topic) == 0;
        let bytes = self.bytes + publication.event.len();
        if bytes > if is_first { 2 * MAX_WAITING_BYTES } else { MAX_WAITING_BYTES } {
            return Err(TopicRefusal::Busy);
        }
        (self.count, self.bytes) = (self.count + 1, bytes);
        let queue = self.by_topic.entry(publication.topic.clone()).or_default();
        queue.push_back((publication, caller));
        Ok(())
    }
}

impl TopicServer {
    /// Begins a publication that passes no mailbox on this node; for a driver that keeps its server
    /// behind a lock. Stamps a copy of the written draft for each courier, and returns their lane.
    /// Returns `None` if the driver must first call
    /// [`TopicCall::AwaitReady`](crate::processes::topics::TopicCall::AwaitReady).
    ///
    /// The driver sends the copies ([`Draft::send`]), and asks [`TopicServer::way_of`] about those
    /// that cannot go at once. Then it calls [`TopicServer::end_publication`], also if it gave up, and
    /// only then begins the next publication of this topic. Subscribers are told of a copy that it did
    /// not send.
    #[inline]
    pub fn begin_publication(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        draft: &mut Draft,
    ) -> Option<Lane> {
        self.is_ready.then(|| self.audiences.begin(topic, channel, draft))
    }

    /// Ends what [`TopicServer::begin_publication`] began.
    #[inline]
    pub fn end_publication(&mut self, topic: &TopicName) {
        self.audiences.end(topic);
    }

    /// Decides about a copy that a driver could not send at once. The driver asks again after each
    /// [`CopyWay::pause`], until the copy is sent or passed over. `idle_since` tells since when the lane of
    /// the copy is full and has written nothing.
    pub fn way_of(
        &mut self,
        now: Instant,
        copy: &WaitingCopy<'_>,
        routes: &Routes,
        idle_since: Option<Instant>,
    ) -> CopyWay {
        let (WaitingCopy { topic, courier, lane, since }, node) = (*copy, copy.courier.node);
        let receiver = self.audiences.receivers(topic).iter().find(|it| it.process() == courier);
        let Some(receiver) = receiver else { return CopyWay::PassedOver };
        // Only this node has a courier and no link.
        let Some(peer) = self.peers.get_mut(&receiver.server) else { return CopyWay::Direct };
        let when_full = choice(receiver, peer);
        let (way, lane) = match routes.lane(node, lane.channel, lane.key, 0, |_| 0) {
            Ok(lane) => {
                // The lane may take other messages while the courier holds its senders.
                let is_held = routes.is_held(node, &Destination::of(&courier.into()));
                (CopyWay::Direct, (!is_held).then_some((lane, idle_since.unwrap_or(now))))
            }
            Err(CommandError::NoSuchChannel(_) | CommandError::Partitioned(_)) => {
                return CopyWay::Direct;
            }
            Err(_) if peer.progress.can_dial() && routes.awaits_session(node) => {
                // A dial shows no progress, so its time must not count as a stall.
                if when_full != Some(WhenFull::Miss) || !peer.progress.is_dial_slow(now, since) {
                    return CopyWay::Direct;
                }
                (peer.progress.relay(now, when_full), None)
            }
            // The server learns in a moment that the session has ended.
            Err(_)
                if routes.peer(node).is_none()
                    && self.directory.is_connected(node)
                    && now.since(since) < CUT_PATIENCE =>
            {
                return CopyWay::Later;
            }
            Err(_) => (peer.progress.relay(now, when_full), None),
        };
        let obstacle = Obstacle { lane, unseen_bytes: 0, has_waited: now.since(since) >= LOOK };
        peer.progress.on_copy(way);
        match way {
            CopyWay::Direct | CopyWay::Relayed
                if peer.progress.passes_over(now, when_full, obstacle) =>
            {
                CopyWay::PassedOver
            }
            way => way,
        }
    }

    /// Whether the server may send the next publication of a topic.
    pub(super) fn can_publish(&mut self, cx: &ActorContext<'_>, topic: &TopicName) -> bool {
        let mut can_publish = self.is_ready;
        // Each node gets its look, so that the times for several do not add up.
        for receiver in self.audiences.receivers(topic) {
            if way_to(cx.now(), (&mut self.peers, &self.directory), receiver) == CopyWay::Later {
                can_publish = false;
                self.queue.is_watched |= self.peers.get(&receiver.server).is_some_and(|peer| {
                    choice(receiver, peer) == Some(WhenFull::Miss) || peer.progress.is_asked()
                });
            }
        }
        can_publish
    }

    pub(super) fn publish(&mut self, cx: &mut ActorContext<'_>, publication: &Publication) {
        let now = cx.now();
        self.audiences.publish(cx, publication, |receiver| {
            let way = way_to(now, (&mut self.peers, &self.directory), receiver);
            let Some(peer) = self.peers.get_mut(&receiver.server) else { return (way, false) };
            peer.progress.on_copy(way);
            (way, peer.progress.can_dial())
        });
    }

    /// Sends the publications of a topic that wait, as far as there is room.
    fn publish_queued(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName) {
        let Some(mut queue) = self.queue.by_topic.remove(topic) else { return };
        while !queue.is_empty()
            && self.can_publish(cx, topic)
            && let Some((publication, caller)) = queue.pop_front()
        {
            self.queue.count -= 1;
            self.queue.bytes -= publication.event.len();
            self.publish(cx, &publication);
            caller.reply(cx, &TopicReply::Done);
        }
        if !queue.is_empty() {
            self.queue.by_topic.insert(topic.clone(), queue);
        }
    }

    pub(super) fn publish_all_queued(&mut self, cx: &mut ActorContext<'_>) {
        self.queue.is_watched = false;
        for topic in self.queue.by_topic.keys().cloned().collect::<Vec<_>>() {
            self.publish_queued(cx, &topic);
        }
    }

    pub(super) fn on_confirmed(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        topic: &TopicName,
        stamp: Stamp,
    ) {
        let version = self.subscriptions.interests.version;
        self.peers.range_mut(links::on(from)).for_each(|(_, peer)| peer.on_confirmed(version));
        self.audiences.on_confirmed(cx, (from, topic), stamp);
        self.publish_queued(cx, topic);
    }

    /// Takes a step of the sweep for tallies.
    pub(super) fn sweep(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.audiences.sweep(cx, |server| match self.peers.get_mut(&server) {
            Some(peer) if peer.progress.can_dial() => CopyWay::Direct,
            Some(peer) if !self.directory.is_connected(server.node) => {
                peer.progress.relay(now, None)
            }
            _ => CopyWay::Relayed,
        });
    }
}

/// The way of a copy that the server sends. It sees no lanes, so its window decides. The window of a
/// relayed feed does not hold it up.
fn way_to(
    now: Instant,
    (peers, directory): (&mut BTreeMap<ProcessId, Peer>, &Directory),
    receiver: &Receiver,
) -> CopyWay {
    let window = receiver.full_window();
    let Some(peer) = peers.get_mut(&receiver.server) else {
        return window.map_or(CopyWay::Direct, |_| CopyWay::Later);
    };
    let when_full = choice(receiver, peer);
    if !peer.progress.can_dial() && !directory.is_connected(receiver.server.node) {
        return peer.progress.relay(now, when_full);
    }
    let Some(unseen_bytes) = window else { return CopyWay::Direct };
    let obstacle = Obstacle { lane: None, unseen_bytes, has_waited: true };
    match peer.progress.passes_over(now, when_full, obstacle) {
        true => CopyWay::PassedOver,
        false => CopyWay::Later,
    }
}

/// What the subscribers of a courier chose, if its server tells that.
fn choice(receiver: &Receiver, peer: &Peer) -> Option<WhenFull> {
    peer.has_details().then_some(receiver.when_full)
}
