//! A counterexample trace: each step of a node, with the messages that it receives and sends.

use std::collections::VecDeque;
use std::fmt;

use partisan_proto::Instant;
use partisan_proto::internals::types::ordered::OrderedMap;

use super::choices::{Choice, perform};
use super::machine::Machine;
use super::search::{choice_at, initial_states};
use super::state::{Lane, State};
use super::steps::Steps;
use super::{Fault, Scope};
use crate::picture::{Message, Picture, Seen};

/// One step of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The virtual time. Messages have no latency.
    pub at: Instant,
    /// The node that takes the step; for a lost message its receiver.
    pub node: usize,
    /// The fault, if the step is one.
    pub fault: Option<Fault>,
    /// The sender of the message that arrives or is lost, and the message. A timer's message comes
    /// from the node itself. `None` if the node starts or crashes.
    pub message: Option<(usize, String)>,
    /// The messages that the node sends, with their receivers.
    pub sent: Vec<(usize, String)>,
}

impl Moment {
    /// Whether a timer fires and the node sends nothing. [`Conversation`] omits such steps.
    fn is_idle(&self) -> bool {
        let is_timer = self.message.as_ref().is_some_and(|(from, _)| *from == self.node);
        is_timer && self.fault.is_none() && self.sent.is_empty()
    }
}

/// A counterexample: the trace of a run that violates a property.
#[doc(alias("trace", "counterexample"))]
#[derive(Clone, Debug)]
pub struct Conversation {
    /// The violation at the end of the run.
    pub wrong: String,
    /// The steps, from [`Scope::begin`] on.
    pub moments: Vec<Moment>,
    /// The data for the space-time diagram.
    seen: Seen,
    nodes: usize,
}

impl Conversation {
    /// Replays the run that starts in initial state `first` and takes the choices in `path`.
    pub(super) fn replay<M: Machine>(
        machine: &M,
        scope: &Scope,
        (first, path): (u32, &[u32]),
        wrong: String,
    ) -> Self {
        let mut steps = Steps::new(machine, scope.order);
        let mut state = initial_states(scope, &mut steps).0.swap_remove(first as usize);
        let mut builder = TraceBuilder::default();

        let is_traced = |state: &State| u128::from(state.now) >= scope.begin.as_nanos();
        if is_traced(&state) {
            (0..machine.nodes()).for_each(|node| builder.record_start(node, &state, &steps));
        }
        for number in path {
            let choice = choice_at(&state, scope, *number);
            let message = message_of(&state, choice);
            let node_and_effect = perform(&mut state, choice, &mut steps);
            if is_traced(&state) {
                builder.record_step(&state, choice, message, node_and_effect, &steps);
            }
        }

        let TraceBuilder { moments, seen, .. } = builder;
        Self { wrong, moments, seen, nodes: machine.nodes() }
    }

    /// The number of faults in the run.
    #[must_use]
    pub fn faults(&self) -> usize {
        self.moments.iter().filter(|moment| moment.fault.is_some()).count()
    }

    /// A space-time diagram of the run.
    #[must_use]
    pub fn picture(&self) -> Picture {
        self.seen.picture_of_steps(self.nodes)
    }
}

impl fmt::Display for Conversation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, moment) in self.moments.iter().enumerate() {
            if !moment.is_idle() {
                writeln!(f, "{:>4}  {moment}", number + 1)?;
            }
        }
        write!(f, "wrong: {}", self.wrong)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node;
        match (&self.message, self.fault) {
            (Some((from, message)), fault) if *from == node => {
                write!(f, "n{node}: its timer says {message}")?;
                f.write_str(if fault.is_some() { " (FAULT: messages are late)" } else { "" })?;
            }
            (Some((from, message)), fault) => {
                write!(f, "n{node} <- n{from}: {message}")?;
                f.write_str(match fault {
                    Some(Fault::Loss) => " (FAULT: lost)",
                    Some(Fault::Overtaking) => " (FAULT: it overtakes others)",
                    Some(Fault::Duplicate) => " (FAULT: it will come again)",
                    _ => "",
                })?;
            }
            (None, Some(Fault::Crash)) => write!(f, "n{node} crashes (FAULT)")?,
            (None, Some(_)) => write!(f, "n{node} starts again (FAULT)")?,
            (None, None) => write!(f, "n{node} starts")?,
        }

        let sent = self.sent.iter().map(|(to, message)| format!("n{to}: {message}"));
        let sent: Vec<_> = sent.collect();
        if sent.is_empty() { Ok(()) } else { write!(f, "; tells {}", sent.join(", ")) }
    }
}

