//! Acknowledged, ordered and causal messages, the newest value of a monotonic channel, and
//! broadcasts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_tokio::membership::{CommandError, Instance};
use partisan_tokio::messaging::{
    Broadcast, Broadcasts, ChannelId, Destination, Overflow, SendReliable,
};
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{Mailbox, Node, NodeId, ProcessName, SendError, SendOptions};
use tokio::time::Instant;

use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND, pass};

/// The receiver of acknowledged messages.
const ORDERS: &str = "orders";

/// A vector clock: for each sender, the number of its latest known causal message.
type Clock = BTreeMap<Instance, usize>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Acknowledged,
    Ordered,
    Causal,
}

/// A message of `send_reliable`. Its payload is its number.
#[derive(Debug)]
struct Order {
    kind: Kind,
    from: Instance,
    to: NodeId,
    sent: Instant,
    /// The sender's vector clock, including this message.
    past: Clock,
    /// The time by which the receiver must have read it. `None` unless it was acknowledged.
    read_by: Option<Instant>,
    /// The incarnations (`Member::start`) that received it.
    receivers: Vec<u32>,
    is_overtaken: bool,
}

/// A broadcast. Its payload begins with its number.
#[derive(Debug)]
struct SentBroadcast {
    origin: u32,
    /// When `broadcast` returned `Ok`.
    sent: Option<Instant>,
    receivers: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    orders: Vec<Order>,
    clocks: BTreeMap<Instance, Clock>,
    /// For each sender and receiving incarnation, the last ordered message that was received.
    last_ordered: BTreeMap<(Instance, u32), usize>,
    /// When receivers exited, which loses the contents of their mailboxes.
    ends: Vec<(NodeId, Instant)>,
    broadcasts: Vec<SentBroadcast>,
    /// The latest incarnation of each node, and when it subscribed.
    subscribers: BTreeMap<NodeId, (u32, Instant)>,
}

impl Record {
    /// Excuses the earlier broadcasts of a node that left during faults, as if it had crashed.
    pub(super) fn on_left(&mut self, node: NodeId) {
        let (start, _) = self.subscribers[&node];
        self.broadcasts.iter_mut().filter(|it| it.origin == start).for_each(|it| it.sent = None);
    }
}

pub(super) async fn begin(member: &Member) -> Outcome {
    let node = &member.node;
    let broadcasts = member.node.broadcasts("default", Overflow::Wait)?;
    member.run.records().messages.subscribers.insert(node.id(), (member.start, Instant::now()));
    member.spawn(|member| receive_broadcasts(member, broadcasts)).await?;
    member.spawn(announce).await?;
    member.spawn(send_orders).await?;

    if let Some(channel) = node.channel("level") {
        let mailbox = node.register("level")?;
        member.spawn(|member| read_levels(member, mailbox)).await?;
        member.spawn(move |member| send_levels(member, channel)).await?;
    }

    // The receiver starts late, so that messages may arrive before it exists.
    let load_data = async |member: Member| {
        pass(SECOND / 2).await;
        let options = SpawnOptions::default().name(ProcessName::new(ORDERS).unwrap());
        // This fails when the node stops.
        let _ = member.spawn_with(options.mailbox(4, 1 << 20), receive_orders).await;
    };
    member.spawn(load_data).await?;
    Ok(())
}

async fn send_orders(member: Member) {
    let mut random = member.random("orders");
    while member.sleep_randomly(&mut random, 1000).await {
        let kind = [Kind::Acknowledged, Kind::Ordered, Kind::Causal, Kind::Causal][random.below(4)];
        let to =
            if kind == Kind::Causal { member.peer(&mut random) } else { member.other(&mut random) };
        for _ in 0..if random.one_in(8) { 6 } else { 1 } {
            // Use two channels, so that causal messages can overtake each other in the network.
            let is_second = kind != Kind::Ordered && random.one_in(2);
            let channel = member.node.channel(if is_second { "second" } else { "default" });
            send_order(&member, kind, to, channel.unwrap()).await;
        }
    }
}

