//! What goes wrong between a node and its driver: nodes that die in the middle of a step, and
//! errors of drivers, which tests plant.

use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::Destination;
use partisan_proto::{Action, Duration, Instant, Outbox, Timer};

use super::{Restart, World};
use crate::network::Death;

/// The time of a node's clock at the start of a run, if its driver uses the wall clock. It can be
/// set back by as much.
const WALL_CLOCK_START: Duration = Duration::from_secs(10_000 * 86_400);

/// An error of the driver of every node. Tests plant it, and the checkers must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverError {
    /// The driver gives nodes the time of the wall clock. That can be set, also back.
    WallClock,
    /// The application gets a message from its inbox only after the next step of the node. The node
    /// may have acknowledged the message by then.
    LateInbox,
}

/// What goes wrong. A world without mishaps allocates none of this.
#[derive(Debug, Default)]
pub(super) struct Mishaps {
    error: Option<DriverError>,
    /// The messages that [`DriverError::LateInbox`] holds back, by node.
    late: OrderedMap<usize, Vec<Action>>,
    /// The nodes that die in their next step with several actions. The numbers select the last
    /// action, and say how long the node is away.
    dying: OrderedMap<usize, (usize, Duration)>,
}

impl World {
    /// Plants an error in the driver of every node, for tests of the simulator itself. Call it
    /// before nodes are added, or in [`Scenario::prepare`](crate::Scenario::prepare).
    pub fn plant(&mut self, error: DriverError) {
        self.mishaps.get_or_insert_default().error = Some(error);
    }

    /// Lets a node die in its next step with several actions, after the first of them. `last`
    /// selects the last one that is performed. The node restarts with its stored state after `away`.
    pub fn die_halfway(&mut self, node: usize, last: usize, away: Duration) {
        self.mishaps.get_or_insert_default().dying.insert(node, (last, away));
    }

    /// No node dies in the middle of a step any more.
    pub(super) fn survive_steps(&mut self) {
        if let Some(mishaps) = &mut self.mishaps {
            mishaps.dying.clear();
        }
    }

    /// The time that the driver of a node gives it.
    pub(super) fn time_at(&self, node: usize) -> Instant {
        match &self.mishaps {
            Some(mishaps) if mishaps.error == Some(DriverError::WallClock) => {
                let (ahead, by) = self.clock_error(node);
                let time = self.now + WALL_CLOCK_START;
                if ahead { time + by } else { Instant::ZERO + time.since(Instant::ZERO + by) }
            }
            _ => self.now,
        }
    }

    /// The opposite of [`World::time_at`], for the time at which a node wants to be called.
    fn time_of(&self, node: usize, (at, timer): (Instant, Timer)) -> (Instant, Timer) {
        let left = at.since(self.time_at(node));
        (if at == Instant::FAR_FUTURE { at } else { self.now + left }, timer)
    }

    /// Changes what a node requested, if something goes wrong. Returns how long the node will be
    /// away, if it dies after these actions.
    pub(super) fn go_wrong(&mut self, node: usize, out: &mut Outbox) -> Option<Duration> {
        let wake_at = out.wake_at.map(|wake| self.time_of(node, wake));
        let mishaps = self.mishaps.as_mut()?;
        out.wake_at = wake_at;
        if mishaps.error == Some(DriverError::LateInbox) {
            let is_late = |action: &Action| match action {
                Action::Deliver(delivery) => delivery.destination == Destination::Inbox,
                _ => false,
            };
            let (late, actions) = out.actions.drain(..).partition(is_late);
            out.actions = actions;
            out.actions.extend(mishaps.late.insert(node, late).into_iter().flatten());
        }
        if out.actions.len() < 2 {
            return None;
        }
        let (last, away) = mishaps.dying.remove(&node)?;
        out.actions.truncate(1 + last % (out.actions.len() - 1));
        mishaps.late.remove(&node);
        Some(away)
    }

    /// A node dies, after a part of the actions of a step.
    pub(super) fn die(&mut self, node: usize, away: Duration) {
        self.crash_as(node, Death::Process);
        let how = Restart { keep_state: true, new_address: false };
        self.plan_once(self.now + away, Box::new(move |world| world.restart(node, how)));
    }
}
