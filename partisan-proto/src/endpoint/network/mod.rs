//! Endpoints that are connected in memory and run in virtual time.

#[cfg(feature = "arbitrary")]
mod faults;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::net::{Ipv4Addr, SocketAddr};
use core::ops::{Index, IndexMut};

use bytes::Bytes;

use super::{Endpoint, EndpointEvent, EndpointOptions, Io, StartError};
use crate::interface::Snapshot;
use crate::membership::Manager;
use crate::node::NodeOptions;
use crate::types::ordered::OrderedMap;
use crate::types::{
    Address, ConfigError, ConnectionId, Duration, Instant, NodeName, OpenError, Seed,
};

/// How many unread bytes a socket holds before its writer would block.
const SOCKET_BYTES: usize = 64 << 10;

/// An in-memory network of endpoints, with virtual time and zero latency.
///
/// Use it to test code that uses an [`Endpoint`]. Endpoints are numbered from 0, and
/// `network[number]` returns one. It panics if there is no such endpoint.
#[derive(Debug, Default)]
pub struct Network {
    now: Instant,
    machines: Vec<Machine>,
    sockets: OrderedMap<SocketId, Socket>,
    /// How many bytes all endpoints have written.
    pub(crate) written: u64,
    pub(super) manager: Option<MakeManager>,
}

/// Creates the custom manager of each endpoint.
#[derive(Clone)]
pub(super) struct MakeManager(pub(super) Rc<CreateManager>);

type CreateManager = dyn Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>;

impl fmt::Debug for MakeManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MakeManager")
    }
}

#[derive(Debug)]
struct Machine {
    endpoint: Endpoint,
    events: Vec<EndpointEvent>,
    stored: Option<Bytes>,
    /// Whether its new connections deliver nothing, because of a network partition.
    is_isolated: bool,
}

/// An endpoint, and one of its connections.
type SocketId = (usize, ConnectionId);

#[derive(Debug, Default)]
struct Socket {
    /// `None` once the other end is dropped.
    peer: Option<SocketId>,
    unread: VecDeque<u8>,
    /// The peer has closed its write side.
    has_ended: bool,
    /// Delivery is paused, so `unread` counts as still in flight.
    is_paused: bool,
    /// Whether the endpoint has requested a read (and, below, a write). As with edge-triggered
    /// polling, the network does neither unless it is requested.
    wants_read: bool,
    wants_write: bool,
}

impl Network {
    /// Returns a network whose endpoints run a custom manager, as with [`Endpoint::start_with`].
    #[must_use]
    pub fn with_manager(
        create: impl Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError> + 'static,
    ) -> Self {
        Self { manager: Some(MakeManager(Rc::new(create))), ..Self::default() }
    }

    /// The current virtual time.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// The address of the endpoint with this number.
    #[must_use]
    pub fn address(index: usize) -> Address {
        SocketAddr::from((Ipv4Addr::from_bits(0x0A00_0001 + index as u32), 9000)).into()
    }

