//! The rows for messages to one node.

use std::collections::VecDeque;
use std::sync::Arc;

use partisan_proto::wire::Destination;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::{SendError, SendOptions};
use tokio::time::Instant;

use super::plan::{Overlay, Way};
use super::run::{CAUSAL, LATEST, Run};
use super::sweep;
use super::tally::Message;
use crate::support::{MILLISECOND, Outcome, SECOND, name, pass};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Send,
    /// `try_send`, which the sender repeats while it fails with a full queue or a dial.
    TrySend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Unordered,
    Fifo,
    Causal,
}

/// Plain messages arrive once and in order, because no connection fails and no receiver goes.
async fn plain(run: Arc<Run>) -> Outcome {
    let method = run.plan.variant(&[Method::Send, Method::Send, Method::TrySend]);
    read_inboxes(&run)?;
    run.play(method, |run, sender| send(run, sender, method, SendOptions::default())).await;
    run.check_deliveries(|_, _| true);
    run.check_order(|_, _| true);
    Ok(())
}

/// Relayed messages never arrive twice. They are lost only if they overflow a relay, or if the
/// overlay changes.
async fn relayed(run: Arc<Run>) -> Outcome {
    read_inboxes(&run)?;
    let options = SendOptions::default().relay();
    run.play((), |run, sender| send(run, sender, Method::Send, options.clone())).await;
    run.check_deliveries(|sender, receiver| run.avoids_lossy_relays(sender, receiver));
    Ok(())
}

/// The last value arrives, and no value arrives after a newer one.
async fn latest(run: Arc<Run>) -> Outcome {
    read_inboxes(&run)?;
    let options = SendOptions::default().channel(run.nodes[0].channel(LATEST).unwrap());
    run.play((), |run, sender| send(run, sender, Method::Send, options.clone())).await;
    run.check_deliveries(|_, _| false);
    run.check_order(|_, _| true);

    // A shutdown waits one second for a session to open, which takes up to twelve round trips. In
    // a line, the address lookup adds one for each hop.
    let has_slow_dial = |sender: usize, receiver: usize| {
        let hops = if run.plan.overlay == Overlay::Line { sender.abs_diff(receiver) } else { 0 };
        2 * (12 + hops as u32) * run.plan.latency > SECOND
    };
    let is_undialed = |sender: usize, receiver: usize| {
        let tally = run.tally();
        has_slow_dial(sender, receiver)
            && !run.are_neighbors(sender, receiver)
            && tally.flows[receiver][sender].arrived.is_empty()
            && tally.shutdowns[sender].is_some_and(|it| it.duration >= SECOND)
    };

    let applies = |sender, receiver| !run.was_cut_short(sender) && !is_undialed(sender, receiver);
    run.check_flows("the last value arrives", applies, |flow| {
        let last = flow.accepted.last();
        let arrived = flow.arrived.last();
        (last != arrived).then(|| format!("{arrived:?} instead of {last:?}"))
    });
    Ok(())
}

/// A message whose send succeeds arrives once. A send fails only if the message expires, behind
/// more than the links or the receiver can take in that time.
async fn acknowledged(run: Arc<Run>) -> Outcome {
    let order = run.plan.variant(&[Order::Unordered, Order::Fifo, Order::Causal]);
    // Causal messages cannot be relayed.
    let order = if order == Order::Causal && has_relays(&run) { Order::Fifo } else { order };
    read_inboxes(&run)?;
    run.play(order, |run, sender| send_acknowledged(run, sender, order)).await;
    run.check_deliveries(|_, _| true);
    run.check_order(|_, _| order != Order::Unordered);
    Ok(())
}

fn has_relays(run: &Run) -> bool {
    let nodes = 0..run.plan.nodes;
    !nodes.clone().all(|one| nodes.clone().all(|other| run.is_direct(one, other)))
}

