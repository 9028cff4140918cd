//! Nodes that can meet form one cluster, however they are deployed.
//!
//! The seed draws the manager, 2 to 30 nodes, their start times, `join` or discovery, the order of
//! DNS answers, the addresses and one incident: see [`Plan`]. It draws only combinations for which
//! the manual promises one cluster.
//!
//! ```sh
//! PARTISAN_TESTS=long PARTISAN_SIM_SEEDS=0..5000 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture formation
//! ```

mod deployment;
mod foreign_contacts;
mod partial_views;
mod plan;
mod without_discovery;

use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{CallOptions, Node, NodeId};

use self::deployment::{Deployment, address, id};
use self::plan::{Addressing, Incident, Manager, Plan, Source};
use crate::ledger::{self, Ledger};
use crate::support::{MINUTE, Outcome, SECOND, pass, range};

/// How long nodes may take to become one cluster, once they can meet.
const MERGE_TIMEOUT: Duration = MINUTE.saturating_mul(2);
/// The default of `manager.client-server.servers`.
const SERVERS_PER_CLIENT: usize = 2;

struct Run {
    deployment: Deployment,
    plan: Plan,
    ledger: Ledger,
}

#[test]
fn nodes_that_can_meet_form_one_cluster() {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(2, 20, 300));
    ledger::sweep(
        Sweep::new(seeds).deadline(60 * MINUTE),
        async |simulation: Simulation, ledger| {
            let plan = Plan::draw(simulation.seed());
            ledger.note(format!("{plan:?}"));
            let deployment = Deployment::new(&simulation, &plan);
            Run { deployment, plan, ledger }.run().await
        },
    );
}

impl Run {
    async fn run(&self) -> Outcome {
        self.start().await;
        if self.plan.incident == Incident::Takeover {
            self.take_over_addresses().await;
            return Ok(());
        }

        let all: Vec<usize> = (0..self.plan.nodes).collect();
        let guarantee = match (self.plan.source, self.plan.addressing) {
            (_, Addressing::Balancer { .. }) => "nodes behind a balancer form one cluster",
            (Source::JoinName, _) => "nodes that join one name form one cluster",
            (Source::JoinList, _) => "nodes that join one list form one cluster",
            (Source::Discovery, _) => "nodes with discovery form one cluster",
        };
        if !self.check_cluster(guarantee, &all).await {
            return Ok(());
        }

        // A removal may also come while some nodes are still working through their contacts.
        let is_early = self.deployment.simulation.seed().is_multiple_of(2);
        if !(is_early && self.plan.incident == Incident::RemovalWhileRunning) {
            self.check_rest().await?;
        }

        match self.plan.incident {
            Incident::None | Incident::Takeover | Incident::StartApart => {}
            Incident::ScaleIn => self.scale_in().await,
            Incident::Reset => {
                self.reset_connections();
                self.check_cluster("a cluster reconnects after a reset", &all).await;
            }
            Incident::Renumbering => {
                self.deployment.network().addresses = all.iter().map(|n| address(2, *n)).collect();
                self.reset_connections();
                self.check_cluster("renumbered nodes meet again", &all).await;
            }
            Incident::RemovalWhileDown => self.remove_while_down(&all).await?,
            Incident::RemovalWhileRunning | Incident::RemovalWhileCutOff => {
                self.remove_while_running(&all).await?;
            }
        }
        Ok(())
    }

    /// Starts all nodes, and returns when they can all meet.
    async fn start(&self) {
        let Plan { nodes, spread, addressing, incident, .. } = self.plan;
        self.deployment.network().group = match (addressing, incident) {
            (Addressing::Balancer { group, .. }, _) => Some(group),
            (_, Incident::Takeover) => Some(2),
            _ => None,
        };
        let mut random = Stream::new(self.deployment.simulation.seed(), Label::Story, 0);
        let network = self.deployment.simulation.network();
        if incident == Incident::StartApart {
            let (one_side, other_side): (Vec<_>, Vec<_>) =
                (0..nodes).partition(|_| random.one_in(2));
            for one in one_side {
                other_side.iter().for_each(|other| network.cut(id(one), id(*other)));
            }
        }

        let starts = (0..nodes).map(|number| (number, random.span(Duration::ZERO, spread)));
        join_all(starts.map(async |(number, delay)| {
            pass(delay).await;
            self.deployment.start(number);
        }))
        .await;

        if incident == Incident::StartApart {
            pass(2 * MINUTE).await;
            network.heal();
            // Discovery has backed off for about as long as the partition has lasted.
            pass(MINUTE).await;
        }
        if let Addressing::Balancer { apart_for, .. } = addressing {
            pass(apart_for).await;
            self.deployment.network().group = None;
        }
    }

