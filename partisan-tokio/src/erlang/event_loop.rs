//! The task that owns the protocol state machine.
//!
//! Handles and connection tasks send it [`Input`]s, and it performs the resulting actions. It never
//! blocks on a peer. A full mailbox pauses the reader of a connection that has a message for it, and
//! no other.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use partisan_proto::erlang::term::{Dialect, Term};
use partisan_proto::erlang::{
    Action, Answer, Command, CommandError, Delivery, Event, MailboxLoad, Message, MonitorId, Node,
    Notification, Outbox,
};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{CloseReason, ConnectionId, Instant, OpenError, Ticket};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Notify, broadcast, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use super::connection::{Driver, Link, Sent};
use super::error::NodeError;
use super::inbox;
use super::mailbox::{Call, Content, Received};
use super::node::{NodeEvent, View};
use super::settings::Settings;
use crate::io::NodeRuntime;
use crate::io::network::stream::{Listener, Stream};
use crate::types::panics::caught;
use crate::types::send_gate::{Guarded, SendGate};
use crate::types::watch;

/// The maximum delay before a sender under backpressure retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The idle time after which TCP keep-alive probes start.
const TCP_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a command. For a new monitor, it includes the receiver for the exit reason.
pub(super) type CommandResult = Result<CommandOutput, CommandError>;
type CommandOutput = (Answer, Option<oneshot::Receiver<Term>>);

/// An input to the event loop.
#[derive(Debug)]
pub(super) enum Input {
    /// A command, with an optional channel for its result.
    Command(Command, Option<oneshot::Sender<CommandResult>>),
    /// Registers a name with its mailbox.
    Register(String, inbox::Sender, oneshot::Sender<CommandResult>),
    Accepted(Stream),
    Opened(ConnectionId, Result<Stream, OpenError>),
    /// The channel binding of a connection with TLS.
    Encrypted(ConnectionId, [u8; 32]),
    Received(ConnectionId, Event, oneshot::Sender<Handled>),
    Drained(ConnectionId),
    Closed(ConnectionId, CloseReason),
}

/// What the reader of a connection must know before it goes on.
#[derive(Debug)]
pub(super) struct Handled {
    pub(super) next_max_frame: usize,
    /// `Some` if the reader must wait, and then pass the same frame again.
    pub(super) pause: Option<MailboxPause>,
}

#[derive(Debug)]
pub(super) struct MailboxPause {
    mailbox: inbox::Sender,
    /// The length at which the mailbox was full.
    length: usize,
    timeout: Duration,
}

impl MailboxPause {
    /// Waits for room, or for the timeout after which the node drops the message.
    pub(super) async fn wait(&self) {
        let _ = tokio::time::timeout(self.timeout, self.mailbox.shorter_than(self.length)).await;
    }
}

/// A handle for sending requests to the event loop.
#[derive(Clone, Debug)]
pub(super) struct Requests {
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) send_gate: SendGate,
    pub(super) runtime: NodeRuntime,
    /// Wakes the senders that wait for a congested send queue or a local mailbox to drain.
    pub(super) drained: Arc<Notify>,
    pub(super) dialect: Dialect,
}

impl Requests {
    pub(super) async fn request(
        &self,
        input: impl FnOnce(oneshot::Sender<CommandResult>) -> Input,
    ) -> Result<CommandOutput, NodeError> {
        Ok(self.submit(input).await?.await.map_err(|_| NodeError::Stopped)??)
    }

    /// Like [`Requests::request`], for a request that creates something. If the future is dropped,
    /// `undo` returns the command that removes it.
    pub(super) async fn request_or_undo(
        &self,
        input: impl FnOnce(oneshot::Sender<CommandResult>) -> Input,
        undo: impl FnOnce(Answer) -> Option<Command> + Send + 'static,
    ) -> Result<CommandOutput, NodeError> {
        let done = self.submit(input).await?;
        let mut guard = UndoOnDrop { requests: self, pending: None };
        let (done, _) = guard.pending.insert((done, Box::new(undo)));
        let result = done.await;
        guard.pending = None;
        Ok(result.map_err(|_| NodeError::Stopped)??)
    }

    /// Queues a request, and returns the receiver of its result.
    pub(super) async fn submit(
        &self,
        input: impl FnOnce(oneshot::Sender<CommandResult>) -> Input,
    ) -> Result<oneshot::Receiver<CommandResult>, NodeError> {
        let (reply, done) = oneshot::channel();
        let is_sent = self.send_gate.send(&self.inputs, input(reply)).await;
        is_sent.then_some(done).ok_or(NodeError::Stopped)
    }

    pub(super) async fn command(&self, command: Command) -> Result<Answer, NodeError> {
        self.request(|reply| Input::Command(command, Some(reply))).await.map(|(answer, _)| answer)
    }

