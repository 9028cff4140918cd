//! The state that the event loop, the tasks of connections and all handles of a node share.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use super::processes::canceled_spawns::CanceledSpawns;
use super::processes::stopping::ShutdownState;
use arc_swap::ArcSwap;
use partisan_proto::connections::Counters;
use partisan_proto::driver::built_in::Tags;
use partisan_proto::driver::readiness::Readiness;
use partisan_proto::internals::driver::HeldSenders;
use partisan_proto::internals::host::{HostStatus, ReportLimit};
use partisan_proto::internals::services::{NodeNames, RttEstimator};
use partisan_proto::processes::Effect;
use partisan_proto::processes::keyed::SharedLimits;
use partisan_proto::types::{CloseReason, Instance, LossCause, LossCounts, LossLedger, Serial};
use partisan_proto::{Address, Config, Instant, NodeId, NodeName, Notification, ProcessId};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, broadcast, mpsc};

use crate::config::driver::DriverConfig;
use crate::driver::broadcasts::{Bursts, QueryHandlers, Subscriptions};
use crate::driver::calls::handled::CallMetrics;
use crate::driver::calls::{CallTables, Spans};
use crate::driver::death::Death;
use crate::driver::event_loop::{LoopEvent, LoopQueues, LoopRequest};
use crate::driver::events::{EventStream, NodeEvent};
use crate::driver::first_join::FirstJoin;
use crate::driver::messaging::interception::Interception;
use crate::driver::messaging::mailboxes::Mailboxes;
use crate::driver::names::Names;
use crate::driver::on_demand::RequestedSessions;
use crate::driver::overview::Overviews;
use crate::driver::processes::{OperationSender, ProcessState};
use crate::driver::reliable::Intake;
use crate::driver::rpc::Functions;
use crate::driver::sending::Awaited;
use crate::driver::services::Services;
use crate::driver::traffic::Traffic;
use crate::driver::view::Published;
use crate::io::files::claim::Claim;
use crate::io::files::disk::Disk;
use crate::io::files::store::Recovered;
use crate::io::files::worker::FileWorker;
use crate::io::files::writer::StoreStatus;
use crate::io::network::protocols::ErlangConnections;
use crate::io::tls::Tls;
use crate::io::{Machine, NodeRuntime, SteadyClock};
use crate::types::log_limit::LogLimit;
use crate::types::refusals::Refusals;
use crate::types::send_gate::SendGate;
use crate::types::sync::Mutex;
use crate::types::watch;

/// An aborted task is dropped only when its thread next yields, which may be after its exit signal.
const DROPS_LATE: bool = true;

/// The capacity of the event loop's queue of events from tasks.
const EVENT_QUEUE: usize = 1024;
/// The capacity of the event loop's queue of requests from handles.
const REQUEST_QUEUE: usize = 256;

/// How often each event has occurred since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeCounters {
    /// The counters of the protocol.
    pub protocol: Counters,
    /// Connections that could not be accepted, for example because too many files were open.
    pub accept_errors: u64,
    /// Failed attempts to store the membership.
    pub persist_failures: u64,
    /// The messages that this node has dropped, by cause.
    pub losses: LossCounts,
    /// Messages without a receiver, or whose receiver has exited before it took them: [`LossCause::NoReceiver`] and
    /// [`LossCause::Unhandled`].
    pub undeliverable: u64,
    /// Messages to the inbox that were dropped because it was full and the application had not
    /// opened it within a minute of the node's start.
    pub unopened: u64,
    /// Broadcasts for a handler without a subscriber, and those that a subscribed process missed
    /// because its mailbox was full.
    pub unreceived: u64,
    /// Connections that were closed because the peer did not read its control frames.
    pub stalled: u64,
    /// Messages that passed unchanged because the verdict of an interposer could not be applied: it
    /// would have delayed more than `driver.delayed_messages` messages, it made the message longer
    /// than the receiver accepts, or the interposer panicked.
    pub uninterposed: u64,
    /// Errors that behaviors reported, such as abnormal exits and children that failed to start
    /// ([`Report`](crate::api::behaviour::Report)).
    pub reported_errors: u64,
    /// Warnings that behaviors reported.
    pub reported_warnings: u64,
    /// Casts, `rpc_cast`s and messages of actors that could not be sent or were refused: [`LossCause::Unreachable`],
    /// [`LossCause::Unsendable`], [`LossCause::SenderOverflow`] and [`LossCause::Refused`].
    pub casts_lost: u64,
    /// Keyed servers that were killed when their grace period expired. Kills during a shard handoff
    /// are counted when the handoff completes.
    pub servers_killed: u64,
    /// Timers that fired at least 20 ms late, because the runtime's threads were busy.
    pub runtime_lags: u64,
}

