//! How far the servers of the library go to make one of their broadcasts arrive.

use bytes::Bytes;

const FLEETING: u8 = 1;

/// The choice of a server for one broadcast. It travels as the key, which these handlers do not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spread {
    /// Along the tree, with announcements. In a full mesh, straight to each peer.
    Usual,
    /// The same without announcements, at a quarter of the frames. Nodes behind a silent link miss it,
    /// so it suits only a message that they confirm.
    Unannounced,
    /// Along the tree with announcements, also in a full mesh. So it gets around a silent link there. If it is
    /// fleeting, it crosses every link at once.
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

    /// The key of a *fleeting* message: a node that finds it only later, in a neighbor's cache, does not deliver
    /// it. That suits a message whose loss its sender or receiver notices.
    pub(crate) const fn fleeting_key(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Usual => &[0, FLEETING],
            Self::Unannounced => &[1, FLEETING],
            Self::Thorough => &[2, FLEETING],
        })
    }

    pub(crate) const fn is_fleeting(key: &[u8]) -> bool {
        matches!(key, [0..=2, FLEETING])
    }

    pub(crate) const fn of(key: &[u8]) -> Self {
        match key {
            [1] | [1, FLEETING] => Self::Unannounced,
            [2] | [2, FLEETING] => Self::Thorough,
            _ => Self::Usual,
        }
    }
}
