//! What all rows share: the cluster, the pace of senders and receivers, and the common checks.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_sim::services::Simulation;
use partisan_tokio::membership::{CloseReason, Notification};
use partisan_tokio::settings::{ChannelOptions, Channels, Config, DriverConfig};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, NodeEvent, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::plan::{Overlay, Plan, Way};
use super::situation::Observer;
use super::tally::{Flow, Message, Shutdown, Tally};
use crate::ledger::Ledger;
use crate::support::{MILLISECOND, Outcome, SECOND, name, pass};

/// A monotonic channel.
pub(super) const LATEST: &str = "latest";
/// A label for causal order.
pub(super) const CAUSAL: &str = "causal";
/// A handler whose broadcasts the application stores.
pub(super) const STORE: &str = "store";
/// A second handler with subscribers.
pub(super) const URGENT: &str = "urgent";
/// A run ends if nothing was sent, received or reported for this long. That is enough for the
/// largest payload to cross a slow node, and for an acknowledged message to expire.
const MAX_SILENCE: Duration = Duration::from_secs(90);
/// The shortest deadline of a graceful shutdown: `driver.flush_deadline`.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(5);

pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) ledger: Ledger,
    pub(super) nodes: Vec<Node>,
    /// The neighbors of each node, as of the first send.
    neighbors: Mutex<Vec<Vec<usize>>>,
    tally: Mutex<Tally>,
    observer: Arc<Mutex<Observer>>,
}

/// The messages of one sender, at the rate of the plan.
pub(super) struct Source {
    next: Message,
    count: usize,
    rate: Option<usize>,
    began: Instant,
    observer: Arc<Mutex<Observer>>,
}

/// The pace of one receiver.
pub(super) struct Sink {
    run: Arc<Run>,
    receiver: usize,
    /// The work that is too short for a timer yet.
    pending_work: Duration,
}

impl Run {
    /// Starts the nodes, and waits until the overlay has formed.
    pub(super) async fn start(
        simulation: &Simulation,
        plan: Plan,
        ledger: Ledger,
    ) -> Outcome<Arc<Self>> {
        let network = simulation.network().clone().latency(plan.latency * 9 / 10, plan.latency);
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..plan.nodes {
            let node = start_node(simulation, &plan, number).await?;
            let contact = match plan.overlay {
                Overlay::Line => nodes.last(),
                Overlay::Mesh | Overlay::Star { .. } => nodes.first(),
                Overlay::HyParView | Overlay::Scamp => nodes.get(number / 2),
            };
            if let Some(contact) = contact {
                node.join(contact.spec().as_ref()).await?;
                pass(SECOND).await;
            }
            tokio::spawn(watch_sessions(node.clone(), ledger.clone()));
            nodes.push(node);
        }
        pass(10 * SECOND).await;
        let neighbors = Mutex::new(neighbors_of(&nodes));
        let tally = Mutex::new(Tally::new(plan.nodes));
        let observer = Arc::new(Mutex::new(Observer::new(plan.nodes)));
        let mut run = Self { plan, ledger, nodes, neighbors, tally, observer };
        // With three neighbors, a join can cut off a few nodes, which then need several searches.
        while !(0..run.plan.nodes).all(|number| run.has_path(0, number, |_| true)) {
            if run.plan.overlay != Overlay::HyParView || simulation.elapsed() > 150 * SECOND {
                return Err(format!("the overlay is not connected: {:?}", run.neighbors).into());
            }
            pass(10 * SECOND).await;
            run.neighbors = Mutex::new(neighbors_of(&run.nodes));
        }
        limit_bandwidth(&run.plan, &network);
        if !run.plan.can_split_overlay {
            run.keep_overlay_connected();
        }
        Ok(Arc::new(run))
    }

