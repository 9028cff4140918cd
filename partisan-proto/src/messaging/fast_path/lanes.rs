//! Load balancing of one thread's messages across the lanes of a channel.

use crate::interface::Routes;
use crate::types::{ChannelId, CommandError, ConnectionId, NodeId};

/// The granularity of load comparisons, in bytes. Lanes with similar loads count as equal, so small
/// messages from many senders are batched on one lane instead of causing a write on each.
pub(crate) const LOAD_STEP: usize = 4 << 10;

/// How many bytes a thread sends on a lane before it compares the lanes again.
const STICKY_BYTES: usize = 8 << 10;

/// Picks the lanes for the messages of one thread.
///
/// The choice is sticky: a thread keeps the lane of its last small message for a while, and
/// switches only to a lane with less than half the load. This spreads threads across lanes.
/// Comparing loads for every small message would cost more than sending it, and all threads would
/// converge on one lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LanePicker(Option<LastLane>);

/// The lane chosen for the last small message that could use any of several lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastLane {
    to: NodeId,
    channel: ChannelId,
    lane: ConnectionId,
    /// How many more bytes to send on this lane before comparing loads again.
    remaining: usize,
}

impl LanePicker {
    /// A picker that prefers no lane.
    pub const NEW: Self = Self(None);

    /// Like [`Routes::lane`]. `load` returns the number of bytes queued on a lane.
    ///
    /// # Errors
    /// As [`Routes::lane`].
    #[inline]
    pub fn pick(
        &mut self,
        routes: &Routes,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
        load: impl Fn(ConnectionId) -> usize,
    ) -> Result<ConnectionId, CommandError> {
        let is_small = frame < LOAD_STEP;
        let last = self.0.filter(|last| is_small && (last.to, last.channel) == (to, channel));
        let sticky = last.filter(|last| last.remaining >= frame);

        // The closure runs only if `Routes::lane` compares lanes by load.
        let mut has_choice = false;
        let lane = routes.lane(to, channel, key, frame, |lane| {
            has_choice = true;
            match (sticky, last) {
                // Stay on the sticky lane: it costs 0, and every other lane 1.
                (Some(last), _) => usize::from(lane != last.lane),
                // Count other lanes double, so that only a much lower load causes a switch.
                (None, Some(last)) if lane != last.lane => load(lane) / LOAD_STEP * 2 + 1,
                _ => load(lane) / LOAD_STEP,
            }
        })?;

        if is_small && has_choice {
            let remaining = sticky.map_or(STICKY_BYTES, |last| last.remaining - frame);
            self.0 = Some(LastLane { to, channel, lane, remaining });
        }
        Ok(lane)
    }

    /// The lane that [`LanePicker::pick`] returns for every ordering key and load, with the longest
    /// frame that it accepts. It is valid until the routes change. Returns `None` if the channel has
    /// several lanes, or if `pick` fails.
    #[doc(hidden)]
    #[must_use]
    pub fn only_lane(
        routes: &Routes,
        to: NodeId,
        channel: ChannelId,
    ) -> Option<(ConnectionId, u32)> {
        let mut has_choice = false;
        let lane = routes.lane(to, channel, None, 0, |_| {
            has_choice = true;
            0
        });
        Some((lane.ok().filter(|_| !has_choice)?, routes.session(to)?.max_frame))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::interface::PeerRoutes;
    use crate::types::{Epoch, Incarnation, Instance};

    const PEER: NodeId = NodeId::from_u64(1);

    /// The routes to a peer whose default channel has this many lanes, numbered from 0.
    fn routes(lanes: u64) -> Routes {
        let anchor = ConnectionId::from_u64(9);
        let lanes = (0..lanes).map(|lane| Some(ConnectionId::from_u64(lane))).collect();
        let mut channels = vec![vec![Some(anchor)]; 2];
        channels[usize::from(ChannelId::DEFAULT.0)] = lanes;
        let peer = PeerRoutes {
            instance: Instance { node: PEER, incarnation: Incarnation(1) },
            epoch: Epoch(1),
            max_frame: 1 << 20,
            anchor,
            channels: channels.into(),
        };
        let mut routes = Routes::new(false);
        routes.up(peer, 0);
        routes
    }

    /// Adds frames of `size` bytes to the loads of four lanes until these have `total` bytes.
    fn fill(picker: &mut LanePicker, loads: &mut [usize; 4], size: usize, total: usize) {
        let routes = routes(4);
        while loads.iter().sum::<usize>() < total {
            let load = |lane: ConnectionId| loads[lane.as_u64() as usize];
            let lane = picker.pick(&routes, PEER, ChannelId::DEFAULT, None, size, load).unwrap();
            loads[lane.as_u64() as usize] += size;
        }
    }

    #[test]
    fn only_a_usable_channel_with_one_lane_has_an_only_lane() {
        let only_lane = |routes: &Routes| LanePicker::only_lane(routes, PEER, ChannelId::DEFAULT);
        assert_eq!(only_lane(&routes(1)), Some((ConnectionId::from_u64(0), 1 << 20)));

        // Messages with some ordering keys wait for the closed lane.
        let mut half_open = routes(2);
        half_open.set_lane(PEER, ChannelId::DEFAULT, 1, None);
        let mut closed = routes(1);
        closed.set_lane(PEER, ChannelId::DEFAULT, 0, None);
        let mut partitioned = routes(1);
        partitioned.partition(vec![PEER]);
        assert_eq!(
            [routes(2), half_open, closed, partitioned].each_ref().map(only_lane),
            [None; 4]
        );
    }

    #[test]
    fn a_thread_moves_to_a_lane_with_less_than_half_the_load() {
        let mut picker = LanePicker::NEW;
        let mut loads = [0; 4];

        fill(&mut picker, &mut loads, 100, STICKY_BYTES);
        assert_eq!(loads.iter().filter(|load| **load > 0).count(), 1);

        fill(&mut picker, &mut loads, 100, 8 * STICKY_BYTES);
        loads.sort_unstable();
        assert!(loads[3] <= 2 * loads[0] + STICKY_BYTES + 2 * LOAD_STEP, "{loads:?}");
    }

    #[test]
    fn long_messages_take_the_least_loaded_lane() {
        let mut picker = LanePicker::NEW;
        let mut loads = [0; 4];
        fill(&mut picker, &mut loads, 100, STICKY_BYTES);

        fill(&mut picker, &mut loads, LOAD_STEP, 5 * STICKY_BYTES);
        loads.sort_unstable();
        assert!(loads[3] - loads[0] <= 2 * LOAD_STEP, "{loads:?}");
    }
}
