//! The requests of a router: they wait until the server of their key is found, and then go there.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use bytes::Bytes;

use super::agenda::Agenda;
use super::locations::OwnLocations;
use super::messages::{Found, KeyedCall, Question, answer_call, read_found};
use super::placement::Placement;
use super::shared::{Gauge, Permit};
use super::{
    KeyedError, Locations, MAX_WAITING, MAX_WAITING_BYTES, ShardId, SharedLocations, check_key,
    shard_of,
};
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::types::{CallError, Duration, Instant, NodeId, ProcessId, ReplyTo};

/// The pause between two tries doubles from the first to the second of these.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a key that is kept running is looked for again.
const KEEP_PAUSE: Duration = Duration::from_millis(100);

/// The requests that a router has taken and not answered.
///
/// One question finds a shard, and one the server of a key, however many requests wait for them. A request is
/// sent again only if it is known that no server has begun it.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) locations: Box<dyn SharedLocations>,
    /// How many calls have ended with an error.
    pub(super) failed: u64,
    gauge: Gauge,
    entries: BTreeMap<u64, Entry>,
    last_entry: u64,
    calls: usize,
    bytes: usize,
    routes: BTreeMap<ShardId, Route>,
    /// What the open calls and monitors are for, by their numbers.
    open: BTreeMap<u64, Open>,
    agenda: Agenda<Task>,
}

#[derive(Debug)]
struct Entry {
    key: String,
    /// `None` if the entry only keeps the server running.
    call: Option<Call>,
    tries: u32,
}

#[derive(Debug)]
struct Call {
    reply_to: ReplyTo,
    payload: Bytes,
    deadline: Instant,
    _permit: Permit,
}

/// The way to one shard.
#[derive(Debug, Default)]
struct Route {
    /// The process of the shard, if it is known to serve.
    process: Option<ProcessId>,
    /// Whether a question about the shard is open or planned.
    is_searching: bool,
    tries: u32,
    /// Why the search fails, if it is for more than a move.
    error: Option<KeyedError>,
    keys: BTreeMap<String, Waiting>,
}

/// The entries that wait for the server of one key.
#[derive(Debug, Default)]
struct Waiting {
    entries: BTreeSet<u64>,
    is_asked: bool,
}

/// Each with the process that was asked.
#[derive(Debug)]
enum Open {
    Find(ShardId, ProcessId),
    Locate(String, ProcessId),
    /// The call or the monitor of an entry.
    Entry(u64, ProcessId),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Expire(u64),
    Dispatch(u64),
    Search(ShardId),
}

impl Requests {
    pub(super) fn new(gauge: Gauge) -> Self {
        Self {
            locations: Box::new(OwnLocations::default()),
            failed: 0,
            gauge,
            entries: BTreeMap::new(),
            last_entry: 0,
            calls: 0,
            bytes: 0,
            routes: BTreeMap::new(),
            open: BTreeMap::new(),
            agenda: Agenda::new(),
        }
    }

    pub(super) const fn has_calls(&self) -> bool {
        self.calls > 0
    }

