//! A group with member churn, monitors of its members, and a singleton with a cluster name.

use std::collections::BTreeSet;

use partisan_tokio::behaviour::Supervisor;
use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::{ExitReason, Group, Node, ProcessId};
use tokio::time::{Instant, timeout};

use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND, idle, pass};

const GROUP: &str = "workers";
const SINGLETON: &str = "scheduler";

#[derive(Debug, Default)]
pub(super) struct Record {
    /// All processes that have joined the group.
    workers: Vec<ProcessId>,
    /// All processes that got the cluster name, and when.
    singletons: Vec<(ProcessId, Instant)>,
}

pub(super) async fn begin(member: &Member) -> Outcome {
    let group = member.node.group(GROUP).await?;
    let watched = group.clone();
    member.spawn(|member| async move { drop(replace_workers(&member, &group).await) }).await?;
    member.spawn(|member| watch_workers(member, watched)).await?;
    Ok(())
}

/// Call this only after discovery has started, because until then a node without stored state is a
/// cluster of one.
pub(super) async fn begin_singleton(member: &Member) -> Outcome {
    member.spawn(|member| async move { drop(keep_singleton(&member).await) }).await?;
    Ok(())
}

/// Keeps one worker in the group, and replaces it at random intervals. The last one stays.
async fn replace_workers(member: &Member, group: &Group) -> Outcome {
    let mut random = member.random("workers");
    loop {
        let worker = member.node.spawn(idle).await?;
        let has_joined = group.join(worker).await.is_ok();
        member.run.records().names.workers.extend(has_joined.then_some(worker));
        let millis = 2000 * member.run.plan.names.len() as u64;
        if !member.sleep_randomly(&mut random, millis).await && has_joined {
            return Ok(());
        }
        member.node.exit(worker, ExitReason::Kill).await?;
    }
}

/// Monitors random workers, and checks that no monitor reports the exit of a live one.
async fn watch_workers(member: Member, group: Group) {
    let run = &member.run;
    let mut random = member.random("monitors");
    while member.sleep_randomly(&mut random, 2000).await {
        let Ok(workers) = group.processes().await else { continue };
        let is_sorted = workers.is_sorted_by_key(|worker| worker.node != member.node.id());
        run.check("groups: local processes come first", is_sorted, || format!("{workers:?}"));

        let Some(&worker) = workers.get(random.below(workers.len().max(1))) else { continue };
        let Ok(mut monitor) = member.node.monitor(worker).await else { return };
        if let Ok(down) = timeout(3 * SECOND, monitor.down()).await
            && down.reason != ExitReason::NoConnection
        {
            run.check("monitors: fire only after an exit", !run.is_alive(worker), || {
                format!("{down:?}")
            });
        }
    }
}

/// Starts the singleton whenever the node is ready and knows of none.
async fn keep_singleton(member: &Member) -> Outcome {
    let node = &member.node;
    let run = &member.run;
    let mut random = member.random("singleton");
    while node.ready().await.is_err() {
        pass(SECOND / 10).await;
    }

    loop {
        let asked = Instant::now();
        if node.whereis_in_cluster(SINGLETON).await == Ok(None) {
            let process = match run.plan.has_supervised_singleton {
                true => {
                    node.start_supervisor(Supervisor::new(Strategy::OneForOne)).await?.process()
                }
                false => Some(node.spawn(idle).await?),
            };
            let process = process.ok_or("a server that was started has a process")?;
            if node.register_in_cluster(SINGLETON, process).await.is_ok() {
                run.records().names.singletons.push((process, Instant::now()));
                check_unrivaled(member, asked).await;
            } else {
                node.exit(process, ExitReason::Kill).await?;
            }
        }
        if !member.sleep_randomly(&mut random, 2000).await {
            return Ok(());
        }
    }
}

/// Checks, after a node has registered the name, that no other process has held it for over 3 s.
/// The check applies only while there is no network partition.
async fn check_unrivaled(member: &Member, asked: Instant) {
    let run = &member.run;
    let simulation = &member.run.simulation;
    let mut older = run.records().names.singletons.clone();
    older.retain(|(process, since)| {
        *since + 3 * SECOND < asked && simulation.is_running(process.node)
    });
    if !run.has_lasted(&[Phase::Upgrade, Phase::Healed], asked) {
        return;
    }

    let mut rival = None;
    for (process, _) in older.into_iter().filter(|(process, _)| run.is_alive(*process)) {
        if let Some(home) = simulation.network().node(process.node)
            && home.whereis_in_cluster(SINGLETON).await == Ok(Some(process))
        {
            rival = Some(run.name(process.node));
        }
    }
    run.check("names: a joining node knows the singleton", rival.is_none(), || {
        format!("{} got the name that {rival:?} has", member.node.name())
    });
}

/// Checks that all nodes converge on the live group members and on one holder of the name.
pub(super) async fn check_agreement(run: &Run) -> Outcome {
    let nodes = run.nodes();
    let deadline = Instant::now() + 30 * SECOND;
    let mut groups = wrong_group(run, &nodes).await?;
    let mut names = known_names(&nodes).await?;
    while (groups.is_some() || names.len() > 1) && Instant::now() < deadline {
        pass(SECOND).await;
        (groups, names) = (wrong_group(run, &nodes).await?, known_names(&nodes).await?);
    }

    run.check("groups: all nodes know the live processes", groups.is_none(), || {
        format!("{groups:?}")
    });
    let is_one =
        names.len() == 1 && names.iter().all(|name| name.is_some_and(|it| run.is_alive(it)));
    run.check("names: all nodes know one holder", is_one, || format!("{names:?}"));

    let mut running = run.records().names.singletons.clone();
    running.retain(|(process, _)| run.is_alive(*process));
    run.check("names: the loser exits", running.len() <= 1, || {
        let describe = |(process, since): &(ProcessId, Instant)| {
            let at = run.simulation.elapsed() - since.elapsed();
            format!("{process} on {} since {at:?}", run.name(process.node))
        };
        format!(
            "{:?} run; {names:?} has the name",
            running.iter().map(describe).collect::<Vec<_>>()
        )
    });
    Ok(())
}

async fn known_names(nodes: &[Node]) -> Outcome<BTreeSet<Option<ProcessId>>> {
    let mut names = BTreeSet::new();
    for node in nodes {
        names.insert(node.whereis_in_cluster(SINGLETON).await?);
    }
    Ok(names)
}

/// Describes a node whose view of the group differs from the set of live workers, if any.
async fn wrong_group(run: &Run, nodes: &[Node]) -> Outcome<Option<String>> {
    let workers = run.records().names.workers.clone();
    let live: BTreeSet<_> = workers.into_iter().filter(|worker| run.is_alive(*worker)).collect();
    for node in nodes {
        let known: BTreeSet<_> = node.group(GROUP).await?.processes().await?.into_iter().collect();
        if let Some(wrong) = known.symmetric_difference(&live).next() {
            let state = if live.contains(wrong) { "misses a live" } else { "keeps a dead" };
            return Ok(Some(format!(
                "{} {state} process of {}",
                node.name(),
                run.name(wrong.node)
            )));
        }
    }
    Ok(None)
}
