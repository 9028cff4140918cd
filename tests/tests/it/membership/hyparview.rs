//! HyParView: the cases of Erlang Partisan's suites (`hpv`, `xbot`), but with the configured view
//! sizes in effect, and failures that its users reported.

use std::collections::{BTreeMap, BTreeSet};

use partisan_proto::config::{HyParViewConfig, ManagerConfig, XBotConfig};
use partisan_proto::{Answer, ChannelId, Command, Config, Duration, Notification};
use partisan_sim::Latency;
use partisan_sim::tier;
use partisan_tests::{Cluster, Restart, Simulated, is_down, is_joined};

on_both! {
    hpv_high_active_connected_symmetric_evict: 12;
    hpv_low_active_connected_symmetric_evict: 12;
    hpv_twelve_nodes_connected_symmetric_evict: 12;
    hpv_simultaneous_join_leaves_no_islands: 12;
    hpv_views_stay_symmetric_when_a_session_is_lost: 12;
    hpv_parts_merge_after_mutual_removal: 12;
    hpv_partition_is_known_to_all_and_resolved_everywhere: 12;
    hpv_all_forget_a_node_that_left_and_it_may_return: 12;
    hpv_a_node_that_was_removed_before_it_joined_stays: 12;
    hpv_a_restarted_node_rejoins_the_overlay: 12;
    hpv_a_whole_cluster_restarts_without_contacts: 12;
    hpv_members_come_and_go_with_the_active_view: 12;
    #[ignore = "long tier"]
    hpv_a_new_overlay_survives_the_crash_of_40_percent: 12;
    xbot_high_active_connected_symmetric_evict: 12;
    xbot_low_active_connected_symmetric_evict: 12;
    xbot_twelve_nodes_connected_symmetric_evict: 12;
}

fn with(hyparview: HyParViewConfig) -> Config {
    Config { manager: ManagerConfig::from(hyparview), ..Config::default() }
}

fn with_active_size(active_size: usize) -> Config {
    with(HyParViewConfig { active_size, ..HyParViewConfig::default() })
}

/// X-BOT with exchanges as often as possible.
fn with_eager_xbot(active_size: usize) -> Config {
    let xbot = XBotConfig {
        interval: Duration::from_secs(1),
        least_gain: 0,
        least_saving: 0,
        ..XBotConfig::default()
    };
    with(HyParViewConfig { active_size, xbot: Some(xbot), ..HyParViewConfig::default() })
}

/// The active view: the members without the node itself.
fn active(cluster: &impl Cluster, node: usize) -> BTreeSet<usize> {
    let known = cluster.member_ids(node);
    (0..cluster.size())
        .filter(|other| *other != node && known.contains(&cluster.id(*other)))
        .collect()
}

/// Whether these nodes form one overlay: views are symmetric, contain only these nodes and up to
/// `max_active` of them, and each link has a session.
fn is_overlay(cluster: &impl Cluster, nodes: &[usize], max_active: usize) -> bool {
    let views: BTreeMap<_, _> = nodes.iter().map(|node| (*node, active(cluster, *node))).collect();
    let is_valid = |(node, view): (&usize, &BTreeSet<usize>)| {
        let mutual = |peer| views.get(peer).is_some_and(|theirs| theirs.contains(node));
        view.len() <= max_active
            && view.iter().all(|peer| mutual(peer) && cluster.is_connected(*node, *peer))
    };
    if !views.iter().all(is_valid) {
        return false;
    }

    let mut reached = BTreeSet::from([nodes[0]]);
    let mut next = vec![nodes[0]];
    while let Some(node) = next.pop() {
        next.extend(views[&node].iter().filter(|peer| reached.insert(**peer)));
    }
    reached.len() == nodes.len()
}

fn form(cluster: &mut impl Cluster, count: usize, config: &Config, max_active: usize) {
    cluster.start(count, config);
    for node in 1..count {
        cluster.join(node, 0);
    }
    let all = Vec::from_iter(0..count);
    cluster.wait("an overlay", |cluster| is_overlay(cluster, &all, max_active));
}

