//! Sends calls and restarts through a relay, if their host can only be reached by a
//! [detour](super::super::detours).
//!
//! Only a call that no server has begun takes a detour, so it still runs at most once. A restart
//! stays with its router until the relay has located the key, so it survives the loss of the relay.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Call, Entry, Open, RESTART_DELAY, Requests, Source, Task, backoff};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::services::keyed::error::is_permanent;
use crate::services::keyed::messages::{
    KeyedCall, QUESTION_TIMEOUT, Question, read_found, read_outcome,
};
use crate::services::keyed::peers::Peers;
use crate::services::keyed::{KeyedError, ShardId, nested_request};
use crate::types::{CallError, Duration, Failure, Instant, NodeId, ProcessId, ReplyTo};

/// The relay's deadline is earlier by this much on a fast network, so that its error arrives in
/// time. Only that error can tell that the call has not run.
const RELAY_MARGIN: Duration = Duration::from_millis(20);
/// The margin is at most the remaining time divided by this.
const MAX_MARGIN_DIVISOR: u32 = 8;
/// How long a relay tries to locate a key. It is below [`QUESTION_TIMEOUT`], so that its error arrives.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

impl Call {
    /// Whether the caller only wants the server located. A request for a server is never empty.
    pub(super) const fn is_lookup(&self) -> bool {
        self.payload.is_empty()
    }
}

impl Requests {
    /// Locates a key for another router, which starts its server. This counts as a relayed call, so it
    /// has the same bounds, and takes no second detour.
    pub(in crate::services::keyed) fn locate_for(
        &mut self,
        cx: &mut ActorContext<'_>,
        asker: ReplyTo,
        key: String,
    ) {
        let lookup = KeyedCall { key, timeout: LOOKUP_TIMEOUT, call: Bytes::new() };
        self.on_call(cx, asker, lookup, Source { is_nested: false, is_relayed: true });
    }

    /// Whether an entry is a restart, or a call that has not come by a detour. An always-on key needs no
    /// detour, because the router of its host keeps it running.
    pub(super) fn can_take_detour(&self, id: u64) -> bool {
        let call = self.entries.get(&id).and_then(|entry| entry.call.as_ref());
        self.restarts.contains(&id) || call.is_some_and(|call| !call.is_relayed)
    }

    /// Sends all entries that wait for a shard on the detour to `host`, if there is one and they may take it.
    pub(super) fn divert(
        &mut self,
        cx: &mut ActorContext<'_>,
        peers: &Peers,
        shard: ShardId,
        host: NodeId,
    ) {
        let Some(relay) = peers.relay_to(host) else { return };
        let keys = self.routes.get(&shard).into_iter().flat_map(|route| route.keys.values());
        let waiting = keys.flat_map(|waiting| waiting.entries.iter().copied());
        let is_limited = peers.is_neighbor(host);

        for id in waiting.filter(|id| self.can_take_detour(*id)).collect::<Vec<_>>() {
            // The next search for the shard diverts it, or finds that the lane works again.
            if is_limited && self.waits_for_window(cx.now(), id) {
                continue;
            }
            self.stop_waiting(id);
            let call = self.entries.get(&id).and_then(|entry| entry.call.as_ref());
            match call.filter(|_| is_limited) {
                // If it waited, it would be sent just before its deadline, and leave the window while in flight.
                Some(call) if !self.window.admit(id, call.payload.len()) => {
                    self.finish(cx, id, Err(KeyedError::Unreachable(host)));
                }
                _ => self.send_to_relay(cx, id, relay),
            }
        }
    }

    /// Whether the window is full, and this entry is a call with enough time left to wait for it.
    pub(super) fn waits_for_window(&self, now: Instant, id: u64) -> bool {
        let call = self.entries.get(&id).and_then(|entry| entry.call.as_ref());
        self.window.is_full() && call.is_some_and(|call| call.deadline > now + QUESTION_TIMEOUT)
    }

    fn send_to_relay(&mut self, cx: &mut ActorContext<'_>, id: u64, relay: ProcessId) {
        let Some(Entry { key, call, is_nested, .. }) = self.entries.get_mut(&id) else { return };
        let Some(Call { reply_to, payload, deadline, sent, .. }) = call else {
            let number = Question::Locate(key.clone()).ask(cx, relay);
            self.open.insert(number, Open::Restart(id));
            return;
        };

        // Leave it to `Task::Expire`, whose error tells the caller that the call has not run.
        if *deadline <= cx.now() {
            return;
        }
        if cx.is_abandoned(reply_to) {
            return self.forget(cx, id);
        }

        self.agenda.remove(*deadline, Task::Expire(id));
        let remaining = deadline.since(cx.now());
        let margin = cx.rtt().exchange(RELAY_MARGIN).min(remaining / MAX_MARGIN_DIVISOR);
        let call =
            KeyedCall { key: key.clone(), timeout: remaining - margin, call: payload.clone() };
        let request = call.write_relayed();
        let request = if *is_nested { nested_request(&request) } else { request };

        cx.set_trace(cx.trace_of(reply_to));
        let lane = self.lanes.of(key);
        let number = cx.call_on(Server::Process(relay.into()), request, Some(remaining), lane);
        cx.set_trace(None);
        *sent = Some(number);
        self.open.insert(number, Open::Detour(id));
    }

    /// Completes a restart whose key the relay has located, or retries it.
    pub(super) fn on_located_by_relay(
        &mut self,
        cx: &ActorContext<'_>,
        id: u64,
        result: &Result<Bytes, CallError>,
    ) {
        if !self.entries.contains_key(&id) {
            return;
        }

        // As on the direct path, only a start that the host has refused or failed uses up an attempt.
        match read_found(result) {
            found @ (Ok(_) | Err(KeyedError::Start(_) | KeyedError::TooManyServers)) => {
                self.on_restarted(cx.now(), id, found.is_ok());
            }
            Err(_) => self.agenda.add(cx.now() + RESTART_DELAY, Task::Dispatch(id)),
        }
    }

    /// Passes the relay's answer on to the caller. If the relay has not taken the call, retries it.
    pub(super) fn on_relay_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        id: u64,
        result: Result<Bytes, CallError>,
    ) {
        let outcome = match result {
            Ok(answer) => read_outcome(&answer),
            Err(CallError::NotSent(error)) if is_permanent(&error) => {
                Err(KeyedError::of_server(CallError::NotSent(error)))
            }
            Err(CallError::NotSent(_)) => Err(KeyedError::stopped_before()),
            // The relay's router has ended, perhaps after it had forwarded the call.
            Err(CallError::Failed(Failure::Exited(_))) => Err(KeyedError::NoConnection),
            Err(error) => Err(KeyedError::of_router(error)),
        };
        self.window.release(id);
        if let Ok(reply) = &outcome {
            self.window.on_reply(reply.len());
        }

        if !outcome.as_ref().is_err_and(|error| *error == KeyedError::stopped_before()) {
            return self.finish(cx, id, outcome);
        }
        if let Some(Entry { call: Some(call), tries, .. }) = self.entries.get_mut(&id) {
            self.agenda.add(call.deadline, Task::Expire(id));
            self.agenda.add(cx.now() + backoff(tries), Task::Dispatch(id));
        }
    }
}
