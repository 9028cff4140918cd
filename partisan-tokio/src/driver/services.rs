//! The servers of groups and topics, behind locks.
//!
//! Each runs as a process, and holds its lock for one input at a time. Handles take the lock
//! between inputs, so reading a group and publishing bypass the mailbox. In exchange, handles block
//! while the server handles a slow input, such as the failure of a node with many group members.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};

use partisan_proto::driver::services::OpenCalls;
use partisan_proto::internals::services::{Downs, Draft};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol,
};
use partisan_proto::processes::groups::GroupServer;
use partisan_proto::processes::overview::Overview;
use partisan_proto::processes::topics::{TopicName, TopicServer};
use partisan_proto::types::ReplyTo;
use partisan_proto::{ChannelId, Command, ExitReason, Instant, ProcessId, ProcessName};
use tokio::sync::{mpsc, oneshot, watch};

use super::event_loop::LoopRequest;
use crate::io::priority::PriorityTasks;
use crate::types::sync::{Mutex, RwLock};

type PublishLocks = Mutex<OrderedMap<Publishers, Weak<PublishLock>>>;
type FollowerQueues = Mutex<OrderedMap<ProcessName, mpsc::UnboundedSender<NewFollower>>>;
pub(crate) type MemberList = Arc<[ProcessId]>;
/// A task that waits for its channel of a group's shared list.
pub(crate) type NewFollower = oneshot::Sender<watch::Receiver<MemberList>>;

/// The servers of one node.
#[derive(Debug, Default)]
pub(crate) struct Services {
    pub(crate) groups: Slot<GroupServer>,
    pub(crate) topics: Slot<TopicServer>,
    pub(crate) downs: Mutex<Downs>,
    pub(crate) open_calls: OpenCalls,
    /// The tasks on which the renewal of leases depends.
    pub(super) priority: PriorityTasks,
    publish_locks: Arc<PublishLocks>,
    follower_queues: Arc<FollowerQueues>,
    application: OnceLock<Weak<Requests>>,
}

impl Services {
    /// Returns the sender of event loop requests that all of the application's handles share.
    pub(crate) fn requests(&self, sender: mpsc::Sender<LoopRequest>) -> Arc<Requests> {
        let mut first = None;
        let shared = self.application.get_or_init(|| {
            let stop = sender.clone().try_reserve_owned().ok();
            let sender = sender.clone();
            Arc::downgrade(first.insert(Arc::new(Requests { sender, stop })))
        });
        shared.upgrade().unwrap_or_else(|| Requests::of_service(sender))
    }

    /// Returns the lock that these publishers share.
    pub(crate) fn publish_lock(&self, of: Publishers) -> Arc<PublishLock> {
        let mut publish_locks = self.publish_locks.lock();
        let shared = publish_locks.entry(of.clone()).or_default();
        shared.upgrade().unwrap_or_else(|| {
            let all = Arc::clone(&self.publish_locks);
            let publish_lock = Arc::new(PublishLock { of, state: Default::default(), all });
            *shared = Arc::downgrade(&publish_lock);
            publish_lock
        })
    }

    /// Queues a follower for the process that keeps a group's shared list. Returns the queue if it is new,
    /// so that the caller must spawn that process.
    pub(crate) fn queue_follower(
        &self,
        group: &ProcessName,
        follower: NewFollower,
    ) -> Option<NewFollowers> {
        let mut new = None;
        let mut queues = self.follower_queues.lock();
        let queue = queues.entry(group.clone()).or_insert_with(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            new = Some(NewFollowers {
                receiver,
                group: group.clone(),
                all: Arc::clone(&self.follower_queues),
            });
            sender
        });
        _ = queue.send(follower);
        new
    }
}

/// The queue of a group's new followers. It is listed until this is dropped.
pub(crate) struct NewFollowers {
    pub(crate) receiver: mpsc::UnboundedReceiver<NewFollower>,
    group: ProcessName,
    all: Arc<FollowerQueues>,
}

impl Drop for NewFollowers {
    fn drop(&mut self) {
        self.all.lock().remove(&self.group);
    }
}

/// Sends handles' requests to the event loop. Dropping the application's last handle stops the
/// node. The handles of built-in servers do not keep the node alive, and still work during
/// shutdown.
#[derive(Debug)]
pub(crate) struct Requests {
    sender: mpsc::Sender<LoopRequest>,
    stop: Option<mpsc::OwnedPermit<LoopRequest>>,
}

impl Requests {
    pub(crate) fn of_service(sender: mpsc::Sender<LoopRequest>) -> Arc<Self> {
        Arc::new(Self { sender, stop: None })
    }
}

impl Deref for Requests {
    type Target = mpsc::Sender<LoopRequest>;

