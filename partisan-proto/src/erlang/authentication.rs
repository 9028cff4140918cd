//! The authentication of Partisan 6.4 with shared keys: its settings, frames and proofs.
//!
//! It comes before the hello. The acceptor sends a challenge, the connector responds with its proof,
//! and the acceptor sends its own proof or a rejection. These frames are no terms.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::reference::checked;
use crate::types::NodeName;

/// How every frame of the authentication begins.
pub(super) const MAGIC: &[u8] = b"PAUTH1";
/// The greatest size of such a frame.
pub(super) const MAX_FRAME: usize = 4096;
/// The method without a proof.
pub(super) const ANONYMOUS: &str = "anonymous";
/// The smallest length of a key, in bytes.
const MIN_KEY: usize = 16;
/// How many methods a challenge may offer.
const MAX_METHODS: u8 = 8;
/// The greatest length of the name of a method.
const MAX_METHOD: usize = 32;

/// The keys with which the nodes of a cluster prove to each other that they belong to it
/// (`peer_auth_methods` of Partisan 6.4). Its `Debug` output does not contain them.
#[derive(Clone, PartialEq, Eq)]
pub struct Authentication {
    method: &'static str,
    keys: Vec<Vec<u8>>,
    allows_anonymous: bool,
}

impl Authentication {
    /// The method `hmac_secret`, with the key in `peer_auth_secret`.
    ///
    /// # Errors
    /// [`AuthenticationError::ShortKey`].
    pub fn secret(key: impl Into<Vec<u8>>) -> Result<Self, AuthenticationError> {
        Ok(Self { method: "hmac_secret", ..Self::keyring([key])? })
    }

    /// The method `gossip_keyring`, with the keys in `peer_auth_keyring`. The node proves with the
    /// first key, and accepts proofs with any of them.
    ///
    /// # Errors
    /// [`AuthenticationError::ShortKey`].
    pub fn keyring(
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Result<Self, AuthenticationError> {
        let keys: Vec<Vec<u8>> = keys.into_iter().map(Into::into).collect();
        if keys.is_empty() || keys.iter().any(|key| key.len() < MIN_KEY) {
            return Err(AuthenticationError::ShortKey);
        }
        Ok(Self { method: "gossip_keyring", keys, allows_anonymous: false })
    }

    /// Also admits peers without a key, as the method `anonymous` does while a cluster turns
    /// authentication on. **Everybody who reaches the port can join then.**
    #[must_use]
    pub const fn or_anonymous(mut self) -> Self {
        self.allows_anonymous = true;
        self
    }

    /// The methods that a node with these settings accepts, the strongest first.
    pub(super) fn methods(settings: Option<&Self>) -> Vec<String> {
        let anonymous = settings.is_none_or(|it| it.allows_anonymous).then_some(ANONYMOUS);
        settings.map(|it| it.method).into_iter().chain(anonymous).map(Into::into).collect()
    }

    /// The proof of this node.
    pub(super) fn prove(&self, transcript: &[u8]) -> Vec<u8> {
        let mac = self.macs(transcript).next();
        mac.map(|mac| mac.finalize().into_bytes().to_vec()).unwrap_or_default()
    }

    /// Checks the proof of a peer. The time that it takes does not depend on the key that fits.
    pub(super) fn is_proof(&self, transcript: &[u8], proof: &[u8]) -> bool {
        self.macs(transcript).filter_map(|mac| mac.verify_slice(proof).ok()).count() > 0
    }

    fn macs(&self, transcript: &[u8]) -> impl Iterator<Item = Hmac<Sha256>> {
        let macs = self.keys.iter().filter_map(|key| Hmac::<Sha256>::new_from_slice(key).ok());
        macs.map(move |mac| mac.chain_update(transcript))
    }
}

impl fmt::Debug for Authentication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authentication({:?})", Self::methods(Some(self)))
    }
}

/// Why an authentication failed, or cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuthenticationError {
    /// There is no key, or one is too short.
    #[error("give at least one key, and only keys of at least {MIN_KEY} bytes")]
    ShortKey,
    /// The peer demands one of these methods, and this node has none of them.
    #[error(
        "the peer demands authentication by {}; give this node the cluster's key for `hmac_secret` \
         or `gossip_keyring` (`Config::authentication`, `--secret-file`, `--keyring-file`), or add \
         one of these two to `peer_auth_methods` on the Erlang nodes",
        .0.join(" or ")
    )]
    Method(Vec<String>),
    /// This node demands authentication, and the peer has none, or another method.
    #[error(
        "the peer does not authenticate by the method of this node; set the same \
         `peer_auth_methods` on all nodes, which needs Partisan 6.4, or take the key from this node"
    )]
    Missing,
    /// The proof of one side does not fit the keys of the other.
    #[error(
        "the keys do not match; give all nodes the same key, and end TLS nowhere between the nodes"
    )]
    Key,
    /// The peer broke the rules of the authentication.
    #[error("the peer sent a wrong frame during the authentication; check that it is Partisan")]
    Malformed,
}

