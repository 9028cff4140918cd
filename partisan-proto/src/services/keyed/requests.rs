//! A router's pending requests. Each waits until its key's server is located, and is then forwarded
//! to it.

mod capacity;
mod detour;
pub(super) mod hedge;
mod route;
mod window;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use self::capacity::{Capacity, Pool};
use self::route::{MAX_SILENCE, Route};
use self::window::Window;
use super::agenda::Agenda;
use super::lanes::CallLanes;
use super::local::nested_request;
use super::locations::OwnLocations;
use super::messages::{Found, KeyedCall, read_found, write_outcome};
use super::peers::Peers;
use super::placement::Placement;
use super::shared::{Gauge, KeyedCounts, Permit};
use super::{
    KeyedError, KeyedOptions, Locations, MAX_WAITING, START_PAUSE, ShardId, SharedLocations,
    check_key, shard_of,
};
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::processes::overview::CallStats;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::sync::Mutex;
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, Instant, NodeId, ProcessId, ReplyTo,
    write_whole,
};

/// The bounds of the exponential backoff between retries.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// The delay before an always-on key, or one in a crash loop, is located again to restart its server.
const RESTART_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of attempts to restart a key, [`START_PAUSE`] apart.
const MAX_RESTART_TRIES: u32 = 10;

/// How often the router looks for calls whose callers have gone, and for stalled shards.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The requests that a router has accepted and not yet answered.
///
/// Lookups are coalesced: all waiting requests share one question per shard and one per key. A
/// request is sent again only if it is known that no server has begun it.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) locations: Box<dyn SharedLocations>,
    pub(super) stats: Arc<Mutex<CallStats<KeyedError>>>,
    /// The caller that is excluded from `stats`, because the driver counts its calls.
    pub(super) uncounted: Option<ProcessId>,
    pub(super) lanes: CallLanes,
    gauge: Gauge,
    entries: OrderedMap<u64, Entry>,
    last_entry: u64,
    /// The entries that only start their server, once.
    restarts: OrderedSet<u64>,
    capacity: Capacity,
    /// The shards whose calls made no progress at the last sweep, while capacity is scarce.
    stalled: OrderedSet<ShardId>,
    routes: OrderedMap<ShardId, Route>,
    /// What the open calls and monitors are for, by their numbers.
    open: OrderedMap<u64, Open>,
    window: Window,
    agenda: Agenda<Task>,
    /// A shard whose lookup has just failed for lack of a quorum, until that is reported.
    wait: Option<ShardId>,
    /// Whether the agenda has a [`Task::Sweep`].
    is_sweeping: bool,
}

/// A request for the server of one key.
#[derive(Debug)]
struct Entry {
    key: String,
    /// `None` if the entry only starts the server, or keeps it running.
    call: Option<Call>,
    /// The attempts so far. They determine the backoff of a call, and bound the retries of a
    /// restart.
    tries: u32,
    /// Whether the call is [nested](super::local).
    is_nested: bool,
    /// Why the servers of the key keep crashing, if their shard has said so.
    crash: Option<Box<ExitReason>>,
}

/// An application's call, kept until it is answered so that it can be sent again.
#[derive(Debug)]
struct Call {
    reply_to: ReplyTo,
    /// Empty if another router only wants the server [located](Requests::locate_for).
    payload: Bytes,
    pool: Pool,
    arrived_at: Instant,
    deadline: Instant,
    /// The number of the last call to the server.
    sent: Option<u64>,
    /// Whether it has come from another router, by a detour.
    is_relayed: bool,
    /// Whether its outcome goes into the router's statistics.
    is_counted: bool,
    _permit: Permit,
}

/// The purpose of an outstanding call or monitor, and its target process.
#[derive(Debug, PartialEq, Eq)]
enum Open {
    Find(ShardId, ProcessId),
    Locate(String, ProcessId),
    /// The call or the monitor of an entry.
    Entry(u64, ProcessId),
    /// The call of an entry, to a relay.
    Detour(u64),
    /// The restart of an entry, for which a relay locates the key.
    Restart(u64),
}

