//! Tests of the explorer, a bounded model checker. It must cover every run within its scope, and
//! clusters must keep their guarantees in each of those runs.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::BytesMut;
use partisan_proto::Duration;
use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig,
};
use partisan_proto::wire::{self, Decoded, Frame};
use partisan_sim::explore::cluster::{Cluster, Host, Load, Packet};
use partisan_sim::explore::protocols::examples;
use partisan_sim::explore::{
    Conversation, Covered, Fault, Machine, Nodes, Order, Output, Scope, explore,
};
use partisan_sim::internals::draw::mix;
use partisan_sim::tier;

/// A synthetic protocol in which a node's state is a hash of all messages that it has received, in
/// order, so any reordering shows. The hash also decides what the node sends.
struct Chaos {
    seed: u64,
    /// The states of the nodes at the end of each run.
    ends: RefCell<BTreeSet<Vec<u64>>>,
}

impl Machine for Chaos {
    type Node = u64;
    /// A payload, and how many more hops of messages it may trigger.
    type Message = (u64, u32);

    fn nodes(&self) -> usize {
        3
    }

    fn start(&self, out: &mut Output<Self::Message>) -> u64 {
        let me = out.me() as u64;
        if me < 2 {
            self.react(mix(self.seed ^ me), 2, out);
        }
        me
    }

    fn on_message(
        &self,
        node: &mut u64,
        from: usize,
        (number, left): (u64, u32),
        out: &mut Output<Self::Message>,
    ) {
        *node = mix(*node ^ number ^ from as u64);
        self.react(*node, left, out);
    }

    fn on_crash(&self, node: &mut u64, out: &mut Output<Self::Message>) {
        self.react(*node, 1, out);
    }

    fn check_end(&self, nodes: &Nodes<'_, u64>) -> Result<(), String> {
        self.ends.borrow_mut().insert(nodes.all().map(|(_, node)| *node).collect());
        Ok(())
    }
}

impl Chaos {
    /// Derives from the bits of `hash` which other nodes get a message, and whether to set a timer.
    fn react(&self, hash: u64, left: u32, out: &mut Output<(u64, u32)>) {
        for (bit, to) in [1, 2].map(|step| (step, (out.me() + step) % 3)) {
            if left > 0 && hash >> (8 * bit) & 3 != 0 {
                out.send(to, (hash >> 60, left - 1));
            }
        }
        if left > 1 && hash & 7 == 0 {
            out.after(Duration::from_secs(1), (7, left - 1));
        }
    }
}

/// The reduced search must reach the same final states as the search of all interleavings.
#[test]
fn partial_order_reduction_misses_no_final_state() {
    let mut compared = 0;
    let mut fewer = 0;
    for (seed, faults) in (0..40).map(|seed| (seed, usize::from(seed % 4 == 0))) {
        let run = |every_moment| {
            let chaos = Chaos { seed, ends: RefCell::default() };
            let kinds = vec![Fault::Loss, Fault::Crash, Fault::Restart];
            let scope =
                Scope { faults, kinds, every_moment, max_states: 5_000, ..Scope::default() };
            let explored = explore(&chaos, &scope);
            explored.is_exhausted().then(|| (explored.states, chaos.ends.into_inner()))
        };

        if let Some((all, expected)) = run(true)
            && let Some((some, found)) = run(false)
        {
            assert_eq!(found, expected, "seed {seed} with {faults} faults");
            compared += 1;
            fewer += u32::from(some < all);
        }
    }
    assert!(compared > 20 && fewer > 10, "{fewer} of {compared} were reduced");
}

fn managers() -> [ManagerConfig; 6] {
    let scamp = |strategy| {
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
    };
    [
        ManagerConfig::default(),
        ManagerConfig::Static(StaticConfig::default()),
        ManagerConfig::ClientServer(ClientServerConfig::default()),
        ManagerConfig::from(HyParViewConfig::default()),
        scamp(StrategyConfig::ScampV1(ScampConfig::default())),
        scamp(StrategyConfig::ScampV2(ScampConfig::default())),
    ]
}

