//! Broadcasts: the cases of Partisan's suites that send to all nodes (`demers`,
//! `reliable_broadcast`), handlers that a node lacks, Plumtree's stable tree, and recovery after
//! losses.

mod demers;

use std::collections::BTreeSet;

use partisan_proto::config::{
    ClientServerConfig, HandlerOptions, ManagerConfig, OwnTrees, PluggableConfig, ScampConfig,
    StaticConfig, StrategyConfig,
};
use partisan_proto::types::{HandlerName, MessageId, Tag};
use partisan_proto::{Config, Duration, NodeId};
use partisan_tests::{Cluster, Restart, with_channels};

on_both! {
    demers_direct_mail_full: 12;
    demers_two_broadcasts_same_node: 8;
    demers_anti_entropy: 8;
    broadcast_handler_missing_on_one_node: 8;
    broadcast_many_messages_of_several_handlers_arrive_once: 6;
    broadcast_outlives_its_sender: 8;
    broadcast_to_a_restarted_node: 8;
    broadcast_in_a_line_of_static_nodes: 8;
    broadcast_between_clients: 8;
    broadcast_over_partial_views: 8;
}

on_both_and_with_faults! {
    reliable_broadcast: 12, nodes 4;
}

const DEFAULT: &str = "default";

/// Whether exactly these texts from `from` were delivered once to each of these nodes, in any
/// order.
fn have_delivered(cluster: &impl Cluster, nodes: &[usize], from: usize, texts: &[&str]) -> bool {
    let mut expected = Vec::from_iter(texts.iter().map(|text| (*text).to_owned()));
    expected.sort_unstable();
    nodes.iter().all(|node| {
        let mut heard = cluster.heard(*node, from);
        heard.sort_unstable();
        heard == expected
    })
}

/// Each node broadcasts once. Each message must be delivered once to all nodes, and not again
/// later.
fn broadcast_from_each(cluster: &mut impl Cluster, nodes: &[usize]) {
    for from in nodes {
        cluster.broadcast(*from, DEFAULT, &format!("of {from}"));
    }

    let all = |cluster: &_| {
        nodes.iter().all(|from| have_delivered(cluster, nodes, *from, &[&format!("of {from}")]))
    };
    cluster.wait("every message everywhere", all);
    cluster.rest();
    assert!(all(cluster), "there are no duplicates");
}

fn demers_direct_mail_full(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    cluster.broadcast(1, DEFAULT, "hello");
    let nodes = [0, 1, 2, 3];
    cluster.wait("hello", |cluster| have_delivered(cluster, &nodes, 1, &["hello"]));
    cluster.rest();
    assert!(have_delivered(cluster, &nodes, 1, &["hello"]));
}

/// Two messages with the same content are different messages.
fn demers_two_broadcasts_same_node(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    let first = cluster.broadcast(2, DEFAULT, "hello");
    let second = cluster.broadcast(2, DEFAULT, "hello");
    assert_ne!(first, second);
    let nodes = [0, 1, 2, 3];
    cluster.wait("both", |cluster| have_delivered(cluster, &nodes, 2, &["hello", "hello"]));
}

/// A node that joins later gets earlier broadcasts, as long as other nodes still cache them.
fn demers_anti_entropy(cluster: &mut impl Cluster) {
    let config = Config::default();
    cluster.form(3, &config);
    cluster.broadcast(0, DEFAULT, "one");
    cluster.broadcast(1, DEFAULT, "two");
    let heard = |cluster: &_, nodes: &[usize]| {
        have_delivered(cluster, nodes, 0, &["one"]) && have_delivered(cluster, nodes, 1, &["two"])
    };
    cluster.wait("both", |cluster| heard(cluster, &[0, 1, 2]));

    cluster.add(config);
    cluster.join(3, 2);
    cluster.wait("both on the new node", |cluster| heard(cluster, &[0, 1, 2, 3]));
}

fn reliable_broadcast(cluster: &mut impl Cluster) {
    let config = with_channels(&[("bulk", 2)]);
    cluster.start(4, &config);
    (1..4).for_each(|node| _ = cluster.join(node, 0));
    let nodes = [0, 1, 2, 3];
    cluster.wait("members", |cluster| cluster.agree(&nodes));
    broadcast_from_each(cluster, &nodes);
}

fn with_handler(name: &str) -> Config {
    let mut config = with_channels(&[("bulk", 2)]);
    let channel = "bulk".parse().expect("a valid name");
    let options = HandlerOptions { channel, ..HandlerOptions::default() };
    let name = HandlerName::new(name).expect("a valid name");
    config.broadcast.handlers.insert(name, options);
    config
}

