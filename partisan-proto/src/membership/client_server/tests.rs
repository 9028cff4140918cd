//! Tests of the client-server manager, with messages passed directly between managers.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::interface::{Change, Command, Contact};
use crate::membership::Manager;
use crate::membership::testing::{Machine, Mesh, instance, me, spec_at};
use crate::types::{Bounded, Channels, ConnectionId, Duration, Tag, Ticket};
use crate::wire::Presence;

fn spec_of(role: &str, name: &str, port: u16) -> Arc<NodeSpec> {
    let plain = spec_at(name, port);
    let tags = if role.is_empty() { vec![] } else { vec![Tag::new(role).unwrap()] };
    let addresses = plain.addresses().to_vec();
    Arc::new(NodeSpec::new(plain.name().clone(), addresses, &Channels::default(), tags).unwrap())
}

fn machine_with(
    config: &ClientServerConfig,
    role: &str,
    name: &str,
    port: u16,
) -> Machine<Pluggable> {
    let me = me(&spec_of(role, name, port), 10);
    let manager = ClientServer::manager(&me, config, &[port as u8; 32], None).unwrap();
    Machine::new(me, manager)
}

fn machine(role: &str, name: &str, port: u16) -> Machine<Pluggable> {
    machine_with(&ClientServerConfig::default(), role, name, port)
}

/// Creates the servers and then the clients. None has joined another.
fn nodes(servers: u16, clients: u16) -> Mesh<Pluggable> {
    nodes_with(&ClientServerConfig::default(), servers, clients)
}

fn nodes_with(config: &ClientServerConfig, servers: u16, clients: u16) -> Mesh<Pluggable> {
    let server = |i: u16| machine_with(config, "server", &alloc::format!("s{i}"), i + 1);
    let client = |i: u16| machine_with(config, "client", &alloc::format!("c{i}"), servers + i + 1);
    Mesh::new((0..servers).map(server).chain((0..clients).map(client)).collect())
}

/// A cluster in which all nodes have joined the first server.
fn cluster(servers: u16, clients: u16) -> Mesh<Pluggable> {
    joined(nodes(servers, clients), servers + clients)
}

fn joined(mut mesh: Mesh<Pluggable>, count: u16) -> Mesh<Pluggable> {
    for node in 1..usize::from(count) {
        mesh.join(node, 0);
        mesh.settle();
    }
    mesh.pass(Duration::from_secs(5));
    mesh
}

#[test]
fn a_node_without_exactly_one_role_does_not_start() {
    let config = ClientServerConfig::default();
    let neither = spec_of("", "m", 1);
    let tags = vec![config.server_tag.clone(), config.client_tag.clone()];
    let addresses = neither.addresses().to_vec();
    let both = NodeSpec::new(neither.name().clone(), addresses, &Channels::default(), tags);

    for spec in [neither, Arc::new(both.unwrap())] {
        let error = ClientServer::manager(&me(&spec, 1), &config, &[1; 32], None).unwrap_err();
        assert!(matches!(error, ConfigError::NoRole { .. }));
    }
}

#[test]
fn servers_know_all_members_and_clients_only_servers_and_themselves() {
    let mesh = cluster(2, 3);
    for server in &mesh.machines[..2] {
        assert_eq!(server.names(), ["c0", "c1", "c2", "s0", "s1"]);
    }
    for (number, client) in mesh.machines[2..].iter().enumerate() {
        let own = alloc::format!("c{number}");
        assert_eq!(client.names(), [&own[..], "s0", "s1"]);
        assert_eq!(client.manager.views().active.len(), 2, "both servers, as configured");
    }
}

#[test]
fn a_client_keeps_as_many_servers_as_configured() {
    let mesh = cluster(5, 2);
    for client in &mesh.machines[5..] {
        assert_eq!(client.manager.views().active.len(), 2);
        assert_eq!(client.routes.peers().count(), 2, "and is connected to no other node");
    }
}

