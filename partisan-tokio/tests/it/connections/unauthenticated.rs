//! Idle connections from unauthenticated clients cannot lock out other clients.

use std::time::Duration;

use partisan_proto::wire::{Frame, Hello};
use partisan_tokio::Node;
use partisan_tokio::membership::Notification;

use crate::support::{DEADLINE, RawPeer, contact, name, notified, settings, start};

/// A node that allows few pending connections, with timeouts too long to fire during a test.
async fn small() -> Node {
    let mut settings = settings("a@127.0.0.1");
    settings.config.connections.max_pending = 8;
    settings.config.connections.handshake_timeout = Duration::from_secs(600);
    settings.driver.accept_backlog = 20;
    settings.driver.flush_deadline = Duration::from_secs(600);
    Node::start(settings).await.unwrap()
}

#[tokio::test]
async fn a_node_joins_despite_idle_connections_from_its_own_address() {
    let a = small().await;
    let mut events = a.events();
    let mut idle = Vec::new();
    // Twice the node's `max_pending`.
    for _ in 0..16 {
        idle.push(RawPeer::connect(&a).await);
    }

    let told = Notification::TooManyPending { source: Some([127, 0, 0, 1].into()) };
    notified(&mut events, |event| *event == told).await;
    assert_eq!(idle[0].frames_until_closed().await, [], "the oldest one is closed");

    start("b@127.0.0.1").await.sync_join(contact(&a), DEADLINE).await.unwrap();
}

#[tokio::test]
async fn a_node_joins_despite_rejected_clients_that_stay_connected() {
    let a = small().await;
    let mut refused = Vec::new();
    // More than the node's `accept_backlog` of 20.
    for _ in 0..30 {
        let mut raw = RawPeer::connect(&a).await;
        let cluster = "other".parse().unwrap();
        let channel = "membership".parse().unwrap();
        let hello = Hello::of_stranger(cluster, name("raw@h"), channel, [7; 32]);
        raw.send(&Frame::Hello(Box::new(hello))).await;
        assert!(matches!(raw.next_frame().await, Some(Frame::Refuse(_))));
        refused.push(raw);
    }

    start("b@127.0.0.1").await.sync_join(contact(&a), DEADLINE).await.unwrap();
}

#[cfg(feature = "http")]
#[tokio::test]
async fn a_health_probe_succeeds_despite_idle_http_connections() {
    use crate::support::{address, soon};
    use partisan_tokio::NodeEvent;
    use partisan_tokio::operations::HttpOptions;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    let a = start("a@127.0.0.1").await;
    let server = a.serve_http(HttpOptions::new(address("127.0.0.1:0"))).await.unwrap();
    let at = server.addresses()[0];
    let mut events = a.events();
    let mut idle = Vec::new();
    for _ in 0..140 {
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(b"GET /health HT").await.unwrap();
        idle.push(stream);
    }

    let mut probe = TcpStream::connect(at).await.unwrap();
    let mut answer = String::new();
    probe.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    soon(probe.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    // The newest idle connection is still open, so the probe's slot was not freed by a timeout.
    let error = idle[139].try_read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);

    a.shutdown().await;
    let mut told = 0;
    while let Some(event) = events.next().await {
        told += usize::from(event == NodeEvent::TooManyHttpConnections { source: at.ip() });
    }
    assert_eq!(told, 1);
}
