//! Monitors: the cases of Partisan's `partisan_monitor_SUITE`, in the simulator and over TCP.

use partisan_proto::types::{MAX_REASON, Target};
use partisan_proto::{Config, ExitReason, ProcessId, ProcessName, Signal};
use partisan_tests::{Cluster, Probe, Restart};

use crate::scenarios::NO_TRAP_EXIT;

on_both! {
    local_matrix: 4;
    remote_matrix: 8;
    noproc_matrix: 4;
    old_incarnation_noproc: 4;
    owner_dies_first: 4;
    demonitor_suppresses_down: 8;
    demonitor_unknown_ok: 2;
    demonitor_foreign_ref: 2;
    large_reason: 2;
    name_free_on_down: 4;
    many_on_one_node: 2;
    down_when_the_connection_fails_and_the_node_lives: 8;
    node_monitors: 4;
}

fn exit_reason(text: &str) -> ExitReason {
    ExitReason::other(text.as_bytes()).expect("short enough")
}

fn name(text: &str) -> ProcessName {
    ProcessName::new(text).expect("a valid name")
}

/// Waits for the signal at index `before`, a `Down`, and returns its monitor number and reason.
fn down(probe: &Probe, cluster: &mut impl Cluster, before: usize) -> (u64, ExitReason) {
    match probe.signal(cluster, before) {
        Signal::Down { number, reason, .. } => (number, reason),
        other => panic!("{other:?}"),
    }
}

/// Monitors a process, and waits until its node has installed the monitor. A second monitor, of an
/// unregistered name on that node, acts as a barrier, because the node handles the two in order.
fn monitor(probe: &Probe, cluster: &mut impl Cluster, target: impl Into<Target>) -> u64 {
    let target = target.into();
    let nobody = Target::from((target.node(), name("nobody.else")));
    let number = probe.order(cluster, move |cx| cx.monitor(target));

    let other = Probe::spawn(cluster, probe.node, NO_TRAP_EXIT);
    other.order(cluster, move |cx| cx.monitor(nobody));
    other.signal(cluster, 0);
    other.end(cluster, ExitReason::Normal);
    number
}

/// Monitors processes of `node` from node 0, by identifier and by name. Each exit reason must be
/// reported.
fn matrix(cluster: &mut impl Cluster, node: usize) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let mut before = 0;
    for reason in [ExitReason::Normal, ExitReason::Shutdown, exit_reason("other")] {
        let watched = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        let called = name(&format!("n{before}"));
        let registered = called.clone();
        watched.order(cluster, move |cx| cx.register(registered));
        let by_name = (watched.id.node, called);
        let mut numbers =
            [monitor(&watcher, cluster, watched.id), monitor(&watcher, cluster, by_name)];

        watched.end(cluster, reason.clone());
        let mut reported = [0, 1].map(|more| down(&watcher, cluster, before + more));
        reported.sort_unstable_by_key(|(number, _)| *number);
        numbers.sort_unstable();
        assert_eq!(reported, numbers.map(|number| (number, reason.clone())));
        before += 2;
    }

    cluster.rest();
    assert_eq!(watcher.signals().len(), before, "one signal each");
}

fn local_matrix(cluster: &mut impl Cluster) {
    matrix(cluster, 0);
}

fn remote_matrix(cluster: &mut impl Cluster) {
    matrix(cluster, 1);

    // The node of the process dies.
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let watched = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let dead = watched.id;
    let number = monitor(&watcher, cluster, dead);
    cluster.crash(1);
    assert_eq!(down(&watcher, cluster, 0), (number, ExitReason::NoConnection));

    // A new monitor fires too, because the node is unreachable.
    let number = monitor(&watcher, cluster, dead);
    assert_eq!(down(&watcher, cluster, 1), (number, ExitReason::NoConnection));
}

/// A monitor of an exited process or an unregistered name fires with `NoProcess`.
fn noproc_matrix(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let mut before = 0;
    for node in [0, 1] {
        let gone = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        let first = monitor(&watcher, cluster, gone.id);
        gone.end(cluster, ExitReason::Normal);
        assert_eq!(down(&watcher, cluster, before), (first, ExitReason::Normal));

        let of_nobody = (cluster.id(node), name("nobody"));
        for target in [Target::from(gone.id), Target::from(of_nobody)] {
            before += 1;
            let number = monitor(&watcher, cluster, target);
            assert_eq!(down(&watcher, cluster, before), (number, ExitReason::NoProcess));
        }
        before += 1;
    }
}

/// A monitor of a process from an earlier incarnation of its node fires with `NoProcess`.
fn old_incarnation_noproc(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let old: ProcessId = Probe::spawn(cluster, 1, NO_TRAP_EXIT).id;

    cluster.crash(1);
    cluster.restart(1, Restart { keep_state: true, new_address: false });
    cluster.wait_for_mesh(&[0, 1]);

    // The new process has the same serial number, but belongs to another incarnation.
    let new = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    assert_ne!(new.id, old);
    let number = monitor(&watcher, cluster, old);
    assert_eq!(down(&watcher, cluster, 0), (number, ExitReason::NoProcess));
}

