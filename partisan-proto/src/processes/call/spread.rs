//! Spreads concurrent calls over the lanes of their channel.
//!
//! A lane's send queue shows neither what the kernel holds nor the replies that are awaited. So
//! among the lanes with the shortest queue, a call takes the one with the fewest open calls. Only
//! calls that spread are counted, so a lone caller stays on the lane of its messages. No call moves
//! to a lane on which one with an ordering key is open, because that may be a long download.

use super::{CallDriver, CallRoute, Calls};
use crate::interface::{Call, Lane, Server};
use crate::messaging::fast_path::LOAD_STEP;
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, ReplyTo};

/// The open calls on channels with several lanes.
#[derive(Debug, Default)]
pub(super) struct Spread {
    lanes: OrderedMap<ReplyTo, (ConnectionId, Kind)>,
    counts: OrderedMap<(ConnectionId, Kind), usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Spreading,
    Keyed,
}

impl Spread {
    /// Chooses and records the lane of a call. `usual` is the lane that a message would take.
    fn add(
        &mut self,
        call: ReplyTo,
        usual: ConnectionId,
        loads: &[(ConnectionId, usize)],
    ) -> ConnectionId {
        let count = |lane| self.counts.get(&(lane, Kind::Spreading)).copied().unwrap_or(0);
        let is_free = |lane| lane == usual || !self.counts.contains_key(&(lane, Kind::Keyed));
        let best = loads
            .iter()
            .filter(|(lane, _)| is_free(*lane))
            .min_by_key(|(lane, load)| (load / LOAD_STEP, count(*lane), *lane != usual));
        let lane = best.filter(|_| count(usual) > 0).map_or(usual, |(lane, _)| *lane);

        self.record(call, lane, Kind::Spreading);
        lane
    }

    fn record(&mut self, call: ReplyTo, lane: ConnectionId, kind: Kind) {
        self.lanes.insert(call, (lane, kind));
        *self.counts.entry((lane, kind)).or_default() += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, call: &ReplyTo) {
        if !self.lanes.is_empty()
            && let Some(lane) = self.lanes.remove(call)
            && let Some(count) = self.counts.get_mut(&lane)
        {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&lane);
            }
        }
    }
}

impl<D: CallDriver> Calls<D> {
    /// Moves an open call that is about to be sent to the best lane. Returns `None` if there is no
    /// choice. A call with an ordering key is only recorded.
    pub(super) fn spread(
        &mut self,
        call: ReplyTo,
        usual: CallRoute,
        lane: Lane,
    ) -> Option<CallRoute> {
        let loads = self.0.lane_loads(usual.peer, lane.channel);
        if loads.is_empty() {
            return None;
        }
        let open = &mut self.0.table().open;
        // Another thread may have ended the call.
        open.get(&call)?;
        if lane.key.is_some() {
            open.spread.record(call, usual.connection, Kind::Keyed);
            return None;
        }
        let route =
            CallRoute { connection: open.spread.add(call, usual.connection, &loads), ..usual };
        open.get_mut(&call)?.route = Some(route);
        Some(route)
    }
}

/// Whether a call needs no order: it says so, or it is for a function of the application.
pub(super) fn can_spread(Call { server, lane, .. }: &Call) -> bool {
    match lane.key {
        Some(_) => lane.ordering_key().is_none(),
        None => matches!(server, Server::Function(_, name) if !name.is_reserved()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId, RequestId, Serial};

    #[test]
    fn calls_begin_on_the_usual_lane_and_then_take_turns_on_those_without_a_backlog() {
        let call = |number| {
            let request = RequestId { owner: Serial(1), number };
            ReplyTo { node: NodeId::from_u64(1), birth: Incarnation(1), request }
        };
        let [other, usual, full] = [1, 2, 3].map(ConnectionId::from_u64);
        let loads = [(other, 0), (usual, 100), (full, 1 << 20)];
        let mut spread = Spread::default();

        let lanes = [0, 1, 2, 3].map(|number| spread.add(call(number), usual, &loads));
        assert_eq!(lanes, [usual, other, usual, other]);
        spread.remove(&call(1));
        assert_eq!(spread.add(call(4), usual, &loads), other);

        spread.record(call(5), other, Kind::Keyed);
        assert_eq!([6, 7].map(|number| spread.add(call(number), usual, &loads)), [usual; 2]);

        (0..8).for_each(|number| spread.remove(&call(number)));
        assert!(spread.lanes.is_empty() && spread.counts.is_empty());
    }
}
