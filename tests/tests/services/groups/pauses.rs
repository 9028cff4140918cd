//! A node that is paused while its first reads of the directory wait.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use partisan_proto::endpoint::Network;
use partisan_proto::processes::behaviour::SystemRequest;
use partisan_proto::processes::client::{GlobalName, Group};
use partisan_proto::processes::groups::{GroupServer, NAME_PATIENCE};
use partisan_proto::types::CallError;
use partisan_proto::{Config, Contact};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{GroupError, Node};
use tokio::time::Instant;

use crate::support::{HOUR, MINUTE, Outcome, SECOND, idle, ms, pass, start_unjoined};

/// Starts each kind of first read of groups at once. Returns the errors.
async fn read_everything(node: Node) -> Outcome<Vec<String>> {
    fn read<'a, T>(
        name: &'static str,
        read: impl Future<Output = Result<T, GroupError>> + Send + 'a,
    ) -> BoxFuture<'a, Option<String>> {
        read.map(move |outcome| outcome.err().map(|error| format!("{name}: {error}"))).boxed()
    }

    let group = node.group("room").await?;
    let process = node.spawn(idle).await?;
    let reads = [
        read("roster", node.roster()),
        read("roster_events", node.roster_events()),
        read("groups", node.groups()),
        read("processes", group.processes()),
        read("count", group.count()),
        read("value", group.value::<u8>(process)),
        read("values", group.values::<u8>()),
        read("pick", group.pick()),
        read("changes", group.changes()),
        read("follow", group.follow()),
        read("send", group.send("hello")),
    ];
    Ok(join_all(reads).await.into_iter().flatten().collect())
}

/// Makes each kind of request about names at once. They wait until a silent peer is down.
async fn use_names(node: Node) -> Outcome {
    let process = node.spawn(idle).await?;
    let (found, registered) = tokio::join!(
        biased;
        node.whereis_in_cluster("leader"),
        node.register_in_cluster("clerk", process)
    );
    assert_eq!((found, registered), (Ok(None), Ok(())));
    Ok(())
}

/// Starts two nodes. The second falls silent as soon as they have met, so reads on the first wait.
async fn meet_silent_peer(simulation: &Simulation) -> Outcome<LocalCluster> {
    let config = Config { roster: true, ..Config::default() };
    let cluster = start_unjoined(simulation, 2, config).await?;
    let peer = cluster.node(1).id();
    cluster.node(0).sync_join(cluster.contact(1), MINUTE).await?;
    simulation.network().pause(peer);
    Ok(cluster)
}

/// Pauses a node while its first reads wait. Returns how long they took.
async fn read_with_pause(simulation: &Simulation, pause: Duration) -> Outcome<Duration> {
    let cluster = meet_silent_peer(simulation).await?;
    let node = cluster.node(0);
    let began = Instant::now();
    let reads = tokio::spawn(read_everything(node.clone()));
    let names = tokio::spawn(use_names(node.clone()));
    pass(ms(200)).await;
    assert!(!reads.is_finished() && !names.is_finished());
    simulation.network().pause(node.id());
    pass(pause).await;
    simulation.network().resume(node.id());

    let errors = reads.await??;
    assert!(errors.is_empty(), "after a pause of {pause:?}: {errors:#?}");
    let took = began.elapsed();
    names.await??;
    Ok(took)
}

#[test]
fn a_pause_fails_no_first_read() {
    for pause in [ms(4_900), 12 * SECOND, 5 * MINUTE] {
        Sweep::new(0..1).once().run(async |simulation| {
            let took = read_with_pause(&simulation, pause).await?;
            assert!(took < pause + SECOND, "{took:?}");
            Outcome::Ok(())
        });
    }
}

#[test]
fn the_first_reads_of_a_node_that_runs_wait_only_for_the_catch_up_timeout() {
    Sweep::new(0..2).run(async |simulation| {
        let took = read_with_pause(&simulation, Duration::ZERO).await?;
        assert!(took < NAME_PATIENCE + ms(100), "{took:?}");
        Outcome::Ok(())
    });
}

