//! Tests of the program `partisan`: its processes, files, signals and exit codes.
#![cfg(all(unix, feature = "cli"))]

mod application;
mod bounds;
mod environment;
mod health;
mod log;
mod members;
mod reload;
mod roster;
mod security;
#[cfg(target_os = "linux")]
mod service;
mod unix_tools;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::time::Duration;

use partisan_proto::config::{HandlerOptions, ManagerConfig};
use partisan_test_features::{socket_dir, write_private};
use partisan_tokio::Settings;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::program::{DEADLINE, Process, errors, output, partisan};
use crate::support::{reserved_address, tcp_config};

/// Starts the nodes a, b and c, and waits until all are connected.
fn start_three_nodes(directory: &TempDir) -> [Process; 3] {
    let path = directory.path();
    let state = path.to_str().unwrap();
    let a = Process::start(path, "a", &["--state-dir", state]);
    let contact = a.address();
    let joining = ["--state-dir", state, "--join", &contact];
    let b = Process::start(path, "b", &joining);
    let c = Process::start(path, "c", &joining);
    let mut all = [a, b, c];
    for (number, node) in all.iter_mut().enumerate() {
        node.await_members(&states(number, "connected"));
    }
    all
}

/// The (name, state) rows that node `number` of three should list, with `c` as the state of c.
fn states(number: usize, c: &'static str) -> Vec<(&'static str, &'static str)> {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let mut states = ["connected", "connected", c];
    states[number] = "self";
    names.into_iter().zip(states).collect()
}

#[test]
fn all_checks_of_the_demo_pass() {
    let output = output(&["demo", "--fast"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    assert!(text.contains("All of it is true."), "{text}");
    assert!(!text.contains('\u{1b}'), "color in a pipe");
}

#[test]
fn a_killed_node_comes_back_at_another_address() {
    let directory = socket_dir();
    let [mut a, mut b, mut c] = start_three_nodes(&directory);
    let old = c.address();
    c.await_stored(directory.path(), 3);
    c.child.kill().unwrap();
    c.child.wait().unwrap();
    a.await_members(&states(0, "disconnected"));
    b.await_members(&states(1, "disconnected"));
    a.await_line("c@127.0.0.1 is down");
    // Keeps the old port in use, so that the node gets another one.
    let _held = std::net::TcpListener::bind(&old);
    let state = directory.path().to_str().unwrap();
    let mut c = Process::start(directory.path(), "c", &["--state-dir", state]);
    let new = c.address();
    assert_ne!(new, old);
    for (number, node) in [&mut a, &mut b, &mut c].into_iter().enumerate() {
        node.await_members(&states(number, "connected"));
        let entries = node.members();
        let found: Vec<_> = entries.iter().filter(|entry| entry.0.starts_with("c@")).collect();
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].1, new);
    }
}

#[test]
fn ctl_makes_a_node_leave_and_shut_down_gracefully() {
    let directory = socket_dir();
    let [mut a, mut b, mut c] = start_three_nodes(&directory);
    assert!(c.ctl(&["leave"]).status.success());
    a.await_members(&states(0, "")[..2]);
    b.await_members(&states(1, "")[..2]);
    c.await_members(&[("c@127.0.0.1", "self")]);
    let line = a.await_line("c@127.0.0.1 is down");
    assert!(line.contains("left the cluster"), "{line}");
    assert!(c.ctl(&["shutdown"]).status.success());
    assert_eq!(c.await_exit(), Some(0));
    assert!(!c.socket.exists());
    let output = c.ctl(&["members"]);
    assert_eq!(output.status.code(), Some(4));
    assert!(errors(&output).contains("no node answers"), "{}", errors(&output));
}

