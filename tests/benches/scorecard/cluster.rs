//! The machines of a scene, with their settings and the name that lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use partisan_proto::Notification;
use partisan_sim::services::Simulation;
use partisan_tokio::discovery::{Discover, Discovering, Found};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Contact, Node, NodeEvent, NodeId, Service, ServiceOptions, Settings};
use tokio::time::{Instant, timeout};

use crate::common::{self, Overlay, address, id, name};
use crate::probe::{Direct, Probe};
use crate::scenes::{Scene, Source};
use crate::service::{Application, HOSTS, Traffic};
use crate::table::Figures;
use crate::tally::Tally;
use crate::{Outcome, SECOND, heap, pass};

/// The diameter of a split overlay.
const SPLIT: u64 = 99;
/// How many machines [`Source::Seeds`] lists.
const SEEDS: usize = 3;
/// A host that runs until the end of every scene.
const LAST_TO_STOP: usize = 3;

#[derive(Clone)]
pub(crate) struct Cluster {
    scene: Scene,
    simulation: Simulation,
    listed: Listed,
    applications: Arc<Mutex<BTreeMap<usize, Application>>>,
    tally: Arc<Mutex<Tally>>,
}

/// The running machines that serve as contacts.
#[derive(Clone, Default)]
struct Listed(Arc<Mutex<BTreeSet<usize>>>);

impl Cluster {
    pub(crate) fn new(scene: Scene, simulation: Simulation) -> Self {
        let tally = Arc::<Mutex<Tally>>::default();
        let observed = tally.clone();
        common::count_bytes(&simulation, move |it| observed.lock().unwrap().counts.bytes += it);
        if let Some(latency) = scene.latency {
            common::set_latency(&simulation, latency);
        }

        let listed = Listed::default();
        simulation.network().set_resolver({
            let listed = listed.clone();
            move |_, host| {
                (host == "all").then(|| listed.machines().into_iter().map(common::ip).collect())
            }
        });
        Self { scene, simulation, listed, applications: Arc::default(), tally }
    }

    pub(crate) fn network(&self) -> &SimulatedNetwork {
        self.simulation.network()
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap()
    }

    pub(crate) fn application(&self, machine: usize) -> Application {
        self.applications.lock().unwrap()[&machine].clone()
    }

    /// Sends one item in the background, unless the machine is not serving.
    pub(crate) fn send(&self, machine: usize, traffic: Traffic, turn: usize) {
        if self.tally().serving().contains(&machine) {
            tokio::spawn(self.application(machine).send(traffic, turn));
        }
    }

    /// As [`Cluster::send`], to the serving machine that `turn` selects.
    pub(crate) fn send_direct(&self, machine: usize, traffic: Direct, turn: usize) {
        if !self.tally().serving().contains(&machine) {
            return;
        }
        let Application { node, probe, .. } = self.application(machine);
        let others = probe.others();
        if let Some(&to) = others.get(turn % others.len().max(1)) {
            tokio::spawn(probe.send(node, traffic, to, self.application(to).node));
        }
    }

    /// Starts a plain node that talks to each peer as soon as that is up, and retires after 3 s.
    pub(crate) fn start_job(&self, machine: usize) {
        let cluster = self.clone();
        let program = move |settings| cluster.clone().run_job(machine, settings);
        self.simulation.start(&name(machine), program);
    }

    /// Starts a new machine. Machines get their addresses in the order of their first start.
    pub(crate) fn start(&self, machine: usize) {
        let cluster = self.clone();
        let program = move |settings| cluster.clone().run(machine, settings);
        self.simulation.start(&name(machine), program);
    }

    /// Restarts a machine gracefully, and waits until it is ready.
    pub(crate) async fn restart(&self, machine: usize) {
        self.on_down(machine);
        self.simulation.restart_in_order(id(machine)).await;
    }

    pub(crate) async fn stop(&self, machine: usize) {
        self.on_down(machine);
        self.simulation.stop(id(machine)).await;
    }

    pub(crate) fn crash(&self, machine: usize) {
        self.on_down(machine);
        self.simulation.crash(id(machine));
    }

    /// Ends the run, with the graceful shutdown of a host. The nodes' heap is what their end frees,
    /// which excludes the simulator's own.
    pub(crate) async fn finish(self) -> Figures {
        let lost = self.tally().lost();
        let counts = self.tally().counts;
        let applications = std::mem::take(&mut *self.applications.lock().unwrap());
        let links: usize = applications.values().map(|it| it.node.neighbors().len()).sum();
        let neighbors = links.div_ceil(applications.len());
        let hops = diameter(&applications.values().map(|it| (it.node.id(), &it.node)).collect());

        let with_nodes = heap::in_use();
        self.simulation.stop(id(LAST_TO_STOP)).await;
        applications.into_keys().for_each(|machine| self.simulation.kill(id(machine)));
        pass(SECOND).await;
        let heap = with_nodes.abs_diff(heap::in_use());
        let longest_stop = self.tally().counts.longest_stop;
        [
            lost,
            counts.failed,
            counts.longest_delay.as_millis() as u64,
            counts.longest_start.as_millis() as u64,
            longest_stop.as_millis() as u64,
            counts.node_downs,
            counts.dials,
            neighbors as u64,
            hops,
            counts.bytes / 1000,
            heap as u64 / 1000,
        ]
    }

