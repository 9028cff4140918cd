//! What supervisors and shards need to know about the driver that runs them.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicBool, Ordering};

use super::stopping::HandoverLimits;
use crate::types::sync::Mutex;
use crate::types::{Random, Seed, Serial};

/// The state that a driver shares with its supervisors. All clones refer to the same state.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct HostStatus(Arc<Status>);

#[derive(Debug)]
struct Status {
    seed: u64,
    drops_late: bool,
    is_stopping: AtomicBool,
    handover_limits: Mutex<HandoverLimits>,
}

impl HostStatus {
    /// `seed` is `Node::supervisor_seed`. `drops_late` says whether the driver may report the exit
    /// of an actor before it has dropped it.
    #[must_use]
    pub fn new(seed: u64, drops_late: bool) -> Self {
        Self(Arc::new(Status {
            seed,
            drops_late,
            is_stopping: AtomicBool::new(false),
            handover_limits: Mutex::new(HandoverLimits::DEFAULT),
        }))
    }

    /// Records that the node spawns no more processes, because it shuts down.
    pub fn on_stop(&self) {
        self.0.is_stopping.store(true, Ordering::Release);
    }

    /// Whether [`HostStatus::on_stop`] was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Ordering::Acquire)
    }

    /// Tells the shards how much time a shutdown has for them.
    pub fn set_handover_limits(&self, limits: HandoverLimits) {
        *self.0.handover_limits.lock() = limits;
    }

    pub(crate) fn handover_limits(&self) -> HandoverLimits {
        *self.0.handover_limits.lock()
    }

    pub(crate) fn drops_late(&self) -> bool {
        self.0.drops_late
    }

    /// The random stream of a supervisor. Without a driver, it depends on the process alone.
    pub(crate) fn random(status: Option<&Self>, process: Serial) -> Random {
        let mut seed = Seed::default();
        seed[..8].copy_from_slice(&status.map_or(0, |status| status.0.seed).to_le_bytes());
        seed[8..16].copy_from_slice(&process.0.to_le_bytes());
        Random::fork(&seed, "backoff")
    }
}
