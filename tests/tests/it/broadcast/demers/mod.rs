//! The epidemic protocols of Demers et al. (Epidemic algorithms for replicated database
//! maintenance, PODC 1987) and their known counterexamples. Partisan uses them to test its fault
//! injection. The tests try all sets of lost messages, the smallest first. They must find each
//! known counterexample, and none where none exists.

mod protocols;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use partisan_proto::interface::SpawnOptions;
use partisan_proto::types::Target;
use partisan_proto::wire::{Destination, Frame};
use partisan_proto::{ChannelId, Command, Config, Duration, Send};
use partisan_sim::network::rules::{InFlight, Verdict};
use partisan_sim::tier;
use partisan_tests::{Cluster, Simulated};
use protocols::{FANOUT, Gossiper, Protocol, Rumor, Rumors, name, new};

const NODES: usize = 4;
/// The rumor of the tests. Node 0 learns it first.
const RUMOR: Rumor = 7;
/// The time within which all nodes have the rumor, according to Erlang Partisan's model.
const BOUND: Duration = Duration::from_secs(5);
/// Within this time every retransmission has arrived.
const LONG: Duration = Duration::from_secs(65);
/// Only this many messages, the first ones sent, are candidates for loss.
const LOSSY_MESSAGES: usize = 9;

/// The faults of a trial.
#[derive(Clone, Debug, Default)]
struct Faults {
    /// The lost protocol messages, numbered in the order of sending.
    lost: BTreeSet<usize>,
    /// All protocol messages between node 0 and this node are lost.
    cut: Option<usize>,
    /// Node 0 dies a second after it learned the rumor.
    crash: bool,
}

/// A cluster in which node 0 has just learned a rumor.
struct Trial {
    cluster: Simulated,
    known_rumors: Vec<Rumors>,
}

impl Trial {
    /// The live nodes that have the rumor after this time.
    fn reached(mut self, after: Duration) -> BTreeSet<usize> {
        self.cluster.world.run_for(after);
        let knows =
            |node: &usize| self.known_rumors[*node].lock().expect("not poisoned").contains(&RUMOR);
        self.cluster.world.live().filter(knows).collect()
    }

    /// Whether all nodes have the rumor in time.
    fn reaches_all_in_time(self) -> bool {
        self.reached(BOUND).len() == NODES
    }

    /// Whether all nodes have the rumor in the end.
    fn reaches_all(self) -> bool {
        self.reached(LONG).len() == NODES
    }
}

/// Gives a rumor to node 0 of a full mesh, and injects the faults.
fn trial(protocol: Protocol, seed: u64, faults: &Faults) -> Trial {
    let mut cluster = Simulated::new(seed);
    cluster.form(NODES, &Config::default());
    let all: Vec<_> = (0..NODES).map(|node| cluster.id(node)).collect();
    let known_rumors: Vec<Rumors> = (0..NODES).map(|_| Rumors::default()).collect();
    for (node, known_rumors) in known_rumors.iter().enumerate() {
        let draws = seed * NODES as u64 + node as u64 + 1;
        let gossiper = Gossiper::new(protocol, all.clone(), known_rumors.clone(), draws);
        let options = SpawnOptions { name: Some(name()), ..SpawnOptions::default() };
        cluster.world.spawn_with(node, Box::new(gossiper), options).expect("the node is alive");
    }

    drop_messages(&mut cluster, faults.clone());
    let destination = Destination::of(&Target::Name(all[0], name()));
    let channel = ChannelId::DEFAULT;
    let payload = new(RUMOR);
    let send = Send { to: all[0], channel, key: None, destination, relay: false, payload };
    cluster.ask(0, Command::Send(send));

    if faults.crash {
        cluster.world.run_for(Duration::from_secs(1));
        cluster.crash(0);
    }
    Trial { cluster, known_rumors }
}

/// Installs a rule that drops the messages that `faults` marks as lost.
fn drop_messages(cluster: &mut Simulated, faults: Faults) {
    let sent = Arc::new(AtomicUsize::new(0));
    cluster.world.rule(move |flight: &InFlight<'_>| {
        let Frame::App { destination: Destination::Name(_), .. } = flight.frame else {
            return Verdict::Pass;
        };
        let number = sent.fetch_add(1, Ordering::Relaxed);
        let cut = faults
            .cut
            .is_some_and(|node| [(0, node), (node, 0)].contains(&(flight.from, flight.to)));
        match cut || faults.lost.contains(&number) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        }
    });
}

/// The smallest set of up to `max_lost` lost messages that leads to a bad outcome.
fn counterexample(
    (protocol, seed): (Protocol, u64),
    max_lost: usize,
    bad: impl Fn(Trial) -> bool,
) -> Option<BTreeSet<usize>> {
    let mut sets: Vec<BTreeSet<usize>> = (0..1_u32 << LOSSY_MESSAGES)
        .map(|bits| (0..LOSSY_MESSAGES).filter(|bit| bits >> bit & 1 == 1).collect())
        .filter(|set: &BTreeSet<usize>| set.len() <= max_lost)
        .collect();
    sets.sort_by_key(BTreeSet::len);

    sets.into_iter().find(|lost| {
        let faults = Faults { lost: lost.clone(), ..Faults::default() };
        bad(trial(protocol, seed, &faults))
    })
}

