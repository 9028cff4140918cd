//! Finds the commit that `partisan --version` shows: the environment variable `PARTISAN_COMMIT`, or else
//! that of a published package or of a checkout.
//!
//! Development builds look for none, so that they need not be compiled again after each commit.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Sets `PARTISAN_VERSION` for the compiler.
pub(crate) fn export() {
    println!("cargo::rerun-if-env-changed=PARTISAN_COMMIT");
    let given = env::var("PARTISAN_COMMIT").ok();
    let given = given.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    let is_wanted = env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && env::var_os("CARGO_FEATURE_CLI").is_some();
    let commit = given.or_else(|| is_wanted.then(|| published().or_else(checked_out)).flatten());
    let commit = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    println!("cargo::rustc-env=PARTISAN_VERSION={version}{commit}");
}

/// The commit that cargo notes in a package.
fn published() -> Option<String> {
    let text = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = text.split_once("\"sha1\"")?;
    Some(short(rest.split('"').nth(1)?))
}

/// The commit of this checkout. Sources without a repository may lie inside that of another project,
/// which does not count.
fn checked_out() -> Option<String> {
    git(&["ls-files", "--error-unmatch", "build/main.rs"])?;
    // The second file changes with each commit, the first one with the branch.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"]).map(|commit| short(&commit))
}

fn short(commit: &str) -> String {
    commit.chars().take(10).collect()
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
