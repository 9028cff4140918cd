//! The state of a node's calls, and the limits on it.

use core::hash::Hasher;

use super::backlog::{Backlog, CallMessage};
use super::open::{OpenCall, OpenCalls};
use super::{CallCounters, CallRoute};
use crate::config::CallConfig;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{CallError, Failure, Instant, NodeId, ReplyTo};

/// The calls that a node makes and serves, one entry for each. [`Calls`](super::Calls) changes it.
///
/// `C` is the driver's handle of a caller. The table returns it exactly once, when the call ends.
#[derive(Debug)]
pub struct CallTable<C> {
    limits: CallConfig,
    pub(super) open: OpenCalls<C>,
    pub(super) backlog: Backlog,
    pub(super) counters: CallCounters,
    /// How many open calls this node has made.
    made: usize,
    /// How many of them it serves itself.
    local: usize,
    /// How many open calls each peer has made.
    incoming: OrderedMap<NodeId, usize>,
}

/// Why a call did not enter the table.
#[derive(Debug)]
pub(super) enum Refused<C> {
    /// Another call has this address.
    Duplicate,
    /// The call has ended with this error. Contains its caller.
    Failed(Option<C>, CallError),
}

/// A call that has left the table.
#[derive(Debug)]
pub(super) struct Ended<C> {
    /// `None` if a peer made the call.
    pub(super) caller: Option<C>,
    /// `None` if no other node knows of the call.
    pub(super) route: Option<CallRoute>,
}

impl<C> CallTable<C> {
    /// An empty table.
    #[must_use]
    pub fn new(limits: CallConfig) -> Self {
        Self {
            limits,
            open: OpenCalls::new(),
            backlog: Backlog::default(),
            counters: CallCounters::default(),
            made: 0,
            local: 0,
            incoming: OrderedMap::new(),
        }
    }

    /// How many calls of this node wait for answers, and how many requests it has not answered.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.made, self.local + self.incoming.values().sum::<usize>())
    }

    /// Whether a call has no outcome yet, as far as this node knows.
    #[must_use]
    pub fn contains(&self, call: &ReplyTo) -> bool {
        self.open.contains(call)
    }

    /// What has happened so far.
    #[must_use]
    pub const fn counters(&self) -> CallCounters {
        self.counters
    }

    /// The connections for which requests, answers or withdrawals wait. Messages must not overtake
    /// them there.
    pub fn blocked_routes(&self) -> impl Iterator<Item = CallRoute> {
        self.backlog.routes()
    }

    /// When the driver must call [`Calls::on_timer`](super::Calls::on_timer), and which call ends
    /// then. Each [`Deadline::After`](super::Deadline::After) counts from `now`.
    pub fn next_deadline(&mut self, now: Instant) -> Option<(Instant, ReplyTo)> {
        self.open.start_deadlines(now);
        self.open.first_deadline()
    }

    /// Ends all calls without an outcome, because the node has stopped. This drops their callers.
    pub fn clear(&mut self) {
        for address in self.open.filter(|_| true) {
            self.end(&address);
        }
        self.backlog = Backlog::default();
    }

    pub(crate) fn fingerprint(&self, hasher: &mut impl Hasher) {
        self.open.fingerprint(hasher);
        self.backlog.fingerprint(hasher);
    }

    /// Adds a call within the limits, and counts it. `fault` is a reason why it cannot be made.
    #[inline]
    pub(super) fn begin(
        &mut self,
        address: ReplyTo,
        call: OpenCall<C>,
        fault: Option<CallError>,
    ) -> Result<(), Refused<C>> {
        let (is_made, is_remote) = (call.caller.is_some(), call.route.is_some());
        if self.open.contains(&address) {
            return Err(Refused::Duplicate);
        }
        self.counters.asked += u64::from(is_made);
        if let Some(error) = fault.or_else(|| self.excess(address.node, is_made, is_remote)) {
            self.counters.overloaded += u64::from(error == CallError::Failed(Failure::Overloaded));
            return Err(Refused::Failed(call.caller, error));
        }
        self.open.insert(address, call);
        if is_made {
            self.made += 1;
            self.local += usize::from(!is_remote);
        } else {
            *self.incoming.entry(address.node).or_default() += 1;
        }
        self.counters.served += u64::from(!is_made || !is_remote);
        Ok(())
    }

    /// The error for one more call of this node, if it would exceed a limit.
    #[inline]
    fn excess(&self, node: NodeId, is_made: bool, is_remote: bool) -> Option<CallError> {
        let CallConfig { max_asked, max_served } = self.limits;
        let served = match (is_made, is_remote) {
            (true, _) if self.made >= max_asked => {
                return Some(CallError::TooManyCalls { limit: max_asked });
            }
            (true, true) => return None,
            (true, false) => self.local,
            (false, _) => self.incoming.get(&node).copied().unwrap_or(0),
        };
        (served >= max_served).then_some(CallError::Failed(Failure::Overloaded))
    }

    /// Removes a call, and its request if that still waits for room.
    #[inline]
    pub(super) fn end(&mut self, address: &ReplyTo) -> Option<Ended<C>> {
        let OpenCall { caller, mut route, .. } = self.open.remove(address)?;
        if caller.is_some() {
            self.made -= 1;
            self.local -= usize::from(route.is_none());
            route.take_if(|route| self.backlog.remove_request(*route, address));
        } else if let Some(count) = self.incoming.get_mut(&address.node) {
            *count -= 1;
            if *count == 0 {
                self.incoming.remove(&address.node);
            }
        }
        Some(Ended { caller, route })
    }

    /// Removes the call of this node that an answer is for, or counts the answer as late.
    #[inline]
    pub(super) fn end_by_answer(&mut self, address: &mut ReplyTo) -> Option<Ended<C>> {
        if Bug::LateAnswerEndsNextCall.is_planted() && !self.open.contains(address) {
            *address = self.open.made_by(address.caller()).next().map_or(*address, |call| call.0);
        }
        let ended = self.end(address);
        self.counters.late += u64::from(ended.is_none());
        ended
    }

    /// Lets a message wait for room. Returns `false` if it is dropped instead.
    pub(super) fn defer(
        &mut self,
        route: CallRoute,
        address: ReplyTo,
        message: CallMessage,
    ) -> bool {
        match message {
            // Another thread has ended the call meanwhile.
            CallMessage::Request(..) if !self.open.contains(&address) => return false,
            CallMessage::Reply(_) if self.backlog.replies(route) >= self.limits.max_served => {
                self.counters.unsent += 1;
                return false;
            }
            _ => self.backlog.push(route, address, message),
        }
        true
    }
}
