//! What becomes of the third call of a quorum call, as the manual says.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::ProcessName;
use partisan_tokio::behaviour::supervisor::{ChildSpec, Strategy};
use partisan_tokio::behaviour::{AsyncContext, ServerRef, Supervisor, interface};
use partisan_tokio::messaging::Lane;
use partisan_tokio::settings::{ChannelOptions, Channels, Config};
use tokio::task::JoinSet;

use crate::support::{MINUTE, Outcome, SECOND, cluster_with, pass};

#[interface]
trait Replica {
    async fn append(&mut self, entry: u64, cx: &AsyncContext);
}

#[derive(Clone, Debug, Default)]
struct Log {
    entries: Arc<Mutex<Vec<u64>>>,
    delay: Duration,
}

#[interface]
impl Replica for Log {
    async fn append(&mut self, entry: u64, cx: &AsyncContext) {
        cx.sleep(self.delay).await;
        self.entries.lock().unwrap().push(entry);
    }
}

/// Appends three entries by quorum calls. Returns those that reach the third replica, which takes
/// `delay` for each.
async fn append(simulation: Simulation, delay: Duration, detaches: bool) -> Outcome<Vec<u64>> {
    let channels = Channels::new([("replication".parse()?, ChannelOptions::lanes(1))])?;
    let cluster = cluster_with(&simulation, 3, Config { channels, ..Config::default() }).await?;
    let name = ProcessName::new("log")?;
    let slow = Log { delay, ..Log::default() };
    for (host, log) in cluster.nodes().iter().zip([Log::default(), Log::default(), slow.clone()]) {
        let log = ChildSpec::new("log", move || log.clone().into()).name(name.clone());
        host.start_supervisor(Supervisor::new(Strategy::OneForOne).child(log)).await?;
    }
    pass(SECOND).await;

    let node = cluster.node(0);
    let lane = Lane { channel: node.channel("replication").unwrap(), key: None };
    for entry in 0..3 {
        let mut calls = JoinSet::new();
        for host in cluster.nodes() {
            let replica = ServerRef::<ReplicaProtocol>::from((host.id(), name.clone()));
            let replica = node.server(replica.on(lane));
            calls.spawn(async move { replica.client().append(entry).await });
        }
        for _ in 0..2 {
            while calls.join_next().await.ok_or("no quorum")??.is_err() {}
        }
        if detaches {
            calls.detach_all();
        }
    }
    pass(MINUTE).await;
    Ok(slow.entries.lock().unwrap().clone())
}

fn expect(delay: Duration, detaches: bool, entries: &[u64]) {
    Sweep::new(0..1).run(async |simulation| {
        assert_eq!(append(simulation, delay, detaches).await?, entries);
        Outcome::Ok(())
    });
}

#[test]
fn a_dropped_third_call_is_skipped_unless_it_has_begun() {
    let detaches = false;
    expect(SECOND, detaches, &[0]);
}

#[test]
fn a_detached_third_call_runs_unless_it_times_out_first() {
    let detaches = true;
    expect(SECOND, detaches, &[0, 1, 2]);
    expect(3 * SECOND, detaches, &[0, 1]);
}
