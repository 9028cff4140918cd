//! A backlog has one source, and a change of source costs one window.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::config;
use super::net::{Net, handler, message, ms, plumtree};
use super::slow::diamond;
use crate::config::CacheConfig;
use crate::types::{Duration, MessageId};
use crate::wire::{BroadcastMessage, ControlMessage, FetchMessage, Frame, PlumtreeMessage};

const COUNT: usize = 96;
/// This many messages fill the first window.
const WINDOW: u64 = 4;
const HOLDERS: [usize; 3] = [1, 2, 3];
const JOINER: usize = 4;

/// The holders have a backlog of node 0. Node 5 has no neighbors.
struct Scene {
    net: Net,
    ids: Vec<MessageId>,
}

impl Scene {
    fn new() -> Self {
        let mut net = Net::new(6);
        HOLDERS.iter().for_each(|holder| net.connect(0, *holder));
        let send = |_| net.try_broadcast(0, handler("default"), &[7; 4_096]).unwrap();
        let ids = Vec::from_iter((0..COUNT).map(send));
        net.advance(Duration::from_secs(20));
        Self { net, ids }
    }

    /// Connects the joiner to all holders. Returns the one to which its first request is on its way.
    fn join(&mut self) -> usize {
        HOLDERS.iter().for_each(|holder| self.net.connect(JOINER, *holder));
        self.next_source()
    }

    fn next_source(&mut self) -> usize {
        let source = (0..10_000).find_map(|_| {
            self.net.advance(ms(1));
            plumtree(&self.net.take_log()).into_iter().find_map(|(from, to, message)| {
                let is_request =
                    matches!(message, PlumtreeMessage::Graft(it) if !it.wanted.is_empty());
                (from == JOINER && is_request).then_some(to)
            })
        });
        source.expect("the joiner sends a request")
    }

    fn count_received(&self, node: usize) -> usize {
        self.ids.iter().filter(|id| self.net.peers[node].has(**id)).count()
    }

    fn duplicates(&self) -> u64 {
        self.net.peers[JOINER].broadcasts.counters().duplicates
    }
}

#[test]
fn a_late_source_is_canceled_and_costs_one_window() {
    let mut scene = Scene::new();
    let first = scene.join();
    scene.net.slow_down(first, JOINER, Duration::from_secs(2));
    assert_ne!(scene.next_source(), first);
    scene.net.advance(Duration::from_secs(60));
    assert_eq!((scene.count_received(JOINER), scene.duplicates()), (COUNT, WINDOW));
}

#[test]
fn a_source_that_disconnects_is_replaced_at_once() {
    let mut scene = Scene::new();
    let first = scene.join();
    scene.net.disconnect(JOINER, first);
    let disconnected_at = scene.net.now;
    scene.next_source();
    assert!(scene.net.now.since(disconnected_at) <= ms(1));
}

#[test]
fn the_only_source_recovers_from_the_loss_of_a_whole_window() {
    let mut scene = Scene::new();
    scene.net.connect(JOINER, HOLDERS[0]);
    scene.next_source();
    scene.net.filter = Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(_)));
    scene.net.advance(ms(15));
    scene.net.filter = Box::new(|_, _, _| true);
    scene.net.advance(Duration::from_secs(30));
    assert_eq!((scene.count_received(JOINER), scene.duplicates()), (COUNT, 0));
}

#[test]
fn a_held_backlog_is_not_offered_to_others_beyond_its_age() {
    let mut scene = Scene::new();
    let holder = HOLDERS[0];
    scene.net.advance(Duration::from_secs(90));
    scene.net.connect(JOINER, holder);
    scene.net.congest(holder, JOINER, true);
    scene.net.advance(CacheConfig::default().age / 2);

    scene.net.connect(5, holder);
    scene.net.congest(holder, JOINER, false);
    scene.net.advance(Duration::from_secs(10));
    assert_eq!([JOINER, 5].map(|node| scene.count_received(node)), [COUNT, 0]);
}

/// While the supplier pushes, the tree need not reach the node.
#[test]
fn a_node_grafts_its_supplier_when_the_origin_becomes_quiet() {
    let mut net = diamond(config(|broadcast| broadcast.heartbeats = false));
    net.broadcast(0);
    net.advance(Duration::from_secs(3));
    let origin = net.instance(0);
    let is_eager = |net: &Net, node: usize| {
        net.peers[node].engine().trees.resolve(true, origin).1.is_eager(net.id(3))
    };
    let parent = if is_eager(&net, 1) { 1 } else { 2 };
    assert!(!is_eager(&net, 3 - parent));
    net.congest(parent, 3, true);
    (0..30).for_each(|_| _ = net.try_broadcast(0, handler("default"), &[7; 20_000]).unwrap());
    net.advance(Duration::from_secs(4));

    // The neighbors of node 3 are the nodes 1 and 2.
    let id = net.broadcast(0);
    net.advance(2 * net.delay);
    assert!(net.peers[3].has(id) && is_eager(&net, 3 - parent));
}

/// The node may have forgotten its request by then, and the source must not wait for the acknowledgment.
#[test]
fn a_large_duplicate_is_acknowledged_without_a_request() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    net.advance(Duration::from_secs(1));
    let large = BroadcastMessage { payload: alloc::vec![0; 20_000].into(), ..message(7, 1) };
    let acknowledgment =
        Frame::Control(ControlMessage::custom(&FetchMessage::Arrived(large.id)).unwrap());
    for is_duplicate in [false, true] {
        net.forge_message(0, 1, large.clone());
        net.advance(ms(10));
        assert_eq!(net.take_log().iter().any(|(.., frame)| *frame == acknowledgment), is_duplicate);
    }
}