#[test]
fn commands_from_a_pipe_are_executed_and_messages_are_printed() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);
    let mut b = Process::start(directory.path(), "b", &[]);
    b.type_line(&format!("join {}", a.address()));
    b.await_line("joined through a@127.0.0.1");
    b.type_line("send a hello there");
    a.await_line("b@127.0.0.1 on default: hello there");
    assert!(a.ctl(&["send", "b", "well", "met"]).status.success());
    b.await_line("a@127.0.0.1 on default: well met");
    b.type_line("mebmers");
    b.await_line("`mebmers` is not a command");
    for what in ["connections", "peers", "counters"] {
        let output = a.ctl(&[what]);
        assert!(output.status.success(), "{what}: {}", errors(&output));
    }
    let output = a.ctl(&["send", "nobody", "x"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(errors(&output).contains("nobody"));
    b.type_line("quit");
    assert_eq!(b.await_exit(), Some(0));
}

#[test]
fn a_node_retires_although_its_client_does_not_wait_for_the_reply() {
    let directory = socket_dir();
    let mut node = Process::start(directory.path(), "a", &[]);

    let mut stream = std::os::unix::net::UnixStream::connect(&node.socket).unwrap();
    stream.shutdown(std::net::Shutdown::Read).unwrap();
    writeln!(stream, r#"{{"do":"retire"}}"#).unwrap();
    assert_eq!(node.await_exit(), Some(0));
}

#[test]
fn sigterm_causes_a_graceful_shutdown() {
    let directory = socket_dir();
    let mut node = Process::start(directory.path(), "a", &[]);
    node.signal("TERM");
    assert_eq!(node.await_exit(), Some(0));
    assert!(!node.socket.exists());
}

#[test]
fn the_control_socket_is_private_and_replaced_only_if_its_node_has_exited() {
    let directory = socket_dir();
    let mut first = Process::start(directory.path(), "a", &[]);
    let mode = fs::metadata(&first.socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let socket = first.socket.to_str().unwrap().to_owned();
    let second = output(&["node", "--name", "x", "--control", &socket]);
    assert_eq!(second.status.code(), Some(1));
    assert!(errors(&second).contains("another node answers"), "{}", errors(&second));
    first.child.kill().unwrap();
    first.child.wait().unwrap();
    assert!(first.socket.exists());
    let again = Process::start(directory.path(), "a", &[]);
    assert_eq!(again.members().len(), 1);
    let file = directory.path().join("file");
    fs::write(&file, "precious").unwrap();
    let third = output(&["node", "--name", "x", "--control", file.to_str().unwrap()]);
    assert_eq!(third.status.code(), Some(2));
    assert_eq!(fs::read(&file).unwrap(), b"precious");
}

#[test]
fn a_request_that_is_too_long_or_invalid_is_refused() {
    let directory = socket_dir();
    let node = Process::start(directory.path(), "a", &[]);
    for (request, expected) in [
        ("nonsense\n".to_owned(), "no request"),
        ("{\"do\":\"dance\"}\n".to_owned(), "no request"),
        ("x".repeat((64 << 10) + 1), "at most 65536 bytes"),
    ] {
        let mut stream = std::os::unix::net::UnixStream::connect(&node.socket).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer).unwrap();
        assert!(answer.contains(expected), "{answer}");
    }
    assert_eq!(node.members().len(), 1);
}

#[test]
fn invalid_flags_and_settings_get_an_explanation_and_an_exit_code() {
    let directory = socket_dir();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        write_private(&path, text);
        path.to_str().unwrap().to_owned()
    };
    let unknown = file("unknown.toml", "listen = []\n[driver]\nlane_bytes = 1\n");
    let range = file("range.toml", "[driver]\nread_chunk = 0\n");
    let nameless = file("nameless.toml", "listen = []\n");
    let short = file("secret", "short\n");
    let cases: [(&[&str], i32, &[&str]); 14] = [
        (&["--name", "a", "--listen", &taken], 1, &["in use", "another port"]),
        (&["--name", "a", "--config", &unknown], 2, &["line 3", "lane_bytes"]),
        (&["--name", "a", "--config", &range], 2, &["driver.read_chunk"]),
        (&["--config", &nameless], 2, &["--name"]),
        (&["--config", "/nowhere.toml"], 2, &["/nowhere.toml"]),
        (&[], 2, &["--name"]),
        (&["--name", "a", "--secret-file", &short], 2, &["16 bytes"]),
        (&["--name", "a", "--advertise", "0.0.0.0:1", "--insecure"], 2, &["nobody can dial"]),
        (&["--name", "a", "--listen", "0.0.0.0:0"], 2, &["`partisan secret`", "`insecure`"]),
        (&["--name", "a", "--manager", "hyperview"], 2, &["hyperview", "hyparview"]),
        (&["--name", "a", "--tag", ""], 2, &["--tag"]),
        (&["--name", "a", "--manager", "client-server"], 2, &["--tag server", "client"]),
        (&["--name", "a b"], 2, &["white space"]),
        (&["--name", "a", "--lsiten", "x"], 2, &["--lsiten", "--listen"]),
    ];
    for (arguments, code, words) in cases {
        let mut all = vec!["node"];
        all.extend_from_slice(arguments);
        let output = output(&all);
        let text = errors(&output);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
        for word in words {
            assert!(text.contains(word), "{arguments:?}: {text}");
        }
    }
}

#[test]
fn the_example_settings_file_is_valid_and_shows_the_defaults() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/partisan.toml");
    let settings = Settings::from_file(path).unwrap();
    settings.validate().unwrap();
    let plain = Settings::new(settings.name.clone());
    assert_eq!(settings.driver, plain.driver);
    assert_eq!(settings.config.connections, plain.config.connections);
    assert_eq!(settings.config.manager, plain.config.manager);
    assert_eq!(settings.config.relay, plain.config.relay);
    assert_eq!(settings.config.delivery, plain.config.delivery);
    assert_eq!(settings.config.partitions, plain.config.partitions);
    let mut broadcast = settings.config.broadcast.clone();
    let named = broadcast.handlers.remove("default");
    assert_eq!(named, Some(HandlerOptions::default()));
    assert_eq!(broadcast, plain.config.broadcast);
    // The example must contain every key.
    let text = fs::read_to_string(path).unwrap();
    let mut written: toml::Table = text.parse().unwrap();
    let mut all = toml::Table::try_from(&settings).unwrap();
    // Without this key the node advertises the addresses at which it listens.
    all.remove("advertise");
    // The default mode follows the secret and the CA, so a copy of the file must not choose one.
    all["tls"].as_table_mut().unwrap().remove("encryption");
    // Without this key, a `Service` derives the value from the manager.
    all["config"]["on_demand"].as_table_mut().unwrap().remove("enabled");
    for table in [&mut all, &mut written] {
        table["config"].as_table_mut().unwrap().remove("channels");
    }
    assert_eq!(keys(&written), keys(&all), "the keys of the example and all existing keys");
}

