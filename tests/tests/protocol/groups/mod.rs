//! Groups and presence under broken sessions, partitions and lost broadcasts. Members on dead nodes
//! must be removed in time, and members on live nodes must never be removed.

mod traffic;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_proto::driver::host::Service;
use partisan_proto::processes::groups::{
    GroupCall, GroupReply, GroupServer, MemberChange, MemberRequest, Value,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::wire::Frame;
use partisan_proto::{Config, Duration, NodeId, ProcessId, ProcessName};
use partisan_sim::internals::paper::config::hyparview;
use partisan_sim::{Cut, InFlight, Restart, Verdict, World, tier};

use crate::setup::{count_frames, watched};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 14;

/// The group as one node's follower sees it, and the nodes whose members it saw leave.
#[derive(Debug, Default)]
struct View {
    members: BTreeMap<ProcessId, Option<Value>>,
    left: Vec<NodeId>,
}

#[derive(Debug)]
struct Follower(Arc<Mutex<View>>);

impl Actor for Follower {
    fn handle(&mut self, _: &mut ActorContext<'_>, input: Input) {
        let Input::Message { payload, .. } = input else { return };
        let mut view = self.0.lock().unwrap();
        match MemberChange::read(&payload).unwrap().1 {
            MemberChange::Joined(member, value) => _ = view.members.insert(member, value),
            MemberChange::Changed(member, value) => _ = view.members.insert(member, Some(value)),
            MemberChange::Left(member) => {
                view.members.remove(&member);
                view.left.push(member.node);
            }
        }
    }
}

/// A cluster in which each node has one group member, which also subscribes to group changes.
struct Cluster {
    world: World,
    users: BTreeMap<usize, (ProcessId, Value, Arc<Mutex<View>>)>,
}

fn room() -> ProcessName {
    ProcessName::new("room").unwrap()
}

impl Cluster {
    fn without_group_servers(seed: u64, config: Config, prepare: impl FnOnce(&mut World)) -> Self {
        let mut world = watched(seed, config);
        prepare(&mut world);
        world.add_nodes(NODES);
        for node in 1..NODES {
            world.join(node, node / 2);
            world.run_for(SECOND / 5);
        }
        world.run_for(5 * SECOND);
        Self { world, users: BTreeMap::new() }
    }

    fn with_group_servers(mut self) -> Self {
        (0..NODES).for_each(|node| self.start(node));
        self.await_agreement(15 * SECOND);
        self.world.run_for(20 * SECOND);
        self
    }

    /// Yields a running full mesh and a running HyParView cluster for each of a few seeds.
    fn each() -> impl Iterator<Item = Self> {
        let both = |seed| [Config::default(), hyparview()].map(|config| (seed, config));
        let all = (0..tier::pick(1, 4)).flat_map(both);
        all.map(|(seed, config)| {
            Self::without_group_servers(seed, config, |_| {}).with_group_servers()
        })
    }

    /// Starts the group server of a node, and a member that follows the group.
    fn start(&mut self, node: usize) {
        let (actor, options) = Service::Groups.program();
        self.world.spawn_with(node, actor, options);
        let view = Arc::default();
        let process = self.world.spawn(node, Follower(Arc::clone(&view))).unwrap();
        let follow = MemberRequest::Follow(room(), process).into();
        self.world.ask(node, &GroupServer::members_on(process.node), &follow, None, |_, _| {});
        self.users.insert(node, (process, Value::new("").unwrap(), view));
        self.set(node, "here");
    }

    /// Sets the presence value of a node's member.
    fn set(&mut self, node: usize, text: &str) {
        let (process, value, _) = self.users.get_mut(&node).unwrap();
        *value = Value::new(text).unwrap();
        let join = MemberRequest::Join(room(), *process, value.clone()).into();
        self.world.ask(node, &GroupServer::members_on(process.node), &join, None, |_, _| {});
    }

    fn crash(&mut self, node: usize) {
        self.world.crash(node);
        self.users.remove(&node);
    }

    /// Runs until every follower sees exactly the members and values of the live nodes.
    #[track_caller]
    fn await_agreement(&mut self, within: Duration) {
        let all = self.users.values().map(|(member, value, _)| (*member, Some(value.clone())));
        let all = all.collect::<BTreeMap<_, _>>();
        let users = &self.users;
        let differs = |node: &&usize| users[*node].2.lock().unwrap().members != all;
        self.world.run_until(|_| !users.keys().any(|node| differs(&node)), within);
        let seed = self.world.hash();
        let manager = &self.world.config().manager;
        assert_eq!(users.keys().find(differs), None, "{seed:x}, mesh: {}", manager.is_full_mesh());
        assert_eq!(self.world.violations(), []);
    }

    /// Checks that none of these nodes has seen the member of another one of them leave.
    #[track_caller]
    fn assert_none_left(&self, nodes: &[usize]) {
        for node in nodes {
            let left = self.users[node].2.lock().unwrap().left.clone();
            let mut left = left.into_iter().filter_map(|it| self.world.number(it));
            assert_eq!(left.find(|other| nodes.contains(other)), None, "seen by {node}");
        }
    }

    /// Resets the connections between two sets of nodes, and blocks all frames between them until
    /// the returned guard is dropped.
    fn separate(&mut self, ones: &[usize], others: &[usize]) -> Rc<Vec<(usize, usize)>> {
        let pairs = ones.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
        let pairs = Rc::new(pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect::<Vec<_>>());
        pairs.iter().for_each(|(one, other)| self.world.cut(*one, *other, Cut::Reset));
        let block = Rc::downgrade(&pairs);
        self.world.rule(move |sent: &InFlight<'_>| match block.upgrade() {
            Some(pairs) if pairs.contains(&(sent.from, sent.to)) => Verdict::Drop,
            _ => Verdict::Pass,
        });
        pairs
    }

    fn peer_of(&self, node: usize) -> usize {
        (0..NODES).find(|other| *other != node && self.world.is_connected(node, *other)).unwrap()
    }
}

