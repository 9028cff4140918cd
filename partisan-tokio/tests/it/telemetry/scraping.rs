//! What a scraper needs: access by host name, and series for the peers that are alive.

use std::time::Duration;

use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, NodeEvent};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Exposition, ask, serve, status};
use crate::support::{DEADLINE, address, contact, in_network, pass, settings, soon};

#[tokio::test]
async fn a_node_answers_under_its_own_names_and_reports_the_first_other_one() {
    for name in ["a@Store-0", "store-0"] {
        let settings = settings(name).advertise([address("public.example:9000")]).insecure();
        let node = Node::start(settings).await.unwrap();
        let mut events = node.events();
        let (server, at) = serve(&node).await;
        for (host, wanted) in [
            ("store-0", 200),
            ("public.example", 200),
            ("public.example.", 200),
            ("store-0.example", 403),
            ("store-0.example.", 403),
            ("a", 403),
        ] {
            let request = format!("GET /metrics HTTP/1.1\r\nHost: {host}:9464\r\n\r\n");
            assert_eq!(status(&ask(at, &request).await.0), wanted, "{host}");
        }
        server.close().await;
        node.shutdown().await;

        let mut warnings = Vec::new();
        while let Some(event) = events.recv().await {
            if let NodeEvent::HttpHostRefused { text, .. } = event {
                warnings.push(text);
            }
        }
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(
            warning.contains("store-0.example") && warning.contains("`http_hosts`"),
            "{warning}"
        );
    }
}

#[tokio::test]
async fn a_probe_gets_its_status_despite_an_unknown_host_and_a_closed_sending_side() {
    let node = Node::start(settings("a@127.0.0.1")).await.unwrap();
    let (_server, at) = serve(&node).await;
    for (host, has_body) in [("localhost", true), ("envoy_cluster", false)] {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let request = format!("GET /health HTTP/1.1\r\nHost: {host}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();

        let mut answer = String::new();
        soon(stream.read_to_string(&mut answer)).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert_eq!((status(head), !body.is_empty()), (200, has_body));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn a_connected_peer_has_a_series_however_many_are_dead() {
    let network = SimulatedNetwork::new(1);
    let start = async |name: &str| Node::start(in_network(&network, settings(name))).await.unwrap();
    let node = start("a@127.0.0.1").await;
    for number in 0..101 {
        let pod = start(&format!("dead-{number}@127.0.0.1")).await;
        pod.sync_join(contact(&node), DEADLINE).await.unwrap();
        pod.shutdown().await;
    }
    let living = start("living@127.0.0.1").await;
    living.sync_join(contact(&node), DEADLINE).await.unwrap();
    pass(Duration::from_secs(1)).await;

    let metrics = Exposition::parse(&node.metrics_text().await).unwrap();
    assert_eq!(metrics.value("partisan_peer_connected", &[("peer", "living@127.0.0.1")]), 1.0);
    assert_eq!(metrics.value("partisan_peer_connected", &[("peer", "all others")]), 0.0);
}
