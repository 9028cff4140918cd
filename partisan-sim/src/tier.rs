//! The tiers of this project's own tests. Not part of the API.
//!
//! `cargo test` runs the tests in their quick form, with few seeds and small clusters. With
//! `PARTISAN_TESTS=long`, which `.ci/run` sets, the same tests run in their long form.
//! `PARTISAN_TESTS=nightly` is the long tier, with still more seeds for its slowest tests.

use std::env;
use std::ops::Range;

/// The environment variable that selects the tier.
const VARIABLE: &str = "PARTISAN_TESTS";
/// The quick tier runs one of this many seeds.
const SEED_RATIO: u64 = 20;

/// Returns the value for the selected tier. The nightly tier gets `long`.
///
/// # Panics
/// If `PARTISAN_TESTS` names no tier, so that a typing error cannot shorten the tests.
pub fn pick<T>(quick: T, long: T) -> T {
    match env::var_os(VARIABLE) {
        None => quick,
        Some(tier) if tier == "quick" => quick,
        Some(tier) if tier == "long" || tier == "nightly" => long,
        Some(tier) => panic!("{VARIABLE} is {tier:?}: set it to `quick`, `long` or `nightly`"),
    }
}

/// Like [`pick`], for a test whose largest form takes too long to run before each merge.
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

/// Returns what selects the present tier in a shell command, such as `PARTISAN_TESTS=long `.
#[cfg(feature = "services")]
pub(crate) fn selection() -> String {
    env::var(VARIABLE).map(|tier| format!("{VARIABLE}={tier} ")).unwrap_or_default()
}