/// The counters of the driver.
#[derive(Debug, Default)]
pub(crate) struct DriverCounters {
    pub(crate) accept_errors: AtomicU64,
    pub(crate) stalled: AtomicU64,
    pub(crate) errors: AtomicU64,
    pub(crate) warnings: AtomicU64,
    pub(crate) report_limit: Mutex<ReportLimit>,
    pub(crate) failed_casts: Mutex<LogLimit>,
    pub(crate) refused_types: Refusals,
    pub(crate) refused_releases: Mutex<LogLimit>,
    pub(crate) servers_killed: AtomicU64,
    pub(crate) runtime_lags: AtomicU64,
    /// What the application's recorder has been given: the value of each counter.
    #[cfg(feature = "metrics")]
    pub(crate) recorded:
        Mutex<partisan_proto::internals::types::ordered::OrderedMap<metrics::Key, u64>>,
    /// Whether another node of this name had recorded metrics when this one first did.
    #[cfg(feature = "metrics")]
    pub(crate) has_recorded_predecessor: std::sync::OnceLock<bool>,
}

/// The state that the event loop, the tasks of connections and all handles of a node share.
///
/// The alignment avoids false sharing between the fields and the `Arc` count, which calls update.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Driver {
    // The node's identity, settings and environment.
    /// The identifier of this node.
    pub(crate) me: NodeId,
    pub(crate) config: Arc<Config>,
    pub(crate) limits: DriverConfig,
    pub(crate) machine: Machine,
    /// The handle from the node's start. A later one would still work after a simulated crash.
    pub(crate) disk: Disk,
    pub(crate) runtime: NodeRuntime,
    pub(crate) rtt: RttEstimator,
    pub(crate) host_status: HostStatus,
    pub(crate) node_names: NodeNames,
    /// Upgrades connections to TLS. `None` if this node does not encrypt.
    pub(crate) tls: Option<Arc<Tls>>,

    // The queues into the event loop.
    /// Sends events from tasks to the event loop.
    pub(crate) events: mpsc::Sender<LoopEvent>,
    /// Sends requests from handles to the event loop. Weak, so the node stops with its last handle.
    pub(crate) requests: mpsc::WeakSender<LoopRequest>,
    /// Guards the enqueuing of requests and operations against a concurrent exit of the event loop.
    pub(crate) send_gate: SendGate,
    /// One permit per payload byte that may be queued for the event loop. Closed when it exits.
    pub(super) loop_capacity: Arc<Semaphore>,
    /// One permit for each message that may wait for the event loop in a run.
    pub(crate) run_capacity: Arc<Semaphore>,

    // The state directory.
    pub(crate) state_dir: Option<PathBuf>,
    /// The claim on the state directory. Weak, so that handles of a stopped node do not hold it.
    pub(crate) claim: Weak<Claim>,
    /// The addresses at which the node listens.
    pub(crate) bound: Vec<Address>,
    pub(crate) store_status: Arc<StoreStatus>,
    /// Reads and writes the file of a voter's fencing token.
    pub(crate) fence_worker: FileWorker,

    // The snapshot of the routes and members, and the senders that wait.
    pub(crate) published: ArcSwap<Published>,
    /// Incremented whenever a snapshot is published, and once more when the node stops.
    pub(crate) version: watch::Sender<u64>,
    /// Wakes the senders that are paused by a remote receiver's backpressure.
    pub(super) paused_senders: Mutex<HeldSenders<Arc<Notify>>>,
    /// The queues of senders that wait for capacity in the core: see [`Driver::line`].
    pub(super) lines: Mutex<Vec<(Awaited, Arc<tokio::sync::Mutex<()>>)>>,
    /// The sessions on demand that senders have requested since the event loop last checked.
    pub(super) wanted: RequestedSessions,

    // The node's life cycle.
    pub(crate) shutdown: ShutdownState,
    /// Becomes true when the node has stopped.
    pub(crate) stopped: watch::Sender<bool>,
    /// The same as `stopped`, but cheap enough to read for every message.
    pub(crate) has_stopped: AtomicBool,
    /// Whether the core may hold mail for names that are not registered yet.
    pub(super) is_starting: AtomicBool,
    /// True from the first phase of a graceful shutdown on, or once a vital task has panicked.
    pub(crate) is_stopping: AtomicBool,
    pub(crate) death: Death,

    // The receivers of messages and broadcasts.
    pub(crate) mailboxes: Arc<Mailboxes>,
    /// The subscribers of each broadcast handler.
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// The broadcast stores and the cost oracle, which answer the core's queries.
    pub(crate) query_handlers: Arc<QueryHandlers>,

    // Operations and calls.
    /// Sends the operations of processes to the event loop.
    pub(crate) operations: OperationSender,
    pub(crate) calls: CallTables,
    pub(crate) spans: Spans,
    /// How many calls each kind of server has handled, and how long they took.
    pub(crate) handled: CallMetrics,

    // Outgoing acknowledged messages and broadcasts.
    /// The acknowledged messages that wait for the event loop.
    pub(crate) intake: Intake,
    pub(crate) bursts: Bursts,

    // Processes, functions and services.
    /// The process on whose behalf handles make calls and set monitors.
    pub(crate) own: Arc<ProcessState>,
    /// The serial number of the last process.
    pub(crate) serials: AtomicU64,
    /// The large buffers for the effects of steps, which the actors with long steps own together.
    pub(crate) large_effects: Mutex<Weak<Mutex<Vec<Vec<Effect>>>>>,
    pub(crate) functions: Functions,
    pub(crate) services: Services,
    pub(crate) overviews: Overviews,

    // The tags, the interposers and the clock.
    /// The node's current tags.
    pub(crate) tags: Mutex<Tags>,
    pub(crate) interception: Arc<Interception>,
    /// The protocol's clock.
    pub(crate) steady: SteadyClock,

    // Metrics and readiness.
    pub(crate) counters: DriverCounters,
    pub(crate) losses: LossLedger,
    pub(crate) protocol_counters: Mutex<Counters>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) readiness: Mutex<Readiness>,
    pub(crate) first_join: FirstJoin,
    /// Each [`ReadyGuard`](crate::operations::ReadyGuard) holds a clone.
    pub(crate) ready_guards: Arc<()>,

    // The state of other features.
    pub(crate) canceled_spawns: CanceledSpawns,
    /// The configured limits that several kinds of keyed servers share.
    pub(crate) keyed_limits: AssertUnwindSafe<SharedLimits>,
    /// The state file that the node could not use at its start, if any.
    pub(crate) recovered: Option<Recovered>,
    /// The names of nodes, for descriptions of events.
    pub(crate) names: Names,
    pub(crate) erlang: ErlangConnections,
    /// Sends the node's events to its event streams. `None` once the node has stopped, so that they end.
    pub(crate) subscribers: Mutex<Option<broadcast::Sender<NodeEvent>>>,
}

