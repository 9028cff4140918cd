//! Parent selection in a full mesh: a path with fewer hops beats a slightly faster one.

use super::net::{Net, ms};
use crate::config::{Config, HyParViewConfig, ManagerConfig};
use crate::types::{Bounded, Duration};
use crate::wire::{Graft, Heartbeat, PlumtreeMessage, TreeId};

/// A ring of five nodes with links of 1 ms. The link from the root to node 4 takes `direct`.
fn ring(config: Config, direct: Duration) -> Net {
    let mut net = Net::with(5, config);
    net.delay = ms(1);
    net.set_delay(0, 4, direct);
    net.connect_all(&[(0, 1), (1, 2), (2, 3), (3, 4), (4, 0)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(1));
    net.assert_spanning(0);
    net
}

fn hops(net: &Net) -> [u8; 5] {
    core::array::from_fn(|node| net.peers[node].engine().trees.shared().hops())
}

fn parent(net: &Net, node: usize) -> Option<usize> {
    net.peers[node].engine().trees.shared().parent().map(|parent| net.number(parent))
}

#[test]
fn a_path_with_fewer_hops_wins_unless_it_is_much_slower() {
    // The other way around the ring, node 4 is 4 ms from the root.
    assert_eq!(hops(&ring(Config::default(), ms(15))), [0, 1, 2, 2, 1]);
    assert_eq!(hops(&ring(Config::default(), ms(50))), [0, 1, 2, 3, 4]);
}

#[test]
fn under_partial_views_the_fastest_path_wins() {
    let manager = ManagerConfig::from(HyParViewConfig::default());
    assert_eq!(hops(&ring(Config { manager, ..Config::default() }, ms(15))), [0, 1, 2, 3, 4]);
}

/// Node 3 has two paths of two hops. Its parent is node 1, and it has a further link to node 4.
fn square() -> Net {
    let mut net = Net::new(5);
    net.set_delay(2, 3, ms(12));
    net.connect_all(&[(0, 1), (0, 2), (1, 3), (2, 3), (3, 4)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(1));
    assert_eq!(parent(&net, 3), Some(1));
    net
}

#[test]
fn the_parent_stays_if_another_path_is_only_a_little_faster() {
    let mut net = square();
    // The path through node 2 becomes 7 ms faster, and then 12 ms.
    for (delay, expected) in [(5, 1), (0, 2)] {
        net.set_delay(1, 3, ms(12));
        net.set_delay(2, 3, ms(delay));
        net.advance(Duration::from_secs(11));
        assert_eq!(parent(&net, 3), Some(expected));
    }
}

/// Gives node 3 the root's second heartbeat, as forwarded by node `from`.
fn next_heartbeat(net: &mut Net, from: usize, hops: u8) {
    let root = net.instance(0);
    let number = 2;
    let heartbeat = Heartbeat { root, own: false, number, hops, parent: false };
    net.forge(from, 3, PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat])));
}

#[test]
fn a_graft_does_not_overtake_a_heartbeat_that_is_held() {
    let mut net = square();
    net.filter = alloc::boxed::Box::new(|_, _, _| false);

    next_heartbeat(&mut net, 1, 1);
    next_heartbeat(&mut net, 2, 1);
    let graft = Graft { tree: Some(TreeId::Shared), wanted: Bounded::new() };
    net.forge(2, 3, PlumtreeMessage::Graft(graft.into()));
    net.advance(ms(100));

    assert!(net.peers[3].engine().trees.shared().is_eager(net.id(2)));
}

#[test]
fn a_disconnected_neighbor_does_not_become_the_parent() {
    let mut net = square();
    next_heartbeat(&mut net, 2, 1);
    next_heartbeat(&mut net, 1, 2);

    net.disconnect(2, 3);
    net.advance(ms(15));

    // The heartbeat from node 2 had fewer hops, but node 3 stays behind node 1.
    assert_eq!((parent(&net, 3), hops(&net)[3]), (Some(1), 3));
}
