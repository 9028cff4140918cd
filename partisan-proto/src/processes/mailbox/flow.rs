//! What the mailboxes of a node share: the budget for overflow, and the way to the node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use super::Sender;
use crate::interface::Event;
use crate::types::NodeId;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::wire::ReceiverId;

/// The default budget of [`FlowControl`], in bytes.
pub const OVERFLOW_BYTES: usize = 256 << 20;

/// What each message beyond the limit of a mailbox costs besides its payload, in bytes. So empty
/// messages use up the budget, too.
pub const ENTRY_BYTES: usize = 64;

/// The flow control of one node. It bounds what all mailboxes together hold beyond their own limits,
/// and collects their requests to peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FlowControl {
    overflow_max: usize,
    overflow: usize,
    /// How many mailboxes hold each peer. The subscriptions to one handler are one receiver for the
    /// peer, so it goes on only when all of them have room.
    holders: OrderedMap<(NodeId, ReceiverId), usize>,
    requests: VecDeque<FlowRequest>,
}

/// A request to a peer to wait for a receiver, or to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct FlowRequest {
    node: NodeId,
    receiver: ReceiverId,
    holds: bool,
}

impl FlowControl {
    /// Mailboxes accept messages beyond their limits until these have `overflow_bytes` together.
    #[must_use]
    pub const fn new(overflow_bytes: usize) -> Self {
        Self {
            overflow_max: overflow_bytes,
            overflow: 0,
            holders: OrderedMap::new(),
            requests: VecDeque::new(),
        }
    }

    /// How many bytes all mailboxes hold beyond their limits.
    #[must_use]
    pub const fn overflow(&self) -> usize {
        self.overflow
    }

    /// The next [`Event::ReceiverFull`] or [`Event::ReceiverReady`]. The driver gives all of them to
    /// the node, in this order.
    pub fn next_event(&mut self) -> Option<Event> {
        let FlowRequest { node, receiver, holds } = self.requests.pop_front()?;
        Some(match holds {
            true => Event::ReceiverFull { node, receiver },
            false => Event::ReceiverReady { node, receiver },
        })
    }

    /// One mailbox no longer holds this peer.
    fn release(&mut self, node: NodeId, receiver: ReceiverId) {
        match self.holders.remove(&(node, receiver)) {
            Some(holders @ 2..) => _ = self.holders.insert((node, receiver), holders - 1),
            _ if Bug::NeverResumes.is_planted() => {}
            _ => self.requests.push_back(FlowRequest { node, receiver, holds: false }),
        }
    }
}

impl Default for FlowControl {
    fn default() -> Self {
        Self::new(OVERFLOW_BYTES)
    }
}

/// How a mailbox reaches the [`FlowControl`] of its node. A driver with threads implements this for
/// its lock. A mailbox uses it only while it is full, so other messages take no shared lock.
pub trait SharedFlow {
    /// Calls `change` with the flow control of the node.
    fn with<T>(&mut self, change: impl FnOnce(&mut FlowControl) -> T) -> T;
}

impl SharedFlow for FlowControl {
    fn with<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        change(self)
    }
}

/// The part of one mailbox in the flow control.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backpressure {
    /// The share of the mailbox in the overflow of the node, in bytes.
    overflow: usize,
    /// The senders that were asked to wait. A process may have several names, and so several
    /// identifiers as a receiver.
    held: Vec<(Sender, ReceiverId)>,
}

impl Backpressure {
    #[inline]
    pub(super) fn set_overflow(&mut self, bytes: usize, flow: &mut impl SharedFlow) {
        if bytes != self.overflow {
            let before = mem::replace(&mut self.overflow, bytes);
            flow.with(|flow| flow.overflow = flow.overflow - before + bytes);
        }
    }

    /// Asks a sender to wait, once in each session. Returns whether the budget has room for the
    /// messages that are on their way.
    pub(super) fn hold(
        &mut self,
        sender: Sender,
        receiver: ReceiverId,
        flow: &mut impl SharedFlow,
    ) -> bool {
        let node = sender.node;
        let known = self.held.iter_mut().find(|held| (held.0.node, held.1) == (node, receiver));
        let before = known.map(|(known, _)| mem::replace(known, sender));
        flow.with(|flow| {
            if before.is_none() {
                self.held.push((sender, receiver));
                *flow.holders.entry((node, receiver)).or_default() += 1;
            }
            if before != Some(sender) {
                flow.requests.push_back(FlowRequest { node, receiver, holds: true });
            }
            flow.overflow < flow.overflow_max
        })
    }

    /// Lets all senders go on.
    #[inline]
    pub(super) fn resume(&mut self, flow: &mut impl SharedFlow) {
        if !self.held.is_empty() {
            let held = mem::take(&mut self.held).into_iter();
            flow.with(|flow| held.for_each(|(sender, to)| flow.release(sender.node, to)));
        }
    }
}
