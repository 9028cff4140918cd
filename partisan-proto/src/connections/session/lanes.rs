//! Runs the [`PeerChannels`](crate::channels::PeerChannels) of a session, and turns its outputs into
//! routes, waits and notifications.

use alloc::vec::Vec;

use super::Session;
use crate::channels::{Input, LaneInfo, LaneState, Output};
use crate::connections::table::Table;
use crate::connections::unconfirmed;
use crate::connections::{ConnectionInfo, Slot};
use crate::interface::{Change, Context, Notification, Step, Timer};
use crate::types::{ChannelId, CloseReason, ConnectionId, Instant, Refusal};
use crate::wire::Hello;

/// Inputs.
impl Session {
    /// Passes an input to the channels, and acts on their outputs. A redial is left to the caller,
    /// who gets its time, because the close of an idle session may make it unnecessary.
    pub(crate) fn update_lanes(&mut self, cx: &mut Context<'_>, input: Input) -> Option<Instant> {
        let node = self.node();
        let mut outputs = Vec::new();
        self.channels.handle(cx.now, input, &mut outputs);

        let mut redial_at = None;
        for output in outputs {
            match output {
                Output::LaneUp { lane, connection } => {
                    cx.routes.set_lane(node, lane.channel, lane.number, Some(connection));
                    cx.change(Change::LaneOpened { node });
                    Slot::new(node, lane).end_wait_on_open(cx);
                }
                Output::LaneDown { lane, .. } => {
                    cx.routes.set_lane(node, lane.channel, lane.number, None);
                }
                Output::ChannelUp { .. } | Output::ChannelDown { .. } if !self.is_in_overlay() => {}
                Output::ChannelUp { channel } => {
                    cx.notify(Notification::ChannelUp { node, channel });
                }
                Output::ChannelDown { channel } => {
                    cx.notify(Notification::ChannelDown { node, channel });
                }
                Output::Complete => self.on_complete(cx),
                Output::Redial { at, .. } => redial_at = Some(at),
            }
        }
        redial_at
    }

    /// Returns how many dials of the lane have failed since it was last open.
    pub(crate) fn on_dial_failed(&mut self, cx: &mut Context<'_>, slot: Slot) -> Option<u32> {
        self.update_lanes(cx, Input::DialFailed { lane: slot.lane_id() });
        self.lane_failures(slot)
    }

    pub(crate) fn on_lane_opened(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        slot: Slot,
        id: ConnectionId,
    ) {
        self.update_lanes(cx, Input::Opened { lane: slot.lane_id(), connection: id });

        // Reset the channel's load counters, or the new lane would attract all traffic.
        let lanes = self.channels.lanes_of(slot.channel).iter();
        lanes.filter_map(LaneInfo::connection).for_each(|id| table.reset_load(id));
    }

    /// Closes all lanes and their dials, and withdraws the routes.
    pub(crate) fn close(&mut self, cx: &mut Context<'_>, table: &mut Table, reason: CloseReason) {
        let node = self.node();
        let flush = reason.is_on_purpose();
        cx.timers.cancel(Timer::EndGoodbye(node));

        for index in 0..self.channels.lanes().len() {
            let lane = self.channels.lanes()[index];
            let slot = self.slot(&lane);
            cx.timers.cancel(slot.timer());
            if let LaneState::Open(id) | LaneState::Dialing(id) = lane.state {
                let reason = if slot.is_membership() { reason } else { CloseReason::SessionOver };
                if let Some(open) = table.open(id) {
                    unconfirmed::record_doubt(cx, id, open, flush);
                }
                table.close(cx, id, reason, flush);
                self.update_lanes(cx, Input::Closed { connection: id });
            }
        }
        cx.routes.down(node);
        self.end_waits(cx);
    }

    /// Makes senders wait for the lanes that are not open.
    pub(crate) fn await_lanes(&self, cx: &mut Context<'_>) {
        let not_open = self.lanes().filter(|lane| !lane.is_open());
        not_open.for_each(|lane| self.slot(lane).begin_wait(cx));
    }

    pub(super) fn end_waits(&self, cx: &mut Context<'_>) {
        self.lanes().for_each(|lane| self.slot(lane).end_wait(cx));
    }

    fn on_complete(&self, cx: &mut Context<'_>) {
        let node = self.node();
        if self.is_in_overlay() {
            cx.notify(Notification::FullyConnected { node });
            cx.change(Change::FullyConnected { node });
        }
        // Senders may be waiting for the session's lanes to open.
        if cx.routes.is_paused(node) {
            cx.on_demand(Step::Poll(node));
        }
    }
}

/// Queries.
impl Session {
    pub(crate) fn can_dial(&self, slot: Slot) -> bool {
        self.channels.can_dial(slot.lane_id()) && !self.is_closing()
    }

    /// Checks that the sender of a hello may open this lane.
    pub(crate) fn check_lane(&self, slot: Slot, theirs: &Hello) -> Result<(), Refusal> {
        if !self.includes(theirs) {
            return Err(Refusal::NoSession);
        }
        self.channels.check_accept(slot.lane_id())
    }

    pub(crate) fn lane_failures(&self, slot: Slot) -> Option<u32> {
        self.channels.lane(slot.lane_id()).map(|lane| lane.failures)
    }

    pub(crate) fn connection(&self, slot: Slot) -> Option<ConnectionId> {
        self.channels.lane(slot.lane_id())?.connection()
    }

    pub(crate) fn membership_connection(&self) -> Option<ConnectionId> {
        self.lanes().next()?.connection()
    }

    /// The open connections, without the membership connection.
    pub(crate) fn open_lanes(&self) -> impl Iterator<Item = ConnectionId> {
        self.lanes().skip(1).filter_map(LaneInfo::connection)
    }

    pub(crate) fn dialing_lanes(&self) -> impl Iterator<Item = ConnectionId> {
        self.lanes().filter_map(|lane| match lane.state {
            LaneState::Dialing(id) => Some(id),
            LaneState::Open(_) | LaneState::Closed => None,
        })
    }

    pub(crate) fn missing_lanes(&self) -> impl Iterator<Item = Slot> {
        self.lanes().filter(|lane| lane.state == LaneState::Closed).map(|lane| self.slot(lane))
    }

    pub(crate) fn connection_infos(&self) -> impl Iterator<Item = ConnectionInfo> {
        self.lanes().filter_map(|lane| {
            let Slot { node: peer, channel, lane: number } = self.slot(lane);
            Some(ConnectionInfo { connection: lane.connection()?, peer, channel, lane: number })
        })
    }

    /// Whether any lane is open or being dialed.
    pub(crate) fn has_connections(&self) -> bool {
        self.lanes().any(|lane| lane.state != LaneState::Closed)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.channels.is_complete()
    }

    pub(super) fn open_channels(&self) -> impl Iterator<Item = ChannelId> {
        let first_lanes = self.lanes().filter(|lane| lane.id.number == 0);
        first_lanes.map(|lane| lane.id.channel).filter(|channel| self.channels.is_up(*channel))
    }

    fn lanes(&self) -> impl Iterator<Item = &LaneInfo> {
        self.channels.lanes().iter()
    }

    const fn slot(&self, lane: &LaneInfo) -> Slot {
        Slot::new(self.node(), lane.id)
    }
}
