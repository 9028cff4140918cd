//! Measures how CPU time and memory scale with ten times as many topics, group members or followers.
//!
//! Each size runs in a separate process, because the allocator retains freed memory. There are two
//! nodes, and the results are their total.
//!
//! The followers of `follow_shared` run on one node. Memory is resident memory. Most of a topic's memory belongs to two
//! processes, its subscriber and its forwarder, with their mailboxes and monitors.
//!
//! The growth factors of a group are imprecise, because some steps of its smaller run take only milliseconds. Each row
//! also includes the nodes' background work. During the picks, the second node is still receiving the members' values.

use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Group, Node, TopicEvent};
use tokio::task::JoinSet;

use crate::Bench;
use crate::harness::usage::{cpu, memory};
use crate::harness::{Plan, Table, figure, run_on, text};

/// The option with which this program runs itself. The kind and the count follow it.
pub(crate) const ONE_SIZE: &str = "--one-size";
/// The scenarios, each with the larger of its two sizes.
const KINDS: [(&str, usize); 3] = [("topics", 100_000), ("members", 65_000), ("followers", 10_000)];
/// The maximum number of requests in flight.
const MAX_IN_FLIGHT: usize = 64;
/// How many messages the whole group gets.
const MESSAGES: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn growth(plan: &Plan) {
    for (kind, count) in KINDS {
        let large_count = if plan.is_quick { count / 10 } else { count };
        let small_count = large_count / 10;
        let mut table =
            Table::start("Growth: the CPU time of each step in ms, and the memory in MB");
        let [small, large] = [small_count, large_count].map(|count| run_in_child(kind, count));
        for ((step, small), (_, large)) in small.iter().zip(large) {
            table.row(&[
                text(kind, 30, step),
                figure(&small_count.to_string(), 1, small),
                figure(&large_count.to_string(), 1, large),
                figure("ratio", 1, large / small),
            ]);
        }
    }
}

/// Runs one size in a child process, and returns each step's name and result.
fn run_in_child(kind: &str, count: usize) -> Vec<(String, f64)> {
    let mut program = Command::new(std::env::current_exe().expect("this program has a path"));
    let output = program.args(["--bench", ONE_SIZE, kind, &count.to_string()]).output();
    let output = output.expect("this program starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let parse = |line: &str| {
        let (step, figure) = line.split_once('=')?;
        Some((step.to_owned(), figure.parse().ok()?))
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect()
}

/// Runs one size in this process, and prints a line for each step.
pub(crate) fn one_size(kind: &str, count: usize) {
    let bench = Bench::start(1);
    let here = bench.receivers[0].clone();
    let there = bench.sender.clone();
    match kind {
        "topics" => run_on(&bench.there, topics(here, there, count)),
        "followers" => run_on(&bench.there, followers(there, count)),
        _ => run_on(&bench.there, members(here, there, count)),
    }
    // Exit at once, because the shutdown of the nodes is not measured.
    std::process::exit(0);
}

/// Each topic has one subscriber `here`, and gets one publication from `there`.
async fn topics(here: Node, there: Node, count: usize) {
    let topic = |node: &Node, number: usize| {
        let node = node.clone();
        async move { node.topic::<usize>(&format!("room {number}")).await.expect("a good name") }
    };
    topic(&there, 0).await;
    let before = memory();
    let subscribe = |number| {
        let topic = topic(&here, number);
        async { topic.await.subscribe().await.expect("room for all") }
    };
    let subscribing = stream::iter(0..count).map(subscribe).buffered(MAX_IN_FLIGHT);
    let mut subscribers: Vec<_> = step("subscribe", subscribing.collect()).await;
    step("publish to each, and confirm", async {
        for number in 0..count {
            topic(&there, number).await.publish(&number).await.expect("sent");
        }
        for (number, subscriber) in subscribers.iter_mut().enumerate() {
            assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(number)));
        }
        // Wait for the delayed acknowledgment of each topic's last publication.
        tokio::time::sleep(Duration::from_secs(3) + Duration::from_micros(40) * count as u32).await;
    })
    .await;
    print_memory(before);
    step("end the subscribers", async {
        drop(subscribers);
        until(|| there.topic_counts().topics == 0).await;
    })
    .await;
}

/// All members of one group run `here`, and have a value.
async fn members(here: Node, there: Node, count: usize) {
    let local = &group(&here).await;
    let remote = &group(&there).await;
    let followed = remote.follow().await.expect("room for one");
    let before = memory();
    let join = |number: usize| {
        let here = &here;
        async move {
            let member = here.attach(SpawnOptions::default()).await.expect("room for all");
            local.join_with(member.id(), &number).await.expect("room for all");
            member
        }
    };
    let mut members = step("join, followed by another node", async {
        let members: Vec<_> =
            stream::iter(0..count).map(join).buffered(MAX_IN_FLIGHT).collect().await;
        until(|| followed.borrow().len() == count).await;
        members
    })
    .await;
    step("pick each", async {
        for _ in 0..count {
            remote.pick().await.expect("the server runs").expect("a member");
        }
    })
    .await;
    step("follow the changes", async {
        let changes = remote.changes().await.expect("room for one");
        assert_eq!(changes.take(count).count().await, count);
    })
    .await;
    step("send to all, and receive", async {
        for number in 0..MESSAGES {
            assert_eq!(remote.send(&number).await.expect("sent"), count);
            for member in &mut members {
                member.receive().await.expect("the node runs");
            }
        }
    })
    .await;
    print_memory(before);
    step("leave, all at once", async {
        let mut leaving = JoinSet::new();
        for member in &members {
            let local = local.clone();
            let member = member.id();
            leaving.spawn(async move { local.leave(member).await.expect("it leaves") });
        }
        leaving.join_all().await;
        until(|| followed.borrow().is_empty()).await;
    })
    .await;
}

/// Each member of a group also follows it.
async fn followers(node: Node, count: usize) {
    let group = &group(&node).await;
    let mut members = Vec::new();
    for _ in 0..=count {
        members.push(node.attach(SpawnOptions::default()).await.expect("room for all"));
    }
    for member in &members[1..] {
        group.join(member.id()).await.expect("room for all");
    }

    let before = memory();
    let following = stream::iter(0..count)
        .then(|_| async { group.follow_shared().await.expect("room for all") });
    let mut lists: Vec<_> = step("follow", following.collect()).await;
    step("one more join, seen by all", async {
        group.join(members[0].id()).await.expect("room for one");
        for list in &mut lists {
            list.wait_for(|list| list.len() > count).await.expect("the node runs");
        }
    })
    .await;
    print_memory(before);
}

async fn group(node: &Node) -> Group {
    node.group("members").await.expect("the server starts")
}

async fn step<T>(name: &str, work: impl Future<Output = T>) -> T {
    let before = cpu();
    let result = work.await;
    println!("{name}={}", (cpu() - before).as_secs_f64() * 1e3);
    result
}

fn print_memory(before: u64) {
    println!("memory={}", memory().saturating_sub(before) as f64 / 1e6);
}

async fn until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "the nodes agree in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
