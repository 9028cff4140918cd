//! Monitors of nodes, and subscriptions to nodes.

use super::*;
use crate::connections::tests::net::spec;
use crate::interface::NodeFilter;
use alloc::sync::Arc;

fn lost(received: &[Signal]) -> Vec<(u64, bool)> {
    let lost = received.iter().map(|signal| match signal {
        Signal::NodeLost { number, reason, .. } => (*number, reason.is_some()),
        other => panic!("{other:?}"),
    });
    lost.collect()
}

#[test]
fn the_loss_of_a_node_is_reported_once_for_each_monitor() {
    let mut net = cluster(3);
    let (one, two, nobody) = (net.id(1), net.id(2), net.id(9));
    for (number, node) in [(1, one), (2, one), (3, two), (4, nobody), (5, net.id(0))] {
        act(&mut net, 0, 1, ProcessAct::MonitorNode { number, node });
    }

    // The pairs are the number of the monitor, and whether its signal has a reason.
    assert_eq!(
        lost(&signals(&mut net, 0, 1)),
        [(4, false)],
        "a node that is not connected counts as lost at once"
    );

    net.crash(1);
    net.settle();
    assert_eq!(lost(&signals(&mut net, 0, 1)), [(1, true), (2, true)]);

    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 3 });
    net.crash(2);
    net.settle();
    assert_eq!(signals(&mut net, 0, 1), []);
}

#[test]
fn a_subscriber_is_notified_when_nodes_come_up_and_go_down() {
    let mut net = cluster(2);
    let filter = NodeFilter { tag: None, present: true };
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(filter.clone()));
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(filter.clone()));
    let received = signals(&mut net, 0, 1);
    assert!(
        matches!(&received[..], [Signal::NodeUp { instance, .. }] if instance.node == net.id(1))
    );

    net.cut(|_, _| true);
    net.run_for(Duration::from_secs(60));
    let received = signals(&mut net, 0, 1);
    let alternating = received.iter().enumerate().all(|(place, signal)| match signal {
        Signal::NodeDown { .. } => place % 2 == 0,
        Signal::NodeUp { .. } => place % 2 == 1,
        _ => false,
    });
    assert!(alternating && received.len() >= 2 && received.len().is_multiple_of(2), "{received:?}");

    act(&mut net, 0, 1, ProcessAct::DemonitorNodes(filter));
    net.crash(1);
    net.settle();
    assert_eq!(signals(&mut net, 0, 1), []);
    assert_clean(&net);
}

#[test]
fn a_subscription_with_a_tag_ignores_nodes_without_it() {
    let mut net = cluster(2);
    let tag = crate::types::Tag::new("server").unwrap();
    let filter = NodeFilter { tag: Some(tag), present: true };
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(filter));
    net.crash(1);
    net.settle();
    assert_eq!(signals(&mut net, 0, 1), []);
    end(&mut net, 0, 1, ExitReason::Normal);
    assert_clean(&net);
}

/// Two connected nodes. The manager of the first one emits the changes in the list at the next
/// [`Command::UpdateMembers`].
fn cluster_with_scripted_manager() -> (Net, Arc<std::sync::Mutex<Vec<Change>>>) {
    let config = Config::default();
    let requested_changes = Arc::default();
    let mut net = Net::new();
    for index in 0..2 {
        let mut keeper = TestManager::in_mesh(2, index, &config);
        if index == 0 {
            keeper.requested_changes = Arc::clone(&requested_changes);
        }
        net.add(&config, 1, keeper);
    }
    net.run_for(Duration::from_secs(5));
    spawn(&mut net, 0, 1, SpawnOptions::default());
    (net, requested_changes)
}

/// When a manager probes a connected peer, it gets another `PeerUp`. Processes do not.
#[test]
fn a_repeated_peer_up_does_not_notify_subscribers_again() {
    let (mut net, requested_changes) = cluster_with_scripted_manager();
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(NodeFilter { tag: None, present: true }));
    assert_eq!(signals(&mut net, 0, 1).len(), 1);

    let instance = Instance { node: net.id(1), incarnation: Incarnation(1) };
    let spec = Arc::new(spec(1, &Config::default()));
    requested_changes.lock().unwrap().push(Change::Probe { instance, spec });
    net.command(0, Command::UpdateMembers(vec![]));
    net.settle();
    assert_eq!(signals(&mut net, 0, 1), []);
}

/// A session that is about to end does not count as open, so a process that subscribes then gets
/// neither its `NodeUp` nor its `NodeDown`.
#[test]
fn a_process_that_subscribes_while_a_session_ends_is_not_notified() {
    for present in [false, true] {
        let (mut net, _) = cluster_with_scripted_manager();
        net.command(0, Command::Remove(net.id(1)));
        act(&mut net, 0, 1, ProcessAct::MonitorNodes(NodeFilter { tag: None, present }));
        net.crash(1);
        net.settle();
        assert_eq!(signals(&mut net, 0, 1), []);
    }
}

#[test]
fn process_monitors_end_before_node_monitors() {
    let mut net = cluster(2);
    let node = net.id(1);
    let target = pid(1, 2);
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(NodeFilter::default()));
    act(&mut net, 0, 1, ProcessAct::MonitorNode { number: 1, node });
    monitor(&mut net, 0, 2, target);
    net.settle();

    net.crash(1);
    net.settle();

    let received = signals(&mut net, 0, 1);
    let order = [Signal::is_down, Signal::is_node_lost, Signal::is_node_down];
    assert_eq!(received.len(), 3);
    assert!(received.iter().zip(order).all(|(signal, is)| is(signal)), "{received:?}");
}

impl Signal {
    fn is_down(&self) -> bool {
        matches!(self, Self::Down { .. })
    }

    fn is_node_lost(&self) -> bool {
        matches!(self, Self::NodeLost { .. })
    }

    fn is_node_down(&self) -> bool {
        matches!(self, Self::NodeDown { .. })
    }
}

#[test]
fn subscriptions_are_limited() {
    let mut config = Config::default();
    config.processes.max_monitors = 1;
    let mut net = cluster_with(1, &config);
    act(&mut net, 0, 1, ProcessAct::MonitorNodes(NodeFilter::default()));
    act(&mut net, 0, 2, ProcessAct::MonitorNodes(NodeFilter::default()));
    assert_eq!(net.ended, [(0, Serial(2), ExitReason::SystemLimit)]);
}
