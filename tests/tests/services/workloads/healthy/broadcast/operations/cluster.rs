//! Plays a scenario, and records the messages and the overlay. Times count from the first send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use partisan_sim::services::Simulation;
use partisan_tokio::Node;
use partisan_tokio::messaging::{Broadcast, Overflow};
use tokio::time::{Instant, sleep_until};

use super::scenario::{Operation, Scenario};
use crate::ledger::Ledger;
use crate::support::{Outcome, SECOND, ms, name, pass};
use crate::workloads::healthy::plan::Overlay;
use crate::workloads::healthy::run::{Run, URGENT, limit_bandwidth, start_node};
use crate::workloads::healthy::tally::Message;

pub(super) const HANDLERS: [&str; 2] = ["default", URGENT];
/// The interval between two samples of the overlay.
pub(super) const TICK: Duration = ms(100);
/// A shorter hang is no reason to skip a node.
const MIN_SKIPPED_HANG: Duration = Duration::from_secs(2);
/// How long the cluster may take to detect a crash, or to recover from a hang.
const RECOVERY: Duration = Duration::from_secs(10);
/// A run ends after this long without an arrival. A report may take 10 s, and 0.5 s for each hop.
const MAX_SILENCE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bulk,
    Urgent,
    /// A message of the urgent sender to the default handler.
    Rare,
}

pub(super) struct Sent {
    /// The index of the incarnation.
    pub(super) sender: usize,
    pub(super) kind: Kind,
    pub(super) size: usize,
    pub(super) called_at: Duration,
    pub(super) is_accepted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Stopped,
    Crashed,
}

pub(super) struct Incarnation {
    pub(super) number: usize,
    pub(super) node: Node,
    pub(super) state: State,
    /// Its links do not count before this time, because of a hang.
    skipped_until: Duration,
    /// When its subscribers took which message, in that order.
    pub(super) arrivals: Vec<(Duration, usize)>,
    /// The reported losses by handler.
    pub(super) missed: BTreeMap<&'static str, usize>,
    pub(super) first_linked_at: Option<Duration>,
    /// Its running neighbors, and since when. After a shutdown, the last ones.
    pub(super) links: BTreeMap<usize, Duration>,
    /// The incarnations to which those links lead, and since when without interruption.
    pub(super) paths: BTreeMap<usize, Duration>,
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) incarnations: Vec<Incarnation>,
    pub(super) sent: Vec<Sent>,
    /// The samples at which a hang, a crash or a split of the overlay explains a wait.
    pub(super) disturbed: Vec<Duration>,
    disturbed_until: Duration,
    active_at: Duration,
    /// The number of calls of `broadcast` that have not returned.
    pub(super) pending_calls: usize,
}

struct Cluster {
    scenario: Scenario,
    ledger: Ledger,
    began: Instant,
    record: Mutex<Record>,
}

pub(super) async fn play(
    simulation: &Simulation,
    scenario: &Scenario,
    ledger: &Ledger,
) -> Outcome<Record> {
    // The run's own check that no peer is declared dead does not apply.
    let run = Run::start(simulation, scenario.plan(scenario.nodes), Ledger::new()).await?;
    let cluster = Arc::new(Cluster {
        scenario: scenario.clone(),
        ledger: ledger.clone(),
        began: Instant::now(),
        record: Mutex::default(),
    });
    for (number, node) in run.nodes.iter().enumerate() {
        cluster.add(number, node)?;
    }
    cluster.record().sample(Duration::ZERO);
    tokio::spawn(cluster.clone().watch_overlay());

    for (delay, operation) in &scenario.operations {
        pass(*delay).await;
        cluster.operate(simulation, *operation).await?;
    }

    let end = cluster.now().max(scenario.duration);
    while cluster.now() < end.max(cluster.record().active_at) + MAX_SILENCE {
        pass(SECOND).await;
    }
    Ok(std::mem::take(&mut cluster.record()))
}