async fn send_order(member: &Member, kind: Kind, to: NodeId, channel: ChannelId) {
    let node = &member.node;
    let run = &member.run;
    let from = member.node.instance();
    let sent = Instant::now();

    let number = {
        let record = &mut run.records().messages;
        let number = record.orders.len();
        let mut past = Clock::new();
        if kind == Kind::Causal {
            let clock = record.clocks.entry(from).or_default();
            clock.insert(from, number);
            past.clone_from(clock);
        }
        let read_by = None;
        let receivers = Vec::new();
        let is_overtaken = false;
        record.orders.push(Order { kind, from, to, sent, past, read_by, receivers, is_overtaken });
        number
    };

    let order = SendReliable {
        channel,
        destination: Destination::name(ORDERS).unwrap(),
        ordered: kind == Kind::Ordered,
        label: (kind == Kind::Causal).then(|| node.label("room").unwrap()),
        relay: kind != Kind::Causal && !run.plan.reaches_all(),
        ..SendReliable::new(to, postcard::to_allocvec(&number).unwrap())
    };
    let must_arrive = run.phase() == Phase::Healed && (run.plan.reaches_all() || order.relay);
    let delivery = node.begin_reliable(order).await;

    let run = run.clone();
    tokio::spawn(async move {
        let outcome = async { delivery?.await }.await;
        // A receiver is certain to read promptly only in a phase without faults.
        let wait = if run.has_lasted(&[Phase::Upgrade], sent) { SECOND } else { 60 * SECOND };
        run.records().messages.orders[number].read_by =
            outcome.is_ok().then(|| Instant::now() + wait);
        if must_arrive {
            let guarantee = match kind {
                Kind::Causal => "causal: delivery recovers",
                _ => "acknowledged: arrives while nothing fails",
            };
            let ends = [from.node, to].map(|node| run.name(node));
            run.check(guarantee, outcome.is_ok(), || format!("{kind:?} {ends:?}: {outcome:?}"));
        }
    });
}

/// Records on drop that a receiver has exited.
struct Receiver(Member);

impl Drop for Receiver {
    fn drop(&mut self) {
        self.0.run.records().messages.ends.push((self.0.node.id(), Instant::now()));
    }
}

fn receive_orders(member: Member, mut process: Process) -> impl Future<Output = ()> {
    // Create the guard outside the future, because a paused machine may never poll the future.
    let receiver = Receiver(member);
    async move {
        let receiver = receiver;
        while let Some(input) = process.receive().await {
            if let Input::Message(message) = input {
                on_order(&receiver.0, message.decode().unwrap());
            }
        }
    }
}

/// Records the arrival of a message, and whether a later one has overtaken it.
fn on_order(member: &Member, number: usize) {
    let run = &member.run;
    let record = &mut member.run.records().messages;
    let order = &mut record.orders[number];
    let is_first = !order.receivers.contains(&member.start);
    run.check("acknowledged: once per incarnation", is_first, || describe(run, order));
    order.receivers.push(member.start);

    match order.kind {
        Kind::Acknowledged => {}
        Kind::Ordered => {
            let last = record.last_ordered.entry((order.from, member.start)).or_default();
            order.is_overtaken |= *last > number;
            *last = number.max(*last);
        }
        Kind::Causal => {
            let clock = record.clocks.entry(member.node.instance()).or_default();
            order.is_overtaken |= clock.get(&order.from).is_some_and(|known| *known > number);
            for (sender, number) in &order.past {
                let known = clock.entry(*sender).or_default();
                *known = (*number).max(*known);
            }
        }
    }
}

fn describe(run: &Run, order: &Order) -> String {
    let from = run.name(order.from.node);
    let to = run.name(order.to);
    let at = run.simulation.elapsed() - order.sent.elapsed();
    let outcome = if order.read_by.is_some() { "acknowledged" } else { "not acknowledged" };
    format!("{:?} from {from} to {to}, sent at {at:?}, {outcome}", order.kind)
}

/// Sends a growing number to random peers on the monotonic channel.
async fn send_levels(member: Member, channel: ChannelId) {
    let mut random = member.random("levels");
    let mut level = 0_u32;
    while member.sleep_randomly(&mut random, 1000).await {
        level += 1;
        let deadline = if random.one_in(4) { Duration::ZERO } else { SECOND };
        let options = SendOptions::default().channel(channel).deadline(deadline);
        let to = member.peer(&mut random);
        let options = options.destination("level").unwrap();
        let sent = member.node.send(to, &(member.start, level), &options).await;
        let is_refused = matches!(sent, Err(SendError::Command(CommandError::NotSupported(_))));
        member.run.check("monotonic: `send` is supported", !is_refused, || format!("{sent:?}"));
    }
}

