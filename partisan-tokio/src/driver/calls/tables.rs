//! The tables of a node's calls, each behind a lock.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{array, iter};

use partisan_proto::config::CallConfig;
use partisan_proto::processes::call::{CallCounters, CallRoute, CallTable, Deadline};
use partisan_proto::types::RequestId;
use partisan_proto::{Instant, NodeId, Serial};

use super::Caller;
use crate::types::sync::Mutex;

/// The number of tables for the calls of tasks to local processes.
const SHARDS: u64 = 16;

/// The numbers of those calls begin here. All other numbers begin at 1.
const FIRST_SHARDED: u64 = 1 << 63;

/// Each of those tables has a range of so many numbers.
const NUMBERS: u64 = FIRST_SHARDED / SHARDS;

/// How soon the event loop starts a [`Deadline::After`].
const TICK: Duration = Duration::from_millis(100);

/// The open calls of a node.
///
/// The main table has all calls that the limits of [`CallConfig`] count. The calls of tasks to local
/// processes are spread over further tables by their server, so that busy servers share no lock.
/// Mailboxes bound those calls, and each needs a handle that the application holds.
#[derive(Debug)]
pub(crate) struct CallTables {
    pub(super) main: Shard,
    shards: Box<[Shard; SHARDS as usize]>,
    /// When the event loop must look at the deadlines, in nanoseconds. `u64::MAX` for never.
    wake_at: AtomicU64,
    /// `wake_at` is at most a [`TICK`] ahead.
    is_ticking: AtomicBool,
    /// The connections on which senders are held back, because frames of calls wait there.
    pub(super) blocked: Mutex<Vec<CallRoute>>,
    /// Held while the calls that have waited for sessions leave, and until the routes of those are published.
    pub(super) resuming: Mutex<()>,
}

/// One table, on cache lines of its own.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct Shard {
    pub(super) table: Mutex<CallTable<Caller>>,
    next_number: AtomicU64,
}

impl CallTables {
    pub(crate) fn new(limits: CallConfig) -> Self {
        let shard = |limits, index| Shard {
            table: Mutex::new(CallTable::with_expiry(limits)),
            next_number: AtomicU64::new(FIRST_SHARDED + index as u64 * NUMBERS),
        };
        let unlimited = || CallConfig { max_asked: usize::MAX, max_served: usize::MAX, ..limits };
        Self {
            main: shard(limits.clone(), 0),
            shards: Box::new(array::from_fn(|index| shard(unlimited(), index))),
            wake_at: AtomicU64::new(u64::MAX),
            is_ticking: AtomicBool::new(false),
            blocked: Mutex::default(),
            resuming: Mutex::default(),
        }
    }

    /// How many calls of this node wait for answers, and how many requests it has not answered.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let counts = self.all().map(|shard| shard.table.lock().counts());
        counts.fold((0, 0), |sum, (made, served)| (sum.0 + made, sum.1 + served))
    }

    pub(crate) fn counters(&self) -> CallCounters {
        let mut sum = CallCounters::default();
        self.all().for_each(|shard| sum += shard.table.lock().all_counters());
        sum
    }

    /// Whether frames of calls wait for room or for a session.
    pub(crate) fn has_unsent(&self) -> bool {
        self.main.table.lock().has_unsent()
    }

    pub(crate) fn has_calls_with(&self, peer: NodeId) -> bool {
        self.main.table.lock().has_calls_with(peer)
    }

    /// Whether frames of calls wait for the session with a node.
    pub(crate) fn has_parked(&self, peer: NodeId) -> bool {
        self.main.table.lock().awaited_nodes().any(|node| node == peer)
    }

    /// Ends all calls, because the node has stopped.
    pub(crate) fn clear(&self) {
        self.all().for_each(|shard| shard.table.lock().clear());
    }

    /// When the event loop must look at the deadlines.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        Some(self.wake_at.load(SeqCst)).filter(|at| *at != u64::MAX).map(Instant::from_nanos)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Shard> {
        iter::once(&self.main).chain(&*self.shards)
    }

    /// The table for the calls of tasks to this process.
    #[inline]
    pub(super) fn of_server(&self, server: Serial) -> &Shard {
        &self.shards[(server.0 % SHARDS) as usize]
    }

    /// The table of a call that this node has made.
    #[inline]
    pub(super) fn of_request(&self, request: RequestId) -> &Shard {
        match request.number {
            number @ FIRST_SHARDED.. => &self.shards[(number / NUMBERS % SHARDS) as usize],
            _ => &self.main,
        }
    }

    /// Notes the deadline of a call that is in its table. Returns whether the event loop must wake
    /// sooner than it would.
    #[inline]
    pub(super) fn note(&self, deadline: Deadline, now: impl FnOnce() -> Instant) -> bool {
        let at = match deadline {
            Deadline::At(at) => at.as_nanos(),
            Deadline::After(_) if self.is_ticking.load(SeqCst) => return false,
            Deadline::After(_) => {
                self.is_ticking.store(true, SeqCst);
                (now() + TICK).as_nanos()
            }
        };
        at < self.wake_at.load(SeqCst) && at < self.wake_at.fetch_min(at, SeqCst)
    }

    /// Forgets all deadlines. The event loop does this before it looks at the tables, so each call is
    /// either seen there or noted afterwards.
    pub(super) fn forget_deadlines(&self) {
        self.wake_at.store(u64::MAX, SeqCst);
        self.is_ticking.store(false, SeqCst);
    }
}

impl Shard {
    /// A new number for a call in this table.
    #[inline]
    pub(super) fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Relaxed)
    }
}
