//! How far the servers of the library go to make one of their broadcasts arrive.

use bytes::Bytes;

/// The choice of a server for one broadcast. It travels as the key, which these handlers do not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spread {
    /// Along the tree, with announcements. In a full mesh, straight to each peer.
    Usual,
    /// The same without announcements, at a quarter of the frames. Nodes behind a silent link miss it,
    /// so it suits only a message that they confirm.
    Unannounced,
    /// Along the tree with announcements, also in a full mesh. So it gets around a silent link there.
    Thorough,
}

impl Spread {
    pub(crate) const fn key(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Usual => &[],
            Self::Unannounced => &[1],
            Self::Thorough => &[2],
        })
    }

    pub(crate) fn of(key: &[u8]) -> Self {
        match key {
            [1] => Self::Unannounced,
            [2] => Self::Thorough,
            _ => Self::Usual,
        }
    }
}
