//! An in-process network for deterministic tests in virtual time.
//!
//! Each node has a simulated machine with an IP address, a disk and clocks. A connection is a pair
//! of FIFO pipes, and each write arrives after a seeded random latency. A partition holds data back
//! rather than dropping it, as TCP retransmission would. Every write is hashed into a fingerprint,
//! so that two runs of one seed can be compared.

mod activity;
mod addresses;
mod pause;
mod regions;
mod running;
mod stream;
mod suspend;
mod uplink;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use partisan_proto::internals::types::Random;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{Host, Seed};
use partisan_proto::{Address, NodeId, NodeName};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::activity::NodeObserver;
pub use self::activity::{Disturbance, NodeActivity};
use self::addresses::Addresses;
use self::pause::Pauses;
pub(crate) use self::pause::TaskKind;
use self::regions::Regions;
pub(crate) use self::running::Program;
use self::stream::{Pipe, connection};
pub(crate) use self::stream::{SimulatedListener, SimulatedStream};
pub(super) use self::suspend::Suspends;
use self::uplink::Uplink;
use crate::io::blocking::SimulatedThread;
use crate::io::files::disk::{Disk, SimulatedDisk};
use crate::types::error::StartError;
use crate::types::sync::Mutex;

/// The address of the first machine, 10.0.0.1.
const FIRST_ADDRESS: u32 = 0x0a00_0001;
/// The first port that is chosen for port 0.
const FIRST_PORT: u16 = 49_152;
/// How often a dial retries while its target is partitioned or powered off.
const DIAL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An in-process network. Nodes on it run the same code as on TCP, but no byte leaves the process,
/// and all randomness derives from one seed. On a single-threaded tokio runtime with paused time,
/// timeouts take no real time and runs are deterministic.
///
/// ```
/// use std::time::Duration;
/// use partisan_tokio::settings::DriverConfig;
/// use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?.block_on(async {
/// let network = SimulatedNetwork::new(7);
/// let driver = DriverConfig { network: Some(network.clone()), ..DriverConfig::default() };
/// let cluster = LocalCluster::builder(3).driver(driver).start().await?;
/// cluster.join_all(Duration::from_secs(10)).await?;
///
/// let (one, other) = (cluster.node(0), cluster.node(1));
/// network.cut(one.id(), other.id());
/// one.wait_until(Duration::from_secs(60), |view| !view.is_connected(other.id())).await?;
/// network.heal();
/// one.wait_until(Duration::from_secs(60), |view| view.is_connected(other.id())).await?;
/// # Ok(())
/// # })
/// # }
/// ```
///
/// In a test, `#[tokio::test(start_paused = true)]` creates such a runtime. Each node has its own
/// IP address, so only the ports of [`Settings::listen`](crate::Settings) matter. The host part of
/// a node's name resolves to that node. Connections are not encrypted. A run is deterministic as
/// long as the application gets its time from tokio and its randomness from seeds, and uses
/// `biased;` in each `select!`.
#[derive(Clone, Debug)]
pub struct SimulatedNetwork(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    seed: Seed,
    random: Random,
    latency: (Duration, Duration),
    began: Instant,
    _thread: SimulatedThread,
    traffic: DefaultHasher,
    /// The fingerprint after each instant at which something was sent.
    history: Vec<(Duration, u64)>,
    starts: u64,
    /// Whether any machine was killed or has crashed.
    has_killed: Arc<AtomicBool>,
    hosts: Vec<SimulatedHost>,
    addresses: Addresses,
    last_port: u16,
    listeners: OrderedMap<SocketAddr, mpsc::UnboundedSender<SimulatedStream>>,
    /// The partitioned links, as (from, to). A link appears once for each overlapping cut.
    cuts: Vec<(IpAddr, IpAddr)>,
    /// The bandwidth limits of throttled links, in bytes per second.
    slow: OrderedMap<(IpAddr, IpAddr), u64>,
    regions: Regions,
    /// The ID of the next pipe. Each connection uses two.
    next_pipe_id: u64,
    /// The pipes of all connections, one for each direction.
    pipes: Vec<Weak<Mutex<Pipe>>>,
    observers: Vec<Observer>,
    node_observers: Vec<NodeObserver>,
}

/// The machine of one node. The first one has the address 10.0.0.1, the next one 10.0.0.2.
#[derive(Debug)]
struct SimulatedHost {
    node: NodeId,
    /// Unknown until the node starts.
    name: Option<NodeName>,
    programs: Vec<Arc<dyn Program>>,
    pauses: Arc<Mutex<Pauses>>,
    suspends: Suspends,
    /// How far its wall clock is ahead, in milliseconds.
    clock_offset: i64,
    is_off: bool,
    disk: SimulatedDisk,
    /// `None` if its bandwidth has no limit.
    uplink: Option<Uplink>,
}

