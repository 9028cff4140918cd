//! Interposers of simulated nodes. They work as over TCP, but with virtual time.

use partisan_proto::Event;
use partisan_proto::messaging::interposition::{
    DELAYED_MESSAGES, Fate, Interposer, Kind, Passage, Passing, Side,
};
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;

use super::{Happening, World};

/// A message that an interposer delayed.
#[derive(Debug)]
pub(super) struct Delayed {
    node: usize,
    /// The node's start count when the message was delayed. A restart discards the message.
    start: u32,
    side: Side,
    connection: ConnectionId,
    passage: Passage,
}

impl World {
    /// Adds an interposer to a node. It sees every message that the node sends or receives, after
    /// the interposers that were added before. An interposer with the same name is replaced. It
    /// stays when the node is restarted.
    pub fn interpose(&mut self, node: usize, name: &str, interposer: impl Interposer + 'static) {
        self.interposing = true;
        let interposers = &mut self.hosts[node].env.interposers;
        interposers.get_or_insert_default().add(name, interposer);
    }

    /// Removes the interposer with this name from a node. Returns whether there was one.
    pub fn remove_interposer(&mut self, node: usize, name: &str) -> bool {
        let interposers = &mut self.hosts[node].env.interposers;
        let removed = interposers.as_mut().is_some_and(|all| all.remove(name));
        interposers.take_if(|all| all.is_empty());
        removed
    }

    /// The names of the interposers of a node, in the order in which they see a message.
    pub fn interposers(&self, node: usize) -> impl Iterator<Item = &str> {
        self.hosts[node].env.interposers.iter().flat_map(|all| all.names())
    }

    /// Runs an outgoing frame through the node's interposers, and transmits the result.
    pub(super) fn send_out(&mut self, number: usize, connection: ConnectionId, frame: Frame) {
        if !self.interposing {
            return self.transmit(number, connection, frame);
        }
        let passage = self.apply_interposers(number, Side::Sending, connection, frame);
        for frame in passage.into_iter().flat_map(Passage::into_frames) {
            self.transmit(number, connection, frame);
        }
    }

    /// Runs a received frame through the node's interposers. Returns the event to handle, if any.
    pub(super) fn intercept_received(&mut self, number: usize, event: Event) -> Option<Event> {
        let Event::Received { connection, frame } = event else {
            return Some(event);
        };
        let passage = self.apply_interposers(number, Side::Receiving, connection, frame)?;
        // If an interposer duplicated the frame, handle all copies but the last one here.
        for _ in 1..passage.times {
            self.handle_event(number, Event::Received { connection, frame: passage.frame.clone() });
        }
        Some(Event::Received { connection, frame: passage.frame })
    }

    /// Applies the interposers to a frame. `None` if it is dropped or delayed.
    fn apply_interposers(
        &mut self,
        node: usize,
        side: Side,
        connection: ConnectionId,
        frame: Frame,
    ) -> Option<Passage> {
        let judged = self.consult_interposers(node, side, connection, &frame);
        let (fate, max_frame) = judged.unwrap_or((Fate::UNTOUCHED, usize::MAX));
        // The limit is per node. The total is tested first, because it needs no search.
        let may_delay = self.delayed.len() < DELAYED_MESSAGES
            || self.delayed.values().filter(|other| other.node == node).count() < DELAYED_MESSAGES;
        let passage = fate.apply(frame, max_frame, may_delay)?;
        if passage.delay.is_zero() {
            return Some(passage);
        }
        let id = self.delayed.last_key_value().map_or(0, |(last, _)| last + 1);
        self.queue.push(self.now + passage.delay, Happening::Interposed(id));
        let start = self.hosts[node].env.starts;
        self.delayed.insert(id, Delayed { node, start, side, connection, passage });
        None
    }

    /// Returns the interposers' combined verdict and the maximum frame size. `None` if the node has
    /// no interposers or they do not see this frame.
    fn consult_interposers(
        &mut self,
        number: usize,
        side: Side,
        connection: ConnectionId,
        frame: &Frame,
    ) -> Option<(Fate, usize)> {
        let host = &mut self.hosts[number];
        let interposers = host.env.interposers.as_mut()?;
        let node = host.node.as_ref()?;
        let (kind, payload) = Kind::of(frame)?;
        // Interposers do not see handshakes.
        let found = node.connections().into_iter().find(|one| one.connection == connection)?;
        let at = self.now;
        let peer = found.peer;
        let channel = found.channel;
        // Only an outgoing frame is limited by the session's maximum frame size.
        let session = node.routes().session(peer).filter(|_| side == Side::Sending);
        let max_frame = session.map_or(usize::MAX, |session| session.max_frame as usize);
        Some((interposers.judge(&Passing { at, side, peer, channel, kind, payload }), max_frame))
    }

    /// Releases a delayed message, unless its node has restarted or its connection has closed.
    pub(super) fn release_delayed(&mut self, id: u64) {
        let Some(Delayed { node, start, side, connection, passage }) = self.delayed.remove(&id)
        else {
            return;
        };
        if self.hosts[node].env.starts != start {
            return;
        }
        for frame in passage.into_frames() {
            if !self.network.is_open(node, connection) {
                return;
            }
            match side {
                Side::Sending => self.transmit(node, connection, frame),
                Side::Receiving => self.handle_event(node, Event::Received { connection, frame }),
            }
        }
    }
}
