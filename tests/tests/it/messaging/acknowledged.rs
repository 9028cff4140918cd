//! Acknowledged messages, in the simulator and over TCP. `interposers` tests messages that are
//! dropped.

use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::types::Tag;
use partisan_proto::{Answer, Command, CommandError, Config};
use partisan_tests::{Asked, Cluster, Restart};

on_both_and_with_faults! {
    basic: 4, nodes 3;
    between_clients_through_servers: 4, nodes 4;
}

on_both! {
    exactly_once_over_lost_connections: 8;
    messages_wait_for_a_restarted_node: 4;
    outstanding_table_empties: 4;
    messages_to_a_removed_member_fail: 4;
}

fn assert_all_acknowledged(cluster: &mut impl Cluster, asked: Vec<Asked>) {
    for asked in asked {
        assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Acknowledged));
    }
}

/// Sends ten messages for each of these pairs of nodes. Each must arrive exactly once.
fn send_and_check(cluster: &mut impl Cluster, pairs: &[(usize, usize)], relay: bool) {
    let mut asked = Vec::new();
    for (from, to) in pairs.iter().copied() {
        for number in 0..10 {
            asked.push(cluster.send_reliable_by(from, to, relay, &number.to_string()));
        }
    }
    assert_all_acknowledged(cluster, asked);

    cluster.rest();
    for (from, to) in pairs.iter().copied() {
        let mut texts = cluster.texts(to, from);
        texts.sort_unstable();
        assert_eq!(texts, Vec::from_iter((0..10).map(|number| number.to_string())));
    }
}

/// Partisan's `basic_test` with acknowledgements.
fn basic(cluster: &mut impl Cluster) {
    cluster.form(3, &Config::default());
    send_and_check(cluster, &[(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0), (1, 1)], false);
}

/// Clients are connected only to servers, so their messages go through a server.
fn between_clients_through_servers(cluster: &mut impl Cluster) {
    let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
    let config = Config { manager, ..Config::default() };
    // Nodes 0 and 1 are servers, and nodes 2 and 3 are clients.
    for tag in ["server", "server", "client", "client"] {
        cluster.add_tagged(config.clone(), vec![Tag::new(tag).expect("a valid tag")]);
    }
    (1..4).for_each(|node| _ = cluster.join(node, 0));
    cluster.wait("servers known to all", |cluster| {
        (0..4).all(|node| cluster.knows(node, 0) && cluster.knows(node, 1))
    });
    cluster.wait("connected clients", |cluster| {
        [2, 3].iter().all(|node| cluster.is_connected(*node, 0))
    });

    send_and_check(cluster, &[(2, 3), (3, 2), (2, 0), (0, 3)], true);
    let deliveries = cluster.deliveries(3);
    let from_client = deliveries.iter().filter(|one| one.from == cluster.id(2));
    assert!(from_client.into_iter().all(|one| one.relayed));
}

/// The sender disconnects three times while it sends 60 messages. Each must arrive exactly once.
fn exactly_once_over_lost_connections(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());

    let mut asked = Vec::new();
    let other = cluster.id(1);
    for number in 0..60 {
        asked.push(cluster.send_reliable(0, 1, None, &format!("{number:02}")));
        if number % 20 == 10 {
            let cut = cluster.ask(0, Command::Disconnect(other));
            // The command fails if the nodes are not connected at the moment.
            _ = cluster.wait_for_answer(cut);
        }
    }

    assert_all_acknowledged(cluster, asked);
    cluster.rest();
    let mut texts = cluster.texts(1, 0);
    texts.sort_unstable();
    assert_eq!(texts, Vec::from_iter((0..60).map(|number| format!("{number:02}"))));
}

fn messages_wait_for_a_restarted_node(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    cluster.crash(1);
    let asked = Vec::from_iter((0..3).map(|_| cluster.send_reliable(0, 1, None, "kept")));
    cluster.restart(1, Restart { keep_state: true, new_address: false });
    assert_all_acknowledged(cluster, asked);
    assert_eq!(cluster.texts(1, 0), ["kept"; 3]);
}

fn outstanding_table_empties(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let asked = Vec::from_iter((0..100).map(|_| cluster.send_reliable(0, 1, None, "x")));
    assert_all_acknowledged(cluster, asked);
    let counters = cluster.counters(0).delivery;
    assert_eq!((counters.sent, counters.acknowledged), (100, 100));
}

/// Erlang's Partisan retransmits forever to a removed member. Here the messages fail as soon as the
/// sender learns of the removal.
fn messages_to_a_removed_member_fail(cluster: &mut impl Cluster) {
    cluster.form(3, &Config::default());
    cluster.crash(1);

    let asked = cluster.send_reliable(0, 1, None, "too late");
    let removed = cluster.remove(2, 1);
    assert_eq!(cluster.wait_for_answer(removed), Ok(Answer::Done));
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::PeerLeft(cluster.id(1))));

    // Nothing is retransmitted anymore.
    let before = cluster.counters(0).delivery;
    cluster.rest();
    assert_eq!(cluster.counters(0).delivery, before);

    cluster.restart(1, Restart { keep_state: false, new_address: false });
    cluster.join(1, 0);
    cluster.wait_for_mesh(&[0, 1, 2]);
    assert!(cluster.texts(1, 0).is_empty(), "the message has failed");
}
