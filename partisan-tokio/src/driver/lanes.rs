//! Which lane a message takes.

use std::cell::Cell;
use std::sync::Arc;

use partisan_proto::{ChannelId, CommandError, ConnectionId, NodeId};

use super::shared::Published;
use crate::driver::connections::Connection;

/// Lanes whose loads differ by less than this many bytes count as equally loaded. So small messages of many
/// senders share a lane and its writes, instead of causing a write on each.
const LOAD_STEP: usize = 4 << 10;

/// How many bytes a thread sends on a lane before it compares the lanes again. Threads that compared them for
/// every small message would spend more time on that than on sending, and would meet on the same lane.
const STAY: usize = 8 << 10;

/// The lane on which a thread sent its last small message without a key.
#[derive(Clone, Copy)]
struct Last {
    /// [`Published::number`] of the view in which it was chosen.
    view: u64,
    to: NodeId,
    channel: ChannelId,
    lane: ConnectionId,
    /// How many bytes more the thread sends there before it compares the lanes again.
    stay: usize,
}

thread_local! {
    static LAST: Cell<Option<Last>> = const { Cell::new(None) };
}

impl Published {
    /// The lane for a message: that of its key, or one with little load.
    ///
    /// A thread stays with the lane of its last small message for a while, and moves only to a lane with less
    /// than half the load. So the threads use different lanes.
    pub(crate) fn lane(
        &self,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
    ) -> Result<&Arc<Connection>, CommandError> {
        let small = frame < LOAD_STEP;
        let is_for = |last: &Last| (last.view, last.to, last.channel) == (self.number, to, channel);
        let last = LAST.get().filter(|last| small && is_for(last));
        let stays = last.filter(|last| last.stay >= frame);
        let mut compared = false;
        let load = |lane| {
            compared = true;
            match (stays, last) {
                (Some(last), _) => usize::from(lane != last.lane),
                (None, Some(last)) if lane != last.lane => {
                    self.load(lane).saturating_mul(2).saturating_add(1)
                }
                _ => self.load(lane),
            }
        };
        let lane = self.view.routes().lane(to, channel, key, frame, load)?;
        if small && compared {
            let stay = stays.map_or(STAY, |last| last.stay - frame);
            LAST.set(Some(Last { view: self.number, to, channel, lane, stay }));
        }
        self.connections.get(&lane).ok_or(CommandError::LaneDown(to))
    }

    /// The least loaded lane for a message that found `full` without room, if that is another one.
    pub(crate) fn lane_besides(
        &self,
        full: &Connection,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
    ) -> Option<&Arc<Connection>> {
        LAST.take();
        self.lane(to, channel, key, frame).ok().filter(|lane| lane.id != full.id)
    }

    /// How much waits to be written on a lane, in steps.
    fn load(&self, lane: ConnectionId) -> usize {
        self.connections.get(&lane).map_or(usize::MAX, |lane| lane.queue.load() / LOAD_STEP)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::Bytes;
    use partisan_proto::{ChannelName, ChannelOptions, Channels, Config};

    use super::{ChannelId, ConnectionId, LOAD_STEP, STAY};
    use crate::{DriverConfig, LocalCluster, SendOptions};

    const QUEUE: usize = 64 << 10;

    /// Two nodes, and a channel with four lanes. A test that does not await keeps all messages in their queues.
    struct Pair {
        cluster: LocalCluster,
        wide: ChannelId,
    }

    impl Pair {
        async fn start() -> Self {
            let name = ChannelName::new("wide").unwrap();
            let channels = Channels::new([(name, ChannelOptions::lanes(4))]).unwrap();
            let config = Config { channels, ..Config::default() };
            let driver = DriverConfig { lane_queue_bytes: QUEUE, ..DriverConfig::default() };
            let cluster = LocalCluster::builder(2).config(config).driver(driver);
            let cluster = cluster.start().await.unwrap();
            cluster.join_all(Duration::from_secs(20)).await.unwrap();
            let wide = cluster.node(0).channel("wide").unwrap();
            Self { cluster, wide }
        }

        /// How many bytes wait on each lane.
        fn loads(&self) -> BTreeMap<ConnectionId, usize> {
            let published = self.cluster.node(0).shared.published.load();
            let peer = published.view.routes().peer(self.cluster.node(1).id()).unwrap();
            let lanes = peer.channels.get(usize::from(self.wide.0)).unwrap().iter().flatten();
            lanes.map(|id| (*id, published.connections[id].queue.load())).collect()
        }

        /// Sends messages of `size` bytes until `total` bytes wait, or none is accepted.
        fn fill(&self, size: usize, total: usize) {
            let payload = Bytes::from(vec![0; size]);
            let options = SendOptions::default().channel(self.wide);
            let (from, to) = (self.cluster.node(0), self.cluster.node(1).id());
            while self.loads().values().sum::<usize>() < total
                && from.try_send_bytes(to, &payload, &options).is_ok()
            {}
        }
    }

    #[tokio::test]
    async fn a_thread_moves_to_a_lane_with_less_than_half_the_load() {
        let pair = Pair::start().await;
        pair.fill(100, STAY);
        assert_eq!(pair.loads().values().filter(|load| **load > 0).count(), 1);
        pair.fill(100, 8 * STAY);
        let loads = pair.loads();
        let (least, most) = (loads.values().min().unwrap(), loads.values().max().unwrap());
        assert!(*most <= 2 * least + STAY + 2 * LOAD_STEP, "{loads:?}");
    }

    #[tokio::test]
    async fn every_lane_is_full_when_a_message_is_refused() {
        let pair = Pair::start().await;
        pair.fill(100, usize::MAX);
        let loads = pair.loads();
        assert!(loads.values().all(|load| *load >= QUEUE - LOAD_STEP), "{loads:?}");
    }

    #[tokio::test]
    async fn long_messages_take_the_least_loaded_lane() {
        let pair = Pair::start().await;
        pair.fill(100, STAY);
        pair.fill(LOAD_STEP, 5 * STAY);
        let loads = pair.loads();
        let (least, most) = (loads.values().min().unwrap(), loads.values().max().unwrap());
        assert!(most - least <= 2 * LOAD_STEP, "{loads:?}");
    }
}
