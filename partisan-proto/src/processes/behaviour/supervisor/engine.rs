//! The engine that runs a [`Supervisor`].
//!
//! The engine never blocks. Each operation on the children, such as startup, a restart or a
//! shutdown, is a [`Change`]: a queue of steps that each start or stop children and complete when a
//! signal arrives. One change runs at a time. Requests, child exits and retries that arrive in the
//! meantime are queued, and are handled in FIFO order between changes.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::change::{Awaited, Change, Purpose, Step};
use super::children::{ChildEntry, Children, Key};
use super::intensity::Restarts;
use super::lifeline::{Lifeline, Lifelines};
use super::restart::Retry;
use super::spec::{Make, contain_panic};
use super::{
    Answer, Ask, AutoShutdown, ChildError, ChildSpec, Lost, Restart, Shutdown, Strategy, Supervisor,
};
use crate::interface::declaration::is_eviction;
use crate::interface::{Server, Signal, SpawnOptions};
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    Beginning, Caller, Engine, Flow, Info, Never, Report, Started, SystemRequest, envelope,
};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, Instant, MAX_REASON, ProcessId, Random,
    ReplyTo, Target, TypeOwner,
};

/// The engine that runs a [`Supervisor`].
#[derive(Debug)]
pub struct SupervisorEngine {
    pub(super) spec: Supervisor,
    pub(super) children: Children,
    pub(super) restarts: Restarts,
    pub(super) lifelines: Lifelines,
    /// The source of the backoff's jitter, once it is needed.
    pub(super) random: Option<Random>,
    /// When the supervisor that this one replaces exited. `None` once this one has started.
    pub(super) predecessor_ended_at: Option<Instant>,
    /// The change in progress.
    pub(super) change: Option<Change>,
    /// The work that is queued until that change completes.
    pub(super) waiting: VecDeque<Waiting>,
    /// The delayed restarts, by timer number.
    pub(super) retries: OrderedMap<u64, Retry>,
    /// The owners of hosted children, and the monitors on them.
    pub(super) owners: OrderedMap<ProcessId, u64>,
    /// The calls of the remote spawns that have taken too long, until they end.
    pub(super) late_spawns: OrderedSet<u64>,
    /// The child that has exceeded the restart intensity.
    pub(super) given_up_on: Option<String>,
}

#[derive(Debug)]
pub(super) enum Waiting {
    Asked(Caller<Answer>, Ask),
    Ended {
        key: Key,
        process: ProcessId,
        reason: ExitReason,
    },
    Retry {
        timer: u64,
        retry: Retry,
    },
    /// The owner of hosted children has exited or is unreachable.
    Orphaned(ProcessId),
}

impl SupervisorEngine {
    pub(super) fn new(spec: Supervisor) -> Self {
        Self {
            spec,
            children: Children::default(),
            restarts: Restarts::default(),
            lifelines: Lifelines::default(),
            random: None,
            predecessor_ended_at: None,
            change: None,
            waiting: VecDeque::new(),
            retries: OrderedMap::new(),
            owners: OrderedMap::new(),
            late_spawns: OrderedSet::new(),
            given_up_on: None,
        }
    }

    pub(super) fn is_simple(&self) -> bool {
        self.spec.strategy == Strategy::SimpleOneForOne
    }

    /// Runs steps until one must wait for a signal. Between changes, handles the queued work.
    fn run_steps(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        loop {
            while let Some(change) = &mut self.change
                && let Awaited::Nothing = change.awaited
            {
                match change.steps.pop_front() {
                    Some(Step::Start(key)) => self.start_after_drop(cx, key),
                    Some(Step::Delay(keys, delay)) => {
                        self.schedule(cx, Retry::Delayed(keys), delay)
                    }
                    Some(Step::Stop(keys)) => self.stop_children(cx, &keys),
                    Some(Step::End(reason)) => return ControlFlow::Break(reason),
                    None => self.finish(cx),
                }
            }
            if self.change.is_some() {
                return ControlFlow::Continue(());
            }

            match self.waiting.pop_front() {
                Some(Waiting::Asked(caller, ask)) => self.on_request(cx, caller, ask),
                Some(Waiting::Ended { key, process, reason }) => {
                    self.on_child_exit(cx, (key, process), reason);
                }
                Some(Waiting::Retry { timer, retry }) => self.on_retry(cx, timer, retry),
                Some(Waiting::Orphaned(owner)) => self.on_owner_down(owner),
                None => return ControlFlow::Continue(()),
            }
        }
    }

