//! The ages of cached broadcasts, which their frames do not carry.

use serde::{Deserialize, Serialize};

use super::{Bounded, Custom, MAX_HOLDINGS};
use crate::types::{Instance, MessageId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AgeMessage {
    /// Requests the ages of the cached messages of these origins.
    Request(Bounded<Instance, MAX_HOLDINGS>),
    /// Each message, and all earlier ones of its origin, are at least this many milliseconds old.
    Ages(Bounded<(MessageId, u64), MAX_HOLDINGS>),
}

impl Custom for AgeMessage {
    const NAME: &str = "partisan.ages";
}

#[cfg(test)]
mod tests {
    use core::iter::repeat_n;

    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, NodeId, write_whole};
    use crate::wire::ControlMessage;

    fn messages(number: u64, count: usize) -> [AgeMessage; 2] {
        let incarnation = Incarnation(number / 2).min(Incarnation::MAX);
        let origin = Instance { node: NodeId::from_u64(number), incarnation };
        let age = (MessageId { origin, sequence: number ^ 1 }, number ^ 2);
        [
            AgeMessage::Request(Bounded::from_first(repeat_n(origin, count))),
            AgeMessage::Ages(Bounded::from_first(repeat_n(age, count))),
        ]
    }

    #[test]
    fn ages_have_their_golden_bytes() {
        let [request, ages] = messages(8, 1).map(|it| write_whole(&it).unwrap());
        assert_eq!(request[..], [0, 1, 8, 4]);
        assert_eq!(ages[..], [1, 1, 8, 4, 9, 10]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn all_ages_fit_into_a_control_message(number in prop_oneof![Just(u64::MAX), any::<u64>()]) {
            for ages in messages(number, MAX_HOLDINGS) {
                let message = ControlMessage::custom(&ages).unwrap();
                prop_assert_eq!(message.into_custom::<AgeMessage>().unwrap(), ages);
            }
        }
    }
}
