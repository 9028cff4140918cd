//! Candidates that compete for leases, and holders that work with them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use partisan_tokio::leases::{Lease, LeaseError, Leases};
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::{ExitReason, NodeId, ProcessId};
use tokio::time::{Instant, timeout};

use super::keys;
use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND, idle, pass};

const NAMES: [&str; 2] = ["writer", "janitor"];
/// The first this many nodes run lease candidates.
pub(super) const CANDIDATES: usize = 6;
/// The time between two steps of a holder.
const STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The holders of each lease, in the order of their first steps.
    holders: BTreeMap<&'static str, Vec<ProcessId>>,
    last_steps: BTreeMap<&'static str, Instant>,
    ends: BTreeMap<ProcessId, Instant>,
}

impl Record {
    /// The node of the last holder of the first lease.
    pub(super) fn holding_node(&self) -> Option<NodeId> {
        Some(self.holders.get(NAMES[0])?.last()?.node)
    }
}

pub(super) async fn begin(member: &Member) -> Outcome {
    if member.number < CANDIDATES {
        let leases = member.node.leases(member.run.lease_options(member.number)).await?;
        if member.run.plan.reaches_all() {
            keys::begin(member, &leases).await?;
        }
        for name in NAMES {
            let leases = leases.clone();
            member.spawn(move |member| nominate(member, leases, name)).await?;
        }
    }
    Ok(())
}

/// Keeps one candidate running.
async fn nominate(member: Member, leases: Leases, name: &'static str) {
    while member.run.phase() != Phase::Over {
        let leases = leases.clone();
        let body = move |member, process| compete(member, process, leases, name);
        let Ok(candidate) = member.spawn_with(SpawnOptions::default(), body).await else { return };
        let Ok(mut monitor) = member.node.monitor(candidate).await else { return };
        monitor.down().await;
        pass(SECOND).await;
    }
}

async fn compete(member: Member, mut process: Process, leases: Leases, name: &'static str) {
    let run = &member.run;
    let me = process.id();
    let mut random = member.random(&format!("{name} {}", me.serial.0));
    let mut lease = loop {
        if !member.sleep_randomly(&mut random, 1000).await {
            return;
        }
        // Sometimes cancel an `acquire` first, to test that a retry still works.
        if random.one_in(3) {
            let _ = timeout(random.span(Duration::ZERO, STEP / 10), leases.acquire(name, me)).await;
        }
        let asked = Instant::now();
        match leases.hold(name, me).await {
            Ok(lease) => break lease,
            Err(LeaseError::Taken(holder)) => check_taken(run, holder, asked),
            Err(_) => {}
        }
    };
    process.trap_exit(true).await;
    let mut tenure = Tenure { member: member.clone(), me, began: Instant::now(), is_done: false };
    // Keep re-acquiring, because a failed request must not take the lease from its holder.
    let ask_again = async {
        loop {
            pass(SECOND).await;
            let _ = leases.acquire(name, me).await;
        }
    };
    let span = random.span(SECOND, 40 * SECOND);
    let grace = random.span(STEP, 4 * SECOND);
    tenure.is_done = tokio::select! {
        biased;
        is_done = work(&member, &mut process, (name, &mut lease), (span, grace)) => is_done,
        () = ask_again => false,
    };
}

/// Checks that a `Taken` error does not name a holder that ended a second or more before.
fn check_taken(run: &Run, holder: ProcessId, asked: Instant) {
    let Some(ended) = run.records().leases.ends.get(&holder).copied() else { return };
    if run.plan.reaches_all() && run.has_lasted(&[Phase::Upgrade, Phase::Healed], ended) {
        let since = asked.saturating_duration_since(ended);
        run.check("leases: released when the holder exits", since < SECOND, || {
            format!("taken by a process of {} that ended {since:?} ago", run.name(holder.node))
        });
    }
}

