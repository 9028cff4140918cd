//! The search: breadth first, so the first counterexample is a shortest one.

use std::collections::VecDeque;

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use super::choices::{Choice, choices, is_outside_window, perform};
use super::conversation::Conversation;
use super::independence::Independence;
use super::machine::{Machine, Nodes};
use super::state::{MAX_FAULTS, MAX_NODES, State, distributions};
use super::steps::{Input, Steps};
use super::{Covered, Explored, Fault, Order, Scope};

/// How a state was reached: the index of its predecessor, and of the choice taken there. For an
/// initial state, it is [`INITIAL`] and the index among the initial states.
type Origin = (u32, u32);
const INITIAL: u32 = u32::MAX;

/// The memory per visited state, in bytes: its entry in the hash set, and its origin.
const BYTES_PER_STATE: usize = 18 + size_of::<Origin>();
/// The memory per memoized node step, in bytes. This is roughly the value measured for clusters,
/// which have the largest node states.
const BYTES_PER_STEP: usize = 1_000;

struct Search<'a, M: Machine> {
    scope: &'a Scope,
    steps: Steps<'a, M>,
    independence: Independence,
    visited: HashSet<u64, FixedState>,
    origins: Vec<Origin>,
    /// The packed states that have not been expanded yet, with their indexes.
    frontier: VecDeque<(u32, Box<[u32]>)>,
    /// The total size of these states, in bytes.
    frontier_bytes: usize,
    explored: Explored,
}

/// Explores every run of a protocol within a scope.
///
/// # Panics
/// If the protocol has no nodes or more than 7, if the scope has more than 15 faults, or if a node
/// sends to one that does not exist.
#[must_use]
pub fn explore<M: Machine>(machine: &M, scope: &Scope) -> Explored {
    let began = std::time::Instant::now();
    let count = machine.nodes();
    assert!((1..=MAX_NODES).contains(&count), "between 1 and {MAX_NODES} nodes, not {count}");
    assert!(scope.faults <= MAX_FAULTS, "at most {MAX_FAULTS} faults");

    let mut search = Search {
        scope,
        steps: Steps::new(machine, scope.order),
        independence: Independence::default(),
        visited: HashSet::default(),
        origins: Vec::new(),
        frontier: VecDeque::new(),
        frontier_bytes: 0,
        explored: Explored::default(),
    };
    search.run();

    let mut explored = search.explored;
    explored.states = search.origins.len() as u64;
    explored.node_steps = search.steps.len() as u64;
    explored.seconds = began.elapsed().as_secs_f64();
    explored
}

/// Returns the states in which all nodes have just started, and any violation during startup.
///
/// With partial-order reduction there is one state for each way to split the fault budget among the
/// nodes, because a budget per node makes faults at different nodes independent.
pub(super) fn initial_states<M: Machine>(
    scope: &Scope,
    steps: &mut Steps<'_, M>,
) -> (Vec<State>, Option<String>) {
    let count = steps.machine.nodes();
    let mut state = State { up: (1 << count) - 1, ..State::default() };
    let mut failure = None;
    for node in 0..count {
        let effect = steps.take(&mut state, node, Input::Start);
        failure = failure.or_else(|| steps.effect(effect).failure.clone());
    }
    let faults = if is_reduced(scope) {
        distributions(scope.faults, count)
    } else {
        // All nodes share one budget, which is stored in the top four bits.
        vec![(scope.faults as u32) << (4 * MAX_NODES)]
    };
    (faults.into_iter().map(|faults| State { faults, ..state.clone() }).collect(), failure)
}

/// Whether partial-order reduction applies. A delay advances the clock of all nodes, so no steps
/// are independent if delays are allowed.
fn is_reduced(scope: &Scope) -> bool {
    !scope.every_moment && scope.order == Order::Connection && !scope.kinds.contains(&Fault::Delay)
}