/// The node without the handler is the only path between two others, so it must forward the
/// messages.
fn broadcast_handler_missing_on_one_node(cluster: &mut impl Cluster) {
    let plain = with_channels(&[("bulk", 2)]);
    let fixed = ManagerConfig::Static(StaticConfig::default());
    for config in [with_handler("news"), plain, with_handler("news")] {
        cluster.add(Config { manager: fixed.clone(), ..config });
    }
    cluster.join(0, 1);
    cluster.join(2, 1);
    let linked = |cluster: &_, node| Cluster::is_connected(cluster, node, 1);
    cluster.wait("a line", |cluster| linked(cluster, 0) && linked(cluster, 2));

    cluster.broadcast(0, "news", "first");
    cluster.broadcast(2, "news", "second");
    cluster.wait("both", |cluster| {
        have_delivered(cluster, &[0, 2], 0, &["first"])
            && have_delivered(cluster, &[0, 2], 2, &["second"])
    });

    assert!(cluster.broadcasts(1).is_empty());
    cluster.wait("both counted", |cluster| cluster.counters(1).broadcast.unhandled == 2);
    broadcast_from_each(cluster, &[1]);
}

fn broadcast_many_messages_of_several_handlers_arrive_once(cluster: &mut impl Cluster) {
    cluster.form(4, &with_handler("news"));
    let mut sent: BTreeSet<MessageId> = BTreeSet::new();
    for number in 0..60 {
        let handler = if number % 2 == 0 { DEFAULT } else { "news" };
        sent.insert(cluster.broadcast(number % 4, handler, &format!("number {number}")));
    }

    let all = |cluster: &_, node| Cluster::broadcasts(cluster, node).len() >= 60;
    cluster.wait("all messages", |cluster| (0..4).all(|node| all(cluster, node)));
    for node in 0..4 {
        let broadcasts = cluster.broadcasts(node);
        assert_eq!(broadcasts.len(), 60, "once each");
        assert_eq!(BTreeSet::from_iter(broadcasts.iter().map(|message| message.id)), sent);
    }
}

/// If one survivor has a message, all survivors get it.
fn broadcast_outlives_its_sender(cluster: &mut impl Cluster) {
    cluster.form(5, &Config::default());
    broadcast_from_each(cluster, &[0, 1, 2, 3, 4]);

    cluster.broadcast(4, DEFAULT, "the last");
    // Node 1 has "of 4" from the first round, and now "the last" too.
    cluster.wait("delivery on one node", |cluster| cluster.heard(1, 4).len() == 2);
    cluster.crash(4);

    let survivors = [0, 1, 2, 3];
    cluster.wait("delivery on all nodes", |cluster| {
        have_delivered(cluster, &survivors, 4, &["of 4", "the last"])
    });
}

/// A restarted node gets the messages that it missed, and those that it sent before the restart.
fn broadcast_to_a_restarted_node(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    (1..4).for_each(|from| _ = cluster.broadcast(from, DEFAULT, &format!("of {from}")));
    cluster.wait("all messages", |cluster| {
        (1..4).all(|from| have_delivered(cluster, &[0, 1, 2, 3], from, &[&format!("of {from}")]))
    });

    cluster.crash(3);
    cluster.broadcast(0, DEFAULT, "meanwhile");
    cluster.wait("delivery", |cluster| have_delivered(cluster, &[1, 2], 0, &["meanwhile"]));

    cluster.restart(3, Restart { keep_state: true, new_address: false });
    cluster.wait("all messages", |cluster| {
        have_delivered(cluster, &[3], 0, &["meanwhile"])
            && (1..4).all(|from| have_delivered(cluster, &[3], from, &[&format!("of {from}")]))
    });
}

/// Each node lists only the next one, but broadcasts still use each link in both directions.
fn broadcast_in_a_line_of_static_nodes(cluster: &mut impl Cluster) {
    let manager = ManagerConfig::Static(StaticConfig::default());
    cluster.start(5, &Config { manager, ..Config::default() });
    (0..4).for_each(|node| _ = cluster.join(node, node + 1));
    cluster.wait("a line", |cluster| {
        (0..4).all(|node| {
            cluster.is_connected(node, node + 1) && cluster.is_connected(node + 1, node)
        })
    });

    broadcast_from_each(cluster, &[0, 1, 2, 3, 4]);
}

fn broadcast_between_clients(cluster: &mut impl Cluster) {
    let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
    let config = Config { manager, ..Config::default() };
    for tag in ["server", "server", "client", "client"] {
        cluster.add_tagged(config.clone(), vec![Tag::new(tag).expect("a valid tag")]);
    }
    (1..4).for_each(|node| _ = cluster.join(node, 0));
    cluster.wait("servers known to all", |cluster| {
        (0..4).all(|node| cluster.knows(node, 0) && cluster.knows(node, 1))
    });

    broadcast_from_each(cluster, &[0, 1, 2, 3]);
}