/// If the owner of a monitor is killed, the monitored process is not affected.
fn owner_dies_first(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let watched = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    monitor(&watcher, cluster, watched.id);

    watched.order(cluster, {
        let watcher = watcher.id;
        move |cx| cx.exit(watcher, ExitReason::Kill)
    });

    let other = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let number = monitor(&other, cluster, watcher.id);
    let (reported, reason) = down(&other, cluster, 0);
    // The process may have exited before the monitor was set.
    assert!(matches!(reason, ExitReason::Killed | ExitReason::NoProcess), "{reason:?}");
    assert_eq!(reported, number);

    // The monitored process continues, although its monitor is gone.
    watched.order(cluster, |_| ());
    watched.end(cluster, ExitReason::Normal);
    cluster.rest();
    assert_eq!(watcher.signals(), []);
}

fn demonitor_suppresses_down(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    for node in [0, 1] {
        let watched = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        let number = monitor(&watcher, cluster, watched.id);
        watcher.order(cluster, move |cx| {
            cx.demonitor(number);
            cx.demonitor(number);
        });
        watched.end(cluster, ExitReason::Normal);
    }

    cluster.rest();
    assert_eq!(watcher.signals(), []);
}

fn demonitor_unknown_ok(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    watcher.order(cluster, |cx| cx.demonitor(77));
    // The process is still alive, because it runs this closure.
    watcher.order(cluster, |_| ());
}

/// A monitor belongs to its owner. `demonitor` by another process with the same number does not
/// affect it.
fn demonitor_foreign_ref(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let [a, b] = [(), ()].map(|()| Probe::spawn(cluster, 0, NO_TRAP_EXIT));
    let watched = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let number = monitor(&a, cluster, watched.id);

    b.order(cluster, move |cx| cx.demonitor(number));
    watched.end(cluster, ExitReason::Normal);
    assert_eq!(down(&a, cluster, 0), (number, ExitReason::Normal));
}

/// An exit reason of the maximum size arrives intact.
fn large_reason(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let large = ExitReason::other(&vec![7; MAX_REASON]).expect("the maximum size");

    for round in 0..10 {
        let watched = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
        let number = monitor(&watcher, cluster, watched.id);
        watched.end(cluster, large.clone());
        assert_eq!(down(&watcher, cluster, round), (number, large.clone()));
    }
}

/// A name can be registered again as soon as a monitor has reported its owner's exit.
fn name_free_on_down(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    for node in [0, 1] {
        let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
        let watched = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        watched.order(cluster, |cx| cx.register(name("one")));
        let number = monitor(&watcher, cluster, (cluster.id(node), name("one")));
        watched.end(cluster, ExitReason::Normal);
        assert_eq!(down(&watcher, cluster, 0), (number, ExitReason::Normal));

        // Another process can register the name now, unaffected by the exit of its previous owner.
        let next = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        next.order(cluster, |cx| cx.register(name("one")));
        let number = monitor(&watcher, cluster, (cluster.id(node), name("one")));
        next.end(cluster, exit_reason("second"));
        assert_eq!(down(&watcher, cluster, 1), (number, exit_reason("second")));
    }
}

/// A node crash fires each of 2,000 monitors exactly once.
fn many_on_one_node(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let watched = Vec::from_iter((0..20).map(|_| Probe::spawn(cluster, 1, NO_TRAP_EXIT).id));
    let numbers = watcher.order(cluster, move |cx| {
        let all = watched.iter().cycle().take(2_000);
        Vec::from_iter(all.map(|process| cx.monitor(*process)))
    });

    cluster.crash(1);

    let ended = watcher.wait(cluster, numbers.len());
    assert_eq!(ended.len(), numbers.len());
    let mut reported = Vec::from_iter(watcher.signals().into_iter().map(|signal| match signal {
        Signal::Down { number, reason: ExitReason::NoConnection, .. } => number,
        other => panic!("{other:?}"),
    }));
    reported.sort_unstable();
    assert_eq!(reported, numbers);
}

/// A `Down` signal could be lost with the session, so the monitor fires with `NoConnection`. (If
/// only a lane is lost, the signal is retransmitted: see `processes::process::tests::monitors`.)
fn down_when_the_connection_fails_and_the_node_lives(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let watched = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let number = monitor(&watcher, cluster, watched.id);

    let other = cluster.id(1);
    let asked = cluster.ask(0, partisan_proto::Command::Disconnect(other));
    cluster.wait_for_answer(asked).expect("it is connected");
    assert_eq!(down(&watcher, cluster, 0), (number, ExitReason::NoConnection));

    cluster.wait_for_mesh(&[0, 1]);
    // The first monitor has fired, so only the new one reports the exit.
    let number = monitor(&watcher, cluster, watched.id);
    watched.end(cluster, ExitReason::Normal);
    assert_eq!(down(&watcher, cluster, 1), (number, ExitReason::Normal));
    cluster.rest();
    assert_eq!(watcher.signals().len(), 2);
}

/// A node monitor fires when the node crashes, or at once if it is already down.
fn node_monitors(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let other = cluster.id(1);
    let number = watcher.order(cluster, move |cx| cx.monitor_node(other));

    cluster.crash(1);
    match watcher.signal(cluster, 0) {
        Signal::NodeLost { number: reported, node, reason: Some(_) } => {
            assert_eq!((reported, node), (number, other));
        }
        other => panic!("{other:?}"),
    }

    let number = watcher.order(cluster, move |cx| cx.monitor_node(other));
    let gone = Signal::NodeLost { number, node: other, reason: None };
    assert_eq!(watcher.signal(cluster, 1), gone);
}
