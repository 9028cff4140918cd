//! The program's output into a closed pipe, a full device and a terminal.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_partisan-sim");

/// Returns the exit code and the error output.
fn replay(output: impl Into<Stdio>) -> (Option<i32>, String) {
    let arguments = "replay --seed 1 --nodes 2 --for 1s --trace".split(' ');
    let done = Command::new(PROGRAM).args(arguments).stdout(output).output().unwrap();
    (done.status.code(), String::from_utf8(done.stderr).unwrap())
}

#[test]
fn a_closed_pipe_ends_the_program_quietly() {
    let (_, writer) = std::io::pipe().unwrap();
    assert_eq!(replay(writer), (Some(141), String::new()));
}

#[test]
fn a_full_output_fails_with_a_message() {
    let (code, error) = replay(File::create("/dev/full").unwrap());
    assert_eq!(code, Some(1));
    assert!(error.contains("the output cannot be written"), "{error}");
}

#[test]
fn help_into_a_full_output_fails() {
    let full = File::create("/dev/full").unwrap();
    let done = Command::new(PROGRAM).arg("help").stdout(full).output().unwrap();
    assert_eq!(done.status.code(), Some(1));
}

#[test]
fn a_report_shows_each_stage_on_a_terminal() {
    // `script`, of util-linux, runs the program on a pseudoterminal.
    if Command::new("script").arg("--version").output().is_err() {
        return partisan_test_features::skip_test("`script` is not installed");
    }
    let report = "\"$PROGRAM\" report --seed 1 --nodes 3 --for 2s --output /dev/null";
    let mut command = Command::new("script");
    command.args(["-qec", report, "/dev/null"]).env("PROGRAM", PROGRAM).env("TERM", "xterm");
    let shown = String::from_utf8(command.env_remove("NO_COLOR").output().unwrap().stdout).unwrap();
    for stage in ["simulated seconds", "measuring the overlay", "drawing the report"] {
        assert!(shown.contains(stage), "{shown}");
    }
}