/// Forms an overlay of `count` nodes, each with at most `max_active` neighbors.
fn form_with_active_size(cluster: &mut impl Cluster, count: usize, max_active: usize) {
    form(cluster, count, &with_active_size(max_active), max_active);
}

/// Sends a message over each link. Each must arrive exactly once.
fn exchange_over_links(cluster: &mut impl Cluster, nodes: &[usize]) {
    for node in nodes {
        for peer in active(cluster, *node) {
            // X-BOT may replace a link at any time, and a message sent after that may be lost.
            if !cluster.knows(*node, peer) {
                continue;
            }

            let before = cluster.texts(peer, *node).len();
            let asked = cluster.send(*node, peer, (ChannelId::DEFAULT, None), "over a link");
            if cluster.wait_for_answer(asked) == Ok(Answer::Done) {
                cluster.wait("delivery", |cluster| cluster.texts(peer, *node).len() == before + 1);
            }
        }
    }
}

/// The case that Erlang Partisan's suites share: forms a connected, symmetric overlay and sends a
/// message over each link. Then kills one node, and checks that the others evict it and recover.
fn connected_symmetric_evict(
    cluster: &mut impl Cluster,
    count: usize,
    (config, max_active): (&Config, usize),
    killed: usize,
) {
    form(cluster, count, config, max_active);
    let all = Vec::from_iter(0..count);
    exchange_over_links(cluster, &all);

    let lost = cluster.id(killed);
    let neighbor = active(cluster, killed).into_iter().next().expect("it has neighbors");
    cluster.crash(killed);
    let survivors: Vec<usize> = all.into_iter().filter(|node| *node != killed).collect();
    cluster.wait("an overlay of the others", |cluster| {
        is_overlay(cluster, &survivors, max_active)
            && survivors.iter().all(|node| !cluster.knows(*node, killed))
    });
    cluster.wait_for_note(neighbor, "its end", |note| is_down(note, lost));

    exchange_over_links(cluster, &survivors);
}

fn hpv_high_active_connected_symmetric_evict(cluster: &mut impl Cluster) {
    let nodes = 4;
    let max_active = 5;
    let killed = 2;
    connected_symmetric_evict(cluster, nodes, (&with_active_size(max_active), max_active), killed);
}

fn hpv_low_active_connected_symmetric_evict(cluster: &mut impl Cluster) {
    let nodes = 12;
    let max_active = 3;
    let killed = 5;
    connected_symmetric_evict(cluster, nodes, (&with_active_size(max_active), max_active), killed);
}

fn hpv_twelve_nodes_connected_symmetric_evict(cluster: &mut impl Cluster) {
    // The killed node was the contact of all others.
    let nodes = 12;
    let max_active = 5;
    let killed = 0;
    connected_symmetric_evict(cluster, nodes, (&with_active_size(max_active), max_active), killed);
}

fn xbot_high_active_connected_symmetric_evict(cluster: &mut impl Cluster) {
    let nodes = 4;
    let max_active = 5;
    let killed = 2;
    connected_symmetric_evict(cluster, nodes, (&with_eager_xbot(max_active), max_active), killed);
}

fn xbot_low_active_connected_symmetric_evict(cluster: &mut impl Cluster) {
    let nodes = 12;
    let max_active = 3;
    let killed = 5;
    connected_symmetric_evict(cluster, nodes, (&with_eager_xbot(max_active), max_active), killed);
}

fn xbot_twelve_nodes_connected_symmetric_evict(cluster: &mut impl Cluster) {
    let nodes = 12;
    let max_active = 5;
    let killed = 0;
    connected_symmetric_evict(cluster, nodes, (&with_eager_xbot(max_active), max_active), killed);
}

/// Nine nodes join one contact at the same time. In the original Partisan, they could form separate
/// islands.
fn hpv_simultaneous_join_leaves_no_islands(cluster: &mut impl Cluster) {
    cluster.start(10, &with_active_size(3));
    let asked: Vec<_> =
        (1..10).map(|node| cluster.sync_join(node, 0, Duration::from_secs(60))).collect();
    for asked in asked {
        assert!(matches!(cluster.wait_for_answer(asked), Ok(Answer::Joined(_))));
    }

    let all = Vec::from_iter(0..10);
    cluster.wait("one overlay", |cluster| is_overlay(cluster, &all, 3));
}

