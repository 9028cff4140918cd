//! What a node does when a peer refuses its incarnation. The rule is the same under every manager.
//!
//! A node without stored state takes its incarnation from the clock. If the clock went back, peers
//! know a greater incarnation that is in fact an earlier one. The node then behaves as if its clock
//! had not gone back:
//!
//! - An old removal does not end a stay that began after it.
//! - A node that has left, or was removed, ends the greater incarnation too. Otherwise the peers
//!   that know it would bring the node back.

use crate::interface::Context;
use crate::types::{Duration, Incarnation, Instant, Refusal};

/// For this long after a node heard of another live node with its name, that node may be alive.
const DUPLICATE_MEMORY: Duration = Duration::from_secs(10);

/// What a manager knows of the stay of its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stay {
    /// Whether the node has left its cluster or was removed, and has not joined one since.
    pub(crate) has_ended: bool,
    /// Whether the node knows another member.
    pub(crate) has_members: bool,
    /// The incarnation in the snapshot that the node started with; `NONE` without one.
    pub(crate) stored: Incarnation,
    /// When the node last heard of another live node with its name.
    pub(crate) duplicate: Option<Instant>,
}

/// A greater incarnation of this node, which it knows only from gossip.
///
/// A peer refuses a node only in a handshake. If all sessions began before the peers heard of the greater
/// incarnation, no refusal comes, and the members that must dial the node keep dialing the addresses of
/// that earlier run. So the node takes the gossip for a refusal, once its dials have had the time to find
/// a live node with its name.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Rumor {
    pub(crate) known: Incarnation,
    pub(crate) heard: Instant,
}

impl Rumor {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now.since(self.heard) >= DUPLICATE_MEMORY
    }

    /// The refusal that the gossip stands for. `duplicate` is as in [`Stay`]. A live node with the same
    /// name shows only at each dial, so its memory must outlast the longest pause between two.
    pub(crate) fn refusal(self, cx: &Context<'_>, duplicate: Option<Instant>) -> Option<Refusal> {
        let memory = cx.config.connections.retry_most.saturating_add(DUPLICATE_MEMORY);
        let is_unique = duplicate.is_none_or(|heard| cx.now.since(heard) >= memory);
        (is_unique && self.known < Incarnation::MAX)
            .then_some(Refusal::StaleIncarnation(self.known))
    }
}

/// What the node must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// Take an incarnation after this one, and continue the stay.
    CatchUp(Incarnation),
    /// Take an incarnation after this removed one, and remain a member. The removal ended an
    /// earlier stay.
    Outlast(Incarnation),
    /// End the incarnations up to this one as well, and remain alone.
    EndToo(Incarnation),
    /// The node was removed, up to this incarnation: go on alone.
    Removed(Incarnation),
    /// Tell the application that another node has this name.
    Duplicate,
}

impl Stay {
    /// The reaction to a proven refusal, if it needs one.
    pub(crate) fn on_refusal(self, cx: &Context<'_>, refusal: Refusal) -> Option<Reaction> {
        let own = cx.me.instance.incarnation;
        // While another node with this name is alive, a greater incarnation is that node's. Each of
        // the two would keep taking a later incarnation than the other.
        let is_unique = self.duplicate.is_none_or(|heard| cx.now.since(heard) >= DUPLICATE_MEMORY);
        // Stored state may be an old copy, from the very stay that was removed.
        let began_here = self.has_members && self.stored == Incarnation::NONE;
        match refusal {
            Refusal::DuplicateName => Some(Reaction::Duplicate),
            // No later incarnation exists. The dial is repeated later.
            _ if own == Incarnation::MAX => None,
            Refusal::StaleIncarnation(known) if known >= own && is_unique => match self.has_ended {
                true => Some(Reaction::EndToo(known)),
                false => Some(Reaction::CatchUp(known)),
            },
            Refusal::Removed(upto) if upto >= Incarnation::MAX => Some(Reaction::Removed(upto)),
            Refusal::Removed(upto) if upto > own && is_unique && began_here => {
                Some(Reaction::Outlast(upto))
            }
            Refusal::Removed(upto) if upto >= own => Some(Reaction::Removed(upto)),
            _ => None,
        }
    }
}