#[test]
#[ignore = "long tier"]
fn every_manager_keeps_its_guarantees_in_every_run_of_two_nodes_with_a_fault() {
    let loads = [Load::Leave, Load::Deliver, Load::Monitor, Load::Call];
    for (number, manager) in managers().into_iter().enumerate() {
        // In the quick tier, each manager gets one of the loads.
        for load in loads.into_iter().cycle().skip(number).take(tier::pick(1, loads.len())) {
            let cluster = Cluster::new(2, &manager, load);
            let explored = explore(&cluster, &cluster.scope(1));
            let wrong = explored.counterexample.map(|run| run.to_string());
            assert_eq!(wrong, None, "{load:?} with {manager:?}");
            assert!(explored.states > 100 && explored.covered == Covered::Everything);
        }
    }
}

#[test]
#[ignore = "long tier"]
fn every_manager_keeps_its_guarantees_with_several_nodes_and_a_fault() {
    for manager in managers() {
        let cluster = Cluster::new(tier::pick(3, 4), &manager, Load::Call);
        let explored = explore(&cluster, &cluster.scope(1));
        let wrong = explored.counterexample.as_ref().map(|run| run.wrong.as_str());
        assert_eq!(wrong, None, "{manager:?}");
        assert!(explored.is_exhausted(), "{explored}");
    }
}

#[test]
#[ignore = "long tier"]
fn a_broadcast_reaches_three_nodes_in_every_order() {
    let cluster = Cluster::new(3, &ManagerConfig::default(), Load::Broadcast);
    let scope = Scope { order: Order::Connection, ..cluster.scope(0) };
    let explored = explore(&cluster, &scope);
    assert!(explored.is_exhausted() && explored.states > 1_000, "{explored}");
}

/// A cluster that drops all frames of certain kinds. If no kind is given, its connections instead
/// lose single frames and stay open, which TCP never does.
struct Lossy {
    cluster: Cluster,
    /// The kinds of frames that are always dropped once the workload has begun.
    dropped_kinds: &'static [&'static str],
}

impl Machine for Lossy {
    type Node = Host;
    type Message = Packet;

    fn nodes(&self) -> usize {
        self.cluster.nodes()
    }

    fn start(&self, out: &mut Output<Packet>) -> Host {
        self.cluster.start(out)
    }

    fn on_message(&self, host: &mut Host, from: usize, packet: Packet, out: &mut Output<Packet>) {
        let text = format!("{packet:?}");
        let formed = u128::from(out.now().as_nanos()) >= self.cluster.scope(0).begin.as_nanos();
        if !formed || !self.dropped_kinds.iter().any(|name| text.starts_with(name)) {
            self.cluster.on_message(host, from, packet, out);
        }
    }

    fn instead_of(&self, lost: &Packet) -> Option<Packet> {
        if self.dropped_kinds.is_empty() { None } else { self.cluster.instead_of(lost) }
    }

    fn check_end(&self, nodes: &Nodes<'_, Host>) -> Result<(), String> {
        self.cluster.check_end(nodes)
    }
}

/// Explores a [`Lossy`] cluster with up to `faults` losses, and returns a failing run if there is
/// one.
fn counterexample_with_losses(
    (nodes, manager, load): (usize, ManagerConfig, Load),
    dropped_kinds: &'static [&'static str],
    faults: usize,
) -> Option<Conversation> {
    let lossy = Lossy { cluster: Cluster::new(nodes, &manager, load), dropped_kinds };
    let scope = Scope { kinds: vec![Fault::Loss], ..lossy.cluster.scope(faults) };
    explore(&lossy, &scope).counterexample
}