impl Kind {
    pub(super) fn handler(self) -> &'static str {
        HANDLERS[usize::from(self == Self::Urgent)]
    }
}

impl Cluster {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    async fn watch_overlay(self: Arc<Self>) {
        loop {
            pass(TICK).await;
            self.record().sample(self.now());
        }
    }

    async fn operate(self: &Arc<Self>, simulation: &Simulation, operation: Operation) -> Outcome {
        let network = simulation.network();
        match operation {
            Operation::Restart(number, downtime) => {
                self.record().latest(number).state = State::Stopped;
                network.terminate(name(number).id()).await;
                pass(downtime).await;
                self.join(simulation, number).await?;
            }
            Operation::Hang(number, span) => {
                self.record().disturbed_until = self.now() + span + RECOVERY;
                if span >= MIN_SKIPPED_HANG {
                    self.record().latest(number).skipped_until = self.end_of_skip(number, span);
                }
                network.pause(name(number).id());
                pass(span).await;
                network.resume(name(number).id());
            }
            Operation::Join(number) => {
                limit_bandwidth(&self.scenario.plan(number + 1), network);
                self.join(simulation, number).await?;
            }
            Operation::Crash(number) => {
                self.record().disturbed_until = self.now() + RECOVERY;
                self.record().latest(number).state = State::Crashed;
                network.crash(name(number).id());
            }
        }
        Ok(())
    }

    /// Until when a node may be skipped that begins to hang now. That ends when it has caught up, or
    /// when its neighbors have measured that its link is fast again.
    fn end_of_skip(&self, number: usize, span: Duration) -> Duration {
        let resumes_at = self.now() + span;
        if self.scenario.has_spare_bandwidth() && self.scenario.slow_subscriber != Some(number) {
            resumes_at
        } else {
            resumes_at + RECOVERY / 2
        }
    }

    async fn join(self: &Arc<Self>, simulation: &Simulation, number: usize) -> Outcome {
        let mut contacts = Vec::new();
        for (_, other) in self.record().running() {
            let is_contact = match self.scenario.overlay {
                Overlay::Line => number.abs_diff(other.number) == 1,
                Overlay::Star { servers } => number.min(other.number) < servers,
                Overlay::Mesh | Overlay::HyParView | Overlay::Scamp => contacts.is_empty(),
            };
            contacts.extend(is_contact.then(|| other.node.spec()));
        }

        let node = start_node(simulation, &self.scenario.plan(number + 1), number).await?;
        self.add(number, &node)?;
        for contact in contacts {
            node.join(contact.as_ref()).await?;
        }
        Ok(())
    }

    /// Starts the subscribers and the senders of a new incarnation.
    fn add(self: &Arc<Self>, number: usize, node: &Node) -> Outcome {
        let index = self.record().incarnations.len();
        self.record().incarnations.push(Incarnation {
            number,
            node: node.clone(),
            state: State::Running,
            skipped_until: Duration::ZERO,
            arrivals: Vec::new(),
            missed: HANDLERS.map(|handler| (handler, 0)).into(),
            first_linked_at: None,
            links: BTreeMap::new(),
            paths: BTreeMap::new(),
        });

        for handler in HANDLERS {
            let mut broadcasts = node.broadcasts(handler, Overflow::Wait)?;
            let is_slow = handler != URGENT && self.scenario.slow_subscriber == Some(number);
            let cluster = self.clone();
            tokio::spawn(async move {
                while let Some(broadcast) = broadcasts.recv().await {
                    cluster.record().on_broadcast(cluster.now(), index, handler, broadcast);
                    if is_slow && cluster.now() < cluster.scenario.duration {
                        pass(SECOND / 10).await;
                    }
                }
            });
        }

        if self.scenario.senders.contains(&number) {
            let interval = self.scenario.rate.map_or(Duration::ZERO, |rate| SECOND / rate as u32);
            tokio::spawn(self.clone().send(index, Kind::Bulk, self.scenario.size, interval));
        }
        if self.scenario.urgent_sender == Some(number) {
            tokio::spawn(self.clone().send(index, Kind::Urgent, 100, SECOND / 10));
            tokio::spawn(self.clone().send(index, Kind::Rare, 100, 10 * SECOND));
        }
        Ok(())
    }

