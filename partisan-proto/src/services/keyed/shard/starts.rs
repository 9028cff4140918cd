//! How a shard locates the server of a key, and starts it when admission control allows.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::mem;

use super::{EXPLAIN_AFTER, MIN_POLL_INTERVAL, Phase, Queued, Shard, Task};
use crate::processes::ActorContext;
use crate::services::keyed::activation::KeyedProcess;
use crate::services::keyed::activity::{Activity, Gate};
use crate::services::keyed::admission::{Priority, Stage, Ticket};
use crate::services::keyed::messages::Found;
use crate::services::keyed::shared::Kind;
use crate::services::keyed::slot::{MAX_WAITERS, Slot, State, Waiters};
use crate::services::keyed::{Activation, KeyedError, START_TIMEOUT, check_key};
use crate::types::{Failure, Instant, ProcessId, ReplyTo, Serial, TraceParent};

/// A key whose server waits for admission.
///
/// The shard periodically answers waiting routers with [`KeyedError::Starting`], and a router asks again only if
/// it still has a caller. So the server starts only while a router waits, and is dropped when none asks again.
#[derive(Debug)]
pub(super) struct PendingStart {
    since: Instant,
    /// `None` if it was admitted while no router was waiting. The next request regains its place by `since`.
    ticket: Option<Ticket>,
    waiters: Waiters,
    /// When [`Task::CheckPending`] is due.
    due: Instant,
}

impl Shard {
    /// Finds or starts the server of a key. Returns `None` if the router is queued, and answered later.
    pub(super) fn locate(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: String,
        router: ReplyTo,
        is_nested: bool,
    ) -> Option<Found> {
        let Some(&serial) = self.keys.get(&key) else {
            return match self.request_start(cx, key, router, is_nested) {
                Ok(()) => None,
                Err(error) => Some(Err(error)),
            };
        };

        let slot = self.servers.get_mut(&serial)?;
        if slot.state != State::Starting && slot.activity.gate().admits(is_nested) {
            return Some(slot.found(cx.now(), ProcessId { serial, ..cx.me() }, router));
        }

        // The server is starting or its gate is closed, so the router has to wait.
        if slot.state == State::Starting {
            slot.located_at = cx.now();
        }
        if slot.waiters.is_empty() {
            self.agenda.add(cx.now() + EXPLAIN_AFTER, Task::Explain(serial));
        }
        let is_queued = slot.waiters.add(router);
        if is_queued { None } else { Some(Err(KeyedError::NotRunning)) }
    }

    /// Queues the start of a key's server, and lets `router` wait for it.
    fn request_start(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: String,
        router: ReplyTo,
        is_nested: bool,
    ) -> Result<(), KeyedError> {
        check_key(&key)?;
        let is_paused = self.phase == Phase::Serving && !self.gate.admits(is_nested);
        let is_full = self.pending.len() >= MAX_WAITERS && !self.pending.contains_key(&key);
        if is_paused || is_full {
            return Err(KeyedError::NotRunning);
        }
        if let Some(error) = self.failures.get(&key) {
            return Err(error.clone());
        }
        let now = cx.now();
        if let Some(reason) = self.crash_loops.cause_of_delay(now, &key) {
            // Routers keep their requests after this error, and ask again.
            return Err(KeyedError::Failed(Failure::Exited(reason.clone())));
        }

        let fresh =
            PendingStart { since: now, ticket: None, waiters: Waiters::default(), due: now };
        let pending = self.pending.entry(key.clone()).or_insert(fresh);
        if pending.waiters.is_empty() {
            let task = || Task::CheckPending(key.clone());
            self.agenda.reschedule(&mut pending.due, now + EXPLAIN_AFTER, task);
        }
        if !pending.waiters.add(router) {
            return Err(KeyedError::NotRunning);
        }

        if is_nested {
            // Its caller holds a ticket, perhaps the last one, and a handover may be waiting for it.
            self.queued.cancel(&mut pending.ticket);
            self.start_pending(cx, key);
        } else if pending.ticket.is_none() {
            // An always-on key must not starve in an overload.
            let is_kept = self.kind.options.kept.contains(&key);
            let priority = if is_kept { Priority::High } else { Priority::Normal };
            let ticket = self.kind.admission.request(cx, Stage::Start, priority, pending.since);
            let ticket = pending.ticket.insert(ticket);
            if self.queued.admit_or_queue(ticket, || Queued::Start(key.clone())) {
                self.start_pending(cx, key);
            }
        }
        Ok(())
    }

