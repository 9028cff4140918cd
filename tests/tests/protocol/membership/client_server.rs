//! A client-server (star) cluster under the operations of a real deployment.
//!
//! The seed picks the number of clients and a series of operations: mass disconnections, rolling
//! restarts, outages, and servers that are added or replaced. All clients must reconnect soon after
//! each operation, and be evenly balanced over the servers ten minutes after the last.
//!
//! ```sh
//! PARTISAN_TESTS=long PARTISAN_SIM_SEED=17 \
//!   cargo test --profile sim -p partisan-tests --test protocol -- --ignored client_server::
//! ```

use std::sync::Arc;

use partisan_proto::config::{ClientServerConfig, ManagerConfig, OnDemandConfig};
use partisan_proto::types::Tag;
use partisan_proto::{ChannelId, Config, Duration, ExitReason, Notification};
use partisan_sim::draw::{Label, Stream};
use partisan_sim::internals::check;
use partisan_sim::internals::check::{broadcast, star};
use partisan_sim::{Cut, Death, Restart, World, WorldOptions, tier};

use crate::actors::Probe;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const WITH_STATE: Restart = Restart { keep_state: true, new_address: false };

#[derive(Clone, Copy, Debug)]
enum Operation {
    MassDisconnection,
    RollingRestart,
    Outage,
    AddServer,
    ReplaceServers,
}

struct Star {
    world: World,
    config: Arc<Config>,
    ledger: broadcast::Ledger,
    /// The servers that are running.
    servers: Vec<usize>,
    clients: Vec<usize>,
}

impl Star {
    /// Three servers, and clients that have all joined the first one.
    fn new(seed: u64, clients: usize, on_demand: OnDemandConfig) -> Self {
        let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
        let config = Arc::new(Config { manager, on_demand, ..Config::default() });
        let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
        let mut world = World::new(options);
        let ledger = broadcast::Ledger::default();
        check::watch_with(&mut world, &ledger);
        let mut star = Self { world, config, ledger, servers: Vec::new(), clients: Vec::new() };
        (0..3).for_each(|_| star.add_server());
        for _ in 0..clients {
            let client = star.add("client");
            star.clients.push(client);
            star.world.run_for(Duration::from_millis(2));
        }
        star.world.run_for(5 * SECOND);
        star
    }

    fn add(&mut self, role: &str) -> usize {
        let node = self.world.add_tagged(self.config.clone(), vec![Tag::new(role).unwrap()]);
        if let Some(contact) = self.servers.first() {
            self.world.join(node, *contact);
        }
        node
    }

    fn add_server(&mut self) {
        let server = self.add("server");
        self.servers.push(server);
        self.world.run_for(5 * SECOND);
    }

    /// Performs an operation, and checks that all clients are back in time.
    fn perform(&mut self, operation: Operation) -> Result<(), String> {
        match operation {
            Operation::MassDisconnection => return self.disconnect_clients(),
            Operation::RollingRestart => {
                for server in self.servers.clone() {
                    self.world.crash(server);
                    self.world.run_for(5 * SECOND);
                    self.world.restart(server, WITH_STATE);
                    self.await_clients(10 * SECOND)?;
                }
            }
            Operation::Outage => {
                self.servers.iter().for_each(|server| self.world.crash(*server));
                self.world.run_for(MINUTE);
                self.servers.iter().for_each(|server| self.world.restart(*server, WITH_STATE));
                self.await_clients(MINUTE)?;
            }
            Operation::AddServer => self.add_server(),
            Operation::ReplaceServers => {
                for _ in 0..self.servers.len() {
                    self.add_server();
                    // The old server is not removed from the membership, and dials to it time out.
                    let old = self.servers.remove(0);
                    self.world.crash(old);
                    self.world.run_for(Duration::from_millis(100));
                    self.silence_dead_hosts();
                    self.await_clients(5 * SECOND)?;
                }
            }
        }
        Ok(())
    }

    /// Partitions the dead hosts from the live ones, so that dials to them time out.
    fn silence_dead_hosts(&mut self) {
        let (live, dead): (Vec<_>, Vec<_>) = (0..self.world.hosts().len())
            .partition(|node| self.world.hosts()[*node].node().is_some());
        self.world.partition(&[&live, &dead]);
    }

    /// Resets all connections of the clients. They must reconnect, and no session between two
    /// servers may close meanwhile.
    fn disconnect_clients(&mut self) -> Result<(), String> {
        let before = self.losses_among_servers();
        for client in &self.clients {
            self.servers.iter().for_each(|server| self.world.cut(*client, *server, Cut::Reset));
        }
        self.await_clients(10 * SECOND)?;
        match self.losses_among_servers() - before {
            0 => Ok(()),
            lost => Err(format!("the servers lost each other {lost} times")),
        }
    }

