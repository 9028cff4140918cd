//! The requests about leases, and the time for which a holder may work.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicUsize, Ordering};

use super::request::{Call, Reply, TIMEOUT, done, holder};
use super::{Request, ServiceError};
use crate::processes::names::Namespace;
use crate::services::leases::{Bid, LeaseCall, LeaseOptions, LeaseReply};
use crate::types::{Duration, Instant, ProcessId, ProcessName};

/// The [leases](crate::processes::leases) of the cluster, for the processes of one node: see
/// [`Endpoint::leases`](crate::Endpoint::leases).
#[derive(Clone, Debug)]
#[doc(alias("distributed lock", "leader election"))]
pub struct Leases {
    times: Times,
    /// Distinguishes this handle from the others of its node.
    number: u64,
    /// How many acquisitions this handle and its clones have attempted. With `number`, it
    /// identifies each attempt.
    bids: Arc<AtomicUsize>,
}

/// A lease that a local process holds. Dropping this value does not release it.
///
/// Call [`Endpoint::check_lease`](crate::Endpoint::check_lease) before each step that must not
/// happen twice.
#[derive(Debug)]
#[doc(alias = "lock")]
pub struct Lease {
    /// The request by which the lease was acquired.
    pub(super) bid: Bid,
    times: Times,
    /// When the node requested the votes for the latest renewal. The lease's validity counts from
    /// then.
    renewed: Instant,
}

/// How long after a renewal a holder may work, and when it is killed.
#[derive(Clone, Copy, Debug)]
struct Times {
    working: Duration,
    kill: Duration,
}

impl Leases {
    /// Creates a handle for a lease server with these options; for drivers. `number` must be unique
    /// among the handles of a node.
    #[must_use]
    pub fn new(options: &LeaseOptions, number: u64) -> Self {
        let times = Times { working: options.working_time(), kill: options.kill_after() };
        Self { times, number, bids: Arc::default() }
    }

    /// Fails with [`ServiceError::OtherOptions`] unless the lease server has these options; for
    /// drivers.
    pub const fn compare(options: LeaseOptions) -> Request<()> {
        Request::new(Ok(Call::Lease(LeaseCall::Compare(options))), TIMEOUT, done)
    }

    /// Acquires a lease for a local process. The node renews it until the process ends or releases
    /// it, and kills the process if it cannot renew in time.
    ///
    /// A request that fails or is canceled leaves no lease behind. It does not affect a lease that
    /// the process has acquired through another request.
    #[doc(alias("acquire", "lock"))]
    pub fn hold(&self, name: &str, process: ProcessId) -> Request<Lease> {
        let number = (self.number, self.bids.fetch_add(1, Ordering::Relaxed));
        let bid = ProcessName::new(name).map(|name| Bid { name, process, number });
        self.times.hold(bid.map_err(Into::into))
    }

    /// Releases the lease of a local process.
    pub fn release(&self, name: &str, process: ProcessId) -> Request<()> {
        let call =
            ProcessName::new(name).map(|name| Call::Lease(LeaseCall::Release(name, process)));
        Request::new(call.map_err(Into::into), self.times.timeout(), done)
    }

    /// Gets the process that holds a lease, on any node.
    pub fn holder(&self, name: &str) -> Request<Option<ProcessId>> {
        let call = ProcessName::new(name).map(|name| Call::Lease(LeaseCall::Holder(name)));
        Request::new(call.map_err(Into::into), self.times.timeout(), holder)
    }
}

impl Lease {
    /// The process that holds the lease.
    #[must_use]
    pub const fn holder(&self) -> ProcessId {
        self.bid.process
    }

    /// Gets a fencing token. It is greater than every earlier token of this lease, whoever held it.
    #[doc(alias = "fencing token")]
    pub fn fence(&self) -> Request<u64> {
        let call = Call::Fence(self.bid.name.clone(), self.holder());
        Request::new(Ok(call), self.times.working, |_, reply| match reply {
            Reply::Fence(fence) => fence.map(Ok),
            _ => None,
        })
    }

    /// Releases the lease.
    pub fn release(self) -> Request<()> {
        let call = LeaseCall::Release(self.bid.name, self.bid.process);
        Request::new(Ok(Call::Lease(call)), self.times.timeout(), done)
    }

    /// Gets a copy of the lease that reflects its latest renewal; for drivers. Do not send this
    /// request's withdrawal, which would release the lease.
    pub fn refresh(&self) -> Request<Self> {
        self.times.hold(Ok(self.bid.clone()))
    }

    /// How often a holder that waits for a renewal should [refresh](Lease::refresh); for drivers.
    #[must_use]
    #[doc(hidden)]
    pub fn refresh_pause(&self) -> Duration {
        self.times.working / 32
    }

    /// How long the holder may still work without another renewal; for drivers. `trusted_from` is
    /// the result of [`Clocks::compare`](crate::processes::leases::Clocks::compare).
    #[must_use]
    pub fn remaining(&self, now: Instant, trusted_from: Instant) -> Duration {
        self.times.remaining(self.renewed, now, trusted_from)
    }

    /// Like [`Lease::remaining`], but derives the latest renewal from the time at which the node
    /// would kill the holder. A lease that never expires counts as renewed just now.
    pub(crate) fn remaining_by(
        &self,
        kill_at: Instant,
        now: Instant,
        trusted_from: Instant,
    ) -> Duration {
        let can_expire = kill_at < Instant::FAR_FUTURE;
        let renewed = if can_expire { earlier(kill_at, self.times.kill) } else { now };
        self.times.remaining(renewed, now, trusted_from)
    }

    /// The escaped name, under which the node tracks the lease.
    pub(crate) fn wire_name(&self) -> ProcessName {
        Namespace::LEASES.to_wire(&self.bid.name)
    }
}

impl Times {
    /// The timeout of a request that waits for votes.
    const fn timeout(self) -> Duration {
        self.working.saturating_add(TIMEOUT)
    }

    /// Builds the request that acquires or refreshes a lease.
    fn hold(self, bid: Result<Bid, ServiceError>) -> Request<Lease> {
        let call = bid.map(|bid| Call::Hold(Lease { bid, times: self, renewed: Instant::ZERO }));
        Request::new(call, self.timeout(), |call, reply| match (call, reply) {
            (Call::Hold(Lease { bid, times, .. }), Reply::Lease(LeaseReply::Held(until))) => {
                // The server replies with the end of the working time, which began at the renewal.
                let renewed = earlier(until, times.working);
                Some(Ok(Lease { bid: bid.clone(), times: *times, renewed }))
            }
            _ => None,
        })
    }

    fn remaining(self, renewed: Instant, now: Instant, trusted_from: Instant) -> Duration {
        // The monotonic clock may stop during a suspend, so a renewal from before one proves
        // nothing.
        if renewed >= trusted_from { (renewed + self.working).since(now) } else { Duration::ZERO }
    }
}

/// Subtracts a duration from a time, saturating at zero.
fn earlier(time: Instant, by: Duration) -> Instant {
    Instant::ZERO + time.since(Instant::ZERO).saturating_sub(by)
}
