//! The way of a plain message from the sender's thread into the queue of a connection.
//!
//! The thread picks a lane in the published routes, and encodes the message into the queue of that
//! lane. The event loop takes no part: see [`fast_path`](partisan_proto::messaging::fast_path).

use std::cell::Cell;
use std::sync::Arc;

use partisan_proto::messaging::fast_path::{LanePicker, SendPath};
use partisan_proto::wire::{AppHeader, FRAME_PREFIX};
use partisan_proto::{ChannelId, CommandError, NodeId};

use super::Driver;
use super::connections::{Congestion, Connection, EnqueueError, Outgoing, Payload, PeerLane};
use super::event_loop::LoopEvent;
use super::messaging::mailbox::MailboxQueue;
use super::view::Published;
use crate::types::error::SendError;

thread_local! {
    /// The picker of this thread, and the [`Published::number`] of the routes that it knows.
    static PICKER: Cell<(u64, LanePicker)> = const { Cell::new((0, LanePicker::NEW)) };
}

/// Where a message goes within a node, and on which lanes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) channel: ChannelId,
    pub(crate) key: Option<u64>,
    pub(crate) header: AppHeader,
}

impl Envelope {
    /// The bytes of the whole frame with this payload.
    pub(crate) fn frame_bytes(&self, payload: usize) -> usize {
        FRAME_PREFIX + self.header.encoded_len() + payload
    }
}

/// Why a message is not queued yet.
pub(crate) enum SendBlocked {
    /// This connection has no room.
    Full(Arc<Connection>),
    /// A mailbox of this node has no room.
    MailboxFull(Arc<MailboxQueue>),
    /// The lane is being dialed again.
    LaneDown,
    /// The receiver has asked its senders to wait, or earlier calls wait for the lane.
    Paused,
    /// The message must be relayed, and only the event loop knows the next hop.
    NotConnected(CommandError),
    /// The channel is monotonic, and only the event loop knows the newest message.
    Monotonic,
    Failed(SendError),
}

impl From<CommandError> for SendBlocked {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::LaneDown(_) => Self::LaneDown,
            CommandError::UnknownNode(_)
            | CommandError::NotYetConnected(_)
            | CommandError::Disconnected(_) => Self::NotConnected(error),
            other => Self::Failed(other.into()),
        }
    }
}

impl Driver {
    /// Sends a plain message if that needs no wait.
    pub(crate) fn try_send(
        &self,
        to: NodeId,
        envelope: &Envelope,
        payload: Payload<'_>,
    ) -> Result<(), SendBlocked> {
        if self.has_stopped() {
            return Err(SendBlocked::Failed(SendError::Stopped));
        }
        match SendPath::of(self.me, to, envelope.channel, &self.config.channels)? {
            SendPath::Lane => self.send_on_lane(&self.published.load(), to, envelope, payload),
            SendPath::Local => {
                let (lane, destination) =
                    (PeerLane::local(to, envelope.channel), &envelope.header.destination);
                let deliver = |payload| self.mailboxes.deliver_local(lane, destination, payload);
                let delivered = self.machine.observe_delivery(
                    || destination.clone(),
                    payload.to_bytes(),
                    deliver,
                );
                delivered.map_err(SendBlocked::MailboxFull)
            }
            SendPath::Monotonic => Err(SendBlocked::Monotonic),
        }
    }

    fn send_on_lane(
        &self,
        published: &Published,
        to: NodeId,
        envelope: &Envelope,
        payload: Payload<'_>,
    ) -> Result<(), SendBlocked> {
        let Envelope { channel, key, header } = envelope;
        let bytes = envelope.frame_bytes(payload.len());
        // The peer's limit does not count the four bytes of the length prefix.
        let pick = || published.lane(to, *channel, *key, bytes - 4);
        let enqueue = |lane: &Arc<Connection>| {
            self.enqueue(lane, Outgoing::App { header, payload, room: lane.queue.room_for(bytes) })
        };
        let mut lane = pick()?;
        if published.view.routes().is_held(to, &header.destination)
            || lane.queue.has_calls_waiting()
        {
            return Err(SendBlocked::Paused);
        }
        let mut result = enqueue(lane);
        if result == Err(EnqueueError::Full) {
            // The thread leaves its lane for the least loaded one, if that is another.
            PICKER.take();
            if let Some(other) = pick().ok().filter(|other| other.id != lane.id) {
                (lane, result) = (other, enqueue(other));
            }
        }
        result.map_err(|error| match error {
            EnqueueError::Full => SendBlocked::Full(Arc::clone(lane)),
            EnqueueError::Closed => SendBlocked::LaneDown,
        })
    }

    /// Queues a frame that does not come from the event loop, and tells that loop if the queue is
    /// almost full.
    pub(crate) fn enqueue(
        &self,
        connection: &Arc<Connection>,
        frame: Outgoing<'_>,
    ) -> Result<(), EnqueueError> {
        if self.intercept_and_enqueue(connection, frame)? == Congestion::Congested {
            let congested = LoopEvent::Congested(connection.id);
            connection.queue.report_congestion(|| self.events.try_send(congested).is_ok());
        }
        Ok(())
    }

    /// Every frame that the node sends passes here.
    #[inline]
    pub(crate) fn intercept_and_enqueue(
        &self,
        connection: &Arc<Connection>,
        frame: Outgoing<'_>,
    ) -> Result<Congestion, EnqueueError> {
        match self.interception.is_active() {
            false => connection.compress_and_enqueue(frame),
            true => self.interception.outgoing(connection, frame, &self.events),
        }
    }
}

impl Published {
    /// The lane for a frame of this thread: that of its key, or one with little load.
    pub(crate) fn lane(
        &self,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
    ) -> Result<&Arc<Connection>, CommandError> {
        let (routes, known) = PICKER.get();
        let mut picker = if routes == self.number { known } else { LanePicker::NEW };
        let load = |lane| self.connections.get(&lane).map_or(usize::MAX, |lane| lane.queue.load());
        let lane = picker.pick(self.view.routes(), to, channel, key, frame, load)?;
        if picker != LanePicker::NEW {
            PICKER.set((self.number, picker));
        }
        self.connections.get(&lane).ok_or(CommandError::LaneDown(to))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use partisan_proto::{ChannelName, ChannelOptions, Channels, Config};

    use crate::{DriverConfig, LocalCluster, SendOptions};

    #[tokio::test]
    async fn every_lane_is_full_when_a_message_is_refused() {
        const QUEUE: usize = 64 << 10;
        let name = ChannelName::new("wide").unwrap();
        let channels = Channels::new([(name, ChannelOptions::lanes(4))]).unwrap();
        let config = Config { channels, ..Config::default() };
        let driver = DriverConfig { lane_queue_bytes: QUEUE, ..DriverConfig::default() };
        let cluster = LocalCluster::builder(2).config(config).driver(driver).start().await.unwrap();
        cluster.join_all(Duration::from_secs(20)).await.unwrap();
        let (from, to) = (cluster.node(0), cluster.node(1).id());
        let wide = from.channel("wide").unwrap();

        // Nothing is awaited from here on, so all messages stay in their queues.
        let (payload, options) = (Bytes::from(vec![0; 100]), SendOptions::default().channel(wide));
        while from.try_send_bytes(to, &payload, &options).is_ok() {}
        let published = from.driver.published.load();
        let lanes = &published.view.routes().peer(to).unwrap().channels[usize::from(wide.0)];
        let loads = lanes.iter().flatten().map(|lane| published.connections[lane].queue.load());
        assert_eq!(loads.filter(|load| *load >= QUEUE - (4 << 10)).count(), 4);
    }
}
