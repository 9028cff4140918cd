//! The scenes: each pairs an overlay with an operation, and with a way to find the cluster.

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use partisan_sim::services::Simulation;
use partisan_tokio::messaging::Overflow;
use tokio::time::{Duration, Instant, sleep_until, timeout};

use crate::cluster::Cluster;
use crate::common::{Overlay, id};
use crate::probe::Direct;
use crate::service::{HOSTS, Traffic, room_options};
use crate::table::Figures;
use crate::tally::{Kind, Sent};
use crate::{Outcome, SECOND, pass};

/// The machines that send the steady mix: a host, and a client of the keyed servers.
const SENDERS: [usize; 2] = [3, HOSTS];
/// The host that fails. It neither votes nor sends.
const VICTIM: usize = 4;
const START_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(crate) struct Scene {
    pub(crate) overlay: Overlay,
    pub(crate) source: Source,
    pub(crate) nodes: usize,
    /// The one-way latency, if it is not the simulator's default.
    pub(crate) latency: Option<Duration>,
    operation: Operation,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Source {
    /// `join` has the address of the first machine.
    Contact,
    /// `join` has all addresses.
    List,
    /// `join` has one name for all running machines.
    Name,
    Discovery,
    /// Discovery lists only the first three machines, which join nobody.
    Seeds,
    /// Discovery lists all machines, but only the first one has it.
    Coordinator,
}

#[derive(Clone, Copy)]
struct Operation {
    name: &'static str,
    /// Takes the cluster and its initial size.
    run: fn(&Cluster, usize) -> LocalBoxFuture<'_, Outcome>,
}

macro_rules! operation {
    ($function:ident) => {
        Operation {
            name: stringify!($function),
            run: |cluster, nodes| $function(cluster, nodes).boxed_local(),
        }
    };
}

pub(crate) fn all() -> Vec<Scene> {
    use Overlay::{HyParView, Mesh, Scamp, Star, Static};
    use Source::{Contact, Coordinator, Discovery, List, Name, Seeds};

    let mut all = Vec::new();
    let mut add = |overlay, nodes, source, operation| {
        all.push(Scene { overlay, source, nodes, latency: None, operation });
    };
    // A partial view needs many nodes before its joins differ from those of a mesh.
    for (overlay, few, many) in [(Mesh, 7, 10), (HyParView, 12, 22), (Scamp, 12, 20), (Star, 8, 12)]
    {
        for source in [Contact, List, Name, Discovery] {
            add(overlay, many, source, operation!(start));
        }
        add(overlay, few, Discovery, operation!(idle));
        add(overlay, few, Discovery, operation!(join));
        add(overlay, few, Discovery, operation!(rolling_restart));
        add(overlay, many, Discovery, operation!(scale_in));
        add(overlay, few, Contact, operation!(crash));
        add(overlay, few, Contact, operation!(hang));
        add(overlay, few, Contact, operation!(dead_link));
        add(overlay, few, Discovery, operation!(churn));
        add(overlay, few, Contact, operation!(jobs));
    }
    for overlay in [HyParView, Scamp] {
        add(overlay, 12, Seeds, operation!(start));
        add(overlay, 12, Coordinator, operation!(start));
    }
    add(Static, 6, List, operation!(rolling_restart));
    add(Static, 6, List, operation!(crash));
    add(Mesh, 6, Contact, operation!(slow_subscriber));
    add(HyParView, 8, Contact, operation!(slow_subscriber));
    add(Mesh, 6, Contact, operation!(drain_across_dead_link));
    add(Mesh, 16, Contact, operation!(idle_behind_firewall));
    add(Star, 6, Contact, operation!(failover_after_join));
    add(Star, 40, Contact, operation!(rare_senders));

    for (overlay, nodes, source, operation) in [
        (Mesh, 7, Contact, operation!(crash)),
        (Mesh, 7, Contact, operation!(jobs)),
        (HyParView, 12, Discovery, operation!(start)),
        (Scamp, 12, Discovery, operation!(join)),
        (Star, 8, Discovery, operation!(rolling_restart)),
    ] {
        all.push(Scene { overlay, source, nodes, latency: Some(SECOND / 10), operation });
    }
    all
}

impl Scene {
    pub(crate) fn name(&self) -> String {
        let Self { overlay, source, latency, operation, .. } = self;
        let latency = latency.map(|latency| format!("/{latency:?}")).unwrap_or_default();
        let name = format!("{overlay:?}/{}/{source:?}{latency}", operation.name);
        name.to_lowercase().replace('_', "-")
    }

    /// With `checks_losses`, fails on a loss that has no [reason](Self::reason_for).
    pub(crate) async fn play(
        self,
        simulation: Simulation,
        checks_losses: bool,
    ) -> Outcome<Figures> {
        // The seed also decides where in the protocols' periods the operation begins.
        let phase = SECOND * (simulation.seed() * 37 % 100) as u32 / 10;
        let cluster = Cluster::new(self, simulation);
        for machine in 0..self.nodes {
            cluster.start(machine);
            pass(START_INTERVAL).await;
        }
        if self.operation.name != "start" {
            pass(30 * SECOND + phase).await;
            cluster.tally().reset();
        }

        (self.operation.run)(&cluster, self.nodes).await?;

        // What takes longer than this to arrive counts as lost.
        pass(10 * SECOND).await;
        let lost = cluster.tally().lost_messages();
        let unexplained = lost.iter().find(|it| checks_losses && self.reason_for(it).is_none());
        if let Some(Sent { kind, from, to, at, .. }) = unexplained {
            let loss = format!("{kind:?} from n{from} to n{to}, {:?} before the end", at.elapsed());
            return Err(format!(
                "lost {loss}; mend that, or add its reason to `Scene::reason_for`"
            )
            .into());
        }
        Ok(cluster.finish().await)
    }

    /// Why this scene may lose a message.
    fn reason_for(&self, lost: &Sent) -> Option<&'static str> {
        let has_refusals = matches!(self.overlay, Overlay::HyParView | Overlay::Star);
        match self.operation.name {
            "crash" | "hang" | "dead_link" | "drain_across_dead_link" | "failover_after_join" => {
                Some("the scene injects a fault")
            }
            "start" if self.source == Source::Coordinator && lost.is_reported => {
                Some("a node that joins nobody is ready while alone, and gets a `Gap` once joined")
            }
            "join" | "rolling_restart" | "churn" if lost.is_reported && lost.is_to_newcomer => {
                Some("a subscription from before the join takes effect late, and gets a `Gap`")
            }
            "rolling_restart"
                if lost.is_between_restarts && lost.kind == Kind::Routed(Traffic::Publication) =>
            {
                Some(
                    "a node's first publication takes a second, and its subscriber has stopped by then",
                )
            }
            "jobs" if has_refusals && lost.kind == Kind::Direct(Direct::Cast) => {
                Some("the overlay refuses a peer after its up event, and a cast returns no error")
            }
            _ => None,
        }
    }
}

