//! The lanes of a session, each of which is missing, being dialed or open.

use alloc::vec::Vec;

use super::Session;
use crate::connections::table::Table;
use crate::connections::{ConnectionInfo, Slot};
use crate::interface::{Change, Context, Notification, Step, Timer};
use crate::types::{
    ChannelId, ChannelName, ChannelOptions, Channels, CloseReason, ConnectionId, Instant, NodeId,
    NodeSpec, Refusal,
};
use crate::wire::Hello;

/// How often a lane is reopened at most within the minimum backoff. Without this limit, one that is
/// reset whenever it opens would be redialed in a tight loop. A growing backoff would do harm,
/// because a lane that is reset now and then still carries messages.
const MAX_LANE_REDIALS: u32 = 10;

/// One negotiated lane.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) channel: ChannelId,
    number: u8,
    state: LaneState,
    pub(super) failures: u32,
    /// When it last opened.
    opened_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LaneState {
    Missing,
    Dialing(ConnectionId),
    Open(ConnectionId),
}

impl Lane {
    pub(super) const fn connection(&self) -> Option<ConnectionId> {
        match self.state {
            LaneState::Open(id) => Some(id),
            LaneState::Missing | LaneState::Dialing(_) => None,
        }
    }

    const fn slot(&self, node: NodeId) -> Slot {
        Slot { node, channel: self.channel, lane: self.number }
    }
}

