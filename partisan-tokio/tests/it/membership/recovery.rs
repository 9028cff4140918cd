//! Nodes rejoin their cluster after a restart or an address change, and joins are retried until
//! they succeed.

use std::time::Duration;

use crate::support::{DEADLINE, cluster_name, contact, notified, reserved_address, settings, soon};
use partisan_proto::Notification;
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::interface::DialError;
use partisan_proto::types::{CloseReason, ClusterName, JoinError, Refusal};
use partisan_tokio::membership::Address;
use partisan_tokio::{Node, Settings};

/// Small enough that each node is a neighbor of all others.
const NODES: usize = 4;

/// Settings with short intervals, so that the tests need not wait for them.
fn hyparview(number: usize) -> Settings {
    let mut settings = settings(&format!("n{number}@127.0.0.1"));
    let second = Duration::from_secs(1);
    settings.config.manager = ManagerConfig::from(HyParViewConfig {
        shuffle_interval: second,
        healing_interval: second,
        promotion_interval: second,
        ..HyParViewConfig::default()
    });
    settings
}

fn address_of(node: &Node) -> Address {
    node.spec().addresses()[0].clone()
}

/// Starts nodes with these settings. All join the first one.
async fn cluster(settings: impl IntoIterator<Item = Settings>) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for settings in settings {
        let node = Node::start(settings.listen([reserved_address().into()])).await.unwrap();
        if let Some(seed) = nodes.first() {
            node.sync_join(contact(seed), DEADLINE).await.unwrap();
        }
        nodes.push(node);
    }
    all_are_neighbors(&nodes).await;
    nodes
}

async fn all_are_neighbors(nodes: &[Node]) {
    for node in nodes {
        let complete = node.wait_until(DEADLINE, |view| view.neighbors.len() == nodes.len() - 1);
        complete.await.unwrap_or_else(|error| panic!("{}: {error}", node.spec().name()));
    }
}

#[tokio::test]
async fn a_hyparview_seed_that_lost_its_state_is_found_by_its_cluster() {
    let mut nodes = cluster((0..NODES).map(hyparview)).await;
    let address = address_of(&nodes[0]);

    nodes[0].abort().await;
    nodes[1].wait_until(DEADLINE, |view| view.neighbors.len() == NODES - 2).await.unwrap();

    nodes[0] = Node::start(hyparview(0).listen([address])).await.unwrap();
    let joiner = Node::start(hyparview(NODES)).await.unwrap();
    joiner.sync_join(contact(&nodes[0]), DEADLINE).await.unwrap();
    nodes.push(joiner);
    all_are_neighbors(&nodes).await;
}

#[tokio::test]
async fn hyparview_nodes_that_return_at_each_others_addresses_find_each_other() {
    let directories: Vec<_> = (0..NODES).map(|_| tempfile::tempdir().unwrap()).collect();
    let stored = |number: usize| hyparview(number).state_dir(directories[number].path());
    let nodes = cluster((0..NODES).map(stored)).await;
    let mut addresses: Vec<Address> = nodes.iter().map(address_of).collect();
    addresses.rotate_left(1);

    for node in nodes {
        soon(node.shutdown()).await;
    }

    let mut nodes = Vec::new();
    for (number, address) in addresses.into_iter().enumerate() {
        nodes.push(Node::start(stored(number).listen([address])).await.unwrap());
    }
    all_are_neighbors(&nodes).await;
}

#[tokio::test]
async fn a_join_is_retried_until_the_contact_is_in_the_right_cluster() {
    let mut elsewhere = settings("a@127.0.0.1").listen([reserved_address().into()]);
    elsewhere.config.cluster = ClusterName::new(&format!("not-{}", cluster_name())).unwrap();
    let wrong = Node::start(elsewhere).await.unwrap();
    let node = Node::start(settings("b@127.0.0.1")).await.unwrap();
    let address = address_of(&wrong);
    let mut events = node.events();

    node.join(contact(&wrong)).await.unwrap();
    let refused = DialError::Closed(CloseReason::Refused(Refusal::Cluster));
    notified(
        &mut events,
        |event| matches!(event, Notification::DialFailed { error, .. } if *error == refused),
    )
    .await;
    let joins = node.joins().await.unwrap();
    assert_eq!(joins[0].last_failure, Some(JoinError::Refused(Refusal::Cluster)));

    soon(wrong.shutdown()).await;
    let right = Node::start(settings("a@127.0.0.1").listen([address])).await.unwrap();
    notified(&mut events, |event| matches!(event, Notification::JoinEnded { result: Ok(_) })).await;
    assert_eq!(node.joins().await.unwrap(), []);
    soon(right.shutdown()).await;
}
