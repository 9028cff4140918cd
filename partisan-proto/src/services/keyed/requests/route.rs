//! The way of a router to one shard, and the requests that wait for its keys.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::{Entry, Open, Task, backoff};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::services::keyed::agenda::Agenda;
use crate::services::keyed::messages::{QUESTION_TIMEOUT, Question};
use crate::services::keyed::peers::Peers;
use crate::services::keyed::{KeyedError, ShardId, nested_request};
use crate::types::{Duration, Instant, NodeId, ProcessId, TraceParent};

/// A question that is open for this long is the cause for which a request waits.
const SILENCE: Duration = Duration::from_secs(2);

/// The way to one shard.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The process of the shard, if it is known to serve.
    pub(super) process: Option<ProcessId>,
    /// Whether a question about the shard is open or planned.
    pub(super) is_searching: bool,
    pub(super) tries: u32,
    /// Why the search fails, if it is for more than a move.
    pub(super) error: Option<KeyedError>,
    /// When the open question about the shard was asked, and what it means if no answer comes.
    pub(super) question: Option<(Instant, KeyedError)>,
    pub(super) keys: BTreeMap<String, Waiting>,
}

/// The entries that wait for the server of one key.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub(super) entries: BTreeSet<u64>,
    /// When the open question was asked, and at which node.
    pub(super) question: Option<(Instant, NodeId)>,
    /// Whether one of the entries was nested.
    pub(super) is_nested: bool,
    /// The context of the first traced entry. If the question starts the server, the start joins that trace.
    pub(super) trace: Option<TraceParent>,
    /// Why the last question has not found the server, if it is for more than a move.
    pub(super) error: Option<KeyedError>,
}

impl Route {
    /// Returns why the server of a key is not found yet, if it is for more than a move.
    pub(super) fn cause_of_wait(&self, now: Instant, key: &str) -> Option<KeyedError> {
        let waiting = self.keys.get(key);
        let of_key = waiting.and_then(|waiting| waiting.question);
        let of_key = of_key.map(|(asked, node)| (asked, KeyedError::Unreachable(node)));
        let mut questions = self.question.clone().into_iter().chain(of_key);
        let silence = questions.find(|(asked, _)| now.since(*asked) >= SILENCE);
        silence
            .map(|(_, cause)| cause)
            .or_else(|| self.error.clone())
            .or_else(|| waiting?.error.clone())
    }

    pub(super) fn search_later(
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
        agenda.add(now + backoff(&mut self.tries), Task::Search(shard));
    }
}

impl Waiting {
    pub(super) fn take_nested(&mut self, all: &BTreeMap<u64, Entry>) -> Vec<u64> {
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
        open: &mut BTreeMap<u64, Open>,
        key: &str,
        shard: ProcessId,
    ) {
        if self.question.is_none() {
            self.question = Some((cx.now(), shard.node));
            cx.set_trace(self.trace);
            let number = ask(cx, peers, shard, &Question::Locate(key.into()), self.is_nested);
            cx.set_trace(None);
            open.insert(number, Open::Locate(key.into(), shard));
        }
    }
}

/// Asks a router or a shard. Returns the number of the call.
pub(super) fn ask(
    cx: &mut ActorContext<'_>,
    peers: &Peers,
    process: ProcessId,
    question: &Question,
    is_nested: bool,
) -> u64 {
    if !is_nested || !peers.takes_nested(process.node) {
        return question.ask(cx, process);
    }
    let request = nested_request(&question.write());
    cx.call(Server::Process(process.into()), request, Some(QUESTION_TIMEOUT))
}
