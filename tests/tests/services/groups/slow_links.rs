//! The directory on a slow link: its pages arrive once, and cluster names wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallError, GroupError, Node};
use tokio::time::Instant;

use crate::support::{HOUR, MINUTE, Outcome, SECOND, count_bytes, pass, start_unjoined};

/// The size of a page of the test's groups, roughly.
const PAGE_BYTES: usize = 50_000;
const PAGES: usize = 10;

/// An owner of [`PAGES`] pages of groups with the name `leader` at their end, and a node that has yet to join it.
struct Pair {
    cluster: LocalCluster,
    holder: Process,
    rival: Process,
}

impl Pair {
    async fn start(simulation: &Simulation, bytes_per_second: Option<u64>) -> Outcome<Self> {
        let cluster = start_unjoined(simulation, 2, Default::default()).await?;
        let holder = cluster.node(0).attach(SpawnOptions::default()).await?;
        let rival = cluster.node(1).attach(SpawnOptions::default()).await?;
        let pair = Self { cluster, holder, rival };

        for number in 0..PAGES * 1_024 - 10 {
            pair.owner().group(&format!("{number:044}")).await?.join(pair.holder.id()).await?;
        }
        pass(SECOND).await;
        pair.owner().register_in_cluster("leader", pair.holder.id()).await?;
        pass(SECOND).await;
        simulation.network().slow(pair.owner().id(), pair.joiner().id(), bytes_per_second);
        Ok(pair)
    }

    fn owner(&self) -> &Node {
        self.cluster.node(0)
    }

    fn joiner(&self) -> &Node {
        self.cluster.node(1)
    }

    async fn join(&self) -> Outcome<Instant> {
        self.joiner().sync_join(self.owner().spec().as_ref(), MINUTE).await?;
        Ok(Instant::now())
    }

    async fn register(&self, name: &str) -> Result<(), GroupError> {
        self.joiner().register_in_cluster(name, self.rival.id()).await
    }

    async fn assert_taken(&self) {
        let outcome = self.register("leader").await;
        let is_taken = matches!(outcome, Err(GroupError::Taken(it)) if it == self.holder.id());
        assert!(is_taken, "{outcome:?}");
    }

    /// Lets `judge` decide about each page that the owner sends, by its number from zero. Returns their count.
    fn on_pages(
        &self,
        mut judge: impl FnMut(usize, &[u8]) -> Verdict + Send + 'static,
    ) -> Arc<AtomicUsize> {
        let count = Arc::<AtomicUsize>::default();
        let counted = count.clone();
        self.owner().interpose("pages", move |passing: &Passing<'_>| {
            let is_message = matches!(passing.kind, Kind::Message(_) | Kind::Relayed(_));
            match passing.side == Side::Sending && is_message && passing.payload.len() > 10_000 {
                true => judge(counted.fetch_add(1, Relaxed), passing.payload),
                false => Verdict::Pass,
            }
        });
        count
    }
}

fn run(test: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..tier::pick(1, 3))
        .once()
        .deadline(HOUR)
        .run(async |simulation| test(simulation).await);
}

#[test]
#[ignore = "long tier"]
fn names_wait_for_a_directory_that_needs_twenty_seconds() {
    run(async |simulation| {
        let pair = Pair::start(&simulation, Some((PAGES * PAGE_BYTES / 21) as u64)).await?;
        let pages = pair.on_pages(|_, _| Verdict::Pass);
        let joined_at = pair.join().await?;

        let lookup = pair.joiner().whereis_in_cluster("leader");
        let ((), free, holder) = tokio::join!(pair.assert_taken(), pair.register("free"), lookup);
        free?;
        assert_eq!(holder?, Some(pair.holder.id()));
        assert!((20 * SECOND..30 * SECOND).contains(&joined_at.elapsed()));
        assert_eq!(pages.load(Relaxed), PAGES);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_dropped_page_is_repeated_once_with_or_without_a_limit() {
    for (limit, time) in [(None, 2 * SECOND), (Some(125_000), 6 * SECOND)] {
        run(async |simulation| {
            let pair = Pair::start(&simulation, limit).await?;
            let dropped = [0, 4, 5];
            let pages = pair.on_pages(move |number, _| match dropped.contains(&number) {
                true => Verdict::Drop,
                false => Verdict::Pass,
            });
            let joined_at = pair.join().await?;

            pair.assert_taken().await;
            assert!(joined_at.elapsed() < time, "{:?}", joined_at.elapsed());
            assert_eq!(pages.load(Relaxed), PAGES + dropped.len());
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_peer_that_repeats_its_first_page_fails_a_registration_as_a_silent_one_does() {
    run(async |simulation| {
        let pair = Pair::start(&simulation, Some(250_000)).await?;
        let mut first = None;
        pair.on_pages(move |_, page| {
            Verdict::Rewrite(first.get_or_insert_with(|| Bytes::copy_from_slice(page)).clone())
        });
        let joined_at = pair.join().await?;

        let registered = pair.register("free").await;
        assert_eq!(registered, Err(GroupError::Request(CallError::Timeout.into())));
        assert!(joined_at.elapsed() < MINUTE + 2 * SECOND, "{:?}", joined_at.elapsed());
        Ok(())
    });
}

#[test]
fn a_new_node_whose_peer_never_sends_its_names_fails_to_register_one() {
    run(async |simulation| {
        let cluster = start_unjoined(&simulation, 2, Default::default()).await?;
        let (silent, joiner) = (cluster.node(0), cluster.node(1));
        silent.group("lobby").await?;
        silent.interpose("silence", |_: &Passing<'_>| Verdict::Drop);
        let process = joiner.attach(SpawnOptions::default()).await?;
        joiner.sync_join(silent.spec().as_ref(), MINUTE).await?;

        let joined_at = Instant::now();
        let registered = joiner.register_in_cluster("leader", process.id()).await;
        assert_eq!(registered, Err(GroupError::Request(CallError::Timeout.into())));
        assert!((MINUTE..MINUTE + SECOND).contains(&joined_at.elapsed()));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn peers_behind_one_uplink_fetch_each_value_once_after_a_partition() {
    const PEERS: usize = 6;
    const MEMBERS: usize = 1_500;
    const VALUE_BYTES: usize = 200;

    run(async |simulation| {
        let cluster = crate::support::cluster(&simulation, 1 + PEERS).await?;
        let (owner, peers) = (cluster.node(0), &cluster.nodes()[1..]);
        let mut replicas = Vec::new();
        for peer in peers {
            replicas.push(peer.group("lobby").await?);
        }
        let group = owner.group("lobby").await?;
        let mut members = Vec::new();
        for _ in 0..MEMBERS {
            let member = owner.attach(SpawnOptions::default()).await?;
            group.join_with(member.id(), &"v".repeat(VALUE_BYTES)).await?;
            members.push(member);
        }
        pass(3 * MINUTE).await;

        let network = simulation.network();
        network.limit_uplink(owner.id(), Some(125_000));
        peers.iter().for_each(|peer| network.cut(owner.id(), peer.id()));
        pass(30 * SECOND).await;
        let bytes = count_bytes(network);
        network.heal();
        pass(MINUTE).await;

        for replica in replicas {
            assert_eq!(replica.values::<String>().await?.len(), MEMBERS);
        }
        assert!(bytes.load(Relaxed) < 2 * PEERS * MEMBERS * VALUE_BYTES, "{bytes:?}");
        Ok(())
    });
}
