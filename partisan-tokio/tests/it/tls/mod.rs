//! Encrypted connections: eavesdropping and tampering, nodes without encryption, and certificates.

mod authority_removal;
mod certificates;
mod files;
mod rotation;

use partisan_proto::config::Secret;
use partisan_proto::interface::DialError;
use partisan_proto::types::{CloseReason, Refusal};
use partisan_proto::wire::{FEATURE_TLS, Frame, Hello};
use partisan_tokio::membership::Notification;
use partisan_tokio::messaging::Overflow;
use partisan_tokio::settings::{Config, EncryptionMode, TlsConfig};
use partisan_tokio::{Node, SendOptions, Settings};

use crate::support::{
    DEADLINE, RawPeer, behind_proxy, config, contact, eventually, fully_connected, name,
    next_broadcast, notified, pair_of, settings, soon,
};

fn secret() -> Config {
    Config { secret: Some(Secret("a long and secret text".into())), ..config() }
}

/// Settings with the shared secret.
fn with(text: &str, mode: EncryptionMode) -> Settings {
    settings(text).config(secret()).tls(TlsConfig::default().encryption(mode))
}

fn failed_dial(expected: DialError) -> impl Fn(&Notification) -> bool {
    move |event| matches!(event, Notification::DialFailed { error, .. } if *error == expected)
}

fn encrypted(node: &Node) -> u64 {
    node.counters().protocol.encrypted
}

#[tokio::test]
#[ignore = "long tier"]
async fn a_session_on_demand_is_encrypted_and_loses_nothing_when_it_closes() {
    use partisan_proto::config::{ManagerConfig, OnDemandConfig, StaticConfig};
    let idle = std::time::Duration::from_millis(1);
    let on_demand = OnDemandConfig { idle, timeout: DEADLINE, ..OnDemandConfig::enabled() };
    let config =
        Config { manager: ManagerConfig::Static(StaticConfig::default()), on_demand, ..secret() };
    let start = |text| settings(text).config(config.clone());
    let a = Node::start(start("a@h")).await.unwrap();
    let hub = Node::start(start("hub@h")).await.unwrap();
    let (b, proxy) = behind_proxy(start("b@h")).await;
    // `a` and `b` are neighbors only of the hub, so they need a session on demand.
    for (one, other) in [(&a, &hub), (&hub, &a), (&b, &hub), (&hub, &b)] {
        one.join(contact(other)).await.unwrap();
    }
    for node in [&a, &b] {
        node.wait_until(DEADLINE, |view| view.neighbors.len() == 1).await.unwrap();
    }

    let mut inbox = b.inbox().unwrap();
    let text = "a text that nobody else may read";
    for round in 0..5u64 {
        for number in 0..100 {
            soon(a.send(b.id(), &(number, text), &SendOptions::default())).await.unwrap();
        }
        eventually(|| a.counters().protocol.on_demand.idle > round).await;
        for number in 0..100 {
            let message = soon(inbox.recv()).await.unwrap();
            assert_eq!(message.decode::<(i32, String)>().unwrap().0, number);
        }
    }

    assert!(!a.is_connected(b.id()) && !proxy.saw(text.as_bytes()) && encrypted(&a) >= 10);
    assert_eq!(a.counters().protocol.on_demand.lost, 0);
}

#[tokio::test]
async fn an_eavesdropper_cannot_read_traffic_between_nodes_with_a_secret() {
    let mut nodes = Vec::new();
    for text in ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"] {
        nodes.push(behind_proxy(settings(text).config(secret())).await);
    }
    for (node, _) in &nodes[1..] {
        node.sync_join(contact(&nodes[0].0), DEADLINE).await.unwrap();
    }
    for (here, _) in &nodes {
        for (there, _) in nodes.iter().filter(|(there, _)| there.id() != here.id()) {
            fully_connected(here, there).await;
        }
    }

    let text = "a text that nobody else may read";
    let mut inboxes: Vec<_> = nodes.iter().map(|(node, _)| node.inbox().unwrap()).collect();
    let mut broadcasts = nodes[2].0.broadcasts("default", Overflow::Wait).unwrap();
    for (number, inbox) in inboxes.iter_mut().enumerate() {
        let from = &nodes[(number + 1) % 3].0;
        from.send(nodes[number].0.id(), text, &SendOptions::default()).await.unwrap();
        assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), text);
    }
    nodes[0].0.broadcast("default", text).await.unwrap();
    assert_eq!(next_broadcast(&mut broadcasts).await.decode::<String>().unwrap(), text);

    let passed = nodes.iter().filter(|(_, proxy)| proxy.saw(b"PARTISAN")).count();
    assert!(passed >= 2, "the nodes talk through the proxies");
    assert!(!nodes.iter().any(|(_, proxy)| proxy.saw(b"nobody else")));
    assert!(nodes.iter().all(|(node, _)| encrypted(node) >= 2));

    let (node, _) = &nodes[0];
    assert!(!format!("{node:?} {:?} {:?}", node.config(), node.view()).contains("and secret text"));
}

