//! Presence values that no broadcast has brought: a node soon finds a peer that has them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use partisan_proto::messaging::interposition::{Passing, Side, Verdict};
use partisan_proto::processes::groups::MemberChange;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, Settings};
use tokio::time::{Instant, timeout};

use crate::support::{HOUR, MINUTE, Outcome, SECOND, contact, count_bytes, id, ms, name, pass};

const GROUP: &str = "lobby";
const VALUE_BYTES: usize = 1_000;
/// The values of this many members fill more than one page, so no greeting carries them.
const MEMBERS: usize = 40;
/// After this long, no broadcast cache replays the values to a new node.
const CACHE_TIME: Duration = Duration::from_secs(150);

#[test]
fn values_and_the_roster_cross_a_chain_or_a_ring_whatever_the_order_of_its_starts() {
    run(0..tier::pick(2, 100), async |simulation, random| {
        let latency = draw_latency(&simulation, random, ms(1));
        let count = if random.one_in(4) { 3 } else { 4 + random.below(tier::pick(2, 9)) };
        let is_ring = random.one_in(3);
        let interval = ms([0, 20, 300][random.below(3)]);
        let owners = [0, random.below(count)];

        let mut unstarted = Vec::from_iter(0..count);
        let mut nodes = Vec::new();
        let mut members = Vec::new();
        while !unstarted.is_empty() {
            let number = unstarted.remove(random.below(unstarted.len()));
            let settings = format!("config.roster = true\n{}", in_line(number, count, is_ring));
            let node = start(&simulation, number, &settings).await?;
            if owners.contains(&number) {
                members.extend(add_members(&node, MEMBERS).await?);
            }
            nodes.push(node);
            pass(interval).await;
        }

        // At each hop, a request may go to the wrong side or come too early, and its backoff grows.
        let max_time = SECOND + (ms(700) + 14 * latency) * count as u32;
        within(max_time, async {
            for node in &nodes {
                await_values(node, &members).await?;
                while node.roster().await?.len() < count {
                    pass(ms(50)).await;
                }
            }
            Ok(())
        })
        .await
    });
}

#[test]
#[ignore = "long tier"]
fn a_node_that_joins_while_values_keep_changing_soon_has_the_standing_ones() {
    run(0..tier::pick(4, 40), async |simulation, random| {
        let latency = draw_latency(&simulation, random, ms(40));
        let count = 3 + random.below(4);
        let mut nodes = Vec::new();
        for number in 0..count - 1 {
            let node = start(&simulation, number, "").await?;
            if number > 0 {
                node.join(contact(0)).await?;
            }
            nodes.push(node);
        }
        let members = add_members(&nodes[0], MEMBERS).await?;
        // The record fills several pages, so the joiner's contact is its source when the owner connects.
        for number in 0..1_100 * (1 + random.below(4)) {
            nodes[0].group(&number.to_string()).await?.join(members[0].id()).await?;
        }
        pass(CACHE_TIME).await;

        // Each answer of another node lacks the changes of the last hop. They may be more than a long gap.
        let batch = [1, 20][random.below(2)];
        let writer = tokio::spawn(keep_changing(nodes[0].clone(), latency / 3, batch));
        let joiner = start(&simulation, count - 1, "").await?;
        joiner.join(contact(count - 2)).await?;

        let outcome = within(SECOND + 40 * latency, await_values(&joiner, &members)).await;
        writer.abort();
        outcome
    });
}

#[test]
#[ignore = "long tier"]
fn an_owner_that_is_cut_off_before_its_first_page_does_not_hold_up_a_joining_node() {
    run(0..tier::pick(4, 40), async |simulation, random| {
        let latency = draw_latency(&simulation, random, ms(20));
        let is_ring = true;
        let owner = start(&simulation, 0, &in_line(0, 3, is_ring)).await?;
        let other = start(&simulation, 1, &in_line(1, 3, is_ring)).await?;
        let mut members = add_members(&owner, MEMBERS).await?;
        members.extend(add_members(&other, 8 * MEMBERS).await?);
        pass(CACHE_TIME).await;

        let network = simulation.network().clone();
        let was_cut = Arc::new(AtomicBool::new(false));
        let is_cut = was_cut.clone();
        owner.interpose("cut", move |passing: &Passing<'_>| {
            let sent_bytes = if passing.side == Side::Sending { passing.payload.len() } else { 0 };
            match sent_bytes / VALUE_BYTES {
                0 => {}
                // The other node's list of members comes first. If the owner's did, it would be asked
                // for the other's values too, and those would wait until its page is overdue.
                1..20 => return Verdict::Delay(latency),
                _ if is_cut.swap(true, Relaxed) => {}
                _ => network.cut(id(0), id(2)),
            }
            Verdict::Pass
        });
        let joiner = start(&simulation, 2, &in_line(2, 3, is_ring)).await?;
        within(SECOND + 50 * latency, await_values(&joiner, &members)).await?;
        assert!(was_cut.load(Relaxed), "the owner has sent no page");
        Ok(())
    });
}

