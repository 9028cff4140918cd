//! The commands with closed and full outputs, on a terminal, and after an operator's mistakes.

use std::process::Stdio;

use partisan_test_features::socket_dir;

use crate::support::program::{Process, errors, output, partisan};

const PRINTING: [&[&str]; 6] = [
    &["demo", "--fast"],
    &["secret"],
    &["man"],
    &["completions", "bash"],
    &["help"],
    &["--version"],
];

#[test]
fn a_closed_pipe_ends_a_command_quietly() {
    for arguments in PRINTING {
        let (_, writer) = std::io::pipe().unwrap();
        let output = partisan(arguments).stdin(Stdio::null()).stdout(writer).output().unwrap();
        assert_eq!((output.status.code(), &*errors(&output)), (Some(0), ""), "{arguments:?}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_output_fails_a_command_with_a_message() {
    for arguments in PRINTING {
        let full = std::fs::File::create("/dev/full").unwrap();
        let output = partisan(arguments).stdout(full).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        assert!(errors(&output).contains("the output cannot be written"), "{}", errors(&output));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_prompt_runs_all_lines_that_arrive_in_one_read() {
    // `script`, of util-linux, runs the node on a pseudoterminal.
    if std::process::Command::new("script").arg("--version").output().is_err() {
        return partisan_test_features::skip_test("`script` is not installed");
    }
    let mut command = std::process::Command::new("script");
    command.args(["-qec", "exec \"$PROGRAM\" node --name a@127.0.0.1", "/dev/null"]);
    command.env("PROGRAM", env!("CARGO_BIN_EXE_partisan")).env("TERM", "xterm");
    command.envs(crate::support::tcp_variables());
    let mut node = Process::run(command, Default::default());

    node.type_line("members\nmebmers");
    node.await_line("ADDRESS");
    node.await_line("`mebmers` is not a command");
    node.await_line("a@127.0.0.1> ");
    node.type_line("quit");
    assert_eq!(node.await_exit(), Some(0));
}

#[test]
fn a_failed_join_says_that_it_continues_and_remove_ends_it() {
    // The listener never answers a handshake.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let directory = socket_dir();
    let node = Process::start(directory.path(), "a", &[]);
    let is_joining = || String::from_utf8(node.ctl(&["joins"]).stdout).unwrap().contains(&address);

    let error = errors(&node.ctl(&["join", &address, "--wait", "10ms"]));
    assert!(
        error.contains("keeps trying") && error.contains(&format!("`remove {address}`")),
        "{error}"
    );
    assert!(is_joining());

    assert!(node.ctl(&["remove", &address]).status.success());
    assert!(!is_joining());
    assert!(errors(&node.ctl(&["remove", &address])).contains("is not being joined"));
}

#[test]
fn a_bare_port_lacks_its_host() {
    let error = errors(&output(&["node", "--name", "a", "--listen", "9000"]));
    assert!(error.contains("the host is missing; write host:port"), "{error}");
}
