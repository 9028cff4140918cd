//! The compile errors of `#[interface]`. In `mistakes.txt`, `//~` precedes the error of its line.
//!
//! The test calls rustc with the library that is already built, because a build by cargo would take minutes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The build of the driver that this program was linked with: the last one before it.
fn library(program: &Path) -> PathBuf {
    let built_at = |path: &Path| path.metadata().unwrap().modified().unwrap();
    let files = fs::read_dir(program.parent().unwrap()).unwrap().map(|it| it.unwrap().path());
    let builds = files.filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libpartisan_tokio-") && name.ends_with(".rlib")
    });
    builds.filter(|it| built_at(it) <= built_at(program)).max_by_key(|it| built_at(it)).unwrap()
}

#[test]
fn a_mistake_is_explained_at_its_line() {
    let library = library(&env::current_exe().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        .args(["tests/it/interfaces/mistakes.txt", "--edition=2024", "--crate-type=lib"])
        .args(["--emit=metadata", "--error-format=short"])
        .arg(format!("--out-dir={}", directory.path().display()))
        .arg(format!("--extern=partisan_tokio={}", library.display()))
        .arg(format!("-Ldependency={}", library.parent().unwrap().display()))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    for (number, line) in (1..).zip(include_str!("mistakes.txt").lines()) {
        let Some((_, message)) = line.split_once("//~ ") else { continue };
        let place = format!("mistakes.txt:{number}:");
        let is_reported = errors.lines().any(|it| it.contains(&place) && it.contains(message));
        assert!(is_reported, "{place} lacks {message:?}:\n{errors}");
    }
}