/// Sends the steady mix: shortly before `operation`, during it, and for `seconds` after it.
async fn under_load(cluster: &Cluster, seconds: u32, operation: impl Future) -> Outcome {
    let load = async {
        for turn in 0.. {
            let sender = SENDERS[turn % 2];
            for traffic in [Direct::Message, Direct::Cast, Direct::Call] {
                cluster.send_direct(sender, traffic, turn / 2);
            }
            for traffic in [Traffic::KeyedCall, Traffic::Publication, Traffic::Broadcast(16)] {
                cluster.send(sender, traffic, turn / 2);
            }
            // These take longer to simulate. The period is odd, so that the senders alternate.
            if turn % 5 == 0 {
                cluster.send_direct(sender, Direct::Stream, turn / 10);
                cluster.send_direct(sender, Direct::Monitor, turn / 10);
            }
            pass(SECOND / 4).await;
        }
    };
    let operation = async {
        pass(3 * SECOND).await;
        operation.await;
        pass(seconds * SECOND).await;
    };
    tokio::select! {
        biased;
        () = operation => Ok(()),
        () = load => unreachable!("the load never ends"),
    }
}

/// The load begins 8 s after the first start, so that keyed calls can wait for the voters.
async fn start(cluster: &Cluster, nodes: usize) -> Outcome {
    pass((8 * SECOND).saturating_sub(START_INTERVAL * nodes as u32)).await;
    under_load(cluster, 30, async {}).await
}

async fn idle(_: &Cluster, _: usize) -> Outcome {
    pass(150 * SECOND).await;
    Ok(())
}

async fn join(cluster: &Cluster, nodes: usize) -> Outcome {
    under_load(cluster, 20, async { cluster.start(nodes) }).await
}

async fn rolling_restart(cluster: &Cluster, nodes: usize) -> Outcome {
    let restarts = async {
        for machine in 0..nodes {
            cluster.restart(machine).await;
            pass(SECOND).await;
        }
    };
    under_load(cluster, 10, restarts).await
}

