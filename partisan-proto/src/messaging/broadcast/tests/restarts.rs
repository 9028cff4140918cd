//! Node restarts and neighbor churn.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::config;
use super::net::{Net, ms, plumtree};
use crate::config::{ManagerConfig, OwnTrees, StaticConfig};
use crate::interface::Change;
use crate::interface::testing::clique;
use crate::types::{Bounded, CloseReason, Incarnation, Instance, NodeId};
use crate::wire::{Heartbeat, PlumtreeMessage};

/// A new incarnation does not have the messages that the previous one sent.
#[test]
fn a_restarted_node_gets_the_messages_of_its_previous_incarnation() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2), (0, 2)]);
    let id = net.broadcast(0);
    net.advance(ms(500));

    net.disconnect(0, 1);
    net.disconnect(0, 2);
    net.restart(0);
    assert_eq!(net.receivers(id), [1, 2]);

    net.connect(0, 1);
    net.advance(Duration::from_secs(1));
    assert_eq!(net.receivers(id), [0, 1, 2]);
    assert_eq!(net.counters().forged, 0);
}

/// The message is still in flight when its sender restarts.
#[test]
fn the_tree_delivers_messages_of_the_previous_incarnation_to_their_sender() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(2);
    net.advance(Duration::from_secs(1));

    // The message takes the path 0, 2, 1, and is on the slow link during the restart.
    net.disconnect(0, 1);
    net.set_delay(1, 2, ms(400));
    net.connect(0, 2);
    let id = net.broadcast(0);
    net.advance(ms(50));

    net.disconnect(0, 2);
    net.restart(0);
    net.connect(0, 1);
    net.advance(ms(380));

    assert_eq!(net.receivers(id), [0, 1, 2]);
}

/// A node that leaves and joins again forwards messages that it had before, and does not deliver
/// them a second time.
#[test]
fn a_node_that_left_and_joined_again_forwards_known_messages() {
    let mut net = Net::new(3);
    net.connect(0, 1);
    let id = net.broadcast(0);
    net.advance(ms(500));

    net.disconnect(0, 1);
    net.nodes[1].me.instance.incarnation = Incarnation(2);
    net.run(1, |broadcasts, cx| {
        broadcasts.on_change(cx, &Change::Reborn { reason: CloseReason::Left })
    });
    net.connect_all(&[(0, 1), (1, 2)]);
    net.advance(Duration::from_secs(2));

    assert_eq!(net.receivers(id), [0, 1, 2]);
    assert_eq!(net.peers[1].delivered.len(), 1);
}

/// Malicious peers can push a node to the maximum incarnation, which it then has to reuse.
#[test]
fn numbers_do_not_repeat_when_the_incarnation_cannot_grow() {
    let mut net = Net::new(2);
    net.nodes[0].me.instance.incarnation = Incarnation::MAX;
    net.connect(0, 1);
    let first = net.broadcast(0);
    net.advance(ms(500));

    net.disconnect(0, 1);
    net.run(0, |broadcasts, cx| {
        broadcasts.on_change(cx, &Change::Reborn { reason: CloseReason::Left })
    });
    net.connect(0, 1);
    let second = net.broadcast(0);
    net.advance(ms(500));

    assert_eq!(net.receivers(first), [0, 1]);
    assert_eq!(net.receivers(second), [0, 1]);
    assert_eq!(second.sequence, first.sequence + 1);
    assert_eq!(net.peers[1].delivered.len(), 2);
}

/// The broadcast root sends along the shared tree, and all nodes know this.
#[test]
fn the_broadcast_root_has_no_tree_of_its_own() {
    let mut net = Net::with(2, config(|broadcast| broadcast.own_trees = OwnTrees::Always));
    net.connect(0, 1);
    // The sender has the lower ID, but the other node broadcasts first and becomes the root.
    let sender = (0..2).min_by_key(|number| net.id(*number)).unwrap();
    let root_node = 1 - sender;
    net.broadcast(root_node);
    net.advance(Duration::from_secs(1));

    let send = |net: &mut Net, times| {
        for _ in 0..times {
            net.broadcast(sender);
            net.advance(Duration::from_secs(5));
        }
    };
    let trees = |net: &Net| [0, 1].map(|n| net.peers[n].broadcasts.tree(net.id(sender)).own);

    send(&mut net, 3);
    assert_eq!(trees(&net), [true; 2]);

    // The root stops sending heartbeats, and the other node replaces it.
    net.filter = Box::new(move |from, _, frame| {
        let log = [(from, sender, frame.clone())];
        let heartbeats = matches!(plumtree(&log)[..], [(_, _, PlumtreeMessage::Heartbeats(_))]);
        from != root_node || !heartbeats
    });
    send(&mut net, 15);

    let root = net.peers[root_node].broadcasts.tree(net.id(root_node)).root;
    assert_eq!((root, trees(&net)), (Some(net.id(sender)), [false; 2]));
}

