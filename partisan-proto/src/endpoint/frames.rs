//! The path of a frame between the node and a connection: interposers, admission to mailboxes,
//! and send queue congestion.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Endpoint;
use crate::interface::Event;
use crate::messaging::interposition::{Fate, Interposers, Kind, Passage, Passing, Side};
use crate::processes::mailbox::{Arrival, Sender};
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, ConnectionId, Instant, LossCause, NodeId};
use crate::wire::{AppHeader, BroadcastMessage, Frame, Frames};

/// The interposers of a node, and the frames that they delay.
#[derive(Debug, Default)]
pub(super) struct Interposition {
    interposers: Interposers,
    /// Ordered by release time, then FIFO by a sequence number taken from `delays`.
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

    /// Counts the interposer verdicts that were not applied because too many messages were already
    /// delayed, a rewritten payload was too large, or the interposer panicked.
    #[must_use]
    pub const fn refused_verdicts(&self) -> u64 {
        self.interposition.refused
    }

    /// Passes a connection's received frames to the node, until a full receiver blocks one.
    pub(super) fn process_frames(&mut self, id: ConnectionId) {
        self.blocked.remove(&id);
        let mut broadcasts = Vec::new();
        while let Some(connection) = self.connections.get_mut(&id)
            && connection.is_open()
        {
            // Deliver the decoded frames first. Decode another only when none is waiting.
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
                Ok(Some(frame)) if self.interposition.interposers.is_empty() => {
                    connection.arrived.push_back(frame);
                }
                Ok(Some(frame)) => self.interpose(id, Side::Receiving, frame),
                Ok(None) => {
                    // No complete frame is buffered, so request more bytes.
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

    /// Passes a frame to the node. Consecutive broadcasts are batched.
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
        // Estimate the batch size from this message alone, to avoid keeping a running total.
        let bytes = message.frame_len() * (broadcasts.len() + 2);
        broadcasts.push(message);
        if bytes > Frames::RUN_BYTES_MAX || broadcasts.len() >= Frames::RUN_FRAMES_MAX {
            self.receive_broadcasts(connection, broadcasts);
        }
    }

    /// Passes the collected broadcasts of a connection to the node, and empties the list.
    fn receive_broadcasts(
        &mut self,
        id: ConnectionId,
        broadcasts: &mut Vec<Arc<BroadcastMessage>>,
    ) {
        if !broadcasts.is_empty() {
            self.node.receive_broadcasts(self.now, id, broadcasts, &mut self.out);
            broadcasts.clear();
            self.run_to_completion();
        }
    }

    /// Dequeues the next received frame of a connection, unless its receiver applies backpressure.
    fn admit(&mut self, id: ConnectionId) -> Option<Frame> {
        let connection = self.connections.get_mut(&id)?;
        let arrival = Arrival::of(connection.arrived.front()?, self.node.instance().node);

        // Backpressure applies only to application lanes. The node validates all other frames.
        let lane = self.node.connections.lane_of(id);
        let lane = lane.filter(|(_, channel)| *channel != ChannelId::MEMBERSHIP);
        let sender = lane.map(|(peer, _)| Sender::of(self.node.routes(), peer));

        match arrival.zip(sender) {
            Some((Arrival::Broadcast(handler), sender)) => {
                if let Some(queue) = self.subscriptions.get(&handler)
                    && !queue.has_capacity(sender, self.host.flow())
                {
                    return None;
                }
            }
            Some((arrival @ (Arrival::Plain(to) | Arrival::Indirect(to)), sender)) => {
                while let Some((mailbox, flow)) = self.host.admission(to)
                    && !mailbox.admits(arrival, sender, flow)
                {
                    // The mailbox is full: start a timed wait, keep waiting, or handle its expiry.
                    match connection.admission_deadline.take_if(|until| *until <= self.now) {
                        Some(_) => connection.admission_timeout.expire(self.now, mailbox),
                        None if connection.admission_deadline.is_some() => return None,
                        None => {
                            connection.admission_deadline =
                                connection.admission_timeout.begin(self.now, mailbox);
                        }
                    }
                }
            }
            None => {}
        }

        connection.admission_deadline = None;
        connection.arrived.pop_front()
    }

    /// Runs the interposers on a frame, and applies their verdict.
    pub(super) fn interpose(&mut self, id: ConnectionId, side: Side, frame: Frame) {
        let Interposition { interposers, delayed, delays, refused } = &mut self.interposition;

        // Bypass the interposers if there are none, or if this is not a message on an open lane.
        let message = if interposers.is_empty() { None } else { Kind::of(&frame) };
        let Some((kind, payload)) = message else { return self.enqueue_frame(id, side, frame) };
        let Some((peer, channel)) = self.node.connections.lane_of(id) else {
            return self.enqueue_frame(id, side, frame);
        };

        let passing = Passing { at: self.now, side, peer, channel, kind, payload };
        let mut fate = Fate::UNTOUCHED;
        // A panic in an interposer leaves the frame untouched, and counts as a refused verdict.
        let judged = (self.catch)(&mut || fate = interposers.judge(&passing));
        *refused += u64::from(judged.is_err());
        self.node.loss_ledger().record(LossCause::Injected, (fate == Fate::Dropped).into());

        let max_frame = match side {
            Side::Sending => self.node.routes().session(peer).map_or(0, |to| to.max_frame as usize),
            Side::Receiving => usize::MAX,
        };
        let may_delay = delayed.len() < self.limits.delayed_messages;
        // `None` means that the interposers have dropped the frame.
        let Some(passage) = fate.apply(frame, max_frame, may_delay) else { return };
        *refused += u64::from(passage.refused);

        if passage.delay.is_zero() {
            return passage.into_frames().for_each(|frame| self.enqueue_frame(id, side, frame));
        }
        *delays += 1;
        delayed.insert((self.now + passage.delay, *delays), (id, side, passage));
    }

    /// Releases the delayed frames that are due.
    pub(super) fn release_delayed_frames(&mut self) {
        while let Some((_, (id, side, passage))) =
            self.interposition.delayed.pop_first_if(|(due, _)| *due <= self.now)
        {
            passage.into_frames().for_each(|frame| self.enqueue_frame(id, side, frame));
            if side == Side::Receiving {
                self.process_frames(id);
            }
        }
    }

    /// Queues a frame that has passed the interposers, for the socket or for the node.
    fn enqueue_frame(&mut self, id: ConnectionId, side: Side, frame: Frame) {
        let Some(connection) =
            self.connections.get_mut(&id).filter(|connection| connection.is_open())
        else {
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
        // Consecutive publications (records) can share one frame. That is disabled with
        // interposers, because the receiver could not find the end of a rewritten record.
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

        let is_writing = connection.is_writing;
        self.report_congestion(id);
        if !is_writing {
            self.request_write(id);
        }
    }

    /// Notifies the node and the processes if the congestion state of a send queue has changed.
    #[inline]
    pub(super) fn report_congestion(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(room) = connection.queue.shares.report() {
            self.feedback.push_back(Event::Room { connection: id, room });
        }
        if connection.signals_paused_to.is_some() || !connection.has_signal_room() {
            self.update_signal_backpressure(id);
        }
    }

    /// Pauses process signals to the peer while this send queue is congested. Signals travel on
    /// the membership connection and on the lanes of the default channel.
    pub(super) fn update_signal_backpressure(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let is_full = connection.is_open() && !connection.has_signal_room();
        let lane = is_full.then(|| self.node.connections.lane_of(id)).flatten();
        let peer = lane.and_then(|(peer, channel)| {
            matches!(channel, ChannelId::MEMBERSHIP | ChannelId::DEFAULT).then_some(peer)
        });
        let before = core::mem::replace(&mut connection.signals_paused_to, peer);
        // `xor` yields the peer only if this connection has just become paused or unpaused.
        if let Some(peer) = before.xor(peer) {
            self.publish_signal_backpressure(peer);
        }
    }

    pub(super) fn publish_signal_backpressure(&mut self, peer: NodeId) {
        let lanes = self.node.routes().session(peer).into_iter().flat_map(|to| to.connections());
        let mut lanes = lanes.filter_map(|id| self.connections.get(&id));
        self.host.set_signal_room(peer, lanes.all(|lane| lane.signals_paused_to.is_none()));
    }
}
