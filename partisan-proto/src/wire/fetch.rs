//! What a node tells the neighbor from which it fetches a backlog of broadcasts.

use serde::{Deserialize, Serialize};

use super::Custom;
use crate::types::{Instance, MessageId};

/// A node sends [`FetchMessage::Arrived`] whenever this many requested bytes have arrived on a link.
pub(crate) const FETCH_ACK_INTERVAL: u64 = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FetchMessage {
    /// The frame that begins with this requested message has just arrived.
    Arrived(MessageId),
    /// The node has withdrawn its requests for the messages of this origin.
    Cancel(Instance),
}

impl Custom for FetchMessage {
    const NAME: &str = "partisan.fetch";
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, NodeId, write_whole};
    use crate::wire::ControlMessage;

    fn messages(number: u64) -> [FetchMessage; 2] {
        let incarnation = Incarnation(number / 2).min(Incarnation::MAX);
        let origin = Instance { node: NodeId::from_u64(number), incarnation };
        let id = MessageId { origin, sequence: number ^ 1 };
        [FetchMessage::Arrived(id), FetchMessage::Cancel(origin)]
    }

    #[test]
    fn each_fetch_message_has_its_golden_bytes() {
        let [arrived, cancel] = messages(8).map(|it| write_whole(&it).unwrap());
        assert_eq!(arrived[..], [0, 8, 4, 9]);
        assert_eq!(cancel[..], [1, 8, 4]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn every_fetch_message_survives_its_encoding(number in prop_oneof![Just(u64::MAX), any::<u64>()]) {
            for fetch in messages(number) {
                let message = ControlMessage::custom(&fetch).unwrap();
                prop_assert_eq!(message.into_custom::<FetchMessage>().unwrap(), fetch);
            }
        }
    }
}
