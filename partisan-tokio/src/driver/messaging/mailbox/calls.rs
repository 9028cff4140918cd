//! Calls, as the mailboxes of the servers see them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::types::{NodeId, ReplyTo};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Entry, MailboxQueue};
use crate::api::calls::RequestError;
use crate::driver::calls::OpenCall;
use crate::types::sync::Mutex;

/// The time between two looks at the calls that wait.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// This long before its time limit, a caller begins to watch the time itself.
pub(crate) const SOON: Duration = Duration::from_millis(250);

/// What became of the calls to the processes of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CallCounts {
    /// How many of them processes of this node made.
    pub(crate) asked: u64,
    pub(crate) served: u64,
    pub(crate) overloaded: u64,
    pub(crate) timeouts: u64,
}

impl CallCounts {
    pub(crate) const fn add(&mut self, more: Self) {
        self.asked += more.asked;
        self.served += more.served;
        self.overloaded += more.overloaded;
        self.timeouts += more.timeouts;
    }
}

/// Why a mailbox does not accept a call.
#[derive(Debug)]
pub(crate) enum CallRefused {
    Full,
    /// The process has ended. Contains the request.
    Closed(Bytes),
}

/// The calls that a process has taken from its mailbox. When it ends, those without an answer fail.
///
/// The process has no references of its own to them. So a caller, which allocated its call, is nearly
/// always the last to drop it, and two threads do not wait for each other in the allocator.
#[derive(Debug, Default)]
pub(super) struct TakenCalls {
    /// The one that it handles, and those that it handles next, in this order.
    next: VecDeque<Arc<OpenCall>>,
    /// Earlier ones that it, or another process, answers later, and some that have ended.
    put_off: Vec<Arc<OpenCall>>,
    /// At this length, the calls that have ended are removed from `put_off`.
    most: usize,
    timeouts: u64,
    /// Why the process answers no more.
    closed: Option<RequestError>,
}

impl TakenCalls {
    /// Takes the calls out of what the process takes.
    pub(super) fn take(&mut self, taken: &mut VecDeque<Entry>) {
        for call in taken.iter_mut().filter_map(Entry::take_call) {
            match &self.closed {
                Some(error) => call.end(Err(error.clone())),
                None => self.next.push_back(call),
            }
        }
    }

    /// Where the answer to the next call goes. `None` if the process has ended.
    pub(super) fn next(&self) -> Option<ReplyTo> {
        self.next.front().map(|call| call.reply_to)
    }

    /// The nodes that have made the next calls, in order.
    pub(super) fn callers(&self) -> impl Iterator<Item = NodeId> {
        self.next.iter().map(|call| call.reply_to.node)
    }

    /// The process has handled its next call, which has this address.
    pub(super) fn finish(&mut self, reply_to: &ReplyTo) -> Option<Arc<OpenCall>> {
        self.next().filter(|next| next == reply_to)?;
        let call = self.next.pop_front()?;
        self.timeouts += u64::from(call.has_timed_out());
        Some(call)
    }

    /// Notes a call that the process has handled and not answered.
    pub(super) fn put_off(&mut self, call: &Arc<OpenCall>) {
        if let Some(error) = &self.closed {
            return call.end(Err(error.clone()));
        }
        if !call.is_open() {
            return;
        }
        if self.put_off.len() >= self.most {
            self.tidy();
            // So each call is looked at twice on average.
            self.most = self.put_off.len() * 2 + 4;
        }
        self.put_off.push(Arc::clone(call));
    }

    fn tidy(&mut self) {
        let timeouts = &mut self.timeouts;
        self.put_off.retain(|call| {
            *timeouts += u64::from(call.has_timed_out());
            call.is_open()
        });
    }

    /// How many calls of this node wait for an answer, and how many have timed out.
    pub(super) fn count(&mut self) -> (usize, u64) {
        self.tidy();
        let is_open = |call: &&Arc<OpenCall>| call.is_open() && !call.is_incoming();
        let open = self.next.iter().chain(&self.put_off).filter(is_open).count();
        let late = self.next.iter().filter(|call| call.has_timed_out()).count();
        (open, self.timeouts + late as u64)
    }

    /// Reminds the callers whose time limit comes soon. Returns whether any call with a limit is left.
    pub(super) fn remind(calls: &mut Option<Box<Self>>, now: Instant) -> bool {
        let Some(taken) = calls else { return false };
        taken.tidy();
        let mut has_limits = false;
        for call in taken.next.iter().chain(&taken.put_off) {
            has_limits |= call.has_limit();
            call.remind(now);
        }
        let is_empty = taken.next.is_empty() && taken.put_off.is_empty();
        if is_empty && taken.timeouts == 0 && taken.closed.is_none() {
            // An idle process takes less memory so.
            *calls = None;
        }
        has_limits
    }

    /// Ends all calls with this error, and those that the process still notes.
    pub(super) fn close(&mut self, error: &RequestError) {
        let calls = self.next.drain(..).chain(self.put_off.drain(..));
        calls.for_each(|call| call.end(Err(error.clone())));
        self.closed.get_or_insert_with(|| error.clone());
    }
}

/// Watches the time limits of the calls to all processes of a node. A timer for each call would cost more
/// than the call.
#[derive(Debug, Default)]
pub(crate) struct TimeLimits {
    mailboxes: Mutex<Vec<Arc<MailboxQueue>>>,
    began: Notify,
}

impl TimeLimits {
    pub(super) fn watch(&self, mailbox: &Arc<MailboxQueue>) {
        self.mailboxes.lock().push(Arc::clone(mailbox));
        self.began.notify_one();
    }

    /// Reminds callers of their time limits, for as long as the node runs. Sleeps while there are no calls.
    pub(crate) async fn keep(&self) {
        loop {
            self.began.notified().await;
            while !self.mailboxes.lock().is_empty() {
                tokio::time::sleep(TICK).await;
                let now = Instant::now();
                let watched = std::mem::take(&mut *self.mailboxes.lock());
                let busy = watched.into_iter().filter(|mailbox| mailbox.remind(now));
                let busy: Vec<_> = busy.collect();
                self.mailboxes.lock().extend(busy);
            }
        }
    }
}