#[tokio::test]
async fn a_corrupted_byte_closes_the_connection_and_is_not_delivered() {
    let (a, proxy) = behind_proxy(settings("a@127.0.0.1").config(secret())).await;
    let b = Node::start(settings("b@127.0.0.1").config(secret()).listen([])).await.unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    fully_connected(&b, &a).await;
    let mut inbox = a.inbox().unwrap();
    let failures = || a.counters().protocol.tls_failures + b.counters().protocol.tls_failures;
    let established = || b.counters().protocol.established;
    let before = established();

    let mut sent = 0_u64;
    proxy.spoil();
    soon(async {
        while failures() == 0 {
            if b.send(a.id(), &sent, &SendOptions::default()).await.is_ok() {
                sent += 1;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;

    // After the reconnection, `u64::MAX` marks the end of the messages.
    eventually(|| established() > before).await;
    b.send(a.id(), &u64::MAX, &SendOptions::default()).await.unwrap();
    let mut last = None;
    loop {
        let number: u64 = soon(inbox.recv()).await.unwrap().decode().unwrap();
        if number == u64::MAX {
            return;
        }
        assert!(number < sent && last.is_none_or(|last| last < number), "{number} after {last:?}");
        last = Some(number);
    }
}

#[tokio::test]
async fn a_node_without_encryption_is_refused_only_where_it_is_required() {
    let old = || with("old@127.0.0.1", EncryptionMode::Off);
    let (a, b) = pair_of(with("a@127.0.0.1", EncryptionMode::Preferred), old()).await;
    assert_eq!((encrypted(&a), encrypted(&b)), (0, 0));
    assert!(a.is_connected(b.id()) && !a.is_encrypted(b.id()));

    let new = Node::start(with("new@127.0.0.1", EncryptionMode::Required)).await.unwrap();
    let old = Node::start(old()).await.unwrap();
    for (from, to) in [(&old, &new), (&new, &old)] {
        let mut here = from.events();
        let mut strict = new.events();
        from.join(contact(to)).await.unwrap();
        let error = DialError::Closed(CloseReason::Refused(Refusal::Unencrypted));
        notified(&mut here, failed_dial(error)).await;
        notified(&mut strict, |event| {
            matches!(event, Notification::PeerRefused { refusal: Refusal::Unencrypted, .. })
        })
        .await;
    }

    assert_eq!(new.members().len(), 1);
}

#[tokio::test]
async fn connections_that_do_not_speak_the_protocol_are_counted_and_closed() {
    let node = Node::start(with("a@127.0.0.1", EncryptionMode::Required)).await.unwrap();
    let counters = || node.counters().protocol;
    for (before, bytes) in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], b"hello?\r\n\r\n", &[0xff; 64]].into_iter().enumerate()
    {
        let mut raw = RawPeer::connect(&node).await;
        raw.write(bytes).await;
        assert_eq!(raw.frames_until_closed().await, []);
        eventually(|| counters().malformed == before as u64 + 1).await;
    }

    // This client offers TLS, but then continues in plaintext.
    let mut raw = RawPeer::connect(&node).await;
    let cluster = config().cluster;
    let channel = "membership".parse().unwrap();
    let hello = Hello::of_stranger(cluster, name("raw@h"), channel, [7; 32]);
    raw.send(&Frame::Hello(Box::new(Hello { features: hello.features | FEATURE_TLS, ..hello })))
        .await;
    assert!(matches!(raw.next_frame().await, Some(Frame::Hello(hello)) if hello.begins_tls()));
    raw.write(b"GET / HTTP/1.1\r\n\r\n").await;
    eventually(|| counters().tls_failures == 1).await;
}
