//! Load spikes on a server, a key or a link, and a subscriber that is frozen or dead.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use partisan_sim::draw::Stream;
use partisan_sim::services::{Rush, RushReport};
use partisan_tokio::behaviour::{AsyncServerProcess, StartOptions};
use partisan_tokio::messaging::{Overflow, SendReliable};
use partisan_tokio::{CallOptions, Node, NodeId, ProcessName, SendOptions, TopicEvent};
use tokio::time::{Instant, timeout};

use super::member::Member;
use super::run::{Phase, Run};
use super::{neighborhood, settle};
use crate::memory::PROBE;
use crate::support::{Clerk, Outcome, SECOND, count_bytes, idle, pass};

/// How many calls per second a [`Clerk`] can handle.
const CLERK_CAPACITY: u32 = 25;
const CLERK_TIMEOUT: Duration = SECOND;
/// The default timeout of calls.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The bandwidth of the overloaded link, in bytes per second.
const SPEED: usize = 500_000;
/// The size of the messages that saturate the link.
const LONG: usize = 25_000;
/// The time that other traffic gets to set up its receivers before the link is saturated.
const PREPARATION: Duration = Duration::from_secs(2);
/// The maximum bytes in flight on one simulated connection.
const MAX_IN_FLIGHT: usize = 256 << 10;
/// The memory budget of a spike, for all nodes and callers together. Two queues of 16 MiB may fill.
const MAX_MEMORY: usize = 40 << 20;
/// A request, its reply or rejection, and its cancellation.
const FRAMES_PER_REQUEST: u64 = 3;
/// How long the frames of the background workload are counted before a spike.
const BASELINE_TIME: Duration = Duration::from_secs(5);

fn clerk() -> ProcessName {
    ProcessName::new("clerk").unwrap()
}

pub(super) async fn begin(member: &Member) -> Outcome {
    let node = &member.node;
    let options = StartOptions::default().name(clerk());
    node.start_server_with(options, AsyncServerProcess::of_async(Clerk(SECOND / CLERK_CAPACITY)))
        .await?;
    // This function accepts a string, and replies with a string of the requested length.
    node.register_function("text", async |(_, length): (String, usize)| {
        Ok::<_, ()>("x".repeat(length))
    })?;
    let other = member.other(&mut member.random("rushes"));
    member.run.simulation.add_rush(of_clerk(node, other));
    Ok(())
}

fn of_clerk(node: &Node, to: NodeId) -> Rush {
    let clerk = node.server::<Clerk>((to, clerk()));
    Rush::new(&format!("a clerk from {}", node.name()), CLERK_CAPACITY, move || {
        let clerk = clerk.clone();
        async move { clerk.call_with(&(), CLERK_TIMEOUT).await }
    })
}

/// What is overloaded in a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scene {
    Server,
    Key,
    Link(Load),
    Subscriber,
    Nothing,
}

impl Scene {
    /// Most scenarios are skipped without sessions on demand, because remote calls need a stable
    /// session.
    pub(super) fn draw(random: &mut Stream, reaches_all: bool) -> Self {
        match random.below(8) {
            0 => Self::Server,
            _ if !reaches_all => Self::Nothing,
            1 => Self::Key,
            2 => Self::Link(Load::Answers),
            3 => Self::Link(Load::Requests),
            4 => Self::Link(Load::Publications),
            5 => Self::Subscriber,
            _ => Self::Nothing,
        }
    }

    pub(super) const fn is_call_spike(self) -> bool {
        matches!(self, Self::Server | Self::Key | Self::Link(Load::Answers | Load::Requests))
    }
}

/// Plays the plan's overload scene on a random node.
pub(super) async fn play(run: &Run, random: &mut Stream) -> Outcome {
    let (node, peers) = neighborhood(run, random)?;
    let peer = &peers[0];
    let is_large = random.one_in(2);
    if run.plan.scene.is_call_spike() {
        let before = run.simulation.frames();
        pass(BASELINE_TIME).await;
        run.records().baseline_frames = run.simulation.frames() - before;
    }

    match run.plan.scene {
        Scene::Server => {
            let rush = of_clerk(&node, if run.plan.reaches_all() { peer.id() } else { node.id() });
            slow_server(run, &rush, if is_large { 50 } else { 3 }, CLERK_TIMEOUT).await;
        }
        Scene::Key => {
            // Not every node of a large cluster runs keyed servers.
            let rushes = run.records().keys.rushes.clone();
            let rush =
                rushes.get(&node.id()).or_else(|| rushes.values().next()).ok_or("no keys")?;
            slow_server(run, rush, if is_large { 20 } else { 3 }, TIMEOUT).await;
        }
        Scene::Link(load) => {
            slow_link(run, (&node, peer), load, if is_large { 6 } else { 2 }).await?;
        }
        Scene::Subscriber => lost_subscriber(run, &node, &peers, random.one_in(2)).await?,
        Scene::Nothing => {}
    }
    Ok(())
}

