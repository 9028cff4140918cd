//! HyParView's active and passive views.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::erlang::spec::NodeSpec;
use crate::types::{NodeName, Random};

/// The capacity of the active view. Partisan's `active_max_size` of 6 counts the node itself.
pub(super) const MAX_ACTIVE: usize = 5;
/// How many nodes the passive view holds (`passive_max_size`).
pub(super) const MAX_PASSIVE: usize = 30;
/// How many neighbors a shuffle lists, and how many nodes of the passive view.
const SHUFFLE_SIZES: (usize, usize) = (3, 4);

/// The views. No node is in both, and the node itself is in neither.
#[derive(Debug, Default)]
pub(super) struct Views {
    pub(super) active: Vec<Arc<NodeSpec>>,
    pub(super) passive: Vec<Arc<NodeSpec>>,
}

impl Views {
    pub(super) fn is_active(&self, name: &NodeName) -> bool {
        self.active.iter().any(|spec| spec.name() == name)
    }

    /// Adds a neighbor. The caller must first ensure that the active view has capacity.
    pub(super) fn activate(&mut self, spec: Arc<NodeSpec>) {
        take(&mut self.passive, spec.name());
        self.active.push(spec);
    }

    /// Removes a neighbor.
    pub(super) fn deactivate(&mut self, name: &NodeName) -> Option<Arc<NodeSpec>> {
        take(&mut self.active, name)
    }

    /// Adds a node to the passive view, and evicts a random entry if the view is full.
    pub(super) fn add_passive(&mut self, spec: Arc<NodeSpec>, me: &NodeName, random: &mut Random) {
        let is_known =
            self.active.iter().chain(&self.passive).any(|known| known.name() == spec.name());
        if is_known || spec.name() == me {
            return;
        }
        if self.passive.len() >= MAX_PASSIVE {
            self.passive.swap_remove(random.below(self.passive.len()));
        }
        self.passive.push(spec);
    }

    /// Removes an unreachable node from the passive view.
    pub(super) fn remove_passive(&mut self, name: &NodeName) {
        take(&mut self.passive, name);
    }

    /// Returns the nodes to advertise: a random sample of each view, and this node.
    pub(super) fn exchange(&self, me: &Arc<NodeSpec>, random: &mut Random) -> Vec<Arc<NodeSpec>> {
        let mut exchange = sample(&self.active, SHUFFLE_SIZES.0, random);
        exchange.extend(sample(&self.passive, SHUFFLE_SIZES.1, random));
        exchange.push(Arc::clone(me));
        exchange
    }
}

fn take(view: &mut Vec<Arc<NodeSpec>>, name: &NodeName) -> Option<Arc<NodeSpec>> {
    let index = view.iter().position(|spec| spec.name() == name)?;
    Some(view.swap_remove(index))
}

/// Returns up to `count` random nodes from a view.
pub(super) fn sample(
    view: &[Arc<NodeSpec>],
    count: usize,
    random: &mut Random,
) -> Vec<Arc<NodeSpec>> {
    let mut nodes = view.to_vec();
    random.shuffle_front(&mut nodes, count);
    nodes.truncate(count);
    nodes
}

/// Returns a random eligible node from a view.
pub(super) fn pick(
    view: &[Arc<NodeSpec>],
    random: &mut Random,
    is_eligible: impl Fn(&NodeName) -> bool,
) -> Option<Arc<NodeSpec>> {
    let candidates: Vec<_> = view.iter().filter(|spec| is_eligible(spec.name())).collect();
    if candidates.is_empty() {
        None
    } else {
        Some(Arc::clone(candidates[random.below(candidates.len())]))
    }
}