    /// Stops four of five nodes, but leaves at least two, which must remain one cluster.
    async fn scale_in(&self) {
        let mut random = Stream::new(self.deployment.simulation.seed(), Label::Story, 1);
        let mut all: Vec<usize> = (0..self.plan.nodes).collect();
        all.sort_by_cached_key(|_| random.next_u64());
        let (staying, going) = all.split_at((all.len() / 5).max(2));
        join_all(going.iter().map(|number| self.deployment.stop(*number))).await;
        self.check_cluster("the rest is one cluster after a scale-in", staying).await;
    }

    /// Kills all nodes. Nodes 0 and 2, of separate clusters, each return at the address of the
    /// other's former peer.
    async fn take_over_addresses(&self) {
        let simulation = &self.deployment.simulation;
        pass(MINUTE).await;

        (0..self.plan.nodes).for_each(|number| simulation.kill(id(number)));
        {
            let mut network = self.deployment.network();
            network.addresses.swap(0, 3);
            network.addresses.swap(2, 1);
            network.listed = vec![0, 2];
            network.group = None;
        }

        simulation.restart(id(0));
        simulation.restart(id(2));
        self.check_cluster("nodes meet at the addresses of absent members", &[0, 2]).await;
    }

    async fn remove_while_down(&self, all: &[usize]) -> Outcome {
        let simulation = &self.deployment.simulation;
        let last = id(self.plan.nodes - 1);

        simulation.stop(last).await;
        pass(SECOND).await;
        self.deployment.node(0).remove(last).await?;
        pass(5 * SECOND).await;

        simulation.restart(last);
        // Its first sessions still belong to the membership that was removed.
        pass(5 * SECOND).await;
        self.check_cluster("a node that was removed while it was down joins again", all).await;
        Ok(())
    }

    async fn remove_while_running(&self, all: &[usize]) -> Outcome {
        let network = self.deployment.simulation.network();
        let (last, others) = all.split_last().expect("two nodes");
        let removed = self.deployment.node(*last);
        if self.plan.incident == Incident::RemovalWhileCutOff {
            others.iter().for_each(|other| network.cut(id(*other), removed.id()));
            pass(MINUTE).await;
        }

        // Under SCAMP, only a node that has another one in its view can remove it.
        let mut nodes = others.iter().map(|number| self.deployment.node(*number));
        let knows = |node: &Node| node.members().iter().any(|it| it.spec.id() == removed.id());
        let Some(remover) = nodes.find(knows) else { return Ok(()) };
        remover.remove(removed.id()).await?;
        pass(SECOND).await;
        network.heal();

        // The discovery of a member that starts later has not seen the removal.
        let is_discovered_mesh =
            self.plan.manager == Manager::Mesh && self.plan.source == Source::Discovery;
        if is_discovered_mesh
            && self.plan.incident == Incident::RemovalWhileRunning
            && others.len() > 1
        {
            self.deployment.simulation.stop(id(1)).await;
            self.deployment.simulation.restart(id(1));
        }
        pass(3 * MINUTE).await;

        let peers = removed.neighbors().len();
        self.ledger.check("a node that is removed while it runs stays out", peers == 0, || {
            format!("it has {peers} neighbors")
        });
        self.check_cluster("the others remain one cluster after a removal", others).await;
        Ok(())
    }

    fn reset_connections(&self) {
        let network = self.deployment.simulation.network();
        for one in 0..self.plan.nodes {
            (0..one).for_each(|other| network.reset(id(one), id(other)));
        }
    }