fn read_inboxes(run: &Arc<Run>) -> Outcome {
    for (number, node) in run.nodes.iter().enumerate() {
        let mut inbox = node.inbox()?;
        let mut sink = run.sink(number);
        tokio::spawn(async move {
            while let Some(message) = inbox.recv().await {
                sink.take(&message.payload).await;
            }
        });
    }
    Ok(())
}

async fn send(run: Arc<Run>, sender: usize, method: Method, options: SendOptions) -> Outcome {
    use partisan_tokio::membership::CommandError::{LaneDown, QueueFull};
    let node = &run.nodes[sender];
    let targets = run.plan.targets(sender);
    let mut source = run.source(sender);
    while let Some(message) = source.next().await {
        let receiver = targets[message.number % targets.len()];
        let to = run.nodes[receiver].id();
        let payload = message.payload(run.plan.size).into();
        let result = match method {
            Method::Send => node.send_bytes(to, payload, &options).await,
            Method::TrySend => loop {
                match node.try_send_bytes(to, &payload, &options) {
                    Err(SendError::Command(QueueFull(_) | LaneDown(_))) => {
                        pass(10 * MILLISECOND).await;
                    }
                    result => break result,
                }
            },
        };
        result?;
        run.on_accepted(message, receiver);
    }
    Ok(())
}

async fn send_acknowledged(run: Arc<Run>, sender: usize, order: Order) -> Outcome {
    let node = &run.nodes[sender];
    let label = (order == Order::Causal).then(|| node.label(CAUSAL)).transpose()?;
    let relay = has_relays(&run);
    let targets = run.plan.targets(sender);
    let mut source = run.source(sender);
    let mut in_flight = VecDeque::new();
    while let Some(message) = source.next().await {
        let receiver = targets[message.number % targets.len()];
        let send = SendReliable {
            label,
            relay,
            ordered: order == Order::Fifo,
            destination: Destination::Inbox,
            ..SendReliable::new(name(receiver).id(), message.payload(run.plan.size).into_bytes())
        };
        let began = Instant::now();
        let delivery = node.begin_reliable(send).await?;
        let run = run.clone();
        let window = run.plan.window;
        in_flight.push_back(tokio::spawn(async move {
            on_outcome(&run, message, receiver, began, delivery.await);
        }));
        if in_flight.len() >= window {
            in_flight.pop_front().unwrap().await?;
        }
    }
    for delivery in in_flight {
        delivery.await?;
    }
    Ok(())
}

/// Records the outcome of an acknowledged send. Only an expiry that the plan explains excuses a
/// failure.
fn on_outcome(
    run: &Run,
    message: Message,
    receiver: usize,
    began: Instant,
    outcome: Result<(), SendError>,
) {
    let Err(error) = outcome else { return run.on_accepted(message, receiver) };
    let plan = &run.plan;
    let delivery = &run.nodes[message.sender].config().delivery;
    let window = plan.window.min(plan.count);
    let mut time_needed = plan.time_to_drain(window * plan.senders.len());
    if !run.is_direct(message.sender, receiver) {
        let round_trips = window.div_ceil(delivery.relay_window);
        let hop = 2 * plan.latency + plan.time_to_drain(1);
        time_needed += hop * (round_trips * plan.nodes) as u32;
    }

    let has_path = run.is_direct(message.sender, receiver) || run.is_within_ttl();
    let has_expired = began.elapsed() >= delivery.expire_after;
    let is_excused = has_expired && (!has_path || time_needed > delivery.expire_after / 2);

    run.tally().progress += 1;
    run.ledger.check("a send fails only behind a backlog that outlasts it", is_excused, || {
        format!("{message:?} to n{receiver}, with a backlog of {time_needed:?}: {error}")
    });
}

#[test]
fn plain_messages_arrive() {
    sweep(Way::Plain, plain);
}

#[test]
fn acknowledged_messages_arrive() {
    sweep(Way::Acknowledged, acknowledged);
}

#[test]
fn relayed_messages_arrive_unless_they_overflow_a_relay() {
    sweep(Way::Relayed, relayed);
}

#[test]
fn the_latest_value_arrives() {
    sweep(Way::Latest, latest);
}