#[test]
#[ignore = "long tier"]
fn dropping_all_frames_of_one_kind_violates_a_guarantee() {
    let [mesh, _, _, hyparview, ..] = managers();
    for (cluster, dropped_kinds, faults, wrong) in [
        ((2, mesh.clone(), Load::Monitor), &["Signal"][..], 0, "the monitor did not fire"),
        ((2, mesh.clone(), Load::Deliver), &["Acknowledge"], 0, "n0 got the answers []"),
        ((2, mesh.clone(), Load::Broadcast), &["Broadcast"], 0, "n1 misses the broadcast"),
        ((2, mesh, Load::Join), &["Accept"], 0, "n0 is connected to no node"),
        // No neighbor is found again after a connection broke.
        ((2, hyparview, Load::Deliver), &["HyParView Neighbor"], 1, "n0 are apart from n1"),
    ] {
        let run = counterexample_with_losses(cluster, dropped_kinds, faults).expect(wrong);
        assert!(run.wrong.contains(wrong), "without {dropped_kinds:?}: {run}");
        assert_eq!(run.faults(), faults);
    }
}

#[test]
fn a_frame_that_is_lost_without_notice_breaks_monitors() {
    let run = counterexample_with_losses((2, ManagerConfig::default(), Load::Monitor), &[], 1)
        .expect("one lost frame is enough");
    assert_eq!((run.wrong.as_str(), run.faults()), ("the monitor did not fire", 1));

    let text = run.to_string();
    assert!(text.contains("monitor the server of n1") && text.contains("(FAULT: lost)"), "{text}");
    let picture = run.picture().inline();
    assert!(picture.contains(" lost: ") && picture.contains("steps"), "{picture}");
}

/// A cluster with broken deduplication. A retransmitted acknowledged message gets a new sequence
/// number, so the receiver takes it for a new message.
struct Renumbering(Cluster);

impl Machine for Renumbering {
    type Node = (Host, BTreeSet<u64>);
    type Message = Packet;

    fn nodes(&self) -> usize {
        self.0.nodes()
    }

    fn start(&self, out: &mut Output<Packet>) -> Self::Node {
        (self.0.start(out), BTreeSet::new())
    }

    fn on_message(
        &self,
        (host, seen): &mut Self::Node,
        from: usize,
        mut packet: Packet,
        out: &mut Output<Packet>,
    ) {
        if let Packet::Frame(_, bytes) = &mut packet
            && let Ok(Decoded::Frame(Frame::Reliable { mut header, payload })) =
                wire::decode(&mut BytesMut::from(&bytes[..]), u32::MAX)
            && !seen.insert(header.sequence)
        {
            header.sequence += 100;
            let mut buffer = Vec::new();
            wire::encode(&Frame::Reliable { header, payload }, &mut buffer);
            *bytes = buffer.into();
        }
        self.0.on_message(host, from, packet, out);
    }

    fn instead_of(&self, lost: &Packet) -> Option<Packet> {
        self.0.instead_of(lost)
    }
}

#[test]
fn renumbered_retransmissions_are_delivered_twice_after_a_loss() {
    let cluster = Cluster::new(2, &ManagerConfig::default(), Load::Deliver);
    let scope = |faults| Scope { kinds: vec![Fault::Loss], ..cluster.scope(faults) };
    let renumbering = Renumbering(cluster.clone());
    assert!(explore(&renumbering, &scope(0)).is_exhausted());

    let run = explore(&renumbering, &scope(1)).counterexample.expect("a lost acknowledgement");
    assert!(run.wrong.starts_with("message 1 arrives after [1"), "{run}");
    assert!(run.to_string().contains("Acknowledge"), "{run}");
}

#[test]
#[ignore = "long tier"]
fn each_example_protocol_fails_with_its_known_number_of_faults() {
    for example in examples() {
        let explored = example.explore(example.faults.unwrap_or(2));
        assert_ne!(explored.covered, Covered::UpToLimit, "{}", example.name);
        let run = explored.counterexample;
        let faults = run.as_ref().map(Conversation::faults);
        let text = run.map(|run| run.to_string()).unwrap_or_default();
        assert_eq!(faults, example.faults, "{}\n{text}", example.name);
    }
}

#[test]
fn the_search_stops_at_the_state_limit_and_reports_it() {
    let cluster = Cluster::new(2, &ManagerConfig::default(), Load::Join);
    let scope = Scope { max_states: 100, ..cluster.scope(2) };
    let explored = explore(&cluster, &scope);
    assert_eq!(explored.covered, Covered::UpToLimit);
    assert!(explored.to_string().contains("a limit was reached"), "{explored}");
}