    /// Issues a command, and retries for as long as it fails with `Busy`.
    pub(super) async fn command_with_backpressure(
        &self,
        command: impl Fn() -> Result<Command, NodeError>,
    ) -> Result<Answer, NodeError> {
        loop {
            let drained = self.drained.notified();
            match self.command(command()?).await {
                Err(NodeError::Command(CommandError::Busy(_))) => {}
                result => return result,
            }
            // `Busy` can also come from a pending dial, which signals no drain, hence the timeout.
            let _ = tokio::time::timeout(RETRY_INTERVAL, drained).await;
        }
    }

    /// Sends an input from synchronous code such as `Drop`. Spawns a task if the queue is full.
    pub(super) fn send_detached(&self, input: Input) {
        if let Err(mpsc::error::TrySendError::Full(input)) = self.inputs.try_send(input) {
            let inputs = self.inputs.clone();
            self.runtime.spawn(async move { inputs.send(input).await });
        }
    }
}

type Undo = Box<dyn FnOnce(Answer) -> Option<Command> + Send>;

/// Undoes a request whose caller no longer waits for its result.
struct UndoOnDrop<'a> {
    requests: &'a Requests,
    pending: Option<(oneshot::Receiver<CommandResult>, Undo)>,
}

impl Drop for UndoOnDrop<'_> {
    fn drop(&mut self) {
        let Some((mut done, undo)) = self.pending.take() else { return };
        let requests = self.requests.clone();
        let on_result = move |result: CommandResult| {
            if let Some(command) = result.ok().and_then(|(answer, _)| undo(answer)) {
                requests.send_detached(Input::Command(command, None));
            }
        };
        // If the result is there, undo it at once, so that a retry comes afterward.
        match done.try_recv() {
            Ok(result) => on_result(result),
            Err(TryRecvError::Empty) => drop(self.requests.runtime.spawn(done.map_ok(on_result))),
            Err(TryRecvError::Closed) => {}
        }
    }
}

pub(super) struct EventLoop {
    pub(super) node: Node,
    pub(super) outbox: Outbox,
    pub(super) settings: Settings,
    pub(super) driver: Driver,
    pub(super) requests: Requests,
    pub(super) started: tokio::time::Instant,
    pub(super) view: watch::Sender<View>,
    pub(super) events: broadcast::Sender<NodeEvent>,
    pub(super) state: State,
}

/// The driver's mutable state: connections, mailboxes and pending replies.
#[derive(Default)]
pub(super) struct State {
    links: OrderedMap<ConnectionId, Link>,
    dialing: OrderedMap<ConnectionId, AbortHandle>,
    mailboxes: OrderedMap<String, inbox::Sender>,
    /// The mailboxes that may be more than half full, each with its length when its load was last reported.
    backlogs: OrderedMap<String, usize>,
    replies: OrderedMap<Ticket, oneshot::Sender<CommandResult>>,
    monitors: OrderedMap<MonitorId, oneshot::Sender<Term>>,
    closing: JoinSet<()>,
    tickets: u64,
    accepted: u64,
}

/// Aborts all connection tasks, so that a killed node leaks none.
impl Drop for State {
    fn drop(&mut self) {
        self.dialing.values().for_each(AbortHandle::abort);
        for link in std::mem::take(&mut self.links).into_values() {
            link.abort();
        }
    }
}