    /// Takes a call, or refuses it at once.
    pub(super) fn on_call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        KeyedCall { key, timeout, call: payload }: KeyedCall<Bytes>,
    ) {
        let has_room = self.calls == 0 || self.bytes + payload.len() <= MAX_WAITING_BYTES;
        let permit = self.gauge.take(MAX_WAITING).filter(|_| has_room);
        match check_key(&key).and_then(|()| permit.ok_or(KeyedError::TooManyWaiting)) {
            Err(error) => self.answer(cx, reply_to, Err(error)),
            Ok(_permit) => {
                (self.calls, self.bytes) = (self.calls + 1, self.bytes + payload.len());
                let deadline = cx.now() + timeout;
                self.add(cx.now(), key, Some(Call { reply_to, payload, deadline, _permit }));
            }
        }
    }

    /// Keeps the server of a key running from now on.
    pub(super) fn keep(&mut self, now: Instant, key: String) {
        self.add(now, key, None);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        for part in 0..Locations::PARTS {
            self.locations.with(part, &mut |locations| locations.forget_node(node));
        }
    }

    /// Fails the calls that have not left. The end of the router answers the others.
    pub(super) fn fail_waiting(&mut self, cx: &mut ActorContext<'_>) {
        for open in self.open.values() {
            if let Open::Entry(id, _) = open {
                self.entries.remove(id);
            }
        }
        while let Some(id) = self.entries.keys().next().copied() {
            self.finish(cx, id, Err(KeyedError::NotRunning));
        }
    }

    /// Handles the signals that concern requests. Ignores all others.
    pub(super) fn on_signal(
        &mut self,
        cx: &mut ActorContext<'_>,
        placement: &Placement,
        signal: Signal,
    ) {
        let Some(open) = signal.number().and_then(|number| self.open.remove(&number)) else {
            return;
        };
        match (open, signal) {
            (Open::Find(shard, asked), Signal::Answer { result, .. }) => {
                self.on_shard_found(cx, shard, asked, read_found(&result));
            }
            (Open::Locate(key, asked), Signal::Answer { result, .. }) => {
                // A request to a node that leaves could be lost with its connection.
                let is_leaving = placement.peers.is_leaving(asked.node);
                let found =
                    if is_leaving { Err(KeyedError::NotRunning) } else { read_found(&result) };
                self.on_located(cx, &key, asked, found);
            }
            (Open::Entry(id, server), Signal::Answer { result, .. }) => {
                self.on_answer(cx, id, server, result);
            }
            (Open::Entry(id, server), _) => {
                let Some(entry) = self.entries.get(&id) else { return };
                self.locations.at(&entry.key, |locations| locations.forget(&entry.key, server));
                self.agenda.add(cx.now() + KEEP_PAUSE, Task::Dispatch(id));
            }
            _ => {}
        }
    }

    /// Does what is due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, placement: &mut Placement) {
        while let Some(task) = self.agenda.take(cx) {
            match task {
                Task::Expire(id) => self.expire(cx, id),
                Task::Dispatch(id) => self.dispatch(cx, id),
                Task::Search(shard) => self.search(cx, placement, shard),
            }
        }
    }

    fn add(&mut self, now: Instant, key: String, call: Option<Call>) {
        self.last_entry += 1;
        self.agenda.add(now, Task::Dispatch(self.last_entry));
        if let Some(call) = &call {
            self.agenda.add(call.deadline, Task::Expire(self.last_entry));
        }
        self.entries.insert(self.last_entry, Entry { key, call, tries: 0 });
    }

    /// Sends an entry to its server, or lets it wait for one.
    fn dispatch(&mut self, cx: &mut ActorContext<'_>, id: u64) {
        let Some(Entry { key, .. }) = self.entries.get(&id) else { return };
        let mut server = None;
        self.locations.at(key, |locations| server = locations.get(key));
        if let Some(server) = server {
            return self.send(cx, id, server);
        }
        let shard = shard_of(key);
        let route = self.routes.entry(shard).or_default();
        let waiting = route.keys.entry(key.clone()).or_default();
        waiting.entries.insert(id);
        match route.process {
            Some(process) => waiting.ask(cx, &mut self.open, key, process),
            None if route.is_searching => {}
            None => {
                (route.is_searching, route.tries, route.error) = (true, 0, None);
                self.agenda.add(cx.now(), Task::Search(shard));
            }
        }
    }

    fn search(&mut self, cx: &mut ActorContext<'_>, placement: &mut Placement, shard: ShardId) {
        let route = self.routes.entry(shard).or_default();
        if route.keys.is_empty() {
            self.routes.remove(&shard);
            return;
        }
        match placement.find(cx, shard) {
            Ok(process) => self.ask_for_shard(cx, shard, process),
            Err(error) => route.search_later(cx.now(), &mut self.agenda, shard, error),
        }
    }

    fn ask_for_shard(&mut self, cx: &mut ActorContext<'_>, shard: ShardId, process: ProcessId) {
        self.open.insert(Question::Find(shard).ask(cx, process), Open::Find(shard, process));
    }

    fn on_shard_found(
        &mut self,
        cx: &mut ActorContext<'_>,
        shard: ShardId,
        asked: ProcessId,
        found: Found,
    ) {
        let route = self.routes.entry(shard).or_default();
        match found {
            Ok(process) if process == asked => {
                (route.process, route.is_searching, route.error) = (Some(process), false, None);
                for (key, waiting) in &mut route.keys {
                    waiting.ask(cx, &mut self.open, key, process);
                }
            }
            Ok(process) => self.ask_for_shard(cx, shard, process),
            Err(error) => route.search_later(cx.now(), &mut self.agenda, shard, error),
        }
    }

    fn on_located(&mut self, cx: &mut ActorContext<'_>, key: &str, asked: ProcessId, found: Found) {
        let shard = shard_of(key);
        let Some(route) = self.routes.get_mut(&shard) else { return };
        let Some(mut waiting) = route.keys.remove(key) else { return };
        if found == Err(KeyedError::NotRunning) {
            if route.process.take_if(|process| *process == asked).is_some() {
                route.search_later(cx.now(), &mut self.agenda, shard, KeyedError::NotRunning);
            }
            if !waiting.entries.is_empty() {
                waiting.is_asked = false;
                if let Some(process) = route.process {
                    waiting.ask(cx, &mut self.open, key, process);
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
                Ok(server) => self.send(cx, id, *server),
                Err(_) if self.entries.get(&id).is_some_and(|entry| entry.call.is_none()) => {
                    self.agenda.add(cx.now() + KEEP_PAUSE, Task::Dispatch(id));
                }
                Err(error) => self.finish(cx, id, Err(error.clone())),
            }
        }
    }

    fn send(&mut self, cx: &mut ActorContext<'_>, id: u64, server: ProcessId) {
        let Some(entry) = self.entries.get(&id) else { return };
        let number = match &entry.call {
            None => cx.monitor(server),
            // It expires in this step, and is certain not to have run.
            Some(call) if call.deadline <= cx.now() => return,
            Some(Call { payload, deadline, .. }) => {
                self.agenda.remove(*deadline, Task::Expire(id));
                let timeout = Some(deadline.since(cx.now()));
                cx.call(Server::Process(server.into()), payload.clone(), timeout)
            }
        };
        self.open.insert(number, Open::Entry(id, server));
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        id: u64,
        server: ProcessId,
        result: Result<Bytes, CallError>,
    ) {
        let Some(Entry { key, call: Some(call), tries }) = self.entries.get_mut(&id) else {
            return;
        };
        let error = match result {
            Ok(reply) => return self.finish(cx, id, Ok(reply)),
            Err(error) => error,
        };
        let mut verdict = Ok(());
        self.locations.at(key, |it| verdict = it.on_failure(key, server, error.clone()));
        match verdict {
            Err(error) => self.finish(cx, id, Err(error)),
            Ok(()) => {
                self.agenda.add(call.deadline, Task::Expire(id));
                self.agenda.add(cx.now() + pause(tries), Task::Dispatch(id));
            }
        }
    }

    /// Fails a call that has not left, with the reason why it had to wait.
    fn expire(&mut self, cx: &mut ActorContext<'_>, id: u64) {
        let Some(Entry { key, .. }) = self.entries.get(&id) else { return };
        let mut error = None;
        if let Some(route) = self.routes.get_mut(&shard_of(key)) {
            error.clone_from(&route.error);
            if let Some(waiting) = route.keys.get_mut(key)
                && waiting.entries.remove(&id)
                && waiting.entries.is_empty()
                && !waiting.is_asked
            {
                route.keys.remove(key);
            }
        }
        self.finish(cx, id, Err(error.unwrap_or(KeyedError::NotRunning)));
    }

    fn finish(&mut self, cx: &mut ActorContext<'_>, id: u64, outcome: Result<Bytes, KeyedError>) {
        if let Some(Entry { call: Some(call), .. }) = self.entries.remove(&id) {
            (self.calls, self.bytes) = (self.calls - 1, self.bytes - call.payload.len());
            self.agenda.remove(call.deadline, Task::Expire(id));
            self.answer(cx, call.reply_to, outcome);
        }
    }

    fn answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        to: ReplyTo,
        outcome: Result<Bytes, KeyedError>,
    ) {
        self.failed += u64::from(outcome.is_err());
        answer_call(cx, to, outcome);
    }
}

impl Route {
    fn search_later(
        &mut self,
        now: Instant,
        agenda: &mut Agenda<Task>,
        shard: ShardId,
        error: KeyedError,
    ) {
        self.is_searching = true;
        // An attempt that has just ended does not hide why it failed.
        if error != KeyedError::NotRunning {
            self.error = Some(error);
        }
        agenda.add(now + pause(&mut self.tries), Task::Search(shard));
    }
}

impl Waiting {
    /// Asks a shard for the server of the key, unless a question is open.
    fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        open: &mut BTreeMap<u64, Open>,
        key: &str,
        shard: ProcessId,
    ) {
        if !core::mem::replace(&mut self.is_asked, true) {
            let number = Question::Locate(key.into()).ask(cx, shard);
            open.insert(number, Open::Locate(key.into(), shard));
        }
    }
}

/// Counts a try, and returns the pause before the next. The first is repeated at once.
fn pause(tries: &mut u32) -> Duration {
    let doublings = tries.checked_sub(1);
    *tries = tries.saturating_add(1);
    doublings.map_or(Duration::ZERO, |it| (MIN_PAUSE * (1 << it.min(8))).min(MAX_PAUSE))
}
