//! The service under test: nodes that call keys, publish, subscribe and announce their presence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Keyed, KeyedOptions, Node, NodeId, ProcessId, Settings};
use tokio::join;
use tokio::time::{Instant, timeout};

use super::history::History;
use super::plan::{Plan, VOTERS};
use crate::ledger::Ledger;
use crate::support::{Constant, MINUTE, Outcome, contact, name, pass};

/// The topic to which all nodes subscribe.
pub(super) const NEWS: &str = "news";
/// Each node also subscribes to one of these topics.
pub(super) const TEAMS: [&str; 5] = ["red", "green", "blue", "black", "white"];
const PRESENCE: &str = "online";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The machines and their history. Clones share them.
#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) ledger: Ledger,
    history: Arc<Mutex<History>>,
    members: Arc<Mutex<BTreeMap<usize, Arc<Member>>>>,
}

/// A node that is in service. It does not depart while an operation holds a reference to it.
pub(super) struct Member {
    pub(super) number: usize,
    pub(super) node: Node,
    pub(super) publishing: tokio::sync::Mutex<()>,
    /// Each room replies with the number of its host.
    rooms: Keyed<Constant<usize>>,
    participant: ProcessId,
}

impl Cluster {
    pub(super) fn new(simulation: &Simulation, ledger: Ledger, plan: Plan) -> Self {
        _ = simulation.network().clone().latency(plan.latency * 9 / 10, plan.latency);
        let history = Arc::new(Mutex::new(History::new(ledger.clone(), &plan)));
        Self { plan, ledger, history, members: Arc::default() }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub(super) fn members(&self) -> MutexGuard<'_, BTreeMap<usize, Arc<Member>>> {
        self.members.lock().unwrap()
    }

    /// Starts a new machine, and waits until it is in service.
    pub(super) async fn add(&self, simulation: &Simulation, number: usize) {
        self.start(simulation, number, Self::serve);
        self.await_service(number).await;
    }

    /// Starts a short-lived node that reads the presence, publishes once and retires.
    pub(super) fn add_job(&self, simulation: &Simulation, number: usize) {
        self.start(simulation, number, |cluster, number, node| async move {
            cluster.greet(number, &node).await?;
            Ok(node.retire().await?)
        });
    }

    pub(super) async fn await_service(&self, number: usize) {
        let deadline = Instant::now() + MINUTE;
        let is_serving = || self.members().contains_key(&number);
        while !is_serving() && Instant::now() <= deadline {
            pass(POLL_INTERVAL).await;
        }
        self.ledger.check("nodes: come into service", is_serving(), || format!("n{number}"));
    }

    /// Gives a node no more work and lets it finish the rest, as a load balancer does.
    pub(super) async fn withdraw(&self, number: usize) -> Option<Node> {
        let member = self.members().remove(&number)?;
        while Arc::strong_count(&member) > 1 {
            pass(POLL_INTERVAL).await;
        }
        Some(member.node.clone())
    }

    /// Returns the host that has answered.
    pub(super) async fn call(&self, caller: &Member, key: usize) -> Option<usize> {
        let began = self.ledger.now();
        let reply = caller.rooms.call(&key.to_string(), &()).await;
        self.history().on_reply(caller.number, key, began, &reply);
        reply.ok()
    }

    pub(super) async fn publish(&self, number: usize, node: &Node, topic: &str) {
        let publish = async {
            let handle = node.topic::<usize>(topic).await?;
            let message = self.history().on_publish(number, topic);
            Ok(handle.publish(&message).await?)
        };
        self.check_succeeds("topics: `publish` succeeds", number, publish).await;
    }

    /// The subscription lasts as long as the node.
    pub(super) async fn subscribe(&self, number: usize, node: &Node, topic: &str) {
        let subscribe = async {
            let mut subscriber = node.topic::<usize>(topic).await?.subscribe().await?;
            let index = self.history().on_subscribed(number, topic);
            let cluster = self.clone();
            tokio::spawn(async move {
                while let Some(event) = subscriber.recv().await {
                    cluster.history().on_topic_event(index, &event);
                }
            });
            Ok(())
        };
        self.check_succeeds("topics: `subscribe` succeeds", number, subscribe).await;
    }

