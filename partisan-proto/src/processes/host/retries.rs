//! Schedules the retries of an actor's blocked effects, oldest first.
//!
//! If several messages wait for one lane, the driver waits only on behalf of the oldest. So they
//! are sent in order, even to different destinations, and new capacity on the lane wakes only one
//! of them.

use super::queue::Place;
use crate::processes::Effect;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ChannelId, NodeId};

/// The node, the channel and the ordering key of a message.
type Lane = (NodeId, ChannelId, Option<u64>);

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The queue heads that are ready for a retry, by position.
    woken: OrderedSet<(u64, Place)>,
    /// The queue heads that wait for a lane, and whether the driver is waiting on behalf of each.
    for_lane: OrderedMap<(Lane, u64), (Place, bool)>,
}

impl Retries {
    /// Returns `false` if the effect was woken before.
    pub(super) fn wake(&mut self, place: Place) -> bool {
        self.woken.insert((place.position, place))
    }

    pub(super) fn is_due(&self) -> bool {
        !self.woken.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Place> {
        self.woken.pop_first().map(|(_, place)| place)
    }

    /// Whether a message older than `position` waits for the lane of this effect.
    pub(super) fn is_behind(&self, position: u64, effect: &Effect) -> bool {
        lane_of(effect)
            .is_some_and(|lane| self.for_lane.range((lane, 0)..(lane, position)).next().is_some())
    }

    /// Defers a message if an older one waits for the same lane. Returns whether it was deferred.
    pub(super) fn defer_if_behind(&mut self, place: Place, effect: &Effect) -> bool {
        let is_behind = self.is_behind(place.position, effect);
        if is_behind {
            let is_awaited = false;
            self.wait_for_lane(place, effect, is_awaited);
        }
        is_behind
    }

    pub(super) fn wait_for_lane(&mut self, place: Place, effect: &Effect, is_awaited: bool) {
        let entry = |lane| ((lane, place.position), (place, is_awaited));
        self.for_lane.extend(lane_of(effect).map(entry));
    }

    /// Records that an effect no longer waits for its lane. Returns the next one to retry.
    pub(super) fn leave_lane(&mut self, place: Place, effect: &Effect) -> Option<Place> {
        let lane = lane_of(effect)?;
        self.for_lane.remove(&(lane, place.position))?;
        let (_, (next, is_awaited)) = self.for_lane.range((lane, 0)..=(lane, u64::MAX)).next()?;
        (!is_awaited).then_some(*next)
    }
}

const fn lane_of(effect: &Effect) -> Option<Lane> {
    match effect {
        Effect::Send(send) => Some((send.to, send.channel, send.key)),
        _ => None,
    }
}
