//! Duplicate node names: a responsive node keeps its name, and a restarted node regains it.

use alloc::vec;

use super::net::{Net, Shared, TestManager, address, channels, spec};
use crate::config::{Config, Secret};
use crate::interface::{Change, Command, Contact, DialError, Timer};
use crate::types::{Address, ChannelId, CloseReason, Duration, Incarnation, Refusal};
use crate::{NodeSpec, Notification};

/// The default configuration without and with a secret.
fn configs() -> [Config; 2] {
    let secret = Some(Secret("a shared secret!".into()));
    [Config::default(), Config { secret, ..Config::default() }]
}

/// A spec with the name of node 0 and the address of node `at`.
fn named_as_0(at: usize, config: &Config) -> NodeSpec {
    let name = spec(0, config).name().clone();
    NodeSpec::new(name, vec![address(at)], &config.channels, vec![]).unwrap()
}

/// Node 0, in incarnation 5, has joined node 1.
fn pair(config: &Config) -> Net {
    let mut net = Net::new();
    net.add(config, 5, TestManager::default());
    net.add(config, 1, TestManager::default());
    net.join(0, 1);
    net.run_for(Duration::from_secs(1));
    assert!(net.joined(0, 1));
    net.take_notes(1);
    net
}

/// The incarnation of node 0 that node 1 is connected to.
fn connected(net: &Net) -> Option<u64> {
    Some(net.node(1).routes().peer(net.id(0))?.instance.incarnation.0)
}

fn was_refused(net: &mut Net, node: usize, refusal: Refusal) -> bool {
    let error = DialError::Closed(CloseReason::Refused(refusal));
    net.take_notes(node).iter().any(
        |note| matches!(note, Notification::DialFailed { error: found, .. } if *found == error),
    )
}

fn is_down(note: &Notification) -> bool {
    matches!(note, Notification::NodeDown { .. })
}

#[test]
fn a_joining_node_is_refused_while_a_node_with_its_name_responds() {
    for config in configs() {
        // Node 2 claims the name of node 0, in an incarnation below or above its 5.
        for incarnation in [2, 9] {
            let mut net = pair(&config);
            net.add(&config, 1, TestManager::default());
            net.start_as(2, named_as_0(2, &config), &config, incarnation, TestManager::default());

            net.join(2, 1);
            net.run_for(Duration::from_secs(60));
            assert!(was_refused(&mut net, 2, Refusal::DuplicateName));
            assert!(net.joined(0, 1), "the working node stays connected");
            assert!(!net.take_notes(1).iter().any(is_down));

            // The name is free once the working node has stopped.
            net.command(0, Command::Stop);
            net.run_for(Duration::from_secs(60));
            assert!(connected(&net).is_some_and(|found| found != 5), "{incarnation}");
        }
    }
}

#[test]
fn dialing_a_node_with_a_duplicate_name_does_not_displace_the_responsive_one() {
    for config in configs() {
        // Node 2 has the name of node 0, in an incarnation below or above its 5.
        for incarnation in [2, 9] {
            let mut net = pair(&config);
            net.add(&config, 1, TestManager::default());
            net.start_as(2, named_as_0(2, &config), &config, incarnation, TestManager::default());

            net.join(1, 2);
            net.run_for(Duration::from_secs(60));
            assert!(was_refused(&mut net, 1, Refusal::DuplicateName));
            assert!(net.joined(0, 1));
        }
    }
}

#[test]
fn a_node_that_stops_while_a_name_is_claimed_has_no_timers() {
    for config in configs() {
        let mut net = pair(&config);
        net.vanish(0);
        net.add(&config, 1, TestManager::default());
        net.start_as(2, named_as_0(2, &config), &config, 9, TestManager::default());

        net.join(2, 1);
        net.run_for(Duration::from_millis(200));
        let claims = |timer: &Timer| matches!(timer, Timer::Dial(_, ChannelId::MEMBERSHIP, 1));
        assert!(net.node(1).timers().any(|(_, timer)| claims(&timer)), "no timer for a claim");

        net.command(1, Command::Stop);
        assert_eq!(net.node(1).timers().next(), None);
    }
}

#[test]
fn a_node_whose_crash_was_not_noticed_reconnects_within_two_seconds() {
    for config in configs() {
        // Without a stored incarnation the node takes one from the clock, which may have gone back.
        for incarnation in [2, 5, 6] {
            // It comes back at its old address or at a new one.
            for at in [0, 2] {
                let mut net = pair(&config);
                net.vanish(0);
                net.add(&config, 1, TestManager::default());
                net.vanish(2);

                net.start_as(
                    at,
                    named_as_0(at, &config),
                    &config,
                    incarnation,
                    TestManager::default(),
                );
                net.join(at, 1);
                net.run_for(Duration::from_secs(2));

                let found = connected(&net);
                let back = net.node(at).instance().incarnation.0;
                assert_eq!(found, Some(back), "as {incarnation} at {at}: {:?}", net.take_notes(1));
                assert!(at != 0 || net.joined(0, 1), "as {incarnation}, with the new one");
            }
        }
    }
}

