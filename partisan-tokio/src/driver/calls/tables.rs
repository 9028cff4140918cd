//! The tables of a node's calls, each behind a lock.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{array, iter};

use partisan_proto::config::CallConfig;
use partisan_proto::driver::call::{CallCounters, Deadline};
use partisan_proto::interface::Lane;
use partisan_proto::types::{Instance, ReplyTo, RequestId, Serial};
use partisan_proto::{Instant, NodeId};

use super::shard::Shard;
use crate::driver::connections::Connection;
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
/// Most of them complete in a slot of their [`Shard`], and never enter its table.
#[derive(Debug)]
pub(crate) struct CallTables {
    me: Instance,
    pub(super) main: Shard,
    shards: Box<[Shard; SHARDS as usize]>,
    /// When the event loop must next check the deadlines, in nanoseconds. `u64::MAX` for never.
    wake_at: AtomicU64,
    /// Whether `wake_at` is already at most one [`TICK`] ahead.
    is_ticking: AtomicBool,
    /// Held while parked calls are sent on new lanes, until their routes are published. Contains the
    /// number of the last parked call that was checked against the published routes.
    pub(super) resuming: Mutex<u64>,
}

impl CallTables {
    /// `me` is the node in the incarnation in which it started.
    pub(crate) fn new(limits: CallConfig, me: Instance) -> Self {
        let shard =
            |limits, index| Shard::new(limits, FIRST_SHARDED + index as u64 * NUMBERS_PER_SHARD);
        let unlimited = || CallConfig { max_asked: usize::MAX, max_served: usize::MAX, ..limits };
        Self {
            me,
            main: shard(limits.clone(), 0),
            shards: Box::new(array::from_fn(|index| shard(unlimited(), index))),
            wake_at: AtomicU64::new(u64::MAX),
            is_ticking: AtomicBool::new(false),
            resuming: Mutex::default(),
        }
    }

    /// The number of outgoing calls that await a reply, and of requests not yet replied to.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let counts = self.all().map(|shard| shard.table().counts());
        counts.fold((0, 0), |sum, (made, served)| (sum.0 + made, sum.1 + served))
    }

    pub(crate) fn counters(&self) -> CallCounters {
        let mut sum = CallCounters::default();
        self.all().for_each(|shard| sum += shard.table().all_counters());
        sum
    }

    /// For how many requests and replies a shutdown waits.
    pub(crate) fn unsent_frames(&self) -> usize {
        self.main.table().unsent_frames()
    }

    pub(crate) fn has_calls_with(&self, peer: NodeId) -> bool {
        self.main.table().has_calls_with(peer)
    }

    /// How many call frames are parked until a session with this peer opens.
    pub(crate) fn parked_len(&self, peer: NodeId) -> usize {
        self.main.table().parked_len(peer)
    }

    /// The call frames that were parked after this number: see `CallTable::parked_after`.
    pub(crate) fn parked_after(&self, number: u64) -> Vec<(u64, NodeId, Option<Lane>)> {
        self.main.table().parked_after(number).collect()
    }

    /// Makes this turn of the event loop retry the call frames that are blocked on a connection.
    pub(crate) fn request_flush(&self, connection: &Connection) {
        let mut table = self.main.table();
        if let Some(route) = connection.route().filter(|route| table.is_blocked(*route)) {
            table.request_flush(route);
        }
    }

    /// Declares that a process sends nothing but one stream.
    pub(crate) fn add_stream_sender(&self, process: Serial) {
        self.main.table().add_stream_sender(process);
    }

    /// See `CallTable::on_stopping`.
    pub(crate) fn on_stopping(&self) {
        self.all().for_each(|shard| shard.table().on_stopping());
    }

    /// Drops all calls, because the node has stopped.
    pub(crate) fn clear(&self) {
        self.all().for_each(|shard| shard.table().clear());
    }

    /// When the event loop must next check the deadlines.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        Some(self.wake_at.load(SeqCst)).filter(|at| *at != u64::MAX).map(Instant::from_nanos)
    }

    /// All shards, with their calls moved from the slots into the tables.
    pub(super) fn all(&self) -> impl Iterator<Item = &Shard> {
        iter::once(&self.main).chain(self.shards.iter().inspect(|shard| shard.adopt_all(self.me)))
    }

    /// The shard for new calls from tasks to this local process.
    #[inline]
    pub(super) fn of_server(&self, server: Serial) -> &Shard {
        &self.shards[(server.0 % SHARDS) as usize]
    }

    /// Like [`CallTables::of_server`], with all calls to this process moved into the table.
    pub(super) fn of_exited_server(&self, server: Serial) -> &Shard {
        let shard = self.of_server(server);
        shard.adopt_all(self.me);
        shard
    }

    /// The shard whose table holds a call that this node has made. Moves the call there from its slot.
    #[inline]
    pub(super) fn of_request(&self, request: RequestId) -> &Shard {
        self.sharded(request).inspect(|shard| shard.adopt(self.me, request)).unwrap_or(&self.main)
    }

    /// The shard of a call that may be in a slot. Leaves the call where it is.
    #[inline]
    pub(super) fn with_slot_of(&self, call: &ReplyTo) -> Option<&Shard> {
        // An earlier incarnation of this node has used the same request numbers.
        let is_own = Instance { node: call.node, incarnation: call.birth } == self.me;
        self.sharded(call.request).filter(|_| is_own)
    }

    #[inline]
    fn sharded(&self, RequestId { number, .. }: RequestId) -> Option<&Shard> {
        (number >= FIRST_SHARDED)
            .then(|| &self.shards[(number / NUMBERS_PER_SHARD % SHARDS) as usize])
    }

    /// Schedules a wake-up for the deadline of a call that is in its slot or table. Returns `true`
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
