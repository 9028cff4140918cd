//! Metrics, health and the live page, over loopback.
#![cfg(feature = "http")]

pub(crate) mod application;
mod exposition;
mod page;
#[cfg(feature = "metrics")]
mod recorder;
mod scraping;
mod traces;

use std::net::SocketAddr;
use std::time::Duration;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_tokio::messaging::Overflow;
use partisan_tokio::operations::{HealthError, HttpOptions, HttpServer};
use partisan_tokio::{Node, SendOptions, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{
    DEADLINE, LONG_TIMEOUT, address, contact, eventually, pair, pair_of, poll_delay, settings,
    skip, soon, start,
};
use exposition::Exposition;

async fn serve(node: &Node) -> (HttpServer, SocketAddr) {
    let server = node.serve_http(HttpOptions::new(address("127.0.0.1:0"))).await.unwrap();
    let at = server.addresses()[0];
    (server, at)
}

/// Sends a raw HTTP request. Returns the head and the body of the response.
async fn ask(at: SocketAddr, request: &str) -> (String, String) {
    soon(async {
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The server resets a connection whose request it has not read to the end.
        let _ = stream.read_to_end(&mut answer).await;
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_owned(), body.to_owned())
    })
    .await
}

async fn get(at: SocketAddr, path: &str) -> (u16, String) {
    let (head, body) = ask(at, &format!("GET {path} HTTP/1.1\r\nHost: {at}\r\n\r\n")).await;
    (status(&head), body)
}

fn status(head: &str) -> u16 {
    head.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Polls `path` until it responds with the status `wanted`, and returns the body.
async fn until(at: SocketAddr, path: &str, wanted: u16) -> String {
    soon(async {
        loop {
            let (status, text) = get(at, path).await;
            if status == wanted {
                return text;
            }
        }
    })
    .await
}

#[tokio::test]
async fn metrics_cover_members_channels_and_mailboxes() {
    let (a, b) = pair().await;
    let (_server, at) = serve(&a).await;
    let _mailbox = a.register("box").unwrap();
    let options = SendOptions::default().destination("box").unwrap();
    for text in ["one", "two", "three"] {
        b.send(&a.name(), text, &options).await.unwrap();
    }

    let default = [("channel", "default")];
    let metrics = soon(async {
        loop {
            let (status, text) = get(at, "/metrics").await;
            assert_eq!(status, 200);
            let metrics = Exposition::parse(&text).unwrap();
            if metrics.value("partisan_mailbox_messages", &[("mailbox", "named")]) == 3.0 {
                return metrics;
            }
        }
    })
    .await;

    assert_eq!(metrics.value("partisan_members", &[]), 2.0);
    assert_eq!(metrics.value("partisan_healthy", &[]), 1.0);
    // The channel `bulk` has four lanes.
    assert_eq!(metrics.value("partisan_connections", &[("channel", "bulk")]), 4.0);
    assert_eq!(metrics.value("partisan_peer_connected", &[("peer", "b@127.0.0.1")]), 1.0);
    // The count includes the handshake frames as well as the three messages.
    assert!(metrics.value("partisan_received_frames_total", &default) > 3.0);
    assert!(metrics.value("partisan_received_bytes_total", &default) > 50.0);
    assert!(metrics.value("partisan_sent_bytes_total", &[("channel", "membership")]) > 50.0);

    b.shutdown().await;
    a.shutdown().await;
}

/// Connects two nodes that ping often, and waits for the first round-trip measurement.
async fn measured() -> (Node, Node) {
    let (mut a, b) = (settings("a@127.0.0.1"), settings("b@127.0.0.1"));
    a.config.connections.keep_alive.idle_timeout = Duration::from_millis(10);
    let (a, b) = pair_of(a, b).await;
    eventually(|| !a.counters().protocol.round_trips.total().is_zero()).await;
    (a, b)
}

#[tokio::test]
async fn round_trip_times_are_exported_as_a_histogram() {
    let (a, b) = measured().await;
    let metrics = Exposition::parse(&a.metrics_text().await).unwrap();
    let name = |end| format!("partisan_round_trip_seconds_{end}");
    let count = metrics.value(&name("count"), &[]);
    assert!(count > 0.0 && metrics.value(&name("sum"), &[]) > 0.0);
    assert_eq!(metrics.value(&name("bucket"), &[("le", "+Inf")]), count);

    let bounds = ["0.0001", "0.01", "5", "+Inf"];
    let counts = bounds.map(|bound| metrics.value(&name("bucket"), &[("le", bound)]));
    assert!(counts.is_sorted(), "{counts:?}");

    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test]
async fn the_status_page_collects_the_broadcast_tree_from_peers() {
    let (a, b) = pair().await;
    let (_server, at) = serve(&a).await;
    let mut broadcasts = b.broadcasts("default", Overflow::DropOldest).unwrap();
    a.broadcast("default", "hello").await.unwrap();
    assert!(soon(broadcasts.recv()).await.is_some());

    let (status, text) = get(at, "/overlay.json").await;
    let rows: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((status, rows.as_array().map(Vec::len)), (200, Some(2)));
    assert_eq!(rows[0]["name"], a.name().as_str());
    assert_eq!(rows[0]["eager"][0], b.name().as_str());
    assert_eq!(rows[1]["name"], b.name().as_str());

    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test]
async fn a_hostile_node_name_cannot_inject_markup() {
    let name = r#"<script>alert("1")</script>\n\"},'@h"#;
    let (a, b) = pair_of(settings("a@127.0.0.1"), settings(name)).await;
    let (_server, at) = serve(&a).await;
    let metrics = Exposition::parse(&a.metrics_text().await).unwrap();
    assert_eq!(metrics.value("partisan_peer_connected", &[("peer", name)]), 1.0);

    let state: serde_json::Value = serde_json::from_str(&get(at, "/state.json").await.1).unwrap();
    assert_eq!(state["peers"][0]["name"], name);

    let (head, page) = ask(at, &format!("GET / HTTP/1.1\r\nHost: {at}\r\n\r\n")).await;
    assert!(!page.contains("alert("), "the page contains nothing of the cluster");
    for parses in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
        assert!(!page.contains(parses), "{parses} would make a name part of the document");
    }
    let policy = head.lines().find(|line| line.starts_with("content-security-policy")).unwrap();
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");

    a.shutdown().await;
    b.shutdown().await;
}