    /// Runs all senders, and waits until nothing more arrives. `variant` describes the options of
    /// the row.
    pub(super) async fn play<T: Future<Output = Outcome> + Send + 'static>(
        self: &Arc<Self>,
        variant: impl Debug,
        send: impl Fn(Arc<Self>, usize) -> T,
    ) {
        // Subscriptions and memberships spread. A partial view may still change meanwhile.
        pass(10 * SECOND).await;
        *self.neighbors.lock().unwrap() = neighbors_of(&self.nodes);
        self.ledger.note(format!("{variant:?} in {:?}", self.plan));
        let mut senders = JoinSet::new();
        for sender in self.plan.senders.iter().copied() {
            let sending = send(self.clone(), sender);
            let run = self.clone();
            senders.spawn(async move {
                let outcome = sending.await.map_err(|error| format!("n{sender}: {error}"));
                run.ledger.check_ok("no send fails", outcome);
                if !run.plan.stays(sender) {
                    run.shut_down(sender).await;
                }
            });
        }
        let mut last_progress = (0, Instant::now());
        loop {
            pass(SECOND).await;
            while senders.try_join_next().map(Result::unwrap).is_some() {}
            let tally = self.tally();
            if tally.progress != last_progress.0 {
                last_progress = (tally.progress, Instant::now());
            }
            let is_whole = senders.is_empty() && self.receivers().all(|it| tally.backlog(it) == 0);
            // Even after the last arrival, a duplicate or a false report may follow.
            if last_progress.1.elapsed() > if is_whole { 12 * SECOND } else { MAX_SILENCE } {
                break;
            }
        }
        let hanging = || format!("{} senders", senders.len());
        self.ledger.check("no sender hangs", senders.is_empty(), hanging);
    }

    pub(super) fn source(&self, sender: usize) -> Source {
        let next = Message { sender, number: 0 };
        Source {
            next,
            count: self.plan.count,
            rate: self.plan.rate,
            began: Instant::now(),
            observer: self.observer.clone(),
        }
    }

    pub(super) fn sink(self: &Arc<Self>, receiver: usize) -> Sink {
        Sink { run: self.clone(), receiver, pending_work: Duration::ZERO }
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap()
    }

    pub(super) fn observer(&self) -> MutexGuard<'_, Observer> {
        self.observer.lock().unwrap()
    }

    /// The nodes that run until the end.
    pub(super) fn receivers(&self) -> impl Iterator<Item = usize> {
        (0..self.plan.nodes).filter(|number| self.plan.stays(*number))
    }

    pub(super) fn on_accepted(&self, message: Message, receiver: usize) {
        let mut tally = self.tally();
        tally.flows[receiver][message.sender].accepted.push(message.number);
        tally.progress += 1;
    }

    pub(super) fn on_arrived(&self, receiver: usize, payload: &[u8]) {
        assert_eq!(payload.len(), self.plan.size);
        let message = Message::of(payload);
        let mut tally = self.tally();
        let arrived = &mut tally.flows[receiver][message.sender].arrived;
        self.observer().on_arrived(message, arrived.is_empty());
        arrived.push(message.number);
        tally.progress += 1;
    }

    pub(super) fn on_missed(&self, receiver: usize, count: u64) {
        let mut tally = self.tally();
        tally.missed[receiver] += count as usize;
        tally.progress += 1;
    }

    pub(super) fn are_neighbors(&self, one: usize, other: usize) -> bool {
        self.neighbors.lock().unwrap()[one].contains(&other)
    }

    /// Whether messages between two nodes need no relay.
    pub(super) fn is_direct(&self, one: usize, other: usize) -> bool {
        self.plan.has_sessions_on_demand || one == other || self.are_neighbors(one, other)
    }

    /// Whether the overlay has a path between two nodes, on which all others are usable.
    pub(super) fn has_path(
        &self,
        from: usize,
        to: usize,
        is_usable: impl Fn(usize) -> bool,
    ) -> bool {
        let mut reached = BTreeSet::from([from]);
        let mut pending = vec![from];
        let neighbors = self.neighbors.lock().unwrap().clone();
        while let Some(node) = pending.pop() {
            let new = neighbors[node].iter().filter(|it| reached.insert(**it));
            pending.extend(new.filter(|it| is_usable(**it)));
        }
        reached.contains(&to)
    }

    /// Whether the shutdown of a sender ran into its deadline with more than it could have sent.
    /// The rest is then lost, in every row.
    pub(super) fn was_cut_short(&self, sender: usize) -> bool {
        self.tally().shutdowns[sender].is_some_and(|Shutdown { backlog, duration }| {
            duration >= SHUTDOWN_DEADLINE
                && self.plan.time_to_drain(backlog) > SHUTDOWN_DEADLINE / 2
        })
    }

    /// Whether this many messages fit into half of a mailbox.
    pub(super) fn fits_mailbox(&self, messages: usize) -> bool {
        let driver = DriverConfig::default();
        let share = 2 * self.plan.shrink;
        messages <= driver.mailbox_messages / share
            && self.plan.bytes(messages) <= driver.mailbox_bytes / share
    }

    /// Whether a relayed message has enough hops for the longest path.
    pub(super) fn is_within_ttl(&self) -> bool {
        self.plan.nodes <= usize::from(self.nodes[0].config().relay.ttl) + 2
    }

    /// Whether no relay between two nodes can overflow or shut down. A relay cannot overflow if the
    /// messages of all senders fit into half of its send queue.
    pub(super) fn avoids_lossy_relays(&self, sender: usize, receiver: usize) -> bool {
        let queue = DriverConfig::default().lane_queue_bytes / self.plan.shrink;
        let fits_queue = self.plan.bytes(self.plan.total()) <= queue / 2;
        self.is_direct(sender, receiver)
            || fits_queue && self.is_within_ttl() && !self.plan.has_shutdown()
    }

    /// Checks a guarantee for each pair of a sender and a receiver to which it applies. `violation`
    /// describes how a flow violates it.
    pub(super) fn check_flows(
        &self,
        guarantee: &'static str,
        applies: impl Fn(usize, usize) -> bool,
        violation: impl Fn(&Flow) -> Option<String>,
    ) {
        for receiver in self.receivers() {
            for sender in self.plan.senders.iter().filter(|it| applies(**it, receiver)) {
                let tally = self.tally();
                let violation = violation(&tally.flows[receiver][*sender]);
                self.ledger.check(guarantee, violation.is_none(), || {
                    let shutdown = tally.shutdowns[*sender].map(|it| format!(", {it:?}"));
                    let context = shutdown.unwrap_or_default();
                    format!("n{sender} to n{receiver}: {}{context}", violation.unwrap())
                });
            }
        }
    }

    /// Checks that nothing arrives twice, and that everything arrives from a sender at a receiver
    /// for which `is_due` holds.
    pub(super) fn check_deliveries(&self, is_due: impl Fn(usize, usize) -> bool) {
        let doubled = |flow: &Flow| (flow.doubled() > 0).then(|| flow.doubled().to_string());
        self.check_flows("nothing arrives twice", |_, _| true, doubled);
        let applies = |sender, receiver| !self.was_cut_short(sender) && is_due(sender, receiver);
        self.check_flows("what is accepted arrives", applies, |flow| {
            let lost = flow.lost();
            let (first, last) = (lost.first()?, lost.last()?);
            Some(format!("{} of {} are lost, {first} to {last}", lost.len(), flow.accepted.len()))
        });
    }

    pub(super) fn check_order(&self, applies: impl Fn(usize, usize) -> bool) {
        self.check_flows("messages arrive in FIFO order", applies, |flow| {
            let pair = flow.arrived.windows(2).find(|pair| pair[0] > pair[1])?;
            Some(format!("{} arrives before {}", pair[0], pair[1]))
        });
    }

    /// Cancels each shutdown that would disconnect two other nodes.
    fn keep_overlay_connected(&mut self) {
        for sender in std::mem::take(&mut self.plan.stopping) {
            self.plan.stopping.push(sender);
            let root = self.receivers().next().expect("a node that stays");
            let is_reached = |node| self.has_path(root, node, |it| self.plan.stays(it));
            if !(0..self.plan.nodes).all(is_reached) {
                self.plan.stopping.pop();
            }
        }
    }

    async fn shut_down(&self, sender: usize) {
        let mut backlog = self.receivers().map(|it| self.tally().backlog(it)).max().unwrap_or(0);
        // The sender's relayed messages for all receivers may share the lane to one neighbor.
        if self.plan.way == Way::Relayed {
            let own = self.receivers().map(|it| self.tally().flows[it][sender].backlog());
            backlog = backlog.max(own.sum());
        }
        let began = Instant::now();
        self.nodes[sender].shutdown().await;
        self.tally().shutdowns[sender] = Some(Shutdown { backlog, duration: began.elapsed() });
    }
}

