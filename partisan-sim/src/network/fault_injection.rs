//! Fault injection for connections: crashes, cuts and partitions, and their healing.

use partisan_proto::types::CloseReason;
use partisan_proto::{Duration, Instant};

use super::link::{EndState, Link, LinkRef, Side, Signal};
use super::{Bandwidth, Network};
use crate::draw::{Label, between, draw};
use crate::world::Happening;
use crate::world::queue::Queue;

/// Indexes of the random choices about how a connection fails. Indexes 0 and 1 choose the
/// notification delay of each [`Side`].
const CRASH_NOTICE_CHOICE: u64 = 2;
const NOTIFIED_SIDE_CHOICE: u64 = 3;

/// The crash mode of a node, which determines how its peers detect the crash.
#[doc(alias = "crash mode")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Death {
    /// The OS process exits and the kernel closes its connections. Peers detect this after one
    /// one-way latency.
    Process,
    /// The machine disappears, as in a power failure. Peers are not notified.
    Machine,
    /// Random for each connection: the peer is notified immediately, after 1 to 10 s, or never.
    #[doc(alias = "random")]
    Drawn,
}

/// How a connection between two live nodes fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Cut {
    /// Both ends are notified, each after its own delay. Some frames in flight may be lost.
    Reset,
    /// All further frames are lost, and neither end is notified.
    Silent,
    /// Like `Silent`, but one end, chosen at random, is notified.
    OneSide,
}

impl Network {
    /// Crashes a node, without closing its connections gracefully.
    pub(crate) fn stop(
        &mut self,
        now: Instant,
        node: usize,
        death: Death,
        queue: &mut Queue<Happening>,
    ) {
        self.nodes[node].alive = false;
        let links: Vec<_> = self.nodes[node].links.iter().collect();
        for (slot, side) in links {
            let Link { generation, key, .. } = self.links[slot as usize];
            let link = LinkRef { slot, generation };
            let number = draw(self.seed, Label::Notice, key, CRASH_NOTICE_CHOICE);
            let notice_delay = match death {
                Death::Process => Some(Duration::ZERO),
                Death::Machine => None,
                Death::Drawn => match number % 3 {
                    0 => Some(Duration::ZERO),
                    1 => Some(between(number, Duration::from_secs(1), Duration::from_secs(10))),
                    _ => None,
                },
            };

            self.drop_in_flight(link, side);
            match notice_delay {
                Some(after) => self.send_close(now + after, link, side, CloseReason::Broken, queue),
                None => self.links[link.slot as usize].direction_mut(side).close_lost = true,
            }
            self.end(link, side);
        }
    }

    /// Cuts every open connection between two nodes.
    pub(crate) fn cut(
        &mut self,
        now: Instant,
        a: usize,
        b: usize,
        how: Cut,
        queue: &mut Queue<Happening>,
    ) {
        for link in self.open_links(a, b) {
            self.cut_link(now, link, how, queue);
        }
    }

    /// Cuts one of the open connections between two nodes, which `pick` selects.
    pub(crate) fn cut_one(
        &mut self,
        now: Instant,
        (a, b): (usize, usize),
        pick: usize,
        how: Cut,
        queue: &mut Queue<Happening>,
    ) {
        let links = self.open_links(a, b);
        if !links.is_empty() {
            self.cut_link(now, links[pick % links.len()], how, queue);
        }
    }

    /// The open connections between two nodes.
    fn open_links(&self, a: usize, b: usize) -> Vec<LinkRef> {
        let links = self.nodes[a].links.iter().filter_map(|(slot, _)| {
            let link = &self.links[slot as usize];
            let reaches_b = link.ends.iter().any(|end| end.node == b as u32);
            let is_open = link.end(Side::Listener).state == EndState::Open;
            (reaches_b && is_open).then_some(LinkRef { slot, generation: link.generation })
        });
        links.collect()
    }

