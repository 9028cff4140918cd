//! How a node reacts when a peer rejects its incarnation. All managers share these rules.
//!
//! A node without persisted state derives its incarnation from the clock. If the clock was set
//! back, peers know an incarnation that is numerically greater but actually older. The node then
//! behaves as if the clock had been correct:
//!
//! - An old removal does not end a membership period (the time from a join to the next leave or
//!   removal) that began after it.
//! - A node that has left or was removed also retires the greater incarnation. Otherwise the peers
//!   that know that incarnation would pull the node back into the cluster.
//!
//! The node raises its incarnation at once if a peer rejects it as outdated. If it only hears of
//! the greater one through gossip, it does so after 10 to 20 s, unless a peer is connected to
//! another node with that name.
//!
//! A node that started with stored state is an exception to the first rule, because the state could
//! be a stale copy. It obeys a removal that names a greater incarnation than its own, and the
//! application must join it to the cluster again.

use super::joining::Joining;
use crate::interface::{Change, Context, Notification};
use crate::types::{Duration, Incarnation, Instant, Refusal};

/// How long a node assumes that a duplicate, another node with its name, is still alive.
const DUPLICATE_MEMORY: Duration = Duration::from_secs(10);

/// The facts about this node's membership that determine its reaction to a rejection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MembershipStatus {
    /// Whether the node has left its cluster or was removed, and has not joined one since.
    pub(crate) has_ended: bool,
    /// Whether the node knows another member.
    pub(crate) has_members: bool,
    /// The incarnation in the snapshot that the node started with; `NONE` without one.
    pub(crate) stored: Incarnation,
    /// When the node last learned of another live node with its name.
    pub(crate) duplicate: Option<Instant>,
}

/// A greater incarnation of this node that it has learned of only through gossip.
///
/// Peers reject an incarnation only during a handshake. If all sessions were established before the
/// peers learned of the greater incarnation, no rejection ever comes, and members keep dialing that
/// incarnation's addresses. The node therefore treats the gossip as a rejection, after a delay in
/// which its dials would have detected a live duplicate.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct GossipedIncarnation {
    pub(crate) known: Incarnation,
    pub(crate) heard_at: Instant,
}

impl GossipedIncarnation {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now.since(self.heard_at) >= DUPLICATE_MEMORY
    }

    /// The rejection that the gossip amounts to, unless a duplicate may be alive. `duplicate` is
    /// when one was last detected. Only dials detect it, so the wait exceeds the maximum backoff.
    pub(crate) fn refusal(self, cx: &Context<'_>, duplicate: Option<Instant>) -> Option<Refusal> {
        let memory = cx.config.connections.max_session_backoff().saturating_add(DUPLICATE_MEMORY);
        let is_unique = duplicate.is_none_or(|heard_at| cx.now.since(heard_at) >= memory);
        (is_unique && self.known < Incarnation::MAX)
            .then_some(Refusal::StaleIncarnation(self.known))
    }
}

/// How the node must react to a rejection of its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// Take an incarnation greater than this one, and remain a member.
    CatchUp(Incarnation),
    /// Take an incarnation greater than this removed one, and remain a member, because the removal
    /// applied to an earlier membership period.
    SkipOldRemoval(Incarnation),
    /// Also retire the incarnations up to this one, and stay outside the cluster.
    RetireUpTo(Incarnation),
    /// The node was removed, up to this incarnation, and must continue alone.
    Removed(Incarnation),
    /// Notify the application that another node has the same name.
    Duplicate,
}

impl MembershipStatus {
    /// Decides how to react to a verified rejection. Returns `None` if no reaction is needed.
    pub(crate) fn on_refusal(self, cx: &Context<'_>, refusal: Refusal) -> Option<Reaction> {
        let local = cx.me.instance.incarnation;
        // While a duplicate is alive, the greater incarnation belongs to it. Catching up would make
        // the two nodes outbid each other forever.
        let is_unique =
            self.duplicate.is_none_or(|heard_at| cx.now.since(heard_at) >= DUPLICATE_MEMORY);
        // Only a node without a snapshot can be sure that it joined after the removal, because a
        // snapshot may be an old copy from the very membership period that was removed.
        let joined_after_removal = self.has_members && self.stored == Incarnation::NONE;

        match refusal {
            Refusal::DuplicateName => Some(Reaction::Duplicate),
            // There is no greater incarnation to take. The dial is retried later.
            _ if local == Incarnation::MAX => None,
            Refusal::StaleIncarnation(known) if known >= local && is_unique => match self.has_ended
            {
                true => Some(Reaction::RetireUpTo(known)),
                false => Some(Reaction::CatchUp(known)),
            },
            // No incarnation can exceed this removal, so it cannot be skipped.
            Refusal::Removed(upto) if upto >= Incarnation::MAX => Some(Reaction::Removed(upto)),
            Refusal::Removed(upto) if upto > local && is_unique && joined_after_removal => {
                Some(Reaction::SkipOldRemoval(upto))
            }
            Refusal::Removed(upto) if upto >= local => Some(Reaction::Removed(upto)),
            // The rejection concerns an earlier incarnation, or a live duplicate.
            _ => None,
        }
    }
}

/// Call this before acting on this node's own removal, which covers the incarnations up to `upto`.
/// It ends the joins that would undo the removal.
pub(crate) fn prepare_for_removal(cx: &mut Context<'_>, joining: &mut Joining, upto: Incarnation) {
    // A removal names the latest incarnation that its sender knew, and each start has a new one.
    if upto != Incarnation::NONE && upto < cx.me.instance.incarnation {
        cx.notify(Notification::RemovedWhileDown);
        cx.change(Change::RemovedWhileDown);
    } else if cx.routes.peers().next().is_some() {
        joining.cancel_unreached_seeds(cx);
    }
    joining.end_discovered(cx);
}