#[test]
fn an_owner_that_has_served_a_joining_node_does_not_repeat_its_values_when_it_stops() {
    run(0..tier::pick(2, 40), async |simulation, random| {
        let latency = draw_latency(&simulation, random, ms(20));
        let count = 4 + random.below(3);
        let owner = start(&simulation, 0, "").await?;
        let mut others = Vec::new();
        for number in 1..count - 1 {
            let node = start(&simulation, number, "").await?;
            node.join(contact(0)).await?;
            others.push(node);
        }
        if simulation.seed() % 2 == 1 {
            owner.broadcast("default", "long ago").await?;
        }
        pass(CACHE_TIME).await;

        // The joiner fetches these broadcasts, which exceed its first fetch window.
        let joiner = start(&simulation, count - 1, "").await?;
        let members = add_members(&owner, 4 * MEMBERS).await?;
        joiner.join(contact(0)).await?;
        await_values(&joiner, &members).await?;
        pass(2 * SECOND).await;

        // After the loss of a neighbor, the handover bypasses the tree.
        others[0].shutdown().await;
        pass(2 * latency).await;
        let bytes = count_bytes(simulation.network());
        let began = Instant::now();
        owner.shutdown().await;
        assert!(began.elapsed() < 3 * latency, "the shutdown has waited for acknowledgments");
        let bytes = bytes.load(Relaxed);
        assert!(bytes < MEMBERS * VALUE_BYTES, "the shutdown has sent {bytes} bytes");
        Ok(())
    });
}

fn run(seeds: Range<u64>, test: impl AsyncFn(Simulation, &mut Stream) -> Outcome + Sync) {
    Sweep::new(seeds).once().deadline(HOUR).run(async |simulation: Simulation| {
        let mut random = Stream::new(simulation.seed(), Label::Bootstrap, 0);
        test(simulation, &mut random).await
    });
}

/// Draws the one-way latency, and gives it to the network.
fn draw_latency(simulation: &Simulation, random: &mut Stream, min: Duration) -> Duration {
    let latency = ms([1, 5, 20, 60, 100, 150][random.below(6)]).max(min);
    _ = simulation.network().clone().latency(latency, latency * 11 / 10);
    latency
}

/// The settings of a node in a static chain of `count` nodes.
fn in_line(number: usize, count: usize, is_ring: bool) -> String {
    let is_peer = |other: &usize| match other.abs_diff(number) {
        1 => true,
        distance => is_ring && distance == count - 1,
    };
    let entry = |other| format!("{{ name = '{}', addresses = ['h{other}:9000'] }}", name(other));
    let peers = Vec::from_iter((0..count).filter(is_peer).map(entry));
    format!("config.manager.static.peers = [{}]", peers.join(", "))
}

/// Starts a node and its group server.
async fn start(simulation: &Simulation, number: usize, settings: &str) -> Outcome<Node> {
    let text = format!("name = '{}'\nlisten = ['0.0.0.0:9000']\n{settings}", name(number));
    let mut settings = Settings::from_toml(&text)?;
    settings.driver = simulation.driver();
    let node = Node::start(settings).await?;
    node.group(GROUP).await?;
    Ok(node)
}

async fn add_members(node: &Node, count: usize) -> Outcome<Vec<Process>> {
    let group = node.group(GROUP).await?;
    let mut members = Vec::new();
    for _ in 0..count {
        let member = node.attach(SpawnOptions::default()).await?;
        group.join_with(member.id(), &"v".repeat(VALUE_BYTES)).await?;
        members.push(member);
    }
    Ok(members)
}

/// Changes the value of one more member `batch` times in each interval.
async fn keep_changing(node: Node, interval: Duration, batch: u32) -> Outcome {
    let group = node.group(GROUP).await?;
    let member = node.attach(SpawnOptions::default()).await?;
    for number in 1_u32.. {
        group.join_with(member.id(), &number).await?;
        if number % batch == 0 {
            pass(interval).await;
        }
    }
    Ok(())
}

async fn await_values(node: &Node, members: &[Process]) -> Outcome {
    let mut missing = BTreeSet::from_iter(members.iter().map(Process::id));
    let mut changes = node.group(GROUP).await?.changes().await?;
    while !missing.is_empty() {
        let change = changes.recv().await.ok_or("the node has stopped")?;
        if let MemberChange::Joined(member, Some(_)) | MemberChange::Changed(member, _) = change {
            missing.remove(&member);
        }
    }
    Ok(())
}

/// Fails with the time that the wait took, if that is more than `max_time`.
async fn within(max_time: Duration, wait: impl Future<Output = Outcome>) -> Outcome {
    let began = Instant::now();
    timeout(MINUTE, wait).await??;
    assert!(began.elapsed() <= max_time, "{:?} instead of at most {max_time:?}", began.elapsed());
    Ok(())
}