/// Where a call comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    /// Whether the handler of a keyed server has made it.
    pub(super) is_nested: bool,
    /// Whether another router has sent it on a detour.
    pub(super) is_relayed: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Fails the entry with this number, whose deadline has passed.
    Expire(u64),
    /// Tries to forward the entry with this number.
    Dispatch(u64),
    /// Looks up the process that holds the shard.
    Search(ShardId),
    /// Drops the calls whose callers have gone.
    Sweep,
}

impl Requests {
    pub(super) fn new(gauge: Gauge, lanes: CallLanes) -> Self {
        Self {
            locations: Box::new(OwnLocations::default()),
            stats: Arc::default(),
            uncounted: None,
            lanes,
            gauge,
            entries: OrderedMap::new(),
            last_entry: 0,
            restarts: OrderedSet::new(),
            capacity: Capacity::default(),
            stalled: OrderedSet::new(),
            routes: OrderedMap::new(),
            open: OrderedMap::new(),
            window: Window::new(),
            agenda: Agenda::new(),
            wait: None,
            is_sweeping: false,
        }
    }

    pub(super) const fn has_calls(&self) -> bool {
        !self.capacity.is_unused()
    }

    /// Whether a call was forwarded to this server, and is unanswered.
    pub(super) fn has_call_to(&self, server: ProcessId) -> bool {
        let is_call = |id| self.entries.get(id).is_some_and(|entry| entry.call.is_some());
        self.open
            .values()
            .any(|it| matches!(it, Open::Entry(id, to) if *to == server && is_call(id)))
    }

    /// Counts and reports a lookup that has failed for lack of a quorum, if there was one.
    pub(super) fn report_wait(
        &mut self,
        cx: &mut ActorContext<'_>,
        options: &KeyedOptions,
        counts: &KeyedCounts,
    ) {
        if let Some(shard) = self.wait.take() {
            counts.note_wait(cx, options, (shard, KeyedError::NoMajority));
        }
    }

