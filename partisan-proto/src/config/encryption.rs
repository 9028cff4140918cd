//! What the core must know to let connections turn to TLS.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::types::ClusterName;

/// How connections are encrypted. A driver that can speak TLS passes it to
/// [`Node::encrypt`](crate::Node::encrypt). Without it no connection turns to TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Encryption {
    /// Whether the node refuses peers that do not turn to TLS. Otherwise such peers prove the
    /// secret as nodes of 0.1.0 do.
    pub required: bool,
    /// The keys of the secrets, the present one first. It proves this node, and each of them proves
    /// a peer. Empty without a secret: the driver must then check the certificates of peers.
    pub keys: Vec<StretchedKey>,
}

impl Encryption {
    /// Encryption with these keys, at most [`Encryption::MAX_KEYS`].
    #[must_use]
    pub fn new(required: bool, mut keys: Vec<StretchedKey>) -> Self {
        keys.truncate(Self::MAX_KEYS);
        Self { required, keys }
    }

    /// The most secrets that are valid at a time: the present one and the previous one.
    pub const MAX_KEYS: usize = 2;
}

/// A key that is derived from a shared secret by PBKDF2-HMAC-SHA-256, with [`StretchedKey::salt`]
/// and [`StretchedKey::ROUNDS`]. It makes each guess of a secret expensive. Its `Debug` output does
/// not contain the key.
///
/// The derivation takes a part of a second, so a driver does it once, before the node starts.
#[derive(Clone, PartialEq, Eq)]
pub struct StretchedKey(pub [u8; 32]);

impl StretchedKey {
    /// The number of rounds. It is part of the protocol: all nodes must use the same.
    pub const ROUNDS: u32 = 100_000;

    /// The salt. It differs between clusters, so that guesses are of use against one cluster alone.
    #[must_use]
    pub fn salt(cluster: &ClusterName) -> String {
        format!("partisan tls 1 {cluster}")
    }
}

impl core::fmt::Debug for StretchedKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("StretchedKey(..)")
    }
}