#[test]
fn a_client_keeps_only_the_seeds_that_it_needs_but_all_servers_that_the_application_joins() {
    for (joined_by_application, expected) in [(0, 2), (5, 5)] {
        // The servers 0 to 4 form a cluster. Node 5, the client, has all of them as seeds.
        let mut mesh = joined(nodes(5, 1), 5);

        for server in 0..5 {
            if server < joined_by_application {
                mesh.join(5, server);
            }
            let address = mesh.machines[server].me.spec.addresses()[0].clone();
            let command = Command::Join(Contact::at(address));
            mesh.run(5, |manager, cx| manager.join_seed(cx, Ticket(u64::MAX), command));
        }
        mesh.pass(Duration::from_secs(5));

        let client = &mesh.machines[5];
        assert_eq!(client.manager.views().active.len(), expected);
        assert_eq!(client.routes.peers().count(), expected);
        assert_eq!(client.manager.joins(), []);
    }
}

fn request_session(machine: &mut Machine<Pluggable>, spec: Arc<NodeSpec>) -> Vec<Change> {
    let connection = ConnectionId::accepted(9);
    let instance = instance(&spec, 1);
    machine.change(Change::Knock { connection, instance, spec, known: None }).changes
}

#[test]
fn nodes_without_a_role_and_clients_that_cannot_be_referred_are_refused() {
    for (ours, theirs) in [("server", ""), ("client", ""), ("client", "client")] {
        let mut machine = machine(ours, "m", 1);
        machine.start();
        let answer = request_session(&mut machine, spec_of(theirs, "x", 9));
        let wanted = Refusal::NotWanted;
        let refused = matches!(answer[..], [Change::TurnAway { refusal, .. }] if refusal == wanted);
        assert!(refused, "{ours} {theirs}");
    }
}

#[test]
fn a_client_fails_over_to_another_server() {
    // The nodes 0 to 2 are the servers, and node 3 is the client.
    let mut mesh = cluster(3, 1);
    let kept = mesh.machines[3].manager.views().active;
    let is_kept = |i: &usize| kept.contains(&mesh.machines[*i].me.instance.node);
    let lost = (0..3).find(is_kept).unwrap();

    mesh.cut.push(lost);
    mesh.disconnect(3, lost);
    mesh.pass(Duration::from_secs(5));

    let now = mesh.machines[3].manager.views().active;
    assert_eq!(now.len(), 2);
    assert!(!now.contains(&mesh.machines[lost].me.instance.node));
}

#[test]
fn a_client_that_leaves_is_removed_on_every_server() {
    let mut mesh = cluster(3, 2);

    // Node 3 is the client `c0`.
    mesh.command(3, Command::Leave);
    mesh.settle();
    mesh.pass(Duration::from_secs(1));

    for server in &mesh.machines[..3] {
        assert_eq!(server.names(), ["c1", "s0", "s1", "s2"]);
    }
    assert_eq!(mesh.machines[3].names(), ["c0"]);
}

#[test]
fn a_server_removed_by_a_client_is_gone_everywhere() {
    // The nodes 0 to 2 are servers, and the nodes 3 and 4 clients.
    let mut mesh = cluster(3, 2);
    let removed = mesh.machines[2].me.instance.node;

    mesh.command(3, Command::Remove(removed));
    mesh.settle();
    mesh.pass(Duration::from_secs(5));

    for node in [0, 1, 3, 4] {
        assert!(mesh.machines[node].manager.member(removed).is_none(), "node {node}");
    }

    // The removed server learns of its removal when it requests a session.
    let removed = mesh.machines[2].me.spec.clone();
    let connection = ConnectionId::accepted(9);
    let instance = instance(&removed, 10);
    let request_session = Change::Knock { connection, instance, spec: removed, known: None };
    let answer = mesh.machines[0].change(request_session).changes;
    assert!(matches!(answer[..], [Change::TurnAway { refusal: Refusal::Removed(_), .. }]));
}