    pub(super) fn begin_change(&mut self, purpose: Purpose, steps: impl IntoIterator<Item = Step>) {
        self.change = Some(Change::new(purpose, steps));
    }

    pub(super) fn set_awaited(&mut self, awaited: Awaited) {
        if let Some(change) = &mut self.change {
            change.awaited = awaited;
        }
    }

    /// Completes a change whose steps are all done.
    fn finish(&mut self, cx: &mut ActorContext<'_>) {
        self.predecessor_ended_at = None;
        if let Some(Change { purpose: Purpose::Terminate(reply_to), .. }) = self.change.take() {
            Caller::new(reply_to).reply_as(TypeOwner::Library, cx, &Answer::Done(Ok(())));
        }
    }

    pub(super) fn start(&mut self, cx: &mut ActorContext<'_>, key: Key) {
        let lifeline = self.new_lifeline(cx, key);
        let Some(ChildEntry { spec, args, owner, ended_at, .. }) = self.children.get(key) else {
            return;
        };
        let actor = match &spec.make {
            Make::Local(make) => {
                let ended_at = ended_at.or(self.predecessor_ended_at);
                contain_panic(|| make(args, ended_at, lifeline.clone()))
            }
            Make::Remote(places) => match contain_panic(|| places(args)) {
                Ok(places) => {
                    let advice = "the list of places is empty; add at least one";
                    let no_places = ChildError::NoPlace(advice.into());
                    return self.start_remote(cx, key, places.into(), no_places);
                }
                Err(error) => Err(error),
            },
        };
        let actor = match actor {
            Ok(actor) => actor,
            Err(error) => return self.on_start_failed(cx, key, error),
        };

        let options = SpawnOptions {
            link: Some(cx.me().serial),
            monitor: None,
            name: spec.name.clone(),
            trap_exit: spec.trap_exit,
        };
        let process = cx.spawn_with(actor, options);

        let request = match owner {
            None => SystemRequest::Start,
            Some(owner) => SystemRequest::StartFor(owner.process),
        };
        let request = request.write().unwrap_or_default();
        let call = cx.call(Server::Process(process.into()), request, None);
        self.set_awaited(Awaited::Start { key, process, call });
    }

    /// Handles the successful start of a child. `process` is `None` if `init` returned `ignore`.
    pub(super) fn on_child_started(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        process: Option<ProcessId>,
    ) {
        let child = self.id_of(key);
        cx.report(Report::ChildStarted { child, process });
        match process {
            Some(process) => self.children.set_running(key, process, cx.now()),
            None => self.retire(key),
        }
        self.set_awaited(Awaited::Nothing);
        if let Some(Change { purpose: Purpose::Add(to) | Purpose::Again(to), .. }) = self.change {
            Caller::new(to).reply_as(TypeOwner::Library, cx, &Answer::Started(Ok(process)));
        }
    }

    pub(super) fn id_of(&self, key: Key) -> String {
        self.children.get(key).map_or_else(String::new, |child| child.spec.id.clone())
    }

