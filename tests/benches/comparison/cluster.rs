//! Plays a scene: starts its machines, injects its faults, and shuts it down.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use partisan_sim::services::Simulation;
use partisan_tokio::{Node, NodeId, Service, ServiceOptions, Settings};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::common::{self, Outcome, Overlay, SECOND, address, id, name, pass};
use crate::figures::{Figures, LoadFigures};
use crate::scene::{Fault, FaultKind, Limit, Scene, Sites, Traffic};
use crate::tally::{Tally, Ticket};
use crate::user::User;

/// How long every run goes on after the scene's end.
const AFTERMATH: Duration = Duration::from_secs(5);
/// What takes this many seconds more counts as lost.
const MAX_OVERTIME_SECONDS: u32 = 30;
/// The first machines vote for leases, and host the keyed servers.
pub(crate) const HOSTS: usize = 3;

/// The machines of a run, and what their users have seen.
pub(crate) struct Cluster {
    pub(crate) scene: Scene,
    pub(crate) began: Instant,
    /// Tells a machine to drop its receivers.
    pub(crate) unsubscribes: Vec<Notify>,
    simulation: Simulation,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) nodes: BTreeMap<usize, Node>,
    /// One for each load.
    pub(crate) tallies: Vec<Tally>,
    /// The items that carry no ticket, by their load and a description.
    pub(crate) tickets: BTreeMap<(usize, String), Ticket>,
    figures: Figures,
}

/// A part of a machine's start. Dropping it records its time, so a part that hangs counts too.
pub(crate) struct Starting<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) since: Instant,
}

pub(crate) async fn play(scene: Scene, simulation: Simulation) -> Outcome<Figures> {
    let tallies = scene.loads.iter().map(|_| Tally::default()).collect();
    let cluster = Arc::new(Cluster {
        began: Instant::now(),
        unsubscribes: scene.starts.iter().map(|_| Notify::new()).collect(),
        state: Mutex::new(State { tallies, ..State::default() }),
        scene,
        simulation,
    });
    cluster.build_network();

    let machines = 0..cluster.scene.nodes();
    let starts = join_all(machines.clone().map(|machine| cluster.start(machine)));
    let faults = join_all(cluster.scene.faults.iter().map(|fault| cluster.inject(*fault)));
    tokio::join!(biased; starts, faults);
    sleep_until(cluster.began + cluster.scene.end() + AFTERMATH).await;
    let loads = cluster.settle().await;

    // The last machine leaves a running cluster, and the others then stop together.
    cluster.stop(machines.end - 1).await;
    join_all(machines.map(|machine| cluster.stop(machine))).await;
    Ok(Figures { loads, ..cluster.state().figures.clone() })
}

impl Cluster {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn build_network(self: &Arc<Self>) {
        let network = self.simulation.network();
        // This gives each machine its address, whenever it starts.
        (0..self.scene.nodes()).for_each(|machine| _ = network.disk(id(machine)));
        common::set_latency(&self.simulation, self.scene.latency);
        let cluster = self.clone();
        common::count_bytes(&self.simulation, move |bytes| cluster.state().figures.bytes += bytes);

        if let Some(Limit { machine, bytes_per_second }) = self.scene.limit {
            for (from, to) in self.links(machine, None) {
                network.slow(id(from), id(to), Some(bytes_per_second));
            }
        }
        if let Some(Sites { first_far, bytes_per_second }) = self.scene.sites {
            let [near, far] = self.sides(first_far);
            network.limit_region_bandwidth(&near, &far, Some(bytes_per_second));
        }
        if self.scene.uplink.is_some() {
            (0..self.scene.nodes()).for_each(|it| network.limit_uplink(id(it), self.scene.uplink));
        }
    }

    async fn start(self: &Arc<Self>, machine: usize) {
        sleep_until(self.began + self.scene.starts[machine]).await;
        let cluster = self.clone();
        self.simulation.start(&name(machine), move |it| cluster.clone().run(machine, it));
    }

    async fn inject(&self, Fault { at, machine, kind, span }: Fault) {
        sleep_until(self.began + at).await;
        let network = self.simulation.network();
        match kind {
            FaultKind::Pause => {
                network.pause(id(machine));
                pass(span).await;
                network.resume(id(machine));
            }
            FaultKind::Reset(other) => {
                self.links(machine, other).for_each(|(from, to)| network.reset(id(from), id(to)));
            }
            FaultKind::Cut(other) => {
                let links = || self.links(machine, other).map(|(from, to)| (id(from), id(to)));
                links().for_each(|(from, to)| network.cut_one_way(from, to));
                pass(span).await;
                links().for_each(|(from, to)| network.heal_one_way(from, to));
            }
            FaultKind::Split => {
                let [near, far] = self.sides(machine);
                near.iter().for_each(|one| far.iter().for_each(|other| network.cut(*one, *other)));
                pass(span).await;
                network.heal();
            }
            FaultKind::PowerLoss | FaultKind::Kill | FaultKind::Restart => {
                self.on_down(machine);
                match kind {
                    FaultKind::PowerLoss => self.simulation.crash(id(machine)),
                    FaultKind::Kill => self.simulation.kill(id(machine)),
                    _ => self.stop(machine).await,
                }
                pass(span).await;
                self.simulation.restart(id(machine));
            }
            FaultKind::Unsubscribe => self.unsubscribes[machine].notify_waiters(),
        }
    }

