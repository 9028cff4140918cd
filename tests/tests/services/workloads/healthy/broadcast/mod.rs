//! The row for broadcasts.
//!
//! Every broadcast arrives exactly once at each subscriber with `Overflow::Wait` and at each store,
//! however slowly they take it. A node may lose broadcasts only if each path to it has a clearly
//! slow link, or a node that has shut down. A subscriber with `Overflow::DropOldest` may also lose
//! what does not fit into its mailbox. Each loss is reported.

mod operations;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::interface::Fetched;
use partisan_proto::types::MessageId;
use partisan_proto::wire::BroadcastMessage;
use partisan_sim::tier;
use partisan_tokio::messaging::{Broadcast, BroadcastHandler, HandlerError, Overflow};

use super::plan::{Plan, Way};
use super::run::{Run, STORE, Sink};
use super::tally::{LABEL, Message};
use super::{sweep, sweep_plans};
use crate::support::{Outcome, range};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Receiver {
    Subscriber(Overflow),
    Store,
}

/// A store whose keys are the labels of the payloads. It has no anti-entropy.
struct Store {
    number: usize,
    size: usize,
    keys: BTreeSet<Bytes>,
    sink: Sink,
}

pub(super) async fn play(run: Arc<Run>) -> Outcome {
    let waiting = Receiver::Subscriber(Overflow::Wait);
    let dropping = Receiver::Subscriber(Overflow::DropOldest);
    let kind = run.plan.variant(&[waiting, waiting, waiting, Receiver::Store, dropping]);
    let mut stores = Vec::new();
    for (number, node) in run.nodes.iter().enumerate() {
        if let Receiver::Subscriber(overflow) = kind {
            subscribe(&run, number, overflow)?;
        } else {
            let sink = run.sink(number);
            let store = Store { number, size: run.plan.size, keys: BTreeSet::new(), sink };
            stores.push(node.keep_broadcasts(STORE, store)?);
        }
    }
    run.play(kind, |run, sender| send(run, sender, kind)).await;

    let keeps_up = kind != dropping || run.fits_mailbox(run.plan.total());
    run.check_deliveries(|sender, receiver| keeps_up && has_good_path(&run, sender, receiver));
    for receiver in run.receivers() {
        check_reports(&run, receiver, kind);
    }
    // A node that is skipped by mistake often loses nothing, because the caches still suffice.
    if run.plan.slow_node.is_none() && !run.plan.has_shutdown() {
        let skipped = run.nodes.iter().map(|node| node.counters().protocol.broadcast.skipped);
        let skipped = Vec::from_iter(skipped);
        let is_none = skipped.iter().all(|count| *count == 0);
        run.ledger.check("only slow links are skipped", is_none, || format!("{skipped:?}"));
    }
    Ok(())
}

/// Whether a path without slow links and without other nodes that shut down leads to the receiver.
fn has_good_path(run: &Run, sender: usize, receiver: usize) -> bool {
    let is_fast = |node| run.plan.slow_node != Some(node);
    let is_usable = |node| is_fast(node) && run.plan.stays(node);
    sender == receiver
        || is_fast(sender) && is_fast(receiver) && run.has_path(sender, receiver, is_usable)
}

/// Checks that a receiver is told of each loss that it can learn of, and of none without a loss.
fn check_reports(run: &Run, receiver: usize, kind: Receiver) {
    let plan = &run.plan;
    let missed = match kind {
        Receiver::Subscriber(_) => run.tally().missed[receiver],
        Receiver::Store => run.nodes[receiver].counters().protocol.broadcast.missed as usize,
    };

    // Nothing can tell a node of broadcasts that only nodes which have shut down knew of.
    let can_be_told = |sender: &usize| {
        let has_path =
            |is_usable: &dyn Fn(usize) -> bool| run.has_path(*sender, receiver, is_usable);
        has_path(&|node| plan.stays(node))
            && !run.was_cut_short(*sender)
            && (plan.stays(*sender) || has_good_path(run, *sender, receiver))
    };
    let lost_from = |sender: &usize| run.tally().flows[receiver][*sender].lost().len();
    let reportable: usize = plan.senders.iter().filter(|it| can_be_told(it)).map(lost_from).sum();
    let lost: usize = plan.senders.iter().map(lost_from).sum();

    let report = || format!("n{receiver} has lost {lost}, and is told {missed}");
    run.ledger.check("a loss is reported", missed >= reportable, report);
    run.ledger.check("nothing is reported without a loss", missed == 0 || lost > 0, report);
}

fn subscribe(run: &Arc<Run>, number: usize, overflow: Overflow) -> Outcome {
    let mut broadcasts = run.nodes[number].broadcasts("default", overflow)?;
    let run = run.clone();
    let mut sink = run.sink(number);
    tokio::spawn(async move {
        while let Some(broadcast) = broadcasts.recv().await {
            match broadcast {
                Broadcast::Message(message) => {
                    run.observer().situation.forwarded +=
                        u64::from(message.hops() > 1 && run.plan.stays(number));
                    sink.take(message.payload()).await;
                }
                Broadcast::Missed(count) => run.on_missed(number, count),
            }
        }
    });
    Ok(())
}

async fn send(run: Arc<Run>, sender: usize, kind: Receiver) -> Outcome {
    let is_stored = kind == Receiver::Store;
    let handler = if is_stored { STORE } else { "default" };
    let mut source = run.source(sender);
    while let Some(message) = source.next().await {
        let key = if is_stored { message.payload(LABEL).into() } else { Bytes::new() };
        let payload = message.payload(run.plan.size).into();
        run.nodes[sender].broadcast_bytes(handler, key, payload).await?;
        // A store does not get the broadcasts of its own node.
        let receivers = run.receivers().filter(|receiver| !is_stored || *receiver != sender);
        receivers.for_each(|receiver| run.on_accepted(message, receiver));
    }
    Ok(())
}

impl Store {
    fn has(&self, key: &Bytes) -> bool {
        Message::of(key).sender == self.number || self.keys.contains(key)
    }
}

impl BroadcastHandler for Store {
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        if self.has(&message.key) {
            return Ok(false);
        }
        self.keys.insert(Bytes::copy_from_slice(&message.key));
        self.sink.take(&message.payload).await;
        Ok(true)
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        self.has(&key)
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        if !self.has(&key) {
            return Fetched::Missing;
        }
        Fetched::Found(Message::of(&key).payload(self.size).into())
    }
}

#[test]
fn broadcasts_arrive() {
    sweep(Way::Broadcast, play);
}

/// The nodes that stay need not be among the links of a sender, or of any node that it reaches.
#[test]
#[ignore = "long tier"]
fn broadcasts_arrive_if_most_of_a_large_mesh_shuts_down() {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 45..60, 0..1_000));
    sweep_plans(Plan::draw_scale_in, seeds, play);
}

/// Such a link has little to spare for duplicates, or for a pause during a change of supplier.
#[test]
#[ignore = "long tier"]
fn a_link_just_above_the_minimum_rate_is_not_skipped() {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 0..2, 0..100));
    sweep_plans(Plan::draw_narrow_links, seeds, play);
}

/// Naming each of these messages in a request would take more bytes than sending it.
#[test]
#[ignore = "long tier"]
fn a_backlog_of_small_broadcasts_arrives_at_the_rate_of_its_link() {
    sweep_plans(Plan::draw_long_backlog, 0..1, play);
}