/// The keys of a table, each prefixed with the tables above it.
fn keys(table: &toml::Table) -> Vec<String> {
    let of = |(key, value): (&String, &toml::Value)| match value {
        toml::Value::Table(inner) => {
            keys(inner).into_iter().map(|inner| format!("{key}.{inner}")).collect()
        }
        _ => vec![key.clone()],
    };
    let mut keys: Vec<String> = table.iter().flat_map(of).collect();
    keys.sort_unstable();
    keys
}

#[test]
fn the_commented_managers_in_the_example_are_valid() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/partisan.toml");
    let text = fs::read_to_string(path).unwrap();
    let all: Vec<&str> = text.lines().collect();
    let start = |line: &&str| line.starts_with("# [config.manager.");
    let mut found = Vec::new();
    for (place, _) in all.iter().enumerate().filter(|(_, line)| start(line)) {
        if all[place - 1] != "#" {
            // This is a subtable of the previous block.
            continue;
        }
        let block = all[place..].iter().take_while(|line| line.len() > 1);
        let block: Vec<&str> = block.filter_map(|line| line.strip_prefix("# ")).collect();
        let settings = Settings::from_toml(&format!("name = 'a'\n{}", block.join("\n")));
        let settings = settings.unwrap_or_else(|error| panic!("{block:#?}: {error}"));
        settings.validate().unwrap();
        found.push(settings.config.manager);
    }
    assert!(matches!(
        found.as_slice(),
        [
            ManagerConfig::HyParView(_),
            ManagerConfig::ClientServer(_),
            ManagerConfig::Static(_),
            ManagerConfig::Pluggable(_),
        ]
    ));
}

