//! Finds nodes that may go first, since their next steps do not depend on what the others do before.
//!
//! The steps of two nodes can be swapped: each changes its own node, takes from the front of a queue
//! to it, and appends to others. So the order matters only where a node could take either of two
//! messages. Let a set of nodes have a message on every way on which the others could send it one
//! before it acts. Then whatever the others do, it has the same choices, and to try only these misses
//! no run, up to the order of independent steps. In the theory of partial-order reduction they are a
//! persistent set (Godefroid 1996).

use foldhash::fast::FixedState;
use hashbrown::{HashMap, HashSet};

use super::Scope;
use super::choices::{Choice, add_choices, perform};
use super::machine::Machine;
use super::state::{MAX_NODES, State};
use super::steps::Steps;

/// How many states of the other nodes to look at. Beyond, the node counts as dependent.
const MAX_LOOK: usize = 256;

/// The known answers, by what they depend on.
#[derive(Debug, Default)]
pub(super) struct Independence {
    known: HashMap<u64, bool, FixedState>,
}

impl Independence {
    /// What the known answers take.
    pub(super) fn bytes(&self) -> usize {
        self.known.capacity() * 17
    }

    /// The nodes whose choices to try, one bit for each: those that may go first, or all.
    pub(super) fn first<M: Machine>(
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
        let all = 1..1u32 << state.nodes.len();
        let mut sets: Vec<(usize, u32)> = all
            .filter(|set| set & !active == 0 && *set != active && set & can_step != 0)
            .map(|set| (members(set).map(|node| count[node]).sum(), set))
            .collect();
        // The fewest choices leave the fewest states.
        sets.sort_unstable();
        let first = sets.into_iter().find(|(_, set)| self.ask(state, *set, scope, steps));
        first.map_or(u32::MAX, |(_, set)| set)
    }

    fn ask<M: Machine>(
        &mut self,
        state: &State,
        set: u32,
        scope: &Scope,
        steps: &mut Steps<'_, M>,
    ) -> bool {
        let mut others = state.clone();
        let known = without(&mut others, set);
        members(set).for_each(|node| others.nodes[node] = 0);
        let key = others.hash() ^ crate::draw::mix(known ^ u64::from(set) << 56);
        if let Some(answer) = self.known.get(&key) {
            return *answer;
        }
        let answer = !can_get_more(others, set, known, scope, steps);
        self.known.insert(key, answer);
        answer
    }
}

fn members(set: u32) -> impl Iterator<Item = usize> {
    (0..MAX_NODES).filter(move |node| set >> node & 1 == 1)
}

/// Takes away what a set of nodes could do. Returns the pairs of nodes with a message for the set on
/// its way, one bit for each pair.
fn without(state: &mut State, set: u32) -> u64 {
    let is_in = |node: usize| set >> node & 1 == 1;
    let mut pairs = 0;
    state.flight.retain(|(lane, _)| {
        if is_in(lane.to()) {
            pairs |= 1 << (lane.to() * MAX_NODES + lane.from());
        }
        !is_in(lane.to())
    });
    state.timers.retain(|due| !is_in(due.node as usize));
    members(set).for_each(|node| state.take_faults_of(node));
    pairs
}

/// Whether the set could get a message on another way before it acts.
fn can_get_more<M: Machine>(
    others: State,
    set: u32,
    known: u64,
    scope: &Scope,
    steps: &mut Steps<'_, M>,
) -> bool {
    let mut seen: HashSet<u64, FixedState> = HashSet::default();
    let mut waiting = vec![others];
    let mut choices = Vec::new();
    while let Some(state) = waiting.pop() {
        add_choices(&state, scope, &mut choices);
        for choice in choices.drain(..) {
            let mut next = state.clone();
            perform(&mut next, choice, steps);
            if without(&mut next, set) & !known != 0 {
                return true;
            }
            if seen.insert(next.hash()) {
                waiting.push(next);
            }
        }
        if seen.len() > MAX_LOOK {
            return true;
        }
    }
    false
}