    async fn send(self: Arc<Self>, sender: usize, kind: Kind, size: usize, interval: Duration) {
        let node = self.record().incarnations[sender].node.clone();
        let has_ended = || self.record().incarnations[sender].state != State::Running;
        while self.now() < self.scenario.duration && !has_ended() {
            // Nothing would hold back a plain loop on a node without neighbors.
            if node.neighbors().is_empty() {
                pass(TICK).await;
                continue;
            }

            let called_at = self.now();
            let number = self.record().sent.len();
            let payload = Message { sender, number }.payload(size).into();
            self.record().sent.push(Sent { sender, kind, size, called_at, is_accepted: false });
            self.record().pending_calls += 1;
            let outcome = node.broadcast_bytes(kind.handler(), Bytes::new(), payload).await;
            self.record().pending_calls -= 1;
            self.ledger
                .check("no send fails", outcome.is_ok() || has_ended(), || format!("{outcome:?}"));
            if outcome.is_err() {
                return;
            }

            self.record().sent[number].is_accepted = true;
            if self.now() < called_at + interval {
                sleep_until(self.began + called_at + interval).await;
            }
        }
    }
}

impl Record {
    pub(super) fn running(&self) -> impl Iterator<Item = (usize, &Incarnation)> {
        self.incarnations.iter().enumerate().filter(|(_, it)| it.state == State::Running)
    }

    fn latest(&mut self, number: usize) -> &mut Incarnation {
        self.incarnations.iter_mut().rfind(|it| it.number == number).unwrap()
    }

    fn on_broadcast(
        &mut self,
        now: Duration,
        index: usize,
        handler: &'static str,
        broadcast: Broadcast,
    ) {
        let Incarnation { arrivals, missed, .. } = &mut self.incarnations[index];
        match broadcast {
            Broadcast::Message(it) => arrivals.push((now, Message::of(it.payload()).number)),
            Broadcast::Missed(count) => *missed.entry(handler).or_default() += count as usize,
        }
        self.active_at = now;
    }

    /// Updates the links and the paths. A link counts only if both ends run and know of it.
    fn sample(&mut self, now: Duration) {
        let knows = |one: &Node, other: &Node| one.neighbors().contains(&other.instance());
        let links_of = |one: &Incarnation| {
            let is_linked = |(index, other): &(usize, &Incarnation)| match one.state {
                _ if now < one.skipped_until.max(other.skipped_until) => false,
                State::Running => knows(&one.node, &other.node) && knows(&other.node, &one.node),
                State::Stopped => one.links.contains_key(index),
                State::Crashed => false,
            };
            BTreeSet::from_iter(self.running().filter(is_linked).map(|(index, _)| index))
        };
        let links = Vec::from_iter(self.incarnations.iter().map(links_of));

        for (index, incarnation) in self.incarnations.iter_mut().enumerate() {
            let mut reached = BTreeSet::from([index]);
            let mut pending = vec![index];
            while let Some(next) = pending.pop() {
                pending.extend(links[next].iter().filter(|it| reached.insert(**it)));
            }
            for (since, current) in
                [(&mut incarnation.links, &links[index]), (&mut incarnation.paths, &reached)]
            {
                *since = current.iter().map(|it| (*it, *since.get(it).unwrap_or(&now))).collect();
            }
            if !incarnation.links.is_empty() {
                incarnation.first_linked_at.get_or_insert(now);
            }
        }

        let is_split = self.running().any(|(_, it)| it.paths.len() < self.running().count());
        if is_split || now < self.disturbed_until {
            self.disturbed.push(now);
        }
    }
}
