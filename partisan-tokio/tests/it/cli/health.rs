//! `partisan ctl health` and `partisan ctl monitor`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use partisan_test_features::socket_dir;
use serde_json::Value;

use crate::support::program::{DEADLINE, Process, errors, partisan};
use crate::support::reserved_address;

#[test]
fn the_exit_code_tells_whether_a_node_is_healthy_or_ready() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);
    // A node that never had a cluster does not count as isolated, so it is healthy.
    assert!(a.ctl(&["health"]).status.success());

    let contact = a.address();
    let mut b = Process::start(directory.path(), "b", &["--join", &contact]);
    b.await_answer(&["health"], "healthy  yes");

    a.child.kill().unwrap();
    a.child.wait().unwrap();
    b.await_line("a@127.0.0.1 is down");

    let sick = b.ctl(&["health"]);
    assert_eq!(sick.status.code(), Some(3));
    assert!(errors(&sick).contains("not healthy: the node is alone"), "{}", errors(&sick));
    let answer: Value = serde_json::from_slice(&b.ctl(&["health", "--json"]).stdout).unwrap();
    assert_eq!(
        (&answer["health"]["healthy"], &answer["health"]["ready"]),
        (&false.into(), &true.into())
    );

    // It was connected once, so it stays ready.
    assert!(b.ctl(&["health", "--ready"]).status.success());
}

#[test]
fn a_node_that_finds_no_peer_logs_the_reason_at_startup_and_is_not_ready() {
    let directory = socket_dir();
    let missing = format!("file:{}", directory.path().join("missing").display());
    let gone = reserved_address().to_string();
    let unreached = format!("the contact at {gone} cannot be reached");

    for format in ["text", "json"] {
        for (flag, value, message) in
            [("--discover", &missing, "missing"), ("--join", &gone, &unreached)]
        {
            let mut a =
                Process::start(directory.path(), "a", &[flag, value, "--log-format", format]);
            assert_eq!(a.ctl(&["health", "--ready"]).status.code(), Some(3));
            a.await_line(message);
        }
    }
}

#[test]
fn a_monitor_prints_events_until_the_node_stops() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--roster"]);
    a.await_line("roster: a@127.0.0.1 joined");
    let mut monitor = partisan(&["ctl", "monitor", "--json", "--control"])
        .arg(&a.socket)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut messages = BufReader::new(monitor.stderr.take().unwrap()).lines();
    assert_eq!(messages.next().unwrap().unwrap(), "watching a@127.0.0.1");

    let b = Process::start(directory.path(), "b", &["--roster", "--join", &a.address()]);
    let mut lines = BufReader::new(monitor.stdout.take().unwrap()).lines();
    let mut until = |kind: &str| loop {
        let line = lines.next().expect("the monitor goes on").unwrap();
        let event = serde_json::from_str::<Value>(&line).unwrap()["event"].take();
        if event["kind"] == kind {
            return event;
        }
    };
    let up = until("node-up");
    assert_eq!((&up["node"], &up["text"]), (&"b@127.0.0.1".into(), &"b@127.0.0.1 is up".into()));
    assert!(up["at"].as_str().unwrap().ends_with('Z'));

    assert_eq!(until("roster-joined")["node"], "b@127.0.0.1");
    assert!(b.ctl(&["tags", "--set", "new"]).status.success());
    assert_eq!(until("roster-updated")["node"], "b@127.0.0.1");

    assert!(b.ctl(&["leave"]).status.success());
    assert_eq!(until("member-left")["node"], "b@127.0.0.1");
    assert_eq!(until("node-down")["reason"], "left");

    a.type_line("quit");
    assert_eq!(a.await_exit(), Some(0));
    assert_eq!(monitor.wait().unwrap().code(), Some(4));
    assert!(messages.next().unwrap().unwrap().contains("the node has stopped"));
}

#[test]
#[ignore = "long tier"]
fn a_slow_monitor_is_notified_of_missed_events() {
    let directory = socket_dir();
    let settings = directory.path().join("a.toml");
    fs::write(&settings, "[driver]\nevent_queue = 1\n").unwrap();
    let mut a = Process::start(directory.path(), "a", &["--config", settings.to_str().unwrap()]);
    let mut b = Process::start(directory.path(), "b", &["--join", &a.address()]);
    b.await_answer(&["neighbors"], "a@127.0.0.1");
    a.await_answer(&["neighbors"], "b@127.0.0.1");

    let connect = || {
        let stream = UnixStream::connect(&a.socket).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        BufReader::new(stream)
    };
    let ask = |connection: &mut BufReader<UnixStream>, request: &str| {
        writeln!(connection.get_mut(), "{request}").unwrap();
        let mut answer = String::new();
        connection.read_line(&mut answer).unwrap();
        answer
    };

    let mut monitor = connect();
    assert!(ask(&mut monitor, r#"{"do":"monitor"}"#).contains("watching"));
    let mut other = connect();
    // Generate more events than the socket can buffer.
    for _ in 0..500 {
        let injected = ask(&mut other, r#"{"do":"partition","ttl":0}"#);
        let injected: Value = serde_json::from_str(&injected).unwrap();
        let id = injected["done"].as_str().unwrap().strip_prefix("injected ").unwrap();
        ask(&mut other, &format!(r#"{{"do":"resolve","id":"{id}"}}"#));
    }

    let missed = monitor.lines().find(|line| line.as_ref().unwrap().contains("events-missed"));
    assert!(missed.unwrap().unwrap().contains("the reader was too slow"));
}
