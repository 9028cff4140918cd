//! Starts a node from stored state that is corrupt, or well-formed with arbitrary values.

use std::sync::Arc;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::endpoint::Network;
use partisan_proto::interface::Snapshot;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::types::read_whole;
use partisan_proto::wire::Entry;
use partisan_proto::{Config, Duration, Incarnation, NodeName};

use crate::arena::{self, Script};
use crate::watch::{Watched, config, manager, tags};

/// The length of the header of the stored state.
const HEADER: usize = 42;

#[derive(Debug, Arbitrary)]
struct Stored {
    manager: u8,
    incarnation: Incarnation,
    joined: Incarnation,
    entries: [Option<Entry>; 5],
    /// A byte offset, and the bits to flip there.
    damage: Option<(u16, u8)>,
}

/// Corrupt state must be rejected. With a recomputed checksum, it must yield a typed error or a
/// node that keeps its invariants.
pub fn stored_state(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok(stored) = Stored::arbitrary(&mut data) else { return };
    let Some(snapshot) = stored.snapshot() else { return };
    let full_mesh = || (config(false).manager.clone(), [""; 2]);
    let (manager, roles) = if stored.manager < 64 { full_mesh() } else { manager(stored.manager) };
    let config = Arc::new(Config { manager, ..Config::clone(&config(false)) });

    // Start an endpoint too, because it also keeps the highest fencing token in the stored state.
    let mut network = Network::default();
    let started = network.start(|options| {
        options.name = name();
        options.config = Config::clone(&config);
        options.tags = tags(roles[0]);
        options.stored = Some(snapshot.clone());
    });
    let Ok(index) = started else { return };
    let now = network.now();
    network[index].leases(now, LeaseOptions::single_node(&name())).expect("the first lease server");
    network.run_for(Duration::from_secs(1));

    let restored = Watched::restore(snapshot, 1, config.clone(), tags(roles[0]));
    if let (Ok(first), Ok(script)) = (restored, Script::arbitrary(&mut data)) {
        arena::play(&script, [first, Watched::start_as("b", 2, config, tags(roles[1]))]);
    }
}

fn name() -> NodeName {
    NodeName::new("a").expect("a good name")
}

impl Stored {
    /// The snapshot after encoding, corruption and decoding, or `None` if it does not decode.
    fn snapshot(&self) -> Option<Snapshot> {
        let Self { incarnation, joined, .. } = *self;
        let entries = self.entries.iter().flatten().cloned().collect();
        let mut bytes = Snapshot { name: name(), incarnation, joined, entries }.encode().to_vec();
        if let Some((place, bits @ 1..)) = self.damage {
            let place = usize::from(place) % bytes.len();
            bytes[place] ^= bits;
            assert!(Snapshot::decode(&bytes).is_err(), "the damage is not noticed");
            bytes = read_whole::<Snapshot>(&bytes[HEADER..]).ok()?.encode().to_vec();
        }
        Snapshot::decode(&bytes).ok()
    }
}
