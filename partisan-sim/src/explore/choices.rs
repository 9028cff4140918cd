//! The transitions that are enabled in a state, and how to apply them.

use super::machine::Machine;
use super::state::{Lane, State};
use super::steps::{Input, Steps};
use super::{Fault, Order, Scope};

/// One enabled transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// A message arrives. The value is its index in [`State::in_flight`].
    Arrival(usize),
    /// A timer fires. The value is its index in [`State::timers`].
    Timer(usize),
    /// A fault occurs. The value is the index of a message, a timer or a node, as the fault needs.
    Fault(Fault, usize),
}

impl Choice {
    /// The node that takes the step.
    pub(super) fn node(self, state: &State) -> usize {
        match self {
            Self::Timer(index) | Self::Fault(Fault::Delay, index) => {
                state.timers[index].node as usize
            }
            Self::Fault(Fault::Crash | Fault::Restart, node) => node,
            Self::Arrival(index) | Self::Fault(_, index) => state.in_flight[index].0.to(),
        }
    }
}

/// Collects the enabled choices of a state. Returns whether any of them is not a fault.
pub(super) fn choices(state: &State, scope: &Scope, choices: &mut Vec<Choice>) -> bool {
    choices.clear();
    add_choices(state, scope, choices);
    let steps = choices.iter().filter(|choice| !matches!(choice, Choice::Fault(..))).count();
    if steps == 0 {
        // No step is enabled at the current time, so the earliest timers advance the clock.
        let next = next_timers(state, scope);
        choices.splice(..0, (0..next).map(Choice::Timer));
    }
    let has_step = choices.iter().any(|choice| !matches!(choice, Choice::Fault(..)));
    if has_step && is_outside_window(state, scope) {
        choices.truncate(1);
    }
    has_step
}

/// Whether the state is outside the scope's exploration window: one order only, and no faults.
pub(super) fn is_outside_window(state: &State, scope: &Scope) -> bool {
    let now = u128::from(state.now);
    now < scope.begin.as_nanos() || now >= scope.calm.as_nanos()
}

/// Appends the choices that are enabled without advancing the clock.
pub(super) fn add_choices(state: &State, scope: &Scope, choices: &mut Vec<Choice>) {
    let before = choices.len();
    choices.extend(arrivals(state, scope).map(Choice::Arrival));
    let due = state.timers.iter().take_while(|due| due.at <= state.now).count();
    choices.extend((0..due).map(Choice::Timer));
    if scope.order == Order::Sending {
        choices.truncate(before + 1);
    }
    // With `Order::Sending`, only the node that takes the next step can crash or restart. If no
    // step is pending, any node can.
    let turn = choices[before..].first().filter(|_| scope.order == Order::Sending);
    let turn = turn.map(|choice| choice.node(state));
    if state.has_fault_budget() && !is_outside_window(state, scope) {
        for fault in &scope.kinds {
            add_faults(state, scope, (*fault, turn), choices);
        }
    }
}

fn add_faults(
    state: &State,
    scope: &Scope,
    (fault, turn): (Fault, Option<usize>),
    choices: &mut Vec<Choice>,
) {
    let mut add = |index| {
        let choice = Choice::Fault(fault, index);
        if state.allows_fault(choice.node(state)) {
            choices.push(choice);
        }
    };
    let nodes = (0..state.nodes.len()).filter(|node| turn.is_none_or(|turn| turn == *node));
    match fault {
        Fault::Loss | Fault::Duplicate => arrivals(state, scope).for_each(add),
        Fault::Overtaking => overtaking(state, scope).for_each(add),
        // With no message in flight, the next timers fire anyway, so a delay adds nothing.
        Fault::Delay if state.in_flight.is_empty() => {}
        Fault::Delay => (0..next_timers(state, scope)).for_each(add),
        Fault::Crash => nodes.filter(|node| state.is_up(*node)).for_each(&mut add),
        Fault::Restart => nodes.filter(|node| !state.is_up(*node)).for_each(&mut add),
    }
}

/// Returns how many timers share the earliest deadline, or 0 if it is beyond the scope's end.
fn next_timers(state: &State, scope: &Scope) -> usize {
    let next = state.timers.first().filter(|due| u128::from(due.at) <= scope.end.as_nanos());
    next.map_or(0, |next| state.timers.partition_point(|due| due.at <= next.at))
}

/// The messages that can arrive next without a fault.
fn arrivals<'a>(state: &'a State, scope: &Scope) -> impl Iterator<Item = usize> + 'a {
    let in_flight = &state.in_flight;
    let order = scope.order;
    let can_arrive = move |index: &usize| {
        let message = in_flight[*index];
        let mut earlier = earlier(state, *index, order);
        if order == Order::Any {
            // Identical messages lead to the same state, so only the first is a choice.
            !earlier.any(|other| other == message)
        } else {
            earlier.next().is_none()
        }
    };
    (0..in_flight.len()).filter(can_arrive)
}

/// The messages that can overtake earlier ones on other connections.
fn overtaking<'a>(state: &'a State, scope: &Scope) -> impl Iterator<Item = usize> + 'a {
    let order = scope.order;
    let can_overtake = move |index: &usize| {
        let (lane, _) = state.in_flight[*index];
        let mut has_earlier = false;
        let is_first_on_lane = earlier(state, *index, order)
            .inspect(|_| has_earlier = true)
            .all(|(other_lane, _)| other_lane != lane);
        is_first_on_lane && has_earlier
    };
    (0..state.in_flight.len()).filter(can_overtake)
}

/// The in-flight messages that precede the one at `index` under `order`.
fn earlier(state: &State, index: usize, order: Order) -> impl Iterator<Item = (Lane, u32)> + '_ {
    let pair = state.in_flight[index].0.pair();
    let earlier = state.in_flight[..index].iter().rev().copied();
    earlier.take_while(move |other| order == Order::Sending || other.0.pair() == pair)
}

/// Applies a choice. Returns the node and the index of the effect, if a node took a step.
pub(super) fn perform<M: Machine>(
    state: &mut State,
    choice: Choice,
    steps: &mut Steps<'_, M>,
) -> Option<(usize, u32)> {
    let node = choice.node(state);
    if let Choice::Fault(..) = choice {
        state.spend_fault(node);
    }

    let message = |(lane, message): (Lane, u32)| Input::Message(lane.from(), message);
    let input = match choice {
        Choice::Arrival(index) | Choice::Fault(Fault::Overtaking, index) => {
            message(state.in_flight.remove(index))
        }
        Choice::Timer(index) | Choice::Fault(Fault::Delay, index) => {
            let due = state.timers.remove(index);
            state.now = state.now.max(due.at);
            Input::Message(node, due.message)
        }
        Choice::Fault(Fault::Duplicate, index) => message(state.in_flight[index]),
        Choice::Fault(Fault::Loss, index) => {
            let (lane, lost) = state.in_flight.remove(index);
            // Unless the protocol substitutes a message for the lost one, no node takes a step.
            let instead = steps.machine.instead_of(steps.messages.get(lost))?;
            Input::Message(lane.from(), steps.messages.intern(instead))
        }
        Choice::Fault(Fault::Crash, _) => {
            state.up &= !(1 << node);
            state.timers.retain(|due| due.node as usize != node);
            Input::Crash
        }
        Choice::Fault(Fault::Restart, _) => {
            state.up |= 1 << node;
            Input::Restart
        }
    };

    let input = match input {
        Input::Message(from, message) if !state.is_up(node) => {
            Input::MessageWhileDown(from, message)
        }
        other => other,
    };
    Some((node, steps.take(state, node, input)))
}
