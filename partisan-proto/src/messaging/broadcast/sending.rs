//! The broadcasts of this node: single ones, bursts, and the pace of a fast sender.
//!
//! **Bursts.** A driver with several threads would pass each broadcast to its event loop and wait for
//! the answer, which costs more than all the rest. But the node does not change between two turns of
//! the loop. So after a turn it can say which identifiers come next and that there is room, and
//! senders fill a [`Burst`] without it. The price: a sender's own subscribers may get a message of a
//! burst after the sender has gone on. Bursts begin only after [`MIN_STREAK`] broadcasts in short
//! succession.
//!
//! **Pace.** Queues and sockets hold several times as many short messages as a cache. A sender that
//! filled them would leave its neighbors too far apart to repair each other's losses. So neighbors
//! confirm what they get from the origin, and a sender stays within a window of that. It waits only
//! while it is ahead of one message in [`MIN_INTERVAL`], so a slow neighbor cannot hold it below that
//! rate. A confirmation is the announcement of the origin's own message. Nodes before 0.1.2 ignore it,
//! and send none.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::engine::Engine;
use super::lazy::generation;
use super::news::is_news;
use super::run::{Run, id_after};
use crate::config::Config;
use crate::interface::{Action, Broadcast, Context, Routes};
use crate::types::{
    Bounded, CommandError, Duration, HandlerId, Instance, Instant, MessageId, NodeId,
};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, MAX_BROADCAST_HEADER, MAX_KEY, PlumtreeMessage,
};

/// The pace applies after this many broadcasts, each within [`MAX_GAP`] of the last. Bursts begin if
/// all of them were for one handler.
const MIN_STREAK: usize = 16;
const MAX_GAP: Duration = Duration::from_millis(50);
/// A burst is full at this many messages, or at this many bytes of their keys and payloads.
const BURST_MESSAGES: usize = 512;
const BURST_BYTES: usize = 48 << 10;
/// The longest payload in a burst, in bytes.
const MAX_BURST_PAYLOAD: usize = 8 << 10;
/// A neighbor confirms the messages whose numbers are multiples of this.
const CONFIRM_EVERY: u64 = 512;
/// The time for each message of a sender that waits for a neighbor: 100,000 messages a second.
const MIN_INTERVAL: Duration = Duration::from_micros(10);
/// The shortest wait of a sender, since timers are no finer, and the longest.
const MIN_WAIT: Duration = Duration::from_millis(1);
const MAX_WAIT: Duration = Duration::from_millis(20);

/// How the next broadcasts of a node should be sent: the answer of
/// [`Node::broadcast_pace`](crate::Node::broadcast_pace).
#[derive(Debug)]
#[non_exhaustive]
pub enum Pace {
    /// One by one, with [`Command::Broadcast`](crate::Command::Broadcast).
    Single,
    /// One by one, or together in this burst.
    Burst(Burst),
    /// Later, because this node sends faster than a neighbor takes its messages in.
    Wait {
        /// The neighbor.
        node: NodeId,
        /// The end of the wait. Each event may end it sooner.
        until: Instant,
    },
}

