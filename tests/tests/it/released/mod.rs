//! Compatibility with the releases 99b6adc and 6578cbd: their programs, settings, stored state and
//! wire format still work.
//!
//! The files in `tests/released` never change. If a test fails, the library must be repaired.
#![allow(dead_code, deprecated, clippy::all, reason = "programs of users stay as they are")]

mod contract;
mod conversations;
mod payloads;
mod programs;
mod state;

use std::path::PathBuf;

/// The folder of files of the first release, 99b6adc.
fn first() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "released"].iter().collect()
}

/// The folder of files of the second release, 6578cbd.
fn second() -> PathBuf {
    first().join("6578cbd")
}
