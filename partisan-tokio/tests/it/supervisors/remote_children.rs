//! Supervised children on other nodes, over real TCP.

use std::time::Duration;

use crate::support::counter::{Counter, Ends};
use crate::support::{
    DEADLINE, contact, eventually, named, pair, pair_of, reserved_address, settings, soon,
};
use partisan_proto::processes::behaviour::supervisor::{
    Answer, Ask, ChildInfo, Lost, Place, Strategy,
};
use partisan_proto::processes::behaviour::{
    ChildSpec, ServerProcess, Supervisor, SupervisorProcess,
};
use partisan_tokio::behaviour::{ServerHandle, ServerRef, StartOptions, spawn_place};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{ExitReason, Node, ProcessId};
use tokio::sync::mpsc;

/// Starts a supervisor that hosts counters. The initial count is the length of the arguments.
async fn host(node: &Node) -> Ends {
    let (ended, ends) = mpsc::unbounded_channel();
    let counter = ChildSpec::with_args("counter", move |args| {
        let count = args.len() as u64;
        ServerProcess::new(Counter { id: "counter", count, ended: ended.clone() })
    });
    let supervisor = Supervisor::new(Strategy::SimpleOneForOne)
        .child(counter.name(named("counter")).trap_exit());
    let options = StartOptions::default().trap_exit().name(named("host"));
    node.start_server_with(options, SupervisorProcess::new(supervisor)).await.unwrap();
    ends
}

/// A supervisor with one counter on `there`.
async fn owner(here: &Node, there: &Node) -> ServerHandle<Supervisor> {
    let host = ServerRef::<Supervisor>::named(there.id(), named("host"));
    let places = move |_: &[u8]| vec![Place::host(host.clone(), "counter", "abc")];
    let child = ChildSpec::remote("far", places).lost(Lost::Retry(Duration::from_millis(20)));
    let supervisor = Supervisor::new(Strategy::OneForOne).intensity(1, DEADLINE);
    here.start_supervisor(supervisor.child(child)).await.unwrap()
}

async fn child(owner: &ServerHandle<Supervisor>) -> ChildInfo {
    match owner.call(&Ask::WhichChildren).await.unwrap() {
        Answer::Children(mut children) => children.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Waits until the child has been restarted, so that its process differs from `before`.
async fn another(owner: &ServerHandle<Supervisor>, before: ProcessId) -> ProcessId {
    soon(async {
        loop {
            match child(owner).await.process {
                Some(process) if process != before => return process,
                _ => tokio::task::yield_now().await,
            }
        }
    })
    .await
}

#[tokio::test]
async fn a_remote_child_is_restarted_and_exits_with_its_supervisor() {
    let (a, b) = pair().await;
    let mut ends = host(&b).await;
    let owner = owner(&a, &b).await;
    let first = child(&owner).await.process.unwrap();
    assert_eq!((first.node, b.whereis("counter")), (b.id(), Some(first)));

    // The counter starts at 3, the length of its arguments "abc".
    let counter = a.server::<Counter>(first);
    counter.cast(&4).await;
    assert_eq!(counter.call(&()).await, Ok(7));

    b.exit(first, ExitReason::Kill).await.unwrap();
    let second = another(&owner, first).await;
    assert_eq!(
        a.server::<Counter>(second).call(&()).await,
        Ok(3),
        "it begins with its initial count"
    );

    owner.stop(ExitReason::Shutdown, DEADLINE).await.unwrap();
    let end = soon(ends.recv()).await;
    assert_eq!(end, Some(("counter", ExitReason::Shutdown)), "its `terminate` has run");
    assert_eq!(b.whereis("counter"), None);
}

#[tokio::test]
async fn a_child_whose_node_is_down_is_started_once_the_node_is_back() {
    let of_b = settings("b@127.0.0.1").listen([reserved_address().into()]);
    let (a, b) = pair_of(settings("a@127.0.0.1"), of_b.clone()).await;
    host(&b).await;
    let owner = owner(&a, &b).await;
    let first = child(&owner).await.process.unwrap();

    b.shutdown().await;
    soon(async { while child(&owner).await.process.is_some() {} }).await;

    // The restart intensity is 1, but attempts to reach a lost node do not count as restarts.
    let again = Node::start(of_b).await.unwrap();
    again.sync_join(contact(&a), DEADLINE).await.unwrap();
    host(&again).await;
    let second = another(&owner, first).await;
    assert_eq!(again.whereis("counter"), Some(second));
}

#[tokio::test]
async fn children_exit_when_the_node_of_their_supervisor_stops() {
    let (a, b) = pair().await;
    let mut ends = host(&b).await;
    owner(&a, &b).await;
    assert!(b.whereis("counter").is_some());

    a.shutdown().await;
    soon(ends.recv()).await.unwrap();
    eventually(|| b.whereis("counter").is_none()).await;
}

#[tokio::test]
async fn a_child_can_be_a_registered_spawnable_of_another_node() {
    let (a, b) = pair().await;
    let waits =
        |mut process: Process, (): ()| async move { while process.receive().await.is_some() {} };
    b.register_spawnable("waits", waits).unwrap();
    let at = b.id();
    let options = || SpawnOptions::default().name(named("waits"));
    let places = move |_: &[u8]| vec![spawn_place(at, "waits", &(), options()).unwrap()];
    let supervisor = Supervisor::new(Strategy::OneForOne).child(ChildSpec::remote("far", places));

    let owner = a.start_supervisor(supervisor).await.unwrap();
    let first = child(&owner).await.process.unwrap();
    assert_eq!(b.whereis("waits"), Some(first));

    a.exit(first, ExitReason::Kill).await.unwrap();
    let second = another(&owner, first).await;
    assert_eq!(b.whereis("waits"), Some(second));

    owner.stop(ExitReason::Shutdown, DEADLINE).await.unwrap();
    eventually(|| b.whereis("waits").is_none()).await;
}
