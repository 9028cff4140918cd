//! Checks for clusters with the static manager.

use std::collections::BTreeSet;

use partisan_proto::config::ManagerConfig;
use partisan_proto::types::Host;
use partisan_proto::{Action, Address, NodeSpec, Notification};

use super::{Checker, Violation, ViolationKind, mesh};
use crate::network::cluster_address;
use crate::world::{Step, World};

/// Checks that a node lists only members that were configured or that it was asked to join.
#[doc(alias = "no unknown members")]
#[derive(Debug, Default)]
pub struct NoStrangers {}

impl Checker for NoStrangers {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        for action in step.actions {
            let Action::Notify(Notification::MemberJoined { spec, .. }) = action else {
                continue;
            };
            if !may_list(world, step.node, spec) {
                let text = format!("lists {}, which was not configured or joined", spec.name());
                let kind = ViolationKind::Membership;
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            }
        }
    }
}

/// Whether `peer` is in the node's configuration, or the node was ever asked to join it.
fn may_list(world: &World, node: usize, peer: &NodeSpec) -> bool {
    let host = &world.hosts()[node];
    let ManagerConfig::Static(config) = &host.env.config.manager else {
        return false;
    };
    // The peer may have moved since then, to another port or another host.
    let at: Vec<Host> =
        world.number(peer.id()).into_iter().flat_map(|peer| world.network().hosts(peer)).collect();
    let is_at = |contact: &Address| *contact == cluster_address() || at.contains(&contact.host);
    config.peers.iter().any(|listed| listed.name == *peer.name())
        || host.env.contacts.iter().any(is_at)
}

/// The nodes that a live node must be connected to: those that it lists and those that list it.
fn linked(world: &World, node: usize) -> BTreeSet<usize> {
    let listing = world.live().filter(|other| world.members(*other).contains(&node));
    listing.chain(world.members(node)).collect()
}

/// Returns the first problem with the links between live nodes, if there is one. A link must be up
/// if and only if one of its nodes lists the other.
#[must_use]
pub fn problem(world: &World) -> Option<Violation> {
    for node in world.live() {
        let linked = linked(world, node);
        let violation = |kind, text| Some(Violation::new(kind, world.now(), Some(node), text));
        let mut sessions = linked.iter().filter(|peer| **peer != node);
        if let Some(text) = sessions.find_map(|peer| mesh::session(world, node, *peer).err()) {
            return violation(ViolationKind::Connections, text);
        }
        if let Some(text) = mesh::unused_connection(world, node) {
            return violation(ViolationKind::Connections, text);
        }
        let linked: Vec<_> = linked.into_iter().collect();
        if let Some(text) = mesh::leak(world, node, &linked) {
            return violation(ViolationKind::Leak, text);
        }
    }
    None
}
