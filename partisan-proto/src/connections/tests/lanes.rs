//! Where lanes are dialed, and how a lane that does not work is reported.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use super::net::{End, Net, TestManager, address, spec};
use crate::config::Config;
use crate::interface::Notification;
use crate::types::{Address, ChannelId, Duration, NodeSpec};

const SECOND: Duration = Duration::from_secs(1);
/// The number of an address at which no node listens.
const VACANT: usize = 9;

/// Three nodes that keep no peers. Node 1 advertises this address.
fn advertising(advertised: Address) -> (Net, NodeSpec) {
    let config = Config::default();
    let mut net = Net::with(3, &config);
    let name = spec(1, &config).name().clone();
    let spec = NodeSpec::new(name, vec![advertised], &config.channels, vec![]).unwrap();
    net.start_as(1, spec.clone(), &config, 1, TestManager::default());
    (net, spec)
}

fn lane_warnings(net: &mut Net, index: usize) -> Vec<String> {
    let notes = net.take_notes(index).into_iter();
    notes.filter(|it| matches!(it, Notification::LaneFailing(_))).map(|it| it.to_string()).collect()
}

/// Both ends of the default channel's lane from node 0 to node 1.
fn lane(net: &Net) -> [End; 2] {
    let mut connections = net.node(0).connections().into_iter();
    let here = (0, connections.find(|it| it.channel == ChannelId::DEFAULT).unwrap().connection);
    [here, net.other_end(here).unwrap()]
}

#[test]
fn lanes_and_the_next_session_use_the_address_that_opened_the_session() {
    let (mut net, spec) = advertising(address(VACANT));
    net.start(0, &Config::default(), 1, TestManager::keeping(spec));
    net.join(0, 1);
    net.run_for(SECOND);
    assert!(net.joined(0, 1));

    net.cut(|_, _| true);
    net.run_for(10 * SECOND);
    assert!(net.joined(0, 1));
}

#[test]
fn a_lane_that_a_balancer_misleads_opens_at_the_advertised_address_at_once_and_quietly() {
    let (mut net, _) = advertising(address(1));
    // The balancer leads the session to node 1, and the next connection to node 2.
    net.shared = Some((address(VACANT), vec![1, 2]));

    net.join(0, VACANT);
    net.run_for(Duration::ZERO);

    assert!(net.joined(0, 1));
    assert_eq!(net.node(2).counters().refused, 1);
    let is_failure = |note: &Notification| {
        matches!(note, Notification::DialFailed { .. } | Notification::PeerRefused { .. })
    };
    assert!(!net.notes.iter().any(|(_, note)| is_failure(note)), "{:?}", net.notes);
}

#[test]
fn both_nodes_report_a_missing_lane_once_and_until_it_opens() {
    let config = Config::default();
    let (mut net, advertised) = advertising(address(VACANT));
    // Node 1 wants the session, but cannot dial it.
    let name = spec(0, &config).name().clone();
    let hidden = NodeSpec::new(name, vec![], &config.channels, vec![]).unwrap();
    net.start_as(1, advertised, &config, 1, TestManager::keeping(hidden));
    // Only the first connection gets through.
    net.shared = Some((address(8), [vec![1], vec![2; 100]].concat()));

    net.join(0, 8);
    net.run_for(config.connections.handshake_timeout);
    assert_eq!(net.node(0).lane_concerns(), [""; 0]);

    net.run_for(300 * SECOND);
    let [warning] = &lane_warnings(&mut net, 0)[..] else { panic!("not one warning") };
    assert!(warning.starts_with("node1@h at 127.0.0.1:9008 or 127.0.0.1:9009"), "{warning}");
    assert_eq!(lane_warnings(&mut net, 1).len(), 1);
    assert_eq!([0, 1].map(|index| net.node(index).lane_concerns().len()), [1, 1]);

    net.shared = Some((address(VACANT), vec![1]));
    net.run_for(2 * config.connections.retry_most);
    assert_eq!([0, 1].map(|index| net.node(index).lane_concerns().len()), [0, 0]);
}

#[test]
fn a_lane_that_keeps_timing_out_is_reported_once_and_until_it_has_worked_for_a_while() {
    let config = Config::default();
    let timeout = config.connections.keep_alive.lane_timeout;
    let mut net = Net::mesh(2, &config);

    for _ in 0..3 {
        // The current lane delivers nothing in either direction.
        net.late = lane(&net).into();
        net.run_for(timeout + timeout / 4);
    }

    let warnings = [lane_warnings(&mut net, 0), lane_warnings(&mut net, 1)].concat();
    assert!(matches!(&warnings[..], [warning] if warning.contains("MTU")), "{warnings:?}");
    let concerns =
        |net: &Net| net.node(0).lane_concerns().len() + net.node(1).lane_concerns().len();
    assert_eq!(concerns(&net), 1);

    net.run_for(4 * timeout);
    assert_eq!(concerns(&net), 0);
}

#[test]
fn both_nodes_report_a_lane_that_loses_data_in_one_direction() {
    let config = Config::default();
    for deaf in 0..2 {
        let mut net = Net::mesh(2, &config);
        net.late = vec![lane(&net)[deaf]];
        net.run_for(2 * config.connections.keep_alive.lane_timeout);
        assert_eq!([0, 1].map(|index| lane_warnings(&mut net, index).len()), [1, 1]);
    }
}

#[test]
fn a_healthy_lane_that_is_reset_is_no_lane_fault() {
    let mut net = Net::mesh(2, &Config::default());
    for _ in 0..10 {
        net.run_for(55 * SECOND);
        let [end, _] = lane(&net);
        net.cut(|one, other| one == end || other == end);
    }
    net.run_for(SECOND);
    assert_eq!([0, 1].map(|index| lane_warnings(&mut net, index).len()), [0, 0]);
}

#[test]
fn a_peer_that_fails_as_a_whole_is_no_lane_fault() {
    let mut net = Net::mesh(2, &Config::default());
    net.mute.push(1);
    net.run_for(300 * SECOND);
    assert_eq!(lane_warnings(&mut net, 0), [""; 0]);
}

#[test]
fn nodes_that_dial_each_other_at_once_report_nothing_but_the_session() {
    let net = Net::mesh(6, &Config::default());
    assert!((0..6).any(|index| net.node(index).counters().refused > 0));
    for (_, note) in net.notes.iter().filter(|(_, note)| !note.is_repetition()) {
        let text = note.to_string();
        assert!(!text.contains("refused") && !text.contains("cannot"), "{text}");
    }
}
