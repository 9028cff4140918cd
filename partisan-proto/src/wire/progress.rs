//! The status message of broadcast flow control: what a node has received, and how much more it accepts.

use serde::{Deserialize, Serialize};

use super::{Bounded, Custom};
use crate::types::{HandlerId, Instance, NodeId};

/// The number of digests in a [`StatusKind::Summary`].
pub(crate) const SUMMARY_BUCKETS: usize = u16::BITS as usize;
/// The maximum number of origins in one [`FlowStatus`].
pub(crate) const MAX_STATUS_ORIGINS: usize = 64;
/// The maximum number of handlers in a [`Traffic`].
pub(crate) const MAX_TRAFFIC_HANDLERS: usize = 32;
/// The maximum number of ranges in one [`FlowStatus`].
pub(crate) const MAX_STATUS_RANGES: usize = 256;

/// Ranges of sequence numbers, each as its first and its last.
pub(crate) type RangeList = Bounded<(u64, u64), MAX_STATUS_RANGES>;

/// A node's progress with the broadcasts of some origins, as it reports it to one neighbor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FlowStatus {
    pub(crate) kind: StatusKind,
    /// The bytes of all broadcasts that have reached the node for the first time, on any link.
    pub(crate) new_bytes: u64,
    /// The bytes of all broadcasts that have reached it on this link, including duplicates.
    pub(crate) link_bytes: u64,
    /// The bytes of the IHAVEs for stored messages that have reached it on this link.
    pub(crate) ihave_bytes: u64,
    pub(crate) origins: Bounded<Progress, MAX_STATUS_ORIGINS>,
}

impl Custom for FlowStatus {
    const NAME: &str = "partisan.flow";
}

/// Why a [`FlowStatus`] was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StatusKind {
    /// Something has changed.
    Update,
    /// The neighbor must reply with its progress for the same origins.
    Poll,
    /// A poll that also warns the neighbor that it receives too slowly, and will soon be skipped.
    Warning,
    /// The reply to any kind of poll.
    Reply,
    /// The sender has begun to shut down, so it may not forward what it receives.
    Shutdown,
    /// A poll for messages that nobody offers. The sender knows that those up to `last` exist.
    Missing { last: u64 },
    /// None of the messages from `first` to `last` is in the sender's cache, or in flight from it.
    Hole { first: u64, last: u64 },
    /// Requests messages of the status's only origin, like a GRAFT that names each of them and no tree.
    Request(RangeList),
    /// The sender cannot supply these messages of a `Request`.
    NotFound(RangeList),
    /// Digests of the sender's progress with the origins of which it holds no message.
    Summary([u32; SUMMARY_BUCKETS]),
    /// Requests the progress behind the digests whose bits are set. It may omit the origins that stopped
    /// more than `max_age` milliseconds ago.
    Recall { buckets: u16, max_age: Option<u64> },
}

/// A node's progress with the broadcasts of one origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) origin: Instance,
    /// The cumulative acknowledgment: the node needs no message up to this sequence number.
    pub(crate) received: u64,
    /// The lowest sequence number in its cache or in flight on this link. It offers the messages from here to `received`.
    pub(crate) oldest: Option<u64>,
    /// How many bytes after `received` it accepts.
    pub(crate) credit: u64,
    /// The node that it waits for, if that is why the credit is low. It may be the node itself.
    pub(crate) waits_for: Option<NodeId>,
    /// Whether the neighbor must push this origin's messages. `None` leaves that to the tree.
    pub(crate) push: Option<bool>,
    /// Whether the origin currently sends much.
    pub(crate) is_busy: bool,
    /// `None` if the node knows only of the library's own broadcasts from this origin.
    pub(crate) traffic: Option<Traffic>,
}

/// What an origin's application has broadcast. It tells a node which losses to report, and to whom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Traffic {
    /// The sequence number of the first message.
    pub(crate) first: u64,
    /// How long ago that message was sent, in milliseconds.
    pub(crate) age: u64,
    /// The handlers that it used most recently, each with the sequence number of its last message.
    pub(crate) handlers: Bounded<(HandlerId, u64), MAX_TRAFFIC_HANDLERS>,
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, write_whole};
    use crate::wire::ControlMessage;

    /// A status with `count` origins and as many handlers, in which every number is `number`.
    fn status(kind: StatusKind, number: u64, count: usize) -> FlowStatus {
        let node = NodeId::from_u64(number);
        let handlers = Bounded::from_first(vec![(HandlerId::from_u64(number), number); count]);
        let progress = Progress {
            origin: Instance { node, incarnation: Incarnation(number).min(Incarnation::MAX) },
            received: number,
            oldest: Some(number),
            credit: number,
            waits_for: Some(node),
            push: Some(true),
            is_busy: false,
            traffic: Some(Traffic { first: number, age: number, handlers }),
        };
        let origins = Bounded::from_first(vec![progress; count]);
        FlowStatus { kind, new_bytes: number, link_bytes: number, ihave_bytes: number, origins }
    }

    #[test]
    fn a_status_has_its_golden_bytes() {
        use StatusKind::{
            Hole, Missing, NotFound, Poll, Reply, Request, Shutdown, Update, Warning,
        };

        // The tag and fields of the kind, three byte counts of 7, and the number of origins.
        for (tag, kind) in (0..).zip([Update, Poll, Warning, Reply, Shutdown]) {
            assert_eq!(write_whole(&status(kind, 7, 0)).unwrap()[..], [tag, 7, 7, 7, 0]);
        }
        assert_eq!(
            write_whole(&status(Missing { last: 9 }, 7, 0)).unwrap()[..],
            [5, 9, 7, 7, 7, 0]
        );
        let hole = status(Hole { first: 8, last: 9 }, 7, 0);
        assert_eq!(write_whole(&hole).unwrap()[..], [6, 8, 9, 7, 7, 7, 0]);

        for (tag, kind) in (7..).zip([Request, NotFound]) {
            let status = status(kind(Bounded::of_one((8, 9))), 7, 0);
            assert_eq!(write_whole(&status).unwrap()[..], [tag, 1, 8, 9, 7, 7, 7, 0]);
        }

        let summary = write_whole(&status(StatusKind::Summary([3; 16]), 7, 0)).unwrap();
        assert_eq!(summary, [&[9][..], &[3; 16], &[7, 7, 7, 0]].concat());
        let recall = status(StatusKind::Recall { buckets: 5, max_age: Some(6) }, 7, 0);
        assert_eq!(write_whole(&recall).unwrap()[..], [10, 5, 1, 6, 7, 7, 7, 0]);

        let header = [1, 7, 7, 7, 1];
        let progress = [7, 7, 7, 1, 7, 7, 1, 7, 1, 1, 0];
        let traffic = [1, 7, 7, 1, 7, 7];
        let expected = [&header[..], &progress, &traffic].concat();
        assert_eq!(write_whole(&status(Poll, 7, 1)).unwrap(), expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn every_status_fits_into_a_control_message(
            number in prop_oneof![Just(u64::MAX), any::<u64>()],
            count in prop_oneof![Just(MAX_STATUS_ORIGINS), 0..MAX_STATUS_ORIGINS],
        ) {
            let ranges = Bounded::from_first([(number, number); MAX_STATUS_RANGES]);
            let status = status(StatusKind::Request(ranges), number, count);
            let message = ControlMessage::custom(&status).unwrap();
            prop_assert_eq!(message.into_custom::<FlowStatus>().unwrap(), status);
        }
    }
}
