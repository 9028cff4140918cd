//! The messages of [sessions on demand](crate::config::OnDemandConfig).
//!
//! Two nodes have at most one session, so the same session moves into and out of the overlay:
//!
//! ```text
//! | Knock ------------------> |   the manager wants the peer; the peer's manager decides
//! | <----- Admitted, Refused  |
//! | Released ---------------> |   the manager has dropped the peer
//! | <--------------- Released |   the peer's acknowledgment
//! ```
//!
//! A session outside the overlay closes with a handshake, in which both sides send:
//!
//! ```text
//! | Ending, and a marker on each lane --> |   the sender has paused its senders
//! | Drained ----------------------------> |   all markers of the peer have arrived
//! | Busy -------------------------------> |   instead of either: the session stays open
//! ```
//!
//! A node closes the session when it has both sent and received `Drained`. By then each side has
//! processed everything that the other has sent.

use alloc::boxed::Box;
use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Bounded, Frame, ProcessMessage};
use crate::types::{HandlerId, Incarnation, NodeId, NodeSpec, Refusal};

/// The [`Hello::features`](super::Hello::features) bit of nodes with sessions on demand enabled.
pub(crate) const FEATURE_ON_DEMAND: u64 = 1 << 10;
/// The hello bit with which a connector requests a session on demand.
pub(crate) const DIALS_ON_DEMAND: u32 = 1 << 16;
/// The hello bit with which a connector says that it needs the acceptor as a lease voter.
pub(crate) const DIALS_VOTER: u32 = 1 << 17;
/// The hello bit with which a connector says that it can fall back to relaying, so the acceptor
/// should not evict another session for it.
pub(crate) const DIALS_PREFERRED: u32 = 1 << 18;

/// The broadcast handler of [`AddressAnnouncement`].
pub(crate) const ADDRESS_HANDLER: &str = "partisan.addresses";
/// The identifier of [`ADDRESS_HANDLER`].
pub(crate) const ADDRESS_HANDLER_ID: HandlerId = HandlerId::from_u64(0xec68_5ce2_b474_eccb);
/// The maximum number of nodes whose addresses one broadcast requests.
pub(crate) const MAX_SOUGHT: usize = 256;

/// A message about a session on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum OnDemandMessage {
    /// The sender's manager requests that the session join the overlay.
    #[doc(alias = "request")]
    Knock {
        /// See [`Confirm::known`](super::Confirm::known).
        known: Option<Incarnation>,
    },
    /// The session is part of the overlay from now on.
    Admitted,
    /// The sender's manager refuses the session, which stays open outside the overlay.
    Refused(Refusal),
    /// The session is no longer part of the overlay.
    Released,
    /// Asks the receiver to open the lanes, because only the receiver dials them.
    Lanes,
    /// The sender has paused its senders, and proposes to end the session.
    Ending {
        /// Counts the proposals of the session that have failed.
        round: u64,
        /// The number of lanes on which a marker follows.
        lanes: u16,
        /// Whether the receiver should agree even if it has used the session recently.
        is_urgent: bool,
    },
    /// The sender has received all markers, and does not need the session.
    Drained {
        /// The round of the proposal.
        round: u64,
    },
    /// The proposal to close has failed, so the session stays open.
    Busy {
        /// The round of the proposal.
        round: u64,
    },
    /// The sender drops the receiver's reliable messages, because it has seen messages from this
    /// higher incarnation of the receiver. That happens if the receiver restarted without its state
    /// and with its clock set back, and none of its neighbors remembers it.
    Outdated(Incarnation),
}

/// The payload of a broadcast in which a node announces its address and requests the addresses of
/// the nodes in `sought`. Each of them replies with its own. Decoders ignore trailing bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressAnnouncement {
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) sought: Bounded<NodeId, MAX_SOUGHT>,
}

impl Frame {
    /// The end-of-lane marker for a round of [`OnDemandMessage::Ending`]. It reuses `Settle`, which
    /// has no other meaning on a lane and, like every signal, cannot overtake earlier messages.
    pub(crate) fn end_marker(round: u64) -> Self {
        Self::Signal(Box::new(ProcessMessage::Settle { number: round }))
    }

    /// Whether this frame is an end-of-lane marker. A multi-threaded driver must not send any
    /// message after it on that lane while
    /// [`Routes::awaits_session`](crate::interface::Routes::awaits_session) is true.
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
    fn the_identifier_of_the_address_handler_is_that_of_its_name() {
        assert_eq!(ADDRESS_HANDLER_ID, HandlerId::of_library(ADDRESS_HANDLER));
    }

    #[test]
    fn the_encoding_of_an_address_announcement_is_stable() {
        let name = NodeName::new("a").unwrap();
        let address = "10.0.0.1:7".parse().unwrap();
        let spec =
            Arc::new(NodeSpec::new(name, vec![address], &Channels::default(), vec![]).unwrap());
        let sought = Bounded::from_first([NodeId::from_u64(5)]);

        let bytes = write_whole(&AddressAnnouncement { spec, sought }).unwrap();
        assert_eq!(
            &bytes[..],
            b"\x01a\x01\0\0\x0a\0\0\x01\x07\x02\x07default\x01\x0amembership\x01\0\x01\x05"
        );
    }
}