/// What startup prepares for the driver, in addition to the core.
pub(super) struct Prepared {
    pub(super) limits: DriverConfig,
    pub(super) machine: Machine,
    pub(super) disk: Disk,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) readiness: Readiness,
    pub(super) recovered: Option<Recovered>,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) claim: Weak<Claim>,
    pub(super) bound: Vec<Address>,
}

/// An application panic leaves no state here inconsistent: see [`sync`](crate::types::sync).
impl RefUnwindSafe for Driver {}

impl LoopQueues {
    /// Creates the queues, and the senders of events, requests and operations.
    fn open(
        gate: &SendGate,
    ) -> (
        Self,
        mpsc::Sender<LoopEvent>,
        mpsc::Sender<LoopRequest>,
        mpsc::UnboundedSender<super::processes::QueuedOperation>,
    ) {
        let (events, event_queue) = mpsc::channel(EVENT_QUEUE);
        let (requests, request_queue) = mpsc::channel(REQUEST_QUEUE);
        let (operations, operation_queue) = mpsc::unbounded_channel();
        let queues = Self {
            events: event_queue,
            requests: gate.guard(request_queue),
            operations: gate.guard(operation_queue),
        };
        (queues, events, requests, operations)
    }
}

impl Driver {
    /// Creates the driver for a core, the sender for its first handle, and the event loop's queues.
    #[expect(clippy::too_many_lines, reason = "one line for each field")]
    pub(super) fn new(
        core: &partisan_proto::Node,
        prepared: Prepared,
    ) -> (Arc<Self>, mpsc::Sender<LoopRequest>, LoopQueues) {
        let Prepared { limits, machine, disk, tls, recovered, state_dir, claim, .. } = prepared;
        let room = Arc::new(Semaphore::new(limits.loop_bytes));
        let send_gate = SendGate::default();
        let (queues, events, requests, sender) = LoopQueues::open(&send_gate);

        let Instance { node, incarnation: birth } = core.instance();
        let config = Arc::clone(core.config());
        let losses = core.loss_ledger();
        let driver = Self {
            published: ArcSwap::from_pointee(Published::first(core)),
            version: watch::Sender::new(0),
            paused_senders: Mutex::default(),
            lines: Mutex::default(),
            wanted: RequestedSessions::default(),
            stopped: watch::Sender::new(false),
            has_stopped: AtomicBool::new(false),
            is_starting: AtomicBool::new(core.is_starting()),
            is_stopping: AtomicBool::new(false),
            death: Death::default(),
            shutdown: ShutdownState::default(),
            calls: CallTables::new(config.calls.clone(), core.instance()),
            spans: Spans::new(core.spec().name().to_string(), machine.root_span()),
            handled: CallMetrics::new(),
            intake: Intake::new(),
            bursts: Bursts::new(),
            mailboxes: Arc::new(Mailboxes::new(&limits, birth, losses)),
            subscriptions: Arc::new(Subscriptions::new(&limits, &config.broadcast)),
            query_handlers: Arc::new(QueryHandlers::new(limits.answer_deadline, &config.broadcast)),
            loop_capacity: Arc::clone(&room),
            operations: OperationSender::new(sender, send_gate.clone(), room, limits.loop_bytes),
            own: Arc::new(ProcessState::new(ProcessId { node, birth, serial: Serial::NODE }, 1, 1)),
            serials: AtomicU64::new(Serial::NODE.0),
            functions: Functions::new(limits.running_functions, losses.clone()),
            services: Services::default(),
            overviews: Overviews::default(),
            tags: Mutex::new(Tags::from_first(core.spec().tags().iter().cloned())),
            interception: Arc::new(Interception::new(limits.delayed_messages, losses)),
            steady: machine.start_clock(),
            counters: DriverCounters::default(),
            losses: losses.clone(),
            protocol_counters: Mutex::new(Counters::default()),
            traffic: Arc::default(),
            readiness: Mutex::new(prepared.readiness),
            first_join: FirstJoin::new(core),
            ready_guards: Arc::default(),
            canceled_spawns: CanceledSpawns::default(),
            keyed_limits: AssertUnwindSafe::default(),
            large_effects: Mutex::default(),
            recovered,
            names: Names::of(&core.members()),
            erlang: ErlangConnections::default(),
            machine,
            disk,
            runtime: NodeRuntime::current(),
            rtt: core.rtt_estimator(),
            host_status: HostStatus::new(core.supervisor_seed(), DROPS_LATE),
            node_names: core.names(),
            state_dir,
            claim,
            bound: prepared.bound,
            store_status: Arc::default(),
            fence_worker: FileWorker::default(),
            subscribers: Mutex::new(Some(broadcast::Sender::new(limits.event_queue))),
            config,
            limits,
            tls,
            me: node,
            events,
            requests: requests.downgrade(),
            send_gate,
            run_capacity: Arc::new(Semaphore::new(super::connections::MAX_QUEUED_RUN_MESSAGES)),
        };
        (Arc::new(driver), requests, queues)
    }

