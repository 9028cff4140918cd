//! Injected partitions: listing them, ending them after a time, and reminding of those that last.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use partisan_proto::config::duration_text;
use partisan_proto::types::ordered::OrderedMap;

use super::overlay::names;
use super::requests::PartitionRow;
use crate::{Node, PartitionId};

/// How often the node reminds of partitions that last.
pub(crate) const REMINDER: Duration = Duration::from_secs(30);

/// The end times of partitions that were injected by a request with a time limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ends(Arc<Mutex<OrderedMap<PartitionId, Instant>>>);

impl Ends {
    fn lock(&self) -> MutexGuard<'_, OrderedMap<PartitionId, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends all these partitions now. Once this node has stopped, no other node would end them.
    pub(crate) async fn end_all(&self, node: &Node) {
        let ids = std::mem::take(&mut *self.lock());
        for id in ids.into_keys() {
            // The node may have stopped already.
            let _ = node.resolve_partition(id).await;
        }
    }
}

pub(super) fn list(node: &Node, ends: &Ends) -> Vec<PartitionRow> {
    let mut rows = OrderedMap::<PartitionId, Vec<_>>::new();
    for (id, silent) in node.partitions().iter() {
        rows.entry(*id).or_default().push(*silent);
    }
    let ends = ends.lock();
    let left = |id| ends.get(&id).map(|end| end.saturating_duration_since(Instant::now()));
    let row = |(id, silent): (PartitionId, _)| PartitionRow {
        id: id.to_string(),
        nothing_to: names(node, silent),
        ends_in_ms: left(id).map(|left| left.as_millis() as u64),
    };
    rows.into_iter().map(row).collect()
}

/// Injects a partition. It ends by itself after `lasting`.
pub(super) async fn inject(
    node: &Node,
    ends: &Ends,
    ttl: u8,
    lasting: Option<Duration>,
) -> Result<String, String> {
    let end = lasting.map(|lasting| Instant::now().checked_add(lasting));
    let end = match end {
        Some(None) => return Err("that is centuries; leave the end out".into()),
        end => end.flatten(),
    };
    let id = node.inject_partition(ttl).await.map_err(|error| error.to_string())?;
    if let Some(end) = end {
        ends.lock().insert(id, end);
        let node = node.clone();
        let ends = ends.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(end.into()) => {}
                () = node.stopped() => return,
            }
            if ends.lock().remove(&id).is_some() {
                // The node may be stopping.
                let _ = node.resolve_partition(id).await;
            }
        });
    }
    Ok(format!("injected {id}"))
}

pub(super) async fn resolve(node: &Node, ends: &Ends, id: &str) -> Result<String, String> {
    let partitions = node.partitions();
    let found = partitions.iter().find(|(known, _)| known.to_string() == id);
    let (id, _) = found
        .ok_or_else(|| format!("this node is in no partition called `{id}`; see `partitions`"))?;
    node.resolve_partition(*id).await.map_err(|error| error.to_string())?;
    ends.lock().remove(id);
    Ok(format!("resolved {id}"))
}

/// Tells the partitions that last, once in each interval, until the node has stopped.
pub(crate) async fn remind(node: Node, ends: Ends, every: Duration, tell: impl Fn(&str)) {
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep(every) => {}
            () = node.stopped() => return,
        }
        for PartitionRow { id, nothing_to, ends_in_ms } in list(&node, &ends) {
            let end = match ends_in_ms {
                Some(left) => format!(
                    "it ends in {}",
                    duration_text::show(Duration::from_secs(left.div_ceil(1000)))
                ),
                None => format!("`resolve {id}` ends it"),
            };
            let silent = nothing_to.join(", ");
            tell(&format!("! partition {id} lasts: nothing is sent to {silent}; {end}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LocalCluster;

    const DEADLINE: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_partition_is_reported_while_it_lasts_and_ends_on_time() {
        let cluster = LocalCluster::start(2).await.unwrap();
        cluster.join_all(DEADLINE).await.unwrap();
        let node = cluster.node(0);
        let ends = Ends::default();
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let tell = move |text: &str| drop(tell.send(text.to_owned()));
        tokio::spawn(remind(node.clone(), ends.clone(), Duration::from_millis(5), tell));

        inject(node, &ends, 0, None).await.unwrap();
        let text = told.recv().await.unwrap();
        assert!(text.contains("nothing is sent to n2@127.0.0.1; `resolve "), "{text}");
        let id = list(node, &ends).remove(0).id;
        resolve(node, &ends, &id).await.unwrap();

        inject(node, &ends, 0, Some(Duration::from_millis(200))).await.unwrap();
        let none = |view: &crate::View| view.partitions.is_empty();
        node.wait_until(DEADLINE, |view| !none(view)).await.unwrap();
        node.wait_until(DEADLINE, none).await.unwrap();
        assert!(ends.lock().is_empty());

        inject(node, &ends, 1, Some(DEADLINE * 100)).await.unwrap();
        cluster.node(1).wait_until(DEADLINE, |view| !none(view)).await.unwrap();
        ends.end_all(node).await;
        cluster.node(1).wait_until(DEADLINE, none).await.unwrap();
        cluster.shutdown().await;
    }
}
