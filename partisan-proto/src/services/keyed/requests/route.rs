//! A router's route to one shard, and the requests that wait for its keys.

use alloc::string::String;
use alloc::vec::Vec;

use super::hedge::{is_distant, relay_find};
use super::{Entry, Open, Requests, Task, backoff};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::services::keyed::agenda::Agenda;
use crate::services::keyed::messages::{QUESTION_TIMEOUT, Question};
use crate::services::keyed::peers::Peers;
use crate::services::keyed::placement::Placement;
use crate::services::keyed::{KeyedError, Locations, ShardId, nested_request, shard_of};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, NodeId, ProcessId, TraceParent};

/// When a request times out, a question that has been unanswered for this long counts as the cause.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(2);
/// The timeout of a question to a host that is about to lose the shard, for example because it was
/// declared dead. The voters name such a host until its lease ends, and it may well be serving. So a
/// router asks it, but soon asks the next host again.
const OLD_HOST_TIMEOUT: Duration = Duration::from_millis(300);
/// After this many attempts, a router stops expecting a live host to hand the shard over.
const MAX_HANDOVER_POLLS: u32 = 4;

/// What a router knows about the location of one shard.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The process of the shard, if it is known to serve.
    pub(super) process: Option<ProcessId>,
    /// The router that was proposed for the shard when this route was last checked.
    pub(super) proposed: Option<ProcessId>,
    /// Whether a [`Question::Find`] is in flight or scheduled.
    pub(super) is_searching: bool,
    /// The failed attempts of this search, which determine its backoff.
    pub(super) tries: u32,
    /// The last error of this search, for callers that time out.
    pub(super) error: Option<KeyedError>,
    pub(super) question: Option<PendingFind>,
    pub(super) keys: OrderedMap<String, Waiting>,
}

/// A [`Question::Find`] in flight.
#[derive(Debug)]
pub(super) struct PendingFind {
    /// The number of its call.
    pub(super) number: u64,
    sent_at: Instant,
    /// The error to report if it stays unanswered.
    pub(super) cause: KeyedError,
}

/// The requests that wait for the server of one key.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// The numbers of their [`Entry`]s.
    pub(super) entries: OrderedSet<u64>,
    /// When the [`Question::Locate`] in flight was sent, and to which node.
    pub(super) question: Option<(Instant, NodeId)>,
    /// Whether any of the requests comes from the handler of a keyed server.
    pub(super) is_nested: bool,
    /// The context of the first traced request. If the question starts the server, the start joins that trace.
    pub(super) trace: Option<TraceParent>,
    /// `Starting` or `Stopping`, if the shard last gave that as the reason for the wait.
    pub(super) error: Option<KeyedError>,
}

impl Requests {
    /// Asks a process about a shard. `named_by` is the node that referred this router to it.
    pub(super) fn ask_for_shard(
        &mut self,
        cx: &mut ActorContext<'_>,
        peers: &Peers,
        shard: ShardId,
        process: ProcessId,
        named_by: NodeId,
    ) {
        if peers.relay_to(process.node).is_some() {
            self.divert(cx, peers, shard, process.node);
            let route = self.routes.entry(shard).or_default();
            // The requests that remain wait until the link works or the shard moves.
            let error = KeyedError::Unreachable(process.node);
            return route.search_later(cx.now(), &mut self.agenda, shard, error);
        }

        let route = self.routes.entry(shard).or_default();
        // Choose the error to report if no answer comes. `named_by` has just answered, so a silent
        // process there must be a shard that is waiting for votes.
        let cause = match process.node == named_by {
            true => KeyedError::NoMajority,
            false => KeyedError::Unreachable(process.node),
        };

        let is_nested = route.keys.values().any(|waiting| waiting.is_nested);
        let is_distant = is_distant(cx, peers, process.node);
        let is_router = peers.is_router(process);
        // Another host still holds the shard, and will probably have released it before a session opens.
        let is_moving = is_distant
            && !is_router
            && process.node != named_by
            && route.tries < MAX_HANDOVER_POLLS;
        let timeout = question_timeout(cx, is_moving || peers.is_dead(process));

        let number = ask(cx, process, &Question::Find(shard), is_nested, timeout);
        route.question = Some(PendingFind { number, sent_at: cx.now(), cause });
        self.open.insert(number, Open::Find(shard, process));

        if is_distant && is_router {
            relay_find(cx, process, shard);
        } else if is_distant && process.node == named_by {
            // Pipeline the next step. A shard that has no lease yet refuses it, and is asked again.
            for (key, waiting) in &mut route.keys {
                waiting.ask(cx, peers, &mut self.open, key, process);
            }
        }
    }

