//! How a new server finds the others outside a full mesh.
//!
//! The group of topic servers converges too slowly: one node may subscribe, and another publish for
//! the first time a moment later. So a server floods its first [round](super::rounds), the
//! *search*, which also reaches the servers that it does not know. It cannot tell when all have
//! answered, so requests wait for a timeout. A server that is found later causes a gap.

use super::NODE_PATIENCE;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant};

/// How long requests wait for the answers: twice the timeout of their aggregation.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the group usually takes to list a server on all nodes, even if the broadcast needs a
/// Plumtree graft.
const LISTING_DELAY: Duration = Duration::from_secs(2);

/// The progress of a server's search.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Search {
    /// In a full mesh a server asks each node.
    #[default]
    NotNeeded,
    /// The search goes out as soon as the node has a peer whose lanes are open.
    Due,
    Sent {
        round: u64,
        at: Instant,
    },
}

impl Search {
    /// Whether the cluster is a full mesh, which is the only overlay that needs no search.
    pub(super) const fn is_full_mesh(self) -> bool {
        matches!(self, Self::NotNeeded)
    }

    pub(super) const fn is_due(self) -> bool {
        matches!(self, Self::Due)
    }

    /// Whether the round with this number is the search.
    pub(super) const fn is_round(self, number: u64) -> bool {
        matches!(self, Self::Sent { round, .. } if round == number)
    }

    /// Whether requests must still wait for the answers to the search.
    pub(super) fn is_awaited(self, now: Instant, rtt: Rtt) -> bool {
        self.is_within(now, rtt.scale(SEARCH_TIMEOUT))
    }

    /// Whether the search was sent, and a known server still has time to answer it.
    pub(super) fn is_open(self, now: Instant, rtt: Rtt) -> bool {
        !self.is_due() && self.is_within(now, rtt.scale(NODE_PATIENCE))
    }

    /// Whether the group may not list this server yet. Until it does, others would not notice a
    /// lost answer from this server, and may know it although it does not know them.
    pub(super) fn may_be_unlisted(self, now: Instant, rtt: Rtt) -> bool {
        self.is_within(now, rtt.scale(LISTING_DELAY))
    }

    /// Whether the search has yet to be sent, or was sent less than `span` ago.
    fn is_within(self, now: Instant, span: Duration) -> bool {
        match self {
            Self::NotNeeded => false,
            Self::Due => true,
            Self::Sent { at, .. } => now.since(at) < span,
        }
    }
}
