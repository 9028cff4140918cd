//! The scenes in which a partition heals, and one side lacks a backlog of broadcasts.
//!
//! That side is one node on a LAN, or a site behind a link that all its nodes share. The backlog has one or
//! many senders, and small or large messages. Live broadcasts and calls go on after the heal. The bounds are
//! absolute, because a run without a limit can have the same faults.

mod scene;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::{NetworkEvent, SimulatedNetwork};
use tokio::time::{Instant, sleep_until};

use self::scene::Scene;
use super::SLACK;
use crate::ledger::{self, Ledger};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, ms, pass, range};

/// A partition lasts this long before the backlog begins, so that its sessions have ended.
const DETECTION_TIME: Duration = Duration::from_secs(45);
/// The backlog is sent within this time.
const SENDING_TIME: Duration = Duration::from_secs(15);
const LIVE_INTERVAL: Duration = ms(100);
/// How many joiners run at a time.
const JOINERS: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time at which a live broadcast was sent, and the padding of one of the backlog.
type Item = (Option<Duration>, String);

/// What a node has received.
#[derive(Default)]
struct Inbox {
    backlog: usize,
    /// When each live broadcast was sent, and its delay.
    live: Vec<(Duration, Duration)>,
}

struct Run {
    scene: Scene,
    network: SimulatedNetwork,
    ledger: Ledger,
    nodes: Vec<Node>,
    inboxes: Vec<Arc<Mutex<Inbox>>>,
}

#[test]
#[ignore = "long tier"]
fn a_backlog_is_fetched_about_once_and_disturbs_no_other_traffic() {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(12, 30, 200));
    ledger::sweep(Sweep::new(seeds).deadline(HOUR), play);
}

#[test]
#[ignore = "long tier"]
fn a_backlog_arrives_even_if_its_transfer_outlasts_the_age_limit() {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(6, 18, 100));
    ledger::sweep(Sweep::new(seeds).deadline(2 * HOUR), async |simulation, ledger| {
        let run = Run::prepare(Scene::draw_slow(simulation.seed()), &simulation, ledger).await?;
        run.check_slow_repair().await;
        run.end()
    });
}

pub(crate) async fn play(simulation: Simulation, ledger: Ledger) -> Outcome {
    let run = Run::prepare(Scene::draw(simulation.seed()), &simulation, ledger).await?;
    tokio::try_join!(run.check_repair(), run.check_joiners())?;
    run.end()
}

impl Run {
    /// Starts the nodes, and lets the far ones miss the backlog.
    async fn prepare(scene: Scene, simulation: &Simulation, ledger: Ledger) -> Outcome<Self> {
        ledger.note(format!("{scene:?}"));
        let network = SimulatedNetwork::new(simulation.seed()).latency(ms(1), ms(1));
        let mut run = Self { scene, network, ledger, nodes: Vec::new(), inboxes: Vec::new() };
        for number in 0..scene.near + scene.far {
            let (node, inbox) = run.start(number).await?;
            run.nodes.push(node);
            run.inboxes.push(inbox);
        }
        scene.limit(&run.network);
        pass(10 * SECOND).await;

        run.miss_backlog().await?;
        Ok(run)
    }

    fn end(self) -> Outcome {
        self.nodes.iter().for_each(|node| self.network.kill(node.id()));
        Ok(())
    }

    async fn start(&self, number: usize) -> Outcome<(Node, Arc<Mutex<Inbox>>)> {
        let node = self.scene.start(&self.network, number).await?;
        node.register_function("ping", async |(): ()| Ok::<(), ()>(()))?;
        let mut broadcasts = node.broadcasts("default", Overflow::Wait)?;
        let inbox = Arc::<Mutex<Inbox>>::default();
        let (filled, clock) = (inbox.clone(), self.ledger.clone());
        tokio::spawn(async move {
            while let Some(broadcast) = broadcasts.recv().await {
                let Broadcast::Message(message) = broadcast else { continue };
                match message.decode::<Item>().unwrap() {
                    (Some(sent), _) => filled.lock().unwrap().live.push((sent, clock.now() - sent)),
                    (None, _) => filled.lock().unwrap().backlog += 1,
                }
            }
        });
        Ok((node, inbox))
    }

    async fn send_live(&self, sender: usize) -> Outcome {
        let item: Item = (Some(self.ledger.now()), String::new());
        self.nodes[sender].broadcast("default", &item).await?;
        Ok(())
    }

    async fn miss_backlog(&self) -> Outcome {
        let Scene { senders, count, size, .. } = self.scene;
        for sender in 0..senders {
            self.send_live(sender).await?;
        }
        pass(2 * SECOND).await;

        for near in self.scene.near_ids() {
            self.scene.far_ids().into_iter().for_each(|far| self.network.cut(near, far));
        }
        pass(DETECTION_TIME).await;
        let item: Item = (None, "x".repeat(size));
        for number in 0..count {
            self.nodes[number % senders].broadcast("default", &item).await?;
            pass(SENDING_TIME / count as u32).await;
        }
        pass(8 * SECOND).await;
        Ok(())
    }

