//! Reports a session that is only half working: its membership connection is alive, but a lane
//! stays missing or times out. The failure detector sees nothing wrong with such a peer.
//!
//! The checks need no timer of their own. They run with the keep-alive of the membership
//! connection, and whenever a lane opens, closes or fails to open.

use alloc::boxed::Box;

use super::{Connections, OpenConnection, Peer, Slot};
use crate::interface::{Context, DialError, LaneFault, Notification};
use crate::types::{ChannelId, CloseReason, Instant, NodeId};

/// A lane is reported when it has been missing for this many handshake timeouts.
const MISSING_TIMEOUTS: u32 = 2;
/// A timeout counts as a fault for this many lane timeouts. The lane reopens at once, so only the
/// absence of further timeouts shows that it works.
const REMEMBERED_TIMEOUTS: u32 = 4;

/// What is wrong with the lanes of a session.
#[derive(Debug, Default)]
pub(super) struct LaneTrouble {
    /// When a check first found a lane missing, since all were last open.
    missing_since: Option<Instant>,
    timed_out_at: Option<Instant>,
    /// The latest fault, once one has been reported.
    fault: Option<LaneFault>,
}

impl Connections {
    /// The current faults, one for each affected peer.
    pub(crate) fn lane_faults(&self) -> impl Iterator<Item = &LaneFault> {
        let sessions = self.peers.iter().filter_map(|(_, peer)| peer.session.as_ref());
        sessions.filter_map(|session| session.trouble.as_ref()?.fault.as_ref())
    }

    /// Reports a lane that has been missing for too long, and forgets a fault that is over.
    pub(super) fn check_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let config = &cx.config.connections;
        let Some(peer) = self.peers.get_mut(node) else { return };
        let Some(session) = peer.session.as_mut().filter(|it| it.goodbye.is_none()) else { return };
        let missing = session.lanes.iter().find(|lane| lane.connection().is_none());
        let Some(lane) = missing.filter(|_| peer.wants_lanes) else {
            let memory = config.keep_alive.lane_timeout.saturating_mul(REMEMBERED_TIMEOUTS);
            session.trouble.take_if(|trouble| {
                trouble.missing_since = None;
                trouble.timed_out_at.is_none_or(|at| cx.now.since(at) >= memory)
            });
            return;
        };
        let channel = lane.channel;
        let error = peer.last_failure.filter(|_| lane.failures > 0);
        let since = *session.trouble.get_or_insert_default().missing_since.get_or_insert(cx.now);
        let timeout = config.handshake_timeout.saturating_mul(MISSING_TIMEOUTS);
        if cx.now.since(since) >= timeout {
            self.report_lane(cx, node, channel, error);
        }
    }

    /// Reports a lane that has just closed, if it timed out at either end. If only this node's data
    /// is lost, only the peer notices the silence, and closes the lane.
    pub(super) fn check_timeout(
        &mut self,
        cx: &mut Context<'_>,
        open: &OpenConnection,
        reason: CloseReason,
    ) {
        let has_timed_out = reason == CloseReason::PingTimeout
            || open.keep_alive.is_unheard(&cx.config.connections.keep_alive, cx.now);
        if open.slot.is_membership() || !has_timed_out {
            return;
        }
        let Slot { node, channel, .. } = open.slot;
        let session = self.peers.get_mut(node).and_then(|peer| peer.session.as_mut());
        let Some(session) = session.filter(|it| it.goodbye.is_none()) else { return };
        session.trouble.get_or_insert_default().timed_out_at = Some(cx.now);
        self.report_lane(cx, node, channel, Some(DialError::Closed(CloseReason::PingTimeout)));
    }

    /// Records a fault, and notifies the application unless the session already has one.
    fn report_lane(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        channel: ChannelId,
        error: Option<DialError>,
    ) {
        // The whole peer may have failed, which the failure detector reports.
        if self.is_suspected(cx, node) {
            return;
        }
        let Some(peer) = self.peers.get_mut(node) else { return };
        let Some(fault) = peer.lane_fault(cx, channel, error) else { return };
        if let Some(trouble) = peer.session.as_mut().and_then(|it| it.trouble.as_mut())
            && trouble.fault.replace(fault.clone()).is_none()
        {
            cx.notify(Notification::LaneFailing(Box::new(fault)));
        }
    }
}

impl Peer {
    fn lane_fault(
        &self,
        cx: &Context<'_>,
        channel: ChannelId,
        error: Option<DialError>,
    ) -> Option<LaneFault> {
        let session = self.session.as_ref()?;
        let advertised = self.spec.addresses();
        let opened_at = session.opened_at.iter().flat_map(|addresses| addresses.iter());
        let addresses = opened_at.filter(|it| !advertised.contains(it)).chain(advertised);
        Some(LaneFault {
            peer: self.spec.name().clone(),
            addresses: addresses.cloned().collect(),
            channel: cx.config.channels.name(channel)?.clone(),
            is_dialer: session.is_connector,
            error,
        })
    }
}