    /// Prepares for the shards that are about to move. With sessions on demand, a call would otherwise
    /// dial the old host and only then the new one, which takes a dozen round trips.
    pub(in crate::services::keyed) fn on_hosts_changed(
        &mut self,
        cx: &mut ActorContext<'_>,
        placement: &Placement,
    ) {
        let needs_dial = |node| placement.peers.may_need_dial(node);
        let mut stale = OrderedSet::new();
        for (&shard, route) in &mut self.routes {
            let Some(owner) = placement.shares.owner(shard) else { return };
            if route.proposed.replace(owner) == Some(owner) {
                continue;
            }

            let is_stale = |old: &mut ProcessId| old.node != owner.node && needs_dial(old.node);
            if route.process.take_if(is_stale).is_some() {
                stale.insert(shard);
            }
            if !route.keys.is_empty() && needs_dial(owner.node) {
                // The lookup in flight goes on. This question only opens the session and the shard.
                Question::Find(shard).ask(cx, owner);
                if is_distant(cx, &placement.peers, owner.node) {
                    relay_find(cx, owner, shard);
                }
            }
        }

        if stale.is_empty() {
            return;
        }
        for part in 0..Locations::PARTS {
            self.locations
                .with(part, &mut |cache| cache.forget_keys(|key| stale.contains(&shard_of(key))));
        }
    }
}

impl Route {
    /// Returns the error for a request that times out before its server is found. `None` if nothing
    /// has failed, as during rebalancing.
    pub(super) fn cause_of_wait(&self, now: Instant, key: &str) -> Option<KeyedError> {
        let is_overdue = |sent_at: Instant| now.since(sent_at) >= MAX_SILENCE;
        let waiting = self.keys.get(key);
        if let Some(find) = self.question.as_ref().filter(|find| is_overdue(find.sent_at)) {
            return Some(find.cause.clone());
        }
        if let Some((sent_at, node)) = waiting.and_then(|waiting| waiting.question)
            && is_overdue(sent_at)
        {
            return Some(KeyedError::Unreachable(node));
        }
        self.error.clone().or_else(|| waiting?.error.clone())
    }

    /// Schedules the next attempt to find the shard, after one has failed with `error`.
    pub(super) fn search_later(
        &mut self,
        now: Instant,
        agenda: &mut Agenda<Task>,
        shard: ShardId,
        error: KeyedError,
    ) {
        self.is_searching = true;
        // `NotRunning` only says that the shard's process has ended, so keep the error that says why.
        if error != KeyedError::NotRunning {
            self.error = Some(error);
        }
        agenda.add(now + backoff(&mut self.tries), Task::Search(shard));
    }
}

impl Waiting {
    /// Removes the nested requests, and returns their numbers.
    pub(super) fn take_nested(&mut self, all: &OrderedMap<u64, Entry>) -> Vec<u64> {
        let is_nested = |id: &u64| all.get(id).is_some_and(|entry| entry.is_nested);
        let nested = self.entries.iter().copied().filter(is_nested).collect();
        self.entries.retain(|id| !is_nested(id));
        self.is_nested = false;
        nested
    }

    /// Asks a shard for the server of the key, unless a question is open.
    pub(super) fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        peers: &Peers,
        open: &mut OrderedMap<u64, Open>,
        key: &str,
        shard: ProcessId,
    ) {
        if self.question.is_none() {
            self.question = Some((cx.now(), shard.node));
            cx.set_trace(self.trace);
            let timeout = question_timeout(cx, peers.is_dead(shard));
            let question = Question::Locate(key.into());
            let number = ask(cx, shard, &question, self.is_nested, timeout);
            cx.set_trace(None);
            open.insert(number, Open::Locate(key.into(), shard));
        }
    }
}

/// Asks a router or a shard. Returns the number of the call.
fn ask(
    cx: &mut ActorContext<'_>,
    process: ProcessId,
    question: &Question,
    is_nested: bool,
    timeout: Duration,
) -> u64 {
    let mut request = question.write();
    if is_nested {
        request = nested_request(&request);
    }
    cx.call(Server::Process(process.into()), request, Some(timeout))
}

fn question_timeout(cx: &ActorContext<'_>, is_old_host: bool) -> Duration {
    if is_old_host { cx.rtt().exchange(OLD_HOST_TIMEOUT) } else { QUESTION_TIMEOUT }
}
