//! Prevents split brain between connected nodes whose options disagree.
//!
//! Such nodes *contradict* this node if they include a majority of their own voters, because they could then
//! elect a second holder. A lone node never contradicts a cluster, so one misconfigured node causes no outage.
//! Between two lone nodes, the one that started first wins.

use alloc::format;
use alloc::string::{String, ToString};

use super::LeaseOptions;
use super::options::VoterSet;
use super::peers::{Peers, Server};
use super::quorum::is_majority;
use crate::types::{Instant, NodeId};

/// The conflicts between this node's options and those of its peers.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// A node that has other options, if there is one.
    pub(super) difference: Option<Difference>,
    /// While this is set, the node holds no lease and gives no vote.
    pub(super) contradiction: Option<Difference>,
    /// When the contradiction ends: one lease length after its cause has gone, so that rival leases have expired.
    pub(super) ends_at: Option<Instant>,
}

/// A peer whose options conflict with this node's.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) node: NodeId,
    /// Names both sides and their options.
    pub(super) text: String,
}

impl Conflicts {
    /// Compares options with the peers. Returns whether this node has just become contradicted.
    pub(super) fn update(&mut self, now: Instant, peers: &mut Peers) -> bool {
        let was_contradicted = self.contradiction.is_some();
        if core::mem::take(&mut peers.has_changed) {
            let differing = peers.servers.keys().find(|node| peers.differs(**node));
            self.difference = differing.and_then(|node| Difference::to(peers, *node));
            if differing.is_some()
                && let Some(rival) = contradicting_peer(peers)
            {
                self.contradiction = Difference::to(peers, rival);
                self.ends_at = None;
            } else if was_contradicted {
                self.ends_at.get_or_insert_with(|| now + peers.options.max_length());
            }
        }

        if self.ends_at.take_if(|at| *at <= now).is_some() {
            self.contradiction = None;
        }
        !was_contradicted && self.contradiction.is_some()
    }

    /// Whether this node votes for another node that has these options. That node may not be connected
    /// to those that contradict it, so its voters check that too.
    pub(super) fn allows(&self, peers: &Peers, asking: &LeaseOptions) -> bool {
        self.contradiction.is_none()
            && asking.agrees_with(&peers.options)
            && (*asking == peers.options || rival_cluster(peers, asking).is_none())
    }
}

impl Difference {
    /// Describes how the options of `node` differ from this node's. `None` if it runs no lease server.
    fn to(peers: &Peers, node: NodeId) -> Option<Self> {
        let ours = &peers.options;
        let Server { options: theirs, name, .. } = peers.servers.get(&node)?;
        let name = name.as_ref().map_or_else(|| ours.name_of(node), ToString::to_string);
        let alike = |other: &&NodeId| **other != node && peers.options_of(**other) == Some(theirs);
        let them = match peers.servers.keys().filter(alike).count() {
            0 => format!("{name} has"),
            more => format!("{name} and {more} more have"),
        };

        let text = format!(
            "{} has {}, but {them} {}",
            peers.name.as_ref().map_or("this node", |name| name.as_str()),
            ours.describe(theirs),
            theirs.describe(ours),
        );
        let is_single = ours.is_single_node || theirs.is_single_node;
        let hint = " (`single_node` agrees with no other node; use `new` for a cluster)";
        Some(Self { node, text: text + if is_single { hint } else { "" } })
    }
}

/// Finds a peer whose conflicting options force this node to stop using leases.
fn contradicting_peer(peers: &Peers) -> Option<NodeId> {
    if let Some(rival) = rival_cluster(peers, &peers.options) {
        return Some(rival);
    }

    let is_alone = peers.quorum.is_met(|node| node == peers.me)
        && !peers.servers.keys().any(|node| peers.agrees(*node));
    if !is_alone {
        return None;
    }

    // Of two lone nodes that are each their own quorum, the one that started later yields.
    let started_earlier = |node: &NodeId| {
        let incarnation = peers.servers.get(node).map(|server| server.incarnation);
        (incarnation, *node) < (Some(peers.incarnation), peers.me)
    };
    rivals_with_quorum(peers, &peers.options).map(|(node, _)| node).find(started_earlier)
}

/// Finds a peer that conflicts with `options`, has its own quorum, and agrees with at least one other node.
fn rival_cluster(peers: &Peers, options: &LeaseOptions) -> Option<NodeId> {
    let has_ally = |(node, theirs): &(NodeId, &LeaseOptions)| {
        let others = peers.servers.keys().chain([&peers.me]).filter(|other| *other != node);
        others.filter_map(|other| peers.options_of(*other)).any(|ally| ally.agrees_with(theirs))
    };
    rivals_with_quorum(peers, options).find(has_ally).map(|(node, _)| node)
}

/// The peers that can elect a holder using only voters that conflict with `options`.
fn rivals_with_quorum<'a>(
    peers: &'a Peers,
    options: &'a LeaseOptions,
) -> impl Iterator<Item = (NodeId, &'a LeaseOptions)> {
    let conflicting_options = |node| {
        let theirs = &peers.servers.get(&node)?.options;
        (!theirs.agrees_with(options)).then_some(theirs)
    };
    let has_quorum = move |set: &VoterSet| {
        let uses_set = |theirs: &LeaseOptions| theirs.voter_sets().any(|other| other == set);
        is_majority(&set.voters, |voter| conflicting_options(voter).is_some_and(uses_set))
    };
    let rivals =
        peers.servers.keys().filter_map(move |node| Some((*node, conflicting_options(*node)?)));
    rivals.filter(move |(_, theirs)| theirs.voter_sets().any(has_quorum))
}
