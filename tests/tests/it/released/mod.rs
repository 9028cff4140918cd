//! Compatibility with the releases: their programs, settings, stored state and wire format still work.
//!
//! The files in `tests/released` never change. If a test fails, the library must be repaired.
#![allow(dead_code, deprecated, clippy::all, reason = "programs of users stay as they are")]

mod contract;
mod conversations;
mod paths;
mod payloads;
#[cfg(feature = "released-programs")]
mod programs;
mod state;

use std::path::PathBuf;

/// The version of each release, and its folder in `tests/released`.
const RELEASES: [(&str, &str); 12] = [
    ("0.1.0", ""),
    ("0.1.1", "6578cbd"),
    ("0.1.2", "3029a68"),
    ("0.1.3", "c93ad33"),
    ("0.1.4", "178ec70"),
    ("0.1.5", "5a206b7"),
    ("0.1.6", "2a90cd8"),
    ("0.1.7", "78ce41f"),
    ("0.1.8", "fec4ace"),
    ("0.1.9", "f0eba56"),
    ("0.1.10", "441e102"),
    ("0.1.11", "7920db1"),
];

/// The folder with the vectors, conversations and stored state of a release.
fn release(version: &str) -> PathBuf {
    let (_, folder) = RELEASES.iter().find(|(it, _)| *it == version).expect("a released version");
    [env!("CARGO_MANIFEST_DIR"), "released", folder].iter().collect()
}

/// The folders of all releases.
fn all() -> impl Iterator<Item = PathBuf> {
    RELEASES.iter().map(|(version, _)| release(version))
}

/// `.ci/api` and `.ci/released` take the commits from this table, too.
#[test]
fn the_table_of_releases_has_every_folder_and_the_present_version() {
    let page = include_str!("../../../../docs/messages-and-upgrades.md");
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with("| 0.")));
    let [present, released @ ..] = &rows[..] else { panic!("there is no table") };

    assert!(present.starts_with(concat!("| ", env!("CARGO_PKG_VERSION"), " |")), "{present}");
    assert_eq!(released.len(), RELEASES.len());
    for (row, (version, folder)) in released.iter().rev().zip(RELEASES) {
        assert!(row.starts_with(&format!("| {version} | `{folder}")), "{row}");
    }
}

#[test]
fn the_readme_of_the_tests_names_the_commit_of_every_release() {
    let readme = include_str!("../../../README.md");
    for (version, folder) in RELEASES {
        assert!(readme.contains(&format!("| {version} | `{folder}")), "{version}");
    }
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
