//! `partisan ctl roster`, the roster's events, and the tags of a member that does not answer.

use partisan_test_features::socket_dir;
use serde_json::{Value, json};

use crate::support::program::{Process, errors};

fn ask(node: &Process, command: &[&str]) -> Value {
    let output = node.ctl(&[command, &["--json"]].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", errors(&output)))
}

#[test]
fn the_roster_lists_nodes_with_their_current_tags() {
    let directory = socket_dir();
    let flags = ["--roster", "--manager", "hyparview"];
    let mut a = Process::start(directory.path(), "a", &flags);
    let contact = a.address();
    let flags = [&flags[..], &["--join", &contact, "--tag", "role=db"]].concat();
    let b = Process::start(directory.path(), "b", &flags);
    let address = b.address();
    a.await_line("roster: b@127.0.0.1 joined with the tags role=db");

    b.ctl(&["tags", "--set", "role=cache"]);
    a.await_line("roster: b@127.0.0.1 now has the tags role=cache");
    let row = json!({"name": "b@127.0.0.1", "addresses": [address], "tags": ["role=cache"]});
    assert_eq!(ask(&a, &["roster", "--tag", "role=*"]), json!({"nodes": [row]}));
    a.await_answer(&["roster"], "NAME         ADDRESSES");
    assert!(errors(&a.ctl(&["members", "--name", "b"])).contains("partial view; `roster` lists"));

    b.ctl(&["shutdown"]);
    a.await_line("roster: b@127.0.0.1 left");
}

#[test]
fn remove_finds_a_node_that_only_the_roster_lists() {
    let directory = socket_dir();
    let flags = ["--roster", "--manager", "client-server", "--tag"];
    let server = Process::start(directory.path(), "s", &[&flags[..], &["server"]].concat());
    let contact = server.address();
    let flags = [&flags[..], &["client", "--join", &contact]].concat();
    let mut a = Process::start(directory.path(), "a", &flags);
    let _b = Process::start(directory.path(), "b", &flags);
    a.await_line("roster: b@127.0.0.1 joined");

    let error = errors(&a.ctl(&["remove", "b"]));
    assert!(error.contains("does not track b@127.0.0.1"), "{error}");
}

#[test]
fn a_node_without_the_roster_names_the_setting_and_the_flag() {
    let directory = socket_dir();
    let node = Process::start(directory.path(), "a", &[]);

    let error = errors(&node.ctl(&["roster"]));
    assert!(error.contains("config.roster") && error.contains("--roster"), "{error}");
    assert_eq!(errors(&node.ctl(&["members"])), "");
}

#[test]
fn a_member_that_does_not_answer_keeps_its_last_tags() {
    for roster in [&[][..], &["--roster"]] {
        let directory = socket_dir();
        let mut a = Process::start(directory.path(), "a", roster);
        let contact = a.address();
        let flags = [roster, &["--join", &contact, "--tag", "role=primary"]].concat();
        let b = Process::start(directory.path(), "b", &flags);
        b.ctl(&["tags", "--set", "role=replica"]);
        match roster {
            [] => a.await_answer(&["members"], "connected  role=replica"),
            _ => _ = a.await_line("the tags role=replica"),
        }

        b.signal("KILL");
        a.await_line(if roster.is_empty() { "is down" } else { "roster: b@127.0.0.1 failed" });
        a.await_answer(&["members"], "role=replica (unconfirmed)");
        assert_eq!(ask(&a, &["members", "--tag", "role=primary"]), json!({"members": []}));
        assert_eq!(ask(&a, &["members", "--name", "b"])["members"][0]["tags_unconfirmed"], true);
    }
}

#[test]
fn a_restarted_member_does_not_get_the_tags_of_its_last_run() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--roster"]);
    let contact = a.address();
    let mut b =
        Process::start(directory.path(), "b", &["--roster", "--join", &contact, "--tag", "old"]);
    a.await_line("joined with the tags old");

    b.signal("KILL");
    b.await_exit();
    let b = Process::start(directory.path(), "b", &["--join", &contact, "--tag", "new"]);
    a.await_line("roster: b@127.0.0.1 failed");
    a.await_answer(&["members"], "connected  new");
    b.signal("KILL");
    a.await_answer(&["members"], "new (unconfirmed)");
}