/// One host and three of four clients shut down at once.
async fn scale_in(cluster: &Cluster, nodes: usize) -> Outcome {
    let gone = (VICTIM..nodes).filter(|machine| machine % 4 != HOSTS % 4);
    under_load(cluster, 60, join_all(gone.map(|machine| cluster.stop(machine)))).await
}

async fn crash(cluster: &Cluster, _: usize) -> Outcome {
    under_load(cluster, 30, async { cluster.crash(VICTIM) }).await
}

async fn hang(cluster: &Cluster, _: usize) -> Outcome {
    let hang = async {
        cluster.tally().on_down(VICTIM);
        cluster.network().pause(id(VICTIM));
        pass(20 * SECOND).await;
        cluster.network().resume(id(VICTIM));
        pass(5 * SECOND).await;
        cluster.tally().on_serving(VICTIM);
    };
    under_load(cluster, 15, hang).await
}

async fn dead_link(cluster: &Cluster, _: usize) -> Outcome {
    under_load(cluster, 45, async { cluster.network().cut(id(SENDERS[0]), id(VICTIM)) }).await
}

/// Every two seconds, a new client replaces the last one, and broadcasts once.
async fn churn(cluster: &Cluster, nodes: usize) -> Outcome {
    let replacements = async {
        for machine in nodes..nodes + 15 {
            cluster.start(machine);
            pass(2 * SECOND).await;
            cluster.send(machine, Traffic::Broadcast(16), 0);
            cluster.stop(machine - 1).await;
        }
    };
    under_load(cluster, 10, replacements).await
}

/// Three plain nodes join in turn, and each talks to its peers as soon as they are up.
async fn jobs(cluster: &Cluster, nodes: usize) -> Outcome {
    for machine in nodes..nodes + 3 {
        cluster.start_job(machine);
        pass(5 * SECOND).await;
    }
    Ok(())
}

/// One subscriber takes a tenth of what the first machine broadcasts to it. A sender of the steady
/// mix gives it a few bytes now and then.
async fn slow_subscriber(cluster: &Cluster, _: usize) -> Outcome {
    let mut subscriber = cluster.application(VICTIM).node.broadcasts("bulk", Overflow::Wait)?;
    let take = async {
        while subscriber.recv().await.is_some() {
            pass(SECOND / 10).await;
        }
    };
    let feed = async |machine, size, interval| {
        let node = cluster.application(machine).node;
        while node.broadcast("bulk", &"x".repeat(size)).await.is_ok() {
            pass(interval).await;
        }
        cluster.tally().counts.failed += 1;
    };
    let all = async {
        tokio::join!(take, feed(0, 10_000, SECOND / 100), feed(SENDERS[0], 100, 10 * SECOND))
    };
    under_load(cluster, 0, async { timeout(60 * SECOND, all).await }).await
}

/// Keyed servers with timers move to a host that their old one cannot reach.
async fn drain_across_dead_link(cluster: &Cluster, _: usize) -> Outcome {
    let due = Instant::now() + 45 * SECOND;
    for key in (0..600).map(|number| format!("auction {number}")) {
        cluster.tally().timers.insert(key.clone(), due);
        cluster.application(0).rooms.call(&key, &()).await?;
    }

    cluster.network().cut(id(SENDERS[0]), id(VICTIM));
    pass(20 * SECOND).await;
    cluster.application(VICTIM).node.drain(id(VICTIM), &room_options(), 30 * SECOND).await?;
    sleep_until(due).await;
    Ok(())
}

/// Clients cannot reach each other, and one of them has restarted.
async fn idle_behind_firewall(cluster: &Cluster, nodes: usize) -> Outcome {
    for one in HOSTS..nodes {
        (HOSTS..one).for_each(|other| cluster.network().cut(id(one), id(other)));
    }
    pass(50 * SECOND).await;
    cluster.restart(HOSTS).await;

    cluster.tally().reset();
    pass(30 * SECOND).await;
    Ok(())
}

/// Under 3 MB/s of broadcasts, a client joins, and then loses the server that it joined.
async fn failover_after_join(cluster: &Cluster, nodes: usize) -> Outcome {
    for turn in 0..1000 {
        match turn {
            300 => cluster.start(nodes),
            450 => cluster.crash(0),
            _ => cluster.send(SENDERS[0], Traffic::Broadcast(64_000), turn),
        }
        pass(SECOND / 50).await;
    }
    Ok(())
}

/// Each client broadcasts once.
async fn rare_senders(cluster: &Cluster, nodes: usize) -> Outcome {
    (HOSTS..nodes).for_each(|machine| cluster.send(machine, Traffic::Broadcast(100), 0));
    Ok(())
}
