//! Compares what each node knows with the state of the owners.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use partisan_tokio::TopicEvent;
use partisan_tokio::{Node, ProcessId};

use super::cluster::Cluster;
use super::population::{GROUP, Population, topic};
use crate::ledger::Ledger;
use crate::support::{Outcome, SECOND, pass};

/// What the machines own.
#[derive(Default)]
struct Truth {
    values: BTreeMap<ProcessId, usize>,
    /// The holder of each cluster name that is or was in use.
    names: Vec<(String, Option<ProcessId>)>,
}

/// Checks the groups, values, names and roster of each node, and what its follower has heard.
pub(super) async fn check_directories(cluster: &Cluster, ledger: &Ledger) -> Outcome {
    let truth = Truth::of(cluster).await;
    for number in 0..cluster.len() {
        let node = cluster.node(number);
        let check = |guarantee, wrong: usize| {
            ledger.check(guarantee, wrong == 0, || format!("{wrong} wrong on node {number}"));
        };

        let group = node.group(GROUP).await?;
        let listed = group.processes().await?;
        let departed = listed.iter().filter(|it| !truth.values.contains_key(it)).count();
        check("no node lists a departed member", departed);
        check("each node lists all members", truth.values.len() + departed - listed.len());

        let values = BTreeMap::from_iter(group.values::<usize>().await?);
        check("each node has the latest values", truth.count_wrong(|it| values.get(it).copied()));
        let followed = cluster.machine(number).followed.clone();
        let wrong = truth.count_wrong(|it| *followed.get(it)?);
        check("followers have heard each change", wrong.max(followed.len().abs_diff(listed.len())));

        check("each cluster name has its holder", truth.count_wrong_names(&node).await?);
        check("each roster lists all nodes", cluster.len().abs_diff(node.roster().await?.len()));
        let warnings = node.overview().await.warnings;
        ledger.check("no warning remains", warnings.is_empty(), || format!("{warnings:?}"));
    }
    Ok(())
}

/// Publishes from each node to its share of the topics, and checks that all subscribers get that.
pub(super) async fn check_topics(cluster: &Cluster, ledger: &Ledger) -> Outcome {
    let names = Truth::of(cluster).await.names;
    let stamp = ledger.now().as_secs() as usize;
    for (index, (name, _)) in names.iter().enumerate() {
        let publisher = cluster.node(index % cluster.len());
        publisher.topic(&topic(name)).await?.publish(&stamp).await?;
    }
    pass(10 * SECOND).await;

    for number in 0..cluster.len() {
        let count = async |population: &mut Population| {
            let subscribers = population.users.iter_mut().filter_map(|it| it.subscriber.as_mut());
            let has_received = subscribers.map(|subscriber| {
                let events = std::iter::from_fn(|| {
                    tokio::task::unconstrained(subscriber.recv()).now_or_never()?
                });
                events.filter(|event| *event == TopicEvent::Message(stamp)).count() == 1
            });
            has_received.filter(|has_received| !has_received).count()
        };
        let missed = cluster.with_population(number, count).await;
        ledger.check("each subscriber gets a new publication", missed == 0, || {
            format!("{missed} do not on node {number}")
        });
    }
    Ok(())
}

impl Truth {
    async fn of(cluster: &Cluster) -> Self {
        let mut truth = Self::default();
        for number in 0..cluster.len() {
            cluster.with_population(number, async |population| truth.add(population)).await;
        }
        truth
    }

    fn add(&mut self, population: &Population) {
        self.values.extend(population.values());
        let held = population.users.iter().filter_map(|it| Some((it.name.clone()?, Some(it.id()))));
        self.names.extend(held);
        self.names.extend(population.freed_names.iter().map(|name| (name.clone(), None)));
    }

    fn count_wrong(&self, value_of: impl Fn(&ProcessId) -> Option<usize>) -> usize {
        self.values.iter().filter(|(member, value)| value_of(member) != Some(**value)).count()
    }

    async fn count_wrong_names(&self, node: &Node) -> Outcome<usize> {
        let mut wrong = 0;
        for (name, holder) in &self.names {
            wrong += usize::from(node.whereis_in_cluster(name).await? != *holder);
        }
        Ok(wrong)
    }
}