/// Works for `span`, or for `grace` once the node begins to shut down. Returns whether it finished
/// without losing the lease.
async fn work(
    member: &Member,
    process: &mut Process,
    (name, lease): (&'static str, &mut Lease),
    (span, grace): (Duration, Duration),
) -> bool {
    let run = &member.run;
    let mut until = Instant::now() + span;
    while Instant::now() < until {
        match timeout(STEP, process.receive()).await {
            Ok(None) => return false,
            Ok(Some(Input::Signal(Signal::Exit { .. }))) => {
                until = until.min(Instant::now() + grace);
                let is_ready = !member.is_absent() && member.node.ready().await.is_ok();
                run.check("shutdown: the node is not ready", !is_ready, || {
                    member.node.name().to_string()
                });
            }
            Ok(Some(_)) => {}
            // After a pause, this step can run before the node has killed the holder, so check
            // first.
            Err(_) => match lease.check().await {
                Ok(()) => step(run, name, process.id()),
                Err(_) => return false,
            },
        }
    }
    true
}

/// Records a step of a holder, and checks that no later holder has begun to work.
fn step(run: &Run, name: &'static str, me: ProcessId) {
    let record = &mut run.records().leases;
    record.last_steps.insert(name, Instant::now());
    let holders = record.holders.entry(name).or_default();
    if !holders.contains(&me) {
        holders.push(me);
    }
    let last = holders[holders.len() - 1];
    run.check("leases: one holder", last == me, || {
        format!("{} works with `{name}` after {} got it", run.name(me.node), run.name(last.node))
    });
}

/// Checks on drop that the holder was not killed in a phase that forbids it.
struct Tenure {
    member: Member,
    me: ProcessId,
    began: Instant,
    /// Whether the holder finished its work instead of being killed.
    is_done: bool,
}

impl Drop for Tenure {
    fn drop(&mut self) {
        let run = &self.member.run;
        run.records().leases.ends.insert(self.me, Instant::now());
        let guarantee = match run.phase() {
            _ if !run.plan.reaches_all() => return,
            Phase::Upgrade | Phase::Change if !self.member.is_running() => {
                "shutdown: a holder gets its grace period"
            }
            Phase::Change => "leases: a change kills no holder",
            Phase::Upgrade => "leases: an upgrade kills no holder",
            Phase::Load | Phase::Rush => "leases: load kills no holder",
            Phase::Healed => "leases: a holder lives while nothing fails",
            Phase::Unsettled | Phase::Over => return,
        };
        run.check(guarantee, self.is_done, || {
            format!("killed on {} after {:?}", run.name(self.me.node), self.began.elapsed())
        });
    }
}

/// Checks that each lease had a working holder after `since`.
pub(super) fn check_in_use(run: &Run, since: Instant) {
    for name in NAMES {
        let last = run.records().leases.last_steps.get(name).copied();
        run.check("leases: a free lease can be acquired", last >= Some(since), || {
            format!("`{name}`")
        });
    }
}

/// Several nodes request a free lease concurrently. Exactly one must win.
pub(super) async fn race(run: &Run) -> Outcome {
    let mut candidates = Vec::new();
    for node in run.nodes().into_iter().take(CANDIDATES) {
        candidates.push((node.leases(run.lease_options(0)).await?, node.spawn(idle).await?, node));
    }

    for round in 0..3 {
        let name = format!("race-{round}");
        let asking = candidates.iter().map(|(leases, process, _)| leases.acquire(&name, *process));
        let outcomes: Vec<_> = join_all(asking).await.into_iter().map(Result::err).collect();
        let won = outcomes.iter().zip(&candidates).filter(|(error, _)| error.is_none());
        let winners: Vec<_> = won.map(|(_, (_, process, _))| *process).collect();
        run.check("leases: one candidate wins", winners.len() == 1, || format!("{outcomes:?}"));
        for error in &outcomes {
            if let Some(LeaseError::Taken(holder)) = error {
                let is_real = winners.contains(holder);
                run.check("leases: `Taken` names the holder", is_real, || format!("{outcomes:?}"));
            }
        }
    }

    for (_, process, node) in candidates {
        node.exit(process, ExitReason::Kill).await?;
    }
    Ok(())
}
