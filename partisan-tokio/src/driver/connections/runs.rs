//! Groups received frames for the event loop. A *run* is a sequence of consecutive acknowledged
//! messages, or of consecutive broadcasts. The reader acquires capacity once for the whole run.
//!
//! The event loop decodes the run, so each header reuses the previous one's allocation and is freed
//! by the thread that allocated it. Compressed messages form no runs, and nothing does while
//! interposers are installed. Without runs, an acknowledged message takes 1.3 to 1.5 times the CPU
//! time.

use std::sync::Arc;

use partisan_proto::internals::wire::{BroadcastRun, ReliableRun};
use partisan_proto::types::{CloseReason, HandlerId};
use partisan_proto::wire::{BroadcastMessage, Frames};
use tokio::sync::OwnedSemaphorePermit;

use super::{Connection, Driver};
use crate::driver::event_loop::LoopEvent;

/// The maximum number of messages that may be queued for the event loop in runs. A mailbox or
/// subscription admits a run before it counts the messages, so it may exceed its limit by this
/// many.
pub(crate) const MAX_QUEUED_RUN_MESSAGES: usize = 1024;

/// Takes the next frames as a run, if they are acknowledged messages.
#[inline]
pub(super) fn take_run(frames: &mut Frames) -> Option<ReliableRun> {
    frames.take_reliable(Frames::RUN_FRAMES_MAX, Frames::RUN_BYTES_MAX)
}

/// Sends a run to the event loop, once both the loop and the mailbox have capacity.
pub(super) async fn forward_run(
    connection: &Arc<Connection>,
    run: ReliableRun,
    number: u64,
    driver: &Driver,
) -> Result<(), CloseReason> {
    if let Some(lane) = connection.lane() {
        driver.mailboxes.admit(lane, &run.destination).await;
    }
    let room = reserve_capacity(run.bytes, run.count, driver).await?;
    let connection = Arc::clone(connection);
    let run = Box::new(run);
    let sent = driver.events.send(LoopEvent::Reliable { connection, run, number, room }).await;
    sent.map_err(|_| CloseReason::Stopped)
}

/// Takes the next frames as a run, if they are broadcasts.
#[inline]
pub(super) fn take_broadcasts(frames: &mut Frames) -> Option<BroadcastRun> {
    frames.take_broadcasts(Frames::RUN_FRAMES_MAX, Frames::RUN_BYTES_MAX)
}

/// Sends a run of broadcasts to the event loop, once the loop and the subscribers have capacity.
pub(super) async fn forward_broadcasts(
    connection: &Arc<Connection>,
    run: BroadcastRun,
    driver: &Driver,
) -> Result<(), CloseReason> {
    let room = admit_broadcasts(connection, run.handler, run.bytes, run.messages, driver).await?;
    let connection = connection.id;
    let run = Box::new(run);
    let sent = driver.events.send(LoopEvent::Broadcasts { connection, run, room }).await;
    sent.map_err(|_| CloseReason::Stopped)
}

/// Like [`forward_broadcasts`], for a batch that the reader has decompressed.
pub(super) async fn forward_batch(
    connection: &Connection,
    batch: Arc<BroadcastMessage>,
    driver: &Driver,
) -> Result<(), CloseReason> {
    let handler = batch.target_handler();
    let room =
        admit_broadcasts(connection, handler, batch.frame_len(), batch.message_count(), driver)
            .await?;
    let sent =
        driver.events.send(LoopEvent::Batch { connection: connection.id, batch, room }).await;
    sent.map_err(|_| CloseReason::Stopped)
}

/// Waits for the handler's subscribers, and then for the event loop.
async fn admit_broadcasts(
    connection: &Connection,
    handler: HandlerId,
    bytes: usize,
    messages: usize,
    driver: &Driver,
) -> Result<[OwnedSemaphorePermit; 2], CloseReason> {
    // An address lookup must not make pings and votes wait for the capacity that lanes have taken.
    // And the core must see a message that breaks the protocol even if a subscriber is full.
    if connection.is_membership() {
        return reserve_capacity(0, 0, driver).await;
    }
    if let Some(lane) = connection.lane() {
        driver.subscriptions.admit(lane, handler).await;
    }
    reserve_capacity(bytes, messages, driver).await
}

async fn reserve_capacity(
    bytes: usize,
    messages: usize,
    driver: &Driver,
) -> Result<[OwnedSemaphorePermit; 2], CloseReason> {
    let for_bytes = driver.reserve_loop_capacity(bytes).await?;
    let for_messages = Arc::clone(&driver.run_capacity).acquire_many_owned(messages as u32).await;
    Ok([for_bytes, for_messages.map_err(|_| CloseReason::Stopped)?])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use partisan_proto::ChannelId;
    use partisan_proto::driver::queues::Share;
    use partisan_proto::internals::wire::FRAME_PREFIX;
    use partisan_proto::wire::{self, Frame, ReliableHeader};

    use crate::driver::connections::{Admit, Outgoing};
    use crate::testing::LocalCluster;

    fn reliable(sequence: u64, text: &'static str, out: &mut Vec<u8>) {
        let (terms, destination) = Default::default();
        let header = ReliableHeader { sequence, floor: 1, causal: None, terms, destination };
        wire::encode(&Frame::Reliable { header: Box::new(header), payload: text.into() }, out);
    }

    #[tokio::test]
    async fn a_malformed_message_in_a_run_closes_the_connection_after_earlier_ones_are_delivered() {
        let deadline = Duration::from_secs(20);
        let cluster = LocalCluster::builder(2).unique_name().start().await.unwrap();
        cluster.join_all(deadline).await.unwrap();
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let mut inbox = receiver.inbox().unwrap();

        let mut bytes = Vec::new();
        reliable(1, "before", &mut bytes);
        // The tag follows the header's length and its `sequence` and `floor` fields.
        let tag_of_causal = bytes.len() + FRAME_PREFIX + 4;
        reliable(2, "malformed", &mut bytes);
        bytes[tag_of_causal] = 7;
        reliable(3, "behind", &mut bytes);
        let plain = Frame::App { destination: wire::Destination::Inbox, payload: "plain".into() };
        wire::encode(&plain, &mut bytes);
        let published = sender.driver.published.load_full();
        let lane = published.lane(receiver.id(), ChannelId::DEFAULT, None, 0).unwrap();
        lane.queue
            .enqueue(
                Outgoing::Encoded {
                    bytes: &bytes.into(),
                    share: Share::Messages,
                    is_unreported_message: true,
                },
                Admit::Always,
            )
            .unwrap();

        tokio::time::timeout(deadline, lane.ended()).await.unwrap();
        assert_eq!(receiver.counters().protocol.malformed, 1);
        assert_eq!(inbox.try_recv().unwrap().payload, "before");
        assert_eq!(inbox.try_recv(), None);
    }
}