/// Builds the trace while a run is replayed.
#[derive(Default)]
struct TraceBuilder {
    moments: Vec<Moment>,
    /// The data for the space-time diagram.
    seen: Seen,
    /// The messages in flight, with their indexes in `seen.messages`.
    in_flight: OrderedMap<(Lane, u32), VecDeque<usize>>,
}

impl TraceBuilder {
    fn record_start<M: Machine>(&mut self, node: usize, state: &State, steps: &Steps<'_, M>) {
        let in_flight = state.in_flight.iter().filter(|(lane, _)| lane.from() == node);
        let sent: Vec<_> = in_flight.copied().collect();
        let moment = Moment { at: Instant::ZERO, node, fault: None, message: None, sent: vec![] };
        let is_crash = false;
        self.record_start_or_crash(node, is_crash);
        self.push(moment, &sent, steps);
    }

    /// Marks in the diagram that a node starts or crashes in the current step.
    fn record_start_or_crash(&mut self, node: usize, is_crash: bool) {
        let now = self.time();
        self.seen.lives.push((node, now, is_crash));
    }

    /// Records a choice that has just been applied. `message` is the lane and the index of the
    /// message that it concerns. `node_and_effect` is the result of [`perform`]: the node that took
    /// a step and the index of its effect, or `None` if a message was lost without any step.
    fn record_step<M: Machine>(
        &mut self,
        state: &State,
        choice: Choice,
        message: Option<(Lane, u32)>,
        node_and_effect: Option<(usize, u32)>,
        steps: &Steps<'_, M>,
    ) {
        let fault = if let Choice::Fault(fault, _) = choice { Some(fault) } else { None };
        // The loss of a message is attributed to its receiver.
        let receiver = message.map(|(lane, _)| lane.to());
        let node = node_and_effect.map(|(node, _)| node).or(receiver).unwrap_or_default();
        let now = self.time();

        // End the message's arrow in the diagram. A lost message never arrives, and a duplicated
        // one stays in flight.
        if let Some(message) = message
            && let Some(indexes) = self.in_flight.get_mut(&message)
            && let Some(index) = indexes.front().copied()
        {
            if fault != Some(Fault::Loss) {
                self.seen.messages[index].arrived = Some((node, now));
            }
            if fault != Some(Fault::Duplicate) {
                indexes.pop_front();
            }
        }

        if let Some(Fault::Crash | Fault::Restart) = fault {
            let is_crash = fault == Some(Fault::Crash);
            self.record_start_or_crash(node, is_crash);
        }

        let received = message.map(|(lane, message)| (lane.from(), name(steps, message)));
        let at = Instant::from_nanos(state.now);
        let moment = Moment { at, node, fault, message: received, sent: Vec::new() };
        let sent =
            node_and_effect.map(|(_, effect)| &steps.effect(effect).sent[..]).unwrap_or_default();
        self.push(moment, sent, steps);
    }

    /// Appends a step to the trace, and starts an arrow for each message that it sends.
    fn push<M: Machine>(&mut self, moment: Moment, sent: &[(Lane, u32)], steps: &Steps<'_, M>) {
        let now = self.time();
        let names = sent.iter().map(|(lane, message)| (lane.to(), name(steps, *message))).collect();
        for (lane, message) in sent {
            let index = self.seen.messages.len();
            self.in_flight.entry((*lane, *message)).or_default().push_back(index);
            let name = name(steps, *message);
            self.seen.messages.push(Message { from: lane.from(), sent: now, arrived: None, name });
        }
        self.moments.push(Moment { sent: names, ..moment });
    }

    /// In the picture each step takes one unit of time.
    fn time(&self) -> Instant {
        Instant::from_millis(self.moments.len() as u64)
    }
}

fn name<M: Machine>(steps: &Steps<'_, M>, message: u32) -> String {
    format!("{:?}", steps.messages.get(message))
}

/// The message that a choice concerns, and its lane. A timer's message comes from the node itself.
fn message_of(state: &State, choice: Choice) -> Option<(Lane, u32)> {
    match choice {
        Choice::Arrival(index)
        | Choice::Fault(Fault::Loss | Fault::Duplicate | Fault::Overtaking, index) => {
            Some(state.in_flight[index])
        }
        Choice::Timer(index) | Choice::Fault(Fault::Delay, index) => {
            let due = state.timers[index];
            Some((Lane::new(due.node as usize, due.node as usize, 0), due.message))
        }
        Choice::Fault(Fault::Crash | Fault::Restart, _) => None,
    }
}