/// Broadcasts for one handler that get their identifiers without the node.
///
/// The identifiers hold if the driver passes the burst to
/// [`Node::send_burst`](crate::Node::send_burst) before any other command, frame or timer.
#[derive(Debug)]
pub struct Burst {
    handler: HandlerId,
    first: MessageId,
    max_payload: usize,
    /// The key and the payload of each message.
    contents: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl Burst {
    /// Whether this broadcast can be part of a burst like this one. Otherwise it needs a command, which
    /// also tells what is wrong with it.
    #[must_use]
    pub fn fits(&self, Broadcast { handler, key, payload }: &Broadcast) -> bool {
        *handler == self.handler && key.len() <= MAX_KEY && payload.len() <= self.max_payload
    }

    /// Whether no message was added.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    /// Adds a broadcast, and returns its identifier.
    ///
    /// # Errors
    /// The broadcast itself, if it does not [fit](Self::fits) or the burst is full.
    pub fn add(&mut self, broadcast: Broadcast) -> Result<MessageId, Broadcast> {
        let count = self.contents.len();
        if count >= BURST_MESSAGES || self.bytes >= BURST_BYTES || !self.fits(&broadcast) {
            return Err(broadcast);
        }
        self.bytes += broadcast.key.len() + broadcast.payload.len();
        self.contents.push((broadcast.key, broadcast.payload));
        Ok(id_after(self.first, count))
    }
}

/// The recent broadcasts of this node.
#[derive(Debug, Default, Hash)]
pub(super) struct Streak {
    /// The handler of the last one, and its time.
    last: Option<(HandlerId, Instant)>,
    /// How many followed each other closely, and how many of the last ones were for that handler.
    count: usize,
    alike: usize,
    /// When a sender with one message in [`MIN_INTERVAL`] would have sent them all.
    due: Instant,
}

impl Streak {
    /// The handler, if the next broadcast would go on with the streak.
    fn handler(&self, now: Instant) -> Option<HandlerId> {
        self.last.filter(|(_, at)| now.since(*at) <= MAX_GAP).map(|(handler, _)| handler)
    }

    fn on_sent(&mut self, now: Instant, handler: HandlerId, count: usize) {
        let last = self.handler(now);
        let add = |before, goes_on| MIN_STREAK.min(if goes_on { before + count } else { count });
        self.count = add(self.count, last.is_some());
        self.alike = add(self.alike, last == Some(handler));
        self.last = Some((handler, now));
        self.due = (self.due.max(now) + MIN_INTERVAL * count as u32).min(now + MAX_WAIT);
    }
}

impl Engine {
    /// Broadcasts a message of the application.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        Broadcast { handler, key, payload }: Broadcast,
    ) -> Result<MessageId, CommandError> {
        let found = self.handlers.get(handler).ok_or(CommandError::UnknownHandler(handler))?;
        let stored = found.keeps();
        let most = found.options.max_payload as usize;
        if key.len() > MAX_KEY {
            return Err(CommandError::KeyTooLong { bytes: key.len(), limit: MAX_KEY });
        }
        if payload.len() > most {
            return Err(CommandError::BroadcastTooLarge { bytes: payload.len(), most });
        }
        let own = self.has_ready_tree(cx) && !is_news(handler);
        let id = MessageId { origin: cx.me.instance, sequence: self.sequence + 1 };
        let message = BroadcastMessage { id, hops: 0, own, stored, handler, key, payload };
        let most = cx.config.connections.max_frame as usize;
        if message.frame_len() > most {
            return Err(CommandError::PayloadTooLarge { bytes: message.frame_len(), most });
        }
        self.check_pressure(cx.routes, (id, handler), message.frame_len())?;
        let message = self.send_directly(cx, message);
        self.spread(cx, &[Arc::new(message)]);
        Ok(id)
    }

    /// Broadcasts the messages of a burst, as one run.
    pub(super) fn send_burst(&mut self, cx: &mut Context<'_>, burst: Burst) {
        let Burst { handler, contents, .. } = burst;
        let first = MessageId { origin: cx.me.instance, sequence: self.sequence + 1 };
        let own = self.has_ready_tree(cx);
        let message = |(place, (key, payload))| {
            let id = id_after(first, place);
            Arc::new(BroadcastMessage { id, hops: 0, own, stored: false, handler, key, payload })
        };
        let run: Vec<_> = contents.into_iter().enumerate().map(message).collect();
        if !run.is_empty() {
            self.spread(cx, &run);
        }
    }

    /// Sends a run with the next numbers of this node.
    fn spread(&mut self, cx: &mut Context<'_>, run: &Run) {
        let BroadcastMessage { handler, stored, .. } = *run[0];
        self.sequence += run.len() as u64;
        self.counters.sent += run.len() as u64;
        self.note_activity(cx, handler);
        self.see_run(cx, run);
        if !stored && self.handlers.get(handler).is_some_and(|it| it.options.deliver_to_sender) {
            self.counters.delivered += run.len() as u64;
            run.iter().for_each(|message| cx.act(Action::DeliverBroadcast(message.clone())));
        }
        self.pass_on(cx, run, None, &[]);
        match is_news(handler) {
            true => self.shape_after_news(cx, &run[0]),
            false => self.shape_after_send(cx, handler),
        }
        self.streak.on_sent(cx.now, handler, run.len());
    }

