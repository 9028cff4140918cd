//! A connection lasts only while a configured secret vouches for it.

use std::time::Duration;

use partisan_proto::config::Secret;
use partisan_proto::types::ConfigError;
use partisan_tokio::settings::EncryptionMode;
use partisan_tokio::{Node, NodeError};

use super::{encrypted, secret, with};
use crate::support::{DEADLINE, contact, fully_connected};

#[tokio::test]
async fn a_complete_rotation_disconnects_only_the_node_that_has_missed_it() {
    let start = async |name: &str| {
        let mut settings = with(name, EncryptionMode::Auto);
        settings.config.connections.handshake_timeout = Duration::from_secs(2);
        Node::start(settings).await.unwrap()
    };
    let (a, b, stale) = tokio::join!(start("a@h"), start("b@h"), start("stale@h"));
    for node in [&b, &stale] {
        node.sync_join(contact(&a), DEADLINE).await.unwrap();
    }
    fully_connected(&a, &b).await;
    let between = || {
        let all = a.connections();
        Vec::from_iter(all.iter().filter(|it| it.peer == b.id()).map(|it| it.connection))
    };
    let before = between();

    let new = Secret("the next secret of the cluster".into());
    for previous in [secret().secret, None] {
        let change = |node: &Node| {
            let (node, new, previous) = (node.clone(), new.clone(), previous.clone());
            async move { node.change_secret(new, previous).await.unwrap() }
        };
        tokio::join!(change(&a), change(&b));
    }
    for node in [&a, &b] {
        node.wait_until(DEADLINE, |view| !view.is_connected(stale.id())).await.unwrap();
    }
    assert!(encrypted(&a) > 0);
    assert_eq!(between(), before);

    let known = a.change_secret(Secret("${PARTISAN_NEW_SECRET}".into()), None).await;
    assert_eq!(known, Err(NodeError::Config(ConfigError::KnownSecret { key: "secret" })));
}