/// A lost session must not leave an asymmetric link.
fn hpv_views_stay_symmetric_when_a_session_is_lost(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 8, 3);

    for node in 0..8 {
        let Some(peer) = active(cluster, node).into_iter().next() else { continue };
        let id = cluster.id(peer);
        cluster.ask(node, Command::Disconnect(id));
    }

    let all = Vec::from_iter(0..8);
    cluster.wait("an overlay again", |cluster| is_overlay(cluster, &all, 3));
    cluster.rest();
    cluster.wait("it stays one", |cluster| is_overlay(cluster, &all, 3));
    exchange_over_links(cluster, &all);
}

/// Two parts of a cluster have removed each other. A join from one to the other must merge them.
fn hpv_parts_merge_after_mutual_removal(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 4, 5);

    for (node, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        cluster.remove(node, other);
    }
    cluster.wait("the others are alone", |cluster| {
        [0, 1].iter().all(|node| active(cluster, *node) == BTreeSet::from([1 - node]))
            && [2, 3].iter().all(|node| !cluster.knows(*node, 0) && !cluster.knows(*node, 1))
    });

    for node in [2, 3] {
        cluster.wait_for_note(node, "its removal", |note| {
            matches!(note, Notification::Removed { .. })
        });
        cluster.join(node, 0);
    }
    let all = Vec::from_iter(0..4);
    cluster.wait("a mesh", |cluster| {
        is_overlay(cluster, &all, 5) && all.iter().all(|node| active(cluster, *node).len() == 3)
    });
}

fn hpv_partition_is_known_to_all_and_resolved_everywhere(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 4, 5);
    let all = Vec::from_iter(0..4);
    cluster.wait("a mesh", |cluster| {
        is_overlay(cluster, &all, 5) && all.iter().all(|node| active(cluster, *node).len() == 3)
    });

    let asked = cluster.ask(1, Command::InjectPartition { ttl: 1 });
    let Ok(Answer::Partition(id)) = cluster.wait_for_answer(asked) else { panic!("refused") };
    cluster.wait("it is known to all", |cluster| {
        all.iter().all(|node| {
            let marked = cluster.partitions(*node);
            let marked: BTreeSet<_> = marked.into_iter().map(|(_, peer)| peer).collect();
            marked == active(cluster, *node).into_iter().map(|peer| cluster.id(peer)).collect()
        })
    });

    let asked = cluster.ask(2, Command::ResolvePartition(id));
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster.wait("its end", |cluster| all.iter().all(|node| cluster.partitions(*node).is_empty()));
    cluster.exchange(&all, (ChannelId::DEFAULT, None));

    cluster.crash(3);
    cluster.wait("its loss", |cluster| is_overlay(cluster, &[0, 1, 2], 5));
}

fn hpv_all_forget_a_node_that_left_and_it_may_return(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 8, 3);

    let asked = cluster.ask(3, Command::Leave);
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    let survivors = [0, 1, 2, 4, 5, 6, 7];
    cluster.wait("an overlay without it", |cluster| {
        is_overlay(cluster, &survivors, 3) && cluster.members(3).len() == 1
    });
    cluster.rest();
    assert!(survivors.iter().all(|node| !cluster.knows(*node, 3)), "it does not return by itself");

    cluster.join(3, 0);
    let all = Vec::from_iter(0..8);
    cluster.wait("an overlay with it", |cluster| is_overlay(cluster, &all, 3));
}

/// No node knew the target of the removal, so the removal must not apply to its later join.
fn hpv_a_node_that_was_removed_before_it_joined_stays(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 7, 3);
    cluster.start(1, &with_active_size(3));
    cluster.remove(0, 7);
    cluster.rest();

    cluster.join(7, 0);
    let all = Vec::from_iter(0..8);
    cluster.wait("an overlay with it", |cluster| is_overlay(cluster, &all, 3));

    cluster.rest();
    let removed = |note: &Notification| matches!(note, Notification::Removed { .. });
    assert!(!cluster.notifications(7).iter().any(removed));
}