    /// Handles the failed start of a child.
    pub(super) fn on_start_failed(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        error: ChildError,
    ) {
        let Some(purpose) = self.change.as_ref().map(|change| change.purpose) else {
            return;
        };

        // The node has begun to shut down during this restart, which is no failure of the child.
        if purpose == Purpose::Restart && cx.is_node_stopping() {
            return self.change = None;
        }

        let child = self.id_of(key);
        if let Purpose::Beginning | Purpose::Restart = purpose {
            // For all other purposes the caller gets the error.
            cx.report(Report::ChildNotStarted { child: child.clone(), error: error.clone() });
        }

        let retry_after = match self.children.get(key).map(|child| child.spec.lost) {
            Some(Lost::Retry(after)) if matches!(error, ChildError::NoPlace(_)) => Some(after),
            _ => None,
        };
        // A remote child that found no host is retried later, and does not fail the supervisor's
        // own start.
        if purpose == Purpose::Beginning
            && let Some(after) = retry_after
        {
            self.schedule(cx, Retry::Uncounted(key), after);
            return self.set_awaited(Awaited::Nothing);
        }

        for step in self.change.take().into_iter().flat_map(|change| change.steps) {
            if let Step::Start(sibling) = step {
                self.children.set_blocked(sibling, key);
            }
        }
        match purpose {
            Purpose::Beginning => {
                let text = format!("the child `{child}` did not start: {error}");
                let reason = ExitReason::shutdown_with(truncate(&text));
                self.shut_down(cx, reason.unwrap_or(ExitReason::Shutdown));
            }
            Purpose::Add(to) => {
                self.children.remove(key);
                Caller::new(to).reply_as(TypeOwner::Library, cx, &Answer::Started(Err(error)));
            }
            Purpose::Again(to) => {
                Caller::new(to).reply_as(TypeOwner::Library, cx, &Answer::Started(Err(error)))
            }
            Purpose::Restart => match retry_after {
                Some(after) => self.schedule(cx, Retry::Uncounted(key), after),
                // Even without a delay, the retry runs after everything in the mailbox.
                None => self.schedule(cx, Retry::Counted(key), Duration::ZERO),
            },
            Purpose::Terminate(_) | Purpose::Orphans | Purpose::Ending => {}
        }
    }

    fn stop_children(&mut self, cx: &mut ActorContext<'_>, keys: &[Key]) {
        let mut left = OrderedMap::new();
        let mut timers = OrderedMap::new();
        for key in keys {
            let Some(child) = self.children.get(*key) else { continue };
            let Some(process) = child.process else { continue };
            let (reason, mut timeout) = match child.spec.shutdown {
                Shutdown::Kill => (ExitReason::Kill, None),
                Shutdown::After(timeout) => (ExitReason::Shutdown, Some(timeout)),
                Shutdown::Infinity => (ExitReason::Shutdown, None),
            };
            // The node's shutdown times its own processes.
            if cx.is_node_stopping() && process.node == cx.me().node {
                timeout = None;
                let timeout = child.spec.explicit_timeout();
                cx.report(Report::ChildStopping { child: child.spec.id.clone(), process, timeout });
            }
            cx.exit(process, reason);
            let timer = timeout.map(|timeout| cx.send_after(timeout, cx.me(), envelope::timer()));
            timers.extend(timer.map(|timer| (timer, process)));
            left.insert(process, timer);
        }
        for key in keys {
            self.retire(*key);
        }

        // Some of these children may have exited already. Report those exits now and dequeue them,
        // so that they do not trigger another restart.
        let keys: OrderedSet<Key> = keys.iter().copied().collect();
        let mut ended = Vec::new();
        self.waiting.retain(|waiting| match waiting {
            Waiting::Ended { key, process, reason } if keys.contains(key) => {
                ended.push((*key, *process, reason.clone()));
                false
            }
            _ => true,
        });
        for (key, process, reason) in ended {
            self.report_exit(cx, (key, process), &reason);
        }

        if !left.is_empty() {
            self.set_awaited(Awaited::Stops { left, timers });
        }
    }

    /// Handles the exit of a child that the supervisor is stopping.
    fn on_child_stopped(
        &mut self,
        cx: &mut ActorContext<'_>,
        process: ProcessId,
        reason: ExitReason,
    ) {
        if let Some(key) = self.children.ended(process, cx.now()) {
            let shutdown = self.children.get(key).map(|child| child.spec.shutdown);
            let is_expected = shutdown == Some(Shutdown::Kill) && reason == ExitReason::Killed;
            if !reason.is_orderly() && !is_expected {
                let child = self.id_of(key);
                cx.report(Report::ChildNotShutDown { child, process, reason });
            }
            self.retire(key);
        }

        let Some(Change { awaited: Awaited::Stops { left, timers }, .. }) = &mut self.change else {
            return;
        };
        if let Some(timer) = left.remove(&process).flatten()
            && timers.remove(&timer).is_some()
        {
            cx.cancel_timer(timer);
        }
        if left.is_empty() {
            self.set_awaited(Awaited::Nothing);
        }
    }

