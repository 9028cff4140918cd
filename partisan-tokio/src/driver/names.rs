//! A cache of the names of the nodes that this node has seen, including former members.

use std::collections::HashMap;

use partisan_proto::{Member, NodeId, NodeName};

use crate::types::sync::Mutex;

/// The cache is cleared when it reaches this size. The names of current members remain available
/// from the published view.
const MAX_NAMES: usize = 20_000;

#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<HashMap<NodeId, NodeName>>);

impl Names {
    pub(crate) fn of(members: &[Member]) -> Self {
        let names = Self::default();
        members.iter().for_each(|member| names.learn(member.spec.name()));
        names
    }

    pub(crate) fn learn(&self, name: &NodeName) {
        let mut known = self.0.lock();
        if known.len() >= MAX_NAMES {
            known.clear();
        }
        known.insert(name.id(), name.clone());
    }

    pub(crate) fn find(&self, node: NodeId) -> Option<NodeName> {
        self.0.lock().get(&node).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_cleared_when_it_is_full() {
        let names = Names::default();
        let name = |number| NodeName::new(&format!("{number}@h"));
        for number in 0..MAX_NAMES {
            names.learn(&name(number).unwrap());
        }
        let first = name(0).unwrap();
        assert_eq!(names.find(first.id()), Some(first.clone()));

        let last = name(MAX_NAMES).unwrap();
        names.learn(&last);
        assert_eq!(names.find(last.id()), Some(last));
        assert_eq!(names.find(first.id()), None);
    }
}