fn broadcast_over_partial_views(cluster: &mut impl Cluster) {
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    let manager = ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
    cluster.start(6, &Config { manager, ..Config::default() });
    for node in 1..6 {
        let asked = cluster.sync_join(node, node - 1, Duration::from_secs(30));
        cluster.wait_for_answer(asked).expect("it can be joined");
    }

    broadcast_from_each(cluster, &[0, 1, 2, 3, 4, 5]);
}

/// The links that are eager for messages of `root`, as pairs of the node and its neighbor.
fn eager(cluster: &impl Cluster, nodes: usize, root: usize) -> BTreeSet<(usize, usize)> {
    let number = |id: NodeId| (0..nodes).find(|node| cluster.id(*node) == id);
    let of_node = |node| {
        let tree = cluster.tree(node, root);
        let eager = tree.eager.into_iter().filter_map(number);
        eager.map(move |other| (node, other)).collect::<Vec<_>>()
    };
    (0..nodes).flat_map(of_node).collect()
}

/// Whether links are eager at both ends or at neither, the eager links form a tree over all nodes,
/// and all others are lazy.
fn is_tree(cluster: &impl Cluster, nodes: usize, root: usize) -> bool {
    let eager = eager(cluster, nodes, root);
    let symmetric = eager.iter().all(|(one, other)| eager.contains(&(*other, *one)));

    let mut reached = BTreeSet::from([root]);
    let mut frontier = vec![root];
    while let Some(node) = frontier.pop() {
        let next = eager.iter().filter(|(one, _)| *one == node).map(|(_, other)| *other);
        frontier.extend(next.filter(|other| reached.insert(*other)));
    }

    let lazy: usize = (0..nodes).map(|node| cluster.tree(node, root).lazy.len()).sum();
    let links = nodes * (nodes - 1);
    symmetric
        && reached.len() == nodes
        && eager.len() == 2 * (nodes - 1)
        && lazy == links - eager.len()
}

mod plumtree_converges_to_a_spanning_tree {
    use partisan_sim::{Latency, tier};
    use partisan_tests::Simulated;

    /// Uses steady latencies. If each message takes a random time up to half a second, nodes
    /// request many messages too early.
    #[test]
    #[ignore = "long tier"]
    fn simulated() {
        let steady = [Latency::LAN, Latency::WAN, Latency::regions()];
        for (seed, latency) in (0..tier::pick(3, 12)).zip(steady.into_iter().cycle()) {
            let mut cluster = Simulated::with_latency(seed, latency);
            super::plumtree_converges_to_a_spanning_tree(&mut cluster);
            cluster.world.check_end();
            assert_eq!(cluster.world.violations(), [], "seed {seed}");
        }
    }

    #[test]
    fn over_tcp() {
        partisan_tests::over_tcp(super::plumtree_converges_to_a_spanning_tree);
    }
}

fn plumtree_converges_to_a_spanning_tree(cluster: &mut impl Cluster) {
    let mut config = Config::default();
    config.broadcast.own_trees = OwnTrees::Never;
    cluster.form(6, &config);
    let nodes = [0, 1, 2, 3, 4, 5];
    let mut texts = Vec::new();
    let mut send = |cluster: &mut _| {
        texts.push("again");
        Cluster::broadcast(cluster, 2, DEFAULT, "again");
        Cluster::wait(cluster, "it", |cluster| have_delivered(cluster, &nodes, 2, &texts));
        Cluster::rest(cluster);
    };

    (0..3).for_each(|_| send(cluster));
    assert!(is_tree(cluster, 6, 2), "{:?}", eager(cluster, 6, 2));

    let sum = |cluster: &_| {
        let counters = (0..6).map(|node| Cluster::counters(cluster, node).broadcast);
        counters.fold([0; 3], |[payloads, grafts, prunes], one| {
            [payloads + one.payloads, grafts + one.grafts, prunes + one.prunes]
        })
    };

    // A message should cost five payloads, one for each other node, and no grafts or prunes.
    // Latencies vary, so a node may sometimes request a message that is still in flight.
    let optimal = (0..10).filter(|_| {
        let before = sum(cluster);
        send(cluster);
        let after = sum(cluster);
        [0, 1, 2].map(|what| after[what] - before[what]) == [5, 0, 0]
    });
    let optimal = optimal.count();
    assert!(optimal >= 8, "{optimal} of 10 messages took one payload for each node");
}
