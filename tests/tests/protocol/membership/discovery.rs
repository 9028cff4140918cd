//! Nodes that find each other only through discovery form one cluster despite faults.

use partisan_proto::driver::discovery::{Discovery, JoinId, NodeState, Step};
use partisan_proto::internals::types::Random;
use partisan_proto::types::Ticket;
use partisan_proto::{Contact, Duration};
use partisan_sim::check::{self, mesh};
use partisan_sim::{Restart, World, WorldOptions};

const SEEDS: u64 = 20;
const NODES: usize = 5;
const TICK: Duration = Duration::from_millis(250);

/// Drives the `Discovery` state machine of one node.
struct Driver {
    discovery: Discovery,
    joins: Vec<(JoinId, Ticket)>,
    /// How many notifications of the node the discovery has seen.
    notified: usize,
}

struct Cluster {
    world: World,
    drivers: [Option<Driver>; NODES],
    random: Random,
    /// Whether lookups randomly fail or omit nodes.
    is_provider_faulty: bool,
}

impl Cluster {
    fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            (0..NODES).for_each(|node| self.drive(node));
            self.world.run_for(TICK);
        }
    }

    fn drive(&mut self, number: usize) {
        let Self { world, drivers, random, is_provider_faulty } = self;
        let Some(node) = world.hosts()[number].node() else {
            drivers[number] = None;
            return;
        };

        let now = world.now();
        let members = node.members();
        let notifications = world.notifications(number);
        let state = NodeState {
            spec: node.spec(),
            incarnation: node.instance().incarnation,
            members: &members,
            is_connected: node.routes().peers().next().is_some(),
        };
        let Driver { discovery, joins, notified } = drivers[number].get_or_insert_with(|| Driver {
            discovery: Discovery::new(&node.config().manager, &state),
            joins: Vec::new(),
            notified: notifications.len(),
        });

        for (_, notification) in &notifications[std::mem::replace(notified, notifications.len())..]
        {
            discovery.on_notification(notification);
        }
        joins.retain(|(id, ticket)| {
            world.reply(number, *ticket).map(|reply| discovery.on_reply(now, *id, reply)).is_none()
        });

        if discovery.wake_at().is_none_or(|at| at > now) {
            return;
        }
        for step in discovery.poll(now, &state) {
            let mut fails = || *is_provider_faulty && random.below(3) == 0;
            match step {
                Step::LookUp { .. } if fails() => discovery.on_failure(now, "no answer".into()),
                Step::LookUp { .. } => {
                    let found = (0..NODES).filter(|_| !fails());
                    let found = found.map(|node| Contact::at(world.network().address(node)));
                    discovery.on_found(now, found.collect(), Duration::from_secs(10));
                }
                Step::Join { id, command } => joins.push((id, world.command(number, command))),
                _ => {}
            }
        }
    }
}

#[test]
#[ignore = "long tier"]
fn nodes_form_one_cluster_under_faults_and_a_node_that_leaves_stays_out() {
    for seed in 0..SEEDS {
        let mut world = World::new(WorldOptions { seed, ..WorldOptions::default() });
        check::watch(&mut world);
        world.add_nodes(NODES);
        let mut random = Random::fork(&[seed as u8; 32], "discovery");
        let all = Vec::from_iter(0..NODES);
        let split_at = 1 + random.below(NODES - 1);
        let crashed = random.below(NODES);
        let leaver = random.below(NODES);
        let crash_after = random.below(20) as u64;
        let downtime = 1 + random.below(20) as u64;

        world.partition(&[&all[..split_at], &all[split_at..]]);
        let drivers = Default::default();
        let mut cluster = Cluster { world, drivers, random, is_provider_faulty: true };

        cluster.run_for(crash_after);
        cluster.world.crash(crashed);
        cluster.run_for(downtime);
        cluster.world.restart(crashed, Restart::default());
        cluster.run_for(10);

        cluster.world.heal();
        cluster.is_provider_faulty = false;
        cluster.run_for(90);
        assert_eq!(mesh::problem(&cluster.world, &[(0..NODES).collect()]), None, "seed {seed}");

        // Each discovery has compared its contacts with the members by now.
        cluster.world.leave(leaver);
        cluster.run_for(60);
        let others = Vec::from_iter((0..NODES).filter(|node| *node != leaver));
        assert!(cluster.world.agree(&others) && cluster.world.agree(&[leaver]), "seed {seed}");
        assert_eq!(cluster.drivers[leaver].as_ref().unwrap().discovery.wake_at(), None);
        assert_eq!(cluster.world.violations(), [], "seed {seed}");
    }
}
