//! Nodes wait longer and longer between the dials of a peer that they cannot reach.

use std::collections::VecDeque;

use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Action, Duration, Instant};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// For how long dials are counted.
const WINDOW: Duration = Duration::from_secs(60);
/// How many dials a node may need within [`WINDOW`]. The waits double from 1 s to 30 s, and begin
/// anew when there is news of the peer.
const MAX_DIALS: usize = 45;
/// In larger clusters nothing is checked, since the peer of each dial is searched.
const LARGE: usize = 32;

/// A node without a session with a peer dials it only a few times per minute.
#[derive(Debug, Default)]
pub struct Dialing {
    /// The times of the latest dials, by node and peer.
    dials: OrderedMap<(usize, usize), VecDeque<Instant>>,
}

impl Checker for Dialing {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let hosts = world.hosts();
        if hosts.len() > LARGE {
            return;
        }
        // A dial that opens a session on demand has not been in vain.
        let sessions = hosts[step.node].node().into_iter().flat_map(|it| it.routes().on_demand());
        for peer in sessions.filter_map(|it| world.number(it.instance.node)) {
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
            // Within a session, a node dials each missing lane.
            let node = hosts[step.node].node();
            if node.is_some_and(|node| node.routes().session(hosts[peer].name().id()).is_some()) {
                continue;
            }
            let dials = self.dials.entry((step.node, peer)).or_default();
            dials.retain(|at| step.now.since(*at) < WINDOW);
            dials.push_back(step.now);
            if dials.len() > MAX_DIALS {
                let text = format!("dials node {peer} {} times in {WINDOW:?}", dials.len());
                let kind = ViolationKind::Impatient;
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.dials.retain(|(from, _), _| *from != node);
    }
}