    fn on_down(&self, machine: usize) {
        self.tally().on_down(machine);
        self.listed.0.lock().unwrap().remove(&machine);
        self.applications.lock().unwrap().remove(&machine);
    }

    async fn run(self, machine: usize, settings: Settings) -> Outcome {
        if self.is_contact(machine) {
            self.listed.0.lock().unwrap().insert(machine);
        }
        let options = ServiceOptions::from(settings).toml(self.settings(machine));
        let service = Service::start(options).await?;
        if self.has_discovery(machine) {
            service.node().discover(self.listed.clone()).detach();
        }

        let probe = Probe { machine, tally: self.tally.clone() };
        let application = Application::start(&service, probe.clone()).await?;
        self.applications.lock().unwrap().insert(machine, application.clone());
        let stopping = service.stopping();
        let run = async {
            let began = async {
                stopping.await;
                Instant::now()
            };
            let (began, ()) = tokio::join!(began, service.run());
            self.tally().on_stopped(began);
        };
        tokio::join!(application.serve(), probe.watch(&application.node), run).0
    }

    async fn run_job(self, machine: usize, mut settings: Settings) -> Outcome {
        let text = format!("name = '{}'\n{}", name(machine), self.node_settings(machine));
        let Settings { advertise, tags, config, .. } = Settings::from_toml(&text)?;
        settings.advertise = advertise;
        settings.tags = tags;
        settings.config = config;
        let (node, mut events) = Node::start_with_events(settings).await?;
        node.join(Contact::at(address(0).parse()?)).await?;

        let probe = Probe { machine, tally: self.tally.clone() };
        let work = async {
            while let Some(event) = events.next().await {
                if let NodeEvent::Notification(Notification::NodeUp { instance, .. }) = event
                    && let Some(to) = probe.others().into_iter().find(|it| id(*it) == instance.node)
                {
                    for traffic in Direct::ALL {
                        let peer = self.application(to).node;
                        tokio::spawn(probe.clone().send(node.clone(), traffic, to, peer));
                    }
                }
            }
        };
        _ = timeout(3 * SECOND, work).await;

        let began = Instant::now();
        node.retire().await?;
        self.tally().on_stopped(began);
        Ok(())
    }

    fn is_contact(&self, machine: usize) -> bool {
        match (self.scene.source, self.scene.overlay) {
            (Source::Seeds, _) => machine < SEEDS,
            (_, Overlay::Star) => machine < HOSTS,
            _ => true,
        }
    }

    const fn has_discovery(&self, machine: usize) -> bool {
        match self.scene.source {
            Source::Contact | Source::List | Source::Name => false,
            Source::Discovery => true,
            Source::Seeds => machine >= SEEDS,
            Source::Coordinator => machine == 0,
        }
    }

    fn settings(&self, machine: usize) -> String {
        let contacts = (0..self.scene.nodes).filter(|other| self.is_contact(*other));
        let join = match self.scene.source {
            Source::Contact => vec![address(0)],
            Source::List => contacts.map(address).collect(),
            Source::Name => vec!["all:9000".into()],
            Source::Discovery | Source::Seeds | Source::Coordinator => vec![],
        };
        let leases = match machine < HOSTS {
            true => format!("leases.voters = {:?}", [0, 1, 2].map(name)),
            false => String::new(),
        };
        format!("join = {join:?}\n{leases}\n{}", self.node_settings(machine))
    }

    /// The settings that a plain node has too.
    fn node_settings(&self, machine: usize) -> String {
        let role = if machine < HOSTS { "server" } else { "client" };
        let manager = self.scene.overlay.table();
        format!(
            "advertise = ['{}']\ntags = ['{role}']\n\
             [config.manager.{manager}]\n[config.broadcast.handlers.bulk]",
            address(machine)
        )
    }
}

impl Listed {
    fn machines(&self) -> BTreeSet<usize> {
        self.0.lock().unwrap().clone()
    }
}

impl Discover for Listed {
    fn discover(&mut self) -> Discovering<'_> {
        let contact = |machine| Contact::at(address(machine).parse().expect("an address"));
        let contacts = self.machines().into_iter().map(contact).collect();
        Box::pin(async { Ok(Found { contacts, again: 10 * SECOND }) })
    }
}

/// The longest of the shortest paths between two nodes, or [`SPLIT`].
fn diameter(nodes: &BTreeMap<NodeId, &Node>) -> u64 {
    let hops_from = |start: &NodeId| {
        let mut reached = BTreeSet::from([*start]);
        (1..SPLIT).find(|_| {
            let next: Vec<_> =
                reached.iter().flat_map(|id| nodes[id].neighbors().to_vec()).collect();
            reached.extend(next.iter().map(|it| it.node).filter(|id| nodes.contains_key(id)));
            reached.len() == nodes.len()
        })
    };
    nodes.keys().map(|start| hops_from(start).unwrap_or(SPLIT)).max().unwrap_or(0)
}
