//! Faults of connections: dying nodes, cuts, partitions, and how they end.

use partisan_proto::{CloseReason, Duration, Instant};

use super::link::{EndState, Link, LinkRef, Side, Signal};
use super::{Bandwidth, Network};
use crate::draw::{Label, between, draw};
use crate::world::Happening;
use crate::world::queue::Queue;

/// How the peers of a dying node notice its death.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Death {
    /// The process ends and its machine closes the connections. Peers learn of it after one
    /// latency.
    Process,
    /// The machine disappears. The peers are not told.
    Machine,
    /// Drawn for each connection: the peer is told at once, after 1 to 10 s, or never.
    Drawn,
}

/// How a connection between two live nodes dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Cut {
    /// Both ends are told, each at its own time. A part of the frames in flight is lost.
    Reset,
    /// Nothing passes any more, and neither end is told.
    Silent,
    /// Like `Silent`, but one end is told. Which one is drawn.
    OneSide,
}

impl Network {
    /// The node dies without closing its connections.
    pub fn stop(&mut self, now: Instant, node: usize, death: Death, queue: &mut Queue<Happening>) {
        self.stations[node].alive = false;
        let links: Vec<_> = self.stations[node].links.iter().collect();
        for (place, side) in links {
            let Link { generation, key, .. } = self.links[place as usize];
            let link = LinkRef { place, generation };
            let number = draw(self.seed, Label::Notice, key, 2);
            let notice = match death {
                Death::Process => Some(Duration::ZERO),
                Death::Machine => None,
                Death::Drawn => match number % 3 {
                    0 => Some(Duration::ZERO),
                    1 => Some(between(number, Duration::from_secs(1), Duration::from_secs(10))),
                    _ => None,
                },
            };
            self.lose(link, side);
            match notice {
                Some(after) => self.announce(now + after, link, side, CloseReason::Broken, queue),
                None => self.links[link.place as usize].way_mut(side).void = true,
            }
            self.end(link, side);
        }
    }

    /// Cuts every open connection between two nodes.
    pub fn cut(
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
    pub fn cut_one(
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
        let links = self.stations[a].links.iter().filter_map(|(place, _)| {
            let link = &self.links[place as usize];
            let both = link.ends.iter().any(|end| end.node == b as u32);
            let open = link.end(Side::Listener).state == EndState::Open;
            (both && open).then_some(LinkRef { place, generation: link.generation })
        });
        links.collect()
    }

    fn cut_link(&mut self, now: Instant, link: LinkRef, how: Cut, queue: &mut Queue<Happening>) {
        let key = self.links[link.place as usize].key;
        let told = draw(self.seed, Label::Notice, key, 3) % 2;
        for side in [Side::Dialler, Side::Listener] {
            self.lose(link, side);
            // Frames that are sent from now on do not arrive either.
            let way = self.links[link.place as usize].way_mut(side);
            way.cut = way.cut.min(way.sent);
            let number = draw(self.seed, Label::Notice, key, side as u64);
            let hears = match how {
                Cut::Reset => true,
                Cut::Silent => false,
                Cut::OneSide => told == side as u64,
            };
            if hears {
                let after = between(number, Duration::ZERO, Duration::from_millis(200));
                self.announce(now + after, link, side, CloseReason::Broken, queue);
            } else {
                self.links[link.place as usize].way_mut(side).void = true;
            }
        }
    }

    /// Separates the nodes into groups. Nodes in no group reach all others. If `symmetric`, nothing
    /// passes between the groups. Otherwise nothing passes from the first group to the others.
    pub fn partition(&mut self, groups: &[Vec<usize>], symmetric: bool) {
        self.obstacles.set_partition(groups, symmetric);
    }

    /// Nothing passes from one node to the other until [`Network::heal`].
    pub fn block(&mut self, from: usize, to: usize) {
        self.obstacles.block(from as u32, to as u32);
    }

    /// Ends all partitions and blocks. The frames that they held up continue.
    pub fn heal(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        self.obstacles.heal();
        self.release_all(now, queue);
    }

    /// Ends every fault except pauses.
    pub fn clear(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        self.obstacles.clear();
        self.release_all(now, queue);
    }

    /// Stalls the open connections from one node to another, or lets them continue.
    pub fn clog(
        &mut self,
        now: Instant,
        from: usize,
        to: usize,
        on: bool,
        queue: &mut Queue<Happening>,
    ) {
        self.obstacles.clog(from as u32, to as u32, on);
        self.release_all(now, queue);
    }

    /// Limits the bytes per second of each connection from one node to another.
    pub fn slow(&mut self, from: usize, to: usize, bytes_per_second: Option<u64>) {
        self.obstacles.slow(from as u32, to as u32, bytes_per_second);
    }

    /// Limits the bandwidth from one node to another. A frame takes its length divided by the
    /// bandwidth, without an upper limit, and the frames of one connection wait for each other.
    pub fn narrow(&mut self, from: usize, to: usize, bandwidth: Option<Bandwidth>) {
        self.obstacles.narrow(from as u32, to as u32, bandwidth);
    }

    /// Loses all dials to the node, or stops doing so.
    pub fn black_hole(&mut self, node: usize, on: bool) {
        self.obstacles.black_hole(node as u32, on);
    }

    /// Refuses all dials to the node, or stops doing so.
    pub fn refuse_dials(&mut self, node: usize, on: bool) {
        self.obstacles.refuse(node as u32, on);
    }

    /// Stops the node from reading its connections, or lets it read again.
    pub fn pause(&mut self, now: Instant, node: usize, on: bool, queue: &mut Queue<Happening>) {
        self.obstacles.pause(node as u32, on);
        self.release_all(now, queue);
    }

    /// Releases everything that was held up by a fault that has ended.
    fn release_all(&mut self, now: Instant, queue: &mut Queue<Happening>) {
        for place in 0..self.links.len() {
            let found = &mut self.links[place];
            let link = LinkRef { place: place as u32, generation: found.generation };
            for side in [Side::Dialler, Side::Listener] {
                let found = &mut self.links[place];
                if found.is_held(side) && !found.way_mut(side).releasing {
                    found.way_mut(side).releasing = true;
                    let from = found.end(side).node;
                    let to = found.end(side.other()).node;
                    let span = self.travel_time(link, from, to);
                    queue.push(now + span, Happening::Net(Signal::Release(link, side)));
                }
            }
        }
    }
}