#[test]
fn a_node_whose_clock_went_back_takes_a_later_incarnation_when_it_is_dialed() {
    for config in configs() {
        let mut net = Net::new();
        net.add(&config, 5, TestManager::default());
        net.add(&config, 1, TestManager::keeping(spec(0, &config)));
        net.run_for(Duration::from_secs(1));
        assert_eq!(connected(&net), Some(5));

        // Node 0 restarts in incarnation 2, while node 1 remembers 5.
        net.crash(0);
        net.start(0, &config, 2, TestManager::default());
        net.run_for(Duration::from_secs(10));
        assert_eq!(connected(&net), Some(6));
    }
}

#[test]
fn many_claimants_do_not_displace_a_node_that_answers() {
    let config = Config::default();
    let mut net = pair(&config);
    for claimant in 2..12 {
        net.add(&config, 1, TestManager::default());
        let spec = named_as_0(claimant, &config);
        net.start_as(claimant, spec, &config, claimant as u64, TestManager::default());
    }

    for _ in 0..50 {
        (2..12).for_each(|claimant| {
            net.command(claimant, Command::Join(Contact::at(address(1))));
            net.run_for(Duration::from_millis(7));
        });
    }
    assert!(net.joined(0, 1));
    assert!(!net.take_notes(1).iter().any(is_down));

    // Once the working node is gone, one of the others gets the name and keeps it.
    net.vanish(0);
    net.run_for(Duration::from_secs(60));
    let found = connected(&net);
    assert!(found.is_some_and(|found| found != 5));
    net.run_for(Duration::from_secs(60));
    assert_eq!(connected(&net), found);
}

#[test]
fn a_node_that_takes_a_later_incarnation_within_a_session_still_opens_lanes() {
    let config = Config { channels: channels(&[("bulk", 2)]), ..Config::default() };
    for joiner in [0, 1] {
        let mut net = Net::new();
        let requested_changes = Shared::default();
        net.add(
            &config,
            1,
            TestManager {
                requested_changes: Shared::clone(&requested_changes),
                ..TestManager::default()
            },
        );
        net.add(&config, 1, TestManager::default());
        net.join(joiner, 1 - joiner);
        net.settle();

        let refusal = Refusal::StaleIncarnation(Incarnation(7));
        requested_changes.lock().unwrap().push(Change::Outdated { refusal });
        net.command(0, Command::UpdateMembers(vec![]));
        assert_eq!(net.node(0).instance().incarnation, Incarnation(8));

        let lane = net.node(0).routes().peer(net.id(1)).unwrap().channels[2][1].unwrap();
        net.cut(|a, b| a == (0, lane) || b == (0, lane));
        net.run_for(Duration::from_secs(5));
        assert!(net.joined(0, 1), "dialed by {joiner}");
    }
}

/// Nodes with the full-mesh manager that have not joined each other.
fn managed(count: usize) -> Net {
    let config = Config::default();
    let mut net = Net::new();
    for index in 0..count {
        net.add(&config, 1, TestManager::default());
        net.start_with(index, spec(index, &config), &config, 10, None);
    }
    net
}

#[test]
fn a_host_name_that_resolves_to_all_nodes_eventually_reaches_another_node() {
    let mut net = managed(3);
    let shared: Address = "all.example:9000".parse().unwrap();
    // The first two dials of the name reach node 0.
    net.shared = Some((shared.clone(), vec![0, 0, 1, 2]));

    for node in 0..3 {
        net.command(node, Command::Join(Contact::at(shared.clone())));
        net.settle();
    }
    assert!(was_refused(&mut net, 0, Refusal::SelfConnection));

    net.run_for(Duration::from_secs(120));
    assert!((0..3).all(|node| net.node(node).members().len() == 3));
}

#[test]
fn a_node_with_a_duplicate_name_cannot_join_while_the_original_responds() {
    let config = Config::default();
    // Node 3 claims the name of node 0, in an incarnation below or above its 10.
    for incarnation in [2, 90] {
        let mut net = managed(3);
        net.join(0, 1);
        net.join(2, 1);
        net.run_for(Duration::from_secs(20));

        net.add(&config, 1, TestManager::default());
        net.start_with(3, named_as_0(3, &config), &config, incarnation, None);
        net.join(3, 1);
        net.join(3, 2);
        net.run_for(Duration::from_secs(60));

        assert!(net.joined(0, 1) && net.joined(0, 2) && net.joined(1, 2));
        let is_duplicate = |note: &Notification| matches!(note, Notification::DuplicateName { .. });
        assert_eq!(net.take_notes(3).iter().filter(|note| is_duplicate(note)).count(), 1);
        assert!(!net.take_notes(0).iter().any(is_duplicate), "the working node is not notified");
        assert_eq!(net.node(3).members().len(), 1);
    }
}

#[test]
fn a_displaced_node_comes_back_when_the_other_one_is_gone() {
    let config = Config::default();
    let mut net = managed(3);
    net.join(0, 1);
    net.join(2, 1);
    net.run_for(Duration::from_secs(20));
    net.add(&config, 1, TestManager::default());
    net.start_with(3, named_as_0(3, &config), &config, 90, None);

    // Node 0 does not answer in time.
    net.mute.push(0);
    net.join(3, 1);
    net.run_for(Duration::from_secs(5));
    net.mute.clear();
    net.run_for(Duration::from_secs(60));

    net.crash(3);
    net.run_for(Duration::from_secs(120));
    assert!(net.joined(0, 1) && net.joined(0, 2));
}
