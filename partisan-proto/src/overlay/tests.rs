//! Tests of overlays on a simulated network with delays and faults.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;

use super::*;
use crate::config::{
    ClientServerConfig, HyParViewConfig, PluggableConfig, ScampConfig, Secret, StaticConfig,
    StaticPeer, StrategyConfig,
};
use crate::processes::testing::hex;
use crate::types::{Duration, Random};

const SECOND: Duration = Duration::from_secs(1);

/// A simulated network. Each node is named after its index, and each link has a fixed delay of 1 to
/// 50 ms.
struct Net {
    now: Instant,
    random: Random,
    nodes: Vec<Option<Overlay>>,
    configure: fn(usize, &mut OverlayOptions),
    /// The sender, receiver and bytes of each message, keyed by arrival time and then send order.
    in_flight: BTreeMap<(Instant, u64), (usize, usize, Vec<u8>)>,
    sent: u64,
    /// The probability that a message is lost, and also the probability that it is duplicated.
    fault_probability: f64,
    /// The slow links, by sender and receiver: their bytes per second, and when they are idle again.
    slow_links: BTreeMap<(usize, usize), (u32, Instant)>,
    /// Whether the transport ignores `Connect`, because it has kept the link.
    keeps_links: bool,
    stored: BTreeMap<usize, Bytes>,
    /// The outputs that the network does not handle itself, each with its node.
    seen: Vec<(usize, Output)>,
}

fn name(node: usize) -> NodeName {
    NodeName::new(&node.to_string()).unwrap()
}

impl Net {
    fn new(seed: u8, count: usize, configure: fn(usize, &mut OverlayOptions)) -> Self {
        let mut net = Self {
            now: Instant::ZERO,
            random: Random::fork(&[seed; 32], "net"),
            nodes: (0..count).map(|_| None).collect(),
            configure,
            in_flight: BTreeMap::new(),
            sent: 0,
            fault_probability: 0.0,
            slow_links: BTreeMap::new(),
            keeps_links: false,
            stored: BTreeMap::new(),
            seen: Vec::new(),
        };
        (0..count).for_each(|node| net.start(node));
        net
    }

    fn joined(seed: u8, count: usize, configure: fn(usize, &mut OverlayOptions)) -> Self {
        let mut net = Self::new(seed, count, configure);
        for node in 1..count {
            net.call(node, |it, now| it.join(now, name(0))).unwrap();
            net.run_for(SECOND / 5);
        }
        net.run_for(10 * SECOND);
        net
    }

    fn start(&mut self, node: usize) {
        let seed = [(); 32].map(|()| self.random.below(256) as u8);
        let incarnation = Incarnation(1 + self.now.as_nanos() / 1_000_000);
        let mut options = OverlayOptions::new(name(node), incarnation, seed);
        options.snapshot = self.stored.get(&node).map(|bytes| Snapshot::decode(bytes).unwrap());
        (self.configure)(node, &mut options);
        self.nodes[node] = Some(Overlay::start(self.now, options).unwrap());
        self.call(node, |_, _| {});
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node] = None;
        for other in self.live() {
            self.call(other, |it, now| it.on_link_down(now, &name(node)));
        }
    }

    fn live(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some()).collect()
    }

    fn node(&self, node: usize) -> &Overlay {
        self.nodes[node].as_ref().unwrap()
    }

    fn call<R>(&mut self, from: usize, call: impl FnOnce(&mut Overlay, Instant) -> R) -> R {
        let now = self.now;
        let mut overlay = self.nodes[from].take().unwrap();
        let result = call(&mut overlay, now);
        while let Some(output) = overlay.poll_output() {
            let number = |peer: &NodeName| peer.as_str().parse::<usize>().unwrap();
            match output {
                Output::Connect(_) if self.keeps_links => {}
                Output::Connect(peer) if self.nodes[number(&peer)].is_some() => {
                    overlay.on_link_up(now, &peer);
                }
                Output::Connect(peer) => overlay.on_link_down(now, &peer),
                Output::Send(peer, message) => self.send(from, number(&peer), &message),
                Output::Store(bytes) => _ = self.stored.insert(from, bytes),
                other => self.seen.push((from, other)),
            }
        }
        self.nodes[from] = Some(overlay);
        result
    }

    fn send(&mut self, from: usize, to: usize, message: &[u8]) {
        let [is_lost, is_repeated] = [(); 2].map(|()| self.random.chance(self.fault_probability));
        let mut delay = Duration::from_millis(1 + (from * to * 7 + from + to) as u64 % 50);
        if let Some((rate, idle_at)) = self.slow_links.get_mut(&(from, to)) {
            *idle_at = self.now.max(*idle_at) + SECOND * message.len() as u32 / *rate;
            delay += idle_at.since(self.now);
        }
        for _ in 0..usize::from(!is_lost) + usize::from(is_repeated) {
            self.sent += 1;
            self.in_flight.insert((self.now + delay, self.sent), (from, to, message.to_vec()));
        }
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let wake = |node: usize| Some((self.nodes[node].as_ref()?.wake_at()?, node));
            let timer = (0..self.nodes.len()).filter_map(wake).min().filter(|(at, _)| *at <= end);
            let until = timer.map_or(end, |(at, _)| at);
            if let Some(next) = self.in_flight.first_entry().filter(|it| it.key().0 <= until) {
                let ((at, _), (from, to, message)) = next.remove_entry();
                self.now = self.now.max(at);
                if self.nodes[to].is_some() {
                    self.call(to, |it, now| it.on_message(now, &name(from), &message)).unwrap();
                }
                continue;
            }
            self.now = self.now.max(until);
            let Some((_, node)) = timer else { return };
            self.call(node, Overlay::on_wake);
        }
    }

    /// Sends a broadcast, and returns the nodes that receive it, once for each delivery.
    fn broadcast_receivers(&mut self, sender: usize) -> Vec<usize> {
        self.seen.clear();
        self.call(sender, |it, now| it.broadcast(now, "news")).unwrap();
        self.run_for(5 * SECOND);
        let delivered = self.seen.iter().filter(|(_, it)| matches!(it, Output::Deliver(_)));
        let mut nodes: Vec<_> = delivered.map(|(node, _)| *node).collect();
        nodes.sort_unstable();
        nodes
    }

    fn has_seen(&self, node: usize, text: &str) -> bool {
        self.seen.iter().any(|(at, output)| *at == node && format!("{output:?}").contains(text))
    }
}

