//! Adapts tests to the machine that runs them.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::{env, thread};

use tempfile::TempDir;

/// Prints why the calling test cannot run on this machine. The test then returns.
/// The line also goes to the file `PARTISAN_SKIP_LOG`, which `.ci/run` prints at its end.
///
/// # Panics
/// If the variable `PARTISAN_SKIPS` is `forbidden`, as in `.ci/run`.
#[track_caller]
pub fn skip_test(reason: &str) {
    let is_forbidden = env::var_os("PARTISAN_SKIPS").is_some_and(|it| it == "forbidden");
    assert!(!is_forbidden, "{reason}; set PARTISAN_SKIPS=allowed to skip this test");

    // The test harness would hide the output of `eprintln!`.
    let line = format!("skipped {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    _ = io::stderr().write_all(line.as_bytes());
    if let Some(path) = env::var_os("PARTISAN_SKIP_LOG") {
        let log = OpenOptions::new().append(true).open(path);
        _ = log.and_then(|mut log| log.write_all(line.as_bytes()));
    }
}

/// Lets this process and its children open enough sockets for tests that run in parallel. The soft
/// limit of macOS is 256.
pub fn raise_open_file_limit() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, getrlimit, setrlimit};

        /// The most that macOS grants, although it reports no hard limit.
        const WANTED: u64 = 10_240;

        let mut limit = getrlimit(Resource::Nofile);
        if limit.current.is_some_and(|current| current < WANTED) {
            limit.current = Some(limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED)));
            // The tests may still pass, and their errors name the limit if they do not.
            _ = setrlimit(Resource::Nofile, limit);
        }
    }
}

/// A temporary directory whose path leaves room for a Unix socket, which has about 100 bytes.
///
/// # Panics
/// If it cannot be created.
#[must_use]
pub fn socket_dir() -> TempDir {
    let is_too_long = cfg!(unix) && env::temp_dir().as_os_str().len() > 60;
    let parent = if is_too_long { "/tmp".into() } else { env::temp_dir() };
    TempDir::new_in(parent).expect("a temporary directory")
}

/// Replaces a file atomically with one that only its owner can access, as a node expects of secrets and keys.
///
/// # Panics
/// If the file cannot be written.
pub fn write_private(path: impl AsRef<std::path::Path>, content: impl AsRef<[u8]>) {
    let path = path.as_ref();
    let file = tempfile::NamedTempFile::new_in(path.parent().unwrap()).unwrap();
    std::fs::write(&file, content).unwrap();
    file.persist(path).unwrap();
}
