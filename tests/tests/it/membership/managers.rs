//! The behavior that all membership managers share, and the guarantees of specific ones:
//! client-server (`cs`), static, and SCAMP.

use std::collections::BTreeSet;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig, XBotConfig,
};
use partisan_proto::types::{JoinError, Refusal, Tag};
use partisan_proto::wire::Destination;
use partisan_proto::{
    Answer, ChannelId, Command, CommandError, Config, Contact, Duration, Notification, Send,
};
use partisan_tests::{Cluster, LONG_TIMEOUT, Simulated, is_down, is_joined};

on_both! {
    cs_membership_views: 12;
    cs_forward_between_all_connected: 12;
    cs_client_to_client_requires_relay_or_error: 12;
    cs_a_client_is_referred_by_a_client: 12;
    cs_a_client_asks_again_if_its_contact_named_a_dead_server: 12;
    cs_failover: 12;
    static_lists_only_joined_nodes: 12;
    static_refuses_unlisted_nodes: 12;
    scamp1_connectivity: 12;
    scamp2_connectivity: 12;
    scamp1_unsubscribe: 12;
    scamp2_unsubscribe: 12;
    every_manager_supports_the_common_commands: 4;
}

in_virtual_time! {
    a_join_with_another_manager_reports_the_reason: 12;
}

fn with(manager: ManagerConfig) -> Config {
    Config { manager, ..Config::default() }
}

fn scamp(strategy: fn(ScampConfig) -> StrategyConfig) -> Config {
    let strategy = strategy(ScampConfig::default());
    with(ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() }))
}

fn hyparview(xbot: Option<XBotConfig>) -> Config {
    with(ManagerConfig::from(HyParViewConfig { xbot, ..HyParViewConfig::default() }))
}

fn star() -> Config {
    with(ManagerConfig::ClientServer(ClientServerConfig::default()))
}

fn static_config(refuse_unlisted: bool) -> Config {
    with(ManagerConfig::Static(StaticConfig { refuse_unlisted, ..StaticConfig::default() }))
}

fn add(cluster: &mut impl Cluster, config: Config, tags: &[&str]) -> usize {
    let tags = tags.iter().map(|tag| Tag::new(tag).expect("a valid tag")).collect();
    cluster.add_tagged(config, tags)
}

/// Starts the servers first, and joins all nodes through the first one.
fn form_star(cluster: &mut impl Cluster, servers: usize, clients: usize) {
    for node in 0..servers + clients {
        let tag = if node < servers { "server" } else { "client" };
        add(cluster, star(), &[tag]);
        if node > 0 {
            cluster.join(node, 0);
        }
    }

    cluster.wait("views", |cluster| is_star_formed(cluster, servers, clients));
}

/// Whether servers know all nodes, clients know only themselves and the servers, and each node has
/// enough connections. The servers have the lowest indexes.
fn is_star_formed(cluster: &impl Cluster, servers: usize, clients: usize) -> bool {
    let all = 0..servers + clients;
    all.clone().all(|node| {
        let known =
            all.clone().filter(|other| node < servers || *other < servers || *other == node);
        let known: BTreeSet<_> = known.map(|other| cluster.id(other)).collect();
        let peers = all.clone().filter(|other| cluster.is_connected(node, *other)).count();
        let wanted = if node < servers { servers - 1 } else { servers.min(2) };
        cluster.member_ids(node) == known && peers >= wanted
    })
}

/// A client knows all servers, but no other client.
fn cs_membership_views(cluster: &mut impl Cluster) {
    // Nodes 0 and 1 are servers, and nodes 2 to 4 are clients.
    form_star(cluster, 2, 3);
    let specs: BTreeSet<_> = (0..2).map(|server| cluster.id(server)).collect();
    for client in 2..5 {
        let others = (2..5).filter(|other| *other != client).map(|other| cluster.id(other));
        let known = cluster.member_ids(client);
        assert!(specs.is_subset(&known) && others.into_iter().all(|id| !known.contains(&id)));
    }
}