impl EventLoop {
    /// Runs until the node stops. `helpers` accept connections and renew certificates.
    pub(super) async fn run(
        mut self,
        mut helpers: JoinSet<()>,
        mut inputs: Guarded<mpsc::Receiver<Input>>,
    ) {
        self.perform();
        loop {
            let wake_at = self.outbox.wake_at.unwrap_or(Instant::FAR_FUTURE);
            let wait = wake_at.since(self.now());
            let input = tokio::select! {
                biased;
                input = inputs.recv() => input,
                // Cap the sleep at one day. Waking early is harmless.
                () = tokio::time::sleep(wait.min(Duration::from_secs(86_400))) => None,
            };

            let is_stop = matches!(input, Some(Input::Command(Command::Stop, _)));
            match input {
                Some(input) => self.on_input(input),
                None => {
                    self.handle(Event::Wake);
                    // Only the counters need refreshing: `perform` publishes all other changes.
                    self.view.send_modify(|view| view.counters = *self.node.counters());
                }
            }
            if is_stop {
                break;
            }
        }

        // Await the helpers, because the listening port is only free once they have stopped.
        helpers.shutdown().await;
        // Drop the receiver first, because connection tasks may be blocked sending to it.
        drop(inputs);
        while self.state.closing.join_next().await.is_some() {}
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    /// Passes an event to the node, and performs its actions. Returns the pause that it asks for.
    fn handle(&mut self, event: Event) -> Option<MailboxPause> {
        let now = self.now();
        self.report_mailboxes();
        self.node.handle(now, event, &mut self.outbox);
        let pause = self.node.take_pause().and_then(|pause| {
            let mailbox = self.state.mailboxes.get(&pause.mailbox)?.clone();
            let length = *self.state.backlogs.get(&pause.mailbox)?;
            Some(MailboxPause { mailbox, length, timeout: pause.until.since(now) })
        });
        self.perform();
        pause
    }

    fn report_mailboxes(&mut self) {
        let State { backlogs, mailboxes, .. } = &mut self.state;
        backlogs.retain(|name, length| {
            let mailbox = mailboxes.get(name);
            // The owner may take messages meanwhile. With the earlier length, a reader then retries at once.
            *length = mailbox.map_or(0, inbox::Sender::len);
            let load = mailbox.map_or(MailboxLoad::Low, |mailbox| mailbox.load(&self.settings));
            self.node.set_mailbox_load(name, load);
            load != MailboxLoad::Low
        });
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Command(command, reply) => {
                if let Command::Unregister { name, .. } = &command {
                    self.state.mailboxes.remove(name);
                }
                self.command(command, reply);
            }
            // The caller has dropped its future, and its retry may be next in the queue.
            Input::Register(_, mailbox, _) if mailbox.is_closed() => {}
            Input::Register(name, mailbox, reply) => {
                // If the name is already registered, it keeps its existing mailbox.
                self.state.mailboxes.entry(name.clone()).or_insert(mailbox);
                self.command(Command::Register(name), Some(reply));
            }
            Input::Accepted(stream) => {
                self.state.accepted += 1;
                let connection = ConnectionId::accepted(self.state.accepted);
                self.link(connection, stream);
                self.handle(Event::Accepted { connection });
            }
            Input::Opened(connection, result) => {
                if self.state.dialing.remove(&connection).is_none() {
                    return;
                }
                match result {
                    Ok(stream) => {
                        self.link(connection, stream);
                        self.handle(Event::Opened { connection });
                    }
                    Err(error) => _ = self.handle(Event::OpenFailed { connection, error }),
                }
            }
            Input::Encrypted(connection, binding) => {
                self.handle(Event::Encrypted { connection, binding });
            }
            Input::Received(connection, event, done) if self.is_open(connection) => {
                let pause = self.handle(event);
                // If the frame closed the connection, drop `done` so the reader discards input.
                if self.is_open(connection) {
                    let next_max_frame = self.node.max_frame(connection);
                    let _ = done.send(Handled { next_max_frame, pause });
                }
            }
            Input::Drained(connection) if self.is_open(connection) => {
                self.handle(Event::Drained { connection });
                self.requests.drained.notify_waiters();
            }
            Input::Closed(connection, reason) => {
                if let Some(link) = self.state.links.remove(&connection) {
                    link.abort();
                    self.handle(Event::Closed { connection, reason });
                }
            }
            // The connection was closed while this input was queued.
            Input::Received(..) | Input::Drained(_) => {}
        }
    }

    fn link(&mut self, connection: ConnectionId, stream: Stream) {
        let link = Link::start(connection, stream, self.node.max_frame(connection), &self.driver);
        self.state.links.insert(connection, link);
    }

    fn is_open(&self, connection: ConnectionId) -> bool {
        self.state.links.contains_key(&connection)
    }

    fn command(&mut self, command: Command, reply: Option<oneshot::Sender<CommandResult>>) {
        self.state.tickets += 1;
        let ticket = Ticket(self.state.tickets);
        if let Some(reply) = reply {
            self.state.replies.insert(ticket, reply);
        }

        // One task per mailbox waits for the pause to end, and then wakes the senders.
        if let Some(pause) = self.handle(Event::Command { ticket, command })
            && !pause.mailbox.set_watched(true)
        {
            let drained = Arc::clone(&self.requests.drained);
            tokio::spawn(async move {
                pause.wait().await;
                pause.mailbox.set_watched(false);
                drained.notify_waiters();
            });
        }
    }

    fn perform(&mut self) {
        // Loop, because a send to a congested queue can make the node emit further actions.
        while !self.outbox.actions.is_empty() {
            let actions = std::mem::take(&mut self.outbox.actions);
            if actions.iter().any(|action| matches!(action, Action::Notify(_))) {
                self.view.send_replace(View::of(&self.node));
            }
            actions.into_iter().for_each(|action| self.perform_one(action));
        }
    }

