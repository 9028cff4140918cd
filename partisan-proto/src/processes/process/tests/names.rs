//! Processes and their registered names.

use super::*;

#[test]
fn a_name_belongs_to_one_process_until_it_exits() {
    let mut net = cluster(1);
    let register = |serial| Command::Register { name: name("shop"), process: Serial(serial) };
    net.command(0, register(1));
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));

    net.command(0, register(2));
    let taken = name("shop");
    let holder = Serial(1);
    assert_eq!(last_reply(&mut net), Err(CommandError::NameTaken { name: taken, holder }));
    assert_eq!(net.node(0).whereis(&name("shop")), Some(pid(0, 1)));

    end(&mut net, 0, 1, ExitReason::Normal);
    assert_eq!(net.node(0).whereis(&name("shop")), None);
    net.command(0, register(1));
    assert_eq!(last_reply(&mut net), Err(CommandError::NoSuchProcess(Serial(1))));

    net.command(0, register(2));
    net.command(0, Command::Unregister(name("shop")));
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));
    net.command(0, Command::Unregister(name("shop")));
    assert_eq!(last_reply(&mut net), Err(CommandError::NameUnknown(name("shop"))));
}

#[test]
fn reserved_names_cannot_be_registered() {
    let mut net = cluster(1);
    let local = name("partisan.shop");
    net.command(0, Command::Register { name: local.clone(), process: Serial(1) });
    assert_eq!(last_reply(&mut net), Err(CommandError::ReservedName(local.clone())));

    spawn(&mut net, 0, 3, SpawnOptions { name: Some(local.clone()), ..SpawnOptions::default() });
    assert_eq!(last_reply(&mut net), Err(CommandError::ReservedName(local)));
    assert_eq!(net.node(0).process(Serial(3)), None);

    net.command(0, Command::Register { name: name("partisans"), process: Serial(1) });
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));
}

#[test]
fn the_number_of_a_running_process_cannot_be_reused() {
    let mut net = cluster(1);
    spawn(&mut net, 0, 1, SpawnOptions::default());
    assert_eq!(last_reply(&mut net), Err(CommandError::ProcessExists(Serial(1))));
}

#[test]
fn processes_and_names_are_limited() {
    let mut config = Config::default();
    (config.processes.max_processes, config.processes.max_names) = (3, 1);
    let mut net = cluster_with(1, &config);

    // The node already runs the processes 1 and 2.
    let options = SpawnOptions { name: Some(name("a")), ..SpawnOptions::default() };
    spawn(&mut net, 0, 3, options);
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));

    spawn(&mut net, 0, 4, SpawnOptions::default());
    assert_eq!(last_reply(&mut net), Err(CommandError::TooManyProcesses { limit: 3 }));
    net.command(0, Command::Register { name: name("b"), process: Serial(1) });
    assert_eq!(last_reply(&mut net), Err(CommandError::TooManyNames { limit: 1 }));

    // A process that cannot have its name is not started.
    end(&mut net, 0, 1, ExitReason::Normal);
    spawn(&mut net, 0, 5, SpawnOptions { name: Some(name("a")), ..SpawnOptions::default() });
    assert!(matches!(last_reply(&mut net), Err(CommandError::NameTaken { .. })));
    assert_eq!(net.node(0).process(Serial(5)), None);
}

#[test]
fn process_info_lists_names_links_monitors_and_timers() {
    let mut net = cluster(2);
    net.command(0, Command::Register { name: name("shop"), process: Serial(1) });
    let other = pid(1, 2);
    monitor(&mut net, 0, 4, other);
    act(&mut net, 0, 1, ProcessAct::Link(other));
    act(&mut net, 0, 1, ProcessAct::TrapExit(true));
    let local = pid(0, 1);
    act(
        &mut net,
        0,
        2,
        ProcessAct::Monitor {
            number: 1,
            target: local.into(),
            lane: Lane::default(),
            tag: 0,
            alias: None,
        },
    );

    let info = net.node(0).process(Serial(1)).unwrap();
    assert_eq!((info.process, info.names, info.trap_exit), (local, vec![name("shop")], true));
    assert_eq!((info.links, info.monitors), (vec![other], vec![(4, other.into())]));
    assert_eq!((info.watched_by, info.timers), (1, vec![]));
    assert_eq!(net.node(0).processes().collect::<Vec<_>>(), [local, pid(0, 2)]);

    let after = Duration::from_secs(1);
    let payload = Default::default();
    act(&mut net, 0, 1, ProcessAct::SendAfter { number: 5, after, target: local.into(), payload });
    let timers = net.node(0).process(Serial(1)).unwrap().timers;
    assert_eq!(timers.iter().map(|timer| timer.number).collect::<Vec<_>>(), [5]);
}

#[test]
fn leaving_the_cluster_keeps_processes_and_their_identifiers() {
    let mut net = cluster(2);
    let (local, other) = (pid(0, 2), pid(1, 2));
    monitor(&mut net, 0, 1, local);
    monitor(&mut net, 0, 2, other);
    net.settle();

    net.command(0, Command::Leave);
    net.settle();

    assert!(net.node(0).instance().incarnation > Incarnation(1));
    assert_eq!(downs(&mut net, 0), [(2, ExitReason::NoConnection)]);
    assert_eq!(net.node(0).processes().last(), Some(local));

    end(&mut net, 0, 2, why("x"));
    assert_eq!(downs(&mut net, 0), [(1, why("x"))]);
}
