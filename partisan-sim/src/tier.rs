//! The tiers of this project's own tests. Not part of the API.
//!
//! `cargo test` runs the tests in their quick form, with few seeds and small clusters. With
//! `PARTISAN_TESTS=long`, which `.ci/run long` sets, the same tests run in their long form.
//! `PARTISAN_TESTS=nightly` is the long tier, with still more seeds for its slowest tests.

use std::ops::Range;
use std::{env, thread};

/// The environment variable that selects the tier.
const VARIABLE: &str = "PARTISAN_TESTS";
/// The environment variable that selects one seed of a sweep.
pub(crate) const SEED: &str = "PARTISAN_SIM_SEED";
/// The environment variables besides the seed that affect a run.
const SIZE_VARIABLES: [&str; 3] = [VARIABLE, "PARTISAN_SIM_NODES", "PARTISAN_CHAT_NODES"];
/// The quick tier runs one in this many seeds.
const SEED_RATIO: u64 = 20;

/// Returns the value for the selected tier. The nightly tier gets `long`.
///
/// # Panics
/// If `PARTISAN_TESTS` is not a valid tier, so that a typo cannot silently shorten the tests.
pub fn pick<T>(quick: T, long: T) -> T {
    match env::var_os(VARIABLE) {
        None => quick,
        Some(tier) if tier == "quick" => quick,
        Some(tier) if tier == "long" || tier == "nightly" => long,
        Some(tier) => panic!("{VARIABLE} is {tier:?}: set it to `quick`, `long` or `nightly`"),
    }
}

/// Like [`pick`], for a test whose largest form takes too long for the long tier.
pub fn pick_with_nightly<T>(quick: T, long: T, nightly: T) -> T {
    let is_nightly = env::var_os(VARIABLE).is_some_and(|tier| tier == "nightly");
    if is_nightly { nightly } else { pick(quick, long) }
}

/// Returns all of `seeds` in the long tier. In the quick tier, returns the first twentieth, but at
/// least one.
pub fn seeds(seeds: Range<u64>) -> Range<u64> {
    let count = (seeds.end.saturating_sub(seeds.start) / SEED_RATIO).max(1);
    pick(seeds.start..seeds.end.min(seeds.start.saturating_add(count)), seeds)
}

/// Returns the command that reruns one seed of the current test, with the same tier and sizes.
pub fn command_to_repeat(seed: u64) -> String {
    command_to_repeat_test(thread::current().name().unwrap_or_default(), seed)
}

pub(crate) fn command_to_repeat_test(test: &str, seed: u64) -> String {
    let set = SIZE_VARIABLES.into_iter().filter_map(|name| Some((name, env::var(name).ok()?)));
    let runs_ignored = env::args_os().any(|it| it == "--ignored" || it == "--include-ignored");
    command(&Vec::from_iter(set), seed, test, runs_ignored)
}

fn command(variables: &[(&str, String)], seed: u64, test: &str, runs_ignored: bool) -> String {
    let variables: String =
        variables.iter().map(|(name, value)| format!("{name}={value} ")).collect();
    let options = if runs_ignored { " -- --include-ignored" } else { "" };
    format!("{variables}{SEED}={seed} cargo test {test}{options}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_the_tier_and_runs_ignored_tests() {
        assert_eq!(command(&[], 7, "a::b", false), "PARTISAN_SIM_SEED=7 cargo test a::b");
        assert_eq!(
            command(&[(VARIABLE, "long".into())], 7, "a::b", true),
            "PARTISAN_TESTS=long PARTISAN_SIM_SEED=7 cargo test a::b -- --include-ignored"
        );
    }
}
