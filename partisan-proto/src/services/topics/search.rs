//! How a new server finds the others where not all nodes are connected.
//!
//! The group of servers is too slow for that: a node may subscribe, and another one publish for the first
//! time a moment later. So the first [round](super::rounds) of a server, its *search*, crosses every link and
//! goes to servers that it does not know as well. No server can tell that an answer is missing, so requests
//! wait for a fixed time. A server that is found later causes a gap.

use crate::types::{Duration, Instant};

/// How long requests wait for the answers. That is twice as long as an answer waits for others.
const WAIT: Duration = Duration::from_millis(200);
/// After this time the group usually lists a server on all nodes, also if the news has needed a graft.
const YOUTH: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Search {
    /// In a full mesh a server asks each node.
    #[default]
    Needless,
    /// It goes out when the node has a peer.
    Due,
    Sent {
        round: u64,
        at: Instant,
    },
}

impl Search {
    pub(super) const fn is_due(self) -> bool {
        matches!(self, Self::Due)
    }

    pub(super) const fn is_round(self, number: u64) -> bool {
        matches!(self, Self::Sent { round, .. } if round == number)
    }

    /// Whether requests wait for it.
    pub(super) fn is_awaited(self, now: Instant) -> bool {
        self.is_within(now, WAIT)
    }

    /// Whether the group may not list this server yet. Others then cannot ask again for its answer, and may
    /// know it although it does not know them.
    pub(super) fn is_young(self, now: Instant) -> bool {
        self.is_within(now, YOUTH)
    }

    fn is_within(self, now: Instant, span: Duration) -> bool {
        match self {
            Self::Needless => false,
            Self::Due => true,
            Self::Sent { at, .. } => now.since(at) < span,
        }
    }
}