    /// Checks the presence and the sessions of every node in service.
    pub(super) async fn inspect(&self) {
        let members: Vec<_> = self.members().values().cloned().collect();
        let voters: Vec<_> = (0..VOTERS).map(|number| name(number).id()).collect();
        let clients = members.iter().filter(|it| !self.plan.is_host(it.number));
        let clients: Vec<_> = clients.map(|it| it.node.id()).collect();

        for member in members {
            let Member { number, ref node, participant, .. } = *member;
            // Sessions between a voter and a host are exempt, because they carry the leases.
            let is_bounded = |peer: &NodeId| match number {
                ..VOTERS => clients.contains(peer),
                _ => !(self.plan.is_host(number) && voters.contains(peer)),
            };
            let mut peers: BTreeSet<_> = node.connections().iter().map(|it| it.peer).collect();
            peers.retain(|peer| is_bounded(peer) && !node.is_connected(*peer));
            self.history().check_sessions(number, peers.len(), self.plan.max_sessions);

            let read = async {
                let listed = node.group(PRESENCE).await?.processes().await?;
                self.history().check_presence(participant, &listed.into_iter().collect());
                Ok(())
            };
            self.check_succeeds("presence: a read succeeds", number, read).await;
        }
    }

    /// Checks the guarantee that an operation neither fails nor hangs.
    pub(super) async fn check_succeeds(
        &self,
        guarantee: &'static str,
        number: usize,
        operation: impl Future<Output = Outcome>,
    ) {
        let outcome = timeout(MINUTE, operation).await.unwrap_or_else(|it| Err(it.into()));
        self.ledger.check_ok(guarantee, outcome.map_err(|error| format!("n{number}: {error}")));
    }

    /// Starts a machine whose node discovers the voters and runs `program`.
    fn start<T>(&self, simulation: &Simulation, number: usize, program: fn(Self, usize, Node) -> T)
    where
        T: Future<Output = Outcome> + Send + 'static,
    {
        let cluster = self.clone();
        simulation.start(name(number).as_str(), move |settings: Settings| {
            let cluster = cluster.clone();
            async move {
                let node = Node::start(cluster.plan.apply(number, settings)).await?;
                node.discover((0..VOTERS).map(contact).collect::<Vec<_>>()).detach();
                let outcome = program(cluster.clone(), number, node).await;
                let outcome = outcome.map_err(|error| format!("n{number}: {error}"));
                cluster.ledger.check_ok("nodes: no program fails", outcome);
                Outcome::Ok(())
            }
        });
    }

    async fn serve(self, number: usize, node: Node) -> Outcome {
        let options = KeyedOptions::new("rooms")?.idle(60 * MINUTE);
        let rooms = if self.plan.is_host(number) {
            let voters: Vec<_> = (0..VOTERS).map(name).collect();
            let leases = node.leases(LeaseOptions::new(&voters)).await?;
            Keyed::start(&leases, options, move |_| Constant(number)).await?
        } else {
            Keyed::client(&node, options).await?
        };
        self.greet(number, &node).await?;

        let process = node.attach(SpawnOptions::default()).await?;
        let participant = process.id();
        node.group(PRESENCE).await?.join_with(participant, &number).await?;
        self.history().on_present(number, participant);
        self.subscribe(number, &node, NEWS).await;
        self.subscribe(number, &node, TEAMS[number % TEAMS.len()]).await;

        let publishing = tokio::sync::Mutex::new(());
        let member = Member { number, node: node.clone(), publishing, rooms, participant };
        self.members().insert(number, Arc::new(member));
        node.stopped().await;
        Ok(())
    }

    /// Reads the presence and publishes as soon as the node is ready.
    async fn greet(&self, number: usize, node: &Node) -> Outcome {
        while node.ready().await.is_err() {
            pass(POLL_INTERVAL).await;
        }
        let read = async { node.group(PRESENCE).await?.count().await };
        let (count, ()) = join!(read, self.publish(number, node, TEAMS[number % TEAMS.len()]));
        self.history().check_first_read(number, count?);
        Ok(())
    }
}
