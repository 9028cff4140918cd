//! Sends a burst on the channel `bulk`, and checks that no message is lost and that each ordering
//! key is FIFO.

use std::time::Instant;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_tokio::messaging::ChannelId;
use partisan_tokio::{Mailbox, Node, NodeId, SendOptions};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::cluster::DemoCluster;
use super::report::{DemoReport, format_duration, number};
use super::{DemoError, STEP_TIMEOUT};

const KEYS: u64 = 8;
const MESSAGES_PER_KEY: u64 = 250;

/// A message with its ordering key and its sequence number, which starts at 0 for each key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Numbered {
    pub(crate) key: u64,
    pub(crate) number: u64,
}

/// Sends `messages` messages of each key to each receiver, and alternates between the keys.
pub(crate) async fn send_numbered(
    node: Node,
    receivers: Vec<NodeId>,
    channel: ChannelId,
    messages: u64,
) -> Result<(), DemoError> {
    for number in 0..messages {
        for key in 0..KEYS {
            let options = SendOptions::default().channel(channel).key(key);
            for to in &receivers {
                node.send(*to, &Numbered { key, number }, &options).await?;
            }
        }
    }
    Ok(())
}

/// Receives `messages` messages of each key from each sender, and checks their order.
pub(crate) async fn receive_numbered(
    short_name: &'static str,
    mut inbox: Mailbox,
    channel: ChannelId,
    senders: usize,
    messages: u64,
) -> Result<u64, DemoError> {
    let expected = senders as u64 * KEYS * messages;
    // The next expected sequence number for each sender and ordering key.
    let mut next_numbers: OrderedMap<(NodeId, u64), u64> = OrderedMap::new();
    for received in 0..expected {
        let message = tokio::time::timeout(STEP_TIMEOUT, inbox.recv()).await;
        let message = message
            .map_err(|_| DemoError(format!("{short_name} got {received} of {expected} messages")))?
            .ok_or_else(|| DemoError(format!("{short_name} has stopped")))?;

        let Numbered { key, number } = message.decode()?;
        let wanted = next_numbers.entry((message.from, key)).or_default();
        if number != *wanted || message.channel != channel {
            return Err(DemoError(format!(
                "{short_name} got message {number} of key {key}, not {wanted}"
            )));
        }
        *wanted += 1;
    }

    if inbox.try_recv().is_some() {
        return Err(DemoError(format!("{short_name} got more messages than were sent")));
    }
    Ok(expected)
}

/// All nodes send to all others at the same time.
pub(crate) async fn keyed(report: &mut DemoReport, cluster: &DemoCluster) -> Result<(), DemoError> {
    report.step("All send to all at once, on channel bulk").await;
    let channel = cluster.bulk()?;
    let ids: Vec<NodeId> = cluster.running().map(|participant| participant.node.id()).collect();

    let mut receiving = JoinSet::new();
    for participant in cluster.running() {
        let inbox = participant.node.inbox()?;
        let senders = ids.len() - 1;
        receiving.spawn(receive_numbered(
            participant.short_name,
            inbox,
            channel,
            senders,
            MESSAGES_PER_KEY,
        ));
    }

    let start = Instant::now();
    let mut sending = JoinSet::new();
    for participant in cluster.running() {
        let others = ids.iter().copied().filter(|id| *id != participant.node.id()).collect();
        sending.spawn(send_numbered(participant.node.clone(), others, channel, MESSAGES_PER_KEY));
    }

    while let Some(sent) = sending.join_next().await {
        sent??;
    }
    let mut total = 0;
    while let Some(received) = receiving.join_next().await {
        total += received??;
    }
    let took = start.elapsed();

    let rate = (total as f64 / took.as_secs_f64()) as u64;
    report.print_timed(&format!(
        "{} messages in {}: {} a second, {KEYS} keys on 2 lanes to each peer",
        number(total),
        format_duration(took),
        number(rate)
    ));
    report.passed(&format!("all {} arrived once, in the order of their keys", number(total)));
    report.pause(500).await;
    Ok(())
}
