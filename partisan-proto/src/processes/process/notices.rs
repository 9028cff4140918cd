//! Delivers the `Down` of a remote watcher's monitor.
//!
//! The notice travels on the lane that the watcher chose, in order with the messages there. A lane
//! can close while the session stays open, so this node keeps the notice until the watcher
//! acknowledges it, and retransmits it on the membership channel if the lane closes first. While a
//! lane is congested, its notices are queued.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Processes, send};
use crate::interface::{Context, Lane, Transport};
use crate::monitors::{Counts, Watcher, watchers_of};
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{CommandError, ConnectionId, ExitReason, NodeId};
use crate::wire::{Frame, ProcessMessage};

/// The notices that their watchers have not acknowledged, whether sent or still queued.
#[derive(Debug, Default, Hash)]
pub(super) struct Notices {
    unacked: OrderedMap<Watcher, Notice>,
    /// The number of notices for each node. They count toward its `max_monitors`.
    pub(super) counts: Counts,
}

#[derive(Debug, Hash)]
pub(super) struct Notice {
    reason: ExitReason,
    lane: Lane,
    /// The connection that it was sent on; `None` while the lane is congested.
    sent: Option<ConnectionId>,
}

impl Notices {
    pub(super) fn contains(&self, watcher: Watcher) -> bool {
        self.unacked.contains_key(&watcher)
    }

    pub(super) fn len(&self) -> usize {
        self.unacked.len()
    }

    /// Drops all notices for a node.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.take_if(node, |_| true);
    }

    fn keep(&mut self, watcher @ (node, _): Watcher, notice: Notice) {
        if self.unacked.insert(watcher, notice).is_none() {
            self.counts.increment(node);
        }
    }

    /// Removes a notice that its watcher has acknowledged, or that is sent again.
    pub(super) fn take(&mut self, watcher @ (node, _): Watcher) -> Option<Notice> {
        let notice = self.unacked.remove(&watcher)?;
        self.counts.decrement(node);
        Some(notice)
    }

    fn take_if(&mut self, node: NodeId, which: impl Fn(&Notice) -> bool) -> Vec<(Watcher, Notice)> {
        let found = self.unacked.range(watchers_of(node)).filter(|(_, notice)| which(notice));
        let found: Vec<Watcher> = found.map(|(watcher, _)| *watcher).collect();
        found.into_iter().filter_map(|watcher| Some((watcher, self.take(watcher)?))).collect()
    }
}

impl Processes {
    /// Notifies a remote watcher that its target is down.
    pub(super) fn send_down(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        watcher @ (node, monitor): Watcher,
        lane: Lane,
        reason: ExitReason,
    ) {
        let message = Box::new(ProcessMessage::Down { monitor, reason: reason.clone() });
        match transport.transmit(cx, node, lane, Frame::Signal(message)) {
            Ok(_) if Bug::ForgetsMonitorEarly.is_planted() => {}
            // Keep the notice until the peer acknowledges it, because the lane may close.
            Ok(connection) => {
                self.notices.keep(watcher, Notice { reason, lane, sent: Some(connection) });
            }
            // The lane cannot take the notice now, so keep it to send later.
            Err(error)
                if matches!(error, CommandError::QueueFull(_))
                    || cx.routes.is_paused(node)
                    || self.order.is_behind_queue(cx, node, lane) =>
            {
                self.notices.keep(watcher, Notice { reason, lane, sent: None });
            }
            // The lane does not exist or is closed, so there is no earlier message to overtake. Use
            // the membership channel.
            Err(_) => _ = send(cx, node, ProcessMessage::Down { monitor, reason }),
        }
    }

    /// Sends the notices for a peer that were waiting for a congested lane.
    pub(crate) fn on_drained(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
    ) {
        for (watcher, notice) in self.notices.take_if(node, |notice| notice.sent.is_none()) {
            self.send_down(cx, transport, watcher, notice.lane, notice.reason);
        }
    }

    /// Retransmits the notices of a closed lane on the membership channel. They lose their order
    /// with the lane's earlier messages, but those were lost with the lane anyway.
    pub(super) fn retransmit_notices(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        connection: ConnectionId,
    ) {
        let was_on_lane = |notice: &Notice| notice.sent == Some(connection);
        for ((_, monitor), notice) in self.notices.take_if(node, was_on_lane) {
            send(cx, node, ProcessMessage::Down { monitor, reason: notice.reason });
        }
    }
}
