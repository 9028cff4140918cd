//! Process groups and cluster names, over loopback.

use std::time::Duration;

use partisan_proto::processes::behaviour::supervisor::{ChildSpec, Strategy};
use partisan_proto::processes::behaviour::{ServerProcess, Supervisor, SupervisorProcess};
use partisan_proto::processes::groups::{GROUP_SERVER, GroupServer, NAME_LOST, Value, ValueError};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{
    ExitReason, Group, GroupError, MemberChange, Node, ProcessId, ProcessName, SendOptions,
};
use tokio::sync::mpsc;

use crate::support::{DEADLINE, eventually, joined, pair, pass, simulated, simulated_pair, soon};

/// Spawns a process that reports the texts that it receives.
async fn listener(node: &Node) -> (ProcessId, mpsc::UnboundedReceiver<String>) {
    let (sender, texts) = mpsc::unbounded_channel();
    let process = node.spawn(|mut process| async move {
        while let Some(Input::Message(message)) = process.receive().await {
            sender.send(message.decode().unwrap()).unwrap();
        }
    });
    (process.await.unwrap(), texts)
}

#[tokio::test]
async fn all_nodes_know_the_processes_of_a_group() {
    let (a, b) = pair().await;
    let here = a.group("workers").await.unwrap();
    let there = b.group("workers").await.unwrap();
    let mut followed = here.follow().await.unwrap();
    let (one, mut one_heard) = listener(&a).await;
    let (two, mut two_heard) = listener(&b).await;
    here.join(one).await.unwrap();
    there.join(two).await.unwrap();
    assert_eq!(here.join(two).await, Err(GroupError::NotHere(two)));

    soon(followed.wait_for(|processes| processes.len() == 2)).await.unwrap();
    assert_eq!(here.processes().await.unwrap(), [one, two], "its own process comes first");
    assert_eq!(here.pick().await.unwrap(), Some(one));
    assert_eq!(here.send("hello").await.unwrap(), 2);
    assert_eq!(soon(one_heard.recv()).await.unwrap(), "hello");
    assert_eq!(soon(two_heard.recv()).await.unwrap(), "hello");
    assert_eq!(a.groups().await.unwrap(), [here.name().clone()]);

    here.leave(one).await.unwrap();
    assert_eq!(here.pick().await.unwrap(), Some(two));
    b.shutdown().await;
    soon(followed.wait_for(Vec::is_empty)).await.unwrap();
    a.shutdown().await;
}

