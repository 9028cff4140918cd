//! Links, names, references and timers, in the simulator and over TCP.

use bytes::Bytes;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{Reference, Target};
use partisan_proto::{CommandError, Config, Duration, ExitReason, ProcessName, Signal};
use partisan_tests::{Cluster, Probe};

use crate::scenarios::{NO_TRAP_EXIT, TRAP_EXIT};

on_both! {
    linked_processes_exit_together: 8;
    a_process_that_traps_exits_gets_a_signal: 8;
    an_unlinked_process_continues: 4;
    a_node_crash_breaks_links: 4;
    a_name_is_reached_from_everywhere: 4;
    address_in_payload_is_routable: 4;
    an_alias_works_until_it_is_removed: 4;
    spawning_with_a_taken_name_is_reported: 4;
    timers_fire_once_unless_canceled: 4;
}

fn exit_reason(text: &str) -> ExitReason {
    ExitReason::other(text.as_bytes()).expect("short enough")
}

/// The reason in the next `Down` signal of a process.
fn reason_of(cluster: &mut impl Cluster, watcher: &Probe, before: usize) -> ExitReason {
    match watcher.signal(cluster, before) {
        Signal::Down { reason, .. } => reason,
        other => panic!("{other:?}"),
    }
}

fn watch(cluster: &mut impl Cluster, watcher: &Probe, watched: &Probe) {
    let target = watched.id;
    watcher.order(cluster, move |cx| cx.monitor(target));
}

fn link(cluster: &mut impl Cluster, a: &Probe, b: &Probe) {
    let other = b.id;
    a.order(cluster, move |cx| cx.link(other));
}

fn linked_processes_exit_together(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    for (node, reason) in [(0, exit_reason("end")), (1, exit_reason("end"))] {
        let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
        let b = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        let watcher = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
        watch(cluster, &watcher, &a);
        link(cluster, &a, &b);

        b.end(cluster, reason.clone());
        // The process may have exited before it was linked.
        let reported = reason_of(cluster, &watcher, 0);
        assert!(reported == reason || reported == ExitReason::NoProcess, "{reported:?}");
    }

    // A normal exit does not propagate to linked processes.
    let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let b = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    link(cluster, &a, &b);
    cluster.rest();
    b.end(cluster, ExitReason::Normal);
    cluster.rest();

    // `a` is still alive, because it runs this closure.
    a.order(cluster, |_| ());
}

fn a_process_that_traps_exits_gets_a_signal(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    for node in [0, 1] {
        let a = Probe::spawn(cluster, 0, TRAP_EXIT);
        let b = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        link(cluster, &a, &b);
        cluster.rest();

        b.end(cluster, exit_reason("end"));
        assert_eq!(a.signal(cluster, 0), Signal::Exit { from: b.id, reason: exit_reason("end") });

        // A link to a process that has exited causes a signal at once.
        link(cluster, &a, &b);
        let gone = Signal::Exit { from: b.id, reason: ExitReason::NoProcess };
        assert_eq!(a.signal(cluster, 1), gone);
    }
}

fn an_unlinked_process_continues(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let b = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    link(cluster, &a, &b);

    let other = b.id;
    a.order(cluster, move |cx| cx.unlink(other));
    b.end(cluster, exit_reason("end"));
    cluster.rest();

    // `a` is still alive, because it runs this closure.
    a.order(cluster, |_| ());
}

fn a_node_crash_breaks_links(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let a = Probe::spawn(cluster, 0, TRAP_EXIT);
    let b = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    link(cluster, &a, &b);
    cluster.rest();

    cluster.crash(1);
    let lost = Signal::Exit { from: b.id, reason: ExitReason::NoConnection };
    assert_eq!(a.signal(cluster, 0), lost);
}

/// The payloads of the messages that a probe has received.
fn messages(probe: &Probe, cluster: &mut impl Cluster, count: usize) -> Vec<Bytes> {
    let payload = |input| match input {
        Input::Message { payload, .. } => payload,
        other => panic!("{other:?}"),
    };
    probe.wait(cluster, count).into_iter().map(payload).collect()
}

fn a_name_is_reached_from_everywhere(cluster: &mut impl Cluster) {
    cluster.form(3, &Config::default());
    let named = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let store = || ProcessName::new("store").expect("a valid name");
    named.order(cluster, move |cx| cx.register(store()));
    let target = Target::from((cluster.id(1), store()));

    for node in [0, 1, 2] {
        let sender = Probe::spawn(cluster, node, NO_TRAP_EXIT);
        let target = target.clone();
        sender.order(cluster, move |cx| cx.send(&target, vec![node as u8].into()));
    }

    let mut got = messages(&named, cluster, 3);
    got.sort_unstable();
    assert_eq!(got, [&[0][..], &[1], &[2]]);
}