/// Connected nodes can send to each other.
fn cs_forward_between_all_connected(cluster: &mut impl Cluster) {
    form_star(cluster, 2, 3);
    for client in 2..5 {
        cluster.exchange(&[0, 1, client], (ChannelId::DEFAULT, None));
    }
}

/// Clients are not connected to each other. A message that may not be relayed is refused.
fn cs_client_to_client_requires_relay_or_error(cluster: &mut impl Cluster) {
    // Nodes 0 and 1 are servers, and nodes 2 to 4 are clients.
    form_star(cluster, 2, 3);
    assert!(!cluster.is_connected(2, 3));
    let asked = cluster.send(2, 3, (ChannelId::DEFAULT, None), "to a client");
    let error = cluster.wait_for_answer(asked);
    assert_eq!(error, Err(CommandError::UnknownNode(cluster.id(3))));

    let send = Send {
        to: cluster.id(3),
        channel: ChannelId::DEFAULT,
        key: None,
        destination: Destination::Inbox,
        relay: true,
        payload: "by a server".into(),
    };
    let asked = cluster.ask(2, Command::Send(send));
    let answer = cluster.wait_for_answer(asked);
    assert!(matches!(answer, Ok(Answer::Relayed(_) | Answer::Done)), "{answer:?}");
    cluster.wait("delivery", |cluster| !cluster.texts(3, 2).is_empty());
    cluster.rest();
    assert_eq!(cluster.texts(3, 2), ["by a server"]);
}

/// A client that joins through another client is referred to the servers.
fn cs_a_client_is_referred_by_a_client(cluster: &mut impl Cluster) {
    // Nodes 0 and 1 are servers, and node 2 is a client.
    form_star(cluster, 2, 1);
    let new_client = add(cluster, star(), &["client"]);
    cluster.join(new_client, 2);
    cluster.wait("views", |cluster| is_star_formed(cluster, 2, 2));

    let joined = |note: &Notification| matches!(note, Notification::JoinEnded { result: Ok(_) });
    cluster.wait_for_note(new_client, "the end of the join", joined);
    cluster.wait("no connection between clients", |cluster| {
        cluster.routes(new_client).peer(cluster.id(2)).is_none()
    });
}

fn cs_a_client_asks_again_if_its_contact_named_a_dead_server(cluster: &mut impl Cluster) {
    // Node 0 is the only server, and node 1 is its client.
    form_star(cluster, 1, 1);
    cluster.crash(0);
    let new_client = add(cluster, star(), &["client"]);
    cluster.join(new_client, 1);
    cluster.rest();

    let server = add(cluster, star(), &["server"]);
    cluster.join(1, server);
    cluster.wait("the other server", |cluster| cluster.is_connected(new_client, server));
}

/// When one of its two servers crashes, a client connects to the third.
fn cs_failover(cluster: &mut impl Cluster) {
    // Nodes 0 to 2 are servers, and node 3 is the client.
    form_star(cluster, 3, 1);
    let lost = (0..3).find(|server| cluster.is_connected(3, *server)).expect("has a server");
    cluster.crash(lost);
    cluster.wait("two other servers", |cluster| {
        (0..3).filter(|server| *server != lost && cluster.is_connected(3, *server)).count() == 2
    });
    let lost = cluster.id(lost);
    cluster.wait_for_note(3, "down", |note| is_down(note, lost));
}

fn static_lists_only_joined_nodes(cluster: &mut impl Cluster) {
    cluster.start(3, &static_config(false));
    cluster.join(0, 1);
    cluster.join(1, 2);
    cluster.wait("both links", |cluster| {
        cluster.is_connected(0, 1) && cluster.is_connected(1, 2) && cluster.knows(1, 2)
    });
    cluster.rest();

    assert!(cluster.knows(0, 1) && !cluster.knows(1, 0), "only the joining node lists the other");
    assert!(!cluster.knows(0, 2), "no node is learned by gossip");
    cluster.exchange(&[0, 1], (ChannelId::DEFAULT, None));

    cluster.remove(0, 1);
    cluster.wait("the end of the link", |cluster| !cluster.is_connected(0, 1));
}

