//! A faulty member sends invalid payloads to the group, topic, lease and keyed server services.
//!
//! Three complete nodes run all four services. The last node sends arbitrary payloads, replays its
//! earlier ones with mutations, and corrupts outgoing ones. The invariants:
//!
//! - No server exits or panics.
//! - Each step causes a bounded amount of work, and leaves no mailbox with a backlog.
//! - A topic server tracks a bounded number of topic servers per node.
//! - Some time after the faulty node reconnects, all four services work again on every node.

mod cluster;
mod nonsense;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::Duration;

use self::cluster::{Cluster, NODES, Overlay, Use};
use self::nonsense::{Change, Nonsense};

const MAX_STEPS: usize = 128;

#[derive(Debug, Arbitrary)]
enum Step {
    /// In units of 4 ms.
    Wait(u8),
    /// The application of a node uses a service.
    Use(u8, Use),
    /// The faulty node sends these payloads to a node.
    Say(u8, [Nonsense; 4]),
    /// A node uses a service, and the faulty node corrupts a payload after letting a few pass.
    Damage(u8, Change, u8, Use),
    NewSession,
}

/// A faulty member sends invalid payloads to the group, topic, lease and keyed server services.
/// They must stay within their bounds, and recover afterwards.
pub fn services(data: &[u8]) {
    run(data, Overlay::FullMesh);
}

/// As [`services`], but the faulty member reaches one node only through sessions on demand. The
/// applications also register cluster names.
pub fn partial_view(data: &[u8]) {
    run(data, Overlay::Star);
}

fn run(data: &[u8], overlay: Overlay) {
    let mut data = Unstructured::new(data);
    // Only some inputs get keyed servers, because renewing their 256 leases dominates the run time.
    let mut cluster = Cluster::start(overlay, data.ratio(1, 4_u8).unwrap_or(false));
    for _ in 0..MAX_STEPS {
        let Some(Ok(step)) = (!data.is_empty()).then(|| Step::arbitrary(&mut data)) else { break };
        let node = |pick: u8| usize::from(pick) % NODES;
        match step {
            Step::Wait(span) => cluster.run_for(Duration::from_millis(4) * span.into()),
            Step::Use(pick, what) => cluster.perform(node(pick), what),
            Step::Say(pick, all) => {
                all.into_iter().for_each(|it| it.say(&mut cluster, usize::from(pick % 2)))
            }
            Step::Damage(after, change, pick, what) => {
                cluster.tap().damage = Some((after % 4, change));
                cluster.perform(node(pick), what);
            }
            Step::NewSession => cluster.end_sessions(),
        }
        if overlay == Overlay::Star
            && let Ok(Some((pick, name))) = data.arbitrary()
        {
            cluster.register_name(node(pick), name);
        }
        cluster.run_for(Duration::ZERO);
    }
    cluster.tap().damage = None;
    cluster.end_sessions();
    cluster.check_recovery();
}
