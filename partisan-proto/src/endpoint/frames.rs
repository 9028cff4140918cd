//! The way of a frame between the node and a connection: interposers, admission and congestion.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Endpoint;
use crate::interface::{Event, Share};
use crate::messaging::interposition::{Fate, Interposers, Kind, Passage, Passing, Side};
use crate::processes::mailbox::{Arrival, Sender};
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, ConnectionId, Instant, NodeId};
use crate::wire::{AppHeader, BroadcastMessage, Frame, Frames};

/// The interposers of a node, and the frames that they delay.
#[derive(Debug, Default)]
pub(super) struct Interposition {
    interposers: Interposers,
    /// By the end of the delay, and then in the order in which the frames came.
    delayed: OrderedMap<(Instant, u64), (ConnectionId, Side, Passage)>,
    delays: u64,
    refused: u64,
}

impl Interposition {
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.delayed.keys().next().map(|(at, _)| *at)
    }
}

impl Endpoint {
    /// The hooks that see each message that this node sends or receives.
    pub const fn interposers(&mut self) -> &mut Interposers {
        &mut self.interposition.interposers
    }

    /// How many verdicts of interposers were not applied: too many messages were delayed, a new
    /// payload was too long, or an interposer panicked.
    #[must_use]
    pub const fn refused_verdicts(&self) -> u64 {
        self.interposition.refused
    }

    /// Passes the frames that have arrived on a connection to the node, until one finds no room.
    pub(super) fn take_frames(&mut self, id: ConnectionId) {
        self.blocked.remove(&id);
        let mut broadcasts = Vec::new();
        while let Some(connection) = self.connections.get_mut(&id).filter(|one| one.is_open()) {
            if !connection.arrived.is_empty() {
                let Some(frame) = self.admit(id) else {
                    self.blocked.insert(id);
                    break;
                };
                self.receive_frame(id, frame, &mut broadcasts);
                continue;
            }
            let max_frame = self.node.config().connections.max_frame;
            match connection.decode(max_frame, self.encryptor.as_ref()) {
                Ok(Some(frame)) => self.interpose(id, Side::Receiving, frame),
                Ok(None) => {
                    self.next_reads.insert(id);
                    break;
                }
                Err(reason) => {
                    self.receive_broadcasts(id, &mut broadcasts);
                    self.fail(id, reason);
                }
            }
        }
        self.receive_broadcasts(id, &mut broadcasts);
    }

    /// Passes a frame to the node. Broadcasts that follow each other are collected first.
    fn receive_frame(
        &mut self,
        connection: ConnectionId,
        frame: Frame,
        broadcasts: &mut Vec<Arc<BroadcastMessage>>,
    ) {
        let Frame::Broadcast(message) = frame else {
            self.receive_broadcasts(connection, broadcasts);
            return self.handle(Event::Received { connection, frame });
        };
        // Counted as if all were as long as this one, which needs no sum.
        let bytes = message.frame_len() * (broadcasts.len() + 2);
        broadcasts.push(message);
        if bytes > Frames::RUN_BYTES_MAX || broadcasts.len() >= Frames::RUN_FRAMES_MAX {
            self.receive_broadcasts(connection, broadcasts);
        }
    }

    fn receive_broadcasts(
        &mut self,
        id: ConnectionId,
        broadcasts: &mut Vec<Arc<BroadcastMessage>>,
    ) {
        if !broadcasts.is_empty() {
            self.node.receive_broadcasts(self.now, id, broadcasts, &mut self.out);
            broadcasts.clear();
            self.settle();
        }
    }

    /// Takes the first frame that has arrived on a connection, if its receiver admits it.
    fn admit(&mut self, id: ConnectionId) -> Option<Frame> {
        let connection = self.connections.get_mut(&id)?;
        let arrival = Arrival::of(connection.arrived.front()?, self.node.instance().node);
        // The node judges a message that comes on no lane of an application.
        let lane = self.node.connections.lane_of(id);
        let lane = lane.filter(|(_, channel)| *channel != ChannelId::MEMBERSHIP);
        let sender = lane.map(|(peer, _)| Sender::of(self.node.routes(), peer));
        match arrival.zip(sender) {
            Some((Arrival::Broadcast(handler), sender)) => {
                if let Some(queue) = self.subscriptions.get_mut(&handler)
                    && !queue.admits(handler, sender, self.host.flow())
                {
                    return None;
                }
            }
            Some((arrival @ (Arrival::Plain(to) | Arrival::Indirect(to)), sender)) => {
                while let Some((mailbox, flow)) = self.host.admission(to)
                    && !mailbox.admits(arrival, sender, flow)
                {
                    match connection.patient_until.take_if(|until| *until <= self.now) {
                        Some(_) => connection.patience.expire(self.now, mailbox),
                        None if connection.patient_until.is_some() => return None,
                        None => {
                            connection.patient_until = connection.patience.begin(self.now, mailbox);
                        }
                    }
                }
            }
            None => {}
        }
        connection.patient_until = None;
        connection.arrived.pop_front()
    }

