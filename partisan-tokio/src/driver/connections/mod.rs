//! One connection: the state that its task, the event loop and the senders share.
//!
//! Each connection has one task (`serve`), which runs a reader and a writer. Senders on any thread
//! encode frames into the connection's `queue`, and the writer drains it in batches. The reader
//! delivers messages only while the [`Gate`] is open: from when the core has established the
//! connection until it is closed.

mod batch;
mod certified;
mod exit;
mod pipelining;
mod queue;
mod read_buffer;
mod reader;
mod runs;
mod serve;
mod usage_timer;
mod writer;

pub(crate) use batch::{MIN_SHARED_PAYLOAD, Payload};
pub(crate) use exit::LastSockets;
pub(crate) use queue::{Admit, EnqueueError, Outgoing};
pub(crate) use runs::MAX_QUEUED_RUN_MESSAGES;
pub(crate) use serve::serve;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use partisan_proto::driver::call::CallRoute;
use partisan_proto::driver::mailbox::Sender;
use partisan_proto::internals::driver::fast_path::Progress;
use partisan_proto::types::{ConnectionId, Epoch};
use partisan_proto::{ChannelId, NodeId};
use tokio::sync::{Notify, OwnedSemaphorePermit};

use crate::config::driver::DriverConfig;
use crate::driver::Driver;
use crate::driver::traffic::TrafficCounter;
use crate::types::sync::Mutex;
use crate::types::watch;
use queue::Queue;

/// What the task of a connection has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Read and write.
    Running,
    /// Close gracefully: write what is queued, wait for the peer to close its side, then exit.
    Flushing,
    /// Exit immediately, unless the task has already exited.
    Dropping,
}

/// Whether messages of a connection may be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// Not yet: the handshake is in progress.
    Handshaking,
    /// Yes.
    Open,
    /// No: the connection is closed for good.
    Closed,
}

/// The peer and the channel that an established connection serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerLane {
    pub(crate) peer: NodeId,
    pub(crate) channel: ChannelId,
    /// The session, so that a full mailbox can ask it to pause.
    pub(crate) session: Option<Epoch>,
}

/// The parameters negotiated with the peer for a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaneParams {
    /// The longest frame that the peer accepts, in bytes without the length prefix.
    pub(crate) max_frame: u32,
    /// Whether frames to the peer are compressed.
    pub(crate) compressed: bool,
}

impl PeerLane {
    /// The lane for a message that is local, or whose sender cannot be asked to pause.
    pub(crate) const fn local(peer: NodeId, channel: ChannelId) -> Self {
        Self { peer, channel, session: None }
    }

    /// The peer's identity in a mailbox's flow control.
    pub(crate) const fn sender(self) -> Sender {
        Sender { node: self.peer, session: self.session }
    }

    /// Whether this is a membership connection, which carries no application messages.
    pub(crate) fn is_membership(self) -> bool {
        self.channel == ChannelId::MEMBERSHIP
    }
}