fn full_mesh(_: usize, _: &mut OverlayOptions) {}

fn hyparview(_: usize, options: &mut OverlayOptions) {
    options.config.manager = HyParViewConfig::default().into();
}

fn scamp(_: usize, options: &mut OverlayOptions) {
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    options.config.manager =
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
}

fn star(node: usize, options: &mut OverlayOptions) {
    let config = ClientServerConfig::default();
    options.tags =
        vec![if node < 3 { config.server_tag.clone() } else { config.client_tag.clone() }];
    options.config.manager = ManagerConfig::ClientServer(config);
}

/// Each node lists its two neighbors in a ring of eight.
fn ring(node: usize, options: &mut OverlayOptions) {
    let peer = |step| StaticPeer { name: name((node + step) % 8), addresses: Vec::new() };
    let peers = vec![peer(1), peer(7)];
    options.config.manager = ManagerConfig::Static(StaticConfig { peers, ..Default::default() });
}

#[test]
#[ignore = "long tier"]
fn every_manager_delivers_each_broadcast_once_despite_crashes_and_restarts() {
    type Configure = fn(usize, &mut OverlayOptions);
    let managers: [(usize, Configure); 4] =
        [(10, full_mesh), (40, hyparview), (20, scamp), (20, star)];
    for (seed, (count, configure)) in (0..8).zip(managers.into_iter().cycle()) {
        let mut net = Net::joined(seed, count, configure);
        assert_eq!(net.broadcast_receivers(1), net.live(), "seed {seed}");

        let crashed = [0, count / 2, count - 1];
        crashed.into_iter().for_each(|node| net.crash(node));
        net.run_for(20 * SECOND);
        assert_eq!(net.broadcast_receivers(4), net.live(), "seed {seed}");

        crashed.into_iter().for_each(|node| net.start(node));
        net.run_for(40 * SECOND);
        assert_eq!(net.broadcast_receivers(0), net.live(), "seed {seed}");
    }
}

#[test]
fn plumtree_runs_alone_over_listed_peers() {
    let mut net = Net::new(0, 8, ring);
    net.run_for(5 * SECOND);
    assert!(net.live().into_iter().all(|node| net.node(node).neighbors().len() == 2));
    assert_eq!(net.broadcast_receivers(3), net.live());
}

#[test]
fn plumtree_sends_nothing_without_broadcasts() {
    let mut net = Net::new(0, 8, |node, options| {
        ring(node, options);
        options.config.connections.keep_alive.enabled = false;
    });
    net.run_for(5 * SECOND);

    let sent = net.sent;
    net.run_for(600 * SECOND);
    assert_eq!(net.sent, sent, "the static manager sends nothing");
}