async fn read_levels(member: Member, mut mailbox: Mailbox) {
    let mut levels = BTreeMap::new();
    while let Some(message) = mailbox.recv().await {
        let (sender, level) = message.decode::<(u32, u32)>().unwrap();
        let last = levels.insert(sender, level);
        member.run.check("monotonic: never goes back", last <= Some(level), || {
            format!("{level} after {last:?}")
        });
    }
}

async fn announce(member: Member) {
    let mut random = member.random("broadcasts");
    while member.sleep_randomly(&mut random, 1000 * member.run.plan.names.len() as u64).await {
        broadcast(&member.run, &member.node, member.start, 4).await;
    }
}

async fn broadcast(run: &Run, node: &Node, origin: u32, length: usize) {
    let number = {
        let broadcasts = &mut run.records().messages.broadcasts;
        broadcasts.push(SentBroadcast { origin, sent: None, receivers: BTreeSet::new() });
        broadcasts.len() - 1
    };

    let mut payload = vec![0; length];
    payload[..4].copy_from_slice(&(number as u32).to_le_bytes());
    let sent = node.broadcast_bytes("default", Bytes::new(), payload.into()).await;
    run.records().messages.broadcasts[number].sent = sent.is_ok().then(Instant::now);

    let is_full = sent.as_ref().is_err_and(SendError::is_full);
    run.check("broadcasts: wait for queue capacity", !is_full, || {
        format!("{}: {sent:?}", node.name())
    });
}

async fn receive_broadcasts(member: Member, mut broadcasts: Broadcasts) {
    while let Some(broadcast) = broadcasts.recv().await {
        let Broadcast::Message(message) = broadcast else { continue };
        let number = u32::from_le_bytes(message.payload()[..4].try_into().unwrap()) as usize;
        let is_first =
            member.run.records().messages.broadcasts[number].receivers.insert(member.start);
        let name = member.run.name(member.node.id());
        member
            .run
            .check("broadcasts: once per incarnation", is_first, || format!("{number} on {name}"));
    }
}

/// Many tasks of one node broadcast at once.
pub(super) async fn crowd(run: &Run, node: &Node) {
    let (origin, _) = run.records().messages.subscribers[&node.id()];
    let task = async |_| {
        for _ in 0..4 {
            broadcast(run, node, origin, 8 << 10).await;
        }
    };
    join_all((0..16).map(task)).await;
}

/// Checks the delivery guarantees, after all messages have had time to arrive.
pub(super) fn check_arrivals(run: &Run) {
    let nodes = run.nodes();
    let record = &run.records().messages;

    for order in &record.orders {
        if order.kind != Kind::Acknowledged && !order.receivers.is_empty() {
            let guarantee = match order.kind {
                Kind::Causal => "causal: after its past",
                _ => "ordered: in the order of sending",
            };
            run.check(guarantee, !order.is_overtaken, || describe(run, order));
        }

        let Some(read_by) = order.read_by else { continue };
        let ended = |(node, at): &(NodeId, Instant)| {
            *node == order.to && (order.sent..=read_by).contains(at)
        };
        let is_explained = !order.receivers.is_empty() || record.ends.iter().any(ended);
        run.check("acknowledged: means received", is_explained, || describe(run, order));
    }

    // A broadcast may be lost if its origin has restarted since.
    let is_origin_alive =
        |it: &&SentBroadcast| record.subscribers.values().any(|(start, _)| *start == it.origin);
    for node in nodes {
        let (start, since) = record.subscribers[&node.id()];
        let due = record
            .broadcasts
            .iter()
            .filter(is_origin_alive)
            .filter(|it| it.sent > Some(since) && it.origin != start);
        let missing: Vec<_> = due.filter(|it| !it.receivers.contains(&start)).collect();
        let reported = node.counters().protocol.broadcast.missed;
        run.check(
            "broadcasts: arrive, or are reported as missed",
            missing.len() as u64 <= reported,
            || {
                let ago = missing[0].sent.map(|sent| sent.elapsed());
                format!(
                    "{} misses {}, the first of {ago:?} ago; it reported {reported}",
                    node.name(),
                    missing.len()
                )
            },
        );
    }
}
