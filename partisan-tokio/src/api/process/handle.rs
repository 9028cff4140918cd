//! The handle that a process's own code uses.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::call::ServerKind;
use partisan_proto::driver::host::Sender;
use partisan_proto::interface::{Alias, Lane, MonitorOptions, NodeFilter, ProcessAct, Server};
use partisan_proto::internals::call::Serving;
use partisan_proto::internals::host::SignalIndex;
use partisan_proto::internals::mailbox::Revoked;
use partisan_proto::processes::Actor;
use partisan_proto::types::{Failure, Target, TimerId, write_checked};
use partisan_proto::{Answer, Command, ExitReason, NodeId, ProcessId, ProcessName, Signal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::skipped::SkippedInputs;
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
use crate::types::scheduling::{poll_own_step, poll_pace, poll_paced};

/// A process: an identity on its node, and a mailbox.
///
/// Its code receives messages, requests and signals, and does what Erlang's processes do: it
/// monitors and links to other processes, makes and replies to calls, and sets timers. See the
/// module [`process`](crate::process) for an overview.
///
/// A process's actions take effect in program order, and before any consequence of a message that
/// it sends afterwards. Actions without a result (`monitor`, `link`, `exit` and others) wait only
/// under backpressure, and have no effect if their future is dropped. `unlink`, `unalias`,
/// `subscribe`, `register` and `cancel_timer` also wait for the node to apply them, and may take
/// effect even if their future is dropped.
///
/// A process holds a handle to its node, and so keeps the node running. A process that blocks its
/// thread delays others; use [`spawn_blocking`](crate::behaviour::spawn_blocking) for such work.
#[derive(Debug)]
#[doc(alias = "actor")]
pub struct Process {
    node: Node,
    state: Arc<ProcessState>,
    /// Entries that were prefetched from the mailbox in one batch, and have not been received yet.
    prefetched: VecDeque<Entry>,
    /// Inputs that [`Process::receive_match`] skipped. They are older than those in `prefetched`.
    skipped_inputs: SkippedInputs,
    /// The signals that were moved out of `prefetched` and the mailbox while an actor was full.
    signals: SignalIndex,
    revoked: Revoked,
    /// Set for an attached process, which has no task of its own and exits when this is dropped.
    exit_notifier: Option<Box<ExitNotifier>>,
    serving: Serving,
}

impl Drop for Process {
    fn drop(&mut self) {
        let skipped = self.skipped_inputs.iter_from(0).filter(|it| matches!(it, Input::Message(_)));
        self.state.mailbox.record_unhandled(skipped.filter_map(Input::payload));
        self.state.mailbox.on_receiver_dropped(&self.prefetched);
    }
}

impl Process {
    pub(crate) fn new(node: Node, state: Arc<ProcessState>) -> Self {
        let prefetched = VecDeque::new();
        let begins_all = false;
        let serving = Serving::new(ServerKind::Process, begins_all);
        Self {
            node,
            state,
            prefetched,
            skipped_inputs: SkippedInputs::default(),
            signals: SignalIndex::NONE,
            revoked: Revoked::NONE,
            exit_notifier: None,
            serving,
        }
    }

    /// Makes the process exit when this handle is dropped.
    pub(super) fn ending_with(mut self, notifier: ExitNotifier) -> Self {
        self.exit_notifier = Some(Box::new(notifier));
        self
    }

    /// Makes an attached process exit as panicked if a panic drops this handle.
    pub(super) fn exiting_by_panic(mut self) -> Self {
        self.exit_notifier.iter_mut().for_each(|notifier| notifier.exit_by_panic());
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

    /// Receives the next input. Returns `None` once another process or the node's shutdown has
    /// terminated this one, or the node has stopped.
    ///
    /// Requests whose caller has timed out or canceled are skipped: see
    /// [`Process::carry_out_late_requests`].
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no input is lost.
    pub async fn receive(&mut self) -> Option<Input> {
        poll_fn(|cx| self.poll_input(cx, Self::next_wanted)).await
    }

    /// As [`Process::receive`], under the name that all receivers share.
    pub async fn recv(&mut self) -> Option<Input> {
        self.receive().await
    }

    /// Disables load shedding: from now on this process receives every request, as in Erlang, even
    /// if the caller no longer waits. No request is then rejected for its queueing delay, so a
    /// backlog persists after an overload.
    pub const fn carry_out_late_requests(&mut self) {
        self.serving.begins_all = true;
    }

    /// The next input that is already prefetched, skipping expired requests.
    #[inline]
    fn next_wanted(&mut self) -> Option<Input> {
        loop {
            let skipped = self.skipped_inputs.remove(0, &self.state.mailbox);
            let input = skipped.or_else(|| self.next_input())?;
            if self.should_deliver(&input) {
                return Some(input);
            }
        }
    }

    #[inline]
    fn should_deliver(&self, input: &Input) -> bool {
        let Input::Request(request) = input else { return !self.is_revoked_input(input) };
        self.node.driver.begins(request.reply_to, self.state.id.serial, self.serving).0
    }

    #[inline]
    fn is_revoked_input(&self, input: &Input) -> bool {
        matches!(input, Input::Signal(signal) if self.is_revoked(signal))
    }

    /// The next input from the prefetched batch.
    fn next_input(&mut self) -> Option<Input> {
        while let Some(entry) = self.next_prefetched() {
            let input = self.input_of(entry);
            if input.is_some() {
                return input;
            }
        }
        None
    }

    /// The next entry from the prefetched batch.
    #[inline]
    pub(crate) fn next_prefetched(&mut self) -> Option<Entry> {
        if let Some(signal) = self.signals.take_due() {
            return Some(Entry::Signal(Box::new(signal)));
        }
        let len = self.prefetched.len();
        let entry = self.state.mailbox.pop(&mut self.prefetched);
        // A run stays in the batch until its last publication is taken.
        if self.prefetched.len() < len {
            self.signals.on_entry_taken();
        }
        entry
    }

    /// A shutdown needs the exact count, to see that a backlog shrinks.
    #[inline]
    pub(crate) fn publish_prefetched(&self) {
        if !self.prefetched.is_empty() && self.node().driver.is_stopping() {
            self.state.mailbox.set_prefetched(self.prefetched.len());
        }
    }

    #[inline]
    fn has_prefetched(&self) -> bool {
        !self.prefetched.is_empty() || self.signals.due().is_some()
    }

    /// Waits until `take` finds an input among those at hand, and refills them as needed. A refill
    /// spends tokio's budget by itself.
    #[inline]
    fn poll_input(
        &mut self,
        cx: &mut Context<'_>,
        mut take: impl FnMut(&mut Self) -> Option<Input>,
    ) -> Poll<Option<Input>> {
        let has_inputs = !self.prefetched.is_empty() || !self.skipped_inputs.is_empty();
        let mut input = if has_inputs { ready!(poll_paced(cx, || take(self))) } else { None };
        while input.is_none() && ready!(self.poll_refill(cx)) {
            input = take(self);
        }
        Poll::Ready(input)
    }

    /// Reads the next publication in place, if the next entry is a run (consecutive publications).
    #[inline]
    pub(crate) fn read_event<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.state.mailbox.pop_event(&mut self.prefetched, |_, event, _| read(event))
    }

    /// Waits until [`Process::next_prefetched`] has an entry. Returns `false` if no more can
    /// arrive.
    #[inline]
    pub(crate) fn poll_entry(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.poll_entry_with(poll_pace, cx)
    }

    /// Like [`Process::poll_entry`], but waits for `pace` before an entry that is at hand.
    #[inline]
    pub(super) fn poll_entry_with(
        &mut self,
        pace: impl FnOnce(&mut Context<'_>) -> Poll<()>,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        if self.has_prefetched() { pace(cx).map(|()| true) } else { self.poll_refill(cx) }
    }

    /// Like [`Process::poll_entry`], without registering a waker.
    pub(crate) fn prefetch(&mut self) -> bool {
        if !self.has_prefetched() {
            let waker = None;
            self.state.mailbox.take(&mut self.prefetched, Load::default(), waker);
        }
        self.has_prefetched()
    }

    /// Closes the mailbox, fails the requests in it, and drops its other entries.
    pub(super) fn refuse_queued(&mut self, failure: &Failure) {
        self.state.mailbox.close();
        while self.prefetch() {
            match self.next_prefetched() {
                Some(Entry::Request(reply_to, _)) => {
                    self.node.driver.reply_now(reply_to, Err(failure.clone()));
                }
                other => {
                    self.state.mailbox.record_unhandled(other.as_ref().and_then(Entry::as_message))
                }
            }
        }
    }

    /// Waits until [`Process::take_urgent`] has a signal. Returns `false` if no more can arrive.
    pub(crate) fn poll_urgent(&mut self, actor: &dyn Actor, cx: &mut Context<'_>) -> Poll<bool> {
        ready!(poll_own_step(cx));
        let Self { state, prefetched, signals, revoked, .. } = self;
        state.mailbox.poll_urgent(actor, prefetched, signals, revoked, cx)
    }

    /// The next signal that a busy actor still accepts.
    pub(crate) fn take_urgent(&mut self, actor: &dyn Actor) -> Option<Signal> {
        self.signals.take_urgent(actor)
    }

    /// Returns `None` for a request if this process has exited, because the call has already
    /// failed, and for a revoked signal.
    fn input_of(&self, entry: Entry) -> Option<Input> {
        Some(match entry {
            Entry::Message(message) => Input::Message(message),
            Entry::Request(..) if self.state.is_gone() => return None,
            Entry::Request(reply_to, payload) => {
                Input::Request(Request::new(reply_to, payload, &self.node))
            }
            Entry::Signal(signal) if self.is_revoked(&signal) => return None,
            Entry::Signal(signal) => Input::Signal(*signal),
            Entry::Run(..) => unreachable!("`next_prefetched` splits runs into single messages"),
        })
    }

    /// Receives the next input if one is queued, without waiting.
    pub fn try_receive(&mut self) -> Option<Input> {
        self.next_wanted().or_else(|| {
            self.skipped_inputs.shrink_with(&self.state.mailbox);
            let waker = None;
            self.state.mailbox.take(&mut self.prefetched, Load::default(), waker);
            self.next_wanted()
        })
    }

    /// Receives the next input that `wanted` accepts (selective receive). Skipped inputs are kept
    /// for later, and still count toward the mailbox's capacity. A full mailbox accepts no more
    /// messages, but still accepts every signal.
    ///
    /// Each call tests all inputs that were skipped earlier, so it takes longer the more there are.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no input is lost.
    pub async fn receive_match(&mut self, mut wanted: impl FnMut(&Input) -> bool) -> Option<Input> {
        let mut tested = 0;
        poll_fn(|cx| self.poll_input(cx, |this| this.next_match(&mut tested, &mut wanted))).await
    }

    /// The first input at hand that `wanted` accepts. It has rejected the first `tested` skipped ones.
    fn next_match(
        &mut self,
        tested: &mut usize,
        mut wanted: impl FnMut(&Input) -> bool,
    ) -> Option<Input> {
        // Search the inputs that were skipped earlier first, because they are older.
        while let Some(offset) = self
            .skipped_inputs
            .iter_from(*tested)
            .position(|input| !self.is_revoked_input(input) && wanted(input))
        {
            *tested += offset;
            if let Some(input) = self.skipped_inputs.remove(*tested, &self.state.mailbox)
                && self.should_deliver(&input)
            {
                return Some(input);
            }
        }

        while let Some(input) = self.next_input() {
            if !wanted(&input) {
                self.skipped_inputs.push(input, &self.state.mailbox);
            } else if self.should_deliver(&input) {
                return Some(input);
            }
        }
        *tested = self.skipped_inputs.len();
        None
    }

    /// Waits for more entries and prefetches them. Returns `false` if no more can arrive.
    #[inline]
    fn poll_refill(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.skipped_inputs.shrink_with(&self.state.mailbox);
        self.state.mailbox.poll_refill(&mut self.prefetched, self.skipped_inputs.load(), cx)
    }

    /// Discards the signal with this ID, even if it has arrived. Returns whether it was still due.
    pub(crate) fn flush(&mut self, flushed: u64) -> bool {
        if self.state.stop_expecting(flushed) {
            return true;
        }

        self.signals.revoke(flushed);
        let mailbox = &self.state.mailbox;
        let len = self.skipped_inputs.len() + self.prefetched.len() + mailbox.entry_count();
        if let Some(is_revoked) = self.revoked.add(flushed, len) {
            let is_kept =
                |entry: &Entry| !matches!(entry, Entry::Signal(signal) if is_revoked(signal));
            mailbox.retain(is_kept);
            self.prefetched.retain(is_kept);
            self.skipped_inputs.remove_signals(is_revoked);
        }
        false
    }

    /// Whether this signal has been discarded, although it was still queued.
    #[inline]
    pub(crate) fn is_revoked(&self, signal: &Signal) -> bool {
        self.revoked.contains(signal)
    }

    /// Submits an action that targets `node`, once the connection to it has capacity for signals.
    async fn act_towards(&self, node: NodeId, act: ProcessAct) {
        self.node.wait_for_signal_capacity(node, Lane::default()).await;
        self.act(act).await;
    }

    pub(crate) async fn act(&self, act: ProcessAct) {
        // This fails when the node has stopped; `receive` reports that to the process.
        let _ = self.operations().act(self.node.order.sender(), self.state.id.serial, act).await;
    }

    /// Submits an action that results in a signal to this process's mailbox. Returns the ID that
    /// the signal will carry.
    async fn act_with_signal(&self, act: impl FnOnce(u64) -> ProcessAct) -> u64 {
        let payload_bytes = 0;
        let room = self.operations().room(payload_bytes).await;
        let number = self.state.number();
        if self.state.expect(number).is_ok() {
            let _ = room.act(self.node.order.sender(), self.state.id.serial, act(number));
        }
        number
    }

    /// Sends a message, best effort, as [`Node::send`] does.
    ///
    /// If a monitor or link of this process waits for a member that is about to connect, up to
    /// 256 KiB of such messages are queued behind it, even if the future is dropped. Beyond that, this
    /// waits until the member has connected or failed to. If a queued message is lost,
    /// or such a wait fails or is canceled, this process's monitors at that node fire, and so does its
    /// link to the destination. Links cover only the default channel. A graceful shutdown waits for
    /// the queued messages.
    ///
    /// A dead member can cause such a wait too. So in a `terminate`, save first, or send with a
    /// deadline.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message is not sent, except as described above and for
    /// [`Node::send`].
    ///
    /// # Errors
    /// As [`Node::send`]. Sending to a process that has ended is not an error.
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        target: impl Into<Target>,
        message: &T,
    ) -> Result<(), SendError> {
        self.node.send_from(self.as_sender(), target.into(), message, &SendOptions::default()).await
    }

    /// Like [`Process::send`], with options such as a channel, an ordering key or relaying.
    ///
    /// # Errors
    /// As [`Node::send`].
    pub async fn send_on<T: Serialize + ?Sized + Sync>(
        &self,
        target: impl Into<Target>,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        self.node.send_from(self.as_sender(), target.into(), message, options).await
    }

    fn as_sender(&self) -> Sender {
        Sender::WaitingProcess(self.state.id.serial)
    }

    /// Monitors a process (`monitor/2`). When it exits, this process receives
    /// [`Signal::Down`] exactly once, with the number returned here.
    pub async fn monitor(&self, target: impl Into<Target>) -> u64 {
        self.monitor_on(target, Lane::default()).await
    }

    /// Like [`Process::monitor`], but the signal is in FIFO order with the messages on this lane.
    pub async fn monitor_on(&self, target: impl Into<Target>, lane: Lane) -> u64 {
        self.monitor_with(target, MonitorOptions { lane, ..MonitorOptions::default() }).await.number
    }

    /// Like [`Process::monitor`], with options (`monitor/3`). The returned alias has the number of
    /// the monitor in any case, but other processes can send to it only if the options ask for an
    /// alias.
    pub async fn monitor_with(&self, target: impl Into<Target>, options: MonitorOptions) -> Alias {
        let target = target.into();
        let MonitorOptions { lane, tag, alias } = options;
        self.node.wait_for_signal_capacity(target.node(), lane).await;
        let watch = |number| ProcessAct::Monitor { number, target, lane, tag, alias };
        let number = self.act_with_signal(watch).await;
        if alias.is_some() {
            // The guard cancels the monitor's signal if this future is dropped during the wait.
            let expected = ExpectedSignal { state: &self.state, number: Some(number) };
            self.confirm_alias(number).await;
            expected.keep();
        }
        Alias { process: self.id(), number }
    }

    /// Creates another name for this process, valid until [`Process::unalias`] (`alias/0`). A
    /// process that exceeds `processes.max_names` exits with [`ExitReason::SystemLimit`].
    pub async fn alias(&self) -> Alias {
        let number = self.state.number();
        self.act(ProcessAct::Alias { number }).await;
        self.confirm_alias(number).await;
        Alias { process: self.id(), number }
    }

    /// Waits until a new alias is active. Dropping the future removes the alias and its monitor.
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
        self.wait_for_actions().await;
        std::mem::forget(unconfirmed);
    }

    /// Removes an alias (`unalias/1`). Once this returns, messages to it are dropped and counted.
    /// An alias of another process, or one that was removed before, is not an error.
    pub async fn unalias(&self, alias: Alias) {
        if alias.process == self.id() {
            self.act(ProcessAct::Unalias { number: alias.number }).await;
            self.wait_for_actions().await;
        }
    }

    /// Waits until all earlier operations of this process have taken effect on its node.
    pub(crate) async fn wait_for_actions(&self) {
        // This fails when the node has stopped; `receive` reports that to the process.
        let _ = self.operations().ask(Operation::Barrier).await;
    }

    /// Removes a process or node monitor (`demonitor/2` with `flush` and `info`). Its signal is not
    /// received after this. Returns whether the monitor was still active.
    pub fn demonitor(&mut self, number: u64) -> bool {
        let was_active = self.flush(number);
        if was_active {
            self.operations().end(self.state.id.serial, ProcessAct::Demonitor { number });
        }
        was_active
    }

    /// Monitors a node (`monitor_node/2`). This process receives
    /// [`Signal::NodeLost`] exactly once, when the session with the node
    /// ends, or at once if there is none.
    pub async fn monitor_node(&self, node: NodeId) -> u64 {
        self.act_with_signal(|number| ProcessAct::MonitorNode { number, node }).await
    }

    /// Subscribes to all nodes that connect and disconnect (`monitor_nodes/2`).
    /// [`Signal::NodeUp`] arrives before any message of that session,
    /// [`Signal::NodeDown`] after the last one.
    pub async fn monitor_nodes(&self, filter: NodeFilter) {
        self.act(ProcessAct::MonitorNodes(filter)).await;
    }

    /// Cancels a subscription made with [`Process::monitor_nodes`].
    pub async fn demonitor_nodes(&self, filter: NodeFilter) {
        self.act(ProcessAct::DemonitorNodes(filter)).await;
    }

    /// Subscribes to a handler's future broadcasts, which arrive as messages from their senders.
    /// If the mailbox is full, the broadcast is dropped and counted
    /// ([`NodeCounters::unreceived`](crate::operations::NodeCounters::unreceived)). The process learns of each
    /// loss by [`Signal::BroadcastsMissed`].
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::Stored`] if the application stores these
    /// broadcasts.
    pub async fn subscribe(&self, handler: &str) -> Result<(), NodeError> {
        let handler = self.node.subscribable_handler(handler)?;
        self.act(ProcessAct::Subscribe(handler)).await;
        self.wait_for_actions().await;
        Ok(())
    }

    /// Cancels a subscription to broadcasts.
    pub async fn unsubscribe(&self, handler: &str) {
        if let Ok(handler) = self.node.subscribable_handler(handler) {
            self.act(ProcessAct::Unsubscribe(handler)).await;
        }
    }

    /// Requests the cluster's member list. [`Signal::Members`] arrives
    /// once, with the number returned here. If `known` is `None` it arrives immediately, and
    /// otherwise as soon as the members differ from those of version `known`.
    pub async fn await_members(&self, known: Option<u64>) -> u64 {
        self.act_with_signal(|number| ProcessAct::AwaitMembers { number, known }).await
    }

    /// Links this process to another one (`link/1`). When one of them exits, the other exits too,
    /// unless the reason is [`ExitReason::Normal`] or the other traps exits.
    pub async fn link(&self, other: ProcessId) {
        self.act_towards(other.node, ProcessAct::Link(other)).await;
    }

    /// Removes a link (`unlink/1`). Once this returns, the link has no effect. An exit signal that
    /// was trapped before may still be in the mailbox.
    pub async fn unlink(&self, other: ProcessId) {
        self.act_towards(other.node, ProcessAct::Unlink(other)).await;
        self.wait_for_actions().await;
    }

    /// Sends an exit signal to a process (`exit/2`).
    pub async fn exit(&self, target: impl Into<Target>, reason: ExitReason) {
        let target = target.into();
        self.act_towards(target.node(), ProcessAct::Exit { target, reason }).await;
    }

    /// Sets whether this process receives exit signals as [`Signal::Exit`]
    /// instead of exiting (`process_flag(trap_exit, _)`).
    pub async fn trap_exit(&self, on: bool) {
        self.act(ProcessAct::TrapExit(on)).await;
    }

    /// Registers this process under a name until it exits (`register/2`). Processes and the
    /// mailboxes of [`Node::register`] share one namespace.
    ///
    /// # Errors
    /// [`CommandError::NameTaken`](crate::membership::CommandError::NameTaken); [`NodeError::Registered`] when
    /// a mailbox has the name.
    pub async fn register(&self, name: ProcessName) -> Result<(), NodeError> {
        let serial = self.state.id.serial;
        self.operations().ask(|reply| Operation::Register(serial, name, reply)).await?
    }

    /// Sends a message after a delay (`send_after/3`). A message to this process itself arrives as
    /// [`Signal::Timer`], with the number returned here.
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

    /// Like [`Process::send_after`], at a point in time instead of after a delay (`send_after/4`
    /// with `abs`). A message for a time in the past is sent now.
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
        let payload = write_checked(message);
        let payload = payload.map_err(SendError::Encode)?;
        let at = self.node.driver.clock_at(at.into()).ok_or(SendError::TooFar)?;
        let later = |number| ProcessAct::SendAt { number, at, target, payload };
        Ok(self.act_with_signal(later).await)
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
        match self.operations().ask(|reply| Operation::Command(Box::new(command), reply)).await {
            Ok(Ok(Answer::TimeLeft(left))) => left,
            _ => None,
        }
    }

    /// Calls a process that is not a server, as [`Node::call`] does; for a server, use
    /// [`Process::call_server`]. A process that calls itself gets an error.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call, as for [`Node::call`].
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

    /// Like [`Process::call`], with raw bytes as request and reply.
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

    /// Sends a request and returns a handle to await the reply later.
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn send_request<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<R>, RequestError> {
        RequestHandle::send_typed((&self.node, &self.state), server, request, options).await
    }

    /// Like [`Process::send_request`], with raw bytes as request and reply.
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
        RequestHandle::send(from, server.into(), request, options.into(), as_bytes).await
    }

    /// Spawns a process and atomically links it to this one (`spawn_link/1`). If the future is
    /// dropped, the process may still start, as with [`Node::spawn`], and is then linked.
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

    /// Spawns a process and atomically monitors it (`spawn_monitor/1`). Returns its identifier and
    /// the monitor's ID. If the future is dropped, the process may still start, as with
    /// [`Node::spawn`], but the monitor delivers no signal.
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