/// What each side says about itself. The proofs cover all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) name: NodeName,
    pub(super) nonce: [u8; 32],
    /// Whether it demands that the proofs cover the TLS session.
    pub(super) binds: bool,
}

/// The first frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) methods: Vec<String>,
    pub(super) acceptor: Party,
}

impl Challenge {
    /// The bytes that the proof of the `client` or of the `server` covers.
    pub(super) fn transcript(
        &self,
        role: &str,
        method: &str,
        connector: &Party,
        binding: Option<&[u8; 32]>,
    ) -> Vec<u8> {
        let counted = |field: &[u8]| [&(field.len() as u32).to_be_bytes(), field].concat();
        let mut bytes = b"partisan-peer-auth-v1".to_vec();
        bytes.extend([role, method].iter().flat_map(|text| counted(text.as_bytes())));
        bytes.extend((self.methods.len() as u32).to_be_bytes());
        bytes.extend(self.methods.iter().flat_map(|text| counted(text.as_bytes())));
        for party in [&self.acceptor, connector] {
            bytes.extend(counted(party.name.as_str().as_bytes()));
            bytes.extend(counted(&party.nonce));
        }
        bytes.extend(counted(if binding.is_some() { b"tls-exporter" } else { b"none" }));
        bytes.extend(counted(binding.map_or(&[], |binding| binding)));
        bytes.extend([self.acceptor.binds, connector.binds].map(u8::from));
        bytes
    }
}

/// A frame of the authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Challenge(Challenge),
    Response { method: String, connector: Party, proof: Vec<u8> },
    Accepted { proof: Vec<u8> },
    Rejected,
}

impl Step {
    /// Reads a frame without its length.
    pub(super) fn decode(frame: &[u8]) -> Option<Self> {
        let mut fields = Fields(frame.strip_prefix(MAGIC).filter(|_| frame.len() <= MAX_FRAME)?);
        let step = match fields.byte()? {
            1 => {
                let count = fields.byte().filter(|count| (1..=MAX_METHODS).contains(count))?;
                let methods = (0..count).map(|_| fields.method()).collect::<Option<_>>()?;
                let (name, nonce) = fields.identity()?;
                let acceptor = Party { name, nonce, binds: fields.flag()? };
                Self::Challenge(Challenge { methods, acceptor })
            }
            2 => {
                let method = fields.method()?;
                let (name, nonce) = fields.identity()?;
                let proof = fields.bytes()?.to_vec();
                let connector = Party { name, nonce, binds: fields.flag()? };
                Self::Response { method, connector, proof }
            }
            3 => Self::Accepted { proof: fields.bytes()?.to_vec() },
            4 => Self::Rejected,
            _ => return None,
        };
        fields.0.is_empty().then_some(step)
    }

    /// Writes the frame with its length in front.
    pub(super) fn encode(&self) -> Bytes {
        let counted = |field: &[u8]| [&(field.len() as u16).to_be_bytes(), field].concat();
        let identity = |party: &Party| {
            [counted(party.name.as_str().as_bytes()), counted(&party.nonce)].concat()
        };
        let mut bytes = MAGIC.to_vec();
        match self {
            Self::Challenge(Challenge { methods, acceptor }) => {
                bytes.extend([1, methods.len() as u8]);
                bytes.extend(methods.iter().flat_map(|method| counted(method.as_bytes())));
                bytes.extend(identity(acceptor));
                bytes.push(acceptor.binds.into());
            }
            Self::Response { method, connector, proof } => {
                bytes.push(2);
                bytes.extend(
                    [counted(method.as_bytes()), identity(connector), counted(proof)].concat(),
                );
                bytes.push(connector.binds.into());
            }
            Self::Accepted { proof } => bytes.extend([3].into_iter().chain(counted(proof))),
            Self::Rejected => bytes.push(4),
        }
        [&(bytes.len() as u32).to_be_bytes(), &bytes[..]].concat().into()
    }
}

/// The rest of a frame.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn flag(&mut self) -> Option<bool> {
        self.byte().filter(|flag| *flag <= 1).map(|flag| flag == 1)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_be_bytes([self.byte()?, self.byte()?]);
        self.0.split_off(..usize::from(length))
    }

    fn method(&mut self) -> Option<String> {
        let bytes = self.bytes().filter(|bytes| bytes.len() <= MAX_METHOD)?;
        core::str::from_utf8(bytes).ok().map(Into::into)
    }

    fn identity(&mut self) -> Option<(NodeName, [u8; 32])> {
        let name = checked(core::str::from_utf8(self.bytes()?).ok()?)?;
        Some((name, self.bytes()?.try_into().ok()?))
    }
}
