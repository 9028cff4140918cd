//! Tests every small connected topology with link delays that make messages cross in flight.

use alloc::vec::Vec;

use super::config;
use super::net::{Net, ms, payloads};
use crate::types::Duration;

/// The delays of a link, in milliseconds: shorter than, equal to and longer than the usual 10.
const DELAYS: [u64; 3] = [7, 10, 25];

/// Whether the edges connect all nodes.
fn is_connected(nodes: usize, edges: &[(usize, usize)]) -> bool {
    let mut component: Vec<_> = (0..nodes).collect();
    for _ in 0..nodes {
        for (a, b) in edges {
            let lowest = component[*a].min(component[*b]);
            (component[*a], component[*b]) = (lowest, lowest);
        }
    }
    component.iter().all(|component| *component == 0)
}

/// Every connected graph of `nodes` nodes.
fn graphs(nodes: usize) -> Vec<Vec<(usize, usize)>> {
    let pairs: Vec<_> = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| (a, b))).collect();
    let chosen = |set: u32| {
        let of = |(index, pair): (usize, &(usize, usize))| (set >> index & 1 == 1).then_some(*pair);
        pairs.iter().enumerate().filter_map(of).collect::<Vec<_>>()
    };
    (0..1 << pairs.len()).map(chosen).filter(|edges| is_connected(nodes, edges)).collect()
}

/// The base-3 digits of `delays` select the delay of each edge from `DELAYS`.
fn net(nodes: usize, edges: &[(usize, usize)], delays: u64, heartbeats: bool) -> Net {
    let mut net = Net::with(nodes, config(|broadcast| broadcast.heartbeats = heartbeats));
    let mut rest = delays;
    for (a, b) in edges {
        net.connect(*a, *b);
        net.set_delay(*a, *b, ms(DELAYS[(rest % 3) as usize]));
        rest /= 3;
    }
    net
}

/// Broadcasts from all senders at once, then from the first one. All nodes must receive the
/// messages, and the tree must converge to one payload per node.
fn assert_converges(mut net: Net, senders: &[usize], what: &str) {
    let all = net.all();
    let ids: Vec<_> = senders.iter().map(|sender| net.broadcast(*sender)).collect();
    net.advance(Duration::from_secs(3));

    for _ in 0..2 {
        net.broadcast(senders[0]);
        net.advance(Duration::from_secs(3));
    }

    net.take_log();
    let last = net.broadcast(senders[0]);
    net.advance(Duration::from_secs(3));

    assert!(ids.iter().chain([&last]).all(|id| net.receivers(*id) == all), "{what}");
    assert_eq!(payloads(&net.log), all.len() - 1, "{what}: {:?}", net.log);
    net.assert_spanning(senders[0]);
}

/// Tests one sender, and two at once, in connected graphs of `nodes` nodes. The tree is shaped by
/// heartbeats in one run and by payloads in the other. Only every `step`-th combination of link
/// delays is tested.
fn check_all_graphs(nodes: usize, step: usize) {
    for (number, edges) in graphs(nodes).iter().enumerate() {
        let orders = 3_u64.pow(edges.len() as u32);
        for delays in (0..orders).skip(number % step).step_by(step) {
            for heartbeats in [true, false] {
                let what = std::format!("{edges:?}, {delays}, heartbeats {heartbeats}");
                for senders in [&[0][..], &[0, nodes - 1]] {
                    let what = std::format!("{what}, from {senders:?}");
                    assert_converges(net(nodes, edges, delays, heartbeats), senders, &what);
                }
            }
        }
    }
}

#[test]
fn the_tree_converges_on_two_nodes_when_messages_cross() {
    check_all_graphs(2, 1);
}

#[test]
fn the_tree_converges_on_three_nodes_when_messages_cross() {
    check_all_graphs(3, 1);
}

#[test]
#[ignore = "long tier"]
fn the_tree_converges_on_four_nodes_when_messages_cross() {
    check_all_graphs(4, 11);
}

/// Two different messages that cross on the only link are not duplicates, so neither end prunes.
#[test]
fn two_messages_that_cross_leave_the_only_link_eager() {
    let mut net = Net::new(2);
    net.connect(0, 1);

    for _ in 0..5 {
        let ids = [net.broadcast(0), net.broadcast(1)];
        net.advance(ms(15));
        assert!(ids.iter().all(|id| net.receivers(*id) == [0, 1]));
    }

    assert_eq!(net.counters().prunes, 0);
}
