//! A periodic check that this node can reach a quorum of voters, which it needs for leases.
//!
//! A node is a host only while the check passes. Otherwise it would be proposed for shards that it
//! cannot get, for example right after its start. The lease server may begin to refuse at any time,
//! so the check repeats.

use super::KeyedError;
use super::agenda::Alarm;
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::Pending;
use crate::services::leases::{LeaseCall, LeaseReply, LeaseServer};
use crate::types::{Duration, Instant, ProcessName};

/// The interval between checks while the quorum may be lost.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// The normal interval between checks.
const LONG_INTERVAL: Duration = Duration::from_millis(800);

/// Probes the quorum by asking the local lease server for the holder of a lease that nobody holds.
#[derive(Debug, Default)]
pub(super) struct Standing {
    /// Whether the quorum counts as reachable.
    is_good: bool,
    /// Whether the last check has failed. A single failure is no loss of the quorum, because its cause
    /// may be just one late answer.
    has_failed: bool,
    /// Whether something has happened since the last check that may affect the quorum.
    is_suspected: bool,
    /// The cause of the last failure, if the lease server has named one.
    cause: Option<KeyedError>,
    check: Option<Pending<LeaseReply>>,
    checked_at: Option<Instant>,
    alarm: Alarm,
}

impl Standing {
    pub(super) const fn is_good(&self) -> bool {
        self.is_good
    }

    /// Whether the last check has failed, although the quorum may still count as reachable.
    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Returns why this node takes no shards.
    pub(super) fn cause(&self) -> KeyedError {
        self.cause.clone().unwrap_or(KeyedError::NoMajority)
    }

    /// Brings the next check forward.
    pub(super) const fn suspect(&mut self) {
        self.is_suspected = true;
    }

    /// Counts the quorum as lost until the next check passes. Returns whether it was reachable.
    pub(super) const fn on_lease_lost(&mut self) -> bool {
        // The answer to a check in progress may be from before the outage.
        self.check = None;
        core::mem::replace(&mut self.is_good, false)
    }

    /// Handles the answer to a check. The quorum counts as lost after two failures in a row, or at
    /// once if a voter has other options. A change of connections brings the next check forward.
    ///
    /// Returns whether the quorum counts as reachable, if the signal was such an answer.
    pub(super) fn on_signal(&mut self, signal: &Signal) -> Option<bool> {
        self.is_suspected |= matches!(signal, Signal::NodeUp { .. } | Signal::NodeDown { .. });
        let reply = self.check?.answer(signal)?;
        self.cause = match reply {
            Ok(LeaseReply::OtherOptions(voter)) => Some(KeyedError::OtherOptions(voter)),
            _ => None,
        };
        let has_failed = !matches!(reply, Ok(LeaseReply::Free | LeaseReply::Taken(_)));
        self.is_good = !has_failed || self.is_good && !self.has_failed && self.cause.is_none();
        self.has_failed = has_failed;
        self.check = None;
        Some(self.is_good)
    }

    /// Begins a check if one is due. `unheld` is the name of a lease that nobody acquires.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, unheld: &ProcessName) {
        let delay =
            if self.is_suspected || self.has_failed { SHORT_INTERVAL } else { LONG_INTERVAL };
        if self.check.is_none() && self.checked_at.is_none_or(|at| self.alarm.poll(cx, at + delay))
        {
            let call = LeaseCall::Holder(unheld.clone());
            self.check = LeaseServer::on(cx.me().node).call(cx, &call, None).ok();
            self.is_suspected = false;
            self.checked_at = Some(cx.now());
        }
    }
}
