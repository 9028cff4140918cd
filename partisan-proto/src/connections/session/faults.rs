//! Reports a session that is only half working: its membership connection is alive, but a lane
//! stays missing or times out. The failure detector sees nothing wrong with such a peer.
//!
//! The checks need no timer of their own. They run with the keep-alive of the membership
//! connection, and whenever a lane opens, closes or fails to open.

use alloc::boxed::Box;

use super::Session;
use crate::connections::table::Table;
use crate::interface::{Context, DialError, LaneFault, Notification};
use crate::types::{ChannelId, CloseReason, Instant, NodeSpec};

/// A lane is reported when it has been missing for this many handshake timeouts.
const MISSING_TIMEOUTS: u32 = 2;
/// A timeout counts as a fault for this many lane timeouts. The lane reopens at once, so only the
/// absence of further timeouts shows that it works.
const REMEMBERED_TIMEOUTS: u32 = 4;

/// What is wrong with the lanes of a session.
#[derive(Debug, Default)]
pub(super) struct LaneFaults {
    /// When a check first found a lane missing, since all were last open.
    missing_since: Option<Instant>,
    timed_out_at: Option<Instant>,
    /// The latest fault, once one has been reported.
    reported: Option<LaneFault>,
}

impl Session {
    pub(crate) fn fault(&self) -> Option<&LaneFault> {
        self.faults.as_ref()?.reported.as_ref()
    }

    /// Returns the channel of a lane that has been missing for too long, with `last_failure` if
    /// dials of that lane have failed. Forgets a fault that is over.
    pub(crate) fn poll_faults(
        &mut self,
        cx: &Context<'_>,
        wants_lanes: bool,
        last_failure: Option<DialError>,
    ) -> Option<(ChannelId, Option<DialError>)> {
        let config = &cx.config.connections;
        if wants_lanes && let Some(lane) = self.channels.lanes().iter().find(|lane| !lane.is_open())
        {
            let since = *self.faults.get_or_insert_default().missing_since.get_or_insert(cx.now);
            let timeout = config.handshake_timeout.saturating_mul(MISSING_TIMEOUTS);
            let error = if lane.failures > 0 { last_failure } else { None };
            return (cx.now.since(since) >= timeout).then_some((lane.id.channel, error));
        }

        // Nothing is missing, so only a recent timeout still counts.
        let faults = self.faults.as_mut()?;
        let memory = config.keep_alive.lane_timeout.saturating_mul(REMEMBERED_TIMEOUTS);
        faults.missing_since = None;
        if faults.timed_out_at.is_none_or(|at| cx.now.since(at) >= memory) {
            self.faults = None;
        }
        None
    }

    pub(crate) fn on_lane_timeout(
        &mut self,
        cx: &mut Context<'_>,
        table: &Table,
        spec: &NodeSpec,
        channel: ChannelId,
    ) {
        self.faults.get_or_insert_default().timed_out_at = Some(cx.now);
        let error = DialError::Closed(CloseReason::PingTimeout);
        self.report_fault(cx, table, spec, channel, Some(error));
    }

    /// Records a fault, and notifies the application unless the session already has one.
    pub(crate) fn report_fault(
        &mut self,
        cx: &mut Context<'_>,
        table: &Table,
        spec: &NodeSpec,
        channel: ChannelId,
        error: Option<DialError>,
    ) {
        // The whole peer may have failed, which the failure detector reports.
        if table.is_suspected(cx, self.node()) {
            return;
        }

        let Some(channel) = cx.config.channels.name(channel) else { return };
        let advertised = spec.addresses();
        let opened_at = self.opened_at.iter().flat_map(|addresses| addresses.iter());
        let addresses = opened_at.filter(|address| !advertised.contains(address)).chain(advertised);
        let fault = LaneFault {
            peer: spec.name().clone(),
            addresses: addresses.cloned().collect(),
            channel: channel.clone(),
            is_dialer: self.is_connector(),
            error,
        };

        if let Some(faults) = &mut self.faults
            && faults.reported.replace(fault.clone()).is_none()
        {
            cx.notify(Notification::LaneFailing(Box::new(fault)));
        }
    }
}
