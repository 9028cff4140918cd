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

/// The number of sharded tables, which hold the calls from tasks to local processes.
const SHARDS: u64 = 16;

/// The first request number in the sharded tables. All other calls are numbered from 1.
const FIRST_SHARDED: u64 = 1 << 63;

/// The size of each sharded table's range of request numbers.
const NUMBERS_PER_SHARD: u64 = FIRST_SHARDED / SHARDS;

/// The maximum delay until the event loop starts the timer of a [`Deadline::After`].
const TICK: Duration = Duration::from_millis(100);

/// The pending calls of a node.
///
/// The main table holds all calls that count toward the limits of [`CallConfig`]. Calls from tasks
/// to local processes are sharded by server into further tables, to reduce lock contention. Those
/// need no limit, because mailboxes bound them and the application must hold a handle for each.
#[derive(Debug)]
pub(crate) struct CallTables {
    pub(super) main: Shard,
    shards: Box<[Shard; SHARDS as usize]>,
    /// When the event loop must next check the deadlines, in nanoseconds. `u64::MAX` for never.
    wake_at: AtomicU64,
    /// Whether `wake_at` is already at most one [`TICK`] ahead.
    is_ticking: AtomicBool,
    /// The connections with blocked call frames, which other senders must not overtake.
    pub(super) blocked: Mutex<Vec<CallRoute>>,
    /// Held while parked calls are sent on new sessions, until their routes are published.
    pub(super) resuming: Mutex<()>,
}

/// One call table, aligned to avoid false sharing.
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
            next_number: AtomicU64::new(FIRST_SHARDED + index as u64 * NUMBERS_PER_SHARD),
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

    /// The number of outgoing calls that await a reply, and of requests not yet replied to.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let counts = self.all().map(|shard| shard.table.lock().counts());
        counts.fold((0, 0), |sum, (made, served)| (sum.0 + made, sum.1 + served))
    }

    pub(crate) fn counters(&self) -> CallCounters {
        let mut sum = CallCounters::default();
        self.all().for_each(|shard| sum += shard.table.lock().all_counters());
        sum
    }

    /// Whether any call frames are waiting for queue capacity or for a session.
    pub(crate) fn has_unsent(&self) -> bool {
        self.main.table.lock().has_unsent()
    }

    pub(crate) fn has_calls_with(&self, peer: NodeId) -> bool {
        self.main.table.lock().has_calls_with(peer)
    }

    /// Whether any call frames are parked until a session with this peer opens.
    pub(crate) fn has_parked(&self, peer: NodeId) -> bool {
        self.main.table.lock().awaited_nodes().any(|node| node == peer)
    }

    /// Drops all calls, because the node has stopped.
    pub(crate) fn clear(&self) {
        self.all().for_each(|shard| shard.table.lock().clear());
    }

    /// When the event loop must next check the deadlines.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        Some(self.wake_at.load(SeqCst)).filter(|at| *at != u64::MAX).map(Instant::from_nanos)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Shard> {
        iter::once(&self.main).chain(&*self.shards)
    }

    /// The table for calls from tasks to this local process.
    #[inline]
    pub(super) fn of_server(&self, server: Serial) -> &Shard {
        &self.shards[(server.0 % SHARDS) as usize]
    }

    /// The table of a call that this node has made.
    #[inline]
    pub(super) fn of_request(&self, request: RequestId) -> &Shard {
        match request.number {
            number @ FIRST_SHARDED.. => {
                &self.shards[(number / NUMBERS_PER_SHARD % SHARDS) as usize]
            }
            _ => &self.main,
        }
    }

    /// Schedules a wake-up for the deadline of a call that is already in its table. Returns `true`
    /// if the event loop must now wake earlier than planned.
    #[inline]
    pub(super) fn schedule_wake(&self, deadline: Deadline, now: impl FnOnce() -> Instant) -> bool {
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

    /// Clears the scheduled wake-up. The event loop does this before it scans the tables, so a
    /// concurrent call is either found by the scan or schedules its own wake-up afterwards.
    pub(super) fn clear_wake_at(&self) {
        self.wake_at.store(u64::MAX, SeqCst);
        self.is_ticking.store(false, SeqCst);
    }
}

impl Shard {
    /// Allocates a request number in this table's range.
    #[inline]
    pub(super) fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Relaxed)
    }
}
