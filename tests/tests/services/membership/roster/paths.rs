//! Which nodes the overlay connects, and since when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The history of each pair of an observer and a subject.
#[derive(Default)]
pub(super) struct Paths {
    /// Whether the pair is connected, and when that last changed.
    pairs: BTreeMap<(usize, usize), (bool, Instant)>,
    /// When each machine last ran.
    healthy_at: BTreeMap<usize, Instant>,
}

impl Paths {
    /// Takes the working sessions of each healthy machine, out of `count` machines.
    pub(super) fn update(&mut self, count: usize, peers: &BTreeMap<usize, BTreeSet<usize>>) {
        let mut components = vec![None; count];
        for &root in peers.keys() {
            let mut open = vec![root];
            while let Some(next) = open.pop() {
                if components[next].is_none() {
                    components[next] = Some(root);
                    let is_mutual =
                        |it: &&usize| peers.get(it).is_some_and(|of| of.contains(&next));
                    open.extend(peers[&next].iter().filter(is_mutual));
                }
            }
        }

        let now = Instant::now();
        self.pairs.retain(|(observer, _), _| components[*observer].is_some());
        for &observer in peers.keys() {
            self.healthy_at.insert(observer, now);
            for subject in 0..count {
                let is_connected = components[observer] == components[subject];
                let pair = self.pairs.entry((observer, subject)).or_insert((is_connected, now));
                if pair.0 != is_connected {
                    *pair = (is_connected, now);
                }
            }
        }
    }

    pub(super) fn on_start(&mut self, machine: usize) {
        self.pairs.retain(|(observer, subject), _| *observer != machine && *subject != machine);
    }

    pub(super) fn is_connected(&self, observer: usize, subject: usize) -> bool {
        matches!(self.pairs.get(&(observer, subject)), Some((true, _)))
    }

    pub(super) fn down_for(&self, machine: usize) -> Duration {
        self.healthy_at.get(&machine).map_or(Duration::MAX, Instant::elapsed)
    }

    pub(super) fn connected_for(&self, observer: usize, subject: usize) -> Duration {
        match self.pairs.get(&(observer, subject)) {
            Some((true, since)) => since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    /// The pairs in which a healthy observer has had no path to the subject for longer than `span`.
    pub(super) fn apart_for(&self, span: Duration) -> impl Iterator<Item = (usize, usize)> {
        self.pairs.iter().filter_map(move |(pair, (is_connected, since))| {
            (!is_connected && since.elapsed() > span).then_some(*pair)
        })
    }
}