    /// Queues a call, or rejects it if the router is full or the key is too long.
    pub(super) fn on_call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        KeyedCall { key, timeout, call: payload }: KeyedCall<Bytes>,
        Source { is_nested, is_relayed }: Source,
    ) {
        // The caller's own router counts a relayed call.
        let is_counted = !is_relayed && self.uncounted != Some(reply_to.caller());
        if cx.is_abandoned(&reply_to) {
            return self.count_cancel(is_counted);
        }

        match check_key(&key).and_then(|()| {
            self.admit(cx.now(), &key, payload.len()).ok_or(KeyedError::TooManyWaiting)
        }) {
            Err(error) => self.answer(cx, reply_to, &key, Err(error), is_counted),
            Ok((pool, _permit)) => {
                let arrived_at = cx.now();
                let deadline = cx.now() + timeout;
                let sent = None;
                let call = Call {
                    reply_to,
                    payload,
                    pool,
                    arrived_at,
                    deadline,
                    sent,
                    is_relayed,
                    is_counted,
                    _permit,
                };
                let entry = Entry { key, call: Some(call), tries: 0, is_nested, crash: None };
                self.add(cx.now(), entry);
                self.sweep_later(cx);
            }
        }
    }

    /// Keeps the server of a key running from now on.
    pub(super) fn keep(&mut self, now: Instant, key: String) {
        self.add(now, Entry { key, call: None, tries: 0, is_nested: false, crash: None });
    }

    /// Starts the server of a key whose last server has ended.
    pub(super) fn restart(&mut self, now: Instant, key: String) {
        self.keep(now, key);
        self.restarts.insert(self.last_entry);
    }

    /// The number of restarts in flight.
    pub(super) fn restarts(&self) -> usize {
        self.restarts.len()
    }

    /// Cancels the restarts in flight, and returns their keys.
    pub(super) fn take_restarts(&mut self) -> Vec<String> {
        let restarts = core::mem::take(&mut self.restarts);
        restarts.iter().for_each(|id| self.stop_waiting(*id));
        restarts.iter().filter_map(|id| Some(self.entries.remove(id)?.key)).collect()
    }

    /// Drops the routes to a node that is leaving, gone or behind a detour, so that no later call
    /// waits for it.
    pub(super) fn forget_node(&mut self, cx: &mut ActorContext<'_>, peers: &Peers, node: NodeId) {
        for part in 0..Locations::PARTS {
            self.locations.with(part, &mut |locations| locations.forget_node(node));
        }

        let has_detour = peers.relay_to(node).is_some();
        // A leaving neighbor needs no dial, and its shards still serve nested calls.
        if peers.is_neighbor(node) && !has_detour {
            return;
        }
        for route in self.routes.values_mut() {
            route.process.take_if(|shard| shard.node == node);
        }

        let is_hopeless = |open: &Open| match open {
            Open::Find(_, asked) | Open::Locate(_, asked) => {
                asked.node == node && (has_detour || peers.is_dead(*asked))
            }
            // The call may have run, so it must not be repeated elsewhere.
            Open::Entry(..) | Open::Detour(_) => false,
            Open::Restart(_) => false,
        };
        let hopeless = self.open.iter().filter(|(_, open)| is_hopeless(open));
        for number in hopeless.map(|(number, _)| *number).collect::<Vec<_>>() {
            cx.abandon(number);
            let error = Err(KeyedError::Unreachable(node));
            match self.open.remove(&number) {
                Some(Open::Find(shard, asked)) => {
                    self.on_shard_found(cx, peers, shard, asked, error)
                }
                Some(Open::Locate(key, asked)) => self.on_located(cx, peers, &key, asked, error),
                _ => {}
            }
        }
    }

    /// Fails the calls that have not been forwarded. The others may have run, so they fail with the
    /// router's exit instead.
    pub(super) fn fail_waiting(&mut self, cx: &mut ActorContext<'_>) {
        for open in self.open.values() {
            if let Open::Entry(id, _) | Open::Detour(id) = open {
                self.entries.remove(id);
            }
        }
        while let Some(id) = self.entries.keys().next().copied() {
            self.finish(cx, id, Err(KeyedError::stopped_before()));
        }
    }

    /// Handles the signals that concern requests. Ignores all others.
    pub(super) fn on_signal(
        &mut self,
        cx: &mut ActorContext<'_>,
        placement: &mut Placement,
        signal: Signal,
    ) {
        let Some(open) = signal.number().and_then(|number| self.open.remove(&number)) else {
            return;
        };

        if let (Open::Find(_, asked), Signal::Answer { result: Err(_), .. }) = (&open, &signal) {
            placement.peers.suspect(cx.now(), asked.node);
        }
        if let Open::Find(_, asked) | Open::Locate(_, asked) = &open
            && matches!(&signal, Signal::Answer { result: Err(error), .. } if is_unanswered(error))
        {
            placement.peers.seek_detour(cx, *asked);
        }

        let peers = &placement.peers;
        match (open, signal) {
            (Open::Find(shard, asked), Signal::Answer { result, .. }) => {
                let found = read_answer(asked, &result);
                // That host may know of an owner that this router does not.
                if found == Err(KeyedError::NotRunning) {
                    placement.peers.seek_unconnected_members(cx.now());
                }
                self.on_shard_found(cx, &placement.peers, shard, asked, found);
            }
            (Open::Locate(key, asked), Signal::Answer { result, .. }) => {
                let mut found = read_answer(asked, &result);
                // A request to a node that leaves could be lost with its connection. A nested
                // request is sent anyway, because that node's handover may be waiting for its
                // caller.
                if peers.is_leaving(asked.node) {
                    if let Ok(server) = found {
                        self.send_nested(cx, &key, server);
                    }
                    found = Err(KeyedError::NotRunning);
                }
                self.on_located(cx, peers, &key, asked, found);
            }
            (Open::Entry(id, server), Signal::Answer { result, .. }) => {
                self.on_answer(cx, id, server, result);
            }
            (Open::Detour(id), Signal::Answer { result, .. }) => {
                self.on_relay_answer(cx, id, result)
            }
            (Open::Restart(id), Signal::Answer { result, .. }) => {
                self.on_located_by_relay(cx, id, &result);
            }
            (Open::Entry(id, server), _) => {
                let Some(entry) = self.entries.get(&id) else { return };
                self.locations.at(&entry.key, |locations| locations.forget(&entry.key, server));
                self.agenda.add(cx.now() + RESTART_DELAY, Task::Dispatch(id));
            }
            _ => {}
        }
    }

    /// Runs the scheduled tasks that are due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, placement: &mut Placement) {
        while let Some(task) = self.agenda.take(cx) {
            match task {
                Task::Expire(id) => self.expire(cx, id),
                Task::Dispatch(id) => self.dispatch(cx, &placement.peers, id),
                Task::Search(shard) => self.search(cx, placement, shard),
                Task::Sweep => self.sweep(cx),
            }
        }
    }

    fn admit(&mut self, now: Instant, key: &str, bytes: usize) -> Option<(Pool, Permit)> {
        let permit = self.gauge.take(2 * MAX_WAITING)?;
        let is_stalled = || {
            let shard = shard_of(key);
            self.stalled.contains(&shard)
                || self.routes.get(&shard).is_some_and(|it| it.cause_of_wait(now, key).is_some())
        };
        Some((self.capacity.admit(bytes, is_stalled)?, permit))
    }

    fn add(&mut self, now: Instant, entry: Entry) {
        self.last_entry += 1;
        self.agenda.add(now, Task::Dispatch(self.last_entry));
        if let Some(call) = &entry.call {
            self.agenda.add(call.deadline, Task::Expire(self.last_entry));
        }
        self.entries.insert(self.last_entry, entry);
    }

    /// Sends an entry to its server, or lets it wait for one.
    fn dispatch(&mut self, cx: &mut ActorContext<'_>, peers: &Peers, id: u64) {
        let Some(entry) = self.entries.get(&id) else { return };
        let Entry { key, is_nested, call, .. } = entry;
        let mut server = None;
        self.locations.at(key, |locations| server = locations.get(key));
        // For a restart, the location may be that of the server that has ended.
        let is_restart = self.restarts.contains(&id) || call.as_ref().is_some_and(Call::is_lookup);
        if let Some(server) = server.filter(|_| !is_restart) {
            return self.send(cx, id, server);
        }

        let shard = shard_of(key);
        let route = self.routes.entry(shard).or_default();
        let waiting = route.keys.entry(key.clone()).or_default();
        waiting.entries.insert(id);
        waiting.is_nested |= is_nested;
        waiting.trace = waiting.trace.or_else(|| cx.trace_of(&call.as_ref()?.reply_to));

        match route.process {
            Some(process) => waiting.ask(cx, peers, &mut self.open, key, process),
            None if route.is_searching => {
                // The search is backing off, so a call that waited for it would be delayed.
                if let Some(KeyedError::Unreachable(host)) = route.error
                    && self.can_take_detour(id)
                    && !(peers.is_neighbor(host) && self.waits_for_window(cx.now(), id))
                {
                    self.divert(cx, peers, shard, host);
                }
            }
            None => {
                route.is_searching = true;
                route.tries = 0;
                route.error = None;
                self.agenda.add(cx.now(), Task::Search(shard));
            }
        }
    }

    /// Starts the lookup of a shard, if any key still waits for it.
    fn search(&mut self, cx: &mut ActorContext<'_>, placement: &mut Placement, shard: ShardId) {
        let route = self.routes.entry(shard).or_default();
        if route.keys.is_empty() {
            self.routes.remove(&shard);
            return;
        }

        route.proposed = placement.shares.owner(shard);
        match placement.find(cx, shard) {
            Ok(process) => self.ask_for_shard(cx, &placement.peers, shard, process, cx.me().node),
            Err(error) => {
                if error == KeyedError::NoHost {
                    placement.peers.seek_unconnected_members(cx.now());
                }

                // No host is left. Fail nested calls now, or their handlers would wait until they
                // are killed.
                let mut nested = Vec::new();
                if error == KeyedError::NoHost && placement.is_leaving() {
                    for waiting in route.keys.values_mut() {
                        nested.extend(waiting.take_nested(&self.entries));
                    }
                }
                route.keys.retain(|_, key| !key.entries.is_empty() || key.question.is_some());

                if error == KeyedError::NoMajority {
                    self.wait.get_or_insert(shard);
                }
                route.search_later(cx.now(), &mut self.agenda, shard, error);
                for id in nested {
                    self.finish(cx, id, Err(KeyedError::NoHost));
                }
            }
        }
    }

    /// Handles the answer to a `Find`. A process that names itself is the shard, and any
    /// other process is a redirect.
    fn on_shard_found(
        &mut self,
        cx: &mut ActorContext<'_>,
        peers: &Peers,
        shard: ShardId,
        asked: ProcessId,
        found: Found,
    ) {
        let route = self.routes.entry(shard).or_default();
        route.question = None;
        match found {
            Ok(process) if process == asked => {
                route.process = Some(process);
                route.is_searching = false;
                route.error = None;
                for (key, waiting) in &mut route.keys {
                    waiting.ask(cx, peers, &mut self.open, key, process);
                }
            }
            Ok(process) => self.ask_for_shard(cx, peers, shard, process, asked.node),
            Err(error) => route.search_later(cx.now(), &mut self.agenda, shard, error),
        }
    }

    /// Handles the answer to a `Locate`: forwards or fails the key's waiting entries, or
    /// retries after a transient error.
    fn on_located(
        &mut self,
        cx: &mut ActorContext<'_>,
        peers: &Peers,
        key: &str,
        asked: ProcessId,
        found: Found,
    ) {
        let shard = shard_of(key);
        let Some(route) = self.routes.get_mut(&shard) else { return };
        if found == Err(KeyedError::NotRunning)
            && !peers.is_leaving(asked.node)
            && let Some(find) = &mut route.question
            && self.open.get(&find.number) == Some(&Open::Find(shard, asked))
        {
            // The shard has refused a pipelined question, so it is reachable and waits for votes.
            find.cause = KeyedError::NoMajority;
        }

        let Some(mut waiting) = route.keys.remove(key) else { return };
        if let Err(error) = &found
            && is_transient(error)
        {
            let concerns_only_key = matches!(error, KeyedError::Starting | KeyedError::Stopping);
            if !concerns_only_key && route.process == Some(asked) {
                route.process = None;
            }
            // `forget_node` may also have dropped the route while this question was in flight.
            if route.process.is_none() && !route.is_searching {
                route.search_later(cx.now(), &mut self.agenda, shard, error.clone());
            }

            if !waiting.entries.is_empty() {
                waiting.question = None;
                waiting.error = concerns_only_key.then(|| error.clone());
                if let Some(process) = route.process {
                    waiting.ask(cx, peers, &mut self.open, key, process);
                }
                route.keys.insert(key.into(), waiting);
            }
            return;
        }

        route.tries = 0;
        if let Ok(server) = found {
            self.locations.at(key, |locations| locations.insert(key, server));
        }
        for id in waiting.entries {
            match &found {
                _ if self.restarts.contains(&id) => self.on_restarted(cx.now(), id, found.is_ok()),
                Ok(server) => self.send(cx, id, *server),
                Err(KeyedError::Failed(Failure::Exited(reason))) => {
                    self.on_crash_loop(cx.now(), id, reason);
                }
                Err(_) if self.entries.get(&id).is_some_and(|entry| entry.call.is_none()) => {
                    self.agenda.add(cx.now() + RESTART_DELAY, Task::Dispatch(id));
                }
                Err(error) => self.finish(cx, id, Err(error.clone())),
            }
        }
    }

    /// Lets an entry wait while the shard delays the next start of its server.
    fn on_crash_loop(&mut self, now: Instant, id: u64, reason: &ExitReason) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.crash = Some(Box::new(reason.clone()));
        self.agenda.add(now + RESTART_DELAY, Task::Dispatch(id));
    }

    /// Completes a restart, or schedules another attempt, up to [`MAX_RESTART_TRIES`].
    fn on_restarted(&mut self, now: Instant, id: u64, has_started: bool) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.tries += 1;
        // The host reports each failed start.
        if has_started || entry.tries == MAX_RESTART_TRIES {
            self.entries.remove(&id);
            self.restarts.remove(&id);
        } else {
            self.agenda.add(now + START_PAUSE, Task::Dispatch(id));
        }
    }

    /// Forwards an entry's call to `server`. An entry without a call monitors the server instead.
    fn send(&mut self, cx: &mut ActorContext<'_>, id: u64, server: ProcessId) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let number = match &mut entry.call {
            None => cx.monitor(server),
            Some(call) if call.is_lookup() => {
                return self.finish(cx, id, Ok(write_whole(&server).unwrap_or_default()));
            }
            // Leave it to `Task::Expire`, whose error tells the caller that the call has not run.
            Some(call) if call.deadline <= cx.now() => return,
            Some(call) if cx.is_abandoned(&call.reply_to) => return self.forget(cx, id),
            Some(Call { reply_to, payload, deadline, sent, .. }) => {
                self.agenda.remove(*deadline, Task::Expire(id));
                let timeout = Some(deadline.since(cx.now()));
                let payload =
                    if entry.is_nested { nested_request(payload) } else { payload.clone() };
                cx.set_trace(cx.trace_of(reply_to));
                let lane = self.lanes.of(&entry.key);
                let number = cx.call_on(Server::Process(server.into()), payload, timeout, lane);
                cx.set_trace(None);
                *sent.insert(number)
            }
        };
        self.open.insert(number, Open::Entry(id, server));
    }

    /// Sends the nested entries that wait for a key, without caching the server's location for
    /// other calls.
    fn send_nested(&mut self, cx: &mut ActorContext<'_>, key: &str, to: ProcessId) {
        let waiting = self.routes.get_mut(&shard_of(key)).and_then(|route| route.keys.get_mut(key));
        for id in waiting.map(|it| it.take_nested(&self.entries)).unwrap_or_default() {
            self.send(cx, id, to);
        }
    }

    /// Passes the outcome of a forwarded call on to its caller. If the call missed its server and
    /// so has not run, retries it after a backoff instead.
    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        id: u64,
        server: ProcessId,
        result: Result<Bytes, CallError>,
    ) {
        let Some(Entry { key, call: Some(call), tries, .. }) = self.entries.get_mut(&id) else {
            return;
        };

        let error = match result {
            Ok(reply) => return self.finish(cx, id, Ok(reply)),
            Err(error) => error,
        };

        let mut verdict = Ok(());
        self.locations.at(key, |it| verdict = it.on_failure(key, server, error.clone()));
        if let Err(error) = verdict {
            return self.finish(cx, id, Err(error));
        }
        self.agenda.add(call.deadline, Task::Expire(id));

        let is_lane_down = matches!(error, CallError::NotSent(CommandError::LaneDown(_)));
        if !is_lane_down || !self.lanes.has_channel() {
            return self.agenda.add(cx.now() + backoff(tries), Task::Dispatch(id));
        }

        // Lookups take another lane, and still succeed. If each call backed off alone, a later one would
        // overtake it when the lane opens. So the lookup backs off, and the calls wait for it in order.
        let shard = shard_of(key);
        let route = self.routes.entry(shard).or_default();
        if !route.is_searching {
            route.process = None;
            route.tries = *tries;
            route.search_later(
                cx.now(),
                &mut self.agenda,
                shard,
                KeyedError::Unreachable(server.node),
            );
        }
        *tries = tries.saturating_add(1);
        self.agenda.add(cx.now(), Task::Dispatch(id));
    }

    /// Fails a call that timed out before it was forwarded, with the reason why it had to wait.
    fn expire(&mut self, cx: &mut ActorContext<'_>, id: u64) {
        let Some(Entry { key, crash, .. }) = self.entries.get(&id) else { return };
        let route = self.routes.get(&shard_of(key));
        let error = match (route.and_then(|route| route.cause_of_wait(cx.now(), key)), crash) {
            (None | Some(KeyedError::Starting), Some(reason)) => {
                KeyedError::Start((**reason).clone())
            }
            (cause, _) => cause.unwrap_or(KeyedError::NotRunning),
        };
        self.stop_waiting(id);
        self.finish(cx, id, Err(error));
    }

    /// Schedules one [`Task::Sweep`] if calls are pending, and either capacity is scarce or the driver
    /// can tell which callers have gone.
    fn sweep_later(&mut self, cx: &ActorContext<'_>) {
        if self.has_calls()
            && (cx.knows_callers() || self.capacity.is_scarce())
            && !core::mem::replace(&mut self.is_sweeping, true)
        {
            self.agenda.add(cx.now() + SWEEP_INTERVAL, Task::Sweep);
        }
    }

    /// Drops the calls whose callers have stopped waiting.
    fn sweep(&mut self, cx: &mut ActorContext<'_>) {
        let calls = self.entries.iter().filter_map(|(id, it)| Some((*id, it.call.as_ref()?)));
        let gone = calls.filter(|(_, call)| cx.is_abandoned(&call.reply_to));
        let gone: Vec<u64> = gone.map(|(id, _)| id).collect();
        gone.into_iter().for_each(|id| self.forget(cx, id));
        self.free_reserve(cx);
        self.is_sweeping = false;
        self.sweep_later(cx);
    }

    /// Finds the stalled shards, and refuses the calls that wait for them in the reserve.
    fn free_reserve(&mut self, cx: &mut ActorContext<'_>) {
        self.stalled = OrderedSet::new();
        if !self.capacity.is_scarce() {
            return;
        }

        let now = cx.now();
        let mut refused = Vec::new();
        for (id, Entry { key, call, .. }) in self.entries.iter() {
            let Some(call) = call else { continue };
            let shard = shard_of(key);
            let is_waiting =
                |route: &&Route| route.keys.get(key).is_some_and(|it| it.entries.contains(id));
            let route = self.routes.get(&shard).filter(is_waiting);
            let cause = route.and_then(|route| route.cause_of_wait(now, key));
            let is_reserved = call.pool == Pool::Reserve;
            let is_stalled = match cause {
                Some(KeyedError::Starting | KeyedError::Stopping) => false,
                Some(_) => true,
                None => is_reserved && route.is_none() && now.since(call.arrived_at) >= MAX_SILENCE,
            };
            self.stalled.extend(is_stalled.then_some(shard));

            // A call that has been forwarded may run, so it cannot be refused.
            if is_reserved && route.is_some() && (cause.is_some() || self.stalled.contains(&shard))
            {
                refused.push(*id);
            }
        }

        for id in refused {
            self.stop_waiting(id);
            self.finish(cx, id, Err(KeyedError::TooManyWaiting));
        }
    }

    /// Drops a call whose caller has gone, and withdraws it from its server.
    fn forget(&mut self, cx: &mut ActorContext<'_>, id: u64) {
        self.stop_waiting(id);
        let Some((_, Call { sent, is_counted, .. })) = self.remove(id) else { return };
        self.count_cancel(is_counted);
        if let Some(number) = sent.filter(|number| self.open.remove(number).is_some()) {
            cx.abandon(number);
        }
    }

    /// Removes an entry from its key's wait list.
    fn stop_waiting(&mut self, id: u64) {
        if let Some(Entry { key, .. }) = self.entries.get(&id)
            && let Some(route) = self.routes.get_mut(&shard_of(key))
            && let Some(waiting) = route.keys.get_mut(key)
            && waiting.entries.remove(&id)
            && waiting.entries.is_empty()
            && waiting.question.is_none()
        {
            route.keys.remove(key);
        }
    }

    fn finish(&mut self, cx: &mut ActorContext<'_>, id: u64, outcome: Result<Bytes, KeyedError>) {
        if let Some((key, call)) = self.remove(id) {
            self.answer(cx, call.reply_to, &key, outcome, call.is_counted);
        }
    }

    /// Removes an entry. Returns its key and its call, or `None` if it had no call.
    fn remove(&mut self, id: u64) -> Option<(String, Call)> {
        let Entry { key, call, .. } = self.entries.remove(&id)?;
        let call = call?;
        self.window.release(id);
        self.capacity.release(call.pool, call.payload.len());
        self.agenda.remove(call.deadline, Task::Expire(id));
        Some((key, call))
    }

    fn count_cancel(&mut self, is_counted: bool) {
        if is_counted {
            self.stats.lock().on_cancel();
        }
    }

    /// Replies to a caller. With `is_counted`, the outcome also enters the call statistics.
    fn answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        to: ReplyTo,
        key: &str,
        outcome: Result<Bytes, KeyedError>,
        is_counted: bool,
    ) {
        match &outcome {
            _ if !is_counted => {}
            Ok(_) => self.stats.lock().on_successes(1),
            Err(error) => self.stats.lock().on_failure(cx.now(), key, error.clone()),
        }
        cx.reply(to, Ok(write_outcome(outcome)));
    }
}

