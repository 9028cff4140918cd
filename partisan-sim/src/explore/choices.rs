//! What can happen next in a state, and what follows from it.

use super::machine::Machine;
use super::state::{Lane, State};
use super::steps::{Input, Steps};
use super::{Fault, Order, Scope};

/// One thing that can happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// A message arrives. The number is its place among those on their way.
    Arrival(usize),
    /// A timer fires. The number is its place among the timers.
    Timer(usize),
    /// A fault strikes: a message, a timer or a node.
    Fault(Fault, usize),
}

impl Choice {
    /// The node that takes the step.
    pub(super) fn node(self, state: &State) -> usize {
        match self {
            Self::Timer(place) | Self::Fault(Fault::Delay, place) => {
                state.timers[place].node as usize
            }
            Self::Fault(Fault::Crash | Fault::Restart, node) => node,
            Self::Arrival(place) | Self::Fault(_, place) => state.flight[place].0.to(),
        }
    }
}

/// The choices in a state. Returns whether anything is left to happen without a fault.
pub(super) fn choices(state: &State, scope: &Scope, choices: &mut Vec<Choice>) -> bool {
    choices.clear();
    add_choices(state, scope, choices);
    let steps = choices.iter().filter(|choice| !matches!(choice, Choice::Fault(..))).count();
    if steps == 0 {
        let next = next_timers(state, scope);
        choices.splice(..0, (0..next).map(Choice::Timer));
    }
    let goes_on = choices.iter().any(|choice| !matches!(choice, Choice::Fault(..)));
    if goes_on && is_in_one_order(state, scope) {
        choices.truncate(1);
    }
    goes_on
}

/// Whether the scope has only one order and no faults at this time.
pub(super) fn is_in_one_order(state: &State, scope: &Scope) -> bool {
    let now = u128::from(state.now);
    now < scope.begin.as_nanos() || now >= scope.calm.as_nanos()
}

/// The choices for which no time has to pass.
pub(super) fn add_choices(state: &State, scope: &Scope, choices: &mut Vec<Choice>) {
    let before = choices.len();
    choices.extend(arrivals(state, scope).map(Choice::Arrival));
    let due = state.timers.iter().take_while(|due| due.at <= state.now).count();
    choices.extend((0..due).map(Choice::Timer));
    if scope.order == Order::Sending {
        choices.truncate(before + 1);
    }
    // Where one order counts, only the node whose turn it is can fail, or any node between turns.
    let turn = choices[before..].first().filter(|_| scope.order == Order::Sending);
    let turn = turn.map(|choice| choice.node(state));
    if state.has_faults() && !is_in_one_order(state, scope) {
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
    let mut add = |place| {
        let choice = Choice::Fault(fault, place);
        if state.allows_fault(choice.node(state)) {
            choices.push(choice);
        }
    };
    let nodes = (0..state.nodes.len()).filter(|node| turn.is_none_or(|turn| turn == *node));
    match fault {
        Fault::Loss | Fault::Duplicate => arrivals(state, scope).for_each(add),
        Fault::Overtaking => overtaking(state, scope).for_each(add),
        // Without messages on their way, the next timers fire anyway.
        Fault::Delay if state.flight.is_empty() => {}
        Fault::Delay => (0..next_timers(state, scope)).for_each(add),
        Fault::Crash => nodes.filter(|node| state.is_up(*node)).for_each(&mut add),
        Fault::Restart => nodes.filter(|node| !state.is_up(*node)).for_each(&mut add),
    }
}

/// How many timers fire first, all at the same time.
fn next_timers(state: &State, scope: &Scope) -> usize {
    let next = state.timers.first().filter(|due| u128::from(due.at) <= scope.end.as_nanos());
    next.map_or(0, |next| state.timers.partition_point(|due| due.at <= next.at))
}

/// The messages that can arrive next without a fault.
fn arrivals<'a>(state: &'a State, scope: &Scope) -> impl Iterator<Item = usize> + 'a {
    let flight = &state.flight;
    let order = scope.order;
    let can_arrive = move |place: &usize| {
        let message = flight[*place];
        let mut earlier = earlier(state, *place, order);
        if order == Order::Any {
            !earlier.any(|other| other == message)
        } else {
            earlier.next().is_none()
        }
    };
    (0..flight.len()).filter(can_arrive)
}

/// The messages that can overtake earlier ones on other connections.
fn overtaking<'a>(state: &'a State, scope: &Scope) -> impl Iterator<Item = usize> + 'a {
    let order = scope.order;
    let can_overtake = move |place: &usize| {
        let lane = state.flight[*place].0;
        let mut any = false;
        let is_first = earlier(state, *place, order).inspect(|_| any = true).all(|m| m.0 != lane);
        is_first && any
    };
    (0..state.flight.len()).filter(can_overtake)
}

/// The messages that the order has before the one at this place.
fn earlier(state: &State, place: usize, order: Order) -> impl Iterator<Item = (Lane, u32)> + '_ {
    let pair = state.flight[place].0.pair();
    let earlier = state.flight[..place].iter().rev().copied();
    earlier.take_while(move |other| order == Order::Sending || other.0.pair() == pair)
}

/// Lets it happen. Returns the numbers of the node and of the effect, if a node took a step.
pub(super) fn perform<M: Machine>(
    state: &mut State,
    choice: Choice,
    steps: &mut Steps<'_, M>,
) -> Option<(usize, u32)> {
    let node = choice.node(state);
    if let Choice::Fault(..) = choice {
        state.use_fault(node);
    }
    let message = |(lane, message): (Lane, u32)| Input::Message(lane.from(), message);
    let input = match choice {
        Choice::Arrival(place) | Choice::Fault(Fault::Overtaking, place) => {
            message(state.flight.remove(place))
        }
        Choice::Timer(place) | Choice::Fault(Fault::Delay, place) => {
            let due = state.timers.remove(place);
            state.now = state.now.max(due.at);
            Input::Message(node, due.message)
        }
        Choice::Fault(Fault::Duplicate, place) => message(state.flight[place]),
        Choice::Fault(Fault::Loss, place) => {
            let (lane, lost) = state.flight.remove(place);
            let instead = steps.machine.instead_of(steps.messages.get(lost))?;
            Input::Message(lane.from(), steps.messages.number(instead))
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
