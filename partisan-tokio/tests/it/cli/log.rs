//! The log of a node: as JSON, with levels that change while it runs.

use partisan_test_features::socket_dir;
use serde_json::Value;

use crate::support::program::{Process, errors, partisan};

fn json(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
}

#[test]
fn each_line_of_a_json_log_has_a_time_a_level_and_the_node() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--log-format", "json"]);
    let mut b = Process::start(directory.path(), "b", &["--join", &a.address()]);
    b.await_line("joined through a@127.0.0.1");

    let joined = json(&a.await_line("b@127.0.0.1"));
    assert_eq!((&joined["level"], &joined["node"]), (&"info".into(), &"a@127.0.0.1".into()));
    assert_eq!(joined["target"], "partisan::cluster");

    assert!(b.ctl(&["send", "a@127.0.0.1", "tab\there"]).status.success());
    let message = json(&a.await_line("here"));
    assert!(message["message"].as_str().unwrap().starts_with("b@127.0.0.1 on default: tab"));

    a.type_line("members");
    a.await_line("ADDRESS");
    for line in &a.seen {
        let time = json(line)["time"].as_str().unwrap().to_owned();
        // RFC 3339 with milliseconds has 24 characters.
        assert!(time.starts_with("20") && time.ends_with('Z') && time.len() == 24, "{line}");
    }
}

#[test]
fn the_level_of_the_log_changes_while_the_node_runs() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--log-format", "json"]);
    let level = |a: &Process, new: &[&str]| {
        let output = a.ctl(&[&["log"], new].concat());
        assert!(output.status.success(), "{}", errors(&output));
        String::from_utf8(output.stdout).unwrap()
    };

    assert_eq!(level(&a, &[]), "info\n");
    assert_eq!(level(&a, &["debug"]), "debug\n");

    // Nothing listens there.
    a.ctl(&["join", "127.0.0.1:1", "--wait", "0s"]);
    assert_eq!(json(&a.await_line("127.0.0.1:1"))["level"], "debug");
    assert_eq!(level(&a, &["off"]), "off\n");
}

#[test]
fn a_wrong_level_in_the_environment_is_explained() {
    let mut command = partisan(&["node", "--name", "a@127.0.0.1"]);
    let output = command.env("PARTISAN_LOG_LEVEL", "loud").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let text = errors(&output);
    assert!(text.contains("PARTISAN_LOG_LEVEL") && text.contains("off, error, warn"), "{text}");
}

#[test]
fn a_level_that_is_raised_later_shows_the_chosen_components_with_names() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--log-components", "connections"]);
    let b = Process::start(directory.path(), "b", &["--join", &a.address()]);
    a.await_members(&[("a@127.0.0.1", "self"), ("b@127.0.0.1", "connected")]);
    assert!(a.ctl(&["log", "trace"]).status.success());

    drop(b);
    a.await_line(r#"debug connections: session closed (peer="b@127.0.0.1", reason="#);
    assert!(!a.seen.iter().any(|line| line.contains("] trace")), "{:#?}", a.seen);
}