    /// Shows a frame to the interposers, and lets it go on as they say.
    pub(super) fn interpose(&mut self, id: ConnectionId, side: Side, frame: Frame) {
        let Interposition { interposers, delayed, delays, refused } = &mut self.interposition;
        let shown = Kind::of(&frame).filter(|_| !interposers.is_empty());
        let shown = shown.and_then(|shown| Some((shown, self.node.connections.lane_of(id)?)));
        let Some(((kind, payload), (peer, channel))) = shown else {
            return self.pass(id, side, frame);
        };
        let passing = Passing { at: self.now, side, peer, channel, kind, payload };
        let mut fate = Fate::UNTOUCHED;
        *refused += u64::from((self.catch)(&mut || fate = interposers.judge(&passing)).is_err());
        let max_frame = match side {
            Side::Sending => self.node.routes().session(peer).map_or(0, |to| to.max_frame as usize),
            Side::Receiving => usize::MAX,
        };
        let may_delay = delayed.len() < self.limits.delayed_messages;
        let Some(passage) = fate.apply(frame, max_frame, may_delay) else { return };
        *refused += u64::from(passage.refused);
        if passage.delay.is_zero() {
            return passage.into_frames().for_each(|frame| self.pass(id, side, frame));
        }
        *delays += 1;
        delayed.insert((self.now + passage.delay, *delays), (id, side, passage));
    }

    /// Lets the frames go on whose delay is over.
    pub(super) fn end_delays(&mut self) {
        while let Some((_, (id, side, passage))) =
            self.interposition.delayed.pop_first_if(|(due, _)| *due <= self.now)
        {
            passage.into_frames().for_each(|frame| self.pass(id, side, frame));
            if side == Side::Receiving {
                self.take_frames(id);
            }
        }
    }

    /// Queues a frame behind the interposers: for the socket, or for the node.
    fn pass(&mut self, id: ConnectionId, side: Side, frame: Frame) {
        let Some(connection) = self.connections.get_mut(&id).filter(|one| one.is_open()) else {
            return;
        };
        if side == Side::Receiving {
            return connection.arrived.push_back(frame);
        }
        let lane = self.node.connections.lane_of(id);
        let may_compress = lane.is_some_and(|(peer, channel)| {
            let routes = self.node.routes().session(peer);
            routes.is_some_and(|routes| routes.compresses(&self.node.config().channels, channel))
        });
        // An interposer may have changed a record, whose end its receiver would then miss.
        let may_join = !may_compress && self.interposition.interposers.is_empty();
        let is_record = lane.is_some_and(|(peer, _)| self.host.is_publication(peer, &frame));
        let queued = match frame {
            Frame::App { destination, payload } if may_join && is_record => {
                connection.queue.enqueue_record(&AppHeader { destination }, &payload);
                Ok(())
            }
            frame => connection.enqueue(&frame, may_compress, self.encryptor.as_ref()),
        };
        if let Err(reason) = queued {
            return self.fail(id, reason);
        }
        self.report_room(id);
        self.announce_write(id);
    }

    /// Tells the node and the senders if the shares of a connection have changed.
    pub(super) fn report_room(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(room) = connection.queue.shares.report() {
            self.feedback.push_back(Event::Room { connection: id, room });
        }
        self.update_signal_room(id);
    }

    /// Lets the signals of processes wait while the queue of this connection is full. Signals take the
    /// membership connection and the lanes of the default channel.
    pub(super) fn update_signal_room(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let queue = &connection.queue;
        let has_room = queue.gauge.has_signal_room() && !queue.shares.is_full(Share::Signals);
        let is_full = connection.is_open() && !has_room;
        let lane = is_full.then(|| self.node.connections.lane_of(id)).flatten();
        let peer = lane.and_then(|(peer, channel)| {
            matches!(channel, ChannelId::MEMBERSHIP | ChannelId::DEFAULT).then_some(peer)
        });
        let before = core::mem::replace(&mut connection.holds_signals_to, peer);
        if let Some(peer) = before.xor(peer) {
            self.publish_signal_room(peer);
        }
    }

    pub(super) fn publish_signal_room(&mut self, peer: NodeId) {
        let lanes = self.node.routes().session(peer).into_iter().flat_map(|to| to.connections());
        let mut lanes = lanes.filter_map(|id| self.connections.get(&id));
        self.host.set_signal_room(peer, lanes.all(|lane| lane.holds_signals_to.is_none()));
    }
}