    /// Waits until these nodes are one cluster, and then checks its links. Returns whether it is.
    async fn check_cluster(&self, guarantee: &'static str, numbers: &[usize]) -> bool {
        let deadline = self.ledger.now() + MERGE_TIMEOUT;
        pass(SECOND).await;
        let nodes: Vec<Node> = numbers.iter().map(|n| self.deployment.node(*n)).collect();
        while !self.is_one_cluster(&nodes) && self.ledger.now() < deadline {
            pass(SECOND).await;
        }

        let is_one = self.is_one_cluster(&nodes);
        self.ledger.check(guarantee, is_one, || {
            let counts: Vec<_> = nodes.iter().map(|node| node.neighbors().len()).collect();
            format!("the nodes have {counts:?} neighbors")
        });

        pass(5 * SECOND).await;
        let pairs = nodes.iter().flat_map(|node| neighbors(node).map(move |peer| (node, peer)));
        join_all(pairs.map(|(node, peer)| self.check_link(node, peer))).await;
        is_one
    }

    fn is_one_cluster(&self, nodes: &[Node]) -> bool {
        if self.plan.manager == Manager::Mesh {
            return nodes.iter().all(|node| node.neighbors().len() == nodes.len() - 1);
        }

        let mut reached = vec![nodes[0].id()];
        let mut next = 0;
        while let Some(current) = reached.get(next).copied() {
            let node = nodes.iter().find(|node| node.id() == current);
            let new = node.into_iter().flat_map(neighbors).filter(|it| !reached.contains(it));
            reached.extend(new.collect::<Vec<_>>());
            next += 1;
        }
        nodes.iter().all(|node| reached.contains(&node.id()))
    }

    async fn check_link(&self, node: &Node, peer: NodeId) {
        let epoch = || node.view().routes().peer(peer).map(|routes| routes.epoch);
        let before = epoch();
        let reply: Result<(), _> = node.rpc(peer, "ping", &(), CallOptions::default()).await;
        // A partial view may have replaced the neighbor during the call.
        let is_replaced = self.plan.manager != Manager::Mesh && epoch() != before;
        self.ledger.check("each connected pair can send", reply.is_ok() || is_replaced, || {
            format!("{} to {:?}: {reply:?}", node.name(), node.name_of(peer))
        });
    }

    /// Checks a cluster in which nothing changes.
    async fn check_rest(&self) -> Outcome {
        let Plan { nodes, listed, manager, addressing, source, .. } = self.plan;
        // Each node may have to dial each contact once, at ten dials a second in the whole cluster.
        pass(MINUTE + SECOND * (nodes * nodes) as u32 / 10).await;
        let nodes: Vec<Node> = (0..nodes).map(|number| self.deployment.node(number)).collect();
        let dials = || nodes.iter().map(|node| node.counters().protocol.dialled).sum::<u64>();
        let before = dials();
        pass(MINUTE).await;
        let has_own_addresses =
            !matches!(addressing, Addressing::Nat | Addressing::Balancer { .. });
        if manager == Manager::Mesh && has_own_addresses {
            let extra = dials() - before;
            self.ledger.check("a mesh at rest does not dial", extra == 0, || format!("{extra}"));
        }

        for node in &nodes {
            let joins = node.joins().await?;
            let has_ended = joins.is_empty() || source == Source::Discovery;
            self.ledger.check("all joins end", has_ended, || format!("{joins:?}"));
            let health = node.health().await;
            self.ledger.check_ok("all nodes are healthy", health.map_err(|it| it.to_string()));
            let mut concerns = node.overview().await.concerns();
            concerns.retain(|concern| !concern.contains("secret"));
            self.ledger.check("nothing needs attention", concerns.is_empty(), || concerns.concat());
        }

        for client in &nodes[listed..] {
            // During rebalancing, a client briefly has one more.
            let expected = listed.min(SERVERS_PER_CLIENT);
            if client.neighbors().len() != expected {
                pass(20 * SECOND).await;
            }
            let kept = client.neighbors().len();
            self.ledger.check("a client keeps two servers", kept == expected, || format!("{kept}"));
        }
        Ok(())
    }
}

fn neighbors(node: &Node) -> impl Iterator<Item = NodeId> + use<> {
    node.neighbors().to_vec().into_iter().map(|neighbor| neighbor.node)
}
