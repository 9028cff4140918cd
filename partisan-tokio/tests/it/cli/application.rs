//! `partisan ctl` shows an application that embeds the library, through a node that joins its
//! cluster.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use partisan_test_features::socket_dir;
use serde_json::{Value, json};

use crate::support::program::{Process, errors, output};
use crate::support::{DEADLINE, cluster_name};
use crate::telemetry::application::{Chat, HOSTILE, STUCK};

#[tokio::test]
#[ignore = "long tier"]
async fn ctl_shows_a_service_that_has_no_control_socket() {
    let chat = Chat::start().await;
    let contact = chat.a.spec().addresses()[0].to_string();
    let cluster = cluster_name();
    let asking = tokio::task::spawn_blocking(move || {
        let directory = socket_dir();
        let flags = ["--cluster", cluster.as_str(), "--join", &contact];
        let mut node = Process::start(directory.path(), "ops", &flags);
        node.await_answer(&["shards"], "rooms  b@127.0.0.1  client");
        let text = |arguments: &[&str]| String::from_utf8(node.ctl(arguments).stdout).unwrap();
        let json = |arguments: &[&str]| serde_json::from_str::<Value>(&text(arguments)).unwrap();

        let shown = text(&["overview", "a"]);
        for expected in ["a@127.0.0.1: needs attention\n! 2 of 3 voters", "missed 3,", "<i>"] {
            assert!(shown.contains(expected), "{shown}");
        }
        assert!(shown.lines().any(|line| line.starts_with("120 ") && line.contains("rooms")));
        assert!(!shown.contains(|c: char| c.is_control() && c != '\n'), "{shown:?}");

        let overview = &json(&["overview", "a", "--json"])["overview"];
        assert_eq!(overview["topics"]["losses"][0]["name"], HOSTILE);
        assert_eq!(overview["mailboxes"]["fullest"][1]["messages"], STUCK);
        let holders = &json(&["shards", "--key", HOSTILE, "--json"])["shards"];
        assert_eq!(holders["nodes"].as_array().unwrap().len(), 1);
        assert_eq!(holders["nodes"][0]["node"], "a@127.0.0.1");
        assert_eq!(holders["nodes"][0]["shards"], json!([holders["shard"]]));
        assert!(text(&["overview"]).starts_with("ops@127.0.0.1: nothing needs attention\n"));

        // The room that is stuck keeps its shard.
        assert!(errors(&node.ctl(&["drain", "a"])).contains("still hands over shards of rooms"));
        assert!(text(&["shards"]).contains("rooms  a@127.0.0.1  drained"));
        assert_eq!(text(&["drain", "a", "--undo"]), "a@127.0.0.1 takes shards again\n");
        assert_eq!(text(&["drain", "b"]), "b@127.0.0.1 is drained\n");
        assert!(errors(&node.ctl(&["drain", "ops"])).contains("has no keyed servers"));
        assert_eq!(text(&["retire"]), "retiring\n");
        assert_eq!(node.await_exit(), Some(0));
    });
    asking.await.unwrap();
    chat.a.wait_until(DEADLINE, |view| view.members.len() == 2).await.unwrap();
}

#[test]
fn ctl_names_the_command_that_an_older_node_does_not_support() {
    let directory = socket_dir();
    let path = directory.path().join("old.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let old = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        let error =
            "that is no request: unknown variant `shards`, expected one of `members`, `peers`";
        writeln!(stream, "{}", json!({ "error": error })).unwrap();
    });

    let answer = output(&["ctl", "--control", path.to_str().unwrap(), "shards"]);
    let expected =
        "partisan: the node runs an earlier release, which has no `shards`; upgrade it\n";
    assert_eq!((answer.status.code(), errors(&answer).as_str()), (Some(3), expected));
    old.join().unwrap();
}
