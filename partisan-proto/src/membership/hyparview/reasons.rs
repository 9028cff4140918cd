//! The reasons that the log gives for changes of the active view.

use super::peers::{Purpose, State};
use crate::wire::DisconnectReason;

/// Why this node has chosen a peer.
pub(super) const fn of_purpose(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Fill => "the active view has a free slot",
        Purpose::Join => "this node joins through it",
        Purpose::SplitLink => "its join walk ended here",
        Purpose::Merge => "it may be in another partition",
        Purpose::Candidate | Purpose::Exchange => "X-BOT seeks a cheaper link",
        Purpose::Check => "liveness check of the passive view",
    }
}

/// Why a peer in this state becomes a neighbor.
pub(super) const fn of_activation(state: State) -> &'static str {
    match state {
        State::Dialing(purpose) | State::Requested(purpose) => of_purpose(purpose),
        State::Idle | State::Draining | State::Active => "it asked to be a neighbor",
    }
}

pub(super) const EXCHANGED: &str = "X-BOT found a cheaper link";

pub(super) const fn of_disconnect(why: DisconnectReason) -> &'static str {
    match why {
        DisconnectReason::Evicted => "evicted from a full active view",
        DisconnectReason::Replaced => "its slot is needed for a join or a merge",
        DisconnectReason::Leaving => "leaving the cluster",
        DisconnectReason::Withdrawn => "the request was withdrawn",
        DisconnectReason::Exchanged(_) => EXCHANGED,
    }
}
