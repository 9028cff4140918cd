//! Partial-order reduction with persistent sets (Godefroid 1996).
//!
//! Steps of different nodes commute, because a step only changes its own node, pops one of that
//! node's incoming queues, and appends to other queues. Order matters only if a node could receive
//! either of two messages first.
//!
//! Consider a set of nodes in which every incoming queue that the other nodes could append to,
//! before the set takes a step, is already nonempty. Whatever the others do, the set has the same
//! choices. Exploring only those choices therefore misses no run, up to the order of independent
//! steps: they are a persistent set.

use foldhash::fast::FixedState;
use hashbrown::{HashMap, HashSet};

use super::Scope;
use super::choices::{Choice, add_choices, perform};
use super::machine::Machine;
use super::state::{MAX_NODES, State};
use super::steps::Steps;

/// The maximum number of states of the other nodes to search. Beyond it, a set counts as dependent.
const MAX_LOOKAHEAD_STATES: usize = 256;

/// Memoizes independence checks, keyed by a hash of the part of the state that they depend on.
#[derive(Debug, Default)]
pub(super) struct Independence {
    known: HashMap<u64, bool, FixedState>,
}

impl Independence {
    /// The approximate memory use of the cache, in bytes.
    pub(super) fn bytes(&self) -> usize {
        // An entry takes 16 bytes with padding, and one control byte.
        self.known.capacity() * 17
    }

    /// Returns the bit set of nodes whose choices to explore: a persistent set, or else all nodes.
    pub(super) fn persistent_set<M: Machine>(
        &mut self,
        state: &State,
        scope: &Scope,
        steps: &mut Steps<'_, M>,
        choices: &[Choice],
    ) -> u32 {
        let mut count = [0; MAX_NODES];
        let mut active = 0u32;
        let mut can_step = 0u32;
        for choice in choices {
            let node = choice.node(state);
            count[node] += 1;
            active |= 1 << node;
            can_step |= u32::from(!matches!(choice, Choice::Fault(..))) << node;
        }

        // A candidate is a proper subset of the nodes with choices, and can step without a fault.
        let all = 1..1u32 << state.nodes.len();
        let mut sets: Vec<(usize, u32)> = all
            .filter(|set| set & !active == 0 && *set != active && set & can_step != 0)
            .map(|set| (members(set).map(|node| count[node]).sum(), set))
            .collect();

        // Prefer the set with the fewest choices, because it yields the fewest successor states.
        sets.sort_unstable();
        let first =
            sets.into_iter().find(|(_, set)| self.is_independent(state, *set, scope, steps));
        first.map_or(u32::MAX, |(_, set)| set)
    }

    fn is_independent<M: Machine>(
        &mut self,
        state: &State,
        set: u32,
        scope: &Scope,
        steps: &mut Steps<'_, M>,
    ) -> bool {
        let mut others = state.clone();
        let nonempty_queues = remove_inputs(&mut others, set);
        // The result does not depend on the states of the set's nodes, so keep them out of the key.
        members(set).for_each(|node| others.nodes[node] = 0);
        let key = others.hash() ^ crate::draw::mix(nonempty_queues ^ u64::from(set) << 56);
        if let Some(answer) = self.known.get(&key) {
            return *answer;
        }
        let answer = !can_receive_from_new_sender(others, set, nonempty_queues, scope, steps);
        self.known.insert(key, answer);
        answer
    }
}

fn members(set: u32) -> impl Iterator<Item = usize> {
    (0..MAX_NODES).filter(move |node| set >> node & 1 == 1)
}

/// Removes the incoming messages, timers and fault budget of the nodes in `set`. Returns one bit
/// for each (receiver, sender) pair whose messages were removed.
fn remove_inputs(state: &mut State, set: u32) -> u64 {
    let is_in = |node: usize| set >> node & 1 == 1;
    let mut pairs = 0;
    state.in_flight.retain(|(lane, _)| {
        if is_in(lane.to()) {
            pairs |= 1 << (lane.to() * MAX_NODES + lane.from());
        }
        !is_in(lane.to())
    });
    state.timers.retain(|due| !is_in(due.node as usize));
    members(set).for_each(|node| state.clear_fault_budget(node));
    pairs
}

/// Whether the other nodes can send to `set` over a (receiver, sender) pair that is not in `known`.
fn can_receive_from_new_sender<M: Machine>(
    others: State,
    set: u32,
    known: u64,
    scope: &Scope,
    steps: &mut Steps<'_, M>,
) -> bool {
    let mut visited: HashSet<u64, FixedState> = HashSet::default();
    let mut stack = vec![others];
    let mut choices = Vec::new();
    while let Some(state) = stack.pop() {
        add_choices(&state, scope, &mut choices);
        for choice in choices.drain(..) {
            let mut next = state.clone();
            perform(&mut next, choice, steps);
            if remove_inputs(&mut next, set) & !known != 0 {
                return true;
            }
            if visited.insert(next.hash()) {
                stack.push(next);
            }
        }

        if visited.len() > MAX_LOOKAHEAD_STATES {
            // Assuming a dependency is safe, because it only makes the search explore more.
            return true;
        }
    }
    false
}