    /// Cancels a child's pending restart, and removes the child if it is temporary and stopped.
    fn retire(&mut self, key: Key) {
        let Some(child) = self.children.get(key) else {
            return;
        };
        let temporary = child.spec.restart == Restart::Temporary || self.is_simple();
        match temporary && child.process.is_none() {
            true => self.children.remove(key),
            false => self.children.clear_restarting(key),
        }
    }

    /// Reports a child's exit if it is unexpected: the reason is abnormal, or the child is
    /// permanent.
    fn report_exit(
        &self,
        cx: &mut ActorContext<'_>,
        (key, process): (Key, ProcessId),
        reason: &ExitReason,
    ) {
        let permanent =
            self.children.get(key).is_some_and(|it| it.spec.restart == Restart::Permanent);
        if permanent || !reason.is_orderly() {
            let child = self.id_of(key);
            let reason = reason.clone();
            cx.report(Report::ChildEnded { child, process, reason });
        }
    }

    /// Handles a child that exited on its own.
    fn on_child_exit(
        &mut self,
        cx: &mut ActorContext<'_>,
        (key, process): (Key, ProcessId),
        reason: ExitReason,
    ) {
        self.report_exit(cx, (key, process), &reason);
        let Some(ChildSpec { restart, significant, lost, .. }) =
            self.children.get(key).map(|child| child.spec.clone())
        else {
            return;
        };

        // Unless the policy is `Lost::Restart`, a lost connection does not count toward the
        // restart intensity.
        let is_uncounted = reason == ExitReason::NoConnection && lost != Lost::Restart;
        match restart {
            Restart::Permanent | Restart::Transient if is_uncounted => {
                return self.restart_uncounted(cx, key);
            }
            Restart::Permanent => return self.restart(cx, key),
            Restart::Transient if !reason.is_orderly() => return self.restart(cx, key),
            // The specification is kept, so that the child can be restarted on request.
            Restart::Transient if !self.is_simple() => {}
            Restart::Transient | Restart::Temporary => self.children.remove(key),
        }

        let should_shut_down = match self.spec.auto_shutdown {
            AutoShutdown::Never => false,
            AutoShutdown::AnySignificant => significant,
            AutoShutdown::AllSignificant => significant && !self.has_significant(),
        };
        if should_shut_down {
            self.shut_down(cx, ExitReason::Shutdown);
        }
    }

    /// Whether a significant child runs or may run again.
    fn has_significant(&self) -> bool {
        let is_significant = |key| self.children.get(key).is_some_and(|it| it.spec.significant);
        let mut waiting = self.waiting.iter();
        self.children.has_significant()
            || waiting.any(|it| matches!(it, Waiting::Ended { key, .. } if is_significant(*key)))
    }

    /// Stops all children in reverse start order, and then exits. With `SimpleOneForOne`, all
    /// children are stopped concurrently.
    pub(super) fn shut_down(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        // Cover a start that is in progress: a local child is stopped with the others, and the host
        // of a remote one is told to release it.
        match self.change.as_ref().map(|change| &change.awaited) {
            Some(Awaited::Start { key, process, .. }) => {
                self.children.set_running(*key, *process, cx.now());
            }
            Some(Awaited::Place { key, call, place, .. }) => {
                cx.abandon(*call);
                place.release(cx, *key);
            }
            _ => {}
        }
        let keys = self.children.from(0).rev().map(|(key, _)| key);
        let mut steps: Vec<Step> = match self.is_simple() {
            true => [Step::Stop(keys.collect())].into(),
            false => keys.map(|key| Step::Stop([key].into())).collect(),
        };
        steps.push(Step::End(reason));
        self.retries.clear();
        self.begin_change(Purpose::Ending, steps);
    }