impl Source {
    pub(super) async fn next(&mut self) -> Option<Message> {
        let message = self.next;
        if message.number == self.count {
            return None;
        }
        self.next.number += 1;
        if let Some(rate) = self.rate {
            let due = self.began + SECOND * message.number as u32 / rate as u32;
            if due > Instant::now() {
                sleep_until(due).await;
            }
        }
        self.observer.lock().unwrap().on_send(message);
        Some(message)
    }
}

impl Sink {
    /// Records an arrival, and works on it if this receiver is slow.
    pub(super) async fn take(&mut self, payload: &[u8]) {
        self.run.on_arrived(self.receiver, payload);
        self.pending_work += self.run.plan.work_at(self.receiver);
        if self.pending_work >= MILLISECOND {
            let whole = MILLISECOND * self.pending_work.as_millis() as u32;
            self.pending_work -= whole;
            pass(whole).await;
        }
    }
}

pub(super) async fn start_node(
    simulation: &Simulation,
    plan: &Plan,
    number: usize,
) -> Outcome<Node> {
    let mut settings = Settings::new(name(number)).driver(simulation.driver());
    settings.config = config(plan)?;
    plan.apply(number, &mut settings);
    Ok(Node::start(settings).await?)
}

fn config(plan: &Plan) -> Outcome<Config> {
    let monotonic = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
    let channels = Channels::new([(LATEST.parse()?, monotonic)])?;
    let mut config = Config { channels, ..Config::default() };
    config.delivery.labels = vec![CAUSAL.parse()?];
    if plan.has_store_handler {
        let store = HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
        config.broadcast.handlers.insert(STORE.parse()?, store);
    }
    config.broadcast.handlers.insert(URGENT.parse()?, HandlerOptions::default());
    Ok(config)
}

fn neighbors_of(nodes: &[Node]) -> Vec<Vec<usize>> {
    let of_node = |node: &Node| {
        Vec::from_iter((0..nodes.len()).filter(|other| node.is_connected(name(*other).id())))
    };
    nodes.iter().map(of_node).collect()
}

pub(super) fn limit_bandwidth(plan: &Plan, network: &SimulatedNetwork) {
    for from in 0..plan.nodes {
        network.limit_uplink(name(from).id(), plan.uplink);
        for to in (0..plan.nodes).filter(|to| *to != from) {
            network.slow(name(from).id(), name(to).id(), plan.bandwidth_between([from, to]));
        }
    }
}

/// Checks that load alone ends no session.
async fn watch_sessions(node: Node, ledger: Ledger) {
    let mut events = node.events();
    while let Some(event) = events.next().await {
        if let NodeEvent::Notification(Notification::NodeDown { reason, .. }) = event {
            let is_by_load = matches!(
                reason,
                CloseReason::PingTimeout | CloseReason::Stalled | CloseReason::Misbehaved(_)
            );
            let violation = || format!("{}: {reason:?}", node.name());
            ledger.check("no healthy peer is declared dead", !is_by_load, violation);
        }
    }
}