#[test]
fn a_broadcast_reaches_another_process_and_its_tree_is_shown() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &["--manager", "hyparview"]);
    let contact = a.address();
    let joining = ["--manager", "hyparview", "--join", &contact];
    let mut b = Process::start(directory.path(), "b", &joining);
    b.await_line("joined through a@127.0.0.1");
    a.await_answer(&["neighbors"], "b@127.0.0.1");
    b.await_answer(&["neighbors"], "a@127.0.0.1");
    let told = a.ctl(&["broadcast", "hello", "everybody"]);
    assert!(told.status.success(), "{}", errors(&told));
    assert_eq!(String::from_utf8_lossy(&told.stdout), "broadcast sent; 1 neighbor forwards it\n");
    b.await_line("a@127.0.0.1 to all: hello everybody");
    b.type_line("broadcast  well  met ");
    a.await_line("b@127.0.0.1 to all: well  met");
    a.await_answer(&["views"], "active   b@127.0.0.1");
    a.await_answer(&["tree", "b"], "sent to       b@127.0.0.1");
    let tree = b.ctl(&["tree", "a", "--json"]);
    let tree: Value = serde_json::from_slice(&tree.stdout).unwrap();
    assert_eq!(tree["tree"]["eager"][0], "a@127.0.0.1");
    let none = a.ctl(&["tree", "nobody"]);
    assert_eq!(none.status.code(), Some(3));
    assert!(
        a.seen.iter().all(|line| !line.contains("to all: hello")),
        "a node does not print its own broadcasts"
    );
}

#[test]
fn clients_reach_each_other_through_a_server() {
    let directory = socket_dir();
    let star = |tag: &'static str| ["--manager", "client-server", "--tag", tag];
    let mut server = Process::start(directory.path(), "a", &star("server"));
    let contact = server.address();
    let mut clients = ["b", "c"].map(|name| {
        let more = [&star("client")[..], &["--join", &contact]].concat();
        let mut client = Process::start(directory.path(), name, &more);
        client.await_line("joined through a@127.0.0.1");
        client
    });
    server.await_answer(&["neighbors"], "b@127.0.0.1\nc@127.0.0.1");
    let [b, c] = &mut clients;
    b.await_members(&[("a@127.0.0.1", "connected"), ("b@127.0.0.1", "self")]);
    // Clients do not know each other, so the short name is unknown, but the full name works.
    assert_eq!(b.ctl(&["send", "c", "hello"]).status.code(), Some(3));
    let sent = b.ctl(&["send", "c@127.0.0.1", "hello"]);
    assert!(sent.status.success(), "{}", errors(&sent));
    c.await_line("on default: hello");
    let broadcast = b.ctl(&["broadcast", "to", "all"]);
    assert!(broadcast.status.success(), "{}", errors(&broadcast));
    server.await_line("b@127.0.0.1 to all: to all");
    c.await_line("to all: to all");
}

#[test]
fn a_join_in_progress_is_listed_with_its_failure() {
    let directory = socket_dir();
    let closed = reserved_address();
    let mut a = Process::start(directory.path(), "a", &[]);
    a.await_answer(&["joins"], "no joins in progress");
    let joining = a.ctl(&["join", &closed.to_string(), "--wait", "0s"]);
    assert!(joining.status.success(), "{}", errors(&joining));
    a.await_answer(&["joins"], "refused");
    let joins = a.ctl(&["joins", "--json"]);
    let joins: Value = serde_json::from_slice(&joins.stdout).unwrap();
    assert_eq!(joins["joins"][0]["contact"], closed.to_string());
}