    fn deref(&self) -> &Self::Target {
        &self.sender
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.send(LoopRequest::Command(Command::Stop, oneshot::channel().0));
        }
    }
}

/// A weak reference to a server, which is valid while the server runs.
#[derive(Debug, Default)]
pub(crate) struct Slot<S>(Arc<RwLock<Weak<RwLock<S>>>>);

impl<S: Default> Slot<S> {
    /// `None` if no server is running, or if the application has started the server itself.
    #[inline]
    pub(crate) fn get(&self) -> Option<Arc<RwLock<S>>> {
        self.0.read().upgrade()
    }

    /// Creates a server that registers itself in this slot when it starts.
    pub(crate) fn server(&self) -> Locked<S> {
        Locked { server: Arc::default(), slot: Self(Arc::clone(&self.0)) }
    }
}

/// The publishers that share a [`PublishLock`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Publishers {
    /// Their topic, or a pattern that their topics match.
    pub(crate) topic: TopicName,
    /// Only a pattern has a lock for each channel, so that bulk data does not delay its other topics.
    pub(crate) channel: Option<ChannelId>,
}

/// Serializes publishers, so that messages are sent in the order of their stamps. A publisher holds that of
/// its topic, and meanwhile those of its patterns, each until the copies for that pattern are sent.
#[derive(Debug)]
pub(crate) struct PublishLock {
    pub(crate) of: Publishers,
    state: tokio::sync::Mutex<PublishState>,
    all: Arc<PublishLocks>,
}

/// What the publishers of a topic keep for each other.
#[derive(Debug, Default)]
pub(crate) struct PublishState {
    pub(crate) draft: Draft,
    /// The locks of the draft's patterns, as of the last publication.
    pub(crate) patterns: Vec<Arc<PublishLock>>,
}

impl PublishLock {
    #[inline]
    pub(crate) fn try_lock(&self) -> Option<tokio::sync::MutexGuard<'_, PublishState>> {
        self.state.try_lock().ok()
    }

    #[inline]
    pub(crate) async fn lock(&self) -> tokio::sync::MutexGuard<'_, PublishState> {
        // Try the lock first. Always awaiting it would yield to other tasks so often that
        // connections would write only small batches.
        match self.state.try_lock() {
            Ok(state) => state,
            Err(_) => self.state.lock().await,
        }
    }
}

impl Drop for PublishLock {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if all.get(&self.of).is_some_and(|publish_lock| publish_lock.strong_count() == 0) {
            all.remove(&self.of);
        }
    }
}

/// A server behind a lock, so that handles can access its state directly.
pub(crate) struct Locked<S> {
    server: Arc<RwLock<S>>,
    slot: Slot<S>,
}

impl<S: Protocol> Protocol for Locked<S> {
    type Call = S::Call;
    type Reply = S::Reply;
    type Cast = S::Cast;

    fn __is_of_library() -> bool {
        S::__is_of_library()
    }
}

impl<S: GenServer + Sync> GenServer for Locked<S> {
    type Continue = S::Continue;

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        let init = self.server.write().init(cx);
        *self.slot.0.write() = Arc::downgrade(&self.server);
        match init {
            Init::Run(next) => Init::Run(locked(next)),
            Init::Ignore => Init::Ignore,
        }
    }

    fn handle_call(
        &mut self,
        call: S::Call,
        from: Caller<S::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match self.server.write().handle_call(call, from, cx) {
            CallResult::Reply(reply, next) => CallResult::Reply(reply, locked(next)),
            CallResult::NoReply(next) => CallResult::NoReply(locked(next)),
        }
    }

    fn handle_other_call(&mut self, call: &[u8], from: ReplyTo, cx: &mut ActorContext<'_>) -> bool {
        self.server.write().handle_other_call(call, from, cx)
    }

    fn handle_cast(&mut self, cast: S::Cast, cx: &mut ActorContext<'_>) -> Next<Self> {
        locked(self.server.write().handle_cast(cast, cx))
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        locked(self.server.write().handle_info(info, cx))
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.server.read().inspect(now, overview);
    }

    fn terminate(&mut self, reason: &ExitReason, cx: &mut ActorContext<'_>) {
        self.server.write().terminate(reason, cx);
    }
}

impl<S: fmt::Debug> fmt::Debug for Locked<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.server.read().fmt(f)
    }
}

fn locked<S: GenServer + Sync>(next: Next<S>) -> Next<Locked<S>> {
    match next {
        Next::Wait => Next::Wait,
        Next::Timeout(after) => Next::Timeout(after),
        Next::Continue(then) => Next::Continue(then),
        Next::Stop(reason) => Next::Stop(reason),
    }
}
