//! Checks that every exit signal has a cause: a process exit, an explicit `exit` call (Erlang's
//! `exit/2`), a lost session, or a lane that may have lost a message.

use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::types::{Serial, Target};
use partisan_proto::{Action, Event, ExitReason, ProcessId, Signal};

use super::{Truth, id, local, may_be};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// A process is terminated or receives an exit signal only because another process exited, a signal
/// was sent to it, or a session or a lane with messages was lost. A signal to a process from before a
/// node's restart never reaches a process that was spawned after it.
#[derive(Debug)]
pub struct Exits {
    truth: Truth,
    /// All exit reasons seen so far.
    reasons: OrderedSet<ExitReason>,
    /// The exit signals that were sent: reason, target and sender.
    sent: OrderedSet<(ExitReason, Target, ProcessId)>,
}

impl Exits {
    /// Creates a checker that compares against this ground truth.
    #[must_use]
    pub const fn new(truth: Truth) -> Self {
        Self { truth, reasons: OrderedSet::new(), sent: OrderedSet::new() }
    }

    fn was_sent(&self, to: ProcessId, reason: &ExitReason, from: Option<ProcessId>) -> bool {
        self.sent.iter().any(|(why, target, by)| {
            why == reason && may_be(target, to) && from.is_none_or(|from| from == *by)
        })
    }

    /// Whether this exit signal has a cause.
    fn allows(&self, world: &World, node: usize, signal: Exit<'_>) -> bool {
        let Exit { to, from, reason } = signal;
        let known = self.truth.known();
        let is_absent = *reason == ExitReason::NoProcess && !known.is_running(from);
        let lost = *reason == ExitReason::NoConnection
            && from.node != id(world, node)
            && (!known.is_up(world, node, from.node)
                || known.lost_since(node, from.node, 0)
                || known.is_dropping(node, from.node)
                || known.broken_lanes.has_broken_link(to, from));
        let ended = known.has_exited_with(&from.into(), reason);
        is_absent || lost || ended || self.was_sent(to, reason, Some(from))
    }

    /// Whether there is a cause for terminating a process with this reason.
    fn may_end(&self, to: ProcessId, reason: &ExitReason) -> bool {
        let by_anyone = None;
        let killed =
            *reason == ExitReason::Killed && self.was_sent(to, &ExitReason::Kill, by_anyone);
        // The process was linked to one that does not exist or cannot be reached.
        let general = matches!(reason, ExitReason::NoProcess | ExitReason::NoConnection);
        killed || general || self.reasons.contains(reason) || self.was_sent(to, reason, by_anyone)
    }
}

struct Exit<'a> {
    to: ProcessId,
    from: ProcessId,
    reason: &'a ExitReason,
}

impl Checker for Exits {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let here = |serial: Serial| local(world, step.node, serial);

        // Record the reasons with which processes exit, and the exit signals that they send.
        if let Some(Event::Process { process, act }) = step.told {
            match &**act {
                ProcessAct::Ended(reason) => _ = self.reasons.insert(reason.clone()),
                ProcessAct::Exit { target, reason } => {
                    self.sent.insert((reason.clone(), target.clone(), here(*process)));
                }
                _ => {}
            }
        }

        // Every exit signal and exit must have a cause.
        for action in step.actions {
            let (has_cause, process) = match action {
                Action::Signal { process, signal: Signal::Exit { from, reason } } => {
                    let signal = Exit { to: here(*process), from: *from, reason };
                    (self.allows(world, step.node, signal), process)
                }
                Action::End { process, reason } => {
                    let has_cause = self.may_end(here(*process), reason);
                    self.reasons.insert(reason.clone());
                    (has_cause, process)
                }
                _ => continue,
            };
            if !has_cause {
                let text = format!("{:?}: {action:?} has no cause", here(*process));
                found.push(Violation::new(ViolationKind::Exit, step.now, Some(step.node), text));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use partisan_proto::{Duration, NodeId, Notification};

    use super::*;
    use crate::WorldOptions;
    use crate::world::Happened;

    #[test]
    fn dropped_messages_excuse_a_broken_link_only_to_their_node_and_only_in_their_step() {
        let mut world = World::new(WorldOptions::default());
        world.add_nodes(2);
        world.join(1, 0);
        world.run_for(Duration::from_secs(5));
        let [to, from] = [0, 1].map(|node| local(&world, node, Serial(1)));
        let mut truth = Truth::default();
        let exits = Exits::new(truth.clone());

        for dropped_for in [None, Some(NodeId::from_u64(7)), Some(from.node), None] {
            let notify = |node| Action::Notify(Notification::MessagesDropped { node, count: 1 });
            let actions = &Vec::from_iter(dropped_for.map(notify));
            let now = world.now();
            let step =
                Step { now, node: 0, happened: Happened::Wake, told: None, actions, wake_at: None };
            truth.on_step(&step, &world, &mut Vec::new());

            let exit = Exit { to, from, reason: &ExitReason::NoConnection };
            assert_eq!(exits.allows(&world, 0, exit), dropped_for == Some(from.node));
        }
    }
}