#[test]
fn an_injected_partition_is_shown_and_resolved() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);
    let contact = a.address();
    let mut b = Process::start(directory.path(), "b", &["--join", &contact]);
    b.await_line("joined through a@127.0.0.1");
    a.await_answer(&["neighbors"], "b@127.0.0.1");
    let delivered = a.ctl(&["send", "b", "x"]);
    assert_eq!(String::from_utf8_lossy(&delivered.stdout), "delivered to b@127.0.0.1\n");
    let injected = a.ctl(&["partition", "--ttl", "1"]);
    assert!(injected.status.success(), "{}", errors(&injected));
    let text = String::from_utf8_lossy(&injected.stdout).into_owned();
    let id = text.trim().strip_prefix("injected ").unwrap().to_owned();
    b.await_line("nothing is sent to the neighbors");
    b.await_answer(&["partitions"], &format!("{id}  a@127.0.0.1"));
    b.await_answer(&["members"], "connected, partitioned");
    let refused = a.ctl(&["send", "b", "x"]);
    assert_eq!(refused.status.code(), Some(3));
    assert!(errors(&refused).contains("an injected partition"), "{}", errors(&refused));
    assert_eq!(b.ctl(&["resolve", "nothing"]).status.code(), Some(3));
    let resolved = a.ctl(&["resolve", &id]);
    assert!(resolved.status.success(), "{}", errors(&resolved));
    b.await_line("is over");
    b.await_answer(&["partitions"], "no injected partitions");
    b.type_line("send a healed");
    a.await_line("b@127.0.0.1 on default: healed");

    // A poll could miss a short partition, so look for this one in the output.
    b.seen.clear();
    assert!(a.ctl(&["partition", "--ttl", "1", "--for", "100ms"]).status.success());
    b.await_line("nothing is sent to the neighbors");
    b.await_line("is over");
    b.await_answer(&["partitions"], "no injected partitions");

    assert!(a.ctl(&["partition", "--ttl", "1", "--for", "1h"]).status.success());
    b.await_answer(&["partitions"], "a@127.0.0.1");
}

#[test]
fn ctl_shows_the_processes_names_and_calls_of_any_node() {
    use partisan_tokio::process::SpawnOptions;
    use partisan_tokio::{Contact, Node, NodeName, ProcessName, Settings};
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);
    let contact = Contact::at(a.address().parse().unwrap());
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build().unwrap();
    let (library, process) = runtime.block_on(async {
        let settings =
            Settings::new(NodeName::new("library@127.0.0.1").unwrap()).config(tcp_config());
        let node = Node::start(settings).await.unwrap();
        node.sync_join(contact, Duration::from_secs(30)).await.unwrap();
        let options = SpawnOptions::default().name(ProcessName::new("store").unwrap());
        let process = node.attach(options).await.unwrap();
        (node, process)
    });
    let reference = partisan_tokio::process::Reference::from(process.id()).to_text(&library.name());
    a.await_answer(&["whereis", "library", "store"], &reference);
    a.await_answer(&["processes", "library"], &format!("{reference}  store  0"));
    a.await_answer(&["processes"], "no processes");
    let nobody = a.ctl(&["whereis", "library", "nobody"]);
    assert_eq!(nobody.status.code(), Some(3));
    assert!(errors(&nobody).contains("nobody is registered as `nobody`"), "{}", errors(&nobody));
    // None of the calls behind these commands timed out.
    a.await_answer(&["calls"], "timed out            0");
    runtime.block_on(library.shutdown());
    drop(process);
}

#[test]
#[ignore = "long tier"]
fn an_unread_stdout_blocks_neither_the_node_nor_its_shutdown() {
    let directory = socket_dir();
    let socket = directory.path().join("a.sock");
    let child = partisan(&["node", "--name", "a", "--control"])
        .arg(&socket)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Nothing reads the output of the node.
    let mut node = Process { child, lines: channel().1, seen: Vec::new(), socket };
    node.await_answer(&["members"], "self");
    let text = "x".repeat(8 << 10);
    // This is more than a pipe can hold.
    for _ in 0..20 {
        let sent = node.ctl(&["send", "a", &text]);
        assert!(sent.status.success(), "{}", errors(&sent));
    }
    node.signal("TERM");
    assert_eq!(node.await_exit(), Some(0));
}

#[test]
fn sighup_reloads_the_settings() {
    let directory = socket_dir();
    let mut a = Process::start(directory.path(), "a", &[]);
    a.signal("HUP");
    a.await_line("there is no settings file");
    let path = directory.path().join("b.toml");
    fs::write(&path, "join = []\n").unwrap();
    let mut b = Process::start(directory.path(), "b", &["--config", path.to_str().unwrap()]);
    fs::write(&path, "join = [5]\n").unwrap();
    b.signal("HUP");
    b.await_line("b.toml, line 1, `join`: found 5");
    let text = format!("join = ['{}']\n[driver]\nread_chunk = 4096\n", a.address());
    fs::write(&path, text).unwrap();
    b.signal("HUP");
    b.await_line("a restart is needed for driver.read_chunk");
    b.await_line("joined through a@127.0.0.1");
}

