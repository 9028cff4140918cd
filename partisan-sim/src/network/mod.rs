//! The simulated network. It models TCP connections, not just individual messages.
//!
//! A dial is accepted, is refused, or times out. A connection carries frames in FIFO order in each
//! direction, and can become congested or stall. It either closes gracefully, or breaks and loses a
//! random suffix of the frames in flight. Each end detects the close independently: immediately,
//! after a delay, or never.

mod active_faults;
pub(crate) mod addresses;
mod connection_index;
mod fault_injection;
pub mod latency;
mod link;
pub mod rules;
mod transit;

pub use addresses::{Bandwidth, CLUSTER_NAME};
pub(crate) use addresses::{address, cluster_address};
pub use fault_injection::{Cut, Death};
pub(crate) use link::{LinkRef, Side, Signal};

use std::net::IpAddr;
use std::sync::Arc;

use partisan_proto::types::{CloseReason, ConnectionId, Host, OpenError};
use partisan_proto::wire::Frame;
use partisan_proto::{Address, Duration, Event, Instant};

use self::active_faults::ActiveFaults;
use self::addresses::HostMap;
use self::connection_index::ConnectionIndex;
use self::link::{ColdState, Dial, Direction, End, EndState, FrameSlab, Link};
use crate::draw::{Label, draw};
use crate::network::latency::Latency;
use crate::network::rules::Rules;
use crate::world::Happening;
use crate::world::growth::push;
use crate::world::queue::Queue;

/// The port of a node that never moved to another address.
pub(crate) const FIRST_PORT: u16 = 9000;
/// The node number at the listening end of a connection that no node has accepted.
const NO_NODE: u32 = u32::MAX;

/// The properties of the network without faults.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// The one-way latency between nodes.
    pub latency: Latency,
    /// The maximum bytes in flight in one direction of a connection. Above it the sender gets
    /// `Event::Congested`, and at half of it or less `Event::Drained`.
    pub capacity: u32,
    /// The retransmission timeout: how long frames may be stuck before the connection breaks.
    #[doc(alias = "retransmission timeout")]
    pub give_up_after: Duration,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        Self { latency: Latency::LAN, capacity: 1 << 20, give_up_after: Duration::from_secs(60) }
    }
}

/// A node as the network sees it.
#[derive(Debug)]
struct NodeState {
    alive: bool,
    /// The node's start count. It is mixed into each connection's key, so that connections make
    /// different random choices after a restart.
    starts: u32,
    port: u16,
    /// How many connections the node accepted since its start.
    accepted: u64,
    /// The connections that the node has open or is dialing.
    links: ConnectionIndex,
}

/// An open connection, seen from one of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// The identifier of the connection at this node.
    pub id: ConnectionId,
    /// The node at the other end, which may have closed its end.
    pub peer: usize,
    /// The identifier of the connection at the other end; `None` while it is being dialed and after
    /// the other end was closed.
    pub peer_id: Option<ConnectionId>,
    /// Bytes that this node sent and that have not arrived yet.
    pub in_flight: u32,
    /// Whether the connection is half-open: the network dropped it without notifying both ends. An
    /// end that was not notified detects this only through keep-alive.
    #[doc(alias = "half-open")]
    pub severed: bool,
}

impl LinkView {
    /// Whether this node is dialing and no node has accepted yet.
    #[must_use]
    pub const fn is_unanswered(&self) -> bool {
        self.peer == NO_NODE as usize && self.peer_id.is_none()
    }
}

/// All connections of a run.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    options: NetworkOptions,
    links: Vec<Link>,
    free: Vec<u32>,
    nodes: Vec<NodeState>,
    frames: FrameSlab,
    faults: ActiveFaults,
    hosts: HostMap,
    /// The rules that are applied to every frame.
    pub rules: Rules,
}

impl Network {
    /// A network without nodes.
    #[must_use]
    pub(crate) fn new(seed: u64, options: NetworkOptions) -> Self {
        Self {
            seed,
            options,
            links: Vec::new(),
            free: Vec::new(),
            nodes: Vec::new(),
            frames: FrameSlab::default(),
            faults: ActiveFaults::default(),
            hosts: HostMap::default(),
            rules: Rules::default(),
        }
    }

    /// How long packets take from node to node.
    #[must_use]
    pub const fn latency(&self) -> &Latency {
        &self.options.latency
    }

