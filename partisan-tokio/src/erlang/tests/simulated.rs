//! Erlang nodes in a simulated network, in virtual time.

use tokio::time::Instant;

use super::*;
use crate::testing::SimulatedNetwork;

const HOUR: Duration = Duration::from_secs(3600);

async fn start_in(network: &SimulatedNetwork, name: &str, port: u16) -> Node {
    let settings = Settings::new(name).listen(([127, 0, 0, 1], port).into());
    Node::start(settings.network(network.clone())).await.unwrap()
}

async fn add(from: &Node, to: &Node) -> Result<i64, NodeError> {
    from.call(&RemoteRef::name(to.name().clone(), "calc"), &Request::Add(2, 3), DEADLINE).await
}

/// Runs a cluster through a partition, a crash and a restart. Returns its traffic fingerprint.
async fn run(seed: u64) -> u64 {
    let network = SimulatedNetwork::new(seed);
    let a = start_in(&network, "a@one", 0).await;
    let b = start_in(&network, "b@two", 9000).await;
    a.sync_join(b.address(), DEADLINE).await.unwrap();
    tokio::spawn(serve(b.register("calc").await.unwrap()));
    assert_eq!(add(&a, &b).await, Ok(5));

    network.cut(a.name().id(), b.name().id());
    let cut_at = Instant::now();
    assert!(add(&a, &b).await.is_err());
    assert!(cut_at.elapsed() >= Duration::from_secs(1), "a cut is silent");
    network.heal();
    wait_for_full_mesh(&[&a, &b]).await;
    assert_eq!(add(&a, &b).await, Ok(5));

    network.kill(b.name().id());
    a.wait_until(HOUR, |view| view.connected.is_empty()).await.unwrap();
    assert_eq!(b.leave().await, Err(NodeError::Stopped));
    let b = start_in(&network, "b@two", 9000).await;
    tokio::spawn(serve(b.register("calc").await.unwrap()));
    b.sync_join(a.address(), HOUR).await.unwrap();
    wait_for_full_mesh(&[&a, &b]).await;
    assert_eq!(add(&a, &b).await, Ok(5));
    network.fingerprint()
}

#[test]
fn cluster_survives_faults_and_each_seed_is_deterministic() {
    let run = |seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(run(seed))
    };

    let first = [0, 1, 2].map(run);
    assert_eq!(first, [0, 1, 2].map(run));
    assert_ne!(first[0], first[1]);
}

#[tokio::test(start_paused = true)]
async fn a_member_beside_a_native_node_shares_its_machine() {
    let network = SimulatedNetwork::new(1);
    let start_native = async |name| {
        let mut settings = crate::Settings::new(NodeName::new(name).unwrap());
        settings.driver.network = Some(network.clone());
        crate::Node::start(settings).await.unwrap()
    };
    let (alice, bob) = (start_native("alice@one").await, start_native("bob@two").await);
    let member = Node::start_beside(&alice, Settings::new("member@one")).await.unwrap();
    tokio::spawn(serve(member.register("calc").await.unwrap()));
    bob.sync_join(crate::Contact::from(&*alice.spec()), DEADLINE).await.unwrap();
    let other = start_in(&network, "other@three", 0).await;
    other.sync_join(member.address(), DEADLINE).await.unwrap();
    assert_eq!(add(&other, &member).await, Ok(5));

    assert_eq!(network.node(alice.id()).unwrap().id(), alice.id());
    network.kill(alice.id());
    other.wait_until(HOUR, |view| view.connected.is_empty()).await.unwrap();
    assert_eq!(member.leave().await, Err(NodeError::Stopped));
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn a_steady_server_of_large_messages_loses_none_and_a_slower_one_blocks_no_other() {
    const CASTS: u64 = 70;
    // Neither server takes half of its 44 messages within the timeout, but the first takes 16 MiB.
    for (millis, is_steady) in [(280, true), (1_000, false)] {
        let network = SimulatedNetwork::new(1);
        let mut settings = Settings::new("server@one").network(network.clone());
        settings.mailbox_bytes = 44 << 20;
        let server = Node::start(settings).await.unwrap();
        let client = start_in(&network, "client@two", 0).await;
        client.sync_join(server.address(), DEADLINE).await.unwrap();
        wait_for_full_mesh(&[&client, &server]).await;
        tokio::spawn(serve(server.register("calc").await.unwrap()));

        let mut mailbox = server.register("worker").await.unwrap();
        tokio::spawn(async move {
            let mut pace = tokio::time::interval(Duration::from_millis(millis));
            while mailbox.recv().await.is_some() {
                pace.tick().await;
            }
        });

        let began = Instant::now();
        let worker = RemoteRef::name(server.name().clone(), "worker");
        for _ in 0..CASTS {
            client.cast(&worker, &Term::Binary(vec![0; 1 << 20])).await.unwrap();
        }
        assert_eq!(add(&client, &server).await, Ok(5));
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        assert_eq!(server.view().counters.overflowed == 0, is_steady);
    }
}
