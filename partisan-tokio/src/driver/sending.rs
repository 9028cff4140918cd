//! The fast path of a plain message, from the sender's thread into a connection's send queue.
//!
//! The thread picks a lane from the published routes, and encodes the message into that lane's
//! queue. The event loop is not involved: see [`fast_path`](partisan_proto::internals::driver::fast_path).

use std::cell::Cell;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::driver::queues::Share;
use partisan_proto::interface::{Lane, Server};
use partisan_proto::internals::driver::drop_trailer;
use partisan_proto::internals::driver::fast_path::{LanePicker, SendPath};
use partisan_proto::internals::wire::{AppHeader, FRAME_PREFIX};
use partisan_proto::types::{CallError, Failure, HandlerId, LossCause};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, CommandError, Instant, NodeId, ProcessName};
use tokio::sync::OwnedMutexGuard;

use super::Driver;
use super::connections::{Admit, Connection, EnqueueError, Outgoing, Payload, PeerLane};
use super::messaging::mailbox::MailboxQueue;
use super::view::Published;
use crate::types::error::SendError;
use crate::types::panics::caught;

thread_local! {
    /// This thread's lane picker, and the [`Published::number`] of the routes it is valid for.
    static PICKER: Cell<(u64, LanePicker)> = const { Cell::new((0, LanePicker::NEW)) };
}

/// A message's channel, its ordering key, and its destination on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) channel: ChannelId,
    pub(crate) key: Option<u64>,
    /// Whether the message may be relayed.
    pub(crate) relay: bool,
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
    /// This connection's send queue is full.
    Full(Arc<Connection>),
    /// A local mailbox is full.
    MailboxFull(Arc<MailboxQueue>),
    /// The lane is being dialed again.
    LaneDown,
    /// A session on demand must open first.
    NoSession,
    /// The remote receiver applies backpressure, and has asked its senders to pause.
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
            | CommandError::Unreachable { .. }
            | CommandError::Disconnected(_) => Self::NotConnected(error),
            other => Self::Failed(other.into()),
        }
    }
}

impl Driver {
    /// Sends a plain message if that is possible without waiting.
    pub(crate) fn try_send(
        self: &Arc<Self>,
        to: NodeId,
        envelope: &Envelope,
        payload: Payload<'_>,
    ) -> Result<(), SendBlocked> {
        self.try_send_by(|| self.published.load(), to, envelope, payload)
    }

