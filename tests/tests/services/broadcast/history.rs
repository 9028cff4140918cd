//! A broadcast expires, however many new nodes pass it on.

use partisan_proto::Config;
use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::messaging::{Broadcast, Overflow};
use tokio::time::{Instant, timeout};

use crate::support::{Outcome, SECOND, ms, pass, start_unjoined};

/// Each generation is a chain of up to three nodes, of which only the first meets the generation before.
#[test]
fn new_nodes_get_a_broadcast_for_the_age_of_the_cache_but_not_for_twice_as_long() {
    Sweep::new(0..tier::pick(2, 36)).once().run(async |simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let width = 1 + seed % 3;
        let lifetime = [25, 11, 7, 4][seed / 3 % 4] * SECOND;
        let age = 40 * SECOND;
        let mut config: Config = serde_json::from_str(r#"{"manager": {"static": {}}}"#)?;
        config.broadcast.cache.age = age;
        let count = 1 + width * (3 * age.as_secs() / lifetime.as_secs() + 1) as usize;
        _ = simulation.network().clone().latency(ms(1), ms(20));
        let cluster = start_unjoined(&simulation, count, config).await?;
        cluster.node(0).broadcast("default", "flush").await?;
        let sent_at = Instant::now();

        for first in (1..count).step_by(width) {
            let last = first + width - 1;
            let mut broadcasts = cluster.node(last).broadcasts("default", Overflow::Wait)?;
            let joined_after = sent_at.elapsed();
            for node in first..=last {
                cluster.node(node).join(cluster.contact(node - 1)).await?;
                cluster.node(node - 1).join(cluster.contact(node)).await?;
            }
            pass(lifetime).await;
            cluster.nodes()[..last].iter().for_each(|it| simulation.network().kill(it.id()));

            match timeout(ms(1), broadcasts.recv()).await {
                Ok(Some(Broadcast::Message(_))) => assert!(joined_after < 2 * age),
                _ => assert!(joined_after >= age, "lost after {joined_after:?}"),
            }
        }
        Ok(())
    });
}