    /// Heals the partition, and sends live broadcasts and calls until ten seconds after the repair.
    async fn check_repair(&self) -> Outcome {
        let Self { scene, ledger, .. } = self;
        let bytes = self.count_bytes_to_far_nodes();
        self.network.heal();
        ledger.note("the partition heals");

        let deadline = ledger.now() + 3 * MINUTE;
        let received = || self.inboxes[scene.near..].iter().map(|it| it.lock().unwrap().backlog);
        let (mut began, mut ended) = (None, None);
        let mut calls = Vec::new();
        while ledger.now() < ended.map_or(deadline, |at| at + 10 * SECOND) {
            self.send_live(0).await?;
            calls.extend(self.call_far_node(calls.len()));
            pass(LIVE_INTERVAL).await;
            if received().all(|count| count > 0) {
                began.get_or_insert_with(|| ledger.now());
            }
            if received().all(|count| count == scene.count) {
                ended.get_or_insert_with(|| ledger.now());
            }
        }
        let bytes = *bytes.lock().unwrap();
        pass(CALL_TIMEOUT).await;

        ledger.check("the backlog arrives", ended.is_some(), || {
            format!("the far nodes have {:?}", Vec::from_iter(received()))
        });
        let copies = bytes as f64 / (scene.count * scene.size * scene.far) as f64;
        ledger.check("a node is sent at most 1.5 copies", copies <= 1.5, || {
            format!("{copies:.2} copies")
        });
        let mut failed = 0;
        for call in calls {
            failed += usize::from(!call.await?);
        }
        ledger.check("no call fails beside a repair", failed == 0, || format!("{failed} fail"));

        let Some((began, ended)) = began.zip(ended) else { return Ok(()) };
        let max_time = SLACK + Duration::from_secs_f64(2.0 * bytes as f64 / scene.speed() as f64);
        ledger.check(
            "a repair takes only the time of its bytes",
            ended - began <= max_time,
            || format!("{:?} instead of at most {max_time:.1?}", ended - began),
        );
        let delay = self.longest_delay_from(ended);
        ledger.check("live broadcasts do not stall after a repair", delay <= SECOND, || {
            format!("one takes {delay:?}")
        });
        Ok(())
    }

    /// Heals the partition, and waits for as long as the link takes for three copies of the backlog.
    async fn check_slow_repair(&self) {
        let Self { scene, ledger, .. } = self;
        self.network.heal();
        let seconds = 3 * (scene.count * scene.size) as u64 / scene.speed();
        let deadline = ledger.now() + Duration::from_secs(seconds);
        let received = || self.inboxes[scene.near].lock().unwrap().backlog;
        while received() < scene.count && ledger.now() < deadline {
            pass(SECOND).await;
        }
        ledger.check("the backlog arrives", received() == scene.count, || {
            format!("the far node has {}", received())
        });
    }

    /// Calls the far nodes in turn, if they are connected. The task returns whether the call has succeeded.
    fn call_far_node(&self, turn: usize) -> Option<tokio::task::JoinHandle<bool>> {
        let caller = self.nodes[turn % self.scene.near].clone();
        let far = self.scene.far_ids();
        let callee =
            *far.iter().cycle().skip(turn).take(far.len()).find(|it| caller.is_connected(**it))?;
        Some(tokio::spawn(async move {
            caller.rpc::<(), ()>(callee, "ping", &(), CALL_TIMEOUT).await.is_ok()
        }))
    }

    /// The longest delay of the live broadcasts that were sent from this time on.
    fn longest_delay_from(&self, time: Duration) -> Duration {
        let delays_at = |inbox: &Arc<Mutex<Inbox>>| {
            let live = &inbox.lock().unwrap().live;
            Vec::from_iter(live.iter().filter(|(sent, _)| *sent >= time).map(|(_, delay)| *delay))
        };
        let all = Vec::from_iter(self.inboxes.iter().map(delays_at));
        if all.iter().any(|delays| delays.len() < all[0].len()) {
            return Duration::MAX;
        }
        all.into_iter().flatten().max().unwrap_or_default()
    }

    /// Lets a node join each second and leave again, until the backlog must have expired everywhere.
    async fn check_joiners(&self) -> Outcome {
        if !self.scene.has_joins {
            return Ok(());
        }
        let end = Instant::now() + 3 * Config::default().broadcast.cache.age;
        let mut joiners = VecDeque::new();
        let mut received = Vec::new();
        for number in self.nodes.len().. {
            let next = Instant::now() + SECOND;
            if next > end {
                break;
            }
            joiners.push_back(self.start(number).await?);
            if joiners.len() > JOINERS
                && let Some((node, inbox)) = joiners.pop_front()
            {
                received.push(inbox.lock().unwrap().backlog);
                tokio::spawn(async move { node.shutdown().await });
            }
            sleep_until(next).await;
        }
        joiners.iter().for_each(|(node, _)| self.network.kill(node.id()));

        let last = &received[received.len() - 10..];
        self.ledger.check(
            "early joiners get the history",
            received[..60].iter().any(|it| *it > 0),
            String::new,
        );
        self.ledger.check("joiners keep no broadcast alive", last == [0; 10], || {
            format!("the last ones get {last:?}")
        });
        Ok(())
    }

    /// Counts the bytes that the near nodes send to the far ones from now on.
    fn count_bytes_to_far_nodes(&self) -> Arc<Mutex<usize>> {
        let bytes = Arc::<Mutex<usize>>::default();
        let counted = bytes.clone();
        let (near, far) = (self.scene.near_ids(), self.scene.far_ids());
        self.network.observe(move |_, event| {
            if let NetworkEvent::Sent { from, to, data, .. } = event
                && near.contains(&from)
                && far.contains(&to)
            {
                *counted.lock().unwrap() += data.len();
            }
        });
        bytes
    }
}
