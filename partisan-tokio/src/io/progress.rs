//! Detects, from another thread, whether a tokio runtime is lagging or blocked.
//!
//! A busy worker polls timers and sockets once every 61 tasks (`event_interval`), and publishes its
//! metrics at the same moment. With long tasks that is rarer than a lease renewal, so it cannot be
//! the only liveness signal. The second signal is a task leaving the global queue, which a busy
//! worker checks once every 31 tasks on a current-thread runtime. A multi-thread runtime tunes that
//! interval, down to 2 once it has seen long tasks. Tokio exposes nothing between these moments.

use std::time::{Duration, Instant};

use tokio::runtime::Handle;

/// Samples a runtime's metrics. This adds no work to a runtime that keeps up.
#[derive(Debug)]
pub(super) struct Progress {
    runtime: Handle,
    /// The busy time that all workers had published at the last sample.
    busy: Duration,
    /// The length of the global queue after the last sample.
    queued: usize,
    /// When timers and sockets were last seen to be polled.
    polled_at: Instant,
    /// When the runtime last showed any sign of life.
    advanced_at: Instant,
}

/// How far a runtime is behind.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delays {
    /// The time since it polled its timers and sockets.
    pub(super) events: Duration,
    /// The time since its last sign of life.
    pub(super) stall: Duration,
}

impl Progress {
    pub(super) fn new(runtime: Handle) -> Self {
        let now = Instant::now();
        Self { runtime, busy: Duration::ZERO, queued: 0, polled_at: now, advanced_at: now }
    }

    pub(super) fn sample(&mut self) -> Delays {
        let now = Instant::now();
        let metrics = self.runtime.metrics();
        let mut workers = 0..metrics.num_workers();
        let busy = workers.clone().map(|it| metrics.worker_total_busy_duration(it)).sum();
        // An odd count means that the worker is parked. All workers must be parked, because one
        // that wakes up for a long task may leave no worker polling the timers and sockets.
        let is_idle = workers.all(|it| metrics.worker_park_unpark_count(it) % 2 == 1);
        // A worker publishes its busy time when it polls timers and sockets.
        let has_polled = is_idle || busy != self.busy;
        let queued = metrics.global_queue_depth();
        if has_polled {
            self.polled_at = now;
        }
        // A shorter global queue shows that a worker has dequeued a task.
        if has_polled || queued < self.queued {
            self.advanced_at = now;
        }
        self.busy = busy;
        self.queued = queued;
        Delays { events: now - self.polled_at, stall: now - self.advanced_at }
    }

    /// Ensures that the global queue has a task, so that a later sample can see it being dequeued.
    pub(super) fn probe(&mut self) {
        if self.queued == 0 {
            self.runtime.spawn(async {});
            self.queued = 1;
        }
    }
}
