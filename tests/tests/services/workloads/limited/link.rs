//! The limit of a run, the bulk data that competes for it, and the count of all other bytes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use partisan_tokio::testing::NetworkEvent;
use partisan_tokio::{NodeId, SendOptions};
use tokio::task::JoinSet;

use super::cluster::Cluster;
use crate::support::{id, ms, pass};

pub(super) const BULK_CHANNEL: &str = "bulk";
/// The content of the bulk data. The meter does not count bytes with this value.
const BULK_BYTE: u8 = 0xB7;
const BULK_MESSAGE_BYTES: usize = 32 << 10;
/// An exchange that shares a lane with bulk data gets one page of 32 KiB through for each time that the
/// send queue of 1 MiB and the socket's buffer of 256 KiB drain.
const PAGES_PER_LANE: u32 = 41;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) place: Place,
    /// The bandwidth, in Mbit/s.
    pub(super) megabits: u64,
    pub(super) bulk: Option<Bulk>,
}

/// Which traffic of a node is limited.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place {
    /// All that it sends, together.
    Uplink(usize),
    /// Each of its connections, outbound.
    LinksFrom(usize),
    /// Each of its connections, inbound.
    LinksTo(usize),
}

/// Where the bulk data travels.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bulk {
    OwnChannel,
    SameLane,
}

impl Limit {
    /// Limits the network. The bulk data flows until the result is dropped.
    pub(super) fn apply(self, cluster: &Cluster) -> JoinSet<()> {
        let network = &cluster.network;
        let speed = Some(self.bytes_per_second());
        let all = (0..cluster.nodes.len()).map(id);
        match self.place {
            Place::Uplink(node) => network.limit_uplink(id(node), speed),
            Place::LinksFrom(node) => all.for_each(|to| network.slow(id(node), to, speed)),
            Place::LinksTo(node) => all.for_each(|from| network.slow(from, id(node), speed)),
        }
        self.bulk.into_iter().map(|bulk| send_bulk(cluster.clone(), self.place, bulk)).collect()
    }

    /// How long this many bytes need at their share of the link.
    pub(super) fn time_for(self, bytes: usize) -> Duration {
        let shares = match self.bulk {
            None => 1,
            Some(Bulk::OwnChannel) => 2,
            Some(Bulk::SameLane) => PAGES_PER_LANE,
        };
        shares * Duration::from_secs_f64(bytes as f64 / self.bytes_per_second() as f64)
    }

    pub(super) const fn bytes_per_second(self) -> u64 {
        self.megabits * 125_000
    }
}

/// Counts the bytes from each node to each other, without the bulk data.
pub(super) struct Meter {
    place: Place,
    links: Arc<Mutex<BTreeMap<(NodeId, NodeId), usize>>>,
}

impl Meter {
    pub(super) fn start(cluster: &Cluster, limit: Limit) -> Self {
        let meter = Self { place: limit.place, links: Arc::default() };
        let links = meter.links.clone();
        cluster.network.observe(move |_, event| {
            if let NetworkEvent::Sent { from, to, data, .. } = event {
                *links.lock().unwrap().entry((from, to)).or_default() += count_without_bulk(data);
            }
        });
        meter
    }

    pub(super) fn bytes(&self) -> usize {
        self.links.lock().unwrap().values().sum()
    }

    /// The bytes on the uplink, or on the busiest of the limited links.
    pub(super) fn bottleneck_bytes(&self) -> usize {
        let links = self.links.lock().unwrap();
        let limited = links.iter().filter(|((from, to), _)| match self.place {
            Place::Uplink(node) | Place::LinksFrom(node) => *from == id(node),
            Place::LinksTo(node) => *to == id(node),
        });
        let bytes = limited.map(|(_, bytes)| *bytes);
        match self.place {
            Place::Uplink(_) => bytes.sum(),
            Place::LinksFrom(_) | Place::LinksTo(_) => bytes.max().unwrap_or(0),
        }
    }
}

/// Keeps the limited link between a node and its first peer full.
async fn send_bulk(cluster: Cluster, place: Place, bulk: Bulk) {
    let (Place::Uplink(node) | Place::LinksFrom(node) | Place::LinksTo(node)) = place;
    let node = &cluster.nodes[node];
    let payload = Bytes::from(vec![BULK_BYTE; BULK_MESSAGE_BYTES]);
    let options = match bulk {
        Bulk::OwnChannel => SendOptions::default().channel(node.channel(BULK_CHANNEL).unwrap()),
        Bulk::SameLane => SendOptions::default(),
    };

    loop {
        if let Some(peer) = cluster.nodes.iter().find(|it| node.peers().contains(&it.id())) {
            let [from, to] =
                if matches!(place, Place::LinksTo(_)) { [peer, node] } else { [node, peer] };
            while from.send_bytes(to.id(), payload.clone(), &options).await.is_ok() {}
        }
        pass(ms(10)).await;
    }
}

/// Compares whole blocks first, because the tests are not optimized.
fn count_without_bulk(data: &[u8]) -> usize {
    const BLOCK: [u8; 512] = [BULK_BYTE; 512];
    let count = |block: &[u8]| match block {
        _ if BLOCK.starts_with(block) => 0,
        [BULK_BYTE, ..] | [.., BULK_BYTE] => block.iter().filter(|it| **it != BULK_BYTE).count(),
        _ => block.len(),
    };
    data.chunks(BLOCK.len()).map(count).sum()
}
