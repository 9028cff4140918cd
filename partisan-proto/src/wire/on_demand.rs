//! The messages of [sessions on demand](crate::config::OnDemandConfig).
//!
//! Two nodes have one session at most. So a session moves into and out of the overlay:
//!
//! ```text
//! | Knock ------------------> |   the manager wants the peer; the peer's manager decides
//! | <----- Admitted, Refused  |
//! | Released ---------------> |   the manager has dropped the peer
//! | <--------------- Released |   the peer's answer, since 0.1.5
//! ```
//!
//! Outside the overlay it ends by agreement. Both sides do the same:
//!
//! ```text
//! | Ending, and a marker on each lane --> |   the sender has paused its senders
//! | Drained ----------------------------> |   all markers of the peer have arrived
//! | Busy -------------------------------> |   in place of either: the session goes on
//! ```
//!
//! A node closes the session when it has sent and received `Drained`. Each side has then handled all that
//! the other has sent.

use alloc::boxed::Box;
use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Bounded, Frame, ProcessMessage};
use crate::types::{Incarnation, NodeId, NodeSpec, Refusal};

/// The bit of [`Hello::features`](super::Hello::features) of nodes that have sessions on demand turned on.
pub const FEATURE_ON_DEMAND: u64 = 1 << 10;
/// The bit in the hello of a connector that asks for a session on demand.
pub(crate) const DIALS_ON_DEMAND: u32 = 1 << 16;
/// The bit in the hello of a connector that needs the acceptor as a voter of leases.
pub(crate) const DIALS_VOTER: u32 = 1 << 17;
/// The bit in the hello of a connector that can relay instead, so that the acceptor evicts no session for it.
/// Nodes before 0.1.4 ignore it.
pub(crate) const DIALS_PREFERRED: u32 = 1 << 18;

/// The broadcast handler of [`AddressNews`].
pub(crate) const ADDRESS_HANDLER: &str = "partisan.addresses";
/// The most nodes that one broadcast asks for.
pub(crate) const MAX_SOUGHT: usize = 256;

/// A message about a session on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum OnDemandMessage {
    /// The sender's manager asks for this session.
    Knock {
        /// As [`Confirm::known`](super::Confirm::known).
        known: Option<Incarnation>,
    },
    /// The session is part of the overlay from now on.
    Admitted,
    /// The sender's manager refuses the session. It goes on outside the overlay.
    Refused(Refusal),
    /// The session is no part of the overlay from now on.
    Released,
    /// The sender needs the lanes, which only the receiver dials.
    Lanes,
    /// The sender has paused its senders, and proposes to end the session.
    Ending {
        /// Counts the proposals of this session that have failed.
        round: u64,
        /// The number of lanes on which a marker follows.
        lanes: u16,
        /// Whether the receiver should agree even if it has used the session lately.
        is_urgent: bool,
    },
    /// The sender has received all markers, and does not need the session.
    Drained {
        /// The round of the proposal.
        round: u64,
    },
    /// The proposal has failed.
    Busy {
        /// The round of the proposal.
        round: u64,
    },
    /// The sender drops the receiver's acknowledged messages, because it has some of this later incarnation. The
    /// receiver has lost its state, its clock went back, and none of its neighbors remembers it.
    Outdated(Incarnation),
}

/// The payload of a broadcast with which a node tells its address, and asks for those of others. Each of
/// these nodes answers with its own. A reader ignores bytes behind it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressNews {
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) sought: Bounded<NodeId, MAX_SOUGHT>,
}

impl Frame {
    /// The marker of a round of [`OnDemandMessage::Ending`]. It is a `Settle`, which has no other use on a
    /// lane, and like every signal stays behind the messages there.
    pub(crate) fn end_marker(round: u64) -> Self {
        Self::Signal(Box::new(ProcessMessage::Settle { number: round }))
    }

    /// Whether no message may follow this frame on its lane, as long as
    /// [`Routes::awaits_session`](crate::Routes::awaits_session) holds. For drivers whose threads send.
    #[doc(hidden)]
    #[must_use]
    pub fn is_end_marker(&self) -> bool {
        matches!(self, Self::Signal(signal) if matches!(**signal, ProcessMessage::Settle { .. }))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::types::{Channels, NodeName, write_whole};

    #[test]
    fn the_news_of_an_address_keep_their_bytes() {
        let name = NodeName::new("a").unwrap();
        let address = "10.0.0.1:7".parse().unwrap();
        let spec =
            Arc::new(NodeSpec::new(name, vec![address], &Channels::default(), vec![]).unwrap());
        let sought = Bounded::from_first([NodeId::from_u64(5)]);
        let bytes = write_whole(&AddressNews { spec, sought }).unwrap();
        assert_eq!(
            &bytes[..],
            b"\x01a\x01\0\0\x0a\0\0\x01\x07\x02\x07default\x01\x0amembership\x01\0\x01\x05"
        );
    }
}