/// One manager that keeps unreachable members, and one that removes them.
fn managers() -> [ManagerConfig; 2] {
    [ManagerConfig::default(), ManagerConfig::from(HyParViewConfig::default())]
}

fn managed(name: &str, manager: &ManagerConfig) -> Settings {
    let mut settings = settings(name);
    settings.config.manager = manager.clone();
    settings
}

#[tokio::test]
async fn a_node_that_loses_its_cluster_is_not_healthy_and_stays_ready() {
    for manager in managers() {
        let (a, b) = pair_of(managed("a@h", &manager), managed("b@h", &manager)).await;
        let (_server, at) = serve(&a).await;
        assert_eq!(get(at, "/health").await, (200, "healthy\n".into()));

        b.abort().await;
        let text = until(at, "/health", 503).await;
        assert!(text.contains("alone"), "{text}");
        assert_eq!(get(at, "/ready").await.0, 200);

        a.leave().await.unwrap();
        assert_eq!(get(at, "/health").await.0, 200, "it is alone on purpose");
        a.shutdown().await;
    }
}

#[tokio::test]
async fn a_node_that_never_found_its_cluster_is_not_ready() {
    let node = start("a@h").await;
    assert_eq!(node.ready().await, Ok(()), "it has no cluster to find");

    let gone = start("gone@h").await;
    let contact = contact(&gone);
    gone.abort().await;
    node.join(contact).await.unwrap();
    assert_eq!(node.ready().await, Err(HealthError::Alone));

    node.shutdown().await;
    assert_eq!(node.health().await, Err(HealthError::Stopped));
}

