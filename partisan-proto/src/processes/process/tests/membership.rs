//! Processes that wait for a change of the membership.

use super::*;
use crate::config::ProcessConfig;
use crate::connections::tests::net::Shared;

/// One node whose members change when the test says so.
fn node(config: &Config) -> (Net, Shared<Change>) {
    let mut net = Net::new();
    let requested_changes = Shared::default();
    net.add(
        config,
        1,
        TestManager {
            requested_changes: Shared::clone(&requested_changes),
            ..TestManager::default()
        },
    );
    spawn(&mut net, 0, 1, SpawnOptions::default());
    (net, requested_changes)
}

fn change(net: &mut Net, requested_changes: &Shared<Change>) {
    requested_changes.lock().unwrap().push(Change::MembersChanged);
    net.command(0, Command::UpdateMembers(vec![]));
}

/// Lets process 1 of node 0 wait for members that are newer than the version `known`. `number` names the wait.
fn wait(net: &mut Net, number: u64, known: Option<u64>) {
    act(net, 0, 1, ProcessAct::AwaitMembers { number, known });
}

/// Takes the numbers and versions that process 1 received since the last call of this function.
fn received(net: &mut Net) -> Vec<(u64, u64)> {
    let received = signals(net, 0, 1).into_iter();
    let versions = received.map(|signal| match signal {
        Signal::Members { number, version, .. } => (number, version),
        other => panic!("{other:?}"),
    });
    versions.collect()
}

#[test]
fn members_are_sent_immediately_for_a_stale_version_and_otherwise_on_the_next_change() {
    let (mut net, requested_changes) = node(&Config::default());
    wait(&mut net, 1, None);

    // The pairs are the number of the wait and the version of the members.
    assert_eq!(received(&mut net), [(1, 0)]);

    wait(&mut net, 2, Some(0));
    assert_eq!(received(&mut net), []);
    change(&mut net, &requested_changes);
    assert_eq!(received(&mut net), [(2, 1)]);

    change(&mut net, &requested_changes);
    change(&mut net, &requested_changes);
    assert_eq!(received(&mut net), [], "one answer for each wait");
    wait(&mut net, 3, Some(1));
    assert_eq!(received(&mut net), [(3, 3)], "two missed changes give one answer");
    assert_clean(&net);
}

#[test]
fn a_canceled_wait_gets_no_notification() {
    let (mut net, requested_changes) = node(&Config::default());
    let canceled = 1;
    let version = 0;
    wait(&mut net, canceled, Some(version));
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: canceled });
    change(&mut net, &requested_changes);
    assert_eq!(received(&mut net), []);

    // The exit of the process cancels a wait too.
    wait(&mut net, canceled + 1, Some(version + 1));
    end(&mut net, 0, 1, ExitReason::Normal);
    assert_clean(&net);
}

#[test]
fn a_process_ends_when_its_waits_exceed_the_monitor_limit() {
    let processes = ProcessConfig { max_monitors: 2, ..ProcessConfig::default() };
    let (mut net, _) = node(&Config { processes, ..Config::default() });
    for number in 1..=2 {
        wait(&mut net, number, Some(0));
    }
    assert!(net.nodes[0].as_ref().unwrap().process(Serial(1)).is_some());

    wait(&mut net, 3, Some(0));
    assert!(net.nodes[0].as_ref().unwrap().process(Serial(1)).is_none());
    assert_clean(&net);
}
