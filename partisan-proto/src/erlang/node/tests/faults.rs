//! Fault injection: one Rust node among models of Partisan 5 and 6, with latency, broken
//! connections, partitions and restarts.

use std::collections::BTreeSet;

use alloc::format;

use super::cluster::{Machine, World, address};
use super::model::ErlangNode;
use super::process_model::{Processes, Task};
use super::*;
use crate::erlang::interface::{BROADCAST_NAME, RPC_NAME};
use crate::erlang::{Authentication, Channel};

const SECOND: Duration = Duration::from_secs(1);
/// The indices of the Erlang nodes. Node 0 is the Rust node.
const ERLANG: [usize; 3] = [1, 2, 3];
/// A channel other than the default channel.
const OTHER: &str = "partisan_membership";

/// Returns a reference to a registered name on the Rust node.
fn rust(process: &str) -> RemoteRef {
    RemoteRef::name(NodeName::new("n0@127.0.0.1").unwrap(), process)
}

struct Run {
    world: World,
    random: Random,
    seed: u8,
    config: Config,
    channels: Vec<Channel>,
    names: Vec<&'static str>,
}

impl Run {
    /// Yields clusters of Partisan 5, 6 and both. In half of them, the Rust node has two channels.
    fn all(config: &Config, names: &[&'static str]) -> impl Iterator<Item = Self> {
        (0..6).map(|seed| {
            std::println!("seed {seed}");
            let mut world = World::with(Manager::Pluggable, 1, ERLANG.len());
            world.delays = Some(Random::fork(&[seed; 32], "delays"));
            let channels = Vec::from_iter((seed % 2 == 1).then(|| Channel::new(OTHER)));
            let config = config.clone();
            let names = names.to_vec();
            let random = Random::fork(&[seed; 32], "faults");
            let mut run = Self { world, random, seed, config, channels, names };
            (0..=ERLANG.len()).for_each(|node| run.restart(node));
            run.world.join_all();
            run.world.run(SECOND * 15);
            run
        })
    }

    fn restart(&mut self, node: usize) {
        let name = format!("n{node}@127.0.0.1");
        let port = 7000 + node as u16;
        if node > 0 {
            let mut erlang = ErlangNode::start(self.world.now, &name, port);
            erlang.processes.is_v6 = [false, true, node != 2][usize::from(self.seed % 3)];
            return self.world.restart(node, Machine::Erlang(erlang.into()), port);
        }
        let spec = NodeSpec::new(&name, vec![address(port)]).unwrap();
        let spec = spec.with_channels(&self.channels).unwrap();
        let mut seed = [0; 32];
        let config = self.config.clone();
        self.random.fill_bytes(&mut seed);
        let machine = Node::start(self.world.now, spec, &seed, config, &mut Outbox::default());
        self.world.restart(0, Machine::Rust(machine.into()), port);
        self.world.outputs.clear();
        for name in &self.names {
            self.world.command(0, Command::Register((*name).into()));
        }
    }

    /// Runs `work` on the Erlang nodes while injecting faults, then heals the network.
    fn run_with_faults(&mut self, mut work: impl FnMut(&mut Processes, i64)) {
        for step in 0..60 {
            work(self.erlang(ERLANG[step % ERLANG.len()]), step as i64);
            self.world.run(self.random.up_to(SECOND / 2));
            let one = self.random.below(4);
            let other = self.random.below(4);
            match self.random.below(20) {
                0..6 => self.world.break_link(&mut self.random),
                6..8 => self.world.cut(one, other),
                8..10 => self.world.cuts.clear(),
                10 => self.restart(one),
                _ => {}
            }
        }
        self.world.cuts.clear();
        self.world.join_all();
        self.world.run(SECOND * 90);
        self.world.assert_members(&[0, 1, 2, 3]);
        let is_unknown = |it: &&Notification| matches!(it, Notification::NotUnderstood { .. });
        assert_eq!(self.notifications().find(is_unknown), None);
    }

    fn erlang(&mut self, node: usize) -> &mut Processes {
        match &mut self.world.hosts[node].machine {
            Machine::Erlang(erlang) => &mut erlang.processes,
            _ => panic!("no Erlang node"),
        }
    }

    fn node(&self) -> &Node {
        match &self.world.hosts[0].machine {
            Machine::Rust(node) => node,
            _ => panic!("no node of this library"),
        }
    }

    fn notifications(&self) -> impl Iterator<Item = &Notification> {
        self.world.outputs.iter().filter_map(|action| match action {
            Action::Notify(notification) => Some(notification),
            _ => None,
        })
    }

    /// Runs `task` on each Erlang node, and asserts that each result starts with `expected`.
    fn assert_results(&mut self, task: &Task, target: &str, expected: &str) {
        let pids = ERLANG.map(|node| self.erlang(node).spawn(task.clone(), rust(target), OTHER));
        self.world.run(SECOND * 3);
        for (node, pid) in ERLANG.into_iter().zip(pids) {
            let result = self.erlang(node).results.get(&pid.kind);
            assert!(result.is_some_and(|it| it.starts_with(expected)), "{node}: {result:?}");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn plum_db_exchange_never_gets_noproc() {
    let lock = Task::Call(Term::atom("lock"));
    let server = "plum_db_partition_7_hashtree";
    for mut run in Run::all(&Config::default(), &[]) {
        run.run_with_faults(|erlang, _| {
            assert!(!erlang.results.values().any(|result| result.contains("noproc")));
            erlang.spawn(lock.clone(), rust(server), OTHER);
        });

        run.assert_results(&lock, server, "{error,declined}");
        run.assert_results(&lock, "another", "{'DOWN',noproc}");
    }
}

#[test]
#[ignore = "long tier"]
fn only_monitors_of_exited_watchers_are_removed() {
    for mut run in Run::all(&Config::default(), &["calc"]) {
        run.run_with_faults(|erlang, _| {
            for channel in ["undefined", OTHER] {
                erlang.spawn(Task::End, rust("calc"), channel);
            }
        });
        assert_eq!((run.node().watchers.len(), run.node().monitors.len()), (0, 0));

        // One process on each Erlang node monitors `calc`. Then the one on node 1 exits.
        let pids = ERLANG.map(|node| run.erlang(node).spawn(Task::Watch, rust("calc"), OTHER));
        run.world.run(SECOND * 60);
        assert_eq!(run.node().watchers.len(), 3);
        run.erlang(1).end(&pids[0].kind, String::new());
        run.world.run(SECOND);
        assert_eq!(run.node().watchers.len(), 2);

        let reason = Term::atom("boom");
        run.world.command(0, Command::Unregister { name: "calc".into(), reason });
        run.world.run(SECOND);
        for (node, pid) in ERLANG.into_iter().zip(pids).skip(1) {
            assert_eq!(run.erlang(node).results[&pid.kind], "{'DOWN',boom}");
            assert!(run.erlang(node).watched.values().all(|(_, target)| *target != pid.kind));
        }
        assert_eq!((run.node().monitors.len(), run.node().checks), (0, 0));
    }
}

#[test]
#[ignore = "long tier"]
fn a_node_that_fills_the_table_of_monitors_loses_only_its_own() {
    for mut run in Run::all(&Config { max_monitors: 20, ..Config::default() }, &["calc"]) {
        run.run_with_faults(|erlang, _| drop(erlang.spawn(Task::End, rust("calc"), OTHER)));

        // Node 2 asks for one monitor, and node 1 for five times the limit.
        let modest = run.erlang(2).spawn(Task::Watch, rust("calc"), OTHER);
        for _ in 0..100 {
            run.erlang(1).spawn(Task::Watch, rust("calc"), OTHER);
        }
        run.world.run(SECOND * 20);

        assert_eq!(run.node().watchers.len(), 20);
        run.assert_results(&Task::Call(Term::atom("hi")), "calc", "hi");
        assert_eq!(run.erlang(2).results.get(&modest.kind), None);
        let greedy = Notification::TooManyMonitors(NodeName::new("n1@127.0.0.1").unwrap());
        assert_eq!(run.notifications().filter(|it| **it == greedy).count(), 1);
    }
}

#[test]
#[ignore = "long tier"]
fn oversized_messages_stop_being_retransmitted_and_close_no_connection() {
    let long = Term::Binary(vec![0; 30_000]);
    for mut run in Run::all(&Config { max_frame: 20_000, ..Config::default() }, &["calc"]) {
        run.run_with_faults(|erlang, _| erlang.send_acknowledged(&rust("calc"), long.clone()));

        run.world.outputs.clear();
        run.erlang(1).send_acknowledged(&rust("calc"), long.clone());
        run.assert_results(&Task::Call(long.clone()), "calc", "{'DOWN',{badarg,");
        run.assert_results(&Task::Call(Term::atom("hi")), "calc", "hi");

        assert!(ERLANG.iter().all(|node| run.erlang(*node).unacknowledged.is_empty()));
        let is_refusal = |it: &Notification| matches!(it, Notification::FrameRefused { .. });
        assert!(run.notifications().all(is_refusal), "no connection was lost");

        // The acknowledged message, and the long call of each of the three Erlang nodes.
        assert_eq!(run.notifications().count(), 4);
    }
}

#[test]
#[ignore = "long tier"]
fn each_broadcast_is_pushed_about_once_and_delivered_once() {
    for mut run in Run::all(&Config::default(), &[BROADCAST_NAME]) {
        run.run_with_faults(|erlang, step| erlang.broadcast(&step.into()));

        // Of 90 broadcasts, the first 30 let the trees settle, so their duplicates do not count.
        let mut copies = 0;
        for id in 100..190_i64 {
            if id == 130 {
                copies = run.node().counters().duplicates;
            }
            run.erlang(ERLANG[id as usize % ERLANG.len()]).broadcast(&id.into());
            run.world.run(SECOND / 2);
        }
        run.world.run(SECOND * 5);

        let copies = run.node().counters().duplicates - copies;
        assert!(copies < 15, "{copies} needless copies of 60 broadcasts");

        let mut ids = BTreeSet::new();
        for action in &run.world.outputs {
            if let Action::Deliver(Delivery { message: Message::Broadcast { id, .. }, .. }) = action
            {
                assert!(ids.insert(id.clone()), "{id} came twice");
            }
        }
        assert_eq!(ids.range(Term::Integer(100)..).count(), 90);

        for node in ERLANG {
            assert!(run.erlang(node).announced.iter().all(|(peer, ..)| *peer != rust("").node));
        }
    }
}

#[test]
#[ignore = "long tier"]
fn rpcs_are_served_to_both_versions() {
    for mut run in Run::all(&Config::default(), &[RPC_NAME]) {
        let task = Task::Rpc(Term::atom("x"));
        run.run_with_faults(|erlang, _| {
            let is_right = |it: &String| it == "[x]" || it == "{'DOWN',noconnection}";
            // The node registers its names a moment after a restart.
            assert!(erlang.results.values().all(|it| is_right(it) || it.contains("undef")));
            erlang.spawn(task.clone(), rust(RPC_NAME), OTHER);
        });

        run.assert_results(&task, RPC_NAME, "[x]");
    }
}

#[test]
#[ignore = "long tier"]
fn every_monitor_fires_exactly_once() {
    for mut run in Run::all(&Config::default(), &["calc"]) {
        run.run_with_faults(|_, _| {});

        let mut targets = Vec::new();
        for step in 0..30 {
            let node = ERLANG[step % ERLANG.len()];
            let target = run.erlang(node).spawn(Task::Watch, rust("calc"), OTHER);
            run.world.command(0, Command::Monitor { target: target.clone(), timeout: SECOND * 5 });
            targets.push((node, target.kind));
            run.world.run(SECOND);
            // Inject faults only during the first half.
            if step < 15 {
                run.world.break_link(&mut run.random);
            }
        }

        for (node, pid) in targets {
            run.erlang(node).end(&pid, String::new());
        }
        run.world.run(SECOND * 10);

        let mut open = BTreeSet::new();
        let mut ended = 0;
        for action in &run.world.outputs {
            match action {
                Action::Reply { result: Ok(Answer::Monitoring(id)), .. } => drop(open.insert(*id)),
                Action::Down { monitor, reason } => {
                    assert!(open.remove(monitor), "the monitor fired twice");
                    ended += usize::from(*reason == Term::atom("ended"));
                }
                _ => {}
            }
        }
        assert!(open.is_empty() && ended >= 12, "{open:?} are open, {ended} learned the reason");
    }
}

#[test]
#[ignore = "long tier"]
fn suggested_channels_prevent_removal_by_peer_discovery() {
    for mut run in Run::all(&Config::default(), &[]).filter(|run| run.channels.is_empty()) {
        let discover = |run: &mut Run| {
            if let Machine::Erlang(erlang) = &mut run.world.hosts[1].machine {
                erlang.discovers = true;
            }
            run.world.run(SECOND * 40);
        };

        // Peer discovery on node 1 removes the Rust node, whose channels differ.
        discover(&mut run);
        let advice = run.notifications().find_map(|notification| match notification {
            Notification::OtherChannels { channels, .. } => Some(channels.clone()),
            _ => None,
        });

        run.channels = advice.expect("advice");
        run.restart(0);
        run.world.command(0, Command::Join(address(7002)));
        run.run_with_faults(|_, _| {});
        discover(&mut run);

        run.world.assert_members(&[0, 1, 2, 3]);
        assert!(!run.notifications().any(|it| *it == Notification::Removed));
    }
}

#[test]
fn only_nodes_with_a_key_of_the_cluster_become_members() {
    let keyring = |keys: &[u8]| Authentication::keyring(keys.iter().map(|key| [*key; 16])).ok();
    for seed in 0..6 {
        let random = &mut Random::fork(&[seed; 32], "faults");
        let mut world = World::with(Manager::Pluggable, 5, 0);
        world.delays = Some(Random::fork(&[seed; 32], "delays"));

        // Nodes 0 to 2 share both keys. Node 3 has a foreign first key, and node 4 has none.
        let keys = [keyring(&[1, 2]), keyring(&[2, 1]), keyring(&[1, 2]), keyring(&[3, 1]), None];
        for (host, authentication) in world.hosts.iter_mut().zip(keys) {
            if let Machine::Rust(node) = &mut host.machine {
                node.config.authentication = authentication;
            }
        }

        world.join_all();
        world.command(1, Command::Join(address(7003)));
        world.command(2, Command::Join(address(7004)));
        for _ in 0..40 {
            world.run(random.up_to(SECOND));
            world.break_link(random);
        }
        world.run(SECOND * 60);

        for cluster in [&[0, 1, 2][..], &[3], &[4]] {
            world.assert_members(cluster);
        }
    }
}