#[test]
fn a_node_whose_event_loop_hangs_is_not_live() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let of_node = runtime();
    let of_server = runtime();
    let node = of_node.block_on(async {
        let node = start("a@h").await;
        let (_server, at) = serve(&node).await;
        let _starting = node.delay_ready();
        assert_eq!((get(at, "/live").await.0, get(at, "/ready").await.0), (200, 503));
        node
    });

    // Nothing runs the event loop from here on.
    of_server.block_on(async {
        let (_server, at) = serve(&node).await;
        let (status, text) = get(at, "/live").await;
        assert_eq!((status, text.trim()), (503, &*HealthError::Unresponsive.to_string()));
    });
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows does not remove the directory of a locked file")]
async fn a_node_that_cannot_store_its_membership_is_not_healthy() {
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("state");
    let a = Node::start(settings("a@h").state_dir(&state)).await.unwrap();

    std::fs::remove_dir_all(&state).unwrap();
    let b = start("b@h").await;
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    eventually(|| a.counters().persist_failures > 0).await;
    assert!(matches!(a.health().await, Err(HealthError::NotStored { .. })));

    std::fs::create_dir(&state).unwrap();
    soon(async {
        while a.health().await.is_err() {
            poll_delay().await;
        }
    })
    .await;

    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test]
async fn foreign_hosts_and_other_methods_are_refused() {
    let node = start("a@h").await;
    let options = HttpOptions::new(address("127.0.0.1:0")).hosts(["Node.Example".into()]);
    let server = node.serve_http(options).await.unwrap();
    let at = server.addresses()[0];
    let head = async |request: &str| status(&ask(at, request).await.0);

    assert_eq!(head("GET /state.json HTTP/1.1\r\nHost: evil.example\r\n\r\n").await, 403);
    assert_eq!(head("GET /state.json HTTP/1.1\r\nHost: node.example:1\r\n\r\n").await, 200);
    assert_eq!(head("POST / HTTP/1.1\r\nHost: localhost\r\n\r\n").await, 405);
    let long = format!("GET / HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "x".repeat(20_000));
    assert_eq!(head(&long).await, 431);
    let (head, body) = ask(at, "HEAD /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    assert_eq!((status(&head), body.as_str()), (200, ""));

    node.shutdown().await;
}

#[tokio::test]
async fn only_probes_over_http_1_0_need_no_host() {
    let node = start("a@h").await;
    let (_server, at) = serve(&node).await;
    let status_of = async |head: &str| status(&ask(at, &format!("{head}\r\n\r\n")).await.0);

    for path in ["/health", "/ready", "/live", "/ready?from=proxy"] {
        for (head, expected) in [
            (format!("GET {path} HTTP/1.0"), 200),
            (format!("HEAD {path} HTTP/1.0"), 200),
            (format!("POST {path} HTTP/1.0"), 405),
            (format!("GET {path} HTTP/1.1"), 400),
            (format!("GET http://other.example{path} HTTP/1.0"), 400),
            (format!("GET {path} HTTP/1.0\r\nOrigin: http://other.example"), 400),
            (format!("GET {path} HTTP/1.0\r\nHost: other.example"), 200),
            (format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nHost: localhost"), 400),
        ] {
            assert_eq!(status_of(&head).await, expected, "{head}");
        }
    }
    for path in ["/", "/metrics", "/state.json", "/overlay.json", "/shards.json", "/ready/"] {
        assert_eq!(status_of(&format!("GET {path} HTTP/1.0")).await, 400, "{path}");
    }

    let starting = node.delay_ready();
    assert_eq!(status_of("GET /ready HTTP/1.0").await, 503);
    drop(starting);
    node.shutdown().await;
}

#[tokio::test]
async fn silent_clients_are_disconnected_and_others_are_served() {
    let node = start("a@h").await;
    let (_server, at) = serve(&node).await;
    let mut silent = Vec::new();
    for _ in 0..40 {
        silent.push(TcpStream::connect(at).await.unwrap());
    }

    assert_eq!(get(at, "/ready").await.0, 200);

    skip(LONG_TIMEOUT);
    assert_eq!(soon(silent[0].read(&mut [0])).await.unwrap(), 0);
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn a_thousand_scrapes_leak_no_tasks() {
    let (a, b) = pair().await;
    let (_server, at) = serve(&a).await;
    assert_eq!(get(at, "/metrics").await.0, 200);
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();

    for _ in 0..1000 {
        assert_eq!(get(at, "/metrics").await.0, 200);
    }

    eventually(|| tasks() <= before).await;
    assert_eq!(a.health().await, Ok(()));
    a.shutdown().await;
    b.shutdown().await;
}