impl Session {
    pub(crate) fn on_lane_opened(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        slot: Slot,
        id: ConnectionId,
    ) {
        let Slot { node, channel, .. } = slot;
        let is_first_of_channel = !self.is_open(channel);
        if let Some(lane) = self.lane_mut(slot) {
            lane.state = LaneState::Open(id);
            lane.failures = 0;
            lane.opened_at = cx.now;
        }

        // Reset the channel's load counters, or the new lane would attract all traffic.
        let of_channel = self.lanes.iter().filter(|lane| lane.channel == channel);
        of_channel.filter_map(Lane::connection).for_each(|id| table.reset_load(id));

        cx.routes.set_lane(node, channel, slot.lane, Some(id));
        cx.change(Change::LaneOpened { node });
        slot.end_wait_on_open(cx);
        if is_first_of_channel && self.is_in_overlay() {
            cx.notify(Notification::ChannelUp { node, channel });
        }

        if self.is_complete() && !self.was_complete && self.is_live() {
            self.was_complete = true;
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

    /// Marks a lane as not connected. Notifies the application if it was the last open lane of its
    /// channel.
    pub(crate) fn on_lane_closed(&mut self, cx: &mut Context<'_>, slot: Slot) {
        let Slot { node, channel, .. } = slot;
        let was_open = self.is_open(channel);
        if let Some(lane) = self.lane_mut(slot) {
            lane.state = LaneState::Missing;
        }
        self.was_complete = false;

        cx.routes.set_lane(node, channel, slot.lane, None);
        if was_open && !self.is_open(channel) && self.is_in_overlay() {
            cx.notify(Notification::ChannelDown { node, channel });
        }
    }

    /// Makes senders wait for the lanes that are not open.
    pub(crate) fn await_lanes(&self, cx: &mut Context<'_>) {
        let closed = self.lanes.iter().filter(|lane| lane.connection().is_none());
        closed.for_each(|lane| lane.slot(self.node()).begin_wait(cx));
    }

    pub(super) fn end_waits(&self, cx: &mut Context<'_>) {
        self.lanes.iter().for_each(|lane| lane.slot(self.node()).end_wait(cx));
    }

    /// Awaits a lane that has closed, and schedules its redial if this side dials the lanes.
    pub(crate) fn schedule_redial(&self, cx: &mut Context<'_>, slot: Slot) {
        slot.begin_wait(cx);
        if self.is_connector {
            let opened_at = self.lane(slot).map_or(Instant::ZERO, |lane| lane.opened_at);
            let interval = cx.config.connections.retry_least / MAX_LANE_REDIALS;
            cx.set_timer(slot.timer(), interval.saturating_sub(cx.now.since(opened_at)));
        }
    }

    /// Closes all lanes and their dials, and withdraws the routes.
    pub(crate) fn close(&mut self, cx: &mut Context<'_>, table: &mut Table, reason: CloseReason) {
        let node = self.node();
        let flush = reason.is_on_purpose();
        cx.timers.cancel(Timer::EndGoodbye(node));

        for index in 0..self.lanes.len() {
            let lane = &self.lanes[index];
            let slot = lane.slot(node);
            cx.timers.cancel(slot.timer());
            if let LaneState::Open(id) | LaneState::Dialing(id) = lane.state {
                let reason = if slot.is_membership() { reason } else { CloseReason::SessionOver };
                table.close(cx, id, reason, flush);
            }
            self.on_lane_closed(cx, slot);
        }
        cx.routes.down(node);
        self.end_waits(cx);
    }

    /// Whether this node may dial a lane. Only the connector does, until the session starts to close.
    pub(crate) fn can_dial(&self, slot: Slot) -> bool {
        let is_missing = self.lane(slot).is_some_and(|lane| lane.state == LaneState::Missing);
        is_missing
            && !slot.is_membership()
            && self.is_connector
            && self.is_live()
            && !self.is_closing()
    }

    /// Checks that the sender of a hello may open this lane.
    pub(crate) fn check_lane(&self, slot: Slot, theirs: &Hello) -> Result<(), Refusal> {
        if !self.includes(theirs) || self.is_connector || !self.is_live() {
            return Err(Refusal::NoSession);
        }
        if self.lane(slot).is_some() { Ok(()) } else { Err(Refusal::UnknownChannel) }
    }

    pub(crate) fn set_dialing(&mut self, slot: Slot, id: Option<ConnectionId>) {
        if let Some(lane) = self.lane_mut(slot) {
            lane.state = id.map_or(LaneState::Missing, LaneState::Dialing);
        }
    }

    /// Counts a failed dial of a lane, and returns how many have failed since it was last open.
    pub(crate) fn count_failure(&mut self, slot: Slot) -> Option<u32> {
        let lane = self.lane_mut(slot)?;
        lane.failures = lane.failures.saturating_add(1);
        Some(lane.failures)
    }

    pub(crate) fn lane_failures(&self, slot: Slot) -> Option<u32> {
        self.lane(slot).map(|lane| lane.failures)
    }

    pub(crate) fn connection(&self, slot: Slot) -> Option<ConnectionId> {
        self.lane(slot)?.connection()
    }

    pub(crate) fn membership_connection(&self) -> Option<ConnectionId> {
        self.lanes.first().and_then(Lane::connection)
    }

    /// The open connections, without the membership connection.
    pub(crate) fn open_lanes(&self) -> impl Iterator<Item = ConnectionId> {
        self.lanes.iter().skip(1).filter_map(Lane::connection)
    }

    pub(crate) fn dialing_lanes(&self) -> impl Iterator<Item = ConnectionId> {
        self.lanes.iter().filter_map(|lane| match lane.state {
            LaneState::Dialing(id) => Some(id),
            LaneState::Open(_) | LaneState::Missing => None,
        })
    }

    pub(crate) fn missing_lanes(&self) -> impl Iterator<Item = Slot> {
        let missing = self.lanes.iter().filter(|lane| lane.state == LaneState::Missing);
        missing.map(|lane| lane.slot(self.node()))
    }

    pub(crate) fn connection_infos(&self) -> impl Iterator<Item = ConnectionInfo> {
        self.lanes.iter().filter_map(|lane| {
            let connection = lane.connection()?;
            Some(ConnectionInfo {
                connection,
                peer: self.node(),
                channel: lane.channel,
                lane: lane.number,
            })
        })
    }

    /// Whether any lane is open or being dialed.
    pub(crate) fn has_connections(&self) -> bool {
        self.lanes.iter().any(|lane| lane.state != LaneState::Missing)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.lanes.iter().all(|lane| lane.connection().is_some())
    }

    pub(super) fn open_channels(&self) -> impl Iterator<Item = ChannelId> {
        let first_lanes = self.lanes.iter().filter(|lane| lane.number == 0);
        first_lanes.map(|lane| lane.channel).filter(|channel| self.is_open(*channel))
    }

    fn is_open(&self, channel: ChannelId) -> bool {
        let of_channel = |lane: &&Lane| lane.channel == channel;
        self.lanes.iter().filter(of_channel).any(|lane| lane.connection().is_some())
    }

    fn lane(&self, slot: Slot) -> Option<&Lane> {
        self.lanes.iter().find(|lane| lane.channel == slot.channel && lane.number == slot.lane)
    }

    fn lane_mut(&mut self, slot: Slot) -> Option<&mut Lane> {
        let found = |lane: &&mut Lane| lane.channel == slot.channel && lane.number == slot.lane;
        self.lanes.iter_mut().find(found)
    }
}

/// The number of lanes that each channel has with a peer: the smaller of the two configured
/// numbers, and 0 for a channel that the peer does not have.
pub(super) fn negotiate(ours: &Channels, theirs: &NodeSpec) -> Vec<(ChannelId, u8)> {
    let lanes = |(id, name, options): (ChannelId, &ChannelName, ChannelOptions)| {
        let found = theirs.channels().iter().find(|channel| channel.name == *name);
        let theirs = found.map_or(0, |channel| channel.parallelism);
        // The membership channel always has one lane: its connection is already open.
        let min_lanes = u8::from(id == ChannelId::MEMBERSHIP);
        (id, options.parallelism.min(theirs).max(min_lanes))
    };
    ours.iter().map(lanes).collect()
}

/// The lanes of a new session, the membership connection first. None is open yet.
pub(super) fn all_missing(counts: &[(ChannelId, u8)]) -> Vec<Lane> {
    let missing = |(channel, count): &(ChannelId, u8)| {
        let channel = *channel;
        let state = LaneState::Missing;
        (0..*count).map(move |number| Lane {
            channel,
            number,
            state,
            failures: 0,
            opened_at: Instant::ZERO,
        })
    };

    // With the exact capacity: `collect` would reserve more.
    let mut lanes = Vec::with_capacity(counts.iter().map(|(_, count)| usize::from(*count)).sum());
    lanes.extend(counts.iter().flat_map(missing));
    lanes
}