/// Counterexample 1: with direct mail, one lost message keeps the rumor from a node forever.
#[test]
fn direct_mail_fails_after_one_lost_message() {
    for seed in 0..4 {
        let found = counterexample((Protocol::DirectMail, seed), 2, |trial| !trial.reaches_all());
        assert_eq!(found.map(|lost| lost.len()), Some(1));
    }
}

/// Counterexample 2: acknowledged mail survives a few lost messages, but not a permanently broken
/// link.
#[test]
#[ignore = "long tier"]
fn acked_mail_fails_only_if_a_link_stays_broken() {
    let acked = Protocol::AckedMail;
    for seed in 0..2 {
        assert_eq!(counterexample((acked, seed), 2, |trial| !trial.reaches_all()), None);
        for node in 1..NODES {
            let cut = trial(acked, seed, &Faults { cut: Some(node), ..Faults::default() });
            let others: BTreeSet<usize> = (0..NODES).filter(|other| *other != node).collect();
            assert_eq!(cut.reached(LONG), others, "only the first sender sends the rumor");
        }
    }
}

/// Counterexample 3: the sender crashes before it retransmits a lost message. Some nodes have the
/// rumor, and others never get it.
#[test]
fn acked_mail_fails_if_the_sender_crashes_before_it_retransmits() {
    for seed in 0..4 {
        let faults = |lost: &[usize]| {
            let lost = lost.iter().copied().collect();
            Faults { lost, crash: true, ..Faults::default() }
        };
        let survivors: BTreeSet<usize> = (1..NODES).collect();
        let reached = |protocol, lost: &[usize]| trial(protocol, seed, &faults(lost)).reached(LONG);

        assert_eq!(reached(Protocol::AckedMail, &[]), survivors);
        // All nodes but the crashed sender and the one whose message was lost.
        assert_eq!(reached(Protocol::AckedMail, &[1]).len(), NODES - 2, "seed {seed}");
        let none = reached(Protocol::AntiEntropy, &[]);
        assert!(none.is_empty(), "it sent the rumor to no node before it died");
    }
}

/// With anti-entropy all nodes eventually get the rumor, but a few lost messages break the bound.
#[test]
#[ignore = "long tier"]
fn anti_entropy_converges_late_after_lost_messages() {
    let mut late = 0;
    for seed in 0..8 {
        if late >= tier::pick(1, 8) {
            break;
        }

        let one = (Protocol::AntiEntropy, seed);
        if !trial(one.0, seed, &Faults::default()).reaches_all_in_time() {
            continue;
        }
        let Some(found) = counterexample(one, 4, |trial| !trial.reaches_all_in_time()) else {
            continue;
        };

        let late_one = trial(one.0, seed, &Faults { lost: found, ..Faults::default() });
        assert!(late_one.reaches_all(), "seed {seed}");
        late += 1;
    }

    assert!(late > 0, "a few lost messages are enough");
}

/// Without any fault, a rumor may die out with the calculated probability. With anti-entropy in
/// addition, it never does.
#[test]
#[ignore = "long tier"]
fn rumor_mongering_dies_out_with_the_calculated_probability() {
    const TRIALS: u64 = 200;
    let dead: Vec<u64> = (0..TRIALS)
        .filter(|seed| !trial(Protocol::RumorMongering, *seed, &Faults::default()).reaches_all())
        .collect();

    let expected = extinction_probability();
    let deviation = (expected * (1.0 - expected) / TRIALS as f64).sqrt();
    let found = dead.len() as f64 / TRIALS as f64;
    assert!((found - expected).abs() < 3.0 * deviation, "{found} of {expected}");

    for seed in dead.into_iter().take(16) {
        let helped = trial(Protocol::RumorWithAntiEntropy, seed, &Faults::default());
        assert!(helped.reaches_all(), "seed {seed}");
    }
}

/// The probability that some node is not reached from node 0 if each node sends the rumor to
/// [`FANOUT`] random nodes. Calculated by enumerating all possible choices.
fn extinction_probability() -> f64 {
    // Each set of nodes is a bit mask. A `way` has one digit for each node: its index in `draws`.
    let draws: Vec<u32> =
        (0..1_u32 << NODES).filter(|set| set.count_ones() as usize == FANOUT).collect();
    let ways = draws.len().pow(NODES as u32);

    let dead = (0..ways).filter(|way| {
        let drawn = |node: usize| draws[way / draws.len().pow(node as u32) % draws.len()];
        let mut reached = 1_u32;
        for _ in 0..NODES {
            let senders = (0..NODES).filter(|node| reached >> node & 1 == 1);
            reached |= senders.map(drawn).fold(0, |all, set| all | set);
        }
        reached.count_ones() as usize != NODES
    });
    dead.count() as f64 / ways as f64
}
