//! Leases: distributed locks that at most one process holds at a time.

mod busy_runtime;
mod stored_tokens;

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::processes::leases::{LEASE_SERVER, LeaseServer, MAX_LEASES};
use partisan_tokio::leases::{LeaseError, LeaseLoss, LeaseOptions, Leases};
use partisan_tokio::membership::Notification;
use partisan_tokio::operations::HealthError;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{ExitReason, Node, NodeName, ProcessId, ProcessName, SendOptions};

use crate::support::log::Log;
use crate::support::own_process::in_own_process;
use crate::support::{
    DEADLINE, cluster_name, joined, notified, pass, simulated_driver, soon, tcp_config,
};

/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const LENGTH: Duration = Duration::from_secs(3);

async fn worker(node: &Node) -> ProcessId {
    let wait = |mut process: partisan_tokio::process::Process| async move {
        while process.receive().await.is_some() {}
    };
    node.spawn(wait).await.unwrap()
}

/// Acquires the lease `writer`, and retries while no quorum is available.
async fn acquire(leases: &Leases, process: ProcessId) -> Result<Instant, LeaseError> {
    soon(async {
        loop {
            match leases.acquire("writer", process).await {
                Err(LeaseError::Unavailable) => pass(RETRY_DELAY).await,
                other => return other,
            }
        }
    })
    .await
}

/// Runs in virtual time, because a busy machine could miss the expiry of a short lease.
#[tokio::test(start_paused = true)]
async fn a_lease_has_one_holder_which_is_killed_when_the_quorum_is_lost() {
    let cluster = joined(3, simulated_driver(&SimulatedNetwork::new(1))).await;
    let nodes = cluster.nodes();
    let names: Vec<NodeName> = nodes.iter().map(Node::name).collect();
    let options = LeaseOptions::new(&names).length(Duration::from_secs(1));
    let mut leases = Vec::new();
    for node in nodes {
        leases.push(node.leases(options.clone()).await.unwrap());
    }
    let first = worker(&nodes[0]).await;
    let second = worker(&nodes[1]).await;

    let until = acquire(&leases[0], first).await.unwrap();
    assert!(until > Instant::now() && until <= Instant::now() + Duration::from_secs(1));
    assert_eq!(acquire(&leases[1], second).await, Err(LeaseError::Taken(first)));
    assert_eq!(leases[2].holder("writer").await, Ok(Some(first)));
    assert_eq!(leases[0].acquire("writer", second).await, Err(LeaseError::NotHere(second)));

    // When the holder exits, the lease is released without waiting for its expiry.
    nodes[0].exit(first, ExitReason::Kill).await.unwrap();
    soon(async {
        while acquire(&leases[1], second).await.is_err() {
            pass(RETRY_DELAY).await;
        }
    })
    .await;
    assert_eq!(leases[0].holder("writer").await, Ok(Some(second)));

    let mut end = nodes[1].monitor(second).await.unwrap();
    nodes[0].shutdown().await;
    nodes[2].shutdown().await;
    assert_eq!(soon(end.down()).await.reason, ExitReason::Killed);
}

#[tokio::test]
async fn conflicting_lease_options_are_rejected_with_the_id_of_the_node() {
    let cluster = LocalCluster::builder(1).config(tcp_config()).start().await.unwrap();
    let node = cluster.node(0);
    let options = LeaseOptions::new(&[node.name()]);
    node.leases(options.clone()).await.unwrap();
    node.leases(options.clone()).await.unwrap();

    let longer = options.length(Duration::from_secs(60));
    assert_eq!(node.leases(longer).await.unwrap_err(), LeaseError::OtherOptions(node.id()));
}

/// Nodes in a simulated network, all of which vote.
struct Voters {
    network: SimulatedNetwork,
    cluster: LocalCluster,
    options: LeaseOptions,
    leases: Vec<Leases>,
}

impl Voters {
    async fn start(seed: u64, count: usize) -> Self {
        let network = SimulatedNetwork::new(seed);
        let cluster = joined(count, simulated_driver(&network)).await;
        let names: Vec<NodeName> = cluster.nodes().iter().map(Node::name).collect();
        let options = LeaseOptions::new(&names).length(LENGTH);
        let mut leases = Vec::new();
        for node in cluster.nodes() {
            leases.push(node.leases(options.clone()).await.unwrap());
        }

        // A new voter does not vote for one lease length.
        pass(LENGTH).await;
        Self { network, cluster, options, leases }
    }

    /// Starts a process on the first node that holds the lease `writer`.
    async fn holder(&self) -> ProcessId {
        let holder = worker(self.cluster.node(0)).await;
        self.leases[0].acquire("writer", holder).await.unwrap();
        holder
    }

