//! Compatibility with the last release, whose programs, settings and wire format still work, and
//! with the state that any release has stored.
//!
//! If a test fails, repair the library, and not the files in `tests/released`.
#![allow(dead_code, clippy::all, reason = "programs of users stay as they are")]

mod contract;
mod conversations;
mod payloads;
#[cfg(feature = "released-programs")]
mod programs;
mod recorder;
mod state;

use std::path::PathBuf;

const LAST_RELEASE: &str = "0.2.1";

/// The folder with the frozen files of a release.
fn release(version: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "released", version].iter().collect()
}

/// The scripts in `.ci` take the commit of the last release from this table.
#[test]
fn the_table_of_releases_has_the_present_version_and_the_last_release() {
    let page = include_str!("../../../../docs/messages-and-upgrades.md");
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with("| 0.")));
    let [present, last] = &rows[..] else { panic!("the table has these rows: {rows:?}") };

    assert!(present.starts_with(concat!("| ", env!("CARGO_PKG_VERSION"), " |")), "{present}");
    assert!(last.starts_with(&format!("| {LAST_RELEASE} | `")), "{last}");
}

/// The crates use each other's hidden items, so an update of only one could break a user's build.
#[test]
fn our_crates_require_exactly_the_present_version_of_each_other() {
    let manifests = [
        include_str!("../../../../Cargo.toml"),
        include_str!("../../../../partisan-proto/Cargo.toml"),
        include_str!("../../../../partisan-sim/Cargo.toml"),
        include_str!("../../../../partisan-tokio/Cargo.toml"),
    ];
    let lines = manifests.iter().flat_map(|manifest| manifest.lines());
    let requirements =
        Vec::from_iter(lines.filter(|it| it.starts_with("partisan-") && it.contains("version =")));

    assert!(!requirements.is_empty());
    for requirement in requirements {
        let exact = concat!("version = \"=", env!("CARGO_PKG_VERSION"), "\"");
        assert!(requirement.contains(exact), "{requirement}");
    }
}
