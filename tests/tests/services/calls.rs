//! Calls between nodes under network faults: each call has exactly one outcome and leaks no state.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::internals::types::planted::Bug;
use partisan_proto::types::{Failure, ReplyTo, write_whole};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::calls::RequestError;
use partisan_tokio::process::{Input, Process};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallError, CallOptions, Node, ProcessId};

use crate::support::{MINUTE, Outcome, cluster, pass};

/// All fault classes except crashes.
const FAULTS: [FaultClass; 5] = [
    FaultClass::Partition,
    FaultClass::Cut,
    FaultClass::BlackHole,
    FaultClass::Clog,
    FaultClass::Slow,
];

fn encoded(number: u64) -> Result<Bytes, Failure> {
    Ok(write_whole(&number).unwrap())
}

/// Echoes each number: immediately, after a delay, through a helper on another node, or never.
async fn echo(mut process: Process, helper: ProcessId) {
    while let Some(Input::Request(request)) = process.receive().await {
        let number: u64 = request.decode().unwrap();
        match number % 4 {
            0 => request.reply(&number).await.unwrap(),
            1 => {
                let node = process.node().clone();
                tokio::spawn(async move {
                    pass(Duration::from_millis(number % 700)).await;
                    let _ = node.reply(request.reply_to, encoded(number)).await;
                });
            }
            2 => drop(process.send(helper, &(request.reply_to, number)).await),
            _ => {}
        }
    }
}

/// Replies on behalf of [`echo`], half of the time after a delay. The helper's node cannot know
/// that a caller has timed out, so these replies may arrive late.
async fn help(mut process: Process) {
    while let Some(Input::Message(message)) = process.receive().await {
        let (reply_to, number): (ReplyTo, u64) = message.decode().unwrap();
        let node = process.node().clone();
        tokio::spawn(async move {
            pass(Duration::from_millis(if number % 8 == 2 { 0 } else { number % 700 })).await;
            let _ = node.reply(reply_to, encoded(number)).await;
        });
    }
}

/// Makes 100 sequential calls. Returns how many got a reply.
async fn ask(node: Node, server: ProcessId, first: u64) -> usize {
    let mut answered = 0;
    for number in first..first + 100 {
        let limit = CallOptions::from(Duration::from_millis(200 + number % 5 * 400));
        match node.call::<_, u64>(server, &number, limit).await {
            Ok(answer) => {
                assert_eq!(answer, number, "the answer to another call");
                answered += 1;
            }
            Err(RequestError::Call(
                CallError::Timeout | CallError::NoConnection | CallError::NotSent(_),
            )) => {}
            Err(other) => panic!("{other:?}"),
        }
        pass(Duration::from_millis(number % 300)).await;
    }
    answered
}

/// Runs twelve callers against `echo` servers on other nodes. Returns how many calls got a reply.
async fn call_each_other(cluster: &LocalCluster) -> Outcome<usize> {
    let nodes: Vec<&Node> = (0..3).map(|index| cluster.node(index)).collect();
    let mut servers = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let helper = nodes[(index + 1) % 3].spawn(help).await?;
        servers.push(node.spawn(move |process| echo(process, helper)).await?);
    }

    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..12 {
        let node = nodes[caller % 3].clone();
        let server = servers[(caller + 1 + caller / 6) % 3];
        callers.spawn(ask(node, server, caller as u64 * 1_000));
    }
    Ok(callers.join_all().await.into_iter().sum())
}

#[test]
#[ignore = "long tier"]
fn calls_between_nodes_have_one_outcome_and_leak_no_state() {
    static ANSWERED: AtomicUsize = AtomicUsize::new(0);
    let calls = async |simulation: Simulation| {
        let cluster = cluster(&simulation, 3).await?;
        let trouble = simulation.trouble(MINUTE, &FAULTS);
        let (answered, ()) = tokio::join!(call_each_other(&cluster), trouble);
        ANSWERED.fetch_add(answered?, Relaxed);

        // Wait longer than any call's timeout.
        pass(MINUTE).await;
        for index in 0..3 {
            let left = cluster.node(index).calls_under_way().await?;
            assert_eq!(left, (0, 0), "{}", cluster.node(index).name());
        }
        Outcome::Ok(())
    };

    Sweep::new(0..10).run(calls);
    // Each seed runs twice with 1,200 calls, of which a quarter never gets a reply.
    assert!(ANSWERED.load(Relaxed) > 2 * 10 * 300, "{ANSWERED:?}");
}

#[test]
fn the_sweep_finds_a_planted_bug_where_a_late_reply_completes_another_call() {
    let calls = async |simulation: Simulation| {
        let _planted = Bug::LateAnswerEndsNextCall.plant_until_dropped();
        call_each_other(&cluster(&simulation, 3).await?).await.map(drop)
    };
    let failure = Sweep::new(0..2).first_failure(calls).expect("a seed shows the bug");
    assert!(failure.explanation.contains("the answer to another call"), "{failure}");
    println!("found after {} seeds", failure.seed + 1);
}
