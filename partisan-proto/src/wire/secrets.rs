//! The proofs of a node's secrets on a connection that is already open.

use serde::{Deserialize, Serialize};

use super::{Custom, Proof};

/// The proofs of the sender's current and previous secret. Unlike other custom messages, they travel on each lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretProofs(pub(crate) [Option<Proof>; 2]);

impl Custom for SecretProofs {
    const NAME: &str = "partisan.secrets";
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::write_whole;
    use crate::wire::ControlMessage;

    #[test]
    fn the_proofs_have_their_golden_bytes() {
        let bytes = write_whole(&SecretProofs([Some([7; 32]), None])).unwrap();
        assert_eq!(bytes, [&[1][..], &[7; 32], &[0]].concat());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn all_proofs_survive_their_encoding(proofs in any::<[Option<Proof>; 2]>()) {
            let message = ControlMessage::custom(&SecretProofs(proofs)).unwrap();
            prop_assert_eq!(message.into_custom::<SecretProofs>().unwrap(), SecretProofs(proofs));
        }
    }
}
