//! Finds voters that may not exist, so that a rollout with a misspelled name stops at its first node.
//!
//! A missing majority alone must not make a node unready: an orchestrator may start the second voter of a new
//! cluster only when the first one is ready. So a node waits for its voters only during a change of the voters,
//! or if a name looks like a typing mistake.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::LeaseOptions;
use super::options::MAX_NAMED;
use super::peers::Peers;
use crate::types::{NodeId, NodeName};

impl LeaseOptions {
    /// Returns the configured names of the voters, including the previous ones. Decoded options have none.
    #[must_use]
    pub fn voter_names(&self) -> &[NodeName] {
        &self.names
    }

    /// Describes a voter whose name looks like a typing mistake on the node `node`. With such a voter, the node
    /// is not ready until it has reached a quorum once.
    #[must_use]
    pub fn warning(&self, node: &NodeName) -> Option<String> {
        let is_voter = self.is_voter(node.id());
        self.names.iter().find_map(|voter| {
            if voter.as_str().contains(['"', '\'', ',', ';', '$']) {
                Some(format!(
                    "the voter `{voter}` has a quote, a separator or a `$` in its name; write a,b,c \
                     in a variable, and [\"a\", \"b\", \"c\"] in a file"
                ))
            } else if !is_voter && is_similar(voter.as_str(), node.as_str()) {
                Some(format!(
                    "the voter `{voter}` is not this node, whose name is `{node}`; the names must \
                     match exactly"
                ))
            } else {
                None
            }
        })
    }
}

/// Describes the voters that this node must meet before it is ready, if there are any.
pub(super) fn missing_voters(peers: &Peers) -> Option<String> {
    let options = &peers.options;
    let previous = &options.oldest().voters;
    let is_added = |node: &NodeId| options.voters().contains(node) && !previous.contains(node);
    let is_missing = |node: &&NodeId| !peers.agrees(**node);
    // The added voters start first, perhaps one at a time, so they do not wait for each other.
    let awaits_change = previous != options.voters() && !is_added(&peers.me);

    let warning = peers.name.as_ref().and_then(|name| options.warning(name));
    if !awaits_change && warning.is_none() {
        return None;
    }

    let lacks_added = awaits_change && options.voters().iter().filter(is_missing).any(is_added);
    if !lacks_added && peers.quorum.is_met(|node| peers.agrees(node)) {
        return None;
    }

    let missing = peers.quorum.nodes().iter().filter(is_missing).take(MAX_NAMED);
    let mut names: Vec<_> = missing.map(|voter| options.name_of(*voter)).collect();
    names.sort_unstable();
    let advice = warning.as_deref().unwrap_or("start them, or correct their names");
    Some(format!("[{}]: {advice}", names.join(", ")))
}

/// Whether two names differ only in case, or in a host or a domain that one of them lacks.
fn is_similar(one: &str, other: &str) -> bool {
    let shorter = one.len().min(other.len());
    let ends_at_boundary =
        |name: &str| matches!(name.as_bytes().get(shorter), None | Some(b'@' | b'.'));
    one.as_bytes()[..shorter].eq_ignore_ascii_case(&other.as_bytes()[..shorter])
        && ends_at_boundary(one)
        && ends_at_boundary(other)
}