async fn slow_server(run: &Run, rush: &Rush, times: u32, timeout: Duration) {
    run.enter(Phase::Rush);
    let report = measure(run, rush, times, (timeout, 3 * timeout.max(2 * SECOND))).await;
    run.check("load spike: a server keeps its goodput", report.useful >= 0.8, || {
        format!("{rush:?} x {times}: {report}")
    });
}

/// Runs a load spike, and checks its memory use, its recovery time and its frame count.
async fn measure(
    run: &Run,
    rush: &Rush,
    times: u32,
    (timeout, span): (Duration, Duration),
) -> RushReport {
    (PROBE.reset)();
    let before = (PROBE.in_use)();
    let report = run.simulation.rush(rush, times, span).await;
    let grown = (PROBE.peak)() - before;
    let text = || format!("{rush:?} x {times}: {report}");

    run.check("load spike: memory is bounded", grown <= MAX_MEMORY, || {
        format!("{grown} B; {}", text())
    });
    let has_recovered = report.recovery.is_some_and(|recovery| recovery <= timeout);
    run.check("load spike: all calls work one timeout after it", has_recovered, text);

    // The background workload is random, so allow it a quarter more frames than its baseline.
    let others = run.records().baseline_frames * span.as_secs() / BASELINE_TIME.as_secs();
    let is_cheap = report.frames <= FRAMES_PER_REQUEST * report.requests + others * 5 / 4;
    run.check("load spike: few frames for each request", is_cheap, || {
        format!("{others} without it; {}", text())
    });
    report
}

/// What fills a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    Answers,
    Requests,
    Publications,
}

/// Saturates a link with one kind of traffic, while all other kinds use it too.
async fn slow_link(run: &Run, (from, to): (&Node, &Node), load: Load, times: u32) -> Outcome {
    let network = run.simulation.network();
    let span = 3 * TIMEOUT;
    let (caller, server, request) = match load {
        Load::Answers => (to.clone(), from.id(), (String::new(), LONG)),
        _ => (from.clone(), to.id(), ("x".repeat(LONG), 0)),
    };
    let request = Arc::new(request);
    let rush = Rush::new(&format!("{load:?}"), (SPEED / LONG) as u32, move || {
        let caller = caller.clone();
        let request = request.clone();
        async move { caller.rpc::<_, String>(server, "text", &*request, TIMEOUT).await }
    });
    let fill = async {
        pass(PREPARATION).await;
        if matches!(load, Load::Publications) {
            return publish_all_the_time(from, to, span).await;
        }
        let report = measure(run, &rush, times, (TIMEOUT, span)).await;
        run.check("load spike: a link keeps its goodput", report.useful >= 0.5, || {
            format!("{rush:?} x {times}: {report}")
        });
        Ok(())
    };
    run.enter(Phase::Load);
    network.slow(from.id(), to.id(), Some(SPEED as u64));
    let outcome = tokio::try_join!(biased; fill, check_fairness(run, from, to, load));
    network.slow(from.id(), to.id(), None);
    network.hasten();
    // Let the keyed calls that were queued behind the load complete.
    pass(TIMEOUT + SECOND).await;
    outcome.map(drop)
}

async fn publish_all_the_time(from: &Node, to: &Node, span: Duration) -> Outcome {
    let mut viewer = to.topic::<String>("video").await?.subscribe().await?;
    let topic = from.topic::<String>("video").await?;
    let text = "x".repeat(LONG);

    let view = async { while viewer.recv().await.is_some() {} };
    let publish = async {
        // The loop is bounded, because a publisher without backpressure would stop virtual time.
        for _ in 0..(SPEED * span.as_secs() as usize + MAX_MEMORY) / LONG {
            topic.publish(&text).await?;
        }
        Err("the publisher does not wait for the slow link".into())
    };

    let view = view.map(|()| Err("the topic has ended".into()));
    let ended =
        timeout(span, async { tokio::select!(biased; it = view => it, it = publish => it) });
    ended.await.unwrap_or(Ok(()))
}

