//! Machines that fill the directory at each start, and follow its largest group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::processes::groups::MemberChange;
use partisan_sim::draw::Stream;
use partisan_sim::services::Simulation;
use partisan_tokio::{Node, ProcessId, Service, ServiceOptions, Settings};
use tokio::time::Instant;

use super::population::{GROUP, Population};
use crate::support::managers::Manager;
use crate::support::{Outcome, SECOND, id, ms, name, pass};

/// The users of a large machine. They fill more than two pages of a record.
const MANY_USERS: usize = 2_200;
const FEW_USERS: usize = 8;

pub(super) struct Cluster {
    pub(super) simulation: Simulation,
    machines: Vec<Arc<Mutex<Machine>>>,
}

/// The current run of a machine.
#[derive(Default)]
pub(super) struct Machine {
    runs: usize,
    /// `None` while the run starts, or while the test is using it.
    population: Option<Population>,
    /// The members and values to which the changes of the group have led.
    pub(super) followed: BTreeMap<ProcessId, Option<usize>>,
}

impl Cluster {
    /// If `is_large`, the second and the last machine have many users. In a star, they are a server and a client.
    pub(super) async fn start(
        simulation: &Simulation,
        manager: Manager,
        size: usize,
        is_large: bool,
    ) -> Self {
        let machines = Vec::from_iter((0..size).map(|_| Arc::<Mutex<Machine>>::default()));
        for (number, machine) in machines.iter().cloned().enumerate() {
            let has_many = is_large && [1, size - 1].contains(&number);
            let users = if has_many { MANY_USERS } else { FEW_USERS };
            let roster = true;
            let text = manager.settings(number, roster);
            let program = move |settings| serve(settings, text.clone(), users, machine.clone());
            simulation.start(name(number).as_str(), program);
            pass(ms(2)).await;
        }
        Self { simulation: simulation.clone(), machines }
    }

    pub(super) const fn len(&self) -> usize {
        self.machines.len()
    }

    pub(super) fn node(&self, number: usize) -> Node {
        self.simulation.network().node(id(number)).expect("the node runs")
    }

    pub(super) fn machine(&self, number: usize) -> MutexGuard<'_, Machine> {
        self.machines[number].lock().unwrap()
    }

    /// Lends the users of a machine, as soon as it has created them.
    pub(super) async fn with_population<T>(
        &self,
        number: usize,
        act: impl AsyncFnOnce(&mut Population) -> T,
    ) -> T {
        let mut population = loop {
            if let Some(population) = self.machine(number).population.take() {
                break population;
            }
            pass(SECOND).await;
        };
        let result = act(&mut population).await;
        self.machine(number).population = Some(population);
        result
    }

    /// Replaces some users on each of these machines.
    pub(super) async fn replace_users(&self, machines: &[usize], random: &mut Stream) -> Outcome {
        for &number in machines {
            self.with_population(number, async |it| it.replace_users(random).await).await?;
        }
        Ok(())
    }

    /// Waits until the sessions have connected all nodes for half a minute, so that none is left from before a
    /// fault. Returns `false` at the timeout.
    pub(super) async fn await_overlay(&self, timeout: Duration) -> bool {
        let began = Instant::now();
        let mut split_at = began;
        while split_at.elapsed() < 30 * SECOND && began.elapsed() < timeout {
            pass(SECOND).await;
            if !self.is_connected() {
                split_at = Instant::now();
            }
        }
        split_at.elapsed() >= 30 * SECOND
    }

    fn is_connected(&self) -> bool {
        let mut reached = BTreeSet::new();
        let mut open = vec![id(0)];
        while let Some(next) = open.pop() {
            if reached.insert(next) {
                open.extend(self.simulation.network().node(next).iter().flat_map(Node::peers));
            }
        }
        reached.len() == self.len()
    }
}

async fn serve(
    settings: Settings,
    text: String,
    users: usize,
    machine: Arc<Mutex<Machine>>,
) -> Outcome {
    let runs = machine.lock().unwrap().runs + 1;
    *machine.lock().unwrap() = Machine { runs, ..Machine::default() };
    let prefix = format!("{}-{runs}", settings.name);
    let service = Service::start(ServiceOptions::from(settings).toml(text)).await?;
    let node = service.node().clone();

    // A pause can make a request time out.
    let populate = async {
        let mut population = Population::new(node.clone(), prefix);
        while population.add_users(users - population.users.len()).await.is_err() {
            pass(SECOND).await;
        }
        machine.lock().unwrap().population = Some(population);
    };
    _ = tokio::join!(service.run(), follow(&node, &machine), populate);
    Ok(())
}

async fn follow(node: &Node, machine: &Mutex<Machine>) -> Outcome {
    let mut changes = node.group(GROUP).await?.changes().await?;
    while let Some(change) = changes.recv().await {
        let followed = &mut machine.lock().unwrap().followed;
        match change {
            MemberChange::Joined(member, value) => {
                followed.insert(member, value.map(|it| it.decode()).transpose()?)
            }
            MemberChange::Changed(member, value) => followed.insert(member, Some(value.decode()?)),
            MemberChange::Left(member) => followed.remove(&member),
        };
    }
    Ok(())
}
