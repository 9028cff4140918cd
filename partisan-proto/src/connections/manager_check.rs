//! Whether this node's peers run the same membership manager as it does.
//!
//! The handshake does not name the manager, so a session with another one is up until the first
//! message shows the difference. Such a session must not make a node ready.

use super::{Connections, Session};
use crate::types::{CloseReason, Duration, Instant};

/// A session of this age counts as a match, because some managers send no messages.
const MATCH_AGE: Duration = Duration::from_secs(2);

/// What the sessions of this node have shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerManagers {
    Unknown,
    /// A peer has run another manager, and none the same.
    Different,
    /// At least one peer has run the same manager.
    Same,
}

impl Connections {
    pub(crate) fn peer_managers(&self, now: Instant) -> PeerManagers {
        let mut sessions = self.peers.values().filter_map(|peer| peer.session.as_ref());
        let has_match = sessions.any(|session| has_lasted(session, now));
        if has_match { PeerManagers::Same } else { self.peer_managers }
    }

    /// Records that this node's manager has understood a peer's message.
    pub(crate) const fn on_manager_match(&mut self) {
        self.peer_managers = PeerManagers::Same;
    }

    /// Records what a session has shown that is closing.
    pub(super) fn check_manager(&mut self, now: Instant, session: &Session, reason: CloseReason) {
        if reason == CloseReason::OTHER_MANAGER {
            self.peer_managers = self.peer_managers.max(PeerManagers::Different);
        } else if has_lasted(session, now) {
            self.on_manager_match();
        }
    }
}

fn has_lasted(session: &Session, now: Instant) -> bool {
    now.since(session.began) >= MATCH_AGE && session.goodbye != Some(CloseReason::OTHER_MANAGER)
}