    fn losses_among_servers(&self) -> usize {
        let ids: Vec<_> =
            self.servers.iter().map(|it| self.world.hosts()[*it].name().id()).collect();
        let notifications =
            self.servers.iter().flat_map(|server| self.world.notifications(*server));
        let is_loss = |notifications: &Notification| matches!(notifications, Notification::NodeDown { instance, .. } if ids.contains(&instance.node));
        notifications.filter(|(_, notifications)| is_loss(notifications)).count()
    }

    fn servers_of(&self, client: usize) -> Vec<usize> {
        let servers = self.servers.iter().copied();
        servers.filter(|server| self.world.is_connected(client, *server)).collect()
    }

    /// Waits until each client has two servers.
    fn await_clients(&mut self, limit: Duration) -> Result<(), String> {
        let deadline = self.world.now() + limit;
        loop {
            self.world.run_for(SECOND);
            let lacking = self.clients.iter().filter(|it| self.servers_of(**it).len() < 2).count();
            if lacking == 0 {
                return Ok(());
            } else if self.world.now() >= deadline {
                return Err(format!("{lacking} clients lack a server after {limit:?}"));
            }
        }
    }

    /// The number of connected clients of each server.
    fn client_counts(&self) -> Vec<usize> {
        let share = |server: &usize| {
            self.clients.iter().filter(|it| self.world.is_connected(**it, *server)).count()
        };
        self.servers.iter().map(share).collect()
    }

    /// Runs for ten minutes, during which each client must keep two servers. Then checks that the
    /// clients are balanced over the servers.
    fn check_balance(&mut self) -> Result<(), String> {
        (0..600).try_for_each(|_| self.await_clients(Duration::ZERO))?;

        let client_counts = self.client_counts();
        let fair = 2 * self.clients.len() / self.servers.len();
        if !client_counts.iter().all(|share| (fair / 2..=fair * 3 / 2).contains(share)) {
            return Err(format!("the shares are {client_counts:?}, and {fair} is fair"));
        }

        let config = ClientServerConfig::default();
        let has_wrong_server_count =
            |it: &&usize| star::kept(&self.world, **it).len() != config.servers;
        match (self.clients.iter().find(has_wrong_server_count), self.world.violations()) {
            (None, []) => Ok(()),
            (client, violations) => Err(format!("surplus at {client:?}, or {violations:?}")),
        }
    }
}

fn run_workload(seed: u64) -> Result<(), String> {
    use Operation::*;
    let mut stream = Stream::new(seed, Label::Faults, 0);
    // Large clusters are chosen rarely, because they are slow to simulate.
    let max_clients = tier::pick(60, 2_000 >> stream.below(5));
    let clients = max_clients - stream.below(max_clients / 4);
    let mut operations = vec![MassDisconnection, RollingRestart, Outage, AddServer, ReplaceServers];
    let mut star = Star::new(seed, clients, OnDemandConfig::enabled());

    let mut done = Vec::new();
    let mut result = Ok(());
    while result.is_ok() && !operations.is_empty() {
        let operation = operations.remove(stream.below(operations.len()));
        done.push(operation);
        result = star.perform(operation);
        star.world.run_for(stream.span(Duration::ZERO, MINUTE));
    }

    result
        .and_then(|()| star.check_balance())
        .map_err(|problem| format!("with {clients} clients, after {done:?}: {problem}"))
}

