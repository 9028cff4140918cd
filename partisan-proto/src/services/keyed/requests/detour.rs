//! Sends calls through a relay, if their host can only be reached by a [detour](super::super::detours).
//!
//! Only a call that no server has begun takes a detour, so it still runs at most once.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Call, Entry, Open, Requests, Task, backoff};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::services::keyed::messages::{KeyedCall, read_outcome};
use crate::services::keyed::{KeyedError, ShardId, nested_request};
use crate::types::{CallError, CommandError, Duration, Failure, ProcessId};

/// The relay's deadline is earlier by this much on a fast network, so that its error arrives in
/// time. Only that error can tell that the call has not run.
const RELAY_MARGIN: Duration = Duration::from_millis(20);
/// The margin is at most the remaining time divided by this.
const MAX_MARGIN_DIVISOR: u32 = 8;

impl Entry {
    /// Whether the entry has a call that has not come by a detour.
    pub(super) fn can_take_detour(&self) -> bool {
        self.call.as_ref().is_some_and(|call| !call.is_relayed)
    }
}

impl Requests {
    /// Sends all calls that wait for a shard through `relay`, if they may take a detour.
    pub(super) fn divert(&mut self, cx: &mut ActorContext<'_>, shard: ShardId, relay: ProcessId) {
        let keys = self.routes.get(&shard).into_iter().flat_map(|route| route.keys.values());
        let waiting = keys.flat_map(|waiting| waiting.entries.iter().copied());
        let can_divert = |id: &u64| self.entries.get(id).is_some_and(Entry::can_take_detour);
        for id in waiting.filter(can_divert).collect::<Vec<_>>() {
            self.stop_waiting(id);
            self.send_to_relay(cx, id, relay);
        }
    }

    pub(super) fn send_to_relay(&mut self, cx: &mut ActorContext<'_>, id: u64, relay: ProcessId) {
        let Some(Entry { key, call: Some(call), is_nested, .. }) = self.entries.get_mut(&id) else {
            return;
        };
        let Call { reply_to, payload, deadline, sent, .. } = call;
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
        let number = cx.call(Server::Process(relay.into()), request, Some(remaining));
        cx.set_trace(None);
        *sent = Some(number);
        self.open.insert(number, Open::Detour(id));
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
            Err(error @ CallError::NotSent(CommandError::PayloadTooLarge { .. })) => {
                Err(KeyedError::of_server(error))
            }
            Err(CallError::NotSent(_)) => Err(KeyedError::stopped_before()),
            // The relay's router has ended, perhaps after it had forwarded the call.
            Err(CallError::Failed(Failure::Exited(_))) => Err(KeyedError::NoConnection),
            Err(error) => Err(KeyedError::of_router(error)),
        };
        if !outcome.as_ref().is_err_and(|error| *error == KeyedError::stopped_before()) {
            return self.finish(cx, id, outcome);
        }
        if let Some(Entry { call: Some(call), tries, .. }) = self.entries.get_mut(&id) {
            self.agenda.add(call.deadline, Task::Expire(id));
            self.agenda.add(cx.now() + backoff(tries), Task::Dispatch(id));
        }
    }
}
