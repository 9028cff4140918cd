//! The handle of a process, for the code that runs in it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::{Alias, Lane, MonitorOptions, NodeFilter, Server};
use partisan_proto::processes::Actor;
use partisan_proto::processes::call::{ServerKind, Serving};
use partisan_proto::types::{TimerId, write_whole};
use partisan_proto::{
    Answer, Command, ExitReason, NodeId, ProcessAct, ProcessId, ProcessName, Target,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{ExpectedSignal, Input, Request};
use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError, RequestHandle, as_bytes};
use crate::api::process::spawn::{IntoExitReason, SpawnOptions};
use crate::api::sending::SendOptions;
use crate::driver::messaging::mailbox::{Entry, Load};
use crate::driver::processes::operations::{Operation, OperationSender};
use crate::driver::processes::spawn::ExitNotifier;
use crate::driver::processes::state::ProcessState;
use crate::types::error::{NodeError, SendError};

/// A process: an identity on its node, and a mailbox.
///
/// Its code receives messages, requests and signals, and does what Erlang's processes do: it
/// monitors and links to other processes, makes and answers calls, and sets timers. See the module
/// [`process`](crate::process) for an overview.
///
/// The actions of a process take effect in their order, and before anything that follows from a
/// message that it sends afterwards. Actions without an answer (`monitor`, `link`, `exit` and
/// others) wait only until there is room to send them. If such a future is dropped, the action has not
/// happened. `unlink`, `unalias`, `subscribe`, `register` and `cancel_timer` also wait for the node, and
/// may take effect although their future is dropped.
///
/// A process holds a handle of its node, and so keeps the node running. A process that blocks its
/// thread delays others; use [`spawn_blocking`](crate::behaviour::spawn_blocking) for such work.
#[derive(Debug)]
#[doc(alias = "actor")]
pub struct Process {
    node: Node,
    state: Arc<ProcessState>,
    /// Entries that were taken from the mailbox together and are not received yet.
    taken: VecDeque<Entry>,
    /// Inputs that [`Process::receive_match`] skipped. They are older than those in `taken`.
    passed: VecDeque<Input>,
    /// For a process without a task: the process ends when this handle is dropped.
    exit_notifier: Option<Box<ExitNotifier>>,
    serving: Serving,
}

impl Process {
    pub(crate) const fn new(node: Node, state: Arc<ProcessState>) -> Self {
        let taken = VecDeque::new();
        let serving = Serving::new(ServerKind::Process, false);
        Self { node, state, taken, passed: VecDeque::new(), exit_notifier: None, serving }
    }

    /// Lets the process end when this handle is dropped.
    pub(super) fn ending_with(mut self, notifier: ExitNotifier) -> Self {
        self.exit_notifier = Some(Box::new(notifier));
        self
    }

    pub(crate) fn operations(&self) -> &OperationSender {
        &self.node.driver.operations
    }

    pub(crate) const fn state(&self) -> &Arc<ProcessState> {
        &self.state
    }

    /// The identifier of the process (`self/0`).
    #[must_use]
    pub fn id(&self) -> ProcessId {
        self.state.id
    }

    /// The node of the process.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The next input. `None` once this process was ended by another one, or its node has stopped.
    /// Cancel safe: no input is lost.
    ///
    /// A process gets no request whose caller has gone: see [`Process::carry_out_late_requests`].
    pub async fn receive(&mut self) -> Option<Input> {
        loop {
            if let Some(input) = self.next_wanted() {
                return Some(input);
            }
            if !poll_fn(|cx| self.poll_refill(cx)).await {
                return None;
            }
        }
    }

    /// Lets this process receive every request from now on, as in Erlang, even if the caller has gone.
    /// The process then refuses no request for its delay, so its queue outlasts an overload.
    pub const fn carry_out_late_requests(&mut self) {
        self.serving.begins_all = true;
    }

    /// The next input that needs no look into the mailbox, without the requests that come too late.
    #[inline]
    fn next_wanted(&mut self) -> Option<Input> {
        loop {
            let input = self.passed.pop_front().or_else(|| self.next_input())?;
            if self.begins(&input) {
                return Some(input);
            }
        }
    }

    #[inline]
    fn begins(&self, input: &Input) -> bool {
        let Input::Request(request) = input else { return true };
        self.node.driver.begins(request.reply_to, self.state.id.serial, self.serving).0
    }