    /// Waits until the event loop has capacity for this many payload bytes.
    pub(crate) async fn reserve_loop_capacity(
        &self,
        bytes: usize,
    ) -> Result<OwnedSemaphorePermit, CloseReason> {
        let bytes = u32::try_from(bytes.min(self.limits.loop_bytes)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.loop_capacity).acquire_many_owned(bytes).await;
        permit.map_err(|_| CloseReason::Stopped)
    }

    pub(crate) fn subscribe(&self) -> EventStream {
        let events = self.subscribers.lock();
        EventStream::new(events.as_ref().map(broadcast::Sender::subscribe))
    }

    /// Sends an event to all subscribers.
    pub(crate) fn emit(&self, event: NodeEvent) {
        if let Some(events) = self.subscribers.lock().as_ref() {
            // This fails when there is no subscriber, which is fine.
            let _ = events.send(event);
        }
    }

    pub(crate) fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.names.find(node).or_else(|| {
            let published = self.published.load();
            published.members.get(node).map(|member| member.spec.name().clone())
        })
    }

    pub(crate) fn describe(&self, notification: &Notification) -> impl fmt::Display {
        notification.describe_under(&self.config.manager, |node| self.name_of(node))
    }

    /// The serial number for a new process.
    pub(crate) fn serial(&self) -> Serial {
        Serial(self.serials.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// The last result of [`Driver::serial`].
    #[cfg(feature = "service")]
    pub(crate) fn last_serial(&self) -> Serial {
        Serial(self.serials.load(Ordering::Relaxed))
    }

    pub(crate) fn new_process(
        &self,
        serial: Serial,
        mailbox: Option<(usize, usize)>,
    ) -> Arc<ProcessState> {
        let (messages, bytes) = mailbox.unwrap_or_else(|| self.mailboxes.limits());
        let id = ProcessId { node: self.me, birth: self.mailboxes.birth(), serial };
        let flow = Arc::clone(self.mailboxes.flow());
        Arc::new(ProcessState::controlled(id, (messages, bytes), flow))
    }

    /// The current time on the protocol's clock.
    pub(crate) fn clock(&self) -> Instant {
        let nanos = self.steady.origin().elapsed().as_nanos();
        Instant::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Converts a time to the protocol's clock. Times before the start of that clock become its
    /// start. `None` for a time beyond its range.
    pub(crate) fn clock_at(&self, at: tokio::time::Instant) -> Option<Instant> {
        let nanos = at.saturating_duration_since(self.steady.origin()).as_nanos();
        u64::try_from(nanos).ok().map(Instant::from_nanos)
    }

    /// Sends a request to the event loop, and returns its answer unless the node has stopped.
    pub(crate) async fn ask_loop<T>(
        &self,
        request: impl FnOnce(tokio::sync::oneshot::Sender<T>) -> LoopRequest,
    ) -> Option<T> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        let requests = self.requests.upgrade()?;
        self.send_gate.send(&requests, request(reply)).await;
        drop(requests);
        answer.await.ok()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn counters(&self) -> NodeCounters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut protocol = *self.protocol_counters.lock();
        protocol.calls = self.calls.counters();
        let losses = self.losses.counts();
        NodeCounters {
            protocol,
            losses,
            accept_errors: read(&self.counters.accept_errors),
            persist_failures: read(&self.store_status.failures),
            undeliverable: losses.undeliverable(),
            unopened: losses.of(LossCause::UnopenedInbox),
            unreceived: losses.unreceived(),
            stalled: read(&self.counters.stalled),
            uninterposed: self.interception.refused(),
            reported_errors: read(&self.counters.errors),
            reported_warnings: read(&self.counters.warnings),
            casts_lost: losses.casts_lost(),
            servers_killed: read(&self.counters.servers_killed),
            runtime_lags: read(&self.counters.runtime_lags),
        }
    }
}

#[cfg(test)]
impl Driver {
    /// Creates a driver without an event loop. The test receives the loop's events instead.
    pub(crate) fn without_loop(limits: DriverConfig) -> (Arc<Self>, mpsc::Receiver<LoopEvent>) {
        use partisan_proto::{Incarnation, Node, NodeOptions, NodeSpec, Outbox};

        let config = Arc::new(Config::default());
        let spec = NodeSpec::new("a".parse().unwrap(), vec![], &config.channels, vec![]).unwrap();
        let incarnation = Incarnation(1);
        let seed = [0; 32];
        let options = NodeOptions { spec, incarnation, seed, snapshot: None, manager: None };
        let machine = Machine::default();
        let readiness = Readiness::new(&options);
        let core = Node::start(Instant::ZERO, options, config, &mut Outbox::default()).unwrap();
        let prepared = Prepared {
            limits,
            machine,
            disk: Disk::default(),
            tls: None,
            readiness,
            recovered: None,
            state_dir: None,
            claim: Weak::new(),
            bound: Vec::new(),
        };
        let (driver, _, queues) = Self::new(&core, prepared);
        (driver, queues.events)
    }
}