#[test]
#[ignore = "long tier"]
fn a_star_recovers_from_each_operation_and_ends_balanced() {
    let one = std::env::var("PARTISAN_SIM_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let all = 0..tier::pick_with_nightly(1, 1, 12);
    for seed in one.map_or(all, |seed| seed..seed + 1) {
        if let Err(problem) = run_workload(seed) {
            panic!("{problem}\n{}", tier::command_to_repeat(seed));
        }
    }
}

/// The nightly tier has the default limit of 10,000 members, and takes about 20 s.
#[test]
#[ignore = "long tier"]
fn a_large_star_is_back_a_minute_after_an_outage() {
    let clients = tier::pick_with_nightly(60, 997, 9_997);
    let mut star = Star::new(1, clients, OnDemandConfig::default());
    star.perform(Operation::Outage).unwrap();
    star.perform(Operation::MassDisconnection).unwrap();
    assert_eq!(star.world.violations(), []);
}

#[test]
#[ignore = "long tier"]
fn clients_return_to_servers_after_a_rolling_restart() {
    let mut star = Star::new(1, 24, OnDemandConfig::enabled());
    star.perform(Operation::RollingRestart).unwrap();
    star.check_balance().unwrap();
}

/// All servers are replaced three times without being removed, so clients know many dead ones.
#[test]
#[ignore = "long tier"]
fn a_failover_skips_the_servers_of_earlier_deployments() {
    for on_demand in [OnDemandConfig::default(), OnDemandConfig::enabled()] {
        let mut star = Star::new(1, 6, on_demand);
        (0..3).for_each(|_| star.perform(Operation::ReplaceServers).unwrap());
        star.perform(Operation::MassDisconnection).unwrap();
        assert_eq!(star.world.violations(), []);
    }
}

/// All servers that the client believes to be up have crashed, so none is left to report that the
/// first server has restarted.
#[test]
fn a_client_finds_a_server_that_it_believes_to_be_down() {
    let mut star = Star::new(1, 3, OnDemandConfig::default());
    (0..5).for_each(|_| star.add_server());

    star.world.crash(0);
    star.world.run_for(5 * SECOND);
    (1..star.servers.len())
        .for_each(|index| star.world.crash_as(star.servers[index], Death::Process));
    star.world.run_for(SECOND);

    star.world.restart(0, WITH_STATE);
    star.silence_dead_hosts();
    star.world.run_for(MINUTE);

    // All three clients are connected to the first server.
    assert_eq!(star.client_counts()[0], 3);
}

#[test]
#[ignore = "long tier"]
fn rebalancing_clients_loses_no_message_and_no_broadcast() {
    let mut star = Star::new(1, 6, OnDemandConfig::enabled());
    (0..3).for_each(|_| star.add_server());
    let before = star.client_counts();

    let mut sent = 0;
    for turn in 0..tier::pick(240, 2_400) {
        for (index, client) in star.clients.iter().copied().enumerate() {
            let next = star.clients[(index + 1) % star.clients.len()];
            star.world.relay(client, next, ChannelId::DEFAULT, None, "relayed");
            star.world.send(client, 0, ChannelId::DEFAULT, None, "up");
            star.world.send(0, client, ChannelId::DEFAULT, None, "down");
            sent += 3;
        }
        star.world.broadcast(star.clients[turn % star.clients.len()], "to all");
        star.world.run_for(tier::pick(SECOND, SECOND / 10));
    }
    star.world.run_for(10 * SECOND);

    assert_ne!(star.client_counts(), before);
    let delivered: usize = star.world.live().map(|node| star.world.deliveries(node).len()).sum();
    assert_eq!(delivered, sent);
    assert_eq!(broadcast::problem(&star.world, &star.ledger), None);
    assert_eq!(star.world.violations(), []);
}

/// After a rebalancing, the client's application could no longer reach its former server.
#[test]
fn a_client_without_sessions_on_demand_is_not_rebalanced() {
    let mut star = Star::new(1, 6, OnDemandConfig::default());
    let before = star.client_counts();

    (0..3).for_each(|_| star.add_server());
    star.world.run_for(5 * MINUTE);

    assert_eq!(star.client_counts(), [&before[..], &[0, 0, 0]].concat());
}

#[test]
fn a_client_keeps_as_many_servers_as_its_application_joins() {
    let mut star = Star::new(1, 4, OnDemandConfig::enabled());
    // Each client joins all three servers, one more than it keeps by default.
    for client in &star.clients {
        star.servers.iter().for_each(|server| _ = star.world.join(*client, *server));
    }

    (0..2).for_each(|_| star.add_server());
    star.world.run_for(5 * MINUTE);

    star.clients.iter().for_each(|client| assert_eq!(star.servers_of(*client).len(), 3));
}

#[test]
fn rebalancing_keeps_a_session_open_while_monitors_use_it() {
    let mut star = Star::new(1, 8, OnDemandConfig::enabled());
    // All eight clients monitor a process on the first server.
    let (watched, _) = Probe::spawn(&mut star.world, 0, |_| {});
    let watch =
        |client: &usize| Probe::spawn(&mut star.world, *client, move |cx| _ = cx.monitor(watched));
    let logs: Vec<_> = star.clients.iter().map(watch).collect();

    (0..3).for_each(|_| star.add_server());
    star.world.run_for(5 * MINUTE);
    assert_eq!(star.client_counts()[0], 8);
    assert!(logs.iter().all(|(_, log)| log.lock().unwrap().is_empty()));

    // The exit ends the monitors, so clients may leave the first server.
    Probe::spawn(&mut star.world, 0, move |cx| cx.exit(watched, ExitReason::Kill));
    star.world.run_for(MINUTE);
    assert!(star.client_counts()[0] < 8);
    star.clients.iter().for_each(|client| assert_eq!(star.servers_of(*client).len(), 2));
    assert_eq!(star.world.violations(), []);
}
