//! The event loop of a node. It owns the protocol core, passes events to it and performs its
//! actions.
//!
//! Each iteration is a *turn*. The loop waits for work, drains its queues in batches, and handles
//! the work in a fixed order:
//!
//! 1. Flow control events from mailboxes.
//! 2. Operations of processes, then the pending burst of broadcasts and requests for sessions.
//! 3. Events from connections and other tasks.
//! 4. Acknowledged messages to send, then requests from handles.
//! 5. Expired timers.
//!
//! It then performs the core's remaining actions and releases the capacity that the work held. A
//! turn never awaits: backpressure is applied to producers before they enqueue.

use std::collections::HashMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use partisan_proto::connections::PeerInfo;
use partisan_proto::driver::mailbox::INBOX_GRACE;
use partisan_proto::driver::queues::{Burst, Pace};
use partisan_proto::interface::{ExchangeInfo, QuestionId, Response, TlsBinding};
use partisan_proto::internals::driver::Account;
use partisan_proto::internals::driver::TimedUsage;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::internals::wire::{BroadcastRun, ReliableRun};
use partisan_proto::membership::{JoinInfo, Views};
use partisan_proto::messaging::broadcast::BroadcastTree;
use partisan_proto::types::{
    CloseReason, ConfigError, ConnectionId, HandlerId, Instance, OpenError, Ticket,
};
use partisan_proto::wire::{BroadcastMessage, Frame};
use partisan_proto::{
    Action, Address, Answer, Broadcast, Command, CommandError, Event, Instant, NodeId, Outbox,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::sleep;

use crate::driver::Driver;
use crate::driver::calls::{Ended, is_call_event};
use crate::driver::connections::Connection;
use crate::driver::lag::LagMonitor;
use crate::driver::loop_events::HandledFrames;
use crate::driver::message_tickets::{MessageTickets, ReplySink};
use crate::driver::on_demand::{CallPlaces, DriverView};
use crate::driver::processes::{Processes, QueuedOperation, Reservation};
use crate::driver::reliable::{Completed, QueuedSend};
use crate::driver::status::Status;
use crate::io::files::writer::Store;
use crate::io::network::stream::Stream;
use crate::io::priority::sleep_until;
use crate::io::tls::secret::NewSecrets;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::panics::{drop_contained, log_panic};
use crate::types::scheduling::yield_once;
use crate::types::send_gate::Guarded;

/// The name of this task in the report of its panic.
pub(super) const NAME: &str = "the event loop";
/// The maximum number of events handled in one turn.
const MAX_EVENTS_PER_TURN: usize = 256;
/// The maximum number of process operations received by one `recv_many`. The turn then drains the
/// rest of that queue without a limit.
const MAX_OPERATIONS_PER_RECV: usize = 256;
/// The maximum number of requests handled in one turn.
const MAX_REQUESTS_PER_TURN: usize = 128;

/// The events that the tasks of a node send to its event loop.
#[derive(Debug)]
pub(crate) enum LoopEvent {
    Accepted {
        stream: Stream,
        backlog_permit: OwnedSemaphorePermit,
    },
    Dialed {
        connection: ConnectionId,
        result: Result<(Stream, SocketAddr), OpenError>,
    },
    /// A connection has been upgraded to TLS.
    Secured {
        connection: ConnectionId,
        binding: TlsBinding,
    },
    Frame {
        connection: Arc<Connection>,
        frame: Frame,
        /// The frame's sequence number on its connection; 0 if an interposer has delayed it.
        number: u64,
        /// Event loop capacity reserved for the payload. It is held until the core has handled the
        /// frame and all its actions are performed.
        room: Option<OwnedSemaphorePermit>,
    },
    /// A run of acknowledged messages, with capacity reserved as for a frame.
    Reliable {
        connection: Arc<Connection>,
        run: Box<ReliableRun>,
        number: u64,
        room: [OwnedSemaphorePermit; 2],
    },
    /// A run of broadcasts. It has no sequence number, because broadcasts are not ordered.
    Broadcasts {
        connection: ConnectionId,
        run: Box<BroadcastRun>,
        room: [OwnedSemaphorePermit; 2],
    },
    /// A batch of broadcasts that arrived compressed, with capacity reserved as for a run.
    Batch {
        connection: ConnectionId,
        batch: Arc<BroadcastMessage>,
        room: [OwnedSemaphorePermit; 2],
    },
    Closed {
        connection: ConnectionId,
        reason: CloseReason,
    },
    Answered {
        id: QuestionId,
        response: Response,
    },
    /// Bytes arrived that the core does not see. They show that the peer is alive.
    Heard(ConnectionId),
    /// A share of the connection's send queue has become full or has regained capacity.
    Room(ConnectionId),
}

pub(crate) type Reply = oneshot::Sender<Result<Answer, CommandError>>;

/// The requests that handles send to the event loop.
#[derive(Debug)]
pub(crate) enum LoopRequest {
    Command(Command, Reply),
    /// A join command for a contact from the settings or from discovery.
    JoinSeed(Command, Reply),
    AnnounceDiscovery(oneshot::Sender<()>),
    /// Replies once the node is ready. The sender is dropped if the node begins to stop.
    AwaitReady(oneshot::Sender<()>),
    /// Shut down gracefully, and leave the cluster just before the goodbye message.
    Retire(Reply),
    Peer(NodeId, oneshot::Sender<Option<PeerInfo>>),
    Concerns(oneshot::Sender<Vec<String>>),
    Views(oneshot::Sender<Views>),
    Joins(oneshot::Sender<Vec<JoinInfo>>),
    Tree(NodeId, oneshot::Sender<BroadcastTree>),
    CancelJoin(Address, oneshot::Sender<bool>),
    Exchanges(oneshot::Sender<Vec<ExchangeInfo>>),
    Calls(oneshot::Sender<(usize, usize)>),
    /// Returns the core's status, including details of these peers.
    Status(Vec<NodeId>, oneshot::Sender<Status>),
    Secrets(NewSecrets, oneshot::Sender<Result<(), ConfigError>>),
    /// Drop everything at once, as a crash would.
    Abort,
}

/// The queues from which the event loop takes its work.
pub(crate) struct LoopQueues {
    pub(crate) events: mpsc::Receiver<LoopEvent>,
    pub(crate) requests: Guarded<mpsc::Receiver<LoopRequest>>,
    pub(crate) operations: Guarded<mpsc::UnboundedReceiver<QueuedOperation>>,
}

/// What the event loop handles in one turn, in this order.
#[derive(Default)]
struct Work {
    flow: Vec<Event>,
    operations: Vec<QueuedOperation>,
    events: Vec<LoopEvent>,
    messages: Vec<QueuedSend>,
    requests: Vec<LoopRequest>,
}

/// How a node stops.
enum Ending {
    Graceful,
    Abort,
}

/// The event loop of a node.
pub(crate) struct EventLoop {
    pub(crate) core: partisan_proto::Node,
    pub(crate) out: Outbox,
    /// The timestamp for the whole turn, because reading the clock for each event would add
    /// noticeable overhead.
    pub(crate) now: Instant,
    pub(crate) driver: Arc<Driver>,
    pub(crate) connections: OrderedMap<ConnectionId, Arc<Connection>>,
    /// Connections that the core has not established yet.
    pub(crate) handshaking: OrderedSet<ConnectionId>,
    pub(crate) dials: HashMap<ConnectionId, AbortHandle>,
    pub(crate) accepted: u64,
    /// The pending commands that send a message. These never change the membership.
    pub(crate) message_tickets: MessageTickets<ReplySink>,
    pub(crate) completed: Completed,
    /// All other pending commands from handles.
    pub(crate) tickets: HashMap<Ticket, Reply, BuildIdHasher>,
    pub(crate) next_ticket: u64,
    pub(crate) call_places: CallPlaces,
    /// The tasks of connections. Stopping waits for them.
    pub(crate) tasks: JoinSet<()>,
    /// The tasks of listeners, dials and timers. Stopping aborts them.
    pub(crate) helpers: JoinSet<()>,
    pub(crate) processes: Processes,
    /// Flow control events from mailboxes, which pause and resume peers.
    flow: mpsc::UnboundedReceiver<Event>,
    pub(crate) store: Option<Store>,
    /// The incarnation and the version of the routes that were last published.
    pub(crate) instance: Instance,
    pub(crate) routes_version: u64,
    /// Whether the routes have changed, so that new lanes may need their gates opened.
    pub(crate) has_gates_to_open: bool,
    /// Whether the last published pace was a burst.
    pub(crate) is_paced: bool,
    /// This turn's burst of broadcasts, until it is passed to the core.
    burst: Option<Burst>,
    /// Buffered broadcasts for one handler. They are delivered before any other kind of action.
    pub(crate) broadcasts: Vec<Arc<BroadcastMessage>>,
    /// The handlers with a subscriber that was full when it was last checked.
    pub(crate) full_handlers: OrderedSet<HandlerId>,
    /// Events that resulted from performing actions.
    pub(crate) feedback: Vec<Event>,
    /// The capacity and fences that this turn's operations and payloads hold until it ends.
    pub(crate) reservations: Vec<Reservation>,
    /// Exited processes and closed connections whose calls are not cleaned up yet.
    pub(crate) ended: Vec<Ended>,
    /// The first turn from this time on retries all lanes with blocked calls. It wakes no idle loop.
    pub(crate) sweep_calls_at: Instant,
    /// The usage of the queues that have no limit for one turn: the operations, the actions and what
    /// they leave behind.
    pub(super) usage: TimedUsage,
    /// Whether the handles know that the first join is over.
    pub(super) has_joined: bool,
    pub(super) ready_waiters: Vec<oneshot::Sender<()>>,
    /// Whether another [vital](super::death) task has panicked.
    pub(super) must_abort: bool,
}

impl EventLoop {
    pub(crate) fn new(
        core: partisan_proto::Node,
        out: Outbox,
        driver: Arc<Driver>,
        helpers: JoinSet<()>,
        store: Option<Store>,
    ) -> Self {
        let flow = driver.mailboxes.flow().listen();
        Self {
            instance: core.instance(),
            core,
            out,
            flow,
            driver,
            connections: OrderedMap::new(),
            handshaking: OrderedSet::new(),
            dials: HashMap::new(),
            accepted: 0,
            message_tickets: MessageTickets::new(),
            completed: Completed::default(),
            tickets: HashMap::default(),
            now: Instant::ZERO,
            next_ticket: 0,
            call_places: CallPlaces::default(),
            tasks: JoinSet::new(),
            helpers,
            processes: Processes::default(),
            store,
            routes_version: 0,
            has_gates_to_open: false,
            is_paced: false,
            burst: None,
            broadcasts: Vec::new(),
            full_handlers: OrderedSet::new(),
            feedback: Vec::new(),
            reservations: Vec::new(),
            ended: Vec::new(),
            sweep_calls_at: Instant::ZERO,
            usage: TimedUsage::default(),
            has_joined: false,
            ready_waiters: Vec::new(),
            must_abort: false,
        }
    }

    pub(crate) async fn run(mut self, mut queues: LoopQueues) {
        let driver = Arc::clone(&self.driver);
        let ending = driver.run_vital(NAME, self.run_turns(&mut queues)).await;

        // Close the queues first, so that no task blocks on a loop that no longer receives.
        queues.close();
        self.driver.loop_capacity.close();
        self.driver.intake.close();
        match ending {
            Some(Ending::Graceful) => self.end().await,
            // After a panic the core may be inconsistent, and an abort does not use it.
            Some(Ending::Abort) | None => self.abort().await,
        }
        drop_contained("the membership manager", self);
    }

    async fn run_turns(&mut self, queues: &mut LoopQueues) -> Ending {
        let LoopQueues { events, requests, operations } = queues;
        let mut work = Work::default();
        let mut has_handles = true;
        let mut lag = LagMonitor::default();

        self.now = self.driver.clock();
        self.spawn_node_process();
        self.start_mailbox_timers();
        self.settle();

        loop {
            let wake_at = self.wake_at();
            // The order is fixed to keep simulations deterministic. Rare events come first. The
            // last four branches cannot starve, because every turn also drains their queues.
            tokio::select! {
                biased;
                () = self.processes.reap(), if self.processes.has_tasks() => {}
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    report_panic(ended);
                }
                Some(ended) = self.helpers.join_next(), if !self.helpers.is_empty() => {
                    report_panic(ended);
                }
                _ = self.flow.recv_many(&mut work.flow, MAX_EVENTS_PER_TURN) => {}
                () = sleep_until(wake_at) => {}
                count = requests.recv_many(&mut work.requests, MAX_REQUESTS_PER_TURN), if has_handles => if count == 0 {
                    // The last handle is gone, so shut down: nobody could request that later.
                    has_handles = false;
                    work.requests.push(LoopRequest::Command(Command::Stop, oneshot::channel().0));
                },
                count = poll_fn(|cx| self.driver.intake.poll_waiting(cx)) => {
                    if count == 1 && !self.message_tickets.is_empty() {
                        // Yield so that any other senders can add their messages to this batch.
                        yield_once().await;
                    }
                }
                _ = operations.recv_many(&mut work.operations, MAX_OPERATIONS_PER_RECV) => {}
                _ = events.recv_many(&mut work.events, MAX_EVENTS_PER_TURN) => {}
            }

            top_up(events, &mut work.events, MAX_EVENTS_PER_TURN);
            top_up(requests, &mut work.requests, MAX_REQUESTS_PER_TURN);
            // Dequeued after the requests but handled before them, to keep each task's order.
            self.driver.intake.take(&mut work.messages);
            self.burst = self.is_paced.then(|| self.driver.bursts.take()).flatten();
            // Dequeued last, without a limit, and handled first. A process's operations before it
            // sent a message must take effect before any event that the message causes.
            while let Ok(next) = operations.try_recv() {
                work.operations.push(next);
            }

            let due = self.out.wake_at.map(|(at, _)| at.max(self.now));
            self.now = self.driver.clock();
            lag.on_turn(self.now, due.unwrap_or(self.now), &self.driver.counters.runtime_lags);

            if self.turn(&mut work) || self.must_abort {
                return Ending::Abort;
            }
            if self.core.is_stopping() {
                return Ending::Graceful;
            }
        }
    }

    /// Starts the timer after which an unopened inbox stops applying backpressure, and the task that
    /// shrinks mailboxes.
    fn start_mailbox_timers(&mut self) {
        let mailboxes = Arc::clone(&self.driver.mailboxes);
        self.helpers.spawn(async move {
            sleep(INBOX_GRACE).await;
            mailboxes.abandon_inbox();
        });
        let flow = Arc::clone(self.driver.mailboxes.flow());
        self.helpers.spawn(async move { flow.oversized.run().await });
    }

    fn wake_at(&self) -> Option<tokio::time::Instant> {
        let core = self.out.wake_at.map(|(at, _)| at);
        let at = core
            .into_iter()
            .chain(self.processes.stops_at())
            .chain(self.driver.calls.wake_at())
            .chain(self.usage.wake_at())
            .chain(self.may_be_ready_at())
            .min()?;
        self.driver.steady.origin().checked_add(at.since(Instant::ZERO))
    }

    /// Handles one batch of work. Returns `true` if the node must abort.
    fn turn(&mut self, work: &mut Work) -> bool {
        let mut handled = HandledFrames::default();

        // A wake only asks for this turn. Timers must not fire before the burst is sent.
        for event in work.flow.drain(..).filter(|event| !matches!(event, Event::Wake)) {
            self.feed(event);
        }
        self.usage.record(work.operations.len());
        for operation in work.operations.drain(..) {
            self.on_operation(operation);
        }
        self.send_burst();
        self.report_contact_sources();
        self.want_sessions();
        for event in work.events.drain(..) {
            self.on_event(event, &mut handled);
        }
        for (send, outcome) in work.messages.drain(..) {
            let account = Account::new(send.to, &send.destination);
            let sink = ReplySink::Delivery(outcome, (account, send.payload.len()));
            self.send_message(Command::SendReliable(Box::new(send)), sink);
        }
        for request in work.requests.drain(..) {
            if self.on_request(request) {
                return true;
            }
        }

        if self.out.wake_at.is_some_and(|(at, _)| at <= self.now) {
            self.feed(Event::Wake);
        }

        self.settle();
        self.continue_calls();
        self.continue_stop();

        self.driver.intake.release(&mut self.completed);
        self.processes.complete_barriers();
        self.reservations.clear();
        handled.notify();
        self.publish_pace();
        self.wake_if_ready();
        if self.usage.must_shrink(self.now) {
            self.shrink(work);
        }
        false
    }

    #[cold]
    fn shrink(&mut self, work: &mut Work) {
        *work = Work::default();
        self.out.shrink_to_fit();
        self.reservations.shrink_to_fit();
        self.ended.shrink_to_fit();
    }

    /// Passes the burst to the core. This must precede anything that could use or change the
    /// broadcast sequence numbers, because the burst's senders have already been assigned theirs.
    fn send_burst(&mut self) {
        if let Some(burst) = self.burst.take().filter(|burst| !burst.is_empty()) {
            self.core.send_burst(self.now, burst, &mut self.out);
        }
    }

    /// Broadcasts a message of an actor.
    pub(crate) fn broadcast_now(&mut self, broadcast: Broadcast) -> Result<(), CommandError> {
        self.send_burst();
        let result = self.execute(Command::Broadcast(broadcast));
        self.perform_all();
        result
    }

    /// Handles a request from a handle. Returns `true` if the node must abort. Failed replies are
    /// ignored, because the caller may have stopped waiting.
    fn on_request(&mut self, request: LoopRequest) -> bool {
        match request {
            LoopRequest::Abort => return true,
            LoopRequest::Command(Command::Stop, reply) => self.stop(reply),
            LoopRequest::Retire(reply) => self.retire(reply),
            LoopRequest::Command(command, reply) => self.command(command, reply),
            LoopRequest::JoinSeed(command, reply) => {
                let ticket = self.ticket();
                self.tickets.insert(ticket, reply);
                self.tell_core(Event::JoinSeed { ticket, command: Box::new(command) });
            }
            LoopRequest::AnnounceDiscovery(reply) => {
                self.tell_core(Event::DiscoveryStarted);
                _ = reply.send(());
            }
            LoopRequest::AwaitReady(reply) => self.ready_waiters.push(reply),
            LoopRequest::CancelJoin(address, reply) => _ = reply.send(self.cancel_join(address)),
            LoopRequest::Calls(reply) => drop(reply.send(self.driver.calls.counts())),
            LoopRequest::Status(peers, reply) => {
                let calls = self.driver.calls.counts();
                let readiness = self.driver.readiness.lock();
                drop(reply.send(Status::of(&self.core, &readiness, self.now, calls, peers)));
            }
            LoopRequest::Peer(node, reply) => drop(reply.send(self.core.peer(node))),
            LoopRequest::Concerns(reply) => {
                drop(reply.send(self.driver.readiness.lock().concerns(&self.core)));
            }
            LoopRequest::Views(reply) => drop(reply.send(self.core.views())),
            LoopRequest::Joins(reply) => drop(reply.send(self.core.joins())),
            LoopRequest::Tree(root, reply) => drop(reply.send(self.core.broadcast_tree(root))),
            LoopRequest::Exchanges(reply) => drop(reply.send(self.core.exchanges())),
            LoopRequest::Secrets(new, reply) => {
                drop(reply.send(new.apply(&mut self.core, self.driver.tls.as_deref())));
                self.feed(Event::Wake);
            }
        }
        false
    }

    /// Returns whether the core was joining a contact with this address.
    fn cancel_join(&mut self, address: Address) -> bool {
        let ticket = self.ticket();
        let first_action = self.out.actions.len();
        self.tell_core(Event::CancelJoin { ticket, address });
        self.take_reply(ticket, first_action) == Ok(Answer::WasJoining(true))
    }

    /// Performs all actions, and publishes the counters.
    pub(crate) fn settle(&mut self) {
        self.perform_all();
        self.driver.mailboxes.on_promises_kept();
        *self.driver.protocol_counters.lock() = self.core.counters();
    }

    /// Performs all actions, and those that follow from performing them.
    pub(crate) fn perform_all(&mut self) {
        loop {
            // Publish routes first, so that a task woken by an action finds the connections in it.
            self.publish();
            self.perform();
            self.end_calls();
            // Open gates last, so that subscribers learn that a node is up before its first
            // message is delivered.
            self.establish();
            self.report_subscribers();

            if self.feedback.is_empty()
                && self.processes.requested.is_empty()
                && self.out.actions.is_empty()
            {
                return;
            }

            for spawn in std::mem::take(&mut self.processes.requested) {
                self.spawn(spawn);
            }
            for event in std::mem::take(&mut self.feedback) {
                self.feed(event);
            }
        }
    }

    /// Passes an event to the core, unless it belongs to a call.
    pub(crate) fn feed(&mut self, mut event: Event) {
        if is_call_event(&event) {
            let Some(for_core) = self.on_call_event(event) else { return };
            event = for_core;
        }
        // Calls that were parked before this event must get their places first.
        self.want_sessions();
        self.feed_core(event);
    }

    pub(super) fn feed_core(&mut self, event: Event) {
        let observed = DriverView {
            driver: &self.driver,
            connections: &self.connections,
            processes: &self.processes.entries,
        };
        self.core.handle_with(self.now, event, &observed, &mut self.out);
    }

    /// Passes an event that has no order with parked calls, and for which the core asks the driver nothing.
    pub(super) fn tell_core(&mut self, event: Event) {
        self.core.handle(self.now, event, &mut self.out);
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    pub(crate) fn command(&mut self, command: Command, reply: Reply) {
        if let Command::Send(_) | Command::SendReliable(_) | Command::Broadcast(_) = command {
            return self.send_message(command, ReplySink::Command(reply));
        }
        let ticket = self.ticket();
        self.tickets.insert(ticket, reply);
        self.feed(Event::Command { ticket, command });
    }

    /// Runs a command that the core replies to immediately. Its other actions stay in the outbox.
    pub(crate) fn execute(&mut self, command: Command) -> Result<(), CommandError> {
        let ticket = self.ticket();
        let first_action = self.out.actions.len();
        self.feed(Event::Command { ticket, command });
        self.take_reply(ticket, first_action).map(drop)
    }

    /// Removes the core's reply from the outbox, where it is at `first_action` or later.
    pub(super) fn take_reply(
        &mut self,
        ticket: Ticket,
        first_action: usize,
    ) -> Result<Answer, CommandError> {
        let is_reply = |it: &mut _| matches!(it, Action::Reply { ticket: of, .. } if *of == ticket);
        match self.out.actions.extract_if(first_action.., is_reply).next() {
            Some(Action::Reply { result, .. }) => result,
            _ => Ok(Answer::Done),
        }
    }

    fn send_message(&mut self, command: Command, sink: ReplySink) {
        let ticket = self.message_tickets.insert(sink);
        self.feed(Event::Command { ticket, command });
        // Perform the send now, so that the core learns of a full lane before the next message,
        // and so that the next frame can reuse this one's allocation.
        self.perform_all();
    }

    /// Shuts down gracefully: connections flush their queues within their deadline, and the final
    /// state is persisted.
    async fn end(&mut self) {
        let shutdown_grace = self.driver.limits.shutdown_grace;
        let now = self.driver.clock();
        let time_left = self.processes.shutdown_deadline.map_or(shutdown_grace, |at| at.since(now));
        let store_deadline = sleep(self.driver.limits.store_grace().min(time_left));
        self.helpers.shutdown().await;
        self.processes.close();
        for connection in self.connections.values() {
            connection.flush_and_close();
        }
        self.driver.calls.clear();

        let tasks = &mut self.tasks;
        let all = async { while tasks.join_next().await.is_some() {} };
        let grace = shutdown_grace.min(time_left);
        _ = tokio::time::timeout(grace, all).await;
        self.tasks.shutdown().await;
        self.report_shutdown();
        tokio::join!(self.processes.end_tasks(grace), self.driver.functions.end_tasks(grace));

        if let Some(store) = self.store.take() {
            store.finish(store_deadline).await;
        }
    }

    async fn abort(&mut self) {
        self.driver.shutdown.is_aborted.store(true, Ordering::Release);
        let store_deadline = sleep(self.driver.limits.store_grace());
        if let Some(store) = &mut self.store {
            store.cancel().await;
        }
        self.helpers.shutdown().await;
        self.tasks.shutdown().await;

        self.processes.close();
        self.driver.calls.clear();
        let grace = self.driver.limits.shutdown_grace;
        tokio::join!(self.processes.end_tasks(grace), self.driver.functions.end_tasks(grace));

        // Last, so that a stalled disk keeps no connection open and no lease holder running.
        if let Some(store) = self.store.take() {
            store.await_write(store_deadline).await;
        }
    }
}

impl LoopQueues {
    /// Refuses all further work, and drops what is queued.
    fn close(self) {
        let Self { events, requests, mut operations } = self;
        drop((events, requests));
        while let Ok(operation) = operations.try_recv() {
            drop_contained("a process", operation);
        }
    }
}

/// Wakes all waiting tasks, however the loop exits: by a shutdown of the node or of the runtime, or
/// by a panic.
impl Drop for EventLoop {
    fn drop(&mut self) {
        for connection in self.connections.values() {
            connection.abort();
        }
        self.publish_disconnected();

        self.processes.close();
        self.driver.calls.clear();
        self.driver.loop_capacity.close();
        self.driver.intake.close();
        self.driver.bursts.publish(Pace::Single);
        self.driver.functions.close();
        self.driver.interception.close();
        self.driver.mailboxes.close();
        self.driver.subscriptions.close();
        self.driver.subscribers.lock().take();

        self.driver.has_stopped.store(true, Ordering::Release);
        self.driver.stopped.send_replace(true);
        self.driver.first_join.on_stopped();
        self.driver.version.send_modify(|version| *version += 1);
        self.message_tickets.clear();
        self.tickets.clear();
    }
}

fn top_up<T>(from: &mut mpsc::Receiver<T>, into: &mut Vec<T>, max: usize) {
    while into.len() < max
        && let Ok(next) = from.try_recv()
    {
        into.push(next);
    }
}

fn report_panic(ended: Result<(), JoinError>) {
    if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
        log_panic("a task of the driver", &panic);
    }
}