#[test]
#[ignore = "long tier"]
fn an_overlay_recovers_from_a_transport_that_loses_and_repeats_messages() {
    for seed in 0..6 {
        let mut net = Net::joined(seed, 12, hyparview);
        net.fault_probability = 0.05;
        for sender in 0..6 {
            // The broadcast may be refused, because the sender may have lost all its neighbors.
            _ = net.call(sender, |it, now| it.broadcast(now, "news"));
            net.run_for(5 * SECOND);
        }
        assert!(net.seen.iter().any(|(_, it)| format!("{it:?}").contains("Broken")));

        net.fault_probability = 0.0;
        net.run_for(90 * SECOND);
        assert_eq!(net.broadcast_receivers(5), net.live(), "seed {seed}");
    }
}

#[test]
fn a_transport_may_keep_a_link_after_a_disconnect() {
    let mut net = Net::joined(0, 2, full_mesh);
    net.keeps_links = true;

    net.call(0, |it, now| it.command(now, Command::Disconnect(name(1).id())));
    net.run_for(10 * SECOND);

    assert!(net.seen.contains(&(0, Output::Disconnect(name(1)))));
    assert_eq!(net.broadcast_receivers(0), [0, 1]);
}

#[test]
fn a_silent_link_is_detected_by_default_and_its_peer_keeps_its_name() {
    let mut net = Net::joined(0, 6, hyparview);

    // Unlike `crash`, this reports no link as down.
    net.nodes[1] = None;
    net.run_for(12 * SECOND);
    assert!(net.has_seen(0, "PingTimeout"));

    // Node 9 has never existed.
    let names = [0, 1, 2, 9].map(|node| net.node(0).name_of(name(node).id()));
    assert_eq!(names, [Some(name(0)), Some(name(1)), Some(name(2)), None]);
}

#[test]
fn two_nodes_that_join_each_other_at_once_get_one_session_and_keep_their_link() {
    let mut net = Net::new(0, 2, full_mesh);
    (0..2).for_each(|node| net.call(node, |it, now| it.join(now, name(1 - node))).unwrap());
    net.run_for(10 * SECOND);

    let sessions = net.seen.iter().filter(|(_, it)| format!("{it:?}").contains("NodeUp"));
    assert_eq!(sessions.count(), 2, "one at each node");
    assert!(!net.has_seen(0, "Disconnect(") && !net.has_seen(1, "Disconnect("));
}

#[test]
fn a_node_that_leaves_closes_its_links_and_other_commands_are_refused() {
    let mut net = Net::joined(0, 3, full_mesh);
    let ticket = net.call(2, |it, now| it.command(now, Command::Leave));
    net.call(1, |it, now| it.command(now, Command::HandOver));
    net.run_for(SECOND);

    assert!(net.seen.contains(&(2, Output::Reply(ticket, Ok(Answer::Done)))));
    assert!(net.seen.contains(&(2, Output::Disconnect(name(0)))));
    assert!(net.seen.contains(&(0, Output::Disconnect(name(2)))));
    assert!(net.has_seen(1, "NotSupported"));
    assert_eq!(net.node(0).manager().members().len(), 2);

    net.call(0, |it, now| it.command(now, Command::Stop));
    assert_eq!(net.node(0).wake_at(), None);
    assert_eq!(net.call(0, |it, now| it.broadcast(now, "")), Err(CommandError::Stopping));
}

#[test]
fn a_peer_needs_the_secret() {
    let net = Net::joined(0, 3, |node, options| {
        options.config.secret =
            Some(Secret(["the secret of 0 and 1", "the secret of node 2"][node / 2].into()));
    });
    assert_eq!([0, 1, 2].map(|node| net.node(node).neighbors().len()), [1, 1, 0]);
}

#[test]
fn a_cache_of_broadcasts_waits_for_a_congested_neighbor_and_further_ones_are_refused() {
    let mut net = Net::joined(0, 2, full_mesh);
    assert_eq!(net.broadcast_receivers(0), [0, 1]);

    net.call(0, |it, _| it.set_congested(&name(1), true));
    let payload = Bytes::from(alloc::vec![7; 1 << 20]);
    let mut send = || net.call(0, |it, now| it.broadcast(now, payload.clone()));
    assert_eq!(core::iter::from_fn(|| send().ok()).count(), 19);
    assert_eq!(send(), Err(CommandError::QueueFull(name(1).id())));

    // Once the congestion ends, the 19 accepted broadcasts follow the first one.
    net.call(0, |it, _| it.set_congested(&name(1), false));
    let sent = |net: &mut Net| net.node(0).broadcast.counters().payloads;
    assert!(sent(&mut net) > 1);
    net.broadcast_receivers(1);
    assert_eq!(sent(&mut net), 1 + 19);
    assert_eq!(net.broadcast_receivers(0), [0, 1]);
}