/// Reads the outcome of a question.
fn read_answer(asked: ProcessId, result: &Result<Bytes, CallError>) -> Found {
    match result {
        Err(error) if is_unanswered(error) => Err(KeyedError::Unreachable(asked.node)),
        Err(CallError::TooManyCalls { .. }) => Err(KeyedError::TooManyWaiting),
        Err(CallError::Failed(Failure::Overloaded)) => Err(KeyedError::Failed(Failure::Overloaded)),
        _ => read_found(result),
    }
}

/// Whether a call has failed without any answer from its node.
const fn is_unanswered(error: &CallError) -> bool {
    matches!(error, CallError::NotSent(_) | CallError::NoConnection | CallError::Timeout)
}

/// Whether a question that has failed in this way is worth asking again at once.
const fn is_transient(error: &KeyedError) -> bool {
    use KeyedError::{Failed, NotRunning, Starting, Stopping, TooManyWaiting, Unreachable};
    match error {
        // The shard delays the start of a key whose servers keep crashing.
        Failed(Failure::Exited(_)) => false,
        NotRunning | Starting | Stopping | Unreachable(_) | TooManyWaiting | Failed(_) => true,
        _ => false,
    }
}

/// Counts a try, and returns the backoff before the next. The first retry is immediate.
fn backoff(tries: &mut u32) -> Duration {
    let doublings = tries.checked_sub(1);
    *tries = tries.saturating_add(1);
    doublings.map_or(Duration::ZERO, |it| (MIN_BACKOFF * (1 << it.min(8))).min(MAX_BACKOFF))
}