    /// The next input, if it was taken from the mailbox together with earlier ones.
    fn next_input(&mut self) -> Option<Input> {
        while let Some(entry) = self.next_taken() {
            let input = self.input_of(entry);
            if input.is_some() {
                return input;
            }
        }
        None
    }

    /// The next entry, if it was taken from the mailbox together with earlier ones.
    pub(crate) fn next_taken(&mut self) -> Option<Entry> {
        self.state.mailbox.pop(&mut self.taken)
    }

    /// Reads the next publication where it is, if the next entry is a run.
    #[inline]
    pub(crate) fn read_event<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.state.mailbox.pop_event(&mut self.taken, |_, event, _| read(event))
    }

    /// Waits until [`Process::next_taken`] has an entry. Returns `false` when no more can come.
    #[inline]
    pub(crate) fn poll_entry(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.taken.is_empty() { self.poll_refill(cx) } else { Poll::Ready(true) }
    }

    /// As [`Process::poll_entry`], without registering a waker.
    pub(crate) fn has_entry(&mut self) -> bool {
        if self.taken.is_empty() {
            self.state.mailbox.take(&mut self.taken, Load::default(), None);
        }
        !self.taken.is_empty()
    }

    /// As [`Process::poll_entry`], for an actor that takes no new work.
    pub(crate) fn poll_urgent(&mut self, actor: &dyn Actor, cx: &mut Context<'_>) -> Poll<bool> {
        self.state.mailbox.poll_urgent(actor, &mut self.taken, cx)
    }

    /// `None` for a call whose caller knows already that this process has ended.
    fn input_of(&self, entry: Entry) -> Option<Input> {
        Some(match entry {
            Entry::Message(message) => Input::Message(message),
            Entry::Request(..) if self.state.is_gone() => return None,
            Entry::Request(reply_to, payload) => {
                Input::Request(Request::new(reply_to, payload, &self.node))
            }
            Entry::Signal(signal) => Input::Signal(*signal),
            Entry::Run(..) => unreachable!("`next_taken` takes runs apart"),
        })
    }

    /// The next input, if one waits.
    pub fn try_receive(&mut self) -> Option<Input> {
        self.next_wanted().or_else(|| {
            self.state.mailbox.take(&mut self.taken, Load::default(), None);
            self.next_wanted()
        })
    }

    /// The next input that `wanted` accepts (selective receive). Earlier inputs are kept for later.
    /// They still count as waiting: when they fill the mailbox, it accepts no more messages, but
    /// still accepts every signal.
    pub async fn receive_match(&mut self, mut wanted: impl FnMut(&Input) -> bool) -> Option<Input> {
        let mut place = 0;
        while let Some(skipped) = self.passed.range(place..).position(&mut wanted) {
            place += skipped;
            if let Some(input) = self.passed.remove(place).filter(|input| self.begins(input)) {
                return Some(input);
            }
        }
        loop {
            while let Some(input) = self.next_input() {
                if !wanted(&input) {
                    self.passed.push_back(input);
                } else if self.begins(&input) {
                    return Some(input);
                }
            }
            if !poll_fn(|cx| self.poll_refill(cx)).await {
                return None;
            }
        }
    }

    /// Waits for more entries and takes them. Returns `false` when no more can come.
    #[inline]
    fn poll_refill(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut held = Load::default();
        for payload in self.passed.iter().filter_map(Input::payload) {
            held.add(payload.len());
        }
        self.state.mailbox.poll_refill(&mut self.taken, held, cx)
    }

    /// Discards what was received about this number. Returns whether its signal was still expected.
    pub(crate) fn flush(&mut self, flushed: u64) -> bool {
        if self.state.forget(flushed) {
            return true;
        }
        let about = |input: &Input| match input {
            Input::Signal(signal) => signal.number() == Some(flushed),
            _ => false,
        };
        self.passed.retain(|input| !about(input));
        self.taken.retain(|entry| !entry.is_signal(flushed));
        false
    }

    /// Sends an operation about another node, once there is room for signals to that node.
    async fn act_towards(&self, node: NodeId, act: ProcessAct) {
        self.node.signal_room(node).await;
        self.act(act).await;
    }

    pub(crate) async fn act(&self, act: ProcessAct) {
        // This fails when the node has stopped; `receive` reports that to the process.
        let _ = self.operations().act(self.node.order.sender(), self.state.id.serial, act).await;
    }

    /// Sends an operation that is answered by a signal in the mailbox. Returns the number that the
    /// signal will have.
    async fn numbered(&self, payload: usize, act: impl FnOnce(u64) -> ProcessAct) -> u64 {
        let room = self.operations().room(payload).await;
        let number = self.state.number();
        if self.state.expect(number).is_ok() {
            let _ = room.act(self.node.order.sender(), self.state.id.serial, act(number));
        }
        number
    }

    /// Sends a message, best effort, as [`Node::send`] does.
    ///
    /// # Errors
    /// As [`Node::send`]. Sending to a process that has ended is not an error.
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        target: impl Into<Target>,
        message: &T,
    ) -> Result<(), SendError> {
        self.node.send_to(target, message, &SendOptions::default()).await
    }

    /// As [`Process::send`], with options: a channel, a key, relaying.
    ///
    /// # Errors
    /// As [`Node::send`].
    pub async fn send_on<T: Serialize + ?Sized + Sync>(
        &self,
        target: impl Into<Target>,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        self.node.send_to(target, message, options).await
    }

    /// Monitors a process (`monitor/2`). When it ends, this process receives
    /// [`Signal::Down`](crate::Signal::Down) exactly once, with the number returned here.
    pub async fn monitor(&self, target: impl Into<Target>) -> u64 {
        self.monitor_on(target, Lane::default()).await
    }

    /// As [`Process::monitor`]. The signal keeps its order among the messages of this lane.
    pub async fn monitor_on(&self, target: impl Into<Target>, lane: Lane) -> u64 {
        self.monitor_with(target, MonitorOptions { lane, ..MonitorOptions::default() }).await.number
    }

    /// As [`Process::monitor`], with options (`monitor/3`). The returned alias has the number of
    /// the monitor in any case, but other processes can send to it only if the options ask for an
    /// alias.
    pub async fn monitor_with(&self, target: impl Into<Target>, options: MonitorOptions) -> Alias {
        let target = target.into();
        let MonitorOptions { lane, tag, alias } = options;
        self.node.signal_room(target.node()).await;
        let watch = |number| ProcessAct::Monitor { number, target, lane, tag, alias };
        let number = self.numbered(0, watch).await;
        if alias.is_some() {
            let expected = ExpectedSignal { state: &self.state, number: Some(number) };
            self.confirm_alias(number).await;
            expected.keep();
        }
        Alias { process: self.id(), number }
    }

    /// Creates another name for this process, valid until [`Process::unalias`] (`alias/0`). A
    /// process that exceeds `processes.max_names` ends with [`ExitReason::SystemLimit`].
    pub async fn alias(&self) -> Alias {
        let number = self.state.number();
        self.act(ProcessAct::Alias { number }).await;
        self.confirm_alias(number).await;
        Alias { process: self.id(), number }
    }

    /// Waits until a new alias works. If the wait is dropped, the alias and its monitor end.
    async fn confirm_alias(&self, number: u64) {
        struct Unconfirmed<'a>(&'a Process, u64);
        impl Drop for Unconfirmed<'_> {
            fn drop(&mut self) {
                let Self(process, number) = *self;
                for act in [ProcessAct::Demonitor { number }, ProcessAct::Unalias { number }] {
                    process.operations().end(process.id().serial, act);
                }
            }
        }
        let unconfirmed = Unconfirmed(self, number);
        self.act_is_done().await;
        std::mem::forget(unconfirmed);
    }

    /// Removes an alias (`unalias/1`). Once this returns, messages to it are dropped and counted.
    /// An alias of another process, or one that was removed before, is not an error.
    pub async fn unalias(&self, alias: Alias) {
        if alias.process == self.id() {
            self.act(ProcessAct::Unalias { number: alias.number }).await;
            self.act_is_done().await;
        }
    }

    /// Waits until all earlier operations of this process have taken effect on its node.
    pub(crate) async fn act_is_done(&self) {
        // This fails when the node has stopped; `receive` reports that to the process.
        let _ = self.operations().ask(Operation::Barrier).await;
    }

    /// Ends a monitor of a process or a node (`demonitor/2` with `flush` and `info`). No signal of
    /// it is received after this. Returns whether the monitor was still active.
    pub fn demonitor(&mut self, number: u64) -> bool {
        let was = self.flush(number);
        if was {
            self.operations().end(self.state.id.serial, ProcessAct::Demonitor { number });
        }
        was
    }

    /// Monitors a node (`monitor_node/2`). This process receives
    /// [`Signal::NodeLost`](crate::Signal::NodeLost) exactly once, when the session with the node
    /// ends, or at once if there is none.
    pub async fn monitor_node(&self, node: NodeId) -> u64 {
        self.numbered(0, |number| ProcessAct::MonitorNode { number, node }).await
    }

    /// Subscribes to all nodes that connect and disconnect (`monitor_nodes/2`).
    /// [`Signal::NodeUp`](crate::Signal::NodeUp) arrives before any message of that session,
    /// [`Signal::NodeDown`](crate::Signal::NodeDown) after the last one.
    pub async fn monitor_nodes(&self, filter: NodeFilter) {
        self.act(ProcessAct::MonitorNodes(filter)).await;
    }

    /// Ends a subscription of [`Process::monitor_nodes`].
    pub async fn demonitor_nodes(&self, filter: NodeFilter) {
        self.act(ProcessAct::DemonitorNodes(filter)).await;
    }

    /// Subscribes to the broadcasts of a handler. They come as messages from their senders, beginning
    /// with the next. One that finds the mailbox full is lost and counted
    /// ([`NodeCounters::unreceived`](crate::NodeCounters::unreceived)).
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::Stored`] if the application stores these
    /// broadcasts.
    pub async fn subscribe(&self, handler: &str) -> Result<(), NodeError> {
        let handler = self.node.delivered(handler)?;
        self.act(ProcessAct::Subscribe(handler)).await;
        self.act_is_done().await;
        Ok(())
    }

    /// Ends a subscription to broadcasts.
    pub async fn unsubscribe(&self, handler: &str) {
        if let Ok(handler) = self.node.delivered(handler) {
            self.act(ProcessAct::Unsubscribe(handler)).await;
        }
    }

    /// Asks for the members of the cluster. [`Signal::Members`](crate::Signal::Members) arrives
    /// once, with the number returned here: at once for `None`, or else when the members differ
    /// from those of version `known`.
    pub async fn await_members(&self, known: Option<u64>) -> u64 {
        self.numbered(0, |number| ProcessAct::AwaitMembers { number, known }).await
    }

    /// Links this process to another one (`link/1`). When one of them ends, the other ends too,
    /// unless the reason is [`ExitReason::Normal`] or the other traps exits.
    pub async fn link(&self, other: ProcessId) {
        self.act_towards(other.node, ProcessAct::Link(other)).await;
    }

    /// Removes a link (`unlink/1`). Once this returns, the link has no effect. An exit signal that
    /// was trapped before may still be in the mailbox.
    pub async fn unlink(&self, other: ProcessId) {
        self.act_towards(other.node, ProcessAct::Unlink(other)).await;
        self.act_is_done().await;
    }

    /// Sends an exit signal to a process (`exit/2`).
    pub async fn exit(&self, target: impl Into<Target>, reason: ExitReason) {
        let target = target.into();
        self.act_towards(target.node(), ProcessAct::Exit { target, reason }).await;
    }

    /// Sets whether this process receives exit signals as [`Signal::Exit`](crate::Signal::Exit)
    /// instead of ending (`process_flag(trap_exit, _)`).
    pub async fn trap_exit(&self, on: bool) {
        self.act(ProcessAct::TrapExit(on)).await;
    }

    /// Registers this process under a name until it ends (`register/2`). Processes and the
    /// mailboxes of [`Node::register`] share one set of names.
    ///
    /// # Errors
    /// [`CommandError::NameTaken`](crate::CommandError::NameTaken); [`NodeError::Registered`] when
    /// a mailbox has the name.
    pub async fn register(&self, name: ProcessName) -> Result<(), NodeError> {
        let serial = self.state.id.serial;
        self.operations().ask(|reply| Operation::Register(serial, name, reply)).await?
    }

    /// Sends a message after a delay (`send_after/3`). A message to this process itself arrives as
    /// [`Signal::Timer`](crate::Signal::Timer), with the number returned here.
    ///
    /// # Errors
    /// [`SendError::Encode`]; [`SendError::TooFar`] for a time beyond the range of the node's
    /// clock.
    pub async fn send_after<T: Serialize + ?Sized>(
        &self,
        after: Duration,
        target: impl Into<Target>,
        message: &T,
    ) -> Result<u64, SendError> {
        let at = Instant::now().checked_add(after).ok_or(SendError::TooFar)?;
        self.send_at(at, target, message).await
    }

    /// As [`Process::send_after`], at a point in time instead of after a delay (`send_after/4` with
    /// `abs`). A message for a time in the past is sent now.
    ///
    /// # Errors
    /// As [`Process::send_after`].
    pub async fn send_at<T: Serialize + ?Sized>(
        &self,
        at: impl Into<Instant>,
        target: impl Into<Target>,
        message: &T,
    ) -> Result<u64, SendError> {
        let target = target.into();
        let payload = write_whole(message);
        let payload = payload.map_err(SendError::Encode)?;
        let at = self.node.driver.clock_at(at.into()).ok_or(SendError::TooFar)?;
        let later = |number| ProcessAct::SendAt { number, at, target, payload };
        Ok(self.numbered(0, later).await)
    }

    /// Cancels a delayed message (`cancel_timer/1`). Returns the time that was left, or `None` if
    /// the message was sent already. If it was for this process, it is not received after this.
    pub async fn cancel_timer(&mut self, number: u64) -> Option<Duration> {
        self.flush(number);
        self.time_left(Command::CancelTimer(self.timer(number))).await
    }

    /// The time until a delayed message is sent (`read_timer/1`).
    pub async fn read_timer(&self, number: u64) -> Option<Duration> {
        self.time_left(Command::ReadTimer(self.timer(number))).await
    }

    fn timer(&self, number: u64) -> TimerId {
        TimerId { owner: self.state.id.serial, number }
    }

    async fn time_left(&self, command: Command) -> Option<Duration> {
        match self.operations().ask(|reply| Operation::Command(command, reply)).await {
            Ok(Ok(Answer::TimeLeft(left))) => left,
            _ => None,
        }
    }

    /// Makes a call and waits for the answer (`gen_server:call/3`), as [`Node::call`] does. A
    /// process that calls itself gets an error. When the wait is canceled, the call is abandoned.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<R, RequestError> {
        self.send_request(server, request, options).await?.answer().await
    }

    /// As [`Process::call`], with bytes that are not serialized.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call_bytes(
        &self,
        server: impl Into<Server>,
        request: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<Bytes, RequestError> {
        self.send_request_bytes(server, request, options).await?.answer().await
    }

    /// Sends a request. The answer can be awaited later (`gen_server:send_request/2`).
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn send_request<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<R>, RequestError> {
        RequestHandle::ask_typed((&self.node, &self.state), server, request, options).await
    }

    /// As [`Process::send_request`], with bytes that are not serialized.
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn send_request_bytes(
        &self,
        server: impl Into<Server>,
        request: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<Bytes>, RequestError> {
        let from = (&self.node, &self.state);
        RequestHandle::ask(from, server.into(), request, options.into(), as_bytes).await
    }

    /// Spawns a process that is linked to this one from its start (`spawn_link/1`). If the future is
    /// dropped, the process may run, as after [`Node::spawn`], and is linked then.
    ///
    /// # Errors
    /// As [`Node::spawn`].
    pub async fn spawn_link<F, Fut>(&self, run: F) -> Result<ProcessId, NodeError>
    where
        F: FnOnce(Self) -> Fut + Send + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        self.node.spawn_with(SpawnOptions::default().linked_to(self), run).await
    }

    /// Spawns a process that this one monitors from its start (`spawn_monitor/1`). Returns its
    /// identifier and the number of the monitor. If the future is dropped, the process may run, as after
    /// [`Node::spawn`], but no signal of the monitor comes.
    ///
    /// # Errors
    /// As [`Node::spawn`].
    pub async fn spawn_monitor<F, Fut>(
        &self,
        mut options: SpawnOptions,
        run: F,
    ) -> Result<(ProcessId, u64), NodeError>
    where
        F: FnOnce(Self) -> Fut + Send + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        let (expected, number) = ExpectedSignal::monitor(&self.state, &mut options)?;
        let spawned = self.node.spawn_with(options, run).await?;
        expected.keep();
        Ok((spawned, number))
    }
}
