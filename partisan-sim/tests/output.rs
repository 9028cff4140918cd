//! The program's output: its verdicts and tables, and how it handles a closed pipe, a full device and a terminal.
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

/// Returns the output of a command that succeeds.
fn output_of(arguments: &str) -> String {
    let done = Command::new(PROGRAM).args(arguments.split(' ')).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stdout).unwrap()
}

#[test]
fn a_run_without_checkers_claims_no_verdict() {
    assert!(output_of("run --nodes 2 --for 1s").ends_with("no violation\n"));
    for command in ["run", "replay --seed 1", "sweep --seeds 0..1", "report --output /dev/stdout"] {
        let output = output_of(&format!("{command} --nodes 2 --for 1s --no-checks")).to_lowercase();
        assert!(output.contains("not checked") && !output.contains("no violation"), "{output}");
    }
}

/// No handshake finishes at this latency, so every run fails.
const FAILS: &str = "--nodes 3 --for 3s --latency 20s";

/// Returns the output and the error output of a command that finds a violation.
fn outputs_of_failure(command: &str) -> [String; 2] {
    let arguments = command.split(' ').chain(FAILS.split(' '));
    let done = Command::new(PROGRAM).args(arguments).output().unwrap();
    assert!(!done.status.success(), "{done:?}");
    [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

#[test]
fn a_redirected_output_does_not_hide_the_first_failure() {
    for command in ["sweep --seeds 4..6 --jobs 1", "replay --seed 4 --shrink"] {
        let [_, error] = outputs_of_failure(command);
        assert!(error.starts_with("seed 4 fails: Membership at "), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }
}

#[test]
fn shrinking_can_be_limited() {
    let drops_work = |command| outputs_of_failure(command)[0].contains("-work ");
    assert!(drops_work("replay --shrink --max-shrink-runs 1"));
    assert!(!drops_work("replay --shrink --max-shrink-runs 0"));
}

#[test]
fn a_comparison_has_a_column_for_each_overlay() {
    let output = output_of("compare --nodes 4 --latency 5ms --json");
    let object: serde_json::Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    let columns = object["overlays"].as_array().unwrap();
    let names = Vec::from_iter(columns.iter().map(|column| &column["overlay"]));
    assert_eq!(names, ["full mesh", "HyParView", "SCAMP v2", "star"]);
    assert!(columns.iter().all(|column| column["later_message_ms"] == 5.0), "{output}");
}

#[test]
fn a_comparison_refuses_a_star_without_clients() {
    let done = Command::new(PROGRAM).args(["compare", "--nodes", "3"]).output().unwrap();
    assert_eq!(done.status.code(), Some(2));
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
