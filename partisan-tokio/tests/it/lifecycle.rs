//! Starting and stopping nodes, joining, and restarting after a crash.

use std::fs;

use crate::support::{
    DEADLINE, address, config, contact, name, notified, pair, reserved_address, settings, soon,
    start, start_simulated,
};
use partisan_tokio::membership::{CommandError, Notification};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, NodeError, NodeEvent, ProcessName, StartError};

#[tokio::test]
async fn each_port_that_the_system_chose_is_advertised() {
    let node = start("a@127.0.0.1").await;
    let spec = node.spec();
    assert_eq!(spec.addresses().len(), 1);
    assert_ne!(spec.addresses()[0].port, 0);

    let two = [address("127.0.0.1:0"), address("127.0.0.1:0")];
    let other = Node::start(settings("b@127.0.0.1").listen(two)).await.unwrap();
    assert_eq!(other.spec().addresses().len(), 2);
    assert_eq!(node.sync_join(contact(&other), DEADLINE).await.unwrap(), other.id());
}

#[tokio::test]
async fn a_port_in_use_is_an_error_that_names_it() {
    let node = start("a@127.0.0.1").await;
    let taken = node.spec().addresses()[0].clone();
    let second = Node::start(settings("b@127.0.0.1").listen([taken.clone()])).await;
    match second.unwrap_err() {
        StartError::AddressInUse { address } => assert_eq!(address, taken),
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn an_address_that_is_not_ours_or_does_not_resolve_is_an_error() {
    let error = Node::start(settings("a@h").listen([address("no-such-host.invalid:0")])).await;
    assert!(matches!(error, Err(StartError::Unresolved { .. })));
    let error = Node::start(settings("a@h").listen([address("192.0.2.1:0")]).insecure()).await;
    assert!(matches!(error, Err(StartError::Bind { .. })));
}

#[tokio::test]
async fn a_node_on_a_wildcard_address_advertises_its_host_or_the_configured_address() {
    let everywhere = || [address("0.0.0.0:0")];
    let by_name =
        Node::start(settings("a@127.0.0.1").listen(everywhere()).insecure()).await.unwrap();
    assert!(by_name.spec().addresses()[0].to_string().starts_with("127.0.0.1:"));
    let told = settings("a@h").listen(everywhere()).insecure().advertise([address("10.1.2.3:77")]);
    let told = Node::start(told).await.unwrap();
    assert_eq!(told.spec().addresses(), [address("10.1.2.3:77")]);
}

#[tokio::test(start_paused = true)]
async fn sync_join_times_out_if_the_join_cannot_succeed() {
    let a = start_simulated("a@127.0.0.1").await;
    let unresolved = partisan_tokio::Contact::at(address("no-such-host.invalid:1"));
    let short = std::time::Duration::from_millis(300);
    match a.sync_join(unresolved, short).await.unwrap_err() {
        NodeError::Command(CommandError::JoinTimeout { .. }) => {}
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn a_join_in_progress_shows_why_its_last_attempt_failed() {
    let closed = reserved_address();
    let a = start("a@127.0.0.1").await;
    let mut events = a.events();
    let nobody = partisan_tokio::Contact::at(closed.into());

    a.join(nobody.clone()).await.unwrap();
    notified(&mut events, |event| matches!(event, Notification::DialFailed { .. })).await;

    let joins = a.joins().await.unwrap();
    assert_eq!((joins.len(), &joins[0].contact), (1, &nobody));
    assert!(joins[0].attempts > 1 && joins[0].last_failure.is_some(), "{joins:?}");

    a.leave().await.unwrap();
    assert_eq!(a.joins().await.unwrap(), []);
}

#[tokio::test]
async fn an_empty_local_cluster_joins_at_once() {
    let cluster = LocalCluster::start(0).await.unwrap();
    cluster.join_all(std::time::Duration::MAX).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_killed_node_is_noticed_and_returns_on_another_port_as_one_member() {
    let builder = LocalCluster::builder(3).config(config());
    let mut cluster = builder.start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    let mut events = cluster.node(0).events();
    let gone = cluster.node(2).id();
    let before = cluster.address(2);

    soon(cluster.kill(2)).await;
    notified(
        &mut events,
        |event| matches!(event, Notification::NodeDown { instance, .. } if instance.node == gone),
    )
    .await;
    assert!(cluster.node(0).view().is_member(gone), "still a member");

    cluster.restart(2).await.unwrap();
    let after = cluster.address(2);
    assert_ne!(before, after);
    cluster.node(2).join(cluster.contact(0)).await.unwrap();

    for node in &cluster.nodes()[..2] {
        let replaced = |view: &partisan_tokio::membership::View| {
            let found: Vec<_> = view.members.iter().filter(|m| m.spec.id() == gone).collect();
            view.is_fully_connected(gone)
                && found.len() == 1
                && *found[0].spec.addresses() == [after.clone()]
        };
        node.wait_until(DEADLINE, replaced).await.unwrap();
    }
    cluster.await_members(&[0, 1, 2], DEADLINE).await.unwrap();
}

#[tokio::test]
async fn a_slow_subscriber_learns_how_many_events_it_missed() {
    let mut settings = settings("a@127.0.0.1");
    settings.driver.event_queue = 1;
    let (a, b) = crate::support::pair_of(settings, crate::support::settings("b@127.0.0.1")).await;
    let mut events = a.events();
    let id = b.id();

    a.disconnect(id).await.unwrap();
    a.wait_until(DEADLINE, |view| view.is_fully_connected(id)).await.unwrap();
    assert!(matches!(soon(events.next()).await, Some(NodeEvent::Missed(1..))));

    soon(a.shutdown()).await;
    soon(async { while events.next().await.is_some() {} }).await;
}

#[tokio::test]
async fn a_corrupt_state_file_is_renamed_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let file = format!("membership-{}.state", name("a@127.0.0.1").id());
    fs::write(directory.path().join(&file), b"garbage").unwrap();

    let node = Node::start(settings("a@127.0.0.1").state_dir(directory.path())).await.unwrap();

    let kept = directory.path().join(file + ".bad-1");
    assert_eq!(node.recovered().unwrap().kept_as, kept);
    assert_eq!(fs::read(kept).unwrap(), b"garbage");
    assert!(matches!(soon(node.events().next()).await, Some(NodeEvent::Recovered(_))));
    assert_eq!(node.members().len(), 1);
}

#[tokio::test]
async fn a_state_directory_that_cannot_be_used_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = Node::start(settings("a@127.0.0.1").state_dir(file.path())).await;
    assert!(matches!(error, Err(StartError::State { .. })));
}

#[tokio::test]
async fn a_crashed_node_reports_no_connections() {
    let (a, b) = pair().await;
    assert!(a.is_connected(b.id()) && !a.connections().is_empty());
    // The event loop ends without any action of the core, as it does when it panics.
    a.abort().await;
    assert!(!a.is_connected(b.id()) && a.is_connected(a.id()));
    assert_eq!((a.connections().len(), a.peers(), a.neighbors().len()), (0, vec![], 0));
    assert_eq!(a.members().len(), 2, "b remains a member");
}

#[tokio::test]
async fn reserved_names_are_refused_for_mailboxes_and_processes() {
    let node = start("a@127.0.0.1").await;
    let reserved = NodeError::ReservedName("partisan.shop".into());
    let name = ProcessName::new("partisan.shop").unwrap();

    assert_eq!(node.register("partisan.shop").unwrap_err(), reserved);
    let options = SpawnOptions::default().name(name.clone());
    assert_eq!(node.attach(options).await.unwrap_err(), reserved);
    let process = node.attach(SpawnOptions::default()).await.unwrap();
    assert_eq!(process.register(name.clone()).await.unwrap_err(), reserved);
    assert_eq!(node.register_process(name, process.id()).await.unwrap_err(), reserved);

    // A name that only resembles the prefix `partisan.` is allowed.
    drop(node.register("partisans").unwrap());
}

/// A process that is being spawned while its node stops gets an exit signal, as the others do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_starts_while_its_node_stops_gets_an_exit_signal() {
    for round in 0..20 {
        let mut settings = settings(&format!("a{round}@127.0.0.1"));
        // A process that misses its signal delays the shutdown beyond the deadline.
        settings.driver.process_grace = 2 * DEADLINE;
        let node = Node::start(settings).await.unwrap();
        let spawner = tokio::spawn({
            let node = node.clone();
            async move {
                let mut number = 0;
                loop {
                    number += 1;
                    let name = ProcessName::new(&format!("p{number}")).unwrap();
                    let options = SpawnOptions::default().name(name).trap_exit();
                    let task = |mut process: partisan_tokio::process::Process| async move {
                        // The process exits on its first input, which is the exit signal.
                        process.receive().await;
                        partisan_tokio::ExitReason::Normal
                    };
                    if node.spawn_with(options, task).await.is_err() {
                        return;
                    }
                }
            }
        });

        tokio::time::timeout(DEADLINE, node.shutdown()).await.expect("all processes end at once");
        spawner.await.unwrap();
    }
}

/// A thread with its own runtime stands for a program whose `main` returns.
#[tokio::test]
async fn sends_arrive_although_the_runtime_is_dropped_without_a_shutdown() {
    for secret in [None, Some(partisan_tokio::settings::Secret("the secret of this test".into()))] {
        let [home, job] = ["home@127.0.0.1", "job@127.0.0.1"].map(|name| {
            let mut settings = settings(name);
            settings.config.secret.clone_from(&secret);
            settings
        });
        let home = Node::start(home).await.unwrap();
        let mut inbox = home.inbox().unwrap();
        let contact = home.spec();
        let main = async move {
            let node = Node::start(job).await.unwrap();
            node.sync_join(contact.as_ref(), DEADLINE).await.unwrap();
            for number in 0..100_u32 {
                node.send(contact.id(), &number, &partisan_tokio::SendOptions::default())
                    .await
                    .unwrap();
            }
        };
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::spawn_blocking(move || runtime().block_on(main)).await.unwrap();
        for _ in 0..100 {
            soon(inbox.recv()).await.unwrap();
        }
    }
}