    fn is_alive(&self, holder: ProcessId) -> bool {
        self.cluster.node(0).processes().contains(&holder)
    }

    /// Saturates the links from the first node to all others with bulk data.
    fn flood(&self) {
        for other in &self.cluster.nodes()[1..] {
            let node = self.cluster.node(0).clone();
            let to = other.id();
            let mut inbox = other.inbox().unwrap();
            tokio::spawn(async move { while inbox.recv().await.is_some() {} });
            self.network.slow(node.id(), to, Some(200_000));
            let bulk = Bytes::from(vec![7; 64 << 10]);
            let options = SendOptions::default();
            tokio::spawn(async move {
                while node.send_bytes(to, bulk.clone(), &options).await.is_ok() {}
            });
        }
    }

    /// Waits until a process on the last node acquires the lease. `holder` must be dead by then.
    async fn take_over_from(&self, holder: ProcessId) {
        let next = worker(self.cluster.nodes().last().unwrap()).await;
        let leases = self.leases.last().unwrap();
        soon(async {
            while leases.acquire("writer", next).await.is_err() {
                pass(RETRY_DELAY).await;
            }
        })
        .await;
        assert!(!self.is_alive(holder), "two processes hold the lease");
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_traffic_neither_blocks_renewals_nor_delays_killing_a_partitioned_holder() {
    let voters = Voters::start(1, 3).await;
    let node = voters.cluster.node(0);
    let holder = voters.holder().await;
    let mut events = node.events();

    voters.flood();
    pass(LENGTH * 3).await;
    assert!(voters.is_alive(holder));

    voters.cluster.nodes()[1..].iter().for_each(|other| voters.network.cut(node.id(), other.id()));
    voters.take_over_from(holder).await;
    let name = ProcessName::new("writer").unwrap();
    let reason = LeaseLoss::NotRenewed;
    let lost = Notification::LeaseLost { name, holder, reason };
    notified(&mut events, |notification| *notification == lost).await;
    assert_eq!(node.counters().named()["leases_lost"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_lost_quorum_counts_all_holders_and_logs_ten() {
    in_own_process(async || {
        let log = Log::install();
        let voters = Voters::start(1, 3).await;
        let node = voters.cluster.node(0);
        for number in 0..100 {
            voters.leases[0].acquire(&format!("lease-{number}"), worker(node).await).await.unwrap();
        }

        voters.cluster.nodes()[1..]
            .iter()
            .for_each(|other| voters.network.cut(node.id(), other.id()));
        pass(2 * LENGTH).await;
        assert_eq!(node.counters().named()["leases_lost"], 100);
        assert_eq!(log.complaints("it lost the lease").len(), 10);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_holder_is_killed_even_if_its_lease_server_is_suspended_or_dead() {
    for reason in [LeaseLoss::NotRenewed, LeaseLoss::ServerEnded] {
        let voters = Voters::start(2, 3).await;
        let node = voters.cluster.node(0);
        let holder = voters.holder().await;
        let mut events = node.events();

        let server = (node.id(), ProcessName::new(LEASE_SERVER).unwrap());
        match reason {
            LeaseLoss::NotRenewed => node.server::<LeaseServer>(server).suspend().await.unwrap(),
            _ => node.exit(server, ExitReason::Kill).await.unwrap(),
        }

        voters.take_over_from(holder).await;
        let lost = Notification::LeaseLost { name: "writer".parse().unwrap(), holder, reason };
        notified(&mut events, |notification| *notification == lost).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn one_concurrent_candidate_wins_and_the_others_learn_the_winner() {
    // The number of voters, and how many of them have crashed.
    for (count, silent) in [(2, 0), (3, 0), (5, 0), (3, 1), (5, 2)] {
        let voters = Voters::start(3, count).await;
        let (live, gone) = voters.cluster.nodes().split_at(count - silent);
        gone.iter().for_each(|node| voters.network.crash(node.id()));

        for round in 0..100 {
            let name = format!("job-{round}");
            // Two candidates on each node.
            let candidates = join_all(live.iter().chain(live).map(worker)).await;
            let leases = voters.leases[..live.len()].iter().cycle();
            let asking = leases.zip(&candidates).map(|(leases, it)| leases.acquire(&name, *it));
            let results = join_all(asking).await;

            let winner = results.iter().position(Result::is_ok).expect("one wins");
            let taken = Err(LeaseError::Taken(candidates[winner]));
            let losers = results.iter().filter(|result| **result == taken).count();
            assert_eq!(losers, candidates.len() - 1, "{count} voters: {results:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_that_waits_for_readiness_kills_no_holder() {
    let mut voters = Voters::start(4, 3).await;
    let holder = voters.holder().await;

    // Restart each voter except node 0, which runs the holder.
    for number in [1, 2] {
        voters.cluster.node(number).shutdown().await;
        voters.cluster.restart(number).await.unwrap();
        let node = voters.cluster.node(number);
        node.leases(voters.options.clone()).await.unwrap();
        node.sync_join(voters.cluster.contact(0), DEADLINE).await.unwrap();

        assert!(matches!(node.ready().await, Err(HealthError::NotVoting { .. })));
        soon(async {
            while node.ready().await.is_err() {
                pass(RETRY_DELAY).await;
            }
        })
        .await;
    }

    pass(LENGTH).await;
    assert!(voters.is_alive(holder));
}

#[tokio::test(start_paused = true)]
async fn lease_validity_follows_virtual_time() {
    let voters = Voters::start(5, 3).await;
    let node = voters.cluster.node(0);
    let holder = worker(voters.cluster.node(0)).await;
    let mut lease = voters.leases[0].hold("writer", holder).await.unwrap();
    assert!(lease.is_valid() && lease.remaining() < LENGTH);

    pass(LENGTH).await;
    assert!(!lease.is_valid());
    assert_eq!(lease.check().await, Ok(()), "it was renewed meanwhile");

    voters.cluster.nodes()[1..].iter().for_each(|other| voters.network.cut(node.id(), other.id()));
    voters.take_over_from(holder).await;
    assert_eq!(lease.check().await, Err(LeaseError::Ended(holder)));
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn many_leases_are_renewed_and_released_in_batches() {
    let voters = Voters::start(6, 3).await;
    let node = voters.cluster.node(0);
    let holder = worker(voters.cluster.node(0)).await;
    let names: Vec<String> = (0..MAX_LEASES).map(|it| format!("user-{it}")).collect();
    for names in names.chunks(1000) {
        let results =
            join_all(names.iter().map(|name| voters.leases[0].acquire(name, holder))).await;
        assert_eq!(results.into_iter().find_map(Result::err), None);
    }

    let calls = node.counters().protocol.calls.asked;
    pass(LENGTH).await;
    assert!(voters.is_alive(holder));
    assert_eq!(node.counters().protocol.calls.asked, calls, "renewals need no call each");

    node.exit(holder, ExitReason::Kill).await.unwrap();
    pass(LENGTH / 4).await;
    for name in [&names[0], names.last().unwrap()] {
        assert_eq!(voters.leases[1].holder(name).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lease_during_the_shutdown_grace_period_and_releases_it_on_exit() {
    let voters = Voters::start(5, 3).await;
    let node = voters.cluster.node(0);
    let last = voters.cluster.node(2);
    let trapping = partisan_tokio::process::SpawnOptions::default().trap_exit();
    let mut holder = node.attach(trapping).await.unwrap();
    let id = holder.id();
    voters.leases[0].acquire("writer", id).await.unwrap();

    let finish = async {
        holder.receive().await.expect("the exit signal of the node");
        assert!(node.ready().await.is_err());
        // Wait longer than a lease, but shorter than the grace period.
        for _ in 0..80 {
            pass(RETRY_DELAY).await;
        }
        assert_eq!(voters.leases[2].holder("writer").await, Ok(Some(id)));
        drop(holder);
    };

    tokio::join!(node.shutdown(), finish);
    assert_eq!(node.counters().named()["leases_lost"], 0);
    voters.leases[2].acquire("writer", worker(last).await).await.unwrap();
}

/// In real time, because a simulated node has no helper thread.
#[tokio::test]
#[ignore = "long tier"]
async fn a_lease_is_renewed_while_other_tasks_fill_the_run_queue() {
    let length = Duration::from_secs(6);
    // The default heartbeats must survive the load too.
    let config = Config { cluster: cluster_name(), ..Config::default() };
    let cluster = LocalCluster::builder(2).config(config).start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();

    let options = LeaseOptions::new(&[cluster.node(1).name()]).length(length);
    cluster.node(1).leases(options.clone()).await.unwrap();
    let leases = cluster.node(0).leases(options).await.unwrap();
    let holder = worker(cluster.node(0)).await;
    // A new voter does not vote for one lease length.
    let mut attempts = tokio::time::interval(RETRY_DELAY);
    soon(async {
        while leases.acquire("writer", holder).await.is_err() {
            attempts.tick().await;
        }
    })
    .await;

    // One pass through the run queue takes over a second.
    let end = Instant::now() + length * 3 / 2;
    let hog = async move || {
        while Instant::now() < end {
            std::thread::park_timeout(Duration::from_micros(200));
            tokio::task::yield_now().await;
        }
    };
    join_all((0..5_000).map(|_| tokio::spawn(async move { hog().await }))).await;
    assert_eq!(leases.holder("writer").await, Ok(Some(holder)));
    assert!(cluster.node(0).processes().contains(&holder));
}