    /// Starts another endpoint, whose options `change` may adjust. Returns its number.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        &mut self,
        change: impl FnOnce(&mut EndpointOptions),
    ) -> Result<usize, StartError> {
        let mut options = self.options(self.machines.len());
        change(&mut options);
        let endpoint = self.start_endpoint(options)?;
        self.machines.push(Machine {
            endpoint,
            events: Vec::new(),
            stored: None,
            is_isolated: false,
        });
        Ok(self.machines.len() - 1)
    }

    /// Crashes an endpoint, and starts it again with its stored state.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn restart(
        &mut self,
        index: usize,
        change: impl FnOnce(&mut EndpointOptions),
    ) -> Result<(), StartError> {
        self.sockets_of(index).into_iter().for_each(|socket| self.close(socket));
        let mut options = self.options(index);
        let stored = self.machines[index].stored.as_ref();
        options.stored = stored.and_then(|bytes| Snapshot::decode(bytes).ok());
        change(&mut options);
        self[index] = self.start_endpoint(options)?;
        Ok(())
    }

    /// Takes the events of an endpoint since the last call.
    pub fn events(&mut self, index: usize) -> Vec<EndpointEvent> {
        let Machine { endpoint, events, .. } = &mut self.machines[index];
        events.extend(core::iter::from_fn(|| endpoint.poll_event()));
        core::mem::take(events)
    }

    /// Runs all endpoints for `span` of virtual time.
    pub fn run_for(&mut self, span: Duration) {
        self.run_at_most(span, usize::MAX);
    }

    /// Like [`Network::run_for`], but skips any work that is left after `turns` turns.
    pub(super) fn run_at_most(&mut self, span: Duration, turns: usize) {
        let until = self.now + span;
        for _ in 0..turns {
            if !self.advance(until) {
                break;
            }
        }
        self.now = until;
    }

    /// Runs one turn of each endpoint that has work to do. Returns whether any had.
    pub fn step(&mut self) -> bool {
        let mut has_worked = false;
        for index in 0..self.machines.len() {
            let mut is_due = self[index].wake_at().is_some_and(|at| at <= self.now);
            for socket in self.sockets_of(index) {
                is_due |= self.read(socket) | self.write(socket);
            }
            while is_due && let Some(io) = self.machines[index].endpoint.poll_io(self.now) {
                self.perform(index, io);
            }
            let Machine { endpoint, events, .. } = &mut self.machines[index];
            events.extend(core::iter::from_fn(|| endpoint.poll_event()));
            has_worked |= is_due;
        }
        has_worked
    }

    /// Runs one turn, or else advances the clock to the next timer. Returns `false` if none is due by `until`.
    fn advance(&mut self, until: Instant) -> bool {
        if !self.step() {
            let wakes = self.machines.iter().filter_map(|machine| machine.endpoint.wake_at());
            let Some(at) = wakes.min().filter(|at| *at <= until) else { return false };
            self.now = self.now.max(at);
        }
        true
    }

    fn start_endpoint(&self, options: EndpointOptions) -> Result<Endpoint, StartError> {
        match &self.manager {
            Some(MakeManager(create)) => Endpoint::start_with(self.now, options, &**create),
            None => Endpoint::start(self.now, options),
        }
    }

    /// The default options of an endpoint that starts now. Its entropy is deterministic, and
    /// depends on its index and its start time.
    fn options(&self, index: usize) -> EndpointOptions {
        let name = NodeName::new(&format!("node{index}@memory")).expect("the name is valid");
        let started = self.now.as_nanos();
        let mut draws = 0;
        let entropy = move || {
            draws += 1;
            let mut seed = Seed::default();
            seed[..24].copy_from_slice(
                [index as u64, started, draws].map(u64::to_le_bytes).as_flattened(),
            );
            seed
        };
        let since_1970 = self.now.since(Instant::ZERO);
        let options = EndpointOptions::new(name, vec![Self::address(index)], since_1970, entropy);
        EndpointOptions { is_simulated: true, ..options }
    }

    fn sockets_of(&self, index: usize) -> Vec<SocketId> {
        self.sockets.keys().copied().filter(|(owner, _)| *owner == index).collect()
    }

    fn perform(&mut self, index: usize, io: Io) {
        match io {
            Io::Connect(id, address) => self.connect((index, id), &address),
            Io::Read(id) => {
                _ = self.sockets.entry((index, id)).and_modify(|at| at.wants_read = true)
            }
            Io::Write(id) => {
                self.sockets.entry((index, id)).and_modify(|socket| socket.wants_write = true);
                self.write((index, id));
            }
            Io::Shutdown(id) => {
                let peer = self.sockets.get(&(index, id)).and_then(|socket| socket.peer);
                if let Some(peer) = peer.and_then(|peer| self.sockets.get_mut(&peer)) {
                    peer.has_ended = true;
                }
            }
            Io::Close(id) => self.close((index, id)),
            Io::Store(bytes) => self.machines[index].stored = Some(bytes),
        }
    }

    fn connect(&mut self, dialer: SocketId, address: &Address) {
        let (machine, connection) = dialer;
        let now = self.now;
        let listens =
            |index: &usize| Self::address(*index) == *address && !self[*index].is_stopped();
        let Some(listener) = (0..self.machines.len()).find(listens) else {
            return self[machine].on_connect_failed(now, connection, OpenError::Refused);
        };

        let acceptor = (listener, self[listener].accept(now, None));
        let is_paused = self.machines[machine].is_isolated || self.machines[listener].is_isolated;
        for (local, peer) in [(dialer, Some(acceptor)), (acceptor, Some(dialer))] {
            self.sockets.insert(local, Socket { peer, is_paused, ..Socket::default() });
        }
        self[machine].on_connected(now, connection);
    }

    fn close(&mut self, id: SocketId) {
        let peer = self.sockets.remove(&id).and_then(|socket| socket.peer);
        if let Some(peer) = peer.and_then(|peer| self.sockets.get_mut(&peer)) {
            peer.peer = None;
            peer.has_ended = true;
        }
    }

    /// Reads a socket once, if it is readable. Returns whether it did.
    fn read(&mut self, (index, id): SocketId) -> bool {
        let Some(socket) = self.sockets.get_mut(&(index, id)) else { return false };
        let is_readable = !socket.is_paused && (socket.has_ended || !socket.unread.is_empty());
        if !is_readable || !core::mem::take(&mut socket.wants_read) {
            return false;
        }

        let endpoint = &mut self.machines[index].endpoint;
        let Some(buffer) = endpoint.read_buffer(id) else { return false };
        let count = buffer.len().min(socket.unread.len());
        buffer[..count].copy_from_slice(&socket.unread.make_contiguous()[..count]);
        socket.unread.drain(..count);
        endpoint.on_read(self.now, id, count);
        true
    }

    /// Writes until the socket would block. Returns whether it took any bytes.
    fn write(&mut self, (index, id): SocketId) -> bool {
        let socket = self.sockets.get(&(index, id)).filter(|socket| socket.wants_write);
        let peer = socket.and_then(|socket| socket.peer);
        let Some(peer) = peer.and_then(|peer| self.sockets.get_mut(&peer)) else { return false };
        let endpoint = &mut self.machines[index].endpoint;
        let before = self.written;
        while let Some(bytes) = endpoint.write_buffer(id) {
            let count = bytes.len().min(SOCKET_BYTES.saturating_sub(peer.unread.len()));
            // The peer's buffer is full. `wants_write` stays set, so a later step continues.
            if count == 0 {
                return self.written > before;
            }
            peer.unread.extend(&bytes[..count]);
            self.written += count as u64;
            endpoint.on_written(self.now, id, count);
        }
        self.sockets.entry((index, id)).and_modify(|socket| socket.wants_write = false);
        self.written > before
    }
}

impl Index<usize> for Network {
    type Output = Endpoint;

    fn index(&self, index: usize) -> &Endpoint {
        &self.machines[index].endpoint
    }
}

impl IndexMut<usize> for Network {
    fn index_mut(&mut self, index: usize) -> &mut Endpoint {
        &mut self.machines[index].endpoint
    }
}