    /// Handles a signal, before and after the start.
    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) -> Flow {
        match signal {
            _ if self.end_wait_for_name(cx, &signal) => {}
            Signal::Exit { from, reason } => self.on_exit(cx, from, reason),
            Signal::Down { number, target: Target::Process(process), reason, .. } => {
                self.on_down(cx, (process, number), reason);
            }
            Signal::Answer { number, result } => self.on_answer(cx, number, result),
            Signal::NotSpawned { process, error } => self.on_spawn_refused(cx, process, error),
            Signal::Timer { number, payload } if envelope::is_timer(&payload) => {
                self.on_timer(cx, number);
            }
            _ => {}
        }
        self.run_steps(cx)
    }

    pub(super) fn on_exit(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: ProcessId,
        reason: ExitReason,
    ) {
        match self.change.as_ref().map(|change| &change.awaited) {
            Some(Awaited::Start { key, process, call }) if *process == from => {
                let key = *key;
                cx.abandon(*call);
                self.on_start_failed(cx, key, ChildError::Failed(reason));
            }
            Some(Awaited::Failure { key, process, monitor, error }) if *process == from => {
                let key = *key;
                let error = error.clone();
                cx.demonitor(*monitor);
                self.on_start_failed(cx, key, error);
            }
            Some(Awaited::Idle { key, process }) if *process == from => {
                let key = *key;
                self.on_child_started(cx, key, None);
            }
            Some(Awaited::Stops { left, .. }) if left.contains_key(&from) => {
                self.on_child_stopped(cx, from, reason);
            }
            _ => {
                if let Some(key) = self.children.ended(from, cx.now()) {
                    self.waiting.push_back(Waiting::Ended { key, process: from, reason });
                } else if from.node == cx.me().node && is_eviction(&reason) {
                    self.shut_down(cx, reason);
                }
            }
        }
    }

    /// Handles the failure to spawn the process of a child.
    fn on_spawn_refused(
        &mut self,
        cx: &mut ActorContext<'_>,
        refused: ProcessId,
        error: CommandError,
    ) {
        let Some(Change { awaited: Awaited::Start { key, process, call }, .. }) = self.change
        else {
            return;
        };
        if process != refused {
            return;
        }

        cx.abandon(call);
        let error = match error {
            CommandError::NameTaken { name, holder } => {
                let holder = ProcessId { serial: holder, ..refused };
                if self.wait_for_name(cx, key, holder) {
                    return;
                }
                ChildError::NameTaken { name, holder }
            }
            error => ChildError::NotSpawned(error.to_string()),
        };
        self.on_start_failed(cx, key, error);
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        number: u64,
        result: Result<Bytes, CallError>,
    ) {
        if self.late_spawns.remove(&number) {
            return Self::on_late_spawn(cx, result);
        }
        let Some(change) = &mut self.change else {
            return;
        };
        let (key, process) = match core::mem::replace(&mut change.awaited, Awaited::Nothing) {
            Awaited::Start { key, process, call } if call == number => (key, process),
            Awaited::Place { key, call, timer, place, left } if call == number => {
                if let Some(timer) = timer {
                    cx.cancel_timer(timer);
                }
                return self.on_place_reply(cx, (key, place, left), result);
            }
            // This is not the awaited reply, so keep waiting.
            other => return change.awaited = other,
        };

        let error = match result {
            Ok(payload) => match envelope::read::<Started>(&payload) {
                Ok(Started::Running) => return self.on_child_started(cx, key, Some(process)),
                Ok(Started::Ignored) => return self.set_awaited(Awaited::Idle { key, process }),
                Err(_) => ChildError::NotStarted(Failure::NotUnderstood),
            },
            Err(CallError::Failed(Failure::Exited(reason))) => ChildError::Failed(reason),
            Err(CallError::Failed(failure)) => ChildError::NotStarted(failure),
            Err(_) => ChildError::NotStarted(Failure::Overloaded),
        };

        // Kill the process in case it is still running, because its start has failed. Then wait for
        // its exit, which a driver reports for a task only after it has dropped it. The process may
        // have removed its link, so monitor it.
        cx.exit(process, ExitReason::Kill);
        let monitor = cx.monitor_in_session(process);
        self.set_awaited(Awaited::Failure { key, process, monitor, error });
    }

    /// Queues a delayed restart, checks whether a predecessor is dropped, ends the wait for a spawn,
    /// or kills a child whose shutdown timeout has expired.
    fn on_timer(&mut self, cx: &mut ActorContext<'_>, number: u64) {
        if let Some(retry) = self.retries.remove(&number) {
            return self.waiting.push_back(Waiting::Retry { timer: number, retry });
        }
        match self.change.as_mut().map(|change| &mut change.awaited) {
            Some(&mut Awaited::Drop { key, timer }) if timer == number => {
                self.start_after_drop(cx, key);
            }
            Some(Awaited::Place { timer, .. }) if *timer == Some(number) => {
                self.on_spawn_timeout(cx)
            }
            Some(Awaited::Stops { timers, .. }) => {
                if let Some(process) = timers.remove(&number) {
                    cx.exit(process, ExitReason::Kill);
                }
            }
            _ => {}
        }
    }

    fn start_result(&self, flow: Flow) -> Beginning {
        match flow {
            ControlFlow::Break(reason) => ControlFlow::Break(reason),
            ControlFlow::Continue(()) => {
                ControlFlow::Continue(self.change.is_none().then_some(Started::Running))
            }
        }
    }
}