fn hpv_a_restarted_node_rejoins_the_overlay(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 8, 3);
    let all = Vec::from_iter(0..8);

    for new_address in [false, true] {
        cluster.crash(5);
        cluster.restart(5, Restart { keep_state: true, new_address });
        // It uses its stored state and needs no contact.
        cluster.wait("an overlay with it", |cluster| is_overlay(cluster, &all, 3));
    }

    cluster.crash(5);
    cluster.restart(5, Restart { keep_state: false, new_address: true });
    cluster.join(5, 0);
    cluster.wait("an overlay with its third incarnation", |cluster| is_overlay(cluster, &all, 3));

    let own = cluster.members(5).into_iter().find(|member| member.spec.id() == cluster.id(5));
    let own = own.expect("itself").incarnation;
    let peer = active(cluster, 5).into_iter().next().expect("it has neighbors");
    let known = cluster.members(peer).into_iter().find(|member| member.spec.id() == cluster.id(5));
    assert_eq!(known.map(|member| member.incarnation), Some(own));
}

fn hpv_a_whole_cluster_restarts_without_contacts(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 6, 3);
    let all = Vec::from_iter(0..6);
    cluster.rest();

    all.iter().for_each(|node| cluster.crash(*node));
    for node in &all {
        cluster.restart(*node, Restart { keep_state: true, new_address: false });
    }
    cluster.wait("an overlay", |cluster| is_overlay(cluster, &all, 3));
}

/// The member notifications of a node match its active view at all times.
fn hpv_members_come_and_go_with_the_active_view(cluster: &mut impl Cluster) {
    form_with_active_size(cluster, 8, 3);
    let all = Vec::from_iter(0..8);

    cluster.crash(2);
    cluster.crash(6);
    let survivors = [0, 1, 3, 4, 5, 7];
    cluster.wait("an overlay", |cluster| is_overlay(cluster, &survivors, 3));
    cluster.rest();

    // For each peer, joins minus leaves must be 1 if it is a member now, and 0 otherwise.
    cluster.wait("matching notifications", |cluster| {
        survivors.iter().all(|node| {
            let notes = cluster.notifications(*node);
            let count = |of: &dyn Fn(&Notification) -> bool| notes.iter().filter(|n| of(n)).count();
            all.iter().filter(|peer| *peer != node).all(|peer| {
                let id = cluster.id(*peer);
                let came = count(&|note| is_joined(note, id));
                let left = |note: &Notification| *note == Notification::MemberLeft { node: id };
                let present = came.checked_sub(count(&left));
                present == Some(usize::from(cluster.knows(*node, *peer)))
            })
        })
    });
}

/// Each node has just joined through the previous one. Nodes with few neighbors must already know
/// other nodes in case all their neighbors die together.
fn hpv_a_new_overlay_survives_the_crash_of_40_percent(cluster: &mut impl Cluster) {
    cluster.start(50, &with(HyParViewConfig::default()));
    for node in 1..50 {
        let asked = cluster.sync_join(node, node - 1, Duration::from_secs(60));
        assert!(matches!(cluster.wait_for_answer(asked), Ok(Answer::Joined(_))));
    }
    let all = Vec::from_iter(0..50);
    cluster.wait("an overlay", |cluster| is_overlay(cluster, &all, 5));

    // Kill all neighbors of the nodes with the fewest neighbors.
    let mut by_degree: Vec<_> = all.iter().map(|node| (active(cluster, *node), *node)).collect();
    by_degree.sort_by_key(|(peers, _)| peers.len());
    let mut dead = BTreeSet::new();
    let mut orphaned = BTreeSet::new();
    for (peers, node) in by_degree {
        let apart = !dead.contains(&node) && peers.is_disjoint(&orphaned);
        // At most 20 nodes die, which is 40% of 50.
        if apart && dead.union(&peers).count() <= 20 {
            dead.extend(peers);
            orphaned.insert(node);
        }
    }

    dead.iter().for_each(|node| cluster.crash(*node));
    let survivors: Vec<usize> = all.into_iter().filter(|node| !dead.contains(node)).collect();
    for node in &orphaned {
        cluster.broadcast(*node, "default", "who is there?");
    }

    cluster.wait("delivery on all nodes", |cluster| {
        let heard = |node, from| !cluster.heard(node, from).is_empty();
        survivors.iter().all(|node| orphaned.iter().all(|from| heard(*node, *from)))
    });
}

