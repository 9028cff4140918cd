//! Replays the committed fuzz corpus: every input in the long tier, and a sample in the quick tier.

use partisan_fuzz::corpus;
use partisan_proto::internals::types::planted::Bug;
use partisan_sim::tier;

#[test]
fn every_committed_fuzzer_input_passes() {
    for &(name, target) in partisan_fuzz::TARGETS {
        let inputs = corpus::read(name).unwrap();
        assert!(inputs.len() >= 10, "{name} has too few inputs");
        for (input, data) in inputs.into_iter().step_by(tier::pick(150, 1)) {
            let outcome = std::panic::catch_unwind(|| target(&data));
            assert!(outcome.is_ok(), "`{input}` of fuzz/corpus/{name}.txt fails");
        }
    }
}

#[test]
fn the_targets_of_single_machines_find_their_planted_bugs() {
    let bugs = [("channels", Bug::ChannelDownWithOpenLane), ("monitors", Bug::AcceptsCrossedLink)];
    for (name, bug) in bugs {
        let (_, target) = partisan_fuzz::TARGETS.iter().find(|(it, _)| *it == name).unwrap();
        let inputs = corpus::read(name).unwrap();
        let _planted = bug.plant_until_dropped();
        let fails = |data: &Vec<u8>| std::panic::catch_unwind(|| target(data)).is_err();
        assert!(inputs.values().any(fails), "no input of fuzz/corpus/{name}.txt finds {bug:?}");
    }
}

#[test]
fn a_corpus_is_lines_of_names_and_base64() {
    let text = "a Zg==\nb Zm8=\nc Zm9v\nd +/8AEA==\nempty \n";
    let inputs = corpus::parse(text).unwrap();
    let data: Vec<&[u8]> = inputs.values().map(Vec::as_slice).collect();
    assert_eq!(data, [&b"f"[..], b"fo", b"foo", &[251, 255, 0, 16], b""]);
    assert_eq!(corpus::format(&inputs), text);

    for damaged in ["a", "a Zg=", "a Z!==", "a Z=g=", "a Zg==\na Zg=="] {
        assert!(corpus::parse(damaged).is_err(), "{damaged}");
    }
}

#[test]
#[ignore = "long tier"]
fn the_services_survive_random_bytes_from_a_member() {
    for seed in tier::seeds(0..20) {
        // A linear congruential generator, so that the seed determines the bytes.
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
