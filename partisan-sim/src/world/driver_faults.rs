//! Faults between a node and its driver: crashes in the middle of a step, and driver bugs that
//! tests plant.

use partisan_proto::interface::Timer;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::wire::Destination;
use partisan_proto::{Action, Duration, Instant, Outbox};

use super::{Restart, World};
use crate::network::Death;

/// A node's time at the start of a run under [`DriverError::WallClock`]. It is large, so that the
/// clock can be set back by up to this much.
const WALL_CLOCK_START: Duration = Duration::from_secs(10_000 * 86_400);

/// A bug in every node's driver, which tests plant to verify that the checkers find it.
#[doc(alias = "planted driver bug")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverError {
    /// The driver uses the wall clock, which can jump backward, instead of a monotonic clock.
    WallClock,
    /// The application gets a message from its inbox only after the next step of the node. The node
    /// may have acknowledged the message by then.
    LateInbox,
}

/// The active driver faults. A world without any does not allocate this.
#[derive(Debug, Default)]
pub(super) struct DriverFaults {
    error: Option<DriverError>,
    /// The messages that [`DriverError::LateInbox`] holds back, by node.
    late: OrderedMap<usize, Vec<Action>>,
    /// The nodes that will crash during their next step with more than one action. The values are
    /// the selector of the last action to perform, and the downtime.
    mid_step_crashes: OrderedMap<usize, (usize, Duration)>,
}

impl World {
    /// Plants an error in the driver of every node, for tests of the simulator itself. Call it
    /// before nodes are added, or in [`Scenario::prepare`](crate::Scenario::prepare).
    pub fn plant(&mut self, error: DriverError) {
        self.driver_faults.get_or_insert_default().error = Some(error);
    }

    /// Crashes a node partway through its next step that has more than one action.
    ///
    /// `last` selects the last action that is performed: at least one is, and at least one is not.
    /// The node restarts with its persisted state after the downtime `downtime`.
    #[doc(alias = "crash mid-step")]
    pub fn die_halfway(&mut self, node: usize, last: usize, downtime: Duration) {
        self.driver_faults.get_or_insert_default().mid_step_crashes.insert(node, (last, downtime));
    }

    /// Cancels all crashes that [`World::die_halfway`] has scheduled.
    pub(super) fn cancel_mid_step_crashes(&mut self) {
        if let Some(driver_faults) = &mut self.driver_faults {
            driver_faults.mid_step_crashes.clear();
        }
    }

    /// The current time as the node's driver reports it.
    pub(super) fn time_at(&self, node: usize) -> Instant {
        match &self.driver_faults {
            Some(driver_faults) if driver_faults.error == Some(DriverError::WallClock) => {
                let (ahead, by) = self.clock_offset(node);
                let time = self.now + WALL_CLOCK_START;
                if ahead { time + by } else { Instant::ZERO + time.since(Instant::ZERO + by) }
            }
            _ => self.now,
        }
    }

    /// Converts a wake-up time from the node's clock to virtual time, inverting [`World::time_at`].
    fn time_of(&self, node: usize, (at, timer): (Instant, Timer)) -> (Instant, Timer) {
        let left = at.since(self.time_at(node));
        (if at == Instant::FAR_FUTURE { at } else { self.now + left }, timer)
    }

    /// Applies the driver faults to a node's output. Returns the downtime if the node must crash
    /// after the remaining actions.
    pub(super) fn apply_driver_faults(
        &mut self,
        node: usize,
        out: &mut Outbox,
    ) -> Option<Duration> {
        let wake_at = out.wake_at.map(|wake| self.time_of(node, wake));
        let driver_faults = self.driver_faults.as_mut()?;
        out.wake_at = wake_at;

        if driver_faults.error == Some(DriverError::LateInbox) {
            let is_late = |action: &Action| match action {
                Action::Deliver(delivery) => delivery.destination == Destination::Inbox,
                _ => false,
            };
            // Hold back this step's inbox deliveries, and release those of the previous step.
            let (late, actions) = out.actions.drain(..).partition(is_late);
            out.actions = actions;
            out.actions.extend(driver_faults.late.insert(node, late).into_iter().flatten());
        }

        // A crash in mid-step needs one action that is performed and one that is lost.
        if out.actions.len() < 2 {
            return None;
        }
        let (last, downtime) = driver_faults.mid_step_crashes.remove(&node)?;
        out.actions.truncate(1 + last % (out.actions.len() - 1));
        driver_faults.late.remove(&node);
        Some(downtime)
    }

    /// Crashes a node after a truncated step, and schedules its restart.
    pub(super) fn crash_mid_step(&mut self, node: usize, downtime: Duration) {
        self.crash_as(node, Death::Process);
        let how = Restart { keep_state: true, new_address: false };
        self.schedule_fault(self.now + downtime, Box::new(move |world| world.restart(node, how)));
    }
}