fn alone(node: usize) -> Overlay {
    let options = OverlayOptions::new(name(node), Incarnation(1), [node as u8; 32]);
    Overlay::start(Instant::ZERO, options).unwrap()
}

fn outputs(overlay: &mut Overlay) -> Vec<Output> {
    let is_for_transport = |it: &Output| !matches!(it, Output::Notify(_) | Output::Store(_));
    core::iter::from_fn(|| overlay.poll_output()).filter(is_for_transport).collect()
}

/// The first message of node 0 to node 1.
fn hello() -> Vec<u8> {
    let mut overlay = alone(0);
    overlay.join(Instant::ZERO, name(1)).unwrap();
    assert_eq!(outputs(&mut overlay), [Output::Connect(name(1))]);
    overlay.on_link_up(Instant::ZERO, &name(1));
    let Some(Output::Send(_, hello)) = outputs(&mut overlay).pop() else { unreachable!() };
    hello
}

#[test]
fn a_hello_whose_name_does_not_match_the_link_is_reset() {
    let hello = hello();
    let mut overlay = alone(1);
    overlay.on_message(Instant::ZERO, &name(2), &hello).unwrap();

    // The acceptor's role, the hello's connection number, sequence number 0, and no frame.
    let reset = [&[1], &hello[1..5], &[0; 4]].concat();
    assert_eq!(outputs(&mut overlay), [Output::Send(name(2), reset)]);
}

#[test]
fn the_message_format_is_stable_and_corrupt_messages_are_errors() {
    let hello = hello();
    assert_eq!(hex(&hello[..22]), "003c0a0569000000000000006900504152544953414e");

    let mut overlay = alone(1);
    // A truncated header, a truncated frame, a trailing byte, and another protocol.
    let damaged = [&hello[..5], &hello[..20], &[&hello[..], &[0]].concat(), b"GET / HTTP/1.1"];
    for message in damaged {
        assert!(overlay.on_message(Instant::ZERO, &name(0), message).is_err());
    }
    assert_eq!(outputs(&mut overlay), []);
}

#[test]
fn a_link_that_never_comes_up_times_out_and_is_retried() {
    let mut overlay = alone(0);
    overlay.join(Instant::ZERO, name(1)).unwrap();
    [5, 7].into_iter().for_each(|second| overlay.on_wake(Instant::from_secs(second)));

    let [connect, disconnect] = [Output::Connect, Output::Disconnect].map(|output| output(name(1)));
    let mut outputs = outputs(&mut overlay);
    assert!(matches!(outputs.remove(1), Output::Send(..)), "the transport may have kept the link");
    assert_eq!(outputs, [connect.clone(), disconnect, connect]);
}

/// Node 0 broadcasts as fast as it may, while node 2 receives at `rate` and keeps sending short
/// broadcasts of its own. Returns the network, and for how long node 0 was sending.
fn flood_beside_a_slow_link(rate: u32, count: usize, payload: usize) -> (Net, Duration) {
    let mut net = Net::joined(1, 3, |_, options| {
        options.config.broadcast.cache.bytes = 4 << 20;
        options.config.broadcast.cache.messages = 100;
    });
    net.broadcast_receivers(0);
    net.slow_links.extend([0, 1].map(|from| ((from, 2), (rate, net.now))));
    net.seen.clear();
    let began = net.now;
    let payload = Bytes::from(vec![7; payload]);
    for _ in 0..count {
        while net.call(0, |it, now| it.broadcast(now, payload.clone())).is_err() {
            net.call(2, |it, now| it.broadcast(now, "")).unwrap();
            net.run_for(SECOND / 10);
        }
    }
    let took = net.now.since(began);
    (net, took)
}

fn count_payloads(net: &Net, node: usize) -> usize {
    let is_payload = |it: &Output| matches!(it, Output::Deliver(it) if !it.payload.is_empty());
    net.seen.iter().filter(|(at, output)| *at == node && is_payload(output)).count()
}

#[test]
#[ignore = "long tier"]
fn a_link_above_the_minimum_rate_loses_nothing_although_polls_wait_behind_payloads() {
    let (mut net, _) = flood_beside_a_slow_link(400_000, 300, 100_000);
    net.run_for(40 * SECOND);
    assert_eq!([1, 2].map(|node| count_payloads(&net, node)), [300; 2]);
}

#[test]
fn a_slow_node_is_skipped_although_its_own_broadcasts_arrive() {
    let (mut net, took) = flood_beside_a_slow_link(30_000, 300, 50_000);
    assert!(took < 90 * SECOND, "at its rate, this would take 500 s, and it took {took:?}");
    net.run_for(5 * SECOND);
    assert_eq!(count_payloads(&net, 1), 300);
}