    /// The maximum latency from one node to another.
    pub(crate) fn longest(&self, from: usize, to: usize) -> Duration {
        self.options.latency.sample(self.seed, from, to, u64::MAX)
    }

    /// Adds a node that is not started yet. Returns its number.
    #[doc(alias = "add node")]
    pub(crate) fn add_station(&mut self) -> usize {
        let node_state = NodeState {
            alive: false,
            starts: 0,
            port: FIRST_PORT,
            accepted: 0,
            links: ConnectionIndex::default(),
        };
        push(&mut self.nodes, node_state)
    }

    /// Makes the node listen, on a new port if `new_port` is set.
    pub(crate) fn start(&mut self, node: usize, new_port: bool) {
        let node_state = &mut self.nodes[node];
        node_state.alive = true;
        node_state.starts += 1;
        node_state.accepted = 0;
        if new_port {
            node_state.port = node_state.port.wrapping_add(1).max(FIRST_PORT);
        }
    }

    /// Resolves an address to a node, and returns whether that node listens there. `key` selects
    /// the node if the address is a name that resolves to several.
    fn resolve(&self, address: &Address, key: u64) -> Option<(u32, bool)> {
        let ip = match &address.host {
            Host::Ip(IpAddr::V4(ip)) => ip,
            // The name is resolved to the current address and port of a live node.
            Host::Name(name) if **name == *CLUSTER_NAME => {
                return self.any_live(key).map(|node| (node, true));
            }
            _ => return None,
        };
        // Simulated hosts are in 10.0.0.0/8, with the host number in the low three bytes.
        let [10, a, b, c] = ip.octets() else {
            return None;
        };
        let node = self.hosts.node(u32::from_be_bytes([0, a, b, c]));
        let node_state = self.nodes.get(node as usize)?;
        Some((node, node_state.alive && node_state.port == address.port))
    }

    /// The connections of a node.
    pub fn links(&self, node: usize) -> impl Iterator<Item = LinkView> {
        self.nodes[node].links.iter().map(|(slot, side)| {
            let link = &self.links[slot as usize];
            let local_end = link.end(side);
            let remote_end = link.end(side.other());
            let open = remote_end.state == EndState::Open && local_end.state == EndState::Open;
            LinkView {
                id: local_end.id,
                peer: remote_end.node as usize,
                peer_id: open.then_some(remote_end.id),
                in_flight: link.directions[side as usize].in_flight,
                severed: link.directions.iter().any(|direction| direction.close_lost),
            }
        })
    }

    /// Starts a dial from `node`, which tries the addresses in order.
    pub(crate) fn dial(
        &mut self,
        now: Instant,
        node: usize,
        id: ConnectionId,
        addresses: Arc<[Address]>,
        timeout: Duration,
        queue: &mut Queue<Happening>,
    ) {
        let starts = u64::from(self.nodes[node].starts);
        // The key seeds the connection's random choices, so it mixes start count, node and ID.
        let key = draw(starts << 32 | node as u64, Label::Latency, id.as_u64(), 0);
        let dialer = End { node: node as u32, id, state: EndState::Dialing };
        // A placeholder, which `on_dial_arrival` replaces if a node accepts the dial.
        let no_listener =
            End { node: NO_NODE, id: ConnectionId::accepted(0), state: EndState::Closed };
        let dial = Dial { addresses, timeout, attempt: 0, began: now };
        let link = self.insert(key, [dialer, no_listener], dial);
        self.nodes[node].links.insert(id, link.slot);
        self.try_address(now, link, queue);
    }

    /// Stores a new link. A reused slot gets the next generation, to expose stale references.
    fn insert(&mut self, key: u64, ends: [End; 2], dial: Dial) -> LinkRef {
        let slot = self.free.pop();
        let generation = slot.map_or(0, |slot| self.links[slot as usize].generation + 1);
        let link = Link {
            generation,
            key,
            packets: 0,
            ends,
            directions: [Direction::default(), Direction::default()],
            cold: Some(Box::new(ColdState::of(dial))),
        };

        let slot = match slot {
            Some(slot) => {
                self.links[slot as usize] = link;
                slot
            }
            None => push(&mut self.links, link) as u32,
        };
        LinkRef { slot, generation }
    }

    fn link(&mut self, link: LinkRef) -> Option<&mut Link> {
        let entry = &mut self.links[link.slot as usize];
        (entry.generation == link.generation && !entry.is_closed()).then_some(entry)
    }

