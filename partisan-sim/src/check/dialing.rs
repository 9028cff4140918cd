//! Checks that nodes back off when they redial an unreachable peer.

use std::collections::VecDeque;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::{Action, Duration, Instant};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// The sliding window over which dials are counted.
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of dials to one peer within [`WINDOW`]. The backoff doubles from 1 s to 30 s,
/// and resets when the node gets new information about the peer.
const MAX_DIALS: usize = 45;
/// Larger clusters are not checked, because finding the peer of a dial takes a linear search.
const MAX_CHECKED_NODES: usize = 32;

/// A node without a session with a peer dials it only a few times per minute.
#[derive(Debug, Default)]
pub(crate) struct Dialing {
    /// The times of the latest dials, by node and peer.
    dials: OrderedMap<(usize, usize), VecDeque<Instant>>,
}

impl Checker for Dialing {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let hosts = world.hosts();
        if hosts.len() > MAX_CHECKED_NODES {
            return;
        }

        // A session on demand shows that the dials succeeded, so they do not count.
        let sessions =
            hosts[step.node].node().into_iter().flat_map(|node| node.routes().on_demand());
        for peer in sessions.filter_map(|session| world.number(session.instance.node)) {
            self.dials.remove(&(step.node, peer));
        }

        for action in step.actions {
            let Action::Open { addresses, .. } = action else {
                continue;
            };
            let is_at = |peer: &usize| addresses.contains(&world.network().address(*peer));
            let Some(peer) = (0..hosts.len()).find(is_at) else {
                continue;
            };
            // Dials within a session do not count, because they open its missing lanes.
            let node = hosts[step.node].node();
            if node.is_some_and(|node| node.routes().session(hosts[peer].name().id()).is_some()) {
                continue;
            }

            let dials = self.dials.entry((step.node, peer)).or_default();
            dials.retain(|at| step.now.since(*at) < WINDOW);
            dials.push_back(step.now);
            if dials.len() > MAX_DIALS {
                let text = format!(
                    "dials node {peer} {} times in {WINDOW:?}, so it lacks backoff",
                    dials.len()
                );
                let kind = ViolationKind::Impatient;
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.dials.retain(|(from, _), _| *from != node);
    }
}
