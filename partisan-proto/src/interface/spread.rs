//! Dissemination modes for the broadcasts of built-in services, which trade cost for reliability.

use bytes::Bytes;

const EPHEMERAL: u8 = 1;

/// The dissemination mode of one broadcast. It is encoded in the broadcast's key, which the
/// services' handlers do not otherwise use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dissemination {
    /// Along the tree, with Plumtree's lazy announcements. In a full mesh, directly to each peer.
    Usual,
    /// Like `Usual` without announcements, which takes a quarter of the frames. Nodes behind a
    /// silently failed link miss the message, so use it only for messages that are acknowledged.
    Unannounced,
    /// Along the tree with announcements, even in a full mesh, so it bypasses a silently failed
    /// link there too. An ephemeral message is instead flooded on every link.
    Thorough,
}

impl Dissemination {
    pub(crate) const fn key(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Usual => &[],
            Self::Unannounced => &[1],
            Self::Thorough => &[2],
        })
    }

    /// The key of an *ephemeral* message, which is not delivered if a node only recovers it later
    /// from a neighbor's cache. Use it for messages whose loss the sender or receiver detects.
    pub(crate) const fn ephemeral_key(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Usual => &[0, EPHEMERAL],
            Self::Unannounced => &[1, EPHEMERAL],
            Self::Thorough => &[2, EPHEMERAL],
        })
    }

    pub(crate) const fn is_ephemeral(key: &[u8]) -> bool {
        matches!(key, [0..=2, EPHEMERAL])
    }

    pub(crate) const fn of(key: &[u8]) -> Self {
        match key {
            [1] | [1, EPHEMERAL] => Self::Unannounced,
            [2] | [2, EPHEMERAL] => Self::Thorough,
            _ => Self::Usual,
        }
    }
}