#[test]
#[ignore = "long tier"]
fn live_nodes_stay_while_their_sessions_break_and_others_join_crash_and_restart() {
    for mut cluster in Cluster::each() {
        for round in 0..3 {
            let peer = cluster.peer_of(round);
            cluster.world.cut(round, peer, Cut::Reset);
            let node = cluster.world.add_node();
            cluster.world.join(node, round);
            cluster.start(node);
            cluster.set(round, "typing");
            cluster.await_agreement(3 * SECOND);

            cluster.crash(NODES - 1 - round);
            cluster.await_agreement(SECOND * 9 / 2);

            cluster
                .world
                .restart(NODES - 1 - round, Restart { keep_state: true, new_address: false });
            cluster.start(NODES - 1 - round);
            cluster.await_agreement(10 * SECOND);
        }

        // The last three nodes are the ones that crashed.
        cluster.assert_none_left(&Vec::from_iter(0..NODES - 3));
    }
}

/// A leaf of a static tree is removed by its only peer, and crashes 20 ms later. Its member must
/// still be removed from the group on all nodes.
#[test]
fn a_node_that_all_its_peers_remove_under_a_static_list_leaves_in_time() {
    let manager = ManagerConfig::Static(StaticConfig::default());
    let mut cluster =
        Cluster::without_group_servers(0, Config { manager, ..Config::default() }, |_| {});
    (1..NODES).for_each(|node| _ = cluster.world.join(node / 2, node));
    cluster.world.run_for(40 * SECOND);
    let mut cluster = cluster.with_group_servers();

    let leaf = NODES - 1;
    cluster.world.remove(leaf / 2, leaf);
    cluster.world.run_for(SECOND / 50);
    cluster.crash(leaf);

    cluster.await_agreement(10 * SECOND);
}

/// This happens when a new client tries one server and then chooses another.
#[test]
#[ignore = "long tier"]
fn no_member_is_removed_when_a_session_with_a_still_unknown_joining_node_closes() {
    let mut cluster = Cluster::without_group_servers(0, hyparview(), |_| {}).with_group_servers();
    let node = cluster.world.add_node();
    cluster.world.join(node, 0);
    cluster.world.run_for(20 * SECOND);
    let peer = cluster.peer_of(node);

    // Keep `peer` from learning of the new node's member until their session has closed.
    let is_dropping = Rc::new(Cell::new(true));
    let drops = is_dropping.clone();
    cluster.world.rule(move |sent: &InFlight<'_>| match sent.frame {
        Frame::Broadcast(_) | Frame::App { .. } if sent.to == peer && drops.get() => Verdict::Drop,
        _ => Verdict::Pass,
    });

    cluster.start(node);
    cluster.world.run_for(SECOND);
    let _block = cluster.separate(&[node], &[peer]);
    cluster.world.run_for(SECOND / 5);
    is_dropping.set(false);
    cluster.world.run_for(10 * SECOND);

    cluster.await_agreement(10 * SECOND);
    cluster.assert_none_left(&Vec::from_iter(0..=NODES));
}

