//! The trees alone, and what the tests of several nodes need of their state.

use super::*;
use crate::messaging::broadcast::log::FirstSender;
use crate::messaging::broadcast::tests::net::message;
use crate::messaging::broadcast::tests::solo::Solo;
use crate::wire::{BroadcastMessage, Heartbeat, PlumtreeMessage};

impl Tree {
    pub(crate) const fn root(&self) -> Option<Instance> {
        self.root
    }

    pub(crate) const fn parent(&self) -> Option<NodeId> {
        self.parent
    }

    pub(crate) const fn hops(&self) -> u8 {
        self.hops
    }

    pub(crate) const fn number(&self) -> u64 {
        self.number
    }
}

impl Trees {
    pub(crate) fn check(&self, links: &[NodeId]) {
        for tree in self.own.values().chain([&self.shared]) {
            assert_eq!(Vec::from_iter(tree.links()), links, "each link must be eager or lazy");
            assert!(tree.parent.is_none_or(|parent| tree.is_eager(parent)), "a lazy parent");
        }
    }

    pub(crate) fn make_lazy(&mut self, node: NodeId) {
        self.shared.parent = None;
        self.shared.demote(node);
    }

    pub(crate) fn make_eager(&mut self, node: NodeId) {
        self.shared.promote(node);
    }
}

/// A message on the own tree of origin 7.
fn gossip(hops: u8) -> BroadcastMessage {
    BroadcastMessage { own: true, hops, ..message(7, 1) }
}

/// Trees in which the first neighbor is the parent for origin 7, and the other links are lazy.
fn settled() -> (Solo, Trees, [NodeId; 3], TreeId) {
    let (mut solo, neighbors) = Solo::new();
    let mut trees = Trees::default();
    neighbors.iter().for_each(|node| _ = trees.add_link(&solo.cx(), *node));

    let root = gossip(1).id.origin;
    for (node, hops) in neighbors.into_iter().zip([0, 0, 1]) {
        let heartbeat = Heartbeat { root, own: true, number: 1, hops, parent: false };
        trees.on_heartbeats(&mut solo.cx(), node, [heartbeat], true);
    }
    solo.take_actions();
    (solo, trees, neighbors, TreeId::Own(root))
}

#[test]
fn a_graft_makes_a_link_eager_until_it_delivers_a_duplicate() {
    let (mut solo, mut trees, all @ [parent, other, _], id) = settled();
    trees.on_graft(&mut solo.cx(), other, id);
    assert_eq!(all.map(trees.eager_push(&solo.cx(), &gossip(1))), [true, true, false]);

    trees.on_duplicate(&mut solo.cx(), other, &gossip(1), FirstSender::Neighbor(parent));
    assert_eq!(all.map(trees.eager_push(&solo.cx(), &gossip(1))), [true, false, false]);
    assert_eq!(solo.take_plumtree(), [(other, PlumtreeMessage::Prune(id))]);
}

#[test]
fn a_link_that_never_stops_sending_duplicates_keeps_getting_prunes() {
    let (mut solo, mut trees, [parent, other, _], _) = settled();
    let mut prunes_for = |duplicates| {
        for _ in 0..duplicates {
            trees.on_duplicate(&mut solo.cx(), other, &gossip(1), FirstSender::Neighbor(parent));
        }
        solo.take_plumtree().len()
    };
    assert_eq!([prunes_for(255), prunes_for(256)], [8, 2]);
}

#[test]
fn a_prune_of_the_last_eager_link_is_answered_with_a_graft() {
    let (mut solo, mut trees, [parent, ..], id) = settled();
    trees.on_prune(&mut solo.cx(), parent, id);
    assert!(matches!(solo.take_plumtree()[..], [(to, PlumtreeMessage::Graft(_))] if to == parent));
}

#[test]
fn an_ihave_with_a_much_shorter_path_changes_the_parent() {
    let (mut solo, mut trees, all @ [parent, _, nearer], _) = settled();
    trees.on_new_message(&mut solo.cx(), parent, &gossip(20), Some((2, nearer)));
    assert_eq!(all.map(trees.eager_push(&solo.cx(), &gossip(1))), [false, false, true]);
}

#[test]
fn a_lost_parent_is_replaced_by_a_neighbor_nearer_to_the_root() {
    let (mut solo, mut trees, [parent, nearer, _], id) = settled();
    assert_eq!(trees.remove_link(&mut solo.cx(), parent), [id]);
    assert_eq!(trees.tree(id).unwrap().parent, Some(nearer));
}

#[test]
fn a_waiting_sender_uses_its_tree_once_all_neighbors_have_joined_it() {
    let (mut solo, mut trees, neighbors, _) = settled();
    let cx = &mut solo.cx();
    let me = cx.me.instance;
    let shared =
        Heartbeat { root: message(8, 1).id.origin, own: false, number: 1, hops: 0, parent: false };
    trees.on_heartbeats(cx, neighbors[0], [shared], false);
    (0..2).for_each(|_| trees.on_sent(cx, gossip(0).handler));

    let is_ready = neighbors.map(|node| {
        let answer = Heartbeat { root: me, own: true, number: 1, hops: 1, parent: true };
        trees.on_heartbeats(cx, node, [answer], false);
        trees.hasten_own_tree(cx);
        let is_ready = trees.has_ready_tree(cx.now, me);
        let ms = crate::Duration::from_millis;
        assert_eq!(trees.awaited_neighbor(cx.now + ms(500), me, |_| ms(300)).is_none(), is_ready);
        assert_eq!(trees.awaited_neighbor(cx.now + ms(550), me, |_| ms(300)), None);
        is_ready
    });
    assert_eq!(is_ready, [false, false, true]);
}