#[test]
fn waiting_reads_end_with_their_node() {
    Sweep::new(0..2).once().deadline(MINUTE).run(async |simulation| {
        let cluster = meet_silent_peer(&simulation).await?;
        let reads = tokio::spawn(read_everything(cluster.node(0).clone()));
        pass(ms(200)).await;
        match simulation.seed() % 2 {
            0 => cluster.kill(0).await,
            _ => cluster.node(0).shutdown().await,
        }
        let errors = reads.await??;
        assert!(errors.iter().any(|error| error.starts_with("count")), "{errors:#?}");
        Outcome::Ok(())
    });
}

#[test]
fn a_pause_fails_no_first_read_of_an_endpoint() {
    for pause in [12 * SECOND, 2 * HOUR] {
        let mut network = Network::default();
        let peer = network.start(|options| options.config.roster = true).unwrap();
        let node = network.start(|options| options.config.roster = true).unwrap();
        let now = network.now();
        network[node].join(now, Contact::at(Network::address(peer))).unwrap();
        while network[node].node().is_joining() {
            assert!(network.step());
        }

        // From here on the endpoint runs alone, so its peer is silent.
        let endpoint = &mut network[node];
        let roster = endpoint.roster(now);
        let members = endpoint.request(now, Group::new("room").unwrap().processes());
        let values = endpoint.request(now, Group::new("room").unwrap().values::<u8>());
        let holder = endpoint.request(now, GlobalName::new("leader").unwrap().whereis());
        while endpoint.poll_io(now).is_some() {}
        assert!(endpoint.take_outcome(&members).is_none());

        while endpoint.poll_io(now + pause).is_some() {}
        assert_eq!(endpoint.take_outcome(&roster).map(|it| it.map(|all| all.len())), Some(Ok(1)));
        assert_eq!(endpoint.take_outcome(&members), Some(Ok(Vec::new())));
        assert_eq!(endpoint.take_outcome(&values), Some(Ok(Vec::new())));

        // The node knows nothing of the peer's names, so it must not say that this one is free.
        assert!(!matches!(endpoint.take_outcome(&holder), Some(Ok(_))));
    }
}

#[test]
fn a_read_times_out_if_the_node_runs_and_its_server_does_not_answer() {
    Sweep::new(0..1).once().run(async |simulation| {
        let cluster = meet_silent_peer(&simulation).await?;
        let node = cluster.node(0);
        let group = node.group("room").await?;
        node.server(GroupServer::on(node.id())).suspend().await?;

        let began = Instant::now();
        assert_eq!(group.count().await, Err(GroupError::Request(CallError::Timeout.into())));
        assert!((5 * SECOND..ms(5_100)).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert!(node.roster().await.is_err());
        assert!((14 * SECOND..ms(14_200)).contains(&began.elapsed()), "{:?}", began.elapsed());
        Outcome::Ok(())
    });
}

/// Starts an endpoint whose group server does not answer.
fn start_suspended(network: &mut Network) -> usize {
    let node = network.start(|options| options.config.roster = true).unwrap();
    let now = network.now();
    let server = GroupServer::on(network[node].id()).target().clone();
    let operator = network[node].attach(now, Default::default()).unwrap();
    let suspend = SystemRequest::Suspend.write().unwrap();
    network[node].act(now, operator, |cx| cx.call(server.into(), suspend, None)).unwrap();
    node
}

#[test]
fn a_read_of_an_endpoint_times_out_if_its_server_does_not_answer() {
    let mut network = Network::default();
    let node = start_suspended(&mut network);
    let now = network.now();
    let count = network[node].request(now, Group::new("room").unwrap().count());
    network.run_for(ms(4_999));
    assert_eq!(network[node].take_outcome(&count), None);
    network.run_for(ms(1));
    assert_eq!(network[node].take_outcome(&count), Some(Err(CallError::Timeout.into())));
}

#[test]
fn a_loop_with_a_coarse_tick_does_not_stretch_the_timeout() {
    let mut network = Network::default();
    let node = start_suspended(&mut network);
    let began = network.now();
    let endpoint = &mut network[node];
    let count = endpoint.request(began, Group::new("room").unwrap().count());
    let timed_out_at = (0..100).map(|turn| ms(200 * turn)).find(|elapsed| {
        while endpoint.poll_io(began + *elapsed).is_some() {}
        endpoint.take_outcome(&count).is_some()
    });
    assert_eq!(timed_out_at, Some(ms(5_000)));
}