#[tokio::test]
async fn every_valid_topic_name_also_names_a_distinct_group() {
    let (a, b) = pair().await;
    let spaces = " ".repeat(255);
    let escaped = "partisan~tea%20room";
    let texts =
        ["partisan.topics", "partisan~partisan.topics", "", "*", "tea room", escaped, &spaces];

    let mut members = Vec::new();
    for text in texts {
        soon(a.topic::<()>(text).await.unwrap().subscribe()).await.unwrap();
        soon(b.topic::<()>(text).await.unwrap().subscribe()).await.unwrap();
        let (member, heard) = listener(&a).await;
        a.group(text).await.unwrap().join_with(member, text).await.unwrap();
        members.push((text, member, heard));
    }

    for (text, member, mut heard) in members {
        let group = b.group(text).await.unwrap();
        let mut changes = group.changes().await.unwrap();
        while soon(changes.recv()).await == Some(MemberChange::Joined(member, None)) {}
        assert_eq!(group.values().await, Ok(vec![(member, text.to_owned())]));
        assert_eq!(group.processes().await.unwrap(), [member]);
        assert_eq!(group.send(text).await, Ok(1));
        assert_eq!(group.offer(text, &SendOptions::default()).await.unwrap().sent, 1);
        assert_eq!(
            [soon(heard.recv()).await.unwrap(), soon(heard.recv()).await.unwrap()],
            [text; 2]
        );
        assert!(b.groups().await.unwrap().contains(group.name()));
        assert_eq!(group.name().unescape().as_deref(), (text != spaces).then_some(text));
    }

    assert_eq!((b.group_counts().groups, b.topic_counts().nodes), (texts.len(), 1));
    assert!(matches!(a.group(&" ".repeat(256)).await, Err(GroupError::Name(_))));
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn followers_on_other_nodes_get_the_values_of_members() {
    let (a, b) = pair().await;
    let here = a.group("room").await.unwrap();
    let there = b.group("room").await.unwrap();
    let mut changes = there.changes().await.unwrap();
    let alice = listener(&a).await.0;
    let value = |text: &str| Value::new(text).unwrap();

    here.join_with(alice, "here").await.unwrap();
    assert_eq!(here.value(alice).await, Ok(Some("here".to_owned())));
    assert_eq!(soon(changes.recv()).await, Some(MemberChange::Joined(alice, None)));
    assert_eq!(soon(changes.recv()).await, Some(MemberChange::Changed(alice, value("here"))));

    let too_long = here.join_with(alice, &"x".repeat(5_000)).await;
    // The encoding adds a length prefix of 2 bytes.
    assert_eq!(too_long, Err(GroupError::Value(ValueError::TooLong(5_002))));

    here.join_with(alice, "away").await.unwrap();
    assert_eq!(soon(changes.recv()).await, Some(MemberChange::Changed(alice, value("away"))));
    assert_eq!(there.values().await, Ok(vec![(alice, "away".to_owned())]));
    assert_eq!((there.count().await, b.group_counts().followers), (Ok(1), 1));

    a.exit(alice, ExitReason::Kill).await.unwrap();
    assert_eq!(soon(changes.recv()).await, Some(MemberChange::Left(alice)));
    assert_eq!(there.value::<String>(alice).await, Ok(None));
    tokio::join!(a.shutdown(), b.shutdown());
}

/// Adds a member to `group` whose mailbox has a capacity of `messages`.
async fn member(node: &Node, group: &Group, messages: usize) -> Process {
    let process = node.attach(SpawnOptions::default().mailbox(messages, 1 << 20)).await.unwrap();
    group.join(process.id()).await.unwrap();
    process
}

#[tokio::test]
async fn offer_skips_a_member_whose_mailbox_is_full() {
    let (a, b) = pair().await;
    let here = a.group("all").await.unwrap();
    let there = b.group("all").await.unwrap();
    let stuck = member(&b, &there, 1).await;
    let mut reader = member(&b, &there, 10).await;
    eventually(|| a.group_counts().members == 2).await;

    // `stuck` never reads, so the first offer fills its mailbox.
    for (sent, passed_over) in [(2, vec![]), (1, vec![stuck.id()])] {
        let outcome = here.offer(&sent, &SendOptions::default()).await.unwrap();
        assert_eq!((outcome.sent, outcome.passed_over), (sent, passed_over));
        assert!(outcome.unconfirmed.is_empty());
        let Some(Input::Message(message)) = reader.try_receive() else { panic!() };
        assert_eq!((message.from, message.decode()), (a.id(), Ok(sent)));
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test(start_paused = true)]
async fn a_group_send_goes_once_to_each_node_and_stops_waiting_at_its_deadline() {
    let network = Some(SimulatedNetwork::new(1));
    let driver = DriverConfig { network, mailbox_messages: 16, ..DriverConfig::default() };
    let cluster = joined(2, driver).await;
    let (a, b) = (cluster.node(0), cluster.node(1));
    let here = a.group("all").await.unwrap();
    let there = b.group("all").await.unwrap();
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(member(b, &there, 4).await);
    }
    pass(Duration::from_secs(1)).await;

    // No member reads, so backpressure eventually makes a send miss its deadline.
    let options = SendOptions::default().deadline(Duration::from_secs(1));
    let mut sent = 0_u32;
    while here.send_with(&sent, &options).await.unwrap().sent == 3 {
        sent += 1;
        pass(Duration::from_millis(50)).await;
    }
    assert_eq!(here.send_with(&0, &options).await.unwrap().unconfirmed, [b.id()].into());
    assert!(sent > 16, "the forwarder's mailbox has held {sent} for all members");

    for number in 0..sent {
        for member in &mut members {
            let Some(Input::Message(message)) = soon(member.receive()).await else { panic!() };
            assert_eq!((message.from, message.decode()), (a.id(), Ok(number)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn groups_work_with_a_server_that_the_application_has_started() {
    let cluster = simulated(1, 1, Config::default()).await;
    let node = cluster.node(0);
    let name: ProcessName = GROUP_SERVER.parse().unwrap();
    node.start_server_with(name, ServerProcess::new(GroupServer::default())).await.unwrap();
    let group = node.group("all").await.unwrap();
    let (one, mut heard) = listener(node).await;

    group.join(one).await.unwrap();
    assert_eq!((group.processes().await, group.pick().await), (Ok(vec![one]), Ok(Some(one))));
    assert_eq!((group.send("hello").await, node.groups().await.unwrap().len()), (Ok(1), 1));
    assert_eq!(soon(heard.recv()).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn only_one_process_keeps_a_cluster_name_after_a_conflict() {
    let (a, b) = simulated_pair().await;
    let (sender, mut ends) = mpsc::unbounded_channel();
    let mut processes = Vec::new();
    for node in [&a, &b] {
        let sender = sender.clone();
        let process = node.spawn(|mut process| async move {
            process.trap_exit(true).await;
            if let Some(Input::Signal(Signal::Exit { reason, .. })) = process.receive().await {
                sender.send((process.id(), reason)).unwrap();
            }
        });
        processes.push(process.await.unwrap());
    }

    // Neither node knows the other's registration yet.
    let (one, two) = tokio::join!(
        a.register_in_cluster("leader", processes[0]),
        b.register_in_cluster("leader", processes[1])
    );
    assert_eq!((one, two), (Ok(()), Ok(())));

    let (loser, reason) = soon(ends.recv()).await.unwrap();
    processes.sort();
    assert_eq!(loser, processes[1], "the greater identifier loses the name");
    assert_eq!(reason, ExitReason::shutdown_with(NAME_LOST.as_bytes()).unwrap());
    for node in [&a, &b] {
        assert_eq!(node.whereis_in_cluster("leader").await.unwrap(), Some(processes[0]));
    }

    let other = a.spawn(|mut process| async move { while process.receive().await.is_some() {} });
    let late = a.register_in_cluster("leader", other.await.unwrap()).await;
    assert_eq!(late, Err(GroupError::Taken(processes[0])));
    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_does_not_take_the_name_of_a_running_process() {
    // Try all combinations: the joining node uses groups before it joins, it waits for the join to
    // complete, and its contact uses groups.
    for case in 0..8 {
        let [is_early, waits, contact_has_server] = [1, 2, 4].map(|bit| case & bit != 0);
        let cluster = simulated(case, 3, Config::default()).await;
        let [contact, home, joiner] = [0, 1, 2].map(|number| cluster.node(number));
        home.sync_join(cluster.contact(0), DEADLINE).await.unwrap();
        let old = listener(home).await.0;
        let new = listener(joiner).await.0;
        home.register_in_cluster("scheduler", old).await.unwrap();
        for (node, uses_groups) in [(contact, contact_has_server), (joiner, is_early)] {
            if uses_groups {
                node.groups().await.unwrap();
            }
        }
        pass(Duration::from_secs(5)).await;

        if waits {
            joiner.sync_join(cluster.contact(0), DEADLINE).await.unwrap();
            assert_eq!(joiner.whereis_in_cluster("scheduler").await, Ok(Some(old)), "{case}");
        } else {
            joiner.join(cluster.contact(0)).await.unwrap();
        }

        let result = joiner.register_in_cluster("scheduler", new).await;
        assert_eq!(result, Err(GroupError::Taken(old)), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_loses_its_cluster_name_exits_with_its_children() {
    // The nodes have not joined each other yet, so both can register the name.
    let cluster = simulated(1, 2, Config::default()).await;
    let mut supervisors = Vec::new();
    for node in cluster.nodes() {
        let child = || SupervisorProcess::new(Supervisor::new(Strategy::OneForOne));
        let tree = Supervisor::new(Strategy::OneForOne).child(ChildSpec::new("child", child));
        let supervisor = node.start_supervisor(tree).await.unwrap().process().unwrap();
        node.register_in_cluster("tree", supervisor).await.unwrap();
        supervisors.push((supervisor, node));
    }

    // The greater identifier loses the name.
    supervisors.sort_by_key(|(supervisor, _)| *supervisor);
    let [(winner, there), (loser, here)] = supervisors[..] else { unreachable!() };
    let before = here.processes().len();
    let mut end = here.monitor(loser).await.unwrap();

    cluster.join_all(DEADLINE).await.unwrap();

    let lost = ExitReason::shutdown_with(NAME_LOST.as_bytes()).unwrap();
    assert_eq!(soon(end.down()).await.reason, lost);
    // The supervisor and its child are gone.
    assert_eq!(here.processes().len(), before - 2);
    assert!(there.processes().contains(&winner));
}

#[tokio::test(start_paused = true)]
async fn groups_do_not_count_against_the_limit_of_monitors() {
    let mut config = Config::default();
    config.processes.max_monitors = 4;
    let cluster = simulated(1, 1, config).await;
    let node = cluster.node(0);
    let mut joined = Vec::new();
    let group = node.group("workers").await.unwrap();
    for _ in 0..10 {
        let process = listener(node).await.0;
        group.join(process).await.unwrap();
        joined.push(process);
    }

    let mut end = node.monitor(joined[9]).await.unwrap();
    pass(Duration::from_secs(1)).await;
    assert_eq!(group.processes().await.unwrap(), joined);

    node.exit(joined[9], ExitReason::Kill).await.unwrap();
    assert_eq!(soon(end.down()).await.reason, ExitReason::Killed);
    pass(Duration::from_secs(1)).await;
    assert_eq!(group.processes().await.unwrap(), joined[..9]);
}

/// Replies with the identifier of its process.
#[derive(Debug)]
struct Worker;

impl Protocol for Worker {
    type Call = ();
    type Reply = ProcessId;
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) -> ProcessId {
        cx.me()
    }
}

#[tokio::test]
async fn a_call_to_any_member_waits_for_one_and_fails_over() {
    let (a, b) = pair().await;
    let add_worker = async |node: &Node| {
        let server = node.start_async_server(Worker).await.unwrap();
        node.group("workers").await.unwrap().join(server.process().unwrap()).await.unwrap();
        server
    };
    let pool = a.group("workers").await.unwrap().any::<Worker>().with_timeout(DEADLINE);
    let (reply, remote) = tokio::join!(pool.call(&()), add_worker(&b));
    assert_eq!(reply.ok(), remote.process());

    let local = add_worker(&a).await;
    assert_eq!(pool.call(&()).await.ok(), local.process());
    let spread = pool.spread().on(a.channel("bulk").unwrap());
    assert_ne!(spread.call(&()).await.unwrap(), spread.call(&()).await.unwrap());
    let balanced = pool.balanced();
    let (first, second) = tokio::join!(balanced.call(&()), balanced.call(&()));
    assert_ne!(first.unwrap(), second.unwrap(), "the second call sees that the first is open");

    remote.stop(ExitReason::Normal, DEADLINE).await.unwrap();
    for pool in [&spread, &spread, &balanced, &balanced] {
        assert_eq!(pool.call(&()).await.ok(), local.process());
    }
}