/// Two former peers are separated, and then each changes its presence value three times.
#[test]
#[ignore = "long tier"]
fn two_nodes_that_cannot_connect_keep_each_others_members_and_get_updates_promptly() {
    for mut cluster in Cluster::each() {
        let peer = cluster.peer_of(0);
        let _block = cluster.separate(&[0], &[peer]);
        for text in ["a", "b", "c"] {
            cluster.world.run_for(4 * SECOND);
            [0, peer].into_iter().for_each(|node| cluster.set(node, text));
            cluster.await_agreement(2 * SECOND);
        }

        assert!(!cluster.world.is_connected(0, peer));
        cluster.assert_none_left(&Vec::from_iter(0..NODES));
    }
}

#[test]
#[ignore = "long tier"]
fn anti_entropy_repairs_updates_that_a_black_holed_link_drops() {
    for mut cluster in Cluster::each() {
        let peer = cluster.peer_of(0);
        cluster.world.partition(&[&[0], &[peer]]);
        [0, peer].into_iter().for_each(|node| cluster.set(node, "unheard"));
        cluster.await_agreement(25 * SECOND);
    }
}

#[test]
#[ignore = "long tier"]
fn stale_updates_from_a_healed_minority_remove_no_member_on_the_majority_side() {
    for mut cluster in Cluster::each() {
        let minority = [0, cluster.peer_of(0)];
        let majority = Vec::from_iter(0..NODES);
        let majority: Vec<_> =
            majority.into_iter().filter(|node| !minority.contains(node)).collect();

        let block = cluster.separate(&minority, &majority);
        cluster.world.run_for(5 * SECOND);
        assert!(!cluster.users[&0].2.lock().unwrap().left.is_empty());
        [0, majority[0]].into_iter().for_each(|node| cluster.set(node, "apart"));
        cluster.world.run_for(SECOND);

        drop(block);
        cluster.world.join(0, majority[0]);
        cluster.await_agreement(25 * SECOND);

        cluster.world.run_for(15 * SECOND);
        cluster.await_agreement(Duration::ZERO);
        cluster.assert_none_left(&majority);
    }
}

#[test]
#[ignore = "long tier"]
fn updates_that_all_nodes_missed_are_repaired_by_neighbors_without_relaying() {
    for mut cluster in Cluster::each() {
        let relayed =
            count_frames(&mut cluster.world, |sent| matches!(sent.frame, Frame::Relayed { .. }));
        cluster.world.rule(|sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(it) if it.payload.windows(4).any(|it| it == b"lost") => Verdict::Drop,
            _ => Verdict::Pass,
        });

        // The group name and the values all contain "lost", so each of these broadcasts is dropped.
        let member = cluster.users[&3].0;
        let join = GroupCall::Join(ProcessName::new("lost").unwrap(), member);
        cluster.world.ask(3, &GroupServer::on(member.node), &join, None, |_, _| {});
        cluster.set(3, "lost");
        cluster.world.run_for(SECOND / 2);
        cluster.set(3, "lost again");

        cluster.await_agreement(4 * SECOND);
        assert_eq!(relayed.get(), 0);
    }
}

/// Only two nodes run group servers, and they are not neighbors. The one that starts later must
/// know that the other holds the name `room`.
#[test]
#[ignore = "long tier"]
fn a_new_group_server_learns_names_and_values_across_nodes_without_group_servers() {
    let mut cluster = Cluster::without_group_servers(1, hyparview(), |_| {});
    let far = (1..NODES).find(|node| !cluster.world.is_connected(0, *node)).unwrap();
    cluster.start(far);
    let holder = cluster.users[&far].0;
    let register = GroupCall::Register(room(), holder);
    cluster.world.ask(far, &GroupServer::on(holder.node), &register, None, |_, _| {});
    cluster.world.run_for(20 * SECOND);

    cluster.start(0);
    let rival = cluster.users[&0].0;
    let is_taken = Rc::new(Cell::new(false));
    let register = GroupCall::Register(room(), rival);
    let result = is_taken.clone();
    cluster.world.ask(0, &GroupServer::on(rival.node), &register, None, move |_, reply| {
        result.set(reply == Ok(GroupReply::Taken(holder)));
    });
    cluster.world.run_for(2 * SECOND);

    assert!(is_taken.get());
    cluster.await_agreement(Duration::ZERO);

    cluster.world.run_for(200 * SECOND);
    cluster.assert_none_left(&[0, far]);
}