    fn find(&self, node: usize, id: ConnectionId) -> Option<(LinkRef, Side)> {
        let slot = self.nodes[node].links.slot(id)?;
        let generation = self.links[slot as usize].generation;
        Some((LinkRef { slot, generation }, Side::of(id)))
    }

    /// Whether the connection is open at this node, so that it may send.
    #[must_use]
    pub(crate) fn is_open(&self, node: usize, id: ConnectionId) -> bool {
        self.find(node, id).is_some_and(|(link, side)| {
            self.links[link.slot as usize].end(side).state == EndState::Open
        })
    }

    /// The node at the other end of an established connection.
    pub(crate) fn peer_of(&self, node: usize, id: ConnectionId) -> Option<usize> {
        let (link, side) = self.find(node, id)?;
        Some(self.links[link.slot as usize].end(side.other()).node as usize)
    }

    /// Closes one end of a connection, and frees its slot if the other end is closed too.
    fn end(&mut self, link: LinkRef, side: Side) {
        let entry = &mut self.links[link.slot as usize];
        let end = entry.end_mut(side);
        if end.state == EndState::Closed {
            return;
        }

        end.state = EndState::Closed;
        let node = end.node as usize;
        let id = end.id;
        if entry.is_closed() {
            entry.cold = None;
            self.free.push(link.slot);
        }
        self.nodes[node].links.remove(id);
    }

    fn sample_latency(&mut self, link: LinkRef, from: u32, to: u32) -> Duration {
        let entry = &mut self.links[link.slot as usize];
        entry.packets += 1;
        let number = draw(self.seed, Label::Latency, entry.key, u64::from(entry.packets));
        self.options.latency.sample(self.seed, from as usize, to as usize, number)
    }

    fn try_address(&mut self, now: Instant, link: LinkRef, queue: &mut Queue<Happening>) {
        let Some(entry) = self.link(link) else {
            return;
        };
        let from = entry.end(Side::Dialler).node;
        let key = entry.key;
        let Some(dial) = entry.dial_mut() else {
            return;
        };

        dial.began = now;
        let timeout = dial.timeout;
        let Some(address) = dial.addresses.get(dial.attempt).cloned() else {
            let error = OpenError::NoAddress;
            return queue.push(now, Happening::Net(Signal::NextAddress(link, error)));
        };

        match self.resolve(&address, key) {
            Some((to, _)) => {
                let span = self.sample_latency(link, from, to);
                queue.push(now + span, Happening::Net(Signal::Knock(link)));
            }
            // No node has this address, so nothing replies and the attempt times out.
            None => {
                let error = OpenError::TimedOut;
                queue.push(now + timeout, Happening::Net(Signal::NextAddress(link, error)));
            }
        }
    }

    /// Handles a dial's first packet at the address, which accepts, refuses or drops it.
    fn on_dial_arrival(
        &mut self,
        now: Instant,
        link: LinkRef,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let from = entry.end(Side::Dialler).node;
        let key = entry.key;
        let dial = entry.dial()?;
        let began = dial.began;
        let timeout = dial.timeout;
        let address = dial.addresses.get(dial.attempt)?.clone();

        let (to, listens) = self.resolve(&address, key)?;
        let return_latency = self.sample_latency(link, to, from);
        // A handshake needs both directions, and must complete within the dial's timeout.
        let is_lost = self.faults.blocks(from, to)
            || self.faults.blocks(to, from)
            || self.faults.is_black_hole(to)
            || (now + return_latency).since(began) > timeout;
        if is_lost {
            let next = Signal::NextAddress(link, OpenError::TimedOut);
            queue.push(began + timeout, Happening::Net(next));
            return None;
        }

        if !listens || self.faults.refuses(to) {
            let next = Signal::NextAddress(link, OpenError::Refused);
            queue.push(now + return_latency, Happening::Net(next));
            return None;
        }

        // The listener accepts.
        let node_state = &mut self.nodes[to as usize];
        let id = ConnectionId::accepted(node_state.accepted);
        node_state.accepted += 1;
        node_state.links.insert(id, link.slot);
        let listener = End { node: to, id, state: EndState::Open };
        *self.link(link)?.end_mut(Side::Listener) = listener;

        // The listener's frames must not overtake its acceptance.
        self.links[link.slot as usize].directions[Side::Listener as usize].last_arrival =
            now + return_latency;
        queue.push(now + return_latency, Happening::Net(Signal::Answer(link)));
        Some((to as usize, Event::Accepted { connection: id }))
    }

