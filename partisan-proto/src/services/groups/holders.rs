//! Checks that the remote holder of a cluster name is alive, before another process gives way to it.
//!
//! A replica lags behind, so it can list a holder that has exited. That must neither evict a local
//! holder, nor refuse a standby that has seen the holder's `Down`. In both cases the server asks the
//! holder's node for its record. The check ends with that answer, or when the holder leaves the replica.

use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::exchange::Task;
use super::{
    CLUSTER_NAMES, GroupCall, GroupReply, GroupServer, MAX_WAITING, NAME_LOST, Place, replication,
};
use crate::processes::ActorContext;
use crate::processes::behaviour::{Caller, Never, Protocol, ServerRef};
use crate::types::ordered::OrderedMap;
use crate::types::{
    Duration, ExitReason, Instant, NodeId, ProcessId, ProcessName, ReplyTo, read_whole,
};

/// The first byte of a [`HolderCheck`]. No other call to a group server begins with it.
const CALL_MARK: u8 = 0x4f;
/// How long a server waits for an answer before it asks again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After this many requests without an answer, the replica is believed. A node that had failed would
/// have been declared dead by then.
const MAX_REQUESTS: u8 = 20;

/// A local request that is answered like a lookup, or with a candidate like its registration, once a holder has left or is confirmed.
#[derive(Debug)]
pub(in crate::services) struct HolderCheck;

impl Protocol for HolderCheck {
    type Call = (u8, ProcessName, ProcessId, Option<ProcessId>);
    type Reply = GroupReply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl HolderCheck {
    pub(in crate::services) fn write(
        name: &ProcessName,
        holder: ProcessId,
        candidate: Option<ProcessId>,
    ) -> Result<Bytes, postcard::Error> {
        ServerRef::<Self>::write_call(&(CALL_MARK, name.clone(), holder, candidate))
    }
}

/// The checks in progress.
#[derive(Debug, Default)]
pub(super) struct Holders {
    by_node: OrderedMap<NodeId, NodeChecks>,
    /// How many callers wait, at most [`MAX_WAITING`].
    callers: usize,
}

/// Holders with their names, and the callers that wait for each.
type Checks = OrderedMap<(ProcessId, ProcessName), Vec<Waiter>>;

/// A caller, and the process that it wants to register. Without one, it looks the name up.
type Waiter = (Caller<GroupReply>, Option<ProcessId>);

/// The checks of one node's holders. One request covers many, as a healed partition needs.
#[derive(Debug, Default)]
struct NodeChecks {
    /// Those that began before the request in flight.
    asked: Checks,
    /// The later ones. The answer in flight may be too old for them.
    queued: Checks,
    requests: u8,
    /// When the first request for `asked` was sent. The answer to an earlier one may be too old.
    since: Instant,
}

impl GroupServer {
    /// Serves a [`HolderCheck`]. Returns `false` for any other call.
    pub(super) fn on_holder_check(
        &mut self,
        cx: &mut ActorContext<'_>,
        call: &[u8],
        from: ReplyTo,
    ) -> bool {
        let Ok((CALL_MARK, name, holder, candidate)) =
            read_whole::<<HolderCheck as Protocol>::Call>(call)
        else {
            return false;
        };
        let name = CLUSTER_NAMES.to_wire(&name);
        self.await_holder(cx, &name, holder, (Caller::new(from), candidate));
        true
    }

    /// Lets a registration wait if the name's holder is on a suspected node. That covers actors, whose
    /// monitors the server does not know. Returns whether it has taken the request.
    pub(super) fn await_suspected_holder(
        &mut self,
        cx: &mut ActorContext<'_>,
        call: &GroupCall,
        caller: Caller<GroupReply>,
    ) -> bool {
        let GroupCall::Register(name, candidate) = call else { return false };
        let holder = self.holder_of(name).filter(|holder| self.is_suspected(holder.node));
        holder.inspect(|it| self.await_holder(cx, name, *it, (caller, Some(*candidate)))).is_some()
    }

    /// Refuses the waiting registrations of a process that has unregistered the name.
    pub(super) fn cancel_registration(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        candidate: ProcessId,
    ) {
        let Some(holder) = self.holder_of(name) else { return };
        let Some(NodeChecks { asked, queued, .. }) = self.holders.by_node.get_mut(&holder.node)
        else {
            return;
        };
        let key = (holder, name.clone());
        for waiters in [asked.get_mut(&key), queued.get_mut(&key)].into_iter().flatten() {
            for (caller, _) in waiters.extract_if(.., |(_, it)| *it == Some(candidate)) {
                self.holders.callers -= 1;
                caller.reply(cx, &GroupReply::Taken(holder));
            }
        }
    }

    fn await_holder(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        holder: ProcessId,
        waiter: Waiter,
    ) {
        let is_listed = self.holder_of(name) == Some(holder) && holder.node != cx.me().node;
        let must_wait = is_listed && self.holders.callers < MAX_WAITING;
        self.holders.callers += 1;
        match must_wait {
            true => self.check_holder(cx, name, holder).push(waiter),
            false => self.answer_checks(cx, name, vec![waiter]),
        }
    }

