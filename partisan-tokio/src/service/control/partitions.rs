//! Injected partitions: listing them, healing them on a timer, and warning while they are active.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use partisan_proto::internals::config::duration_text;
use partisan_proto::internals::types::ordered::OrderedMap;
use tokio::time::Instant;

use super::overlay::names;
use super::requests::PartitionRow;
use crate::Node;
use crate::testing::PartitionId;

/// How often the node reminds the operator of active partitions.
pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// When each partition that was injected with a time limit is due to heal.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealDeadlines(Arc<Mutex<OrderedMap<PartitionId, Instant>>>);

impl HealDeadlines {
    fn lock(&self) -> MutexGuard<'_, OrderedMap<PartitionId, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Heals all timed partitions now, because no other node would do so once this one has stopped.
    pub(crate) async fn heal_all(&self, node: &Node) {
        let ids = std::mem::take(&mut *self.lock());
        for id in ids.into_keys() {
            // The node may have stopped already.
            let _ = node.resolve_partition(id).await;
        }
    }
}

pub(super) fn list(node: &Node, heal_deadlines: &HealDeadlines) -> Vec<PartitionRow> {
    let mut rows = OrderedMap::<PartitionId, Vec<_>>::new();
    for (id, blocked) in node.partitions().iter() {
        rows.entry(*id).or_default().push(*blocked);
    }

    let heal_deadlines = heal_deadlines.lock();
    let left =
        |id| heal_deadlines.get(&id).map(|end| end.saturating_duration_since(Instant::now()));
    let row = |(id, blocked): (PartitionId, _)| PartitionRow {
        id: id.to_string(),
        nothing_to: names(node, blocked),
        ends_in_ms: left(id).map(|left| left.as_millis() as u64),
    };
    rows.into_iter().map(row).collect()
}

/// Injects a partition, which heals automatically after `duration` if that is given.
pub(super) async fn inject(
    node: &Node,
    heal_deadlines: &HealDeadlines,
    ttl: u8,
    duration: Option<Duration>,
) -> Result<String, String> {
    let too_long = "the duration is too long; omit it for a partition without a time limit";
    let end = match duration {
        Some(duration) => Some(Instant::now().checked_add(duration).ok_or(too_long)?),
        None => None,
    };

    let id = node.inject_partition(ttl).await.map_err(|error| error.to_string())?;
    if let Some(end) = end {
        heal_deadlines.lock().insert(id, end);
        let node = node.clone();
        let heal_deadlines = heal_deadlines.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(end) => {}
                () = node.stopped() => return,
            }
            // The entry is gone if `resolve` or `heal_all` has already healed the partition.
            if heal_deadlines.lock().remove(&id).is_some() {
                // The node may be stopping.
                let _ = node.resolve_partition(id).await;
            }
        });
    }
    Ok(format!("injected {id}"))
}

pub(super) async fn resolve(
    node: &Node,
    heal_deadlines: &HealDeadlines,
    id: &str,
) -> Result<String, String> {
    let partitions = node.partitions();
    let found = partitions.iter().find(|(known, _)| known.to_string() == id);
    let (id, _) = found
        .ok_or_else(|| format!("this node is in no partition called `{id}`; see `partitions`"))?;

    node.resolve_partition(*id).await.map_err(|error| error.to_string())?;
    heal_deadlines.lock().remove(id);
    Ok(format!("resolved {id}"))
}

/// Reports the active partitions once per interval, until the node stops.
pub(crate) async fn remind(
    node: Node,
    heal_deadlines: HealDeadlines,
    interval: Duration,
    notify: impl Fn(&str),
) {
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep(interval) => {}
            () = node.stopped() => return,
        }

        for PartitionRow { id, nothing_to, ends_in_ms } in list(&node, &heal_deadlines) {
            let end = match ends_in_ms {
                Some(left) => format!(
                    "it ends in {}",
                    duration_text::show(Duration::from_secs(left.div_ceil(1000)))
                ),
                None => format!("`resolve {id}` ends it"),
            };
            let blocked = nothing_to.join(", ");
            notify(&format!("! partition {id} is active: nothing is sent to {blocked}; {end}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::DriverConfig;
    use crate::testing::{LocalCluster, SimulatedNetwork};

    const DEADLINE: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn a_partition_is_reported_while_active_and_heals_on_time() {
        let network = Some(SimulatedNetwork::new(1));
        let driver = DriverConfig { network, ..DriverConfig::default() };
        let cluster = LocalCluster::builder(2).driver(driver).start().await.unwrap();
        cluster.join_all(DEADLINE).await.unwrap();
        let node = cluster.node(0);
        let heal_deadlines = HealDeadlines::default();
        let (notify, mut notices) = tokio::sync::mpsc::unbounded_channel();
        let notify = move |text: &str| drop(notify.send(text.to_owned()));
        tokio::spawn(remind(
            node.clone(),
            heal_deadlines.clone(),
            Duration::from_millis(5),
            notify,
        ));

        let local_only = 0;
        inject(node, &heal_deadlines, local_only, None).await.unwrap();
        let text = notices.recv().await.unwrap();
        assert!(text.contains("nothing is sent to n2@127.0.0.1; `resolve "), "{text}");
        let id = list(node, &heal_deadlines).remove(0).id;
        resolve(node, &heal_deadlines, &id).await.unwrap();

        let injected = Instant::now();
        inject(node, &heal_deadlines, local_only, Some(Duration::from_millis(200))).await.unwrap();
        let none = |view: &crate::membership::View| view.partitions.is_empty();
        node.wait_until(DEADLINE, |view| !none(view)).await.unwrap();
        node.wait_until(DEADLINE, none).await.unwrap();
        let lasted = injected.elapsed();
        assert!((200..210).contains(&lasted.as_millis()), "{lasted:?} of virtual time");
        assert!(heal_deadlines.lock().is_empty());

        let one_hop = 1;
        inject(node, &heal_deadlines, one_hop, Some(DEADLINE * 100)).await.unwrap();
        cluster.node(1).wait_until(DEADLINE, |view| !none(view)).await.unwrap();
        heal_deadlines.heal_all(node).await;
        cluster.node(1).wait_until(DEADLINE, none).await.unwrap();
        cluster.shutdown().await;
    }
}