    fn on_dial_accepted(&mut self, link: LinkRef) -> Option<(usize, Event)> {
        let end = self.link(link)?.end_mut(Side::Dialler);
        if end.state != EndState::Dialing {
            return None;
        }

        end.state = EndState::Open;
        let node = end.node as usize;
        let connection = end.id;
        self.links[link.slot as usize].end_dial();
        Some((node, Event::Opened { connection }))
    }

    /// Tries the next address of the dial, or fails the dial after the last one.
    fn on_address_failed(
        &mut self,
        now: Instant,
        link: LinkRef,
        error: OpenError,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let dial = entry.dial_mut()?;
        dial.attempt += 1;
        if dial.attempt < dial.addresses.len() {
            self.try_address(now, link, queue);
            return None;
        }

        let end = entry.end(Side::Dialler);
        let node = end.node as usize;
        let connection = end.id;
        self.end(link, Side::Dialler);
        Some((node, Event::OpenFailed { connection, error }))
    }

    /// The number of the node that will most likely handle this signal; `u32::MAX` if there is
    /// none.
    #[must_use]
    pub(crate) fn concerned(&self, signal: &Signal) -> u32 {
        let (link, side) = match signal {
            Signal::Arrive { link, from, .. }
            | Signal::Part { link, from, .. }
            | Signal::Notice { link, from, .. }
            | Signal::Release(link, from) => (link, from.other()),
            Signal::Knock(link) => (link, Side::Listener),
            Signal::Answer(link) | Signal::NextAddress(link, _) => (link, Side::Dialler),
            Signal::GiveUp(link, side)
            | Signal::Congested(link, side)
            | Signal::Drained(link, side) => (link, *side),
        };
        self.links[link.slot as usize].end(side).node
    }

    /// The slot of a node's first connection. Used to prefetch the node's connection list.
    pub(crate) fn first_slot(&self, node: usize) -> Option<u32> {
        self.nodes[node].links.iter().next().map(|(slot, _)| slot)
    }

    /// Handles a signal that is due. Returns the event that results from it and its node, if any.
    pub(crate) fn signal(
        &mut self,
        now: Instant,
        signal: Signal,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        match signal {
            Signal::Knock(link) => self.on_dial_arrival(now, link, queue),
            Signal::Answer(link) => self.on_dial_accepted(link),
            Signal::NextAddress(link, error) => self.on_address_failed(now, link, error, queue),
            Signal::Arrive { link, from, number, size, frame } => {
                let frame = self.frames.take(frame)?;
                self.on_frame_arrival(now, link, from, number, size, frame, queue)
            }
            Signal::Part { link, from, until } => {
                self.on_partial_arrival(now, link, from, until, queue)
            }
            Signal::Notice { link, from, reason } => {
                self.on_close_arrival(now, link, from, reason, queue)
            }
            Signal::Release(link, from) => self.release(now, link, from, queue),
            Signal::GiveUp(link, side) => self.on_retransmission_timeout(now, link, side, queue),
            Signal::Congested(link, side) => {
                let (node, connection) = self.open_end(link, side)?;
                Some((node, Event::Congested { connection }))
            }
            Signal::Drained(link, side) => {
                let (node, connection) = self.open_end(link, side)?;
                Some((node, Event::Drained { connection }))
            }
        }
    }

    fn open_end(&mut self, link: LinkRef, side: Side) -> Option<(usize, ConnectionId)> {
        let end = self.link(link)?.end(side);
        (end.state == EndState::Open).then_some((end.node as usize, end.id))
    }
}

/// The approximate length of a frame that is not encoded.
#[must_use]
pub(crate) fn estimated_size(frame: &Frame) -> u32 {
    match frame {
        Frame::App { .. }
        | Frame::Relayed { .. }
        | Frame::Signal(_)
        | Frame::Newest { .. }
        | Frame::Reliable { .. }
        | Frame::Request { .. }
        | Frame::Reply { .. } => 4 + frame.payload_frame_len() as u32,
        Frame::Control(_) => 64,
        Frame::Hello(_) => 160,
        Frame::Refuse(_) => 15,
        Frame::Broadcast(message) => 4 + message.frame_len() as u32,
    }
}

const _: () = assert!(size_of::<CloseReason>() <= 32);

#[cfg(test)]
mod tests;