impl<M: Machine> Search<'_, M> {
    fn run(&mut self) {
        let (initial, failure) = initial_states(self.scope, &mut self.steps);
        for (number, state) in initial.iter().enumerate() {
            if self.visit(state, (INITIAL, number as u32), failure.clone()) {
                return;
            }
        }

        let mut possible = Vec::new();
        let mut last_of_level = initial.len() as u32 - 1;
        while let Some((number, packed)) = self.frontier.pop_front() {
            self.frontier_bytes -= size_of_val(&*packed);
            // The first state of a new breadth-first level: that whole level is enqueued by now.
            if number > last_of_level {
                last_of_level = self.origins.len() as u32 - 1;
                self.explored.depth += 1;
            }

            let state = State::unpack(&packed);
            // A state in which only faults are enabled is final.
            if !choices(&state, self.scope, &mut possible)
                && let Err(text) = self.steps.machine.check_end(&self.nodes(&state))
            {
                return self.record_counterexample(number, text);
            }

            // Visit the successors. The mask has one bit for each node.
            let expanded_nodes = self.nodes_to_expand(&state, &possible);
            for (index, choice) in possible.iter().enumerate() {
                if expanded_nodes >> choice.node(&state) & 1 == 0 {
                    continue;
                }
                let mut next = state.clone();
                let node_and_effect = perform(&mut next, *choice, &mut self.steps);
                self.explored.transitions += 1;
                let failure = node_and_effect
                    .and_then(|(_, effect)| self.steps.effect(effect).failure.clone());
                if self.visit(&next, (number, index as u32), failure) {
                    return;
                }
            }

            if self.has_reached_limit() {
                self.explored.covered = Covered::UpToLimit;
                return;
            }
        }

        self.explored.covered = Covered::Everything;
    }

    /// Returns the bit set of nodes whose choices to explore in this state.
    fn nodes_to_expand(&mut self, state: &State, possible: &[Choice]) -> u32 {
        // A timer that advances the clock is dependent on every other step.
        let takes_no_time = !state.in_flight.is_empty() || state.is_timer_due();
        if takes_no_time && is_reduced(self.scope) && !is_outside_window(state, self.scope) {
            self.independence.persistent_set(state, self.scope, &mut self.steps, possible)
        } else {
            u32::MAX
        }
    }

    /// Checks a state and enqueues it if it is new. Returns whether it is a counterexample.
    fn visit(&mut self, state: &State, origin: Origin, failure: Option<String>) -> bool {
        // A step that failed is a counterexample even if it leads to a state that was visited.
        let wrong = match failure {
            None if !self.visited.insert(state.hash()) => return false,
            None => self.steps.machine.check(&self.nodes(state)).err(),
            failure => failure,
        };
        let number = self.origins.len() as u32;
        self.origins.push(origin);
        if let Some(text) = wrong {
            self.record_counterexample(number, text);
            return true;
        }
        let packed = state.pack();
        self.frontier_bytes += size_of_val(&*packed);
        self.frontier.push_back((number, packed));
        let bytes = self.bytes();
        self.explored.bytes = self.explored.bytes.max(bytes);
        false
    }

    fn nodes(&self, state: &State) -> Nodes<'_, M::Node> {
        let states = state.nodes.iter().enumerate();
        let states =
            states.map(|(node, number)| (self.steps.nodes.get(*number), state.is_up(node)));
        Nodes { states: states.collect() }
    }

    fn bytes(&self) -> usize {
        let frontier = self.frontier_bytes + self.frontier.len() * 24;
        let known = self.steps.len() * BYTES_PER_STEP + self.independence.bytes();
        self.origins.len() * BYTES_PER_STATE + frontier + known
    }

    fn has_reached_limit(&self) -> bool {
        self.origins.len() >= self.scope.max_states || self.bytes() >= self.scope.max_bytes
    }

    /// Follows the origins from state `number` back to an initial state, and replays that run.
    fn record_counterexample(&mut self, number: u32, wrong: String) {
        let mut path = Vec::new();
        let mut at = number;
        let first = loop {
            let (before, choice) = self.origins[at as usize];
            if before == INITIAL {
                break choice;
            }
            path.push(choice);
            at = before;
        };
        path.reverse();

        self.explored.covered = Covered::UpToCounterexample;
        self.explored.counterexample =
            Some(Conversation::replay(self.steps.machine, self.scope, (first, &path), wrong));
    }
}

/// The choice with this number in a state.
pub(super) fn choice_at(state: &State, scope: &Scope, number: u32) -> Choice {
    let mut possible = Vec::new();
    choices(state, scope, &mut possible);
    possible[number as usize]
}