struct Observer(Box<dyn FnMut(Duration, NetworkEvent<'_>) + Send>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

/// An event that [`SimulatedNetwork::observe`] reports. Each direction of a connection has its own
/// ID.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NetworkEvent<'a> {
    /// A node starts.
    Started(&'a NodeName),
    /// A node is killed, or its machine crashes.
    Stopped(&'a NodeName),
    /// A node sends bytes.
    Sent {
        /// The ID of this direction of the connection.
        direction: u64,
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
        /// What it sends.
        data: &'a [u8],
    },
    /// A node reads the next bytes of a connection.
    Received {
        /// The ID of this direction of the connection.
        direction: u64,
        /// How many bytes.
        length: usize,
    },
}

impl PartialEq for SimulatedNetwork {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SimulatedNetwork {}

impl SimulatedNetwork {
    /// Creates a network in which a message takes one to five milliseconds. Call this within the
    /// runtime of the nodes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut bytes = Seed::default();
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        Self(Arc::new(Mutex::new(State {
            seed: bytes,
            random: Random::fork(&bytes, "network"),
            latency: (Duration::from_millis(1), Duration::from_millis(5)),
            began: Instant::now(),
            _thread: SimulatedThread::mark(),
            traffic: DefaultHasher::new(),
            history: Vec::new(),
            starts: 0,
            has_killed: Arc::default(),
            hosts: Vec::new(),
            addresses: Addresses::default(),
            last_port: FIRST_PORT,
            listeners: OrderedMap::new(),
            cuts: Vec::new(),
            slow: OrderedMap::new(),
            regions: Regions::default(),
            next_pipe_id: 0,
            pipes: Vec::new(),
            observers: Vec::new(),
            node_observers: Vec::new(),
        })))
    }

    /// Sets the minimum and maximum one-way latency. [`SimulatedNetwork::set_region_latency`] overrides
    /// it for some nodes.
    #[must_use]
    pub fn latency(self, min: Duration, max: Duration) -> Self {
        self.0.lock().latency = (min, max.max(min));
        self
    }

    /// The nodes that have started so far, in the order of their first start.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeName> {
        self.0.lock().hosts.iter().filter_map(|host| host.name.clone()).collect()
    }

    /// Partitions two nodes from each other, like a broken cable. Connections stay open at first.
    /// Data in flight arrives after [`SimulatedNetwork::heal`].
    #[doc(alias = "partition")]
    pub fn cut(&self, one: NodeId, other: NodeId) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Stops all traffic from one node to another, while the other direction works.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        let mut state = self.0.lock();
        let cut = (state.address(from), state.address(to));
        state.cuts.push(cut);
        let is_on = true;
        state.on_disturbance(from, Disturbance::Cut(to), is_on);
    }

    /// Heals one cut from one node to another. Any overlapping cuts stay in effect.
    pub fn heal_one_way(&self, from: NodeId, to: NodeId) {
        let mut state = self.0.lock();
        let cut = (state.address(from), state.address(to));
        if let Some(place) = state.cuts.iter().position(|other| *other == cut) {
            state.cuts.swap_remove(place);
        }
        if !state.cuts.contains(&cut) {
            let is_on = false;
            state.on_disturbance(from, Disturbance::Cut(to), is_on);
        }
        drop(state);
        self.wake();
    }

    /// Limits the bandwidth of each connection from one node to another, or removes the limit if
    /// given `None`.
    #[doc(alias = "throttle")]
    pub fn slow(&self, from: NodeId, to: NodeId, bytes_per_second: Option<u64>) {
        let mut state = self.0.lock();
        let link = (state.address(from), state.address(to));
        match bytes_per_second {
            Some(speed) => state.slow.insert(link, speed.max(1)),
            None => state.slow.remove(&link),
        };
        state.on_disturbance(from, Disturbance::Slow(to), bytes_per_second.is_some());
    }

    /// Heals all partitions, and removes the limits of [`SimulatedNetwork::slow`].
    pub fn heal(&self) {
        let mut state = self.0.lock();
        let cuts = std::mem::take(&mut state.cuts);
        let slow = std::mem::take(&mut state.slow).into_keys().collect();
        for (links, kind) in [(cuts, Disturbance::Cut as fn(_) -> _), (slow, Disturbance::Slow)] {
            for link in links {
                if let Some((from, to)) = state.nodes_at(link) {
                    let is_on = false;
                    state.on_disturbance(from, kind(to), is_on);
                }
            }
        }
        drop(state);
        self.wake();
    }

    /// Delivers all data in flight now. Otherwise data that was sent on a throttled link keeps its
    /// arrival time, and may block its connection long after the limit is removed.
    ///
    /// Data between regions still takes their latency, and shares their bandwidth.
    #[doc(alias = "flush")]
    pub fn hasten(&self) {
        for shared in self.pipes() {
            let mut pipe = shared.lock();
            pipe.hasten(self);
            self.forward(&shared, &mut pipe);
        }
    }

    /// Breaks all connections between two nodes. They can connect again at once.
    pub fn reset(&self, one: NodeId, other: NodeId) {
        let mut state = self.0.lock();
        state.on_activity(one, NodeActivity::Reset(other));
        let one = state.address(one);
        let other = state.address(other);
        drop(state);
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if one != other && pipe.touches(one) && pipe.touches(other) {
                pipe.reset();
            }
        }
    }

    /// Resets one connection, as a firewall does. `direction` is the ID of either of its directions, from
    /// [`NetworkEvent::Sent`]. The sender of that direction gets an error at once. Unless `are_both_told`,
    /// the other node notices nothing, and what it sends there is lost.
    pub fn reset_connection(&self, direction: u64, are_both_told: bool) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            match pipe.id {
                id if id / 2 != direction / 2 => {}
                _ if are_both_told => pipe.reset(),
                id => pipe.lose(id != direction),
            }
        }
    }

    /// Simulates a power failure of a node's machine. Its peers are not notified: their connections
    /// go silent, and are reset when the node restarts. Its [`Disk`] keeps what was synced.
    pub fn crash(&self, node: NodeId) {
        let mut state = self.0.lock();
        let address = state.address(node);
        let host = state.host(node);
        host.is_off = true;
        host.disk.crash();
        state.on_activity(node, NodeActivity::LostPower);
        drop(state);
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            pipe.is_lost |= pipe.touches(address);
        }
        self.kill(node);
    }

    /// Simulates killing a node's OS process: its connections close immediately, and its files are
    /// unaffected.
    pub fn kill(&self, node: NodeId) {
        let mut state = self.0.lock();
        let address = state.address(node);
        state.listeners.retain(|at, _| at.ip() != address);
        state.has_killed.store(true, Ordering::Relaxed);
        let host = state.host(node);
        host.pauses.lock().kills += 1;
        host.disk.invalidate_handles();
        let programs = std::mem::take(&mut host.programs);
        let name = host.name.clone();
        if let Some(name) = &name {
            state.emit(NetworkEvent::Stopped(name));
            state.on_activity(node, NodeActivity::Killed);
        }
        drop(state);
        programs.iter().for_each(|program| program.abort());
        // Clear all pauses, because the event loop must run in order to exit.
        self.change_pauses(node, |pauses| (pauses.of_machine, pauses.of_receivers) = (0, 0));
    }

    /// The disk of a node's machine. The handle is valid until the node is killed or crashes.
    #[must_use]
    pub fn disk(&self, node: NodeId) -> Disk {
        self.0.lock().host(node).disk.disk()
    }

    /// A hash of all traffic so far: every byte, and when it was sent. Run a seed twice to check
    /// for determinism. If the hashes differ, the application has another source of time,
    /// randomness or ordering, and its failures may not be reproducible.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.lock().traffic.finish()
    }

    /// The virtual time at which this network's traffic first diverges from that of `other`, or
    /// `None` if it never does.
    #[must_use]
    pub fn first_difference(&self, other: &Self) -> Option<Duration> {
        let [one, other] = [self, other].map(|network| network.0.lock().history.clone());
        let same = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
        let next = [&one, &other].into_iter().filter_map(|history| history.get(same));
        next.map(|(at, _)| *at).min()
    }

    /// Registers a callback for every network event. It receives the time since the network was
    /// created, and must not use the network.
    pub fn observe(&self, observer: impl FnMut(Duration, NetworkEvent<'_>) + Send + 'static) {
        self.0.lock().observers.push(Observer(Box::new(observer)));
    }

    fn pipes(&self) -> Vec<Arc<Mutex<Pipe>>> {
        self.0.lock().pipes.iter().filter_map(Weak::upgrade).collect()
    }

    /// Wakes both ends of every connection, so that they recheck for partitions and pauses.
    fn wake(&self) {
        for shared in self.pipes() {
            let mut pipe = shared.lock();
            pipe.wake();
            self.forward(&shared, &mut pipe);
        }
    }

    fn is_cut(&self, from: IpAddr, to: IpAddr) -> bool {
        self.0.lock().cuts.contains(&(from, to))
    }

    fn is_slow(&self, link: (IpAddr, IpAddr)) -> bool {
        self.0.lock().slow.contains_key(&link)
    }

    fn is_paused(&self, machine: IpAddr) -> bool {
        self.0.lock().host_at(machine).is_some_and(|host| host.pauses.lock().of_machine > 0)
    }

    /// Whether a SYN from one machine gets a response from the other, even if only a refusal.
    fn is_reachable(&self, here: IpAddr, there: IpAddr) -> bool {
        let is_off = self.0.lock().host_at(there).is_some_and(|host| host.is_off);
        !is_off && !self.is_cut(here, there) && !self.is_cut(there, here)
    }

    fn delay(&self, link: (IpAddr, IpAddr)) -> Duration {
        self.0.lock().delay(link)
    }

    fn uplink(&self, machine: IpAddr) -> Option<Uplink> {
        self.0.lock().host_at(machine)?.uplink.clone()
    }

    /// Records a write.
    fn send(&self, direction: u64, (from, to): (IpAddr, IpAddr), data: &[u8]) {
        let mut state = self.0.lock();
        let at = state.began.elapsed();
        (at, from, to, data).hash(&mut state.traffic);
        let checkpoint = (at, state.traffic.finish());
        // Keep one fingerprint per instant: the last one.
        match state.history.last_mut() {
            Some(last) if last.0 == at => *last = checkpoint,
            _ => state.history.push(checkpoint),
        }
        state.emit_sent(direction, (from, to), data);
    }

    /// When `length` bytes arrive that leave their machine at `departure`. That is never before
    /// `earliest`.
    fn arrival(
        &self,
        link: (IpAddr, IpAddr),
        length: usize,
        departure: Instant,
        earliest: Instant,
    ) -> Instant {
        let mut state = self.0.lock();
        let transfer = state
            .slow
            .get(&link)
            .map_or(Duration::ZERO, |speed| Duration::from_secs_f64(length as f64 / *speed as f64));
        (departure + state.delay(link)).max(earliest) + transfer
    }

    /// Records a write that is lost because the other end of the connection has lost power.
    fn lose(&self, direction: u64, link: (IpAddr, IpAddr), data: &[u8]) {
        self.0.lock().emit_sent(direction, link, data);
    }

    fn received(&self, direction: u64, length: usize) {
        self.0.lock().emit(NetworkEvent::Received { direction, length });
    }

    /// A seed for a node.
    pub(in crate::io) fn seed(&self) -> Seed {
        let mut seed = Seed::default();
        let mut state = self.0.lock();
        seed.fill_with(|| state.random.below(256) as u8);
        seed
    }

    /// Boots a node's machine, and listens on the ports of these addresses.
    pub(in crate::io) fn bind(
        &self,
        node: &NodeName,
        addresses: &[Address],
    ) -> Result<Vec<SimulatedListener>, StartError> {
        let mut state = self.0.lock();
        let ip = state.address(node.id());

        let mut listeners = Vec::new();
        for address in addresses {
            let mut port = address.port;
            if port == 0 {
                state.last_port += 1;
                port = state.last_port;
            }
            let at = SocketAddr::new(ip, port);
            if state.listeners.get(&at).is_some_and(|listener| !listener.is_closed()) {
                return Err(StartError::AddressInUse { address: address.clone() });
            }
            let (to, accepted) = mpsc::unbounded_channel();
            state.listeners.insert(at, to);
            listeners.push(SimulatedListener { at, accepted });
        }

        state.emit(NetworkEvent::Started(node));
        let host = state.host(node.id());
        host.name = Some(node.clone());
        let was_off = std::mem::take(&mut host.is_off);
        drop(state);

        // After a power failure, the rebooted machine resets the connections that it has lost.
        if was_off {
            for pipe in &self.pipes() {
                let mut pipe = pipe.lock();
                if pipe.is_lost && pipe.touches(ip) {
                    pipe.reset();
                }
            }
        }
        Ok(listeners)
    }

    /// Resolves a host name for a node. Unless the test's resolver knows the name, it leads to a
    /// node with that host, preferably one that listens on the port.
    pub(in crate::io) async fn look_up(
        self,
        asker: NodeId,
        address: Address,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut state = self.0.lock();
        let Host::Name(wanted) = &address.host else { return Err(ErrorKind::NotFound.into()) };
        if let Some(records) = state.addresses.resolve(asker, wanted) {
            return Ok(records.into_iter().map(|ip| SocketAddr::new(ip, address.port)).collect());
        }

        let is_wanted =
            |host: &SimulatedHost| host.name.as_ref().and_then(NodeName::host) == Some(&**wanted);
        let hosts = state.hosts.iter().zip(0..).filter(|(host, _)| is_wanted(host));
        let candidates = hosts.map(|(_, number)| SocketAddr::new(ip(number), address.port));
        let listens = |at: &SocketAddr| state.listeners.contains_key(at);
        let target = candidates.clone().find(listens).or_else(|| candidates.clone().next());
        target.map(|target| vec![target]).ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Connects a node to an address.
    pub(in crate::io) async fn connect(
        self,
        from: NodeId,
        to: SocketAddr,
    ) -> io::Result<SimulatedStream> {
        let here = self.0.lock().address(from);
        let to = self.route(from, to);
        // The two delays model the SYN and its response.
        sleep(self.delay((here, to.ip()))).await;
        while !self.is_reachable(here, to.ip()) {
            sleep(DIAL_RETRY_INTERVAL).await;
        }
        let listener = self.0.lock().listeners.get(&to).cloned();
        let (client, server) = self.connection(here, to.ip());
        let accepted = listener.is_some_and(|listener| listener.send(server).is_ok());
        sleep(self.delay((to.ip(), here))).await;
        if accepted { Ok(client) } else { Err(ErrorKind::ConnectionRefused.into()) }
    }

    /// Both ends of a new connection.
    fn connection(&self, one: IpAddr, other: IpAddr) -> (SimulatedStream, SimulatedStream) {
        let mut state = self.0.lock();
        let (client, server) = connection(self, state.next_pipe_id, one, other);
        state.next_pipe_id += 2;
        state.pipes.retain(|pipe| pipe.strong_count() > 0);
        state.pipes.extend(client.pipes().map(Arc::downgrade));
        (client, server)
    }
}

impl State {
    /// The machine of a node. Nodes get machines in the order in which they are first mentioned.
    fn host(&mut self, node: NodeId) -> &mut SimulatedHost {
        let number = self.number(node);
        &mut self.hosts[number]
    }

    fn number(&mut self, node: NodeId) -> usize {
        let known = self.hosts.iter().position(|host| host.node == node);
        known.unwrap_or_else(|| {
            // Derive the disk's seed from the node's ID, so that each disk loses different data.
            let mut seed = self.seed;
            seed[8..16].copy_from_slice(&node.as_u64().to_le_bytes());
            let disk = SimulatedDisk::new(&seed);
            self.hosts.push(SimulatedHost {
                node,
                name: None,
                programs: Vec::new(),
                pauses: Arc::default(),
                suspends: Suspends::default(),
                clock_offset: 0,
                is_off: false,
                disk,
                uplink: None,
            });
            self.hosts.len() - 1
        })
    }

    fn address(&mut self, node: NodeId) -> IpAddr {
        ip(self.number(node) as u32)
    }

    fn host_at(&self, at: IpAddr) -> Option<&SimulatedHost> {
        let IpAddr::V4(at) = at else { return None };
        self.hosts.get(u32::from(at).checked_sub(FIRST_ADDRESS)? as usize)
    }

    fn node_at(&self, at: IpAddr) -> Option<NodeId> {
        self.host_at(at).map(|host| host.node)
    }

    fn nodes_at(&self, (from, to): (IpAddr, IpAddr)) -> Option<(NodeId, NodeId)> {
        self.node_at(from).zip(self.node_at(to))
    }

    fn delay(&mut self, link: (IpAddr, IpAddr)) -> Duration {
        let (min, max) = self.region_latency(link).unwrap_or(self.latency);
        min + self.random.up_to(max - min)
    }

    fn emit_sent(&mut self, direction: u64, link: (IpAddr, IpAddr), data: &[u8]) {
        if let Some((from, to)) = self.nodes_at(link) {
            self.emit(NetworkEvent::Sent { direction, from, to, data });
        }
    }

    fn emit(&mut self, event: NetworkEvent<'_>) {
        for Observer(observer) in &mut self.observers {
            observer(self.began.elapsed(), event.clone());
        }
    }
}

/// The address of a machine.
fn ip(number: u32) -> IpAddr {
    Ipv4Addr::from(FIRST_ADDRESS + number).into()
}
