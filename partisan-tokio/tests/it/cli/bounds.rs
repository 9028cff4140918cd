//! How the `partisan` binary handles unbounded input, full disks and missing files.

use std::io::Write;
use std::process::{Command, Stdio};

use partisan_test_features::socket_dir;

use crate::support::program::{Process, errors, output, partisan};

#[test]
fn an_invalid_input_line_gets_a_short_error_and_the_next_line_is_executed() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);

    // The error is printed before the line ends.
    a.child.stdin.as_ref().unwrap().write_all(&vec![b'x'; 2 << 20]).unwrap();
    a.await_line("longer than 1 MiB");

    // `quit` is the end of the overlong line, so it must not be executed.
    a.child.stdin.as_ref().unwrap().write_all(b"quit\n\xff\n").unwrap();
    a.await_line("not UTF-8");

    a.type_line(&"\u{e9}".repeat(100_000));
    a.await_line("is not a command");
    a.type_line(&format!("remove {}", "y".repeat(100_000)));
    a.type_line("members");
    a.await_line("self");

    assert!(a.seen.iter().all(|line| line.chars().count() < 500));
}

#[test]
fn a_node_that_starts_on_a_full_disk_still_locks_its_state() {
    let directory = socket_dir();
    let state = directory.path().to_str().unwrap();
    let arguments = ["node", "--name", "a@127.0.0.1", "--state-dir", state];
    // With this limit every write to a file fails.
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"trap "" XFSZ; ulimit -f 0; exec "$@""#, "sh"]);
    limited.arg(env!("CARGO_BIN_EXE_partisan")).args(arguments);
    let _first = Process::run(limited, directory.path().join("unused"));

    let mut second = partisan(&arguments);
    let mut second = second.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Stops the second node in case it has wrongly started.
    let _ = second.stdin.take().unwrap().write_all(b"quit\n");
    let second = second.wait_with_output().unwrap();
    assert!(errors(&second).contains("runs already"), "{}", errors(&second));
}

#[test]
#[cfg(target_os = "linux")]
fn ctl_fails_when_it_cannot_write_its_output() {
    let directory = socket_dir();
    let a = Process::start(directory.path(), "a", &[]);

    for words in [&["members"][..], &["health", "--json"]] {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let mut ctl = partisan(&["ctl", "--control"]);
        let ended = ctl.arg(&a.socket).args(words).stdout(full).output().unwrap();
        assert_eq!(ended.status.code(), Some(1));
        assert!(errors(&ended).contains("cannot be written"), "{}", errors(&ended));
    }
}

#[test]
fn a_missing_certificate_exits_with_the_retryable_code_1() {
    let directory = socket_dir();
    let settings = directory.path().join("a.toml");
    let late = directory.path().join("late.pem");
    let text = format!("[tls]\ncertificate = {late:?}\nkey = {late:?}\nauthority = {late:?}\n");
    std::fs::write(&settings, text).unwrap();

    let ended = output(&["node", "--name", "a", "--config", settings.to_str().unwrap()]);
    assert_eq!(ended.status.code(), Some(1), "{}", errors(&ended));
    assert!(errors(&ended).contains("late.pem"), "{}", errors(&ended));
}

#[test]
fn a_start_without_free_descriptors_names_that_cause() {
    let directory = socket_dir();
    let mut all_errors = String::new();
    // With each higher limit, a later step of the start runs out.
    for limit in 8..24 {
        let mut limited = Command::new("sh");
        limited.args(["-c", &format!(r#"ulimit -n {limit}; echo quit | "$@""#), "sh"]);
        limited.arg(env!("CARGO_BIN_EXE_partisan")).envs(crate::support::tcp_variables());
        limited.args(["node", "--name", "a", "--listen", "localhost:0", "--state-dir"]);
        all_errors += &errors(&limited.arg(directory.path()).output().unwrap());
    }

    assert!(all_errors.contains("raise the limit on open files"), "{all_errors}");
    for wrong in ["address of this machine", "does not resolve", "permissions"] {
        assert!(!all_errors.contains(wrong), "{all_errors}");
    }
}
