//! The guide's chat example in separate OS processes, under a partial view.

#[path = "../../../examples/rooms/main.rs"]
mod example;

use std::time::Instant;

use partisan_test_features::socket_dir;

use super::processes::{IS_CHILD, child};
use crate::support::program::{DEADLINE, POLL_INTERVAL, Process};

/// Types `line` repeatedly until the output contains `expected`.
fn type_until(user: &mut Process, line: &str, expected: &str) {
    let end = Instant::now() + DEADLINE;
    user.seen.clear();
    while !user.seen.iter().any(|seen| seen.contains(expected)) {
        assert!(Instant::now() < end, "no `{expected}`: {:#?}", user.seen.last());
        match user.lines.recv_timeout(POLL_INTERVAL) {
            Ok(seen) => user.seen.push(seen),
            Err(_) => user.type_line(line),
        }
    }
}

#[test]
#[ignore = "long tier"]
fn all_users_read_the_chat_under_hyparview_while_nodes_stop() {
    const TEST: &str = "rooms::all_users_read_the_chat_under_hyparview_while_nodes_stop";
    if std::env::var_os(IS_CHILD).is_some() {
        return example::main().unwrap();
    }

    let directory = socket_dir();
    let journal = directory.path().join("journal");
    let start = |number: usize, contact: &str| {
        let variables = [
            ("PARTISAN_JOIN", contact),
            ("PARTISAN_MANAGER", "hyparview"),
            ("PARTISAN_LEASES_VOTERS", "n0,n1,n2"),
            ("PARTISAN_APP_JOURNAL", journal.to_str().unwrap()),
        ];
        child(TEST, directory.path(), &format!("n{number}"), &variables)
    };

    let mut users = vec![start(0, "")];
    let contact = users[0].address();
    users.extend((1..10).map(|number| start(number, &contact)));
    for user in &mut users {
        user.await_answer(&["health", "--ready"], "ready");
        type_until(user, "/who", "10 present");
    }

    assert!(users.iter().all(|user| user.members().len() < 10), "the views are partial");
    for number in 1..10 {
        users[0].await_answer(&["overview", &format!("n{number}")], &format!("n{number}: "));
    }

    for (number, text) in [(9, "hello"), (8, "where is n9?")] {
        let mut speaker = users.pop().unwrap();
        speaker.type_line(text);
        for user in users.iter_mut().chain([&mut speaker]) {
            user.await_line(&format!("n{number}: {text}"));
        }
        speaker.signal("TERM");
        assert_eq!(speaker.await_exit(), Some(0));
    }
    type_until(&mut users[0], "/who", "8 present");
}

#[test]
fn wrong_settings_exit_with_2() {
    if std::env::var_os(IS_CHILD).is_some() {
        return example::main().unwrap();
    }

    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "service::rooms::wrong_settings_exit_with_2"]);
    command.env(IS_CHILD, "1").env("PARTISAN_REQUIRE_SECRET", "true");
    assert_eq!(command.output().unwrap().status.code(), Some(2));
}
