//! A cluster of keyed servers under load, for the tests of this folder.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::{LeaseOptions, Leases};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedError, KeyedOptions, NodeId};
use tokio::time::Instant;

use crate::support::{SECOND, cluster, pass};

pub(super) const LEASE: Duration = Duration::from_secs(6);
pub(super) const KEYS: usize = 24;

/// Replies with the ID of its node after 20 ms.
#[derive(Debug)]
pub(super) struct Room;

/// Node 0 is the only voter, and only calls. All others are hosts.
pub(super) struct Service {
    pub(super) cluster: LocalCluster,
    pub(super) leases: Vec<Leases>,
    pub(super) rooms: Vec<Keyed<Room>>,
    /// How many servers have started.
    pub(super) starts: Arc<AtomicUsize>,
}

impl Protocol for Room {
    type Call = ();
    type Reply = NodeId;
    type Cast = ();
}

impl AsyncServer for Room {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) -> NodeId {
        pass(Duration::from_millis(20)).await;
        cx.me().node
    }
}

impl Service {
    pub(super) async fn start(simulation: &Simulation, nodes: usize) -> Self {
        let cluster = cluster(simulation, nodes).await.unwrap();
        let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(LEASE);
        let mut leases = vec![];
        let mut rooms = vec![];
        let starts = Arc::<AtomicUsize>::default();
        for node in cluster.nodes() {
            let own = node.leases(voters.clone()).await.unwrap();
            let starts = Arc::clone(&starts);
            let create = move |_| {
                starts.fetch_add(1, Ordering::Relaxed);
                AsyncServerProcess::of_async(Room)
            };
            rooms.push(match rooms.is_empty() {
                true => Keyed::client(node, kind()).await.unwrap(),
                false => Keyed::start(&own, kind(), create).await.unwrap(),
            });
            leases.push(own);
        }
        pass(LEASE + 4 * SECOND).await;
        Self { cluster, leases, rooms, starts }
    }

    /// Calls this many keys once from node `from`. Returns how many of them each node hosts.
    pub(super) async fn keys_per_host(
        &self,
        from: usize,
        keys: usize,
    ) -> Result<BTreeMap<NodeId, usize>, KeyedError> {
        let call = async |key| self.rooms[from].call_with(&format!("{key}"), &(), 9 * SECOND).await;
        let mut counts = BTreeMap::new();
        for node in join_all((0..keys).map(call)).await {
            *counts.entry(node?).or_default() += 1;
        }
        Ok(counts)
    }

    /// Makes a change while node 0 calls all keys. No call may fail, or take longer than `within`.
    pub(super) async fn under_load<T>(
        &self,
        within: Duration,
        change: impl Future<Output = T>,
    ) -> T {
        self.keys_per_host(0, KEYS).await.unwrap();
        let is_over = &AtomicBool::new(false);
        let longest = &Mutex::new(Duration::ZERO);

        let call = async |key| {
            while !is_over.load(Ordering::Relaxed) {
                let began = Instant::now();
                self.rooms[0].call_with(&format!("{key}"), &(), 30 * SECOND).await.unwrap();
                longest.lock().map(|mut it| *it = began.elapsed().max(*it)).unwrap();
                pass(SECOND / 50).await;
            }
        };
        let change = async {
            pass(SECOND / 10).await;
            let outcome = change.await;
            pass(SECOND / 4).await;
            is_over.store(true, Ordering::Relaxed);
            outcome
        };

        let (_, outcome) = tokio::join!(join_all((0..KEYS).map(call)), change);
        let longest = *longest.lock().unwrap();
        assert!(longest <= within, "a call took {longest:?}");
        outcome
    }
}

pub(super) fn kind() -> KeyedOptions {
    KeyedOptions::new("rooms").unwrap()
}
