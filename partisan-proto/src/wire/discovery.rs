//! How a node tells its peers whether it runs a discovery. Only nodes under HyParView and SCAMP do.

use serde::{Deserialize, Serialize};

use super::Custom;

/// The hello bit of a node that has not begun a discovery.
pub(crate) const HAS_NO_DISCOVERY: u64 = 1 << 20;
/// The hello bit of a node that has begun one. A node with either bit reads [`DiscoveryBegan`].
pub(crate) const HAS_DISCOVERY: u64 = 1 << 21;

/// Retracts the [`HAS_NO_DISCOVERY`] of the session's hello.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiscoveryBegan;

impl Custom for DiscoveryBegan {
    const NAME: &str = "partisan.discovery";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::write_whole;
    use crate::wire::ControlMessage;

    #[test]
    fn the_message_is_only_its_name() {
        let message = ControlMessage::custom(&DiscoveryBegan).unwrap();
        let ControlMessage::Custom(custom) = &message else { panic!("{message:?}") };
        assert_eq!(&write_whole(custom).unwrap()[..], b"\x12partisan.discovery\x00");
        assert_eq!(message.into_custom(), Ok(DiscoveryBegan));
    }
}