/// A node becomes idle and stops sending heartbeats as the broadcast root. Other nodes must accept
/// another root soon after.
#[test]
fn another_broadcast_root_is_accepted_once_the_current_one_misses_a_heartbeat() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    let heartbeat_from = |node: u64, number| {
        let root = Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) };
        let heartbeat = Heartbeat { root, own: false, number, hops: 3, parent: false };
        PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat]))
    };
    let root =
        |net: &Net| net.peers[0].engine().trees.shared().root().map(|root| root.node.as_u64());

    net.forge(1, 0, heartbeat_from(1, 1));
    net.advance(Duration::from_secs(12));
    net.forge(1, 0, heartbeat_from(2, 1));
    assert_eq!(root(&net), Some(1), "its next heartbeat may be late");

    net.advance(Duration::from_secs(4));
    net.forge(1, 0, heartbeat_from(2, 2));
    assert_eq!(root(&net), Some(2));

    net.forge(1, 0, heartbeat_from(1, 2));
    assert_eq!(root(&net), Some(1), "the lower ID wins again when its heartbeat arrives");
}

#[test]
fn all_neighbors_become_links_when_few_are_left() {
    let mut net = Net::with(7, config(|broadcast| broadcast.max_links = 4));
    net.connect_all(&clique(7));
    net.broadcast(1);
    net.advance(Duration::from_secs(1));
    let is_link = |net: &Net, number: usize| {
        let id = net.id(number);
        net.peers[0].engine().links.contains(id)
    };
    let (links, others): (Vec<_>, Vec<_>) = (1..7).partition(|number| is_link(&net, *number));

    // The neighbor that disconnects last is not a link.
    net.disconnect(0, links[0]);
    net.disconnect(0, others[0]);

    let left = (1..7).filter(|number| *number != links[0] && *number != others[0]);
    for number in left {
        assert!(is_link(&net, number), "{number} of {links:?} and {others:?}");
    }
}

#[test]
fn broadcasts_cross_the_only_link_between_two_hubs() {
    let mut config = config(|broadcast| broadcast.max_links = 4);
    config.manager = ManagerConfig::Static(StaticConfig::default());
    let mut net = Net::with(40, config);
    // The nodes 0 and 1 are the hubs, with 19 leaves each.
    let leaves = (2..40).map(|leaf| (leaf % 2, leaf));
    net.connect_all(&leaves.chain([(0, 1)]).collect::<Vec<_>>());

    let id = net.broadcast(2);
    net.advance(Duration::from_secs(5));
    assert_eq!(net.receivers(id), net.all());
}

/// A new incarnation does not use the trees of earlier ones.
#[test]
fn the_tree_of_an_older_incarnation_is_removed_at_once() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    let root = |incarnation| Instance { node: net.id(1), incarnation };
    let heartbeat_from = |incarnation, own, number| {
        let root = root(Incarnation(incarnation));
        let heartbeat = Heartbeat { root, own, number, hops: 0, parent: false };
        PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat]))
    };
    let heartbeats: Vec<_> =
        [heartbeat_from(1, true, 1), heartbeat_from(2, false, 1), heartbeat_from(1, true, 2)]
            .into();
    let known = |net: &Net| net.peers[0].engine().trees.count_own();
    let [first, newer, late]: [PlumtreeMessage; 3] = heartbeats.try_into().unwrap();

    net.forge(1, 0, first);
    assert_eq!(known(&net), 1);

    net.forge(1, 0, newer);
    assert_eq!((known(&net), net.peers[0].broadcasts.tree(net.id(1)).own), (0, false));

    net.forge(1, 0, late);
    assert_eq!(known(&net), 0, "a late heartbeat of an older incarnation");
}

/// Nodes remove an unused tree at different times, and new neighbors may connect in between.
#[test]
fn a_tree_without_heartbeats_does_not_spread_again() {
    let mut net = Net::with(4, config(|broadcast| broadcast.own_trees = OwnTrees::Always));
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(1);
    net.advance(Duration::from_secs(1));
    for _ in 0..2 {
        net.broadcast(0);
        net.advance(Duration::from_secs(4));
    }

    net.connect(1, 3);
    net.advance(Duration::from_secs(1));
    let knowing = |net: &Net| {
        let knows = |number: &usize| net.peers[*number].broadcasts.tree(net.id(0)).own;
        (0..4).filter(knows).collect::<Vec<_>>()
    };
    assert_eq!(knowing(&net), [0, 1, 2, 3]);

    // Wait until only one of the nodes 2 and 3 still has the tree.
    while knowing(&net).contains(&2) == knowing(&net).contains(&3) {
        net.advance(ms(100));
    }

    net.connect(2, 3);
    net.advance(Duration::from_secs(40));
    assert!(knowing(&net).is_empty());
}
