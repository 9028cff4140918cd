//! The event loop of a node. It owns the protocol core, passes events to it and performs its
//! actions.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use partisan_proto::interface::TlsBinding;
use partisan_proto::messaging::broadcast::{Burst, Pace};
use partisan_proto::processes::mailbox::INBOX_GRACE;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::wire::{BroadcastMessage, BroadcastRun, Frame, ReliableRun};
use partisan_proto::{
    Action, Answer, Broadcast, BroadcastTree, CloseReason, Command, CommandError, ConfigError,
    ConnectionId, Event, ExchangeInfo, Instance, Instant, JoinInfo, NodeId, OpenError, Outbox,
    PeerInfo, QuestionId, Response, Ticket, Views,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use crate::driver::Driver;
use crate::driver::calls::{Ended, is_call_event};
use crate::driver::connections::Connection;
use crate::driver::lag::LagMonitor;
use crate::driver::loop_events::Handled;
use crate::driver::message_tickets::{MessageTickets, ReplySink};
use crate::driver::on_demand::Observed;
use crate::driver::processes::{Processes, QueuedOperation, Reservation};
use crate::driver::reliable::Begun;
use crate::driver::status::Status;
use crate::io::files::store::Store;
use crate::io::network::stream::Stream;
use crate::io::priority::sleep_until;
use crate::io::tls::secret::NewSecrets;
use crate::types::entrance::Guarded;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::scheduling::pass;

/// How many events are handled in one turn at most.
const EVENTS_A_TURN: usize = 256;
/// How many actions of processes one wait returns at most. Each turn then handles all that are
/// there.
const OPERATIONS_A_TURN: usize = 256;
/// How many requests are handled in one turn at most.
const REQUESTS_A_TURN: usize = 128;

/// The events that the tasks of a node send to its event loop.
#[derive(Debug)]
pub(crate) enum LoopEvent {
    Accepted {
        stream: Stream,
        place: OwnedSemaphorePermit,
    },
    Dialed {
        connection: ConnectionId,
        result: Result<Stream, OpenError>,
    },
    /// A connection has turned to TLS.
    Secured {
        connection: ConnectionId,
        binding: TlsBinding,
    },
    Frame {
        connection: Arc<Connection>,
        frame: Frame,
        /// Its number in the order of the connection; 0 if an interposer has delayed it.
        number: u64,
        /// Reserved room for the payload, held until the core has handled the frame and all its
        /// actions are performed.
        room: Option<OwnedSemaphorePermit>,
    },
    /// Acknowledged messages, and their room as for a frame.
    Reliable {
        connection: Arc<Connection>,
        run: Box<ReliableRun>,
        number: u64,
        room: [OwnedSemaphorePermit; 2],
    },
    /// Broadcasts, and their room. They have no order with other frames, and so no number.
    Broadcasts {
        connection: ConnectionId,
        run: Box<BroadcastRun>,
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
    /// A share of the connection's queue has filled, or got room.
    Room(ConnectionId),
}

pub(crate) type Reply = oneshot::Sender<Result<Answer, CommandError>>;

/// The requests that handles send to the event loop.
#[derive(Debug)]
pub(crate) enum LoopRequest {
    Command(Command, Reply),
    /// Stop, and leave the cluster right before the goodbye.
    Retire(Reply),
    Peer(NodeId, oneshot::Sender<Option<PeerInfo>>),
    Views(oneshot::Sender<Views>),
    Joins(oneshot::Sender<Vec<JoinInfo>>),
    Tree(NodeId, oneshot::Sender<BroadcastTree>),
    Exchanges(oneshot::Sender<Vec<ExchangeInfo>>),
    Calls(oneshot::Sender<(usize, usize)>),
    /// What only the core knows about itself and these peers.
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
    messages: Vec<Begun>,
    requests: Vec<LoopRequest>,
}

/// The event loop of a node.
pub(crate) struct EventLoop {
    pub(crate) core: partisan_proto::Node,
    pub(crate) out: Outbox,
    /// The time for everything that happens in one turn. Reading the clock for each event would take a
    /// noticeable part of its time.
    pub(crate) now: Instant,
    pub(crate) driver: Arc<Driver>,
    pub(crate) connections: OrderedMap<ConnectionId, Arc<Connection>>,
    /// Connections that the core has not established yet.
    pub(crate) handshaking: OrderedSet<ConnectionId>,
    pub(crate) dials: HashMap<ConnectionId, AbortHandle>,
    pub(crate) accepted: u64,
    /// The open commands that send a message. They do not change the members.
    pub(crate) message_tickets: MessageTickets<ReplySink>,
    /// The other open commands of handles.
    pub(crate) tickets: HashMap<Ticket, Reply, BuildIdHasher>,
    pub(crate) next_ticket: u64,
    /// The tasks of connections. Stopping waits for them.
    pub(crate) tasks: JoinSet<()>,
    /// The tasks of listeners and dials. Stopping aborts them.
    pub(crate) helpers: JoinSet<()>,
    pub(crate) processes: Processes,
    /// Flow control messages of mailboxes to peers.
    flow: mpsc::UnboundedReceiver<Event>,
    pub(crate) store: Option<Store>,
    /// The incarnation and the version of the routes that were last published.
    pub(crate) instance: Instance,
    pub(crate) routes_version: u64,
    /// The routes have changed, so connections may have become lanes.
    pub(crate) gates_moved: bool,
    /// Senders of broadcasts were given a burst, or told to wait.
    pub(crate) is_paced: bool,
    /// The burst of this turn, until the core has it.
    burst: Option<Burst>,
    /// Broadcasts for one handler that are delivered before the next other action.
    pub(crate) broadcasts: Vec<Arc<BroadcastMessage>>,
    /// Events that resulted from performing actions.
    pub(crate) feedback: Vec<Event>,
    /// What the operations and the payloads of this turn hold until it ends.
    pub(crate) reservations: Vec<Reservation>,
    /// What has ended and may still have calls.
    pub(crate) ended: Vec<Ended>,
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
            tickets: HashMap::default(),
            now: Instant::ZERO,
            next_ticket: 0,
            tasks: JoinSet::new(),
            helpers,
            processes: Processes::default(),
            store,
            routes_version: 0,
            gates_moved: false,
            is_paced: false,
            burst: None,
            broadcasts: Vec::new(),
            feedback: Vec::new(),
            reservations: Vec::new(),
            ended: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self, queues: LoopQueues) {
        let LoopQueues { mut events, mut requests, mut operations } = queues;
        let mut work = Work::default();
        let mut handles = true;
        let mut lag = LagMonitor::default();
        self.now = self.driver.clock();
        self.spawn_own();
        self.watch_mailboxes();
        self.settle();
        loop {
            let wake_at = self.wake_at();
            // The order is fixed, so that a simulation can be repeated. What happens rarely comes first;
            // whatever is waiting in the last four is handled in every turn.
            tokio::select! {
                biased;
                _ = self.processes.reap(), if self.processes.has_tasks() => {}
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    report_panic(ended);
                }
                Some(ended) = self.helpers.join_next(), if !self.helpers.is_empty() => {
                    report_panic(ended);
                }
                _ = self.flow.recv_many(&mut work.flow, EVENTS_A_TURN) => {}
                () = sleep_until(wake_at) => {}
                count = requests.recv_many(&mut work.requests, REQUESTS_A_TURN), if handles => if count == 0 {
                    // The last handle is gone, so no caller could stop the node any more.
                    handles = false;
                    work.requests.push(LoopRequest::Command(Command::Stop, oneshot::channel().0));
                },
                count = poll_fn(|cx| self.driver.intake.poll_waiting(cx)) => {
                    if count == 1 && !self.message_tickets.is_empty() {
                        // There may be many senders.
                        pass().await;
                    }
                }
                _ = operations.recv_many(&mut work.operations, OPERATIONS_A_TURN) => {}
                _ = events.recv_many(&mut work.events, EVENTS_A_TURN) => {}
            }
            top_up(&mut events, &mut work.events, EVENTS_A_TURN);
            top_up(&mut requests, &mut work.requests, REQUESTS_A_TURN);
            // Taken after the requests and handled before them, which keeps the order of each task.
            self.driver.intake.take(&mut work.messages);
            self.burst = self.is_paced.then(|| self.driver.bursts.take()).flatten();
            // Taken last and handled first, without a limit: what a process did before it sent a
            // message must be done before anything that may follow from that message.
            while let Ok(next) = operations.try_recv() {
                work.operations.push(next);
            }
            let due = self.out.wake_at.map(|(at, _)| at.max(self.now));
            self.now = self.driver.clock();
            lag.on_turn(self.now, due.unwrap_or(self.now), &self.driver.counters.runtime_lags);
            let is_aborted = self.turn(&mut work);
            if is_aborted || self.core.is_stopping() {
                // No task may wait for a loop that does not receive any more.
                drop((events, requests, operations));
                self.driver.loop_room.close();
                self.driver.intake.close();
                return if is_aborted { self.end_at_once().await } else { self.end().await };
            }
        }
    }

    /// Ends the wait of senders for an inbox that the application never opens.
    fn watch_mailboxes(&mut self) {
        let mailboxes = Arc::clone(&self.driver.mailboxes);
        self.helpers.spawn(async move {
            tokio::time::sleep(INBOX_GRACE).await;
            mailboxes.abandon_inbox();
        });
    }

    fn wake_at(&self) -> Option<tokio::time::Instant> {
        let core = self.out.wake_at.map(|(at, _)| at);
        let at = core
            .into_iter()
            .chain(self.processes.stops_at())
            .chain(self.driver.calls.wake_at())
            .min()?;
        self.driver.steady.origin().checked_add(at.since(Instant::ZERO))
    }

    /// Handles a bounded part of what has arrived. Returns `true` when the node must end at once.
    fn turn(&mut self, work: &mut Work) -> bool {
        let mut handled = Handled::default();
        for event in work.flow.drain(..) {
            self.feed(event);
        }
        for operation in work.operations.drain(..) {
            self.on_operation(operation);
        }
        self.send_burst();
        self.want_sessions();
        for event in work.events.drain(..) {
            self.on_event(event, &mut handled);
        }
        for (send, outcome) in work.messages.drain(..) {
            self.send_message(Command::SendReliable(Box::new(send)), ReplySink::Delivery(outcome));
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
        self.processes.pass_barriers();
        self.reservations.clear();
        handled.notify();
        self.publish_pace();
        false
    }

    /// Gives the core the burst. That comes before all that could use or change the numbers that its
    /// senders were given.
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

    /// Handles a request of a handle. Returns `true` when the node must end at once. Replies may
    /// fail, since the caller may have given up waiting.
    fn on_request(&mut self, request: LoopRequest) -> bool {
        match request {
            LoopRequest::Abort => return true,
            LoopRequest::Command(Command::Stop, reply) => self.stop(reply),
            LoopRequest::Retire(reply) => self.retire(reply),
            LoopRequest::Command(command, reply) => self.command(command, reply),
            LoopRequest::Calls(reply) => drop(reply.send(self.driver.calls.counts())),
            LoopRequest::Status(peers, reply) => {
                let calls = self.driver.calls.counts();
                let readiness = self.driver.readiness.lock();
                drop(reply.send(Status::of(&self.core, &readiness, self.now, calls, peers)));
            }
            LoopRequest::Peer(node, reply) => drop(reply.send(self.core.peer(node))),
            LoopRequest::Views(reply) => drop(reply.send(self.core.views())),
            LoopRequest::Joins(reply) => drop(reply.send(self.core.joins())),
            LoopRequest::Tree(root, reply) => drop(reply.send(self.core.broadcast_tree(root))),
            LoopRequest::Exchanges(reply) => drop(reply.send(self.core.exchanges())),
            LoopRequest::Secrets(new, reply) => {
                drop(reply.send(new.apply(&mut self.core, self.driver.tls.as_deref())));
            }
        }
        false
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
            // Routes first: a receiver of an action must find the connections that it refers to.
            self.publish();
            self.perform();
            self.end_calls();
            // Gates last: subscribers learn that a node is up before its first message is
            // delivered.
            self.establish();
            if self.feedback.is_empty() && self.processes.requested.is_empty() {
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
        let observed = Observed { driver: &self.driver, connections: &self.connections };
        self.core.handle_with(self.now, event, &observed, &mut self.out);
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

    /// Gives the core a command that it answers at once. The other actions are left to perform.
    pub(crate) fn execute(&mut self, command: Command) -> Result<(), CommandError> {
        let ticket = self.ticket();
        let before = self.out.actions.len();
        self.feed(Event::Command { ticket, command });
        let is_reply = |it: &mut _| matches!(it, Action::Reply { ticket: of, .. } if *of == ticket);
        match self.out.actions.extract_if(before.., is_reply).next() {
            Some(Action::Reply { result, .. }) => result.map(drop),
            _ => Ok(()),
        }
    }

    fn send_message(&mut self, command: Command, sink: ReplySink) {
        let ticket = self.message_tickets.insert(sink);
        self.feed(Event::Command { ticket, command });
        // The core learns of a full lane before the next message, whose frame gets the memory of this
        // one.
        self.perform_all();
    }

    /// Ends in good order: connections flush their queues within their deadline, and the last state
    /// is stored.
    async fn end(mut self) {
        self.helpers.shutdown().await;
        self.processes.close();
        for connection in self.connections.values() {
            connection.end(true);
        }
        self.driver.calls.clear();
        let tasks = &mut self.tasks;
        let all = async { while tasks.join_next().await.is_some() {} };
        let grace = self.driver.limits.shutdown_grace;
        if tokio::time::timeout(grace, all).await.is_err() {
            tracing::warn!("connections were dropped: not flushed within the shutdown grace");
        }
        self.tasks.shutdown().await;
        tokio::join!(self.processes.end_tasks(grace), self.driver.functions.end_tasks(grace));
        if let Some(store) = self.store.take() {
            report_panic(store.finish().await);
        }
    }

    async fn end_at_once(mut self) {
        if let Some(store) = self.store.take() {
            store.abort().await;
        }
        self.helpers.shutdown().await;
        self.tasks.shutdown().await;
        self.processes.close();
        self.driver.calls.clear();
        let grace = self.driver.limits.shutdown_grace;
        tokio::join!(self.processes.end_tasks(grace), self.driver.functions.end_tasks(grace));
    }
}

/// Runs however the loop ends: by a stop, by the end of the runtime or by a panic. All waiting
/// tasks learn of it.
impl Drop for EventLoop {
    fn drop(&mut self) {
        for connection in self.connections.values() {
            connection.end(false);
        }
        self.publish_disconnected();
        self.processes.close();
        self.driver.calls.clear();
        self.driver.loop_room.close();
        self.driver.intake.close();
        self.driver.bursts.publish(Pace::Single);
        self.driver.functions.close();
        self.driver.interception.close();
        self.driver.mailboxes.close();
        self.driver.subscriptions.close();
        self.driver.subscribers.lock().take();
        self.driver.is_over.store(true, Ordering::Release);
        self.driver.stopped.send_replace(true);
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

fn report_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a task of the driver panicked; please report this");
    }
}
