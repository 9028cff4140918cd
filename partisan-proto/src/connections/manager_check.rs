//! Whether this node's peers run the same membership manager as it does.
//!
//! The handshake does not name the manager, so a session with another one is up until the first
//! message shows the difference. Such a session must not keep a node ready.

use super::peers::Peers;
use super::session::Session;
use crate::interface::{Contact, Context, Notification};
use crate::types::{CloseReason, Duration, Instant, NodeSpec};

/// A session of this age counts as a match, because some managers send no messages.
const MATCH_AGE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct ManagerCheck {
    seen: PeerManagers,
    /// How many dials have reached another manager.
    failed_dials: u32,
}

/// What the sessions of this node have shown so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerManagers {
    #[default]
    Unknown,
    /// No peer has run the same manager. One has run another, or was dropped before any message,
    /// as client-server does with a peer that has no role.
    Different,
    /// At least one peer has run the same manager.
    Same,
}

impl ManagerCheck {
    pub(super) fn peer_managers(&self, peers: &Peers, now: Instant) -> PeerManagers {
        let has_match = peers.sessions().any(|session| has_lasted(session, now));
        if has_match { PeerManagers::Same } else { self.seen }
    }

    /// Records that this node's manager has understood a peer's message.
    pub(super) const fn on_match(&mut self) {
        self.seen = PeerManagers::Same;
    }

    /// Records that either manager has dropped a session from the overlay.
    pub(super) fn on_peer_unwanted(&mut self) {
        self.seen = self.seen.max(PeerManagers::Different);
    }

    /// Records what a session has shown that is closing.
    pub(super) fn on_session_closed(
        &mut self,
        cx: &mut Context<'_>,
        session: &Session,
        spec: &NodeSpec,
        reason: CloseReason,
    ) {
        let is_mismatch = reason == CloseReason::OTHER_MANAGER;
        if !is_mismatch && has_lasted(session, cx.now) {
            self.on_match();
        } else if is_mismatch || reason == CloseReason::NotWanted {
            self.on_peer_unwanted();
        }

        // The dialer reports the mistake as it would a wrong cluster name.
        if is_mismatch && session.is_connector() {
            self.failed_dials = self.failed_dials.saturating_add(1);
            cx.notify(Notification::ContactDialFailed {
                contact: Contact::from(spec).into(),
                error: reason.into(),
                failures: self.failed_dials,
            });
        }
    }
}

fn has_lasted(session: &Session, now: Instant) -> bool {
    session.is_in_overlay()
        && session.age(now) >= MATCH_AGE
        && session.goodbye() != Some(CloseReason::OTHER_MANAGER)
}
