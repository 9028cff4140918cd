//! The open calls that are found by their addresses.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::quality::RandomState;
use partisan_proto::config::CallConfig;
use partisan_proto::types::{CallError, ReplyTo};
use partisan_proto::{ConnectionId, NodeId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::open::OpenCall;
use crate::api::calls::RequestError;
use crate::driver::messaging::mailbox::TICK;
use crate::types::sync::Mutex;

/// The open calls between this node and others, and those within this node that any process may answer,
/// because their servers have passed on where the answer goes, or may have done so.
#[derive(Debug)]
pub(crate) struct OpenCalls {
    limits: CallConfig,
    list: Mutex<List>,
    /// Wakes [`OpenCalls::keep_time`].
    began: Notify,
    counts: Counts,
}

#[derive(Debug, Default)]
struct List {
    calls: HashMap<ReplyTo, Arc<OpenCall>, RandomState>,
    outgoing: usize,
    /// How many calls each peer has made.
    incoming: BTreeMap<NodeId, usize>,
    /// The time limits of outgoing calls are watched.
    is_watched: bool,
}

/// What became of the calls between this node and others.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) asked: AtomicU64,
    pub(crate) timeouts: AtomicU64,
    pub(crate) late: AtomicU64,
    /// Calls of other nodes to functions.
    pub(crate) functions: AtomicU64,
    /// Calls of other nodes that found too many others.
    pub(crate) refused: AtomicU64,
}

/// Why a call is not listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unlisted {
    /// There is one with the same address, or this one has ended.
    Known,
    /// There are too many. Contains the limit.
    TooMany(usize),
}

impl OpenCalls {
    pub(crate) fn new(limits: CallConfig) -> Self {
        let (list, began) = (Mutex::default(), Notify::new());
        Self { limits, list, began, counts: Counts::default() }
    }

    /// Lists a call until it ends.
    pub(crate) fn add(self: &Arc<Self>, call: &Arc<OpenCall>) -> Result<(), Unlisted> {
        let mut list = self.list.lock();
        let List { calls, outgoing, incoming, is_watched } = &mut *list;
        let mut none = 0;
        let (count, limit) = match call.way() {
            None => (&mut none, usize::MAX),
            Some(_) if call.is_incoming() => {
                (incoming.entry(call.reply_to.node).or_default(), self.limits.max_served)
            }
            Some(_) => (outgoing, self.limits.max_asked),
        };
        if *count >= limit {
            return Err(Unlisted::TooMany(limit));
        }
        match calls.entry(call.reply_to) {
            Entry::Vacant(place) if call.list_in(self) => place.insert(Arc::clone(call)),
            _ => return Err(Unlisted::Known),
        };
        *count += 1;
        if call.is_outgoing() && call.has_limit() && !mem::replace(is_watched, true) {
            self.began.notify_one();
        }
        Ok(())
    }

    /// Lists a call whose server does not answer it at once.
    pub(crate) fn put_off(self: &Arc<Self>, call: &Arc<OpenCall>) {
        if call.way().is_none() {
            // This fails when the caller has given up meanwhile.
            let _ = self.add(call);
        }
    }

    pub(crate) fn remove(&self, call: &OpenCall) {
        let mut list = self.list.lock();
        if list.calls.remove(&call.reply_to).is_some() {
            if let Some(count) = list.incoming.get_mut(&call.reply_to.node) {
                *count -= 1;
            }
            if call.is_outgoing() {
                list.outgoing -= 1;
                self.counts.timeouts.fetch_add(call.has_timed_out().into(), Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn find(&self, reply_to: &ReplyTo) -> Option<Arc<OpenCall>> {
        self.list.lock().calls.get(reply_to).cloned()
    }

    pub(crate) const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// How many open calls this node has made to others, and others to this one.
    pub(crate) fn len(&self) -> (usize, usize) {
        let list = self.list.lock();
        (list.outgoing, list.incoming.values().sum())
    }

    /// Ends the calls on a connection that has closed.
    pub(crate) fn lost(&self, connection: ConnectionId) {
        let on_it = |call: &OpenCall| call.way().is_some_and(|way| way.connection() == connection);
        for call in self.those(on_it) {
            if call.is_incoming() {
                call.withdraw();
            } else {
                call.end_by(Some(connection), Err(CallError::NoConnection.into()));
            }
        }
        self.list.lock().incoming.retain(|_, count| *count > 0);
    }

    /// Ends all calls, because the node has stopped. Its connections are closed.
    pub(crate) fn close(&self) {
        for call in self.those(|_| true) {
            call.end(Err(RequestError::Stopped));
        }
    }

    /// Reminds callers of their time limits, for as long as the node runs.
    pub(crate) async fn keep_time(&self) {
        loop {
            self.began.notified().await;
            loop {
                tokio::time::sleep(TICK).await;
                let calls = self.those(OpenCall::is_outgoing);
                let now = Instant::now();
                for call in calls {
                    call.expire();
                    call.remind(now);
                }
                let mut list = self.list.lock();
                list.is_watched = list.outgoing > 0;
                if !list.is_watched {
                    break;
                }
            }
        }
    }

    /// The calls of a kind, sorted, so that their callers are told in the same order in every simulated run.
    fn those(&self, kind: impl Fn(&OpenCall) -> bool) -> Vec<Arc<OpenCall>> {
        let list = self.list.lock();
        let mut calls: Vec<_> = list.calls.values().filter(|call| kind(call)).cloned().collect();
        drop(list);
        calls.sort_unstable_by_key(|call| call.reply_to);
        calls
    }
}
