//! The consumers of broadcasts on this node: the subscribers or the store of each handler.
//!
//! - **State:** which consumers are full or stalled ([`Consumers`]), what each store has yet to merge
//!   ([`Stores`]), and the other queries to stores ([`Questions`]).
//! - **Inputs:** new messages, the driver's reports about subscribers, and the responses of stores.
//! - **Outputs:** queries to stores, and which origins must wait.
//! - **Invariant:** each message for a store is either merged or reported as missed.

mod backlog;
mod questions;
mod stores;
#[cfg(test)]
mod tests;

pub(super) use questions::{Answer, Questions};
pub(super) use stores::Stores;

use alloc::vec::Vec;

use super::env::Env;
use super::links::has_flow_control;
use crate::config::Config;
use crate::interface::{Notification, SubscriberState};
use crate::types::{HandlerId, NodeId};
use crate::wire::{ControlMessage, FlowMessage, ReceiverId};

/// The handlers whose subscribers or store are not ready.
#[derive(Debug, Default, Hash)]
pub(crate) struct Consumers(Vec<Consumer>);

/// The subscribers or the store of a handler, while they are full or stalled.
#[derive(Debug, Hash)]
struct Consumer {
    handler: HandlerId,
    state: SubscriberState,
    /// The weight that this node itself has broadcast to them in this state.
    own_weight: u64,
    /// The neighbors without flow control for broadcasts that were asked to pause instead.
    paused: Vec<NodeId>,
}

impl Consumer {
    fn is_full(&self, handler: HandlerId) -> bool {
        self.handler == handler && self.state == SubscriberState::Full
    }
}

impl Consumers {
    pub(crate) const fn are_ready(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.0.iter().any(|consumer| consumer.state == SubscriberState::Stalled)
    }

    /// Whether this node's own broadcasts must wait: it has sent a cache of them to a full consumer.
    pub(crate) fn refuses_own(&self, config: &Config, handler: HandlerId) -> bool {
        self.0
            .iter()
            .any(|it| it.is_full(handler) && it.own_weight >= config.broadcast.cache.memory())
    }

    /// Records the state of a handler's consumer. Returns whether it has changed.
    pub(crate) fn set_state(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
        state: SubscriberState,
    ) -> bool {
        let index = self.0.iter().position(|it| it.handler == handler);
        if index.map_or(SubscriberState::Ready, |index| self.0[index].state) == state {
            return false;
        }

        for node in index.into_iter().flat_map(|index| self.0.remove(index).paused) {
            let resume = FlowMessage::Resume(ReceiverId::of_handler(handler));
            cx.send_in_session(node, ControlMessage::Flow(resume));
        }
        if state != SubscriberState::Ready {
            self.0.push(Consumer { handler, state, own_weight: 0, paused: Vec::new() });
        }

        // A timeout of zero means that no subscriber is ever waited for, so that is no news.
        if state == SubscriberState::Stalled && !cx.config.broadcast.stall_timeout.is_zero() {
            cx.counters.skipped += 1;
            let node = cx.me.instance.node;
            cx.notify(Notification::BroadcastReceiverSkipped { node });
        }
        true
    }

    /// Counts new messages, which `via` has sent unless they are this node's own. Returns whether their
    /// origin must get no more credit.
    pub(crate) fn on_messages(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
        via: Option<NodeId>,
        weight: u64,
    ) -> bool {
        let Some(consumer) = self.0.iter_mut().find(|it| it.is_full(handler)) else { return false };
        let Some(via) = via else {
            consumer.own_weight += weight;
            return false;
        };

        let hold = ControlMessage::Flow(FlowMessage::Hold(ReceiverId::of_handler(handler)));
        if !has_flow_control(cx.routes, via)
            && cx.routes.controls_flow(via)
            && !consumer.paused.contains(&via)
            && cx.send(via, hold)
        {
            consumer.paused.push(via);
        }
        true
    }

    /// A pause ends with its session.
    pub(crate) fn on_session_closed(&mut self, node: NodeId) {
        self.0.iter_mut().for_each(|consumer| consumer.paused.retain(|paused| *paused != node));
    }
}
