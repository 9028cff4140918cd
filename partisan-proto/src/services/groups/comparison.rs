//! The kinds of comparison, and the states that a comparison lists to steer its answer.
//!
//! A *comparison* lists the sender's replicas, and the receiver answers with whatever it has that is newer.
//! All kinds travel as [`GroupNews::Compare`], which is frozen and has no field for the kind. So each kind is
//! encoded in its other fields:
//!
//! | Kind | `all` | `mutual` | `known` |
//! |---|---|---|---|
//! | [`Kind::Exchange`] | true | true | all replicas |
//! | [`Kind::All`] | true | false | all replicas |
//! | [`Kind::Partial`] | false | false | some replicas |
//! | [`Kind::Barrier`] | false | false | nothing |
//! | [`Kind::Invitation`] | false | true | the sender's own record, with a new heartbeat |
//!
//! Heartbeats begin at one, so a record that is listed with the heartbeat zero is always in the answer.

use alloc::vec;
use alloc::vec::Vec;

use super::{GroupNews, RecordState, ServerRun};
use crate::types::{Incarnation, NodeId, Serial};

/// A [`GroupNews::Compare`], decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) kind: Kind,
    /// The states that it lists, sorted by node.
    pub(super) known: Vec<RecordState>,
}

/// What a comparison is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Like [`Kind::All`], and the receiver asks in return if it is behind.
    Exchange,
    /// Asks for the changes of all records, including those that it does not list.
    All,
    /// Asks for the changes of the listed records only.
    Partial,
    /// Asks for an empty answer. A server answers in FIFO order, so that answer proves that no earlier one is
    /// still in flight.
    Barrier,
    /// Asks the receiver to request all records. It gets no answer.
    Invitation,
}

impl Comparison {
    pub(super) const fn barrier() -> Self {
        Self { kind: Kind::Barrier, known: Vec::new() }
    }

    pub(super) fn invitation(own: RecordState) -> Self {
        Self { kind: Kind::Invitation, known: vec![own] }
    }

    /// Demands a *receipt*: the answer then has at least the heartbeat of the server that sends it, and so differs
    /// from the answer to a barrier.
    pub(super) fn demand_receipt(&mut self, server: NodeId) {
        let listed = self.known.iter_mut().filter(|state| state.node == server);
        listed.for_each(|state| state.beat = 0);
    }

    pub(super) fn from_wire(known: Vec<RecordState>, all: bool, mutual: bool) -> Self {
        let kind = match (all, mutual) {
            (true, true) => Kind::Exchange,
            (true, false) => Kind::All,
            (false, true) => Kind::Invitation,
            (false, false) if known.is_empty() => Kind::Barrier,
            (false, false) => Kind::Partial,
        };
        Self { kind, known }
    }

    pub(super) fn into_news(self, from: NodeId) -> GroupNews {
        let all = self.kind.is_for_all();
        let mutual = matches!(self.kind, Kind::Exchange | Kind::Invitation);
        GroupNews::Compare { from, known: self.known, all, mutual }
    }
}

impl Kind {
    /// Whether the answer also covers the records that are not listed.
    pub(super) const fn is_for_all(self) -> bool {
        matches!(self, Self::Exchange | Self::All)
    }
}

/// The state to list for a record of which nothing has arrived. Any run of its server is newer.
pub(super) const fn unknown_record(node: NodeId) -> RecordState {
    let server = ServerRun { term: 0, birth: Incarnation(0), serial: Serial(0) };
    RecordState { node, server, beat: 0, version: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_released_flags() {
        let from = NodeId::from_u64(1);
        let own = RecordState { beat: 7, ..unknown_record(from) };
        let other = unknown_record(NodeId::from_u64(2));
        let listing = |kind| Comparison { kind, known: vec![own, other] };
        for (comparison, known, all, mutual) in [
            (listing(Kind::Exchange), vec![own, other], true, true),
            (listing(Kind::All), vec![own, other], true, false),
            (listing(Kind::Partial), vec![own, other], false, false),
            (Comparison::barrier(), vec![], false, false),
            (Comparison::invitation(own), vec![own], false, true),
        ] {
            assert_eq!(Comparison::from_wire(known.clone(), all, mutual), comparison);
            assert_eq!(comparison.into_news(from), GroupNews::Compare { from, known, all, mutual });
        }
    }
}