/// One connection. Its task, the event loop and the senders share it.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) queue: Queue,
    pub(crate) sent: TrafficCounter,
    pub(crate) received: TrafficCounter,
    /// Locked while messages are delivered. So no message is delivered after [`Connection::end`]
    /// has returned, and an old connection cannot deliver after the new one that replaces it.
    gate: Mutex<Gate>,
    lane: OnceLock<(PeerLane, LaneParams)>,
    phase: watch::Sender<Phase>,
    /// An injected partition separates this node from the peer.
    cut: AtomicBool,
    /// Whether the connection has been upgraded to TLS.
    encrypted: AtomicBool,
    /// The sequence number of the last frame that the core has handled.
    handled: AtomicU64,
    progress: Notify,
    /// The accept backlog permit that an inbound connection holds until its handshake completes.
    pending: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Connection {
    pub(crate) fn new(
        id: ConnectionId,
        config: &DriverConfig,
        pending: Option<OwnedSemaphorePermit>,
    ) -> Self {
        Self {
            id,
            queue: Queue::new(config.queue_limits()),
            sent: TrafficCounter::default(),
            received: TrafficCounter::default(),
            gate: Mutex::new(Gate::Handshaking),
            lane: OnceLock::new(),
            phase: watch::Sender::new(Phase::Running),
            cut: AtomicBool::new(false),
            encrypted: AtomicBool::new(false),
            handled: AtomicU64::new(0),
            progress: Notify::new(),
            pending: Mutex::new(pending),
        }
    }

    /// Records that the core has established this connection as a lane, and may now send on it.
    pub(crate) fn assign(&self, lane: PeerLane, params: LaneParams) {
        // Only the event loop calls this, each time with the same values.
        let _ = self.lane.set((lane, params));
    }

    /// Opens the gate, so that this connection's messages may be delivered.
    pub(crate) fn open(&self) {
        let mut gate = self.gate.lock();
        if *gate == Gate::Handshaking {
            *gate = Gate::Open;
        }
        drop(gate);
        self.pending.lock().take();
        self.progress.notify_waiters();
    }

    /// The peer and channel, once the connection is established.
    pub(crate) fn lane(&self) -> Option<PeerLane> {
        self.lane.get().map(|(lane, _)| *lane)
    }

    /// The route of the calls on this connection. It has none before it is a lane.
    pub(crate) fn route(&self) -> Option<CallRoute> {
        self.lane().map(|lane| CallRoute { peer: lane.peer, connection: self.id })
    }

    /// Whether this is the membership connection of a session.
    pub(crate) fn is_membership(&self) -> bool {
        self.lane().is_some_and(PeerLane::is_membership)
    }

    /// The longest frame that the peer accepts, in bytes without the length prefix.
    pub(crate) fn max_frame(&self) -> usize {
        self.lane.get().map_or(0, |(_, params)| params.max_frame as usize)
    }

    /// Whether an injected partition separates this node from the peer.
    pub(crate) fn is_cut(&self) -> bool {
        self.cut.load(Ordering::Relaxed)
    }

    pub(crate) fn set_cut(&self, cut: bool) {
        self.cut.store(cut, Ordering::Relaxed);
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.encrypted.load(Ordering::Relaxed)
    }

    /// Whether the connection may linger until the peer closes its side. Rejected peers that never
    /// close must leave half of the accept `backlog` free for new connections.
    fn can_linger(&self, backlog: usize) -> bool {
        let pending = self.pending.lock();
        pending.as_ref().is_none_or(|permit| permit.semaphore().available_permits() >= backlog / 2)
    }

    /// Waits until the handshake has completed or failed.
    async fn until_handshake_done(&self) {
        loop {
            let progress = self.progress.notified();
            if *self.gate.lock() != Gate::Handshaking {
                return;
            }
            progress.await;
        }
    }

    /// Waits until the connection starts to close.
    pub(crate) async fn ended(&self) {
        // This cannot fail: `self` holds the sender.
        _ = self.phase().wait_for(|phase| *phase != Phase::Running).await;
    }

    /// Runs `deliver` if messages may be delivered. The gate cannot close while it runs.
    pub(crate) fn while_open<T>(&self, deliver: impl FnOnce(PeerLane) -> T) -> Result<T, Gate> {
        let gate = self.gate.lock();
        match (*gate, self.lane()) {
            (Gate::Open, Some(lane)) => Ok(deliver(lane)),
            (gate, _) => Err(gate),
        }
    }

    /// Closes the connection after writing the queued frames. It delivers no message after this
    /// method has returned.
    pub(crate) fn flush_and_close(&self) {
        self.end(Phase::Flushing);
    }

    /// Closes the connection and drops the queued frames. It delivers no message after this method
    /// has returned.
    pub(crate) fn abort(&self) {
        self.end(Phase::Dropping);
    }

    fn end(&self, next: Phase) {
        *self.gate.lock() = Gate::Closed;
        self.queue.close();
        // Only the first request to close sets the phase.
        self.phase.send_if_modified(|phase| {
            let was_running = *phase == Phase::Running;
            if was_running {
                *phase = next;
            }
            was_running
        });
        self.progress.notify_waiters();
    }

    /// Called when the connection's task exits.
    pub(crate) fn finished(&self) {
        self.abort();
        self.pending.lock().take();
    }

    /// What the task of this connection has to do now.
    pub(crate) fn current_phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(crate) fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Records that the core has handled the frame with this sequence number, actions included.
    pub(crate) fn on_handled(&self, number: u64) {
        self.handled.fetch_max(number, Ordering::Release);
        self.progress.notify_waiters();
    }

    /// How far the event loop has processed this connection's frames.
    fn progress(&self) -> Progress {
        // Read this before the gate. The loop opens the gate before it marks the last handshake
        // frame as handled, so the reverse order could see that frame handled but the gate shut.
        let handled = self.handled.load(Ordering::Acquire);
        Progress { handled, channel: self.while_open(|lane| lane.channel).ok() }
    }

    /// Waits until the core has handled the frame with this sequence number.
    async fn until_handled(&self, number: u64) {
        loop {
            let progress = self.progress.notified();
            if self.handled.load(Ordering::Acquire) >= number {
                return;
            }
            progress.await;
        }
    }
}