    /// Back-pressure: refuses a message if every link's lane is full.
    fn check_pressure(
        &self,
        routes: &Routes,
        message: (MessageId, HandlerId),
        frame: usize,
    ) -> Result<(), CommandError> {
        let mut full = None;
        for node in self.links.nodes() {
            match self.lane(routes, node, message, 1, frame) {
                Err(CommandError::QueueFull(node)) => full = Some(node),
                _ => return Ok(()),
            }
        }
        full.map_or(Ok(()), |node| Err(CommandError::QueueFull(node)))
    }

    /// How the next messages should be sent.
    pub(super) fn pace(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
    ) -> Pace {
        let handler = self.streak.handler(now).filter(|_| self.streak.count >= MIN_STREAK);
        let Some(handler) = handler.and_then(|id| self.handlers.get(id)) else {
            return Pace::Single;
        };
        let first = MessageId { origin: me, sequence: self.sequence + 1 };
        let until = self.streak.due;
        if until.since(now) > MIN_WAIT
            && let Some(node) = self.link_behind(config, routes, (first, handler.id))
        {
            return Pace::Wait { node, until };
        }
        // A handler that stores its messages answers for each of them, and news form no runs.
        let is_single = self.streak.alike < MIN_STREAK || handler.keeps() || is_news(handler.id);
        if is_single || self.check_pressure(routes, (first, handler.id), 0).is_err() {
            return Pace::Single;
        }
        let in_frame =
            (config.connections.max_frame as usize).saturating_sub(1 + MAX_BROADCAST_HEADER);
        let max_payload = MAX_BURST_PAYLOAD.min(in_frame).min(handler.options.max_payload as usize);
        Pace::Burst(Burst {
            handler: handler.id,
            first,
            max_payload,
            contents: Vec::new(),
            bytes: 0,
        })
    }

    /// An eager link whose lane is full, or whose neighbor has not confirmed a whole window of this
    /// node's messages. The window and one more burst fit into a [`generation`], so messages arrive
    /// before other neighbors announce them.
    fn link_behind(
        &self,
        config: &Config,
        routes: &Routes,
        next: (MessageId, HandlerId),
    ) -> Option<NodeId> {
        let window = (generation(&config.broadcast) - BURST_MESSAGES) as u64;
        let tree = self.tree(self.known_tree(true, next.0))?;
        tree.nodes(true).find(|node| match self.lane(routes, *node, next, 1, 0) {
            Ok(_) => self.links.get(*node).is_some_and(|link| link.unconfirmed >= window),
            Err(error) => matches!(error, CommandError::QueueFull(_)),
        })
    }

    /// Tells the origin of a run how far its messages have arrived, if a confirmation is due.
    pub(super) fn confirm(cx: &mut Context<'_>, run: &Run) {
        let BroadcastMessage { id: first, hops, own, .. } = *run[0];
        let sequence = id_after(first, run.len() - 1).sequence / CONFIRM_EVERY * CONFIRM_EVERY;
        if sequence >= first.sequence {
            let id = MessageId { sequence, ..first };
            let list = Bounded::from_first([Announcement { id, hops, own, subject: None }]);
            cx.send(id.origin.node, ControlMessage::Plumtree(PlumtreeMessage::IHave(list)));
        }
    }

    /// Handles a neighbor's confirmation of this node's message with this number.
    pub(super) fn on_confirmed(&mut self, from: NodeId, sequence: u64) {
        if let Some(link) = self.links.get_mut(from) {
            link.unconfirmed = link.unconfirmed.min(self.sequence.saturating_sub(sequence));
        }
    }
}