    fn perform_one(&mut self, action: Action) {
        match action {
            Action::Open { connection, address, timeout } => {
                let Driver { machine, inputs, .. } = self.driver.clone();
                let dialing = tokio::spawn(async move {
                    let addresses = [address.into()];
                    let dialed = machine.dial(&addresses, timeout, TCP_TIMEOUT);
                    let result = tokio::time::timeout(timeout, dialed).await;
                    let result =
                        result.unwrap_or(Err(OpenError::TimedOut)).map(|(stream, _)| stream);
                    let _ = inputs.send(Input::Opened(connection, result)).await;
                });
                self.state.dialing.insert(connection, dialing.abort_handle());
            }
            Action::Send { connection, frame } => self.send(connection, frame),
            Action::Close { connection, reason, flush } => {
                caught(|| tracing::debug!(?connection, %reason, "connection closed"));
                if let Some(dialing) = self.state.dialing.remove(&connection) {
                    dialing.abort();
                }
                if let Some(link) = self.state.links.remove(&connection)
                    && let Some(closing) = link.close(flush, self.settings.flush_timeout)
                {
                    self.state.closing.spawn(async move {
                        let _ = closing.await;
                    });
                }

                // Reap the tasks of connections that have finished closing.
                while self.state.closing.try_join_next().is_some() {}
            }
            Action::Deliver(delivery) => self.deliver(delivery),
            Action::Reply { ticket, result } => {
                let result = result.map(|answer| {
                    let down = self.register_monitor(&answer);
                    (answer, down)
                });
                if let Some(reply) = self.state.replies.remove(&ticket) {
                    let _ = reply.send(result);
                }
            }
            Action::Down { monitor, reason } => {
                if let Some(monitor) = self.state.monitors.remove(&monitor) {
                    let _ = monitor.send(reason);
                }
            }
            Action::Notify(notification) => self.notify(notification),
        }
    }

    /// If the reply confirms a new monitor, returns a receiver for the process's exit reason.
    fn register_monitor(&mut self, answer: &Answer) -> Option<oneshot::Receiver<Term>> {
        let Answer::Monitoring(monitor) = answer else {
            return None;
        };
        let (down, receiver) = oneshot::channel();
        self.state.monitors.insert(*monitor, down);
        Some(receiver)
    }

    fn notify(&self, notification: Notification) {
        caught(|| match notification.is_problem() {
            true => tracing::warn!(problem = ?notification.to_string(), "Erlang cluster"),
            false => tracing::info!(?notification, "Erlang cluster"),
        });
        // An error means that there are no subscribers.
        let _ = self.events.send(NodeEvent::Notification(notification));
    }

    fn send(&mut self, connection: ConnectionId, frame: Bytes) {
        let Some(link) = self.state.links.get_mut(&connection) else {
            return;
        };
        let event = match link.send(frame, self.settings.send_queue) {
            Sent::Queued => return,
            Sent::Congested => Event::Congested { connection },
            Sent::Stalled => {
                if let Some(link) = self.state.links.remove(&connection) {
                    link.abort();
                }
                Event::Closed { connection, reason: CloseReason::Stalled }
            }
        };
        // `perform` runs any resulting actions after the current batch.
        let now = self.now();
        self.node.handle(now, event, &mut self.outbox);
    }

    fn deliver(&mut self, delivery: Delivery) {
        let Some(mailbox) = self.state.mailboxes.get(&delivery.to) else {
            return;
        };

        let requests = self.requests.clone();
        let heap_size = delivery.message.heap_size();
        let content = match delivery.message {
            Message::Info(message) => Content::Info(message),
            Message::Cast(message) => Content::Cast(message),
            Message::Call { request, reply_to } => {
                Content::Call(Call::new(request, reply_to, requests))
            }
            Message::Rpc { module, function, arguments, reply_to } => {
                let request = Term::list(arguments);
                Content::Rpc { module, function, call: Call::new(request, reply_to, requests) }
            }
            Message::Broadcast { handler, id, payload } => {
                Content::Broadcast { handler, id, payload }
            }
        };

        mailbox.push(Received { from: delivery.from, content }, heap_size);
        if mailbox.load(&self.settings) != MailboxLoad::Low {
            self.state.backlogs.insert(delivery.to, 0);
        }
    }
}

/// Accepts the connections to a listener of the node.
pub(super) async fn accept(mut listener: Listener, inputs: mpsc::Sender<Input>) {
    let errors = AtomicU64::new(0);
    loop {
        let stream = listener.accept(TCP_TIMEOUT, &errors).await;
        if inputs.send(Input::Accepted(stream)).await.is_err() {
            return;
        }
    }
}

/// Receives the connections that a native node accepts for this node on their shared port.
pub(super) async fn accept_shared(
    mut accepted: mpsc::Receiver<Stream>,
    inputs: mpsc::Sender<Input>,
) {
    while let Some(stream) = accepted.recv().await {
        if inputs.send(Input::Accepted(stream)).await.is_err() {
            return;
        }
    }
}
