//! A late backlog is requested in full again only from a neighbor that has proved to be faster.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::net::{Net, ms, plumtree};
use crate::messaging::broadcast::repair::MIN_PROBE;
use crate::types::{Duration, MessageId};
use crate::wire::{Frame, PlumtreeMessage};

const COUNT: usize = 96;
/// The length of a probe of the whole backlog.
const PROBE: usize = 6;
const JOINER: usize = 4;
const HOLDERS: [usize; 3] = [1, 2, 3];

/// The holders have a backlog of node 0, and the joiner has just asked one of them for it, in vain.
struct Scene {
    net: Net,
    ids: Vec<MessageId>,
    first: usize,
}

impl Scene {
    fn new() -> Self {
        let mut net = Net::new(5);
        HOLDERS.iter().for_each(|holder| net.connect(0, *holder));
        let ids = Vec::from_iter((0..COUNT).map(|_| net.broadcast(0)));
        net.advance(Duration::from_secs(20));

        HOLDERS.iter().for_each(|holder| net.connect(JOINER, *holder));
        let mut scene = Self { net, ids, first: 0 };
        scene.net.filter = Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(_)));
        let (first, count) = scene.next_request();
        assert_eq!(count, COUNT);
        scene.first = first;
        scene.net.filter = Box::new(move |from, _, _| from != first);
        scene
    }

    /// Waits for the joiner's next GRAFT. Returns its receiver, and how many messages it names.
    fn next_request(&mut self) -> (usize, usize) {
        let request = (0..10_000).find_map(|_| self.step());
        request.expect("the joiner sends a request")
    }

    fn step(&mut self) -> Option<(usize, usize)> {
        self.net.advance(Duration::from_micros(500));
        let log = self.net.take_log();
        plumtree(&log).into_iter().find_map(|(from, to, message)| match message {
            PlumtreeMessage::Graft(graft) if from == JOINER && !graft.wanted.is_empty() => {
                Some((to, graft.wanted.len()))
            }
            _ => None,
        })
    }

    fn count_received(&self) -> usize {
        self.ids.iter().filter(|id| self.net.peers[JOINER].has(**id)).count()
    }
}

#[test]
fn a_neighbor_that_answers_a_probe_replaces_a_dead_one() {
    let mut scene = Scene::new();
    let (second, count) = scene.next_request();
    assert!(second != scene.first && count == PROBE, "{count} from {second}");

    let probed_at = scene.net.now;
    assert_eq!(scene.next_request(), (second, COUNT - PROBE));
    assert!(scene.net.now.since(probed_at) <= 2 * scene.net.delay + ms(1));
    scene.net.advance(2 * scene.net.delay + ms(1));
    assert_eq!(scene.count_received(), COUNT);
}

#[test]
fn a_probed_neighbor_is_asked_for_the_rest_when_the_debtor_disconnects() {
    let mut scene = Scene::new();
    let (second, _) = scene.next_request();
    let probed_at = scene.net.now;
    scene.net.disconnect(JOINER, scene.first);
    // Its probe is unanswered, so it may have been dropped.
    assert_eq!(scene.next_request(), (second, COUNT));
    assert!(scene.net.now.since(probed_at) <= ms(1));
}

#[test]
fn silent_neighbors_get_only_probes_until_one_answers() {
    let mut scene = Scene::new();
    scene.net.filter = Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(_)));
    let counts = [(); 2 * HOLDERS.len()].map(|()| scene.next_request().1);
    assert_eq!(counts, [PROBE, PROBE, MIN_PROBE, 1, 1, 1]);

    scene.net.filter = Box::new(|_, _, _| true);
    scene.net.advance(Duration::from_secs(10));
    assert_eq!(scene.count_received(), COUNT);
}

#[test]
fn a_neighbor_that_disconnects_is_replaced_without_a_probe() {
    let mut scene = Scene::new();
    scene.net.disconnect(JOINER, scene.first);
    assert_eq!(scene.next_request().1, COUNT);
}

#[test]
fn the_probes_of_one_debtor_show_that_it_has_dropped_the_requests_for_several_origins() {
    let holder = HOLDERS[0];
    let mut net = Net::new(5);
    net.connect(0, holder);
    let ids = Vec::from_iter((0..COUNT).map(|number| net.broadcast([0, holder][number % 2])));
    net.advance(Duration::from_secs(20));
    net.connect(JOINER, holder);

    let mut scene = Scene { net, ids, first: holder };
    scene.net.filter = Box::new(|from, _, _| from != JOINER);
    while scene.net.peers[JOINER].broadcasts.counters().grafts == 0 {
        scene.net.advance(ms(1));
    }
    scene.net.filter = Box::new(|_, _, _| true);
    scene.net.take_log();
    assert_eq!(scene.next_request(), (holder, MIN_PROBE));
    scene.net.advance(4 * scene.net.delay + ms(1));
    assert_eq!(scene.count_received(), COUNT);
}