    /// Like [`Driver::try_send`], with the routes that `published` returns. A sender of several copies can load
    /// them once, and a local message does not need them.
    #[inline]
    pub(crate) fn try_send_by<P: Deref<Target = Arc<Published>>>(
        self: &Arc<Self>,
        published: impl Fn() -> P,
        to: NodeId,
        envelope: &Envelope,
        payload: Payload<'_>,
    ) -> Result<(), SendBlocked> {
        if self.has_stopped() {
            return Err(SendBlocked::Failed(SendError::Stopped));
        }

        let channels = &self.config.channels;
        // Most messages name a local channel, and need not load the routes for it.
        let channel = match envelope.channel {
            ChannelId::DEFAULT => ChannelId::DEFAULT,
            local if channels.name(local).is_some() => local,
            other => published().routes.resolve_channel(self.me, to, other, channels),
        };

        match SendPath::of(self.me, to, channel, channels)? {
            SendPath::Lane => self.send_on_lane(&published(), to, envelope, payload),
            SendPath::Local => {
                let lane = PeerLane::local(to, channel);
                let destination = &envelope.header.destination;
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

    #[inline]
    fn send_on_lane(
        self: &Arc<Self>,
        published: &Published,
        to: NodeId,
        envelope: &Envelope,
        payload: Payload<'_>,
    ) -> Result<(), SendBlocked> {
        let Envelope { channel, key, relay, header } = envelope;
        if published.routes.awaits_session(to) {
            return Err(SendBlocked::NoSession);
        }

        let bytes = envelope.frame_bytes(payload.len());
        // The peer's limit does not count the four bytes of the length prefix.
        let pick = || published.lane(to, *channel, *key, bytes - 4);
        let enqueue = |lane: &Arc<Connection>| {
            let message = Outgoing::App { header, payload, may_relay: *relay };
            self.enqueue_behind_calls(lane, message, Admit::IfRoom).map(drop)
        };

        let mut lane = match pick() {
            Ok(lane) => lane,
            Err(error @ CommandError::PayloadTooLarge { .. }) => {
                let shorter = drop_trailer(&payload.to_bytes()).ok_or(error)?;
                return self.send_on_lane(published, to, envelope, Payload::Shared(&shorter));
            }
            Err(error) => return Err(published.routes.explain(error).into()),
        };
        if published.routes.is_held(to, &header.destination) {
            return Err(SendBlocked::Paused);
        }

        let mut result = enqueue(lane);
        if result == Err(EnqueueError::Full) {
            // Reset this thread's lane affinity, and retry if another lane is less loaded.
            PICKER.take();
            if let Ok(other) = pick()
                && other.id != lane.id
            {
                lane = other;
                result = enqueue(other);
            }
        }

        result.map_err(|error| match error {
            EnqueueError::Full => SendBlocked::Full(Arc::clone(lane)),
            EnqueueError::Closed => SendBlocked::LaneDown,
        })
    }

    /// Queues a frame, through any interposers. Returns whether the queue has a report for the
    /// core.
    #[inline]
    pub(crate) fn enqueue(
        &self,
        connection: &Arc<Connection>,
        frame: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        match self.interception.is_active() {
            false => connection.compress_and_enqueue(frame, admit),
            true => self.interception.outgoing(connection, frame, admit),
        }
    }

    /// Logs a lost message whose sender gets no error. Warnings back off exponentially, so that a node that stays down
    /// does not flood the log.
    #[cold]
    pub(crate) fn log_lost_cast(&self, to: NodeId, error: &SendError) {
        let lost = self.losses.counts().casts_lost();
        caught(|| match error {
            SendError::Encode(_) => tracing::warn!(%to, %error, lost, "a cast was not sent"),
            SendError::Command(_) if lost.is_power_of_two() => {
                tracing::warn!(%to, %error, lost, "a cast was not sent");
            }
            _ => tracing::debug!(%to, %error, lost, "a cast was not sent"),
        });
    }

    /// Records and logs an `rpc_cast` that has failed. The name of its function is unknown after its timeout.
    pub(crate) fn on_cast_failed(
        &self,
        to: NodeId,
        function: Option<&ProcessName>,
        error: &CallError,
    ) {
        LossCause::of_rpc_cast(error).into_iter().for_each(|cause| self.losses.record(cause, 1));
        let cause = match error {
            CallError::NotSent(error) => return self.log_lost_cast(to, &error.clone().into()),
            CallError::Failed(Failure::Overloaded) => return self.log_refused_cast(to),
            CallError::Failed(Failure::NoFunction) => "there is no such function",
            CallError::Failed(Failure::NotUnderstood) => "its argument has another type",
            // The error itself is the application's data.
            CallError::Failed(Failure::Thrown(_)) => "the function returned an error",
            CallError::NoConnection => "its connection was lost, so it may not have run",
            // The function may have succeeded, or its own node has logged its panic.
            _ => return,
        };

        let Some(function) = function else { return };
        let text = format!("an `rpc_cast` of `{function}` failed: {cause}");
        if self.counters.failed_casts.lock().admit(&text) {
            caught(|| tracing::warn!(%to, "{text}"));
        }
    }

    /// Like [`Driver::on_cast_failed`], for any outcome.
    pub(crate) fn on_cast_outcome(&self, server: &Server, outcome: &Result<Bytes, CallError>) {
        if let (Server::Function(to, function), Err(error)) = (server, outcome) {
            self.on_cast_failed(*to, Some(function), error);
        }
    }

    fn log_refused_cast(&self, to: NodeId) {
        const TEXT: &str = "an `rpc_cast` was refused: its node is overloaded or shutting down";
        if self.counters.failed_casts.lock().admit(TEXT) {
            caught(|| tracing::warn!(%to, lost = self.losses.counts().casts_lost(), "{TEXT}"));
        }
    }

    /// The connection that a call on this lane would take, if its send queue is full.
    pub(crate) fn full_lane_for_calls(&self, to: NodeId, lane: Lane) -> Option<Arc<Connection>> {
        let published = self.published.load();
        let connection = published.lane(to, lane.channel, lane.key, 0).ok()?;
        connection.queue.is_full(Share::Calls).then(|| Arc::clone(connection))
    }

    /// Waits until a lane has capacity for a cast to a function. Keep the result until the cast is
    /// queued, so that the next sender does not count on the same capacity.
    pub(crate) async fn wait_for_call_capacity(
        &self,
        to: NodeId,
        lane: Lane,
    ) -> OwnedMutexGuard<()> {
        let turn = self.line(Awaited::Calls(to, lane)).lock_owned().await;
        if let Some(full) = self.full_lane_for_calls(to, lane) {
            full.queue.wait_for_capacity(Share::Calls, 0).await;
        }
        turn
    }

    /// Since when the lane for this ordering key has been stalled: frames queued, but none written.
    pub(crate) fn idle_since(
        &self,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
    ) -> Option<Instant> {
        self.published.load().lane(to, channel, key, 0).ok()?.queue.idle_since(self.clock())
    }

    /// Waits until a remote receiver lifts its backpressure, or the session closes.
    pub(crate) async fn resumed(&self, to: NodeId, destination: &Destination) {
        let resumed = {
            // Read the routes under this lock, or a resume just before registering would be missed.
            let mut held = self.paused_senders.lock();
            let published = self.published.load();
            let senders = held.entry(&published.routes, to, destination);
            senders.map(|senders| Arc::clone(senders).notified_owned())
        };
        if let Some(resumed) = resumed {
            resumed.await;
        }
    }

    /// Publishes new routes, and wakes the senders that wait for them.
    pub(super) fn publish(&self, published: Published) {
        let mut held = self.paused_senders.lock();
        let published = Arc::new(published);
        self.published.store(Arc::clone(&published));
        let resumed = held.take_resumed(&published.routes);
        drop(held);
        resumed.into_iter().for_each(|senders| senders.notify_waiters());
        self.version.send_modify(|version| *version += 1);
    }

    /// Returns a fair mutex that queues the senders whose commands the core rejects for lack of
    /// capacity. Only its holder retries, which keeps the senders in FIFO order.
    pub(crate) fn line(&self, awaited: Awaited) -> Arc<tokio::sync::Mutex<()>> {
        let mut lines = self.lines.lock();
        lines.retain(|(_, line)| Arc::strong_count(line) > 1);
        if let Some((_, line)) = lines.iter().find(|(other, _)| *other == awaited) {
            return Arc::clone(line);
        }
        let line = Arc::default();
        lines.push((awaited, Arc::clone(&line)));
        line
    }
}

/// What the senders in one [`Driver::line`] wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Capacity for a broadcast of this handler at any neighbor.
    Broadcast(HandlerId),
    /// Capacity for a relayed message in this share of the queue to this neighbor.
    Relay(NodeId, ChannelId, Share),
    /// Capacity for a cast to a function on this lane.
    Calls(NodeId, Lane),
    /// Capacity to dial one more session on demand for a cast.
    Dial,
}

impl Published {
    /// Picks the lane for a frame: the one for its ordering key, or else a lightly loaded one.
    #[inline]
    pub(crate) fn lane(
        &self,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
    ) -> Result<&Arc<Connection>, CommandError> {
        let find = || {
            let (lane, max_frame) = LanePicker::only_lane(&self.routes, to, channel)?;
            Some((Arc::clone(self.connections.get(lane)?), max_frame))
        };
        match self.only_lanes.get(to, channel, find) {
            Some(Some((lane, max_frame))) if frame <= *max_frame as usize => Ok(lane),
            _ => self.pick_lane(to, channel, key, frame),
        }
    }

    fn pick_lane(
        &self,
        to: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
    ) -> Result<&Arc<Connection>, CommandError> {
        // The thread's cached picker is valid only for the snapshot that it was used with.
        let (snapshot_number, cached) = PICKER.get();
        let mut picker = if snapshot_number == self.number { cached } else { LanePicker::NEW };
        let load = |lane| self.connections.get(lane).map_or(usize::MAX, |lane| lane.queue.load());
        let lane = picker.pick(&self.routes, to, channel, key, frame, load)?;
        if picker != LanePicker::NEW {
            PICKER.set((self.number, picker));
        }
        self.connections.get(lane).ok_or(CommandError::LaneDown(to))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use partisan_proto::{ChannelName, ChannelOptions, Channels, Config};

    use crate::SendOptions;
    use crate::settings::DriverConfig;
    use crate::testing::LocalCluster;

    #[tokio::test]
    async fn a_message_is_rejected_only_when_every_lane_is_full() {
        const QUEUE: usize = 64 << 10;
        let name = ChannelName::new("wide").unwrap();
        let channels = Channels::new([(name, ChannelOptions::lanes(4))]).unwrap();
        let config = Config { channels, ..Config::default() };
        let driver = DriverConfig { lane_queue_bytes: QUEUE, ..DriverConfig::default() };
        let cluster = LocalCluster::builder(2)
            .config(config)
            .driver(driver)
            .unique_name()
            .start()
            .await
            .unwrap();
        cluster.join_all(Duration::from_secs(20)).await.unwrap();
        let from = cluster.node(0);
        let to = cluster.node(1).id();
        let wide = from.channel("wide").unwrap();

        // Nothing is awaited from here on, so all messages stay in their queues.
        let payload = Bytes::from(vec![0; 100]);
        let options = SendOptions::default().channel(wide);
        while from.try_send_bytes(to, &payload, &options).is_ok() {}
        let published = from.driver.published.load();
        let lanes = &published.routes.peer(to).unwrap().channels[usize::from(wide.0)];
        let loads = lanes
            .iter()
            .flatten()
            .map(|lane| published.connections.get(*lane).unwrap().queue.load());
        assert_eq!(loads.filter(|load| *load >= QUEUE - (4 << 10)).count(), 4);
    }
}