    /// Ends the checks of a holder that has left, and begins one if a local holder is in a conflict.
    pub(super) fn on_name_change(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        process: ProcessId,
        joined: bool,
    ) {
        if !joined && let Some(checks) = self.holders.by_node.get_mut(&process.node) {
            let key = (process, name.clone());
            let callers = [checks.asked.remove(&key), checks.queued.remove(&key)];
            callers.into_iter().flatten().for_each(|callers| self.answer_checks(cx, name, callers));
        }

        if !self.losers(cx, name).is_empty()
            && let Some(winner) = self.holder_of(name)
        {
            self.check_holder(cx, name, winner);
        }
    }

    /// Sends the request for the queued checks of a node, unless one is in flight.
    pub(super) fn begin_holder_checks(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.holders.by_node.get(&node).is_some_and(|checks| checks.asked.is_empty()) {
            self.ask_for_holders(cx, node);
        }
    }

    /// Sends the request for the queued checks of a node, or repeats the one in flight.
    pub(super) fn ask_for_holders(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        let Some(checks) = self.holders.by_node.get_mut(&node) else { return };
        if checks.asked.is_empty() {
            let asked = mem::take(&mut checks.queued);
            *checks = NodeChecks { asked, since: cx.now(), ..NodeChecks::default() };
        }

        if checks.asked.is_empty() {
            self.holders.by_node.remove(&node);
        } else if checks.requests == MAX_REQUESTS {
            self.confirm_holders(cx, node);
        } else {
            checks.requests += 1;
            self.replicate(cx, replication::Input::Probe(node));
            self.schedule(cx, cx.rtt().overlay(RETRY_INTERVAL), Task::RepeatHolderCheck(node));
        }
    }

    /// Handles the complete answer of a node to a request that was sent at `asked_at`.
    pub(super) fn on_up_to_date(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        asked_at: Instant,
    ) {
        if self.holders.by_node.get(&node).is_some_and(|checks| checks.since <= asked_at) {
            self.confirm_holders(cx, node);
        }
    }

    /// Ends the checks that a node was asked for.
    fn confirm_holders(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        let Some(checks) = self.holders.by_node.get_mut(&node) else { return };
        for ((holder, name), callers) in mem::take(&mut checks.asked) {
            if self.holder_of(&name) == Some(holder) {
                self.evict_losers(cx, &name);
            }
            self.answer_checks(cx, &name, callers);
        }
        self.ask_for_holders(cx, node);
    }

    /// Begins a check, unless it is queued already. Returns its callers.
    fn check_holder(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        holder: ProcessId,
    ) -> &mut Vec<Waiter> {
        // The timer lets the checks of one input share a request.
        let checks = self.holders.by_node.get(&holder.node);
        if checks.is_none_or(|it| it.asked.is_empty() && it.queued.is_empty()) {
            self.schedule(cx, Duration::ZERO, Task::BeginHolderCheck(holder.node));
        }
        let checks = self.holders.by_node.entry(holder.node).or_default();
        checks.queued.entry((holder, name.clone())).or_default()
    }

    fn answer_checks(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        callers: Vec<Waiter>,
    ) {
        self.holders.callers -= callers.len();
        for (caller, candidate) in callers {
            let call = match candidate.filter(|_| !cx.is_abandoned(&caller.reply_to())) {
                Some(process) => GroupCall::Register(name.clone(), process),
                None => GroupCall::Whereis(name.clone()),
            };
            let reply = match self.must_await_names(&call) {
                true if self.waiting_names.len() < MAX_WAITING => {
                    self.waiting_names.push((call, caller));
                    continue;
                }
                true => GroupReply::Full,
                false => self.serve(cx, call),
            };
            caller.reply(cx, &reply);
        }
    }

    /// Whether a request must wait for the catch-up.
    pub(super) fn must_await_names(&self, call: &GroupCall) -> bool {
        self.replication.awaits_names()
            && match call {
                // A name that looks free may have a holder on another node.
                GroupCall::Register(name, _) | GroupCall::Whereis(name) => {
                    self.holder_of(name).is_none()
                }
                // An unregistration must not overtake a deferred registration of the same name.
                GroupCall::Unregister(..) => true,
                _ => false,
            }
    }

    /// Resolves a conflict: the process with the smallest identifier keeps the name. Each server evicts
    /// only its own processes.
    fn evict_losers(&mut self, cx: &mut ActorContext<'_>, name: &ProcessName) {
        for process in self.losers(cx, name) {
            self.leave(cx, Place::Name(name.clone()), process);
            if let Some(reason) = ExitReason::shutdown_with(NAME_LOST.as_bytes()) {
                cx.exit(process, reason);
            }
        }
    }

    fn losers(&self, cx: &ActorContext<'_>, name: &ProcessName) -> Vec<ProcessId> {
        let place = Place::Name(name.clone());
        self.records.at(&place).skip(1).filter(|process| process.node == cx.me().node).collect()
    }

    pub(super) fn look_up(&self, name: &ProcessName) -> GroupReply {
        self.holder_of(name).map_or(GroupReply::Free, GroupReply::Taken)
    }

    fn holder_of(&self, name: &ProcessName) -> Option<ProcessId> {
        self.records.at(&Place::Name(name.clone())).next()
    }
}
