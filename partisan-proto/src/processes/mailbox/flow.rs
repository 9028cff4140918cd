//! The flow control state that all mailboxes of a node share: the overflow budget, and the pending
//! requests to pause or resume peers.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use super::Sender;
use crate::interface::Event;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{LossCause, LossLedger, NodeId};
use crate::wire::ReceiverId;

/// The default budget of [`FlowControl`], in bytes.
pub const OVERFLOW_BYTES: usize = 256 << 20;

/// What each message beyond the limit of a mailbox costs besides its payload, in bytes. So empty
/// messages use up the budget, too.
pub const ENTRY_BYTES: usize = 64;

/// The flow control of one node. It bounds what all mailboxes together hold beyond their own
/// limits, and collects their requests to peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FlowControl {
    max_overflow: usize,
    overflow: usize,
    /// How many mailboxes have paused each peer, by receiver. The peer sees all subscriptions to
    /// one handler as one receiver, so it resumes only when all of them have capacity.
    pause_counts: OrderedMap<(NodeId, ReceiverId), usize>,
    requests: VecDeque<FlowRequest>,
    losses: Option<LossLedger>,
}

/// A request to a peer to pause or resume sending to a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct FlowRequest {
    node: NodeId,
    receiver: ReceiverId,
    is_pause: bool,
}

impl FlowControl {
    /// Creates the state for a node whose mailboxes may exceed their limits by `overflow_bytes` in
    /// total.
    #[must_use]
    pub const fn new(overflow_bytes: usize) -> Self {
        Self {
            max_overflow: overflow_bytes,
            overflow: 0,
            pause_counts: OrderedMap::new(),
            requests: VecDeque::new(),
            losses: None,
        }
    }

    /// Records what the mailboxes and subscriptions drop in the [ledger](crate::Node::loss_ledger) of their node.
    #[must_use]
    pub fn with_losses(self, losses: &LossLedger) -> Self {
        Self { losses: Some(losses.clone()), ..self }
    }

    pub(super) fn record_loss(&self, cause: LossCause) {
        self.losses.iter().for_each(|losses| losses.record(cause, 1));
    }

    /// How many bytes all mailboxes hold beyond their limits.
    #[must_use]
    pub const fn overflow(&self) -> usize {
        self.overflow
    }

    /// Whether the mailboxes may exceed their limits further.
    pub(super) const fn has_budget(&self) -> bool {
        self.overflow < self.max_overflow
    }

    /// The next [`Event::ReceiverFull`] or [`Event::ReceiverReady`]. The driver gives all of them
    /// to the node, in this order.
    pub fn next_event(&mut self) -> Option<Event> {
        let FlowRequest { node, receiver, is_pause } = self.requests.pop_front()?;
        Some(match is_pause {
            true => Event::ReceiverFull { node, receiver },
            false => Event::ReceiverReady { node, receiver },
        })
    }

    /// Removes one mailbox's pause of a peer, and resumes the peer if that was the last one.
    fn release(&mut self, node: NodeId, receiver: ReceiverId) {
        match self.pause_counts.remove(&(node, receiver)) {
            Some(pause_counts @ 2..) => {
                _ = self.pause_counts.insert((node, receiver), pause_counts - 1)
            }
            _ if Bug::NeverResumes.is_planted() => {}
            _ => self.requests.push_back(FlowRequest { node, receiver, is_pause: false }),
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

/// The flow control state of one mailbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backpressure {
    /// The share of the mailbox in the overflow of the node, in bytes.
    overflow: usize,
    /// The senders that this mailbox has paused, each with its place in their order. A process may
    /// have several names, and therefore several receiver IDs.
    paused: OrderedMap<(NodeId, ReceiverId), (usize, Sender)>,
}

impl Backpressure {
    #[inline]
    pub(super) fn set_overflow(&mut self, bytes: usize, flow: &mut impl SharedFlow) {
        if bytes != self.overflow {
            let before = mem::replace(&mut self.overflow, bytes);
            flow.with(|flow| flow.overflow = flow.overflow - before + bytes);
        }
    }

    /// Asks a sender to pause, at most once per session. Returns whether the overflow budget can
    /// absorb the messages that are still in flight.
    pub(super) fn pause(
        &mut self,
        sender: Sender,
        receiver: ReceiverId,
        flow: &mut impl SharedFlow,
    ) -> bool {
        let node = sender.node;
        // An entry from an earlier session is replaced, and the new session is asked to pause
        // again.
        let known = self.paused.get_mut(&(node, receiver));
        let before = known.map(|(_, known)| mem::replace(known, sender));
        flow.with(|flow| {
            if before.is_none() {
                self.paused.insert((node, receiver), (self.paused.len(), sender));
                *flow.pause_counts.entry((node, receiver)).or_default() += 1;
            }
            if before != Some(sender) {
                flow.requests.push_back(FlowRequest { node, receiver, is_pause: true });
            }
            flow.has_budget()
        })
    }

    /// Resumes all paused senders, in the order in which they were paused.
    #[inline]
    pub(super) fn resume(&mut self, flow: &mut impl SharedFlow) {
        if !self.paused.is_empty() {
            let mut paused = Vec::from_iter(mem::take(&mut self.paused));
            paused.sort_unstable_by_key(|(_, (place, _))| *place);
            flow.with(|flow| paused.into_iter().for_each(|((node, to), _)| flow.release(node, to)));
        }
    }
}