/// After half an hour of partition, the views contain only nodes of the same part, and small parts
/// were forgotten entirely. The address books still contain the unreachable nodes.
#[test]
#[ignore = "long tier"]
fn hpv_partitions_merge_within_ten_cycles_after_half_an_hour() {
    // The seed, and the sizes of the parts.
    let splits = [(2, [30, 7, 3]), (0, [20, 20, 0]), (1, [35, 5, 0]), (3, [36, 3, 1])];
    for (seed, sizes) in splits.into_iter().take(tier::pick_with_nightly(1, 2, splits.len())) {
        let mut cluster = Simulated::new(seed);
        form(&mut cluster, 40, &with(HyParViewConfig::default()), 5);
        cluster.rest();

        let mut nodes = 0..40;
        let parts = sizes.map(|size| Vec::from_iter(nodes.by_ref().take(size)));
        cluster.world.partition(&parts.each_ref().map(Vec::as_slice));
        cluster.world.run_for(Duration::from_secs(30 * 60));
        for part in parts.iter().filter(|part| !part.is_empty()) {
            let apart = part
                .iter()
                .all(|node| active(&cluster, *node).iter().all(|peer| part.contains(peer)));
            assert!(apart && is_overlay(&cluster, part, 5), "seed {seed}: {part:?} is one overlay");
        }

        cluster.world.heal();
        cluster.world.run_for(10 * HyParViewConfig::default().shuffle_interval);
        let all = Vec::from_iter(0..40);
        assert!(is_overlay(&cluster, &all, 5), "seed {seed}: parts of {sizes:?} have not merged");
    }
}

/// The total cost of all links: 1 for a link inside a zone, and 100 for one between zones.
fn total_cost(cluster: &Simulated, nodes: usize) -> u64 {
    let latency = Latency::zones();
    let links = (0..nodes).flat_map(|node| {
        active(cluster, node)
            .into_iter()
            .filter(move |peer| *peer > node)
            .map(move |peer| (node, peer))
    });
    links.map(|(a, b)| if latency.region(a) == latency.region(b) { 1 } else { 100 }).sum()
}

#[test]
#[ignore = "long tier"]
fn xbot_converges_to_a_cheaper_overlay_whose_cost_never_rises() {
    for seed in 0..tier::pick_with_nightly(1, 2, 4) {
        let mut cluster = Simulated::with_latency(seed, Latency::zones());
        let xbot = XBotConfig { interval: Duration::from_secs(5), ..XBotConfig::default() };
        let config = with(HyParViewConfig {
            active_size: 4,
            xbot: Some(xbot),
            ..HyParViewConfig::default()
        });
        form(&mut cluster, 30, &config, 4);
        let all = Vec::from_iter(0..30);
        let degree =
            |cluster: &Simulated| (0..30).map(|node| active(cluster, node).len()).sum::<usize>();
        // Nearly full: 30 views of 4 neighbors have 120 entries.
        cluster.wait("full views", |cluster| degree(cluster) >= 116);

        let first = total_cost(&cluster, 30);
        let mut last = u64::MAX;
        let mut links = 0;
        for _ in 0..tier::pick(4, 10) {
            // If all views are symmetric, no exchange is in progress.
            cluster.wait("an overlay", |cluster| {
                is_overlay(cluster, &all, 4) && degree(cluster) >= links
            });
            let cost = total_cost(&cluster, 30);
            let now = degree(&cluster);
            // The cost may rise only together with the number of links.
            assert!(now > links || cost <= last, "seed {seed}: {cost} after {last}");
            (last, links) = (cost, now);
            cluster.rest();
        }

        // The cost has fallen by more than 30%.
        assert!(last * 10 < first * 7, "seed {seed}: {last} of {first}");
    }
}