    /// Waits for the items that are still on their way. The bytes of that time do not count, so
    /// that both sides count the same span.
    async fn settle(&self) -> Vec<LoadFigures> {
        let bytes = self.state().figures.bytes;
        for _ in 0..MAX_OVERTIME_SECONDS {
            if self.state().tallies.iter().any(|tally| tally.missing() > 0) {
                pass(SECOND).await;
            }
        }
        let mut state = self.state();
        state.figures.bytes = bytes;
        state.tallies.iter().map(Tally::figures).collect()
    }

    async fn stop(&self, machine: usize) {
        let began = Instant::now();
        self.simulation.stop(id(machine)).await;
        let figures = &mut self.state().figures;
        figures.stop = figures.stop.max(began.elapsed());
    }

    fn on_down(&self, machine: usize) {
        let mut state = self.state();
        let node = state.nodes.remove(&machine);
        for tally in &mut state.tallies {
            tally.on_receiver_down(machine);
            tally.on_sender_down(machine);
        }
        // Dropping a handle can write to the network, whose observer takes the lock.
        drop(state);
        drop(node);
    }

    /// The machines before this one, and the others.
    fn sides(&self, machine: usize) -> [Vec<NodeId>; 2] {
        [0..machine, machine..self.scene.nodes()].map(|side| side.map(id).collect())
    }

    /// Both directions of the links from a machine to one other, or to all.
    fn links(&self, machine: usize, only: Option<usize>) -> impl Iterator<Item = (usize, usize)> {
        let is_wanted = move |other: &usize| only.map_or(*other != machine, |only| only == *other);
        let others = (0..self.scene.nodes()).filter(is_wanted);
        others.flat_map(move |other| [(machine, other), (other, machine)])
    }

    /// The program of each machine.
    async fn run(self: Arc<Self>, machine: usize, settings: Settings) -> Outcome {
        let started = Instant::now();
        let options = ServiceOptions::from(settings).toml(self.settings(machine));
        let service = Service::start(options).await?;
        let node = service.node().clone();
        self.state().nodes.insert(machine, node.clone());
        let leases = service.leases().ok().cloned();

        let users = (0..self.scene.loads.len()).map(|number| {
            let cluster = self.clone();
            User { cluster, machine, number, started, node: node.clone(), leases: leases.clone() }
                .run()
        });
        let readiness = async {
            let _starting = Starting { cluster: &self, since: started };
            await_ready(&node).await;
            Ok(())
        };
        let stopping = service.stopping();
        let work = async {
            tokio::select! {
                biased;
                () = stopping => Ok(()),
                ended = async { tokio::try_join!(biased; try_join_all(users), readiness) } => {
                    ended.map(drop)
                }
            }
        };
        let outcome = service.run_with(work).await;
        self.on_down(machine);
        outcome
    }

    fn settings(&self, machine: usize) -> String {
        let scene = &self.scene;
        let role = if machine < scene.contacts { "server" } else { "client" };
        let mut lines = vec![
            format!("advertise = ['{}']", address(machine)),
            format!("tags = ['{role}']"),
            format!("config.roster = {}", scene.has(Traffic::Roster)),
            format!("config.on_demand.enabled = {}", scene.has_sessions_on_demand),
            "config.delivery.labels = ['causal']".into(),
            "config.broadcast.handlers = { load-0 = {}, load-1 = {} }".into(),
        ];
        if let Some(age) = scene.cache_age {
            lines.push(format!("config.broadcast.cache.age = '{}s'", age.as_secs()));
        }
        if scene.has(Traffic::LatestValues) {
            lines.push("config.channels.latest.monotonic = true".into());
        }
        if scene.has(Traffic::Leases) || scene.has(Traffic::KeyedCalls) {
            lines.push(format!("leases.voters = {:?}", Vec::from_iter((0..HOSTS).map(name))));
        }

        let table = scene.overlay.table();
        if scene.overlay == Overlay::Static {
            let is_neighbor = |other: &usize| {
                let distance = other.abs_diff(machine);
                distance == 1 || scene.is_ring && distance == scene.nodes() - 1
            };
            let peer = |it| format!("{{ name = '{}', addresses = ['{}'] }}", name(it), address(it));
            let peers = Vec::from_iter((0..scene.nodes()).filter(is_neighbor).map(peer));
            lines.push(format!("config.manager.{table}.peers = [{}]", peers.join(", ")));
        } else {
            lines.push(format!("join = {:?}", Vec::from_iter((0..scene.contacts).map(address))));
            lines.push(format!("config.manager.{table} = {{}}"));
        }
        lines.join("\n")
    }
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        let figures = &mut self.cluster.state().figures;
        figures.ready = figures.ready.max(self.since.elapsed());
    }
}

pub(crate) async fn await_ready(node: &Node) {
    while node.ready().await.is_err() {
        pass(SECOND / 40).await;
    }
}