/// Sends one small item of each kind over a saturated link, and checks that none is starved.
async fn check_fairness(run: &Run, from: &Node, to: &Node, load: Load) -> Outcome {
    let mut plain = to.register("turn")?;
    let mut inbox = to.inbox()?;
    let mut heard = to.broadcasts("turn", Overflow::DropOldest)?;
    let mut readers = to.topic::<u8>("turn").await?.subscribe().await?;
    let topic = from.topic::<u8>("turn").await?;
    let member = from.spawn(idle).await?;
    let here = from.group("turn").await?;
    let there = to.group("turn").await?;
    pass(PREPARATION + 3 * SECOND).await;

    let message = async {
        from.send(to.id(), &(), &SendOptions::default().destination("turn")?).await?;
        plain.recv().await;
        Outcome::Ok(())
    };
    let call = async {
        // No timeout, because the lane could otherwise shed this call like the others.
        let options = CallOptions::default().no_timeout();
        from.rpc::<_, String>(to.id(), "text", &("", 0_usize), options).await?;
        Ok(())
    };
    let acknowledged = async {
        from.send_reliable(SendReliable::new(to.id(), vec![0])).await?;
        inbox.recv().await;
        Ok(())
    };
    let broadcast = async {
        from.broadcast("turn", &()).await?;
        heard.recv().await;
        Ok(())
    };
    let publication = async {
        topic.publish(&0).await?;
        while !matches!(readers.recv().await, None | Some(TopicEvent::Message(_))) {}
        Ok(())
    };
    let subscription = async {
        to.topic::<u8>("late").await?.subscribe().await?;
        Ok(())
    };
    let join = async {
        here.join(member).await?;
        while there.count().await? == 0 {
            pass(SECOND / 10).await;
        }
        Ok(())
    };

    let kinds = [
        ("load spike: a message is not starved", message.boxed_local()),
        ("load spike: a call is not starved", call.boxed_local()),
        ("load spike: an acknowledged message is not starved", acknowledged.boxed_local()),
        ("load spike: a broadcast is not starved", broadcast.boxed_local()),
        ("load spike: a publication is not starved", publication.boxed_local()),
        ("load spike: a subscription is not starved", subscription.boxed_local()),
        ("load spike: a join is not starved", join.boxed_local()),
    ];

    let max_latency = longest_wait(run, load);
    let time = async |(guarantee, work)| {
        let began = Instant::now();
        let outcome = timeout(6 * TIMEOUT, work).await;
        let is_done = matches!(outcome, Ok(Ok(())));
        let took = began.elapsed();
        run.check(guarantee, is_done && took <= max_latency, || {
            format!("beside {load:?}: {outcome:?} after {took:?} of {max_latency:?}")
        });
    };
    join_all(kinds.map(time)).await;
    Ok(())
}

/// The latency bound: twice the time to drain all queues, plus a second for the background
/// workload. Calls also wait in front of those queues for up to their timeout, and so does any
/// traffic that must not overtake them.
fn longest_wait(run: &Run, load: Load) -> Duration {
    let queued = (run.plan.lane_queue_bytes + MAX_IN_FLIGHT) as f64 / SPEED as f64;
    let calls = if matches!(load, Load::Publications) { Duration::ZERO } else { TIMEOUT };
    Duration::from_secs_f64(2.0 * queued) + SECOND + calls
}

/// Freezes or kills one subscriber's node, and checks that a healthy subscriber is not delayed.
async fn lost_subscriber(run: &Run, node: &Node, peers: &[Node], is_killed: bool) -> Outcome {
    const PUBLICATIONS: u32 = 600;
    let [healthy, lost, ..] = peers else { return Ok(()) };
    let simulation = &run.simulation;
    let text = "x".repeat(5_000);
    let mut reader = healthy.topic::<String>("prices").await?.subscribe().await?;
    let _unread = lost.topic::<String>("prices").await?.subscribe().await?;
    let topic = node.topic::<String>("prices").await?;
    let bytes = count_bytes(simulation.network());

    run.enter(Phase::Unsettled);
    match is_killed {
        true => simulation.kill(lost.id()),
        false => simulation.network().pause(lost.id()),
    }

    let began = Instant::now();
    let longest_gap = Cell::new(Duration::ZERO);
    let publish = async {
        for _ in 0..PUBLICATIONS {
            topic.publish(&text).await?;
            pass(SECOND / 200).await;
        }
        Outcome::Ok(())
    };
    let read = async {
        let mut last = began;
        let mut count = 0;
        while count < PUBLICATIONS {
            let event = timeout(12 * TIMEOUT, reader.recv()).await?.ok_or("the topic has ended")?;
            count += u32::from(matches!(event, TopicEvent::Message(_)));
            longest_gap
                .set(longest_gap.get().max(std::mem::replace(&mut last, Instant::now()).elapsed()));
        }
        Ok(())
    };
    let subscribe = async {
        drop(healthy.topic::<String>("volumes").await?.subscribe().await?);
        Ok(began.elapsed())
    };
    let ((), (), subscribed) = tokio::try_join!(biased; publish, read, subscribe)?;

    let longest_gap = longest_gap.get();
    let copies = bytes.load(Relaxed) / text.len();
    run.check("topics: a lost node blocks no other", longest_gap < SECOND, || {
        format!("{longest_gap:?}")
    });
    run.check("topics: a lost node blocks no subscription", subscribed < SECOND, || {
        format!("{subscribed:?}")
    });
    let is_cheap = copies <= 2 * PUBLICATIONS as usize;
    run.check("topics: one copy for each node", is_cheap, || format!("{copies} copies"));

    match is_killed {
        true => simulation.restart(lost.id()),
        false => simulation.network().resume(lost.id()),
    }
    settle(run, run.plan.lease_length + 3 * SECOND).await
}