#[test]
fn the_settings_file_sets_contacts_the_control_socket_and_the_secret() {
    let directory = socket_dir();
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    write_private(at("secret"), "\u{feff}0123456789abcdef\r\n");
    let mut a = Process::start(directory.path(), "a", &["--secret-file", &at("secret")]);
    let text = format!(
        "name = 'b'\njoin = ['{}']\ncontrol = '{}'\nsecret_file = '{}'\n",
        a.address(),
        at("b.sock"),
        at("secret")
    );
    fs::write(at("b.toml"), text).unwrap();
    let child = partisan(&["node", "--config", &at("b.toml")])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let socket = at("b.sock").into();
    let mut b = Process { child, lines: channel().1, seen: Vec::new(), socket };
    a.await_members(&[("a@127.0.0.1", "self"), ("b", "connected")]);
    b.await_answer(&["members"], "a@127.0.0.1");
}

#[test]
fn a_node_serves_http_only_for_the_hosts_in_its_settings_file() {
    let directory = socket_dir();
    let file = directory.path().join("a.toml");
    fs::write(&file, "http = '127.0.0.1:0'\nhttp_hosts = ['a.example']\n").unwrap();
    let mut a = Process::start(directory.path(), "a", &["--config", file.to_str().unwrap()]);
    let line = a.await_line("http://");
    let at = line.split(['/', ' ']).find(|part| part.starts_with("127.0.0.1:")).unwrap();
    let status = |host: &str| {
        let mut stream = TcpStream::connect(at).unwrap();
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer[9..12].to_owned()
    };
    assert_eq!(["a.example", "b.example"].map(status), ["200", "403"]);
}

#[test]
#[cfg(target_os = "linux")]
fn the_control_socket_works_at_a_path_of_any_length() {
    let directory = socket_dir();
    let deep = directory.path().join("a-long-name-of-a-directory".repeat(4));
    fs::create_dir(&deep).unwrap();
    let node = Process::start(&deep, "a", &[]);
    assert_eq!(node.members().len(), 1);
    let second = output(&["node", "--name", "x", "--control", node.socket.to_str().unwrap()]);
    assert!(errors(&second).contains("another node answers"), "{}", errors(&second));
    let left: Vec<_> = fs::read_dir(&deep).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(left, std::slice::from_ref(&node.socket));
}

#[test]
fn a_node_continues_when_it_is_started_a_second_time_by_mistake() {
    let directory = socket_dir();
    let state = directory.path().to_str().unwrap();
    let first = Process::start(directory.path(), "a", &["--state-dir", state]);
    let second = output(&["node", "--name", "a@127.0.0.1", "--state-dir", state]);
    assert_eq!(second.status.code(), Some(1));
    let expected = format!("this node runs already as process {}", first.child.id());
    assert!(errors(&second).contains(&expected), "{}", errors(&second));
    assert_eq!(first.members().len(), 1);
}

#[test]
fn erlang_compatible_nodes_exchange_messages_typed_on_stdin() {
    let start = |name: &str, more: &[&str]| {
        let mut command = partisan(&["erlang", "--name", name]);
        command.args(more);
        Process::run(command, PathBuf::new())
    };
    let mut a = start("a@127.0.0.1", &[]);
    let line = a.await_line("listens at");
    let address = line.split_whitespace().nth(3).unwrap().trim_end_matches(';');
    let mut b = start("b@127.0.0.1", &["--join", address]);
    a.await_line("b@127.0.0.1 is up");
    b.await_line("a@127.0.0.1 is up");
    b.type_line("a console hello there");
    a.await_line("b@127.0.0.1: hello there");
    b.type_line("quit");
    assert_eq!(b.await_exit(), Some(0));
    a.await_line("b@127.0.0.1 is not a member");
    let wrong = output(&["erlang", "--name", "rust"]);
    assert_eq!(wrong.status.code(), Some(2), "{}", errors(&wrong));
}
