//! What a scraper needs: access by host name, and series for the peers that are alive.

use std::time::Duration;

use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, NodeEvent};

use super::{Exposition, ask, serve, status};
use crate::support::{DEADLINE, address, contact, in_network, pass, settings};

#[tokio::test]
async fn a_node_answers_under_its_own_names_and_reports_the_first_other_one() {
    for name in ["a@Store-0", "store-0"] {
        let settings = settings(name).advertise([address("public.example:9000")]);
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