impl Engine for SupervisorEngine {
    type Protocol = Supervisor;

    const KIND: &'static str = "supervisor";
    const STOPS_ITS_CHILDREN: bool = true;

    fn replaces(&mut self, ended_at: Instant) {
        self.predecessor_ended_at = Some(ended_at);
    }

    fn share_lifeline(&mut self, lifeline: &Lifeline) {
        self.lifelines.own = Some(lifeline.clone());
    }

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        if let Err(error) = self.spec.check() {
            let reason = ExitReason::other(truncate(&error.to_string()));
            return ControlFlow::Break(reason.unwrap_or(ExitReason::SystemLimit));
        }

        cx.trap_exit(true);
        if !self.is_simple() {
            for child in self.spec.children.clone() {
                self.children.add(child, Vec::new(), None);
            }
        }

        let steps: Vec<Step> = self.children.from(0).map(|(key, _)| Step::Start(key)).collect();
        self.begin_change(Purpose::Beginning, steps);
        let flow = self.run_steps(cx);
        self.start_result(flow)
    }

    fn beginning(&mut self, cx: &mut ActorContext<'_>, signal: Signal) -> Beginning {
        let flow = self.on_signal(cx, signal);
        self.start_result(flow)
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        let ask = envelope::read(call)?;
        if self.waiting.len() >= self.spec.max_waiting {
            cx.reply(reply_to, Err(Failure::Overloaded));
            return Ok(ControlFlow::Continue(()));
        }
        self.waiting.push_back(Waiting::Asked(Caller::new(reply_to), ask));
        Ok(self.run_steps(cx))
    }

    fn cast(&mut self, _: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error> {
        match envelope::read::<Never>(cast)? {}
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        match info {
            Info::Signal(signal) => self.on_signal(cx, signal),
            Info::Message { .. } => {
                cx.drop_info(&info);
                ControlFlow::Continue(())
            }
        }
    }

    fn stop(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        self.shut_down(cx, reason);
        self.run_steps(cx)
    }

    fn terminate(&mut self, cx: &mut ActorContext<'_>, _: &ExitReason) {
        if let Some(child) = self.given_up_on.take() {
            cx.give_up_on(&child);
        }
    }

    fn next_awaited(&self, _: u64) -> Option<u64> {
        None
    }

    fn state(&self) -> Option<Bytes> {
        None
    }

    fn replace_state(&mut self, _: &[u8]) -> bool {
        false
    }
}

/// Truncates a text to the maximum length of an exit reason.
fn truncate(text: &str) -> &[u8] {
    &text.as_bytes()[..text.len().min(MAX_REASON)]
}
