//! What a new link is told about senders whose messages have left the caches.

use super::flow::SECOND;
use super::net::Net;
use crate::config::{Config, ManagerConfig};
use crate::wire::{FlowStatus, Frame, StatusKind};

const SENDERS: usize = 30;
const ABSENT: usize = 2;
const NEW: usize = 3;

/// Nodes 0 and 1 have seen all senders come and stop long ago, while [`ABSENT`] was cut off.
fn aged_cluster() -> Net {
    let manager = ManagerConfig::HyParView(Default::default());
    let mut net = Net::with(4 + SENDERS, Config { manager, ..Config::default() });
    net.connect_all(&[(0, 1), (0, ABSENT)]);
    net.advance(SECOND);
    net.disconnect(0, ABSENT);

    for sender in 4..4 + SENDERS {
        net.connect(0, sender);
        let origin = net.broadcast(sender).origin;
        net.advance(SECOND);
        net.disconnect(0, sender);
        let now = net.now;
        net.peers[0].engine_mut().log.seen_mut().on_stopped(origin, now);
    }
    net.advance(200 * SECOND);
    net
}

/// How many origins two nodes list for each other when they connect.
fn count_listed(net: &mut Net, a: usize, b: usize) -> usize {
    net.take_log();
    net.connect(a, b);
    net.advance(10 * SECOND);
    let statuses = net.take_log().into_iter().filter_map(|(.., frame)| match frame {
        Frame::Control(message) => message.into_custom::<FlowStatus>().ok(),
        _ => None,
    });
    statuses.filter(|it| it.kind == StatusKind::Update).map(|it| it.origins.len()).sum()
}

fn missed(net: &Net, node: usize) -> usize {
    net.missed(node) as usize
}

#[test]
fn a_new_node_gets_them_once_and_passes_them_on_to_a_returning_one() {
    let mut net = aged_cluster();
    assert_eq!([0, 1].map(|old| count_listed(&mut net, old, NEW)), [SENDERS, 0]);

    count_listed(&mut net, NEW, ABSENT);
    assert_eq!((missed(&net, NEW), missed(&net, ABSENT)), (0, SENDERS));
}

#[test]
fn a_client_gets_only_those_that_stopped_after_it_had_joined() {
    let mut net = aged_cluster();
    for client in [NEW, ABSENT] {
        net.nodes[client].config.manager = ManagerConfig::ClientServer(Default::default());
    }

    assert_eq!(count_listed(&mut net, 0, NEW), 0);

    count_listed(&mut net, 0, ABSENT);
    assert_eq!((missed(&net, NEW), missed(&net, ABSENT)), (0, SENDERS));
}