#[test]
fn a_long_isolated_client_does_not_resurrect_a_removed_node() {
    let removal_spread = Duration::from_secs(5);
    let removal_memory = Duration::from_secs(20);
    let config = ClientServerConfig { removal_spread, removal_memory, ..Default::default() };
    let mut mesh = joined(nodes_with(&config, 3, 1), 4);

    // The client, node 3, misses the removal of `s2` for longer than servers remember it.
    mesh.lose(3);
    let removed = mesh.machines[2].me.instance.node;
    mesh.command(0, Command::Remove(removed));
    mesh.settle();
    mesh.lose(2);
    mesh.pass(Duration::from_secs(60));
    assert_eq!(mesh.machines[3].names(), ["c0", "s0", "s1", "s2"]);

    mesh.cut.retain(|node| *node != 3);
    mesh.pass(Duration::from_secs(60));
    assert_eq!(mesh.machines[0].names(), ["c0", "s0", "s1"]);
    assert_eq!(mesh.machines[3].names(), ["c0", "s0", "s1"]);
    assert_eq!(mesh.machines[3].manager.views().active.len(), 2);
}

#[test]
fn a_message_between_clients_is_routed_through_servers() {
    // The nodes 0 to 2 are servers, and the nodes 3 and 4 clients.
    let mut mesh = nodes(3, 2);
    mesh.join(1, 0);
    mesh.join(2, 1);
    mesh.settle();
    mesh.join(3, 0);
    mesh.join(4, 2);
    mesh.settle();
    mesh.pass(Duration::from_secs(5));

    let id = |i: usize| mesh.machines[i].me.instance.node;
    let hop = |at: usize, to: usize| mesh.machines[at].manager.next_hop(id(to));
    let first = hop(3, 4).unwrap();
    let server = (0..3).find(|i| id(*i) == first).unwrap();
    if mesh.machines[server].routes.peer(id(4)).is_none() {
        let second = hop(server, 4).unwrap();
        let second = (0..3).find(|i| id(*i) == second).unwrap();
        assert!(mesh.machines[second].routes.peer(id(4)).is_some());
    }

    for at in 0..3 {
        let there = mesh.machines[at].routes.peer(id(4)).is_some();
        assert!(there || hop(at, 4).is_some(), "server {at} does not know where the client is");
    }
}

#[test]
fn a_server_rejects_gossip_from_a_client() {
    let mut server = machine("server", "m", 1);
    server.start();
    let client = spec_of("client", "c", 2);
    server.up(&client, 1, ConnectionId::accepted(2), None);
    let digest = crate::wire::Gossip::Digest(crate::wire::Digest::default());
    let from = instance(&client, 1);
    let message = ControlMessage::Gossip(digest);
    server.run(|manager, cx| assert!(manager.receive(cx, from, message).is_err()));
}

/// This happens if one server's clock has gone backward and the other server has lost its state.
#[test]
fn a_client_corrects_a_stale_entry_from_a_server() {
    let mut client = machine("client", "c", 1);
    client.start();
    let server = spec_of("server", "m", 2);
    let other = spec_of("server", "n", 3);
    client.up(&server, 1, ConnectionId::dialled(1), None);

    let entries = |incarnation| {
        let incarnation = Incarnation(incarnation);
        let presence = Presence { incarnation, joined: incarnation, spec: other.clone() };
        let entry = Entry { node: other.id(), removed: Incarnation(0), presence: Some(presence) };
        Bounded::from_first([entry])
    };
    let server_list = |incarnation| {
        let piece = StarPiece { entries: entries(incarnation), last: false };
        ControlMessage::Star(StarMessage::Servers(Box::new(piece)))
    };

    assert_eq!(client.receive(instance(&server, 1), server_list(20)).sent(), []);

    // The server now lists an older incarnation of `n` than it did before.
    let answer = StarPiece { entries: entries(20), last: true };
    let answer = ControlMessage::Star(StarMessage::News(Box::new(answer)));
    let sent = client.receive(instance(&server, 1), server_list(10));
    assert_eq!(sent.sent(), [(ConnectionId::dialled(1), &answer)]);
}