fn static_refuses_unlisted_nodes(cluster: &mut impl Cluster) {
    cluster.start(2, &static_config(true));
    let asked = cluster.sync_join(0, 1, LONG_TIMEOUT);
    cluster.wait_for_failed_dial(0);
    cluster.skip(LONG_TIMEOUT);
    let last = Some(JoinError::Refused(Refusal::NotWanted));
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::JoinTimeout { last }));
}

fn form_scamp(cluster: &mut impl Cluster, config: &Config) {
    cluster.start(4, config);
    for node in 1..4 {
        let asked = cluster.sync_join(node, node - 1, Duration::from_secs(60));
        assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Joined(cluster.id(node - 1))));
    }

    // In so small a cluster, each node enters the views of all earlier ones.
    cluster.wait("an overlay", |cluster| {
        let all = |node| (0..4).filter(move |other| *other != node);
        (0..4).all(|node| all(node).all(|other| cluster.is_connected(node, other)))
    });
}

fn scamp1_connectivity(cluster: &mut impl Cluster) {
    form_scamp(cluster, &scamp(StrategyConfig::ScampV1));
    for _ in 0..2 {
        cluster.exchange(&[0, 1, 2, 3], (ChannelId::DEFAULT, None));
    }
}

fn scamp2_connectivity(cluster: &mut impl Cluster) {
    form_scamp(cluster, &scamp(StrategyConfig::ScampV2));
    for _ in 0..2 {
        cluster.exchange(&[0, 1, 2, 3], (ChannelId::DEFAULT, None));
    }
}

/// No node keeps the one that left, and the others stay connected.
fn scamp_unsubscribe(cluster: &mut impl Cluster, strategy: fn(ScampConfig) -> StrategyConfig) {
    form_scamp(cluster, &scamp(strategy));
    cluster.ask(2, Command::Leave);
    cluster.wait("no node knows it", |cluster| {
        cluster.members(2).len() == 1 && [0, 1, 3].iter().all(|node| !cluster.knows(*node, 2))
    });

    cluster.rest();
    assert!([0, 1, 3].iter().all(|node| !cluster.knows(*node, 2)), "it does not return by itself");
    cluster.exchange(&[0, 1, 3], (ChannelId::DEFAULT, None));
}

fn scamp1_unsubscribe(cluster: &mut impl Cluster) {
    scamp_unsubscribe(cluster, StrategyConfig::ScampV1);
}

fn scamp2_unsubscribe(cluster: &mut impl Cluster) {
    scamp_unsubscribe(cluster, StrategyConfig::ScampV2);
}

/// Two nodes have different managers by mistake. The join must report why, and they must not keep
/// reconnecting at a high rate.
fn a_join_with_another_manager_reports_the_reason(cluster: &mut impl Cluster) {
    let managers = [Config::default(), scamp(StrategyConfig::ScampV2), hyparview(None)];
    let mut joins = Vec::new();
    for (one, joiner) in managers.iter().enumerate() {
        for (other, contact) in managers.iter().enumerate().filter(|(other, _)| *other != one) {
            let node = cluster.add(joiner.clone());
            let contact = cluster.add(contact.clone());
            let to = Contact::from(&*cluster.spec(contact));
            let deadline = Duration::from_secs(3);
            let asked = cluster.ask(node, Command::SyncJoin { contact: to, deadline });
            joins.push((format!("{one} joins {other}"), node, asked));
        }
    }

    for (join, _, asked) in &joins {
        cluster.wait("an answer", |cluster| cluster.answer(*asked).is_some());
        // The last message may be lost if the other side is sending at the same time.
        let answer = cluster.answer(*asked);
        let Some(Err(CommandError::JoinTimeout { last: Some(JoinError::Closed(_)) })) = answer
        else {
            panic!("{join}: {answer:?}");
        };
    }

    cluster.rest();
    for (join, node, _) in joins {
        // The node retries the join at growing intervals.
        let sessions = cluster.counters(node).sessions;
        assert!(sessions <= 60, "{join}: {sessions} sessions");
    }
}

