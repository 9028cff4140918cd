//! The five kinds of death notice.
//!
//! All travel as [`GroupNews::Lost`], which is frozen and has no field for the kind. So each kind
//! is encoded in values of the heartbeat and the version:
//!
//! | Kind | `beat` | `version` |
//! |---|---|---|
//! | [`Notice::Witnessed`] | 1 or more | neither 0 nor `u64::MAX` |
//! | [`Notice::Tombstone`] | 1 or more | 0 |
//! | [`Notice::Unconfirmed`] | 0 | neither 0 nor `u64::MAX` |
//! | [`Notice::Unwitnessed`] | 0 | 0 |
//! | [`Notice::Farewell`] | any | `u64::MAX` |
//!
//! Heartbeats begin at one, so no server believes a notice with the heartbeat zero.

use super::{GroupNews, RecordState};

/// A server's claim that the node with this state is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    /// A verdict that a witness has just reached. A server without a roster also sends this about
    /// itself when it stops.
    Witnessed(RecordState),
    /// An earlier verdict, repeated to a server that still lists the node.
    Tombstone(RecordState),
    /// A verdict that only raises a suspicion, because its author may be the one that is cut off.
    Unconfirmed(RecordState),
    /// An unconfirmed verdict for which no witness is known, so the suspect gets more time.
    Unwitnessed(RecordState),
    /// The node has stopped or left on purpose.
    Farewell(RecordState),
}

impl Notice {
    pub(super) const fn from_wire(lost: RecordState) -> Self {
        match lost {
            RecordState { version: u64::MAX, .. } => Self::Farewell(lost),
            RecordState { beat: 0, version: 0, .. } => Self::Unwitnessed(lost),
            RecordState { beat: 0, .. } => Self::Unconfirmed(lost),
            RecordState { version: 0, .. } => Self::Tombstone(lost),
            _ => Self::Witnessed(lost),
        }
    }

    pub(super) const fn to_wire(self) -> RecordState {
        match self {
            Self::Witnessed(state) => state,
            Self::Tombstone(state) => RecordState { version: 0, ..state },
            Self::Unconfirmed(state) => RecordState { beat: 0, ..state },
            Self::Unwitnessed(state) => RecordState { beat: 0, version: 0, ..state },
            Self::Farewell(state) => RecordState { version: u64::MAX, ..state },
        }
    }

    pub(super) const fn to_news(self) -> GroupNews {
        GroupNews::Lost(self.to_wire())
    }

    pub(super) const fn is_farewell(self) -> bool {
        matches!(self, Self::Farewell(_))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::services::groups::ServerRun;
    use crate::types::{Incarnation, NodeId, Serial};

    fn state(beat: u64, version: u64) -> RecordState {
        let server = ServerRun { term: 2, birth: Incarnation(3), serial: Serial(4) };
        RecordState { node: NodeId::from_u64(1), server, beat, version }
    }

    /// Any number, and often one at which the kind changes.
    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![0..=1_u64, u64::MAX - 1..=u64::MAX, any::<u64>()]
    }

    #[test]
    fn each_kind_has_its_released_numbers() {
        let check = |kind: fn(RecordState) -> Notice, wire| {
            assert_eq!(kind(state(7, 9)).to_wire(), wire);
            assert_eq!(Notice::from_wire(wire), kind(wire));
        };
        check(Notice::Witnessed, state(7, 9));
        check(Notice::Tombstone, state(7, 0));
        check(Notice::Unconfirmed, state(0, 9));
        check(Notice::Unwitnessed, state(0, 0));
        check(Notice::Farewell, state(7, u64::MAX));
    }

    proptest! {
        #[test]
        fn every_value_on_the_wire_round_trips(beat in number(), version in number()) {
            let wire = state(beat, version);
            prop_assert_eq!(Notice::from_wire(wire).to_wire(), wire);
        }
    }
}
