//! The settings that the core needs to upgrade connections to TLS.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::types::ClusterName;

/// How connections are encrypted. A driver that supports TLS passes it to
/// [`Node::encrypt`](crate::Node::encrypt). Without it, no connection is upgraded to TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Encryption {
    /// Whether the node refuses peers that do not upgrade to TLS. Otherwise such peers authenticate
    /// with the shared secret.
    pub required: bool,
    /// The keys derived from the secrets, the current one first. This node authenticates itself
    /// with the first key, and accepts any of them from a peer. Empty if there is no secret, in
    /// which case the driver must verify the certificates of peers.
    pub keys: Vec<StretchedKey>,
}

impl Encryption {
    /// Encryption with these keys, at most [`Encryption::MAX_KEYS`].
    #[must_use]
    pub fn new(required: bool, mut keys: Vec<StretchedKey>) -> Self {
        keys.truncate(Self::MAX_KEYS);
        Self { required, keys }
    }

    /// The maximum number of secrets that are valid at once: the current one and the previous one.
    pub const MAX_KEYS: usize = 2;
}

/// A key that is derived from a shared secret by PBKDF2-HMAC-SHA-256, with [`StretchedKey::salt`]
/// and [`StretchedKey::ROUNDS`], to make brute-force attacks on the secret expensive. Its `Debug`
/// output does not contain the key.
///
/// The derivation takes a fraction of a second, so a driver does it once, before the node starts.
#[derive(Clone, PartialEq, Eq)]
pub struct StretchedKey(pub [u8; 32]);

impl StretchedKey {
    /// The number of PBKDF2 iterations. It is part of the protocol, so all nodes must agree on it.
    pub const ROUNDS: u32 = 100_000;

    /// The salt. It includes the cluster name, so that precomputed guesses work against only one
    /// cluster.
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