    fn cut_link(&mut self, now: Instant, link: LinkRef, how: Cut, queue: &mut Queue<Happening>) {
        let key = self.links[link.slot as usize].key;
        let notified_side = draw(self.seed, Label::Notice, key, NOTIFIED_SIDE_CHOICE) % 2;
        for side in [Side::Dialler, Side::Listener] {
            self.drop_in_flight(link, side);
            // Frames that are sent from now on do not arrive either.
            let direction = self.links[link.slot as usize].direction_mut(side);
            direction.cut = direction.cut.min(direction.sent);
            let number = draw(self.seed, Label::Notice, key, side as u64);
            let is_notified = match how {
                Cut::Reset => true,
                Cut::Silent => false,
                Cut::OneSide => notified_side == side as u64,
            };
            if is_notified {
                let after = between(number, Duration::ZERO, Duration::from_millis(200));
                self.send_close(now + after, link, side, CloseReason::Broken, queue);
            } else {
                self.links[link.slot as usize].direction_mut(side).close_lost = true;
            }
        }
    }

    /// Separates the nodes into groups. Nodes in no group reach all others. If `symmetric`, nothing
    /// passes between the groups. Otherwise nothing passes from the first group to the others.
    pub fn partition(&mut self, groups: &[Vec<usize>], symmetric: bool) {
        self.faults.set_partition(groups, symmetric);
    }

    /// Blocks all traffic from one node to the other until [`Network::heal`].
    #[doc(hidden)]
    pub fn block(&mut self, from: usize, to: usize) {
        self.faults.block(from as u32, to as u32);
    }

    /// Heals all partitions and blocks, and releases the frames that they held back.
    pub(crate) fn heal(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        self.faults.heal();
        self.release_all(now, queue);
    }

    /// Heals every fault except pauses.
    pub(crate) fn clear(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        self.faults.clear();
        self.release_all(now, queue);
    }

    /// Stalls the open connections from one node to another, or clears the stall.
    #[doc(alias = "stall")]
    pub(crate) fn clog(
        &mut self,
        now: Instant,
        from: usize,
        to: usize,
        on: bool,
        queue: &mut Queue<Happening>,
    ) {
        self.faults.clog(from as u32, to as u32, on);
        self.release_all(now, queue);
    }

    /// Limits the bytes per second of each connection from one node to another.
    pub fn slow(&mut self, from: usize, to: usize, bytes_per_second: Option<u64>) {
        self.faults.slow(from as u32, to as u32, bytes_per_second);
    }

    /// Limits the bandwidth from one node to another. A frame takes its length divided by the
    /// bandwidth, without an upper limit, and the frames of one connection wait for each other.
    #[doc(alias = "limit bandwidth")]
    pub fn narrow(&mut self, from: usize, to: usize, bandwidth: Option<Bandwidth>) {
        self.faults.narrow(from as u32, to as u32, bandwidth);
    }

    /// Starts or stops silently dropping all dials to the node.
    pub fn black_hole(&mut self, node: usize, on: bool) {
        self.faults.black_hole(node as u32, on);
    }

    /// Starts or stops refusing all dials to the node.
    pub fn refuse_dials(&mut self, node: usize, on: bool) {
        self.faults.refuse(node as u32, on);
    }

    /// Stops the node from reading its connections, or lets it read again.
    pub(crate) fn pause(
        &mut self,
        now: Instant,
        node: usize,
        on: bool,
        queue: &mut Queue<Happening>,
    ) {
        self.faults.pause(node as u32, on);
        self.release_all(now, queue);
    }

    /// Releases the frames that healed faults were holding back.
    fn release_all(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        for slot in 0..self.links.len() {
            let entry = &mut self.links[slot];
            let link = LinkRef { slot: slot as u32, generation: entry.generation };
            for side in [Side::Dialler, Side::Listener] {
                let entry = &mut self.links[slot];
                // `releasing` prevents a second release event for the same direction.
                if entry.is_held(side) && !entry.direction_mut(side).releasing {
                    entry.direction_mut(side).releasing = true;
                    let from = entry.end(side).node;
                    let to = entry.end(side.other()).node;
                    let span = self.sample_latency(link, from, to);
                    queue.push(now + span, Happening::Net(Signal::Release(link, side)));
                }
            }
        }
    }
}
