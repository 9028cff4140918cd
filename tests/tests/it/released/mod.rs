//! Compatibility with the releases: their programs, settings, stored state and wire format still work.
//!
//! The files in `tests/released` never change. If a test fails, the library must be repaired.
#![allow(dead_code, deprecated, clippy::all, reason = "programs of users stay as they are")]

mod contract;
mod conversations;
mod paths;
mod payloads;
mod programs;
mod state;

use std::path::PathBuf;

/// The folder of files of 0.1.0.
fn first() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "released"].iter().collect()
}

/// The folder of files of 0.1.1.
fn second() -> PathBuf {
    first().join("6578cbd")
}

/// The folder of files of 0.1.2.
fn third() -> PathBuf {
    first().join("3029a68")
}

/// The folder of files of 0.1.3.
fn fourth() -> PathBuf {
    first().join("c93ad33")
}

/// The folder of files of 0.1.4.
fn fifth() -> PathBuf {
    first().join("178ec70")
}

/// The folders of all releases.
fn all() -> [PathBuf; 5] {
    [first(), second(), third(), fourth(), fifth()]
}

/// `.ci/run api` takes the commits from this table, too.
#[test]
fn the_table_of_releases_has_every_folder_and_the_present_version() {
    let page = include_str!("../../../../docs/messages-and-upgrades.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| 0.")?.split_once(" | "));
    let rows: Vec<_> = rows.map(|(name, rest)| (format!("0.{name}"), rest)).collect();
    let [(present, _), released @ .., _] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!(present, env!("CARGO_PKG_VERSION"));
    let folders: Vec<_> = released.iter().map(|(_, rest)| first().join(&rest[1..8])).collect();
    assert_eq!(folders, [fifth(), fourth(), third(), second()]);
}
