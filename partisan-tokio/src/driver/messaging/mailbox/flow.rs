//! Flow control of mailboxes.
//!
//! A full mailbox whose receiver has paused asks the peers that send to it to pause, too, and accepts
//! the messages that are still on their way. So the lanes that bring them are not blocked, and
//! messages for other receivers go on.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use partisan_proto::wire::ReceiverId;
use partisan_proto::{Epoch, Event, NodeId};
use tokio::sync::mpsc;

/// What the mailboxes of a node share: one limit for all that they hold beyond their own limits.
#[derive(Debug, Default)]
pub(crate) struct FlowControl {
    most: usize,
    taken: AtomicUsize,
    /// Events for the event loop. A mailbox sends at most two for each peer: full, then ready.
    events: OnceLock<mpsc::UnboundedSender<Event>>,
}

impl FlowControl {
    pub(crate) fn new(most: usize) -> Self {
        Self { most, ..Self::default() }
    }

    /// Connects the event loop, which receives the events of all mailboxes.
    pub(crate) fn listen(&self) -> mpsc::UnboundedReceiver<Event> {
        let (events, told) = mpsc::unbounded_channel();
        // This cannot fail, since a node has only one event loop.
        let _ = self.events.set(events);
        told
    }

    /// Whether mailboxes may accept more than their own limits.
    pub(crate) fn has_room(&self) -> bool {
        self.taken.load(Ordering::Relaxed) < self.most
    }

    fn tell(&self, event: Event) {
        if let Some(events) = self.events.get() {
            // This fails when the event loop has ended; then no task needs the result.
            let _ = events.send(event);
        }
    }
}

/// A peer that was asked to pause. This is valid for one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Asked {
    node: NodeId,
    session: Epoch,
    receiver: ReceiverId,
}

/// How far one mailbox is over its limit, and the peers that it has asked to pause.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    excess: usize,
    asked: Vec<Asked>,
}

impl Backpressure {
    /// Whether the mailbox counts as over its limit or has asked a peer to pause.
    pub(crate) fn is_on(&self) -> bool {
        self.excess > 0 || !self.asked.is_empty()
    }

    /// Records how many bytes the mailbox holds beyond its limit.
    pub(crate) fn set_excess(&mut self, control: &FlowControl, excess: usize) {
        if excess > self.excess {
            control.taken.fetch_add(excess - self.excess, Ordering::Relaxed);
        } else if excess < self.excess {
            control.taken.fetch_sub(self.excess - excess, Ordering::Relaxed);
        }
        self.excess = excess;
    }

    /// Asks a peer to pause, unless it was asked in this session already.
    pub(crate) fn ask(
        &mut self,
        control: &FlowControl,
        (node, session): (NodeId, Epoch),
        receiver: ReceiverId,
    ) {
        let asked = Asked { node, session, receiver };
        if !self.asked.contains(&asked) {
            self.asked.retain(|other| other.node != node || other.session == session);
            self.asked.push(asked);
            control.tell(Event::ReceiverFull { node, receiver });
        }
    }

    /// Tells all peers that were asked to pause that they may continue.
    pub(crate) fn relieve(&mut self, control: &FlowControl) {
        for Asked { node, receiver, .. } in std::mem::take(&mut self.asked) {
            control.tell(Event::ReceiverReady { node, receiver });
        }
    }
}
