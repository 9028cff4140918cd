//! A timeout that does not count a pause of the node.
//!
//! The group server holds a first read back for a few seconds, and then answers it. After a pause of the
//! whole node, that answer and an ordinary timeout would both be due, and the timeout could win. So such a
//! request counts its time in short steps, and a pause of any length uses up only one of them. A
//! driver that is less than a step late is running, so that delay counts.

use crate::types::Duration;

/// It is shorter than the margin between the server's longest wait and the shortest timeout.
const STEP: Duration = Duration::from_millis(250);

/// The time for which the node must still run before a call times out. The driver makes the call
/// without a timeout, waits for each step in turn, and cancels the call when there is none left.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct RunningTimeout {
    total: Duration,
    left: Duration,
}

impl RunningTimeout {
    pub(super) const fn new(timeout: Duration) -> Self {
        Self { total: timeout, left: timeout }
    }

    /// Discards the time so far, because the node's first join has held the request back.
    pub(crate) const fn restart(&mut self) {
        self.left = self.total;
    }

    /// How long to wait next, from now, if the last step ended `late` ago. `None` if the call has timed out.
    pub fn next_step(&mut self, late: Duration) -> Option<Duration> {
        if late < STEP {
            self.left = self.left.saturating_sub(late);
        }
        let step = self.left.min(STEP);
        self.left -= step;
        (!step.is_zero()).then_some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_add_up_to_the_timeout() {
        let mut timeout = RunningTimeout::new(2 * STEP + STEP / 2);
        let steps = [(); 4].map(|()| timeout.next_step(Duration::ZERO));
        assert_eq!(steps, [Some(STEP), Some(STEP), Some(STEP / 2), None]);
    }

    #[test]
    fn a_late_turn_counts_and_a_pause_does_not() {
        let mut timeout = RunningTimeout::new(3 * STEP);
        let steps = [Duration::ZERO, 100 * STEP, STEP / 4, Duration::ZERO];
        let steps = steps.map(|late| timeout.next_step(late));
        assert_eq!(steps, [Some(STEP), Some(STEP), Some(STEP * 3 / 4), None]);
    }
}
