//! The compile errors of `#[interface]`. In `mistakes.txt`, `//~` precedes the error of its line.
//!
//! The test runs rustc against the library that is already built, because cargo would take minutes.

use std::any::TypeId;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Finds the `partisan-tokio` rlib that this test was linked with. Builds with other features,
/// profiles or compilers are in the same directory, and may come from older sources.
fn library(scratch: &Path) -> PathBuf {
    let program = env::current_exe().unwrap();
    let files = fs::read_dir(program.parent().unwrap()).unwrap().map(|it| it.unwrap().path());
    let builds = Vec::from_iter(files.filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libpartisan_tokio-") && name.ends_with(".rlib")
    }));

    let linked = builds.iter().find(|build| builds.len() == 1 || is_linked(build, scratch));
    linked.unwrap_or_else(|| panic!("this test was linked with none of {builds:?}")).clone()
}

/// Recognizes the build by a `TypeId`, which differs between the builds of a crate.
fn is_linked(library: &Path, scratch: &Path) -> bool {
    const PROBE: &str =
        r#"fn main() { print!("{:?}", std::any::TypeId::of::<partisan_tokio::Node>()) }"#;
    let source = scratch.join("probe.rs");
    fs::write(&source, PROBE).unwrap();
    if !rustc(library, scratch).arg(source).output().unwrap().status.success() {
        return false;
    }

    let printed = Command::new(scratch.join("probe")).output().unwrap().stdout;
    printed == format!("{:?}", TypeId::of::<partisan_tokio::Node>()).as_bytes()
}

fn rustc(library: &Path, scratch: &Path) -> Command {
    let mut command = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command
        .arg("--edition=2024")
        .arg(format!("--out-dir={}", scratch.display()))
        .arg(format!("--extern=partisan_tokio={}", library.display()))
        .arg(format!("-Ldependency={}", library.parent().unwrap().display()));
    command
}

#[test]
fn a_mistake_is_explained_at_its_line() {
    let scratch = tempfile::tempdir().unwrap();
    let output = rustc(&library(scratch.path()), scratch.path())
        .args(["tests/it/interfaces/mistakes.txt", "--crate-type=lib"])
        .args(["--emit=metadata", "--error-format=short"])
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