/// Partisan's `pid_test`: a process reference in a payload still works after it passed a third node
/// as text.
fn address_in_payload_is_routable(cluster: &mut impl Cluster) {
    cluster.form(3, &Config::default());
    let probes = [0, 1, 2].map(|node| Probe::spawn(cluster, node, NO_TRAP_EXIT));
    let text = Reference::Process(probes[0].id).to_string();

    let mut read = Bytes::from(text);
    for to in [1, 2] {
        let target = Target::from(probes[to].id);
        probes[to - 1].order(cluster, move |cx| cx.send(&target, read));
        read = messages(&probes[to], cluster, 1).remove(0);
    }

    let back: Reference = std::str::from_utf8(&read).expect("text").parse().expect("as written");
    assert_eq!(back, Reference::Process(probes[0].id));

    let Reference::Process(back) = back else { unreachable!("just compared") };
    probes[2].order(cluster, move |cx| cx.send(&back.into(), Bytes::from_static(b"found")));
    assert_eq!(messages(&probes[0], cluster, 1), [&b"found"[..]]);
}

fn timers_fire_once_unless_canceled(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let b = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let me = a.id;
    let other = b.id;

    let number = a.order(cluster, move |cx| {
        let soon = Duration::from_millis(20);
        let canceled = cx.send_after(soon, me, Bytes::from_static(b"never"));
        cx.cancel_timer(canceled);
        cx.send_after(soon, other, Bytes::from_static(b"to another"));
        cx.send_after(2 * soon, me, Bytes::from_static(b"to me"))
    });

    let fired = Signal::Timer { number, payload: Bytes::from_static(b"to me") };
    assert_eq!(a.signal(cluster, 0), fired);
    assert_eq!(messages(&b, cluster, 1), [&b"to another"[..]]);
    cluster.rest();
    assert_eq!((a.seen().len(), b.seen().len()), (1, 1));
}

/// An actor that ignores all inputs.
#[derive(Debug)]
struct Idle;

impl Actor for Idle {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}

fn spawning_with_a_taken_name_is_reported(cluster: &mut impl Cluster) {
    cluster.form(1, &Config::default());
    // `a` does not trap exits, and the failed linked spawn must not kill it.
    let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let b = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let name = ProcessName::new("shop").expect("a valid name");
    let theirs = name.clone();
    let ours = name.clone();
    b.order(cluster, move |cx| cx.register(theirs));
    cluster.rest();

    let (process, number) = a.order(cluster, move |cx| {
        let link = Some(cx.me().serial);
        let name = Some(ours);
        cx.spawn_monitor_with(Box::new(Idle), SpawnOptions { link, name, ..Default::default() })
    });

    let error = CommandError::NameTaken { name, holder: b.id.serial };
    assert_eq!(a.signal(cluster, 0), Signal::NotSpawned { process, error });
    let target = process.into();
    let reason = ExitReason::NoProcess;
    assert_eq!(a.signal(cluster, 1), Signal::Down { number, target, reason, tag: 0 });
    a.order(cluster, |_| ());
}

fn an_alias_works_until_it_is_removed(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let a = Probe::spawn(cluster, 0, NO_TRAP_EXIT);
    let b = Probe::spawn(cluster, 1, NO_TRAP_EXIT);
    let alias = a.order(cluster, |cx| cx.alias());
    cluster.rest();

    let to = Target::from(alias);
    let reached = Bytes::from_static(b"reached");
    let target = to.clone();
    let message = reached.clone();
    b.order(cluster, move |cx| cx.send(&target, message));
    let payload = |input: &Input| match input {
        Input::Message { payload, .. } => Some(payload.clone()),
        _ => None,
    };
    cluster.wait("the message", |_| a.seen().iter().filter_map(payload).any(|it| it == reached));

    a.order(cluster, move |cx| cx.unalias(alias));
    cluster.rest();
    let late = Bytes::from_static(b"too late");
    let target = to;
    let message = late.clone();
    b.order(cluster, move |cx| cx.send(&target, message));
    cluster.rest();

    a.order(cluster, |_| ());
    assert!(!a.seen().iter().filter_map(payload).any(|it| it == late));
}