/// An application keeps disconnecting its peers as soon as they connect. With every manager, the
/// nodes must back off instead of reconnecting at a high rate.
#[test]
fn peers_that_disconnect_immediately_are_redialed_with_backoff() {
    let scamps = [scamp(StrategyConfig::ScampV1), scamp(StrategyConfig::ScampV2)];
    let views = [hyparview(None), hyparview(Some(XBotConfig::default()))];
    let others = [Config::default(), static_config(false)];
    for (number, config) in scamps.iter().chain(&views).chain(&others).enumerate() {
        for nodes in [2, 4] {
            let mut cluster = Simulated::new(nodes as u64);
            cluster.start(nodes, config);
            (1..nodes).for_each(|node| _ = cluster.join(node, 0));

            // For one minute, node 1 disconnects all its peers every 10 ms.
            for _ in 0..6_000 {
                cluster.world.run_for(Duration::from_millis(10));
                let routes = cluster.routes(1);
                for peer in routes.peers() {
                    cluster.ask(1, Command::Disconnect(peer.instance.node));
                }
            }

            let sessions = cluster.counters(1).sessions;
            // At most one session per second with each peer.
            let max_sessions = 60 * (nodes as u64 - 1);
            assert!(
                (1..=max_sessions).contains(&sessions),
                "manager {number}: {sessions} sessions in a minute"
            );
        }
    }
}

/// The same commands work with each manager.
fn every_manager_supports_the_common_commands(cluster: &mut impl Cluster) {
    let managers = [
        (Config::default(), [""; 2]),
        (scamp(StrategyConfig::ScampV1), [""; 2]),
        (scamp(StrategyConfig::ScampV2), [""; 2]),
        (static_config(false), [""; 2]),
        (hyparview(None), [""; 2]),
        (hyparview(Some(XBotConfig::default())), [""; 2]),
        (star(), ["server", "client"]),
    ];

    for (config, tags) in managers {
        let pair = tags.map(|tag| {
            let tags: &[&str] = if tag.is_empty() { &[] } else { &[tag] };
            add(cluster, config.clone(), tags)
        });
        check_common_commands(cluster, pair);
    }
}

fn check_common_commands(cluster: &mut impl Cluster, [one, other]: [usize; 2]) {
    let own = cluster.contact(other);
    let asked = cluster.ask(other, Command::Join(own));
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::SelfJoin));
    let nowhere = Contact { name: None, addresses: Vec::new() };
    let asked = cluster.ask(other, Command::Join(nowhere));
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::NoAddress));
    let asked = cluster.ask(other, Command::UpdateMembers(Vec::new()));
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));

    let asked = cluster.sync_join(other, one, Duration::from_secs(60));
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Joined(cluster.id(one))));
    assert!(cluster.knows(other, one) && cluster.is_connected(other, one));
    let id = cluster.id(one);
    cluster.wait_for_note(other, "a member", |note| is_joined(note, id));
    let asked = cluster.send(other, one, (ChannelId::DEFAULT, None), "hello");
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster.wait("the message", |cluster| cluster.texts(one, other) == ["hello"]);

    let asked = cluster.remove(other, one);
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster
        .wait("the end", |cluster| !cluster.knows(other, one) && !cluster.is_connected(other, one));
    cluster.wait_for_note(other, "down", |note| is_down(note, id));

    cluster.join(other, one);
    cluster.wait("another session", |cluster| {
        cluster.knows(other, one) && cluster.is_connected(other, one)
    });
    let asked = cluster.ask(other, Command::Leave);
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster.wait("alone", |cluster| cluster.members(other).len() == 1);
}
