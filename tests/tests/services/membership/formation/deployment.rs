//! The machines, name server and addresses of a [`Plan`].

use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};

use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::Simulation;
use partisan_tokio::{Node, NodeId, Service, ServiceOptions, Settings};

use super::plan::{Addressing, Order, Plan, Source};
use crate::support::{Outcome, name};

/// The host name that stands for all contacts.
const CLUSTER_NAME: &str = "store";
const BALANCER: [u8; 4] = [10, 96, 0, 10];
const NAT_ADAPTER: [u8; 4] = [192, 0, 2, 15];

#[derive(Clone)]
pub(super) struct Deployment {
    pub(super) simulation: Simulation,
    network: Arc<Mutex<Network>>,
}

/// What an incident can change.
pub(super) struct Network {
    /// The current address of each machine.
    pub(super) addresses: Vec<IpAddr>,
    /// The machines that DNS lists, or that the balancer picks from.
    pub(super) listed: Vec<usize>,
    /// If set, a node finds only the nodes of its own group of this size.
    pub(super) group: Option<usize>,
    running: Vec<usize>,
    plan: Plan,
    ids: Vec<NodeId>,
    random: Stream,
}

impl Deployment {
    pub(super) fn new(simulation: &Simulation, plan: &Plan) -> Self {
        let network = Arc::new(Mutex::new(Network {
            addresses: (0..plan.nodes).map(|number| address(1, number)).collect(),
            listed: (0..plan.listed).collect(),
            group: None,
            running: Vec::new(),
            plan: plan.clone(),
            ids: (0..plan.nodes).map(id).collect(),
            random: Stream::new(simulation.seed(), Label::Lookup, 0),
        }));
        let names = network.clone();
        let routes = network.clone();
        let simulated = simulation.network();
        simulated.set_resolver(move |asker, host| names.lock().unwrap().resolve(asker, host));
        simulated.set_router(move |dialer, ip| routes.lock().unwrap().route(dialer, ip));
        Self { simulation: simulation.clone(), network }
    }

    pub(super) fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }

    /// The node that runs on a machine now.
    pub(super) fn node(&self, number: usize) -> Node {
        self.simulation.network().node(id(number)).expect("the node runs")
    }

    pub(super) fn start(&self, number: usize) {
        self.network().running.push(number);
        let network = self.network.clone();
        self.simulation.start(name(number).as_str(), move |settings| {
            serve(settings, network.lock().unwrap().settings(number))
        });
    }

    /// Stops a machine for good.
    pub(super) async fn stop(&self, number: usize) {
        self.network().running.retain(|other| *other != number);
        self.simulation.stop(id(number)).await;
    }
}

impl Network {
    fn settings(&self, number: usize) -> String {
        let advertised = match self.plan.addressing {
            Addressing::HostNames => format!("h{number}"),
            Addressing::Nat => IpAddr::from(NAT_ADAPTER).to_string(),
            _ => self.addresses[number].to_string(),
        };
        let source = match self.plan.source {
            _ if !self.plan.has_source(number) => String::new(),
            Source::JoinName => format!("join = ['{CLUSTER_NAME}:9000']"),
            Source::JoinList => {
                let listed = self.listed.iter().map(|it| format!("{}:9000", self.addresses[*it]));
                format!("join = {:?}", listed.collect::<Vec<_>>())
            }
            Source::Discovery => format!("discovery.dns = '{CLUSTER_NAME}:9000'"),
        };
        let role = if number < self.plan.listed { "server" } else { "client" };
        let manager = self.plan.manager.table();
        format!("advertise = ['{advertised}:9000']\ntags = ['{role}']\n{source}\n{manager}")
    }

    /// The DNS answer for `host`, which is either a machine's name or the cluster's.
    fn resolve(&mut self, asker: NodeId, host: &str) -> Option<Vec<IpAddr>> {
        if host != CLUSTER_NAME {
            let number: usize = host.strip_prefix('h')?.parse().ok()?;
            return Some(vec![self.addresses[number]]);
        }
        if let Addressing::Balancer { .. } = self.plan.addressing {
            return Some(vec![BALANCER.into()]);
        }

        let asker = self.number(asker);
        let mut found = self.visible_to(asker);
        found.retain(|number| !self.plan.lists_running || self.running.contains(number));
        match self.plan.order {
            Order::Fixed => {}
            Order::Shuffled => found.sort_by_cached_key(|_| self.random.next_u64()),
            Order::Nearest => found.sort_by_key(|number| number ^ asker),
        }

        let mut records: Vec<IpAddr> = found.iter().map(|number| self.addresses[*number]).collect();
        if self.plan.addressing == Addressing::DualStack {
            let ipv6 = |number: &usize| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 1, *number as u16);
            records.extend(found.iter().map(ipv6).map(IpAddr::from));
        }
        Some(records)
    }

    /// The node that a dial to `ip` reaches.
    fn route(&mut self, dialer: NodeId, ip: IpAddr) -> Option<NodeId> {
        if ip == IpAddr::from(NAT_ADAPTER) {
            return Some(dialer);
        }
        if ip == IpAddr::from(BALANCER) {
            let backends = self.visible_to(self.number(dialer));
            return Some(self.ids[backends[self.random.below(backends.len())]]);
        }
        self.addresses.iter().position(|address| *address == ip).map(|number| self.ids[number])
    }

    fn visible_to(&self, asker: usize) -> Vec<usize> {
        let is_visible = |other: &usize| self.group.is_none_or(|size| other / size == asker / size);
        self.listed.iter().copied().filter(is_visible).collect()
    }

    fn number(&self, node: NodeId) -> usize {
        self.ids.iter().position(|id| *id == node).expect("a node of the plan")
    }
}

pub(super) fn id(number: usize) -> NodeId {
    name(number).id()
}

/// The address of a machine in one of several subnets.
pub(super) fn address(subnet: u8, number: usize) -> IpAddr {
    [10, subnet, 0, number as u8 + 2].into()
}

pub(super) async fn serve(settings: Settings, toml: String) -> Outcome {
    let service = Service::start(ServiceOptions::from(settings).toml(toml)).await?;
    service.node().register_function("ping", async |(): ()| Ok::<_, ()>(()))?;
    service.run().await;
    Ok(())
}
