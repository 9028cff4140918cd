//! Runs every committed fuzzer input again.

use std::fs;
use std::path::Path;

#[test]
fn every_committed_fuzzer_input_passes() {
    let corpora = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    for &(name, target) in partisan_fuzz::TARGETS {
        let folder = corpora.join(name);
        let mut inputs: Vec<_> = fs::read_dir(&folder)
            .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
            .map(|entry| entry.unwrap().path())
            .collect();
        inputs.sort();
        assert!(inputs.len() >= 10, "{name} has too few inputs");
        for input in inputs {
            let data = fs::read(&input).unwrap();
            let outcome = std::panic::catch_unwind(|| target(&data));
            assert!(outcome.is_ok(), "{} fails", input.display());
        }
    }
}

#[test]
fn the_services_survive_random_nonsense_of_a_member() {
    for seed in partisan_sim::tier::seeds(0..20) {
        let mut state = (seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let byte = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()[0]
        };
        let data: Vec<_> = (0..2_048).map(byte).collect();
        let outcome = std::panic::catch_unwind(|| partisan_fuzz::services(&data));
        assert!(outcome.is_ok(), "seed {seed} fails");
    }
}