    /// Starts a server whose turn has come, if a router still waits for it and the shard is not
    /// being handed over.
    pub(super) fn on_start_admitted(&mut self, cx: &mut ActorContext<'_>, key: String) {
        let Some(pending) = self.pending.get_mut(&key) else { return };
        if self.gate != Gate::Open {
            // The shard began its handover while this start was queued.
            pending.waiters.answer(cx, &Err(KeyedError::NotRunning));
            self.remove_pending(&key);
        } else if pending.waiters.is_empty() {
            // The callers may have timed out. Free the ticket, unless and until a router asks again.
            self.queued.cancel(&mut pending.ticket);
        } else {
            self.start_pending(cx, key);
        }
    }

    /// Tells the waiting routers that the start is still queued. Sheds it if none has asked since the last time.
    pub(super) fn on_pending_timer(&mut self, cx: &mut ActorContext<'_>, key: &str) {
        let Some(pending) = self.pending.get_mut(key) else { return };
        if pending.waiters.is_empty() {
            let waited = cx.now().since(pending.since);
            if let Some(limit) = self.kind.admission.on_start_abandoned(waited) {
                self.kind.counts.note_shed(limit);
            }
            return self.remove_pending(key);
        }
        pending.waiters.answer(cx, &Err(KeyedError::Starting));
        let task = || Task::CheckPending(key.into());
        self.agenda.reschedule(&mut pending.due, cx.now() + 2 * EXPLAIN_AFTER, task);
    }

    /// Refuses all pending starts, so that their routers retry on the next host.
    pub(super) fn refuse_pending(&mut self, cx: &mut ActorContext<'_>) {
        for mut pending in mem::take(&mut self.pending).into_values() {
            pending.waiters.answer(cx, &Err(KeyedError::NotRunning));
            self.queued.cancel(&mut pending.ticket);
        }
    }

    fn remove_pending(&mut self, key: &str) {
        let Some((key, mut pending)) = self.pending.remove_entry(key) else { return };
        self.queued.cancel(&mut pending.ticket);
        self.agenda.remove(pending.due, Task::CheckPending(key));
    }

    /// Spawns the server of a pending start, which inherits its ticket and its waiting routers.
    fn start_pending(&mut self, cx: &mut ActorContext<'_>, key: String) {
        let Some(mut pending) = self.pending.remove(&key) else { return };
        self.agenda.remove(pending.due, Task::CheckPending(key.clone()));
        match self.activate(cx, key, pending.waiters.trace(cx)) {
            Ok((serial, slot)) => {
                slot.waiters = pending.waiters;
                slot.ticket = pending.ticket;
                self.agenda.add(pending.due, Task::Explain(serial));
            }
            Err(error) => {
                pending.waiters.answer(cx, &Err(error));
                self.queued.cancel(&mut pending.ticket);
            }
        }
    }

    /// Spawns the server of a key.
    pub(super) fn activate(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: String,
        trace: Option<TraceParent>,
    ) -> Result<(Serial, &mut Slot), KeyedError> {
        let Kind { options, counts, .. } = &*self.kind;
        let permit = counts.servers.take(options.max_servers).ok_or(KeyedError::TooManyServers)?;
        let fence = self.take_fence(cx).ok_or(KeyedError::NotRunning)?;

        let now = cx.now();
        let started_during_drain = self.phase != Phase::Serving;
        let timeout = if started_during_drain { self.kind.options.grace } else { START_TIMEOUT };
        let activity = Arc::new(Activity::new(Arc::clone(&self.tenure), now));
        activity.set_gate(if started_during_drain { Gate::Nested } else { Gate::Open });
        let activation = Activation { key: key.clone(), fence, activity: Arc::clone(&activity) };
        let process = KeyedProcess::new(Arc::clone(&self.kind), activation, cx.me(), permit);
        let (ProcessId { serial, .. }, _) = cx.spawn_monitor(Box::new(process.traced(trace)));

        self.keys.insert(key.clone(), serial);
        self.servers.insert(serial, Slot::new(now, key, activity, started_during_drain));
        self.set_server_timer(serial, now + timeout);
        self.servers.get_mut(&serial).map(|slot| (serial, slot)).ok_or(KeyedError::NotRunning)
    }

    /// Handles a server's report that it has started: answers the waiting routers, frees the
    /// admission ticket, and schedules the idle check.
    pub(super) fn on_started(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        // The shard may have stopped the server while this message was on its way.
        if slot.state != State::Starting {
            return;
        }
        slot.finish_job(cx);
        slot.state = State::Running;
        slot.announce(cx, ProcessId { serial, ..cx.me() });
        let delay =
            if slot.started_during_drain { MIN_POLL_INTERVAL } else { self.kind.options.idle };
        self.set_server_timer(serial, cx.now() + delay);
    }
}
