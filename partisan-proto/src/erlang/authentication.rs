//! Shared-key authentication, as in Partisan 6.4: settings, frames and proofs.
//!
//! The challenge-response exchange precedes the hello. The acceptor sends a challenge, the
//! connector responds with its proof, and the acceptor sends its own proof or a rejection. A proof
//! is an HMAC-SHA256 of the handshake transcript. These frames are not encoded as Erlang terms.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::reference::parse_node_name;
use crate::types::NodeName;

/// The prefix of every authentication frame.
pub(super) const MAGIC: &[u8] = b"PAUTH1";
/// The maximum size of an authentication frame, in bytes.
pub(super) const MAX_FRAME: usize = 4096;
/// The authentication method that requires no proof.
pub(super) const ANONYMOUS: &str = "anonymous";
/// The minimum length of a key, in bytes.
const MIN_KEY_LEN: usize = 16;
/// How many methods a challenge may offer.
const MAX_METHODS: u8 = 8;
/// The maximum length of a method name, in bytes.
const MAX_METHOD_LEN: usize = 32;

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
    /// [`AuthenticationError`] `ShortKey` or `KnownKey`.
    pub fn secret(key: impl Into<Vec<u8>>) -> Result<Self, AuthenticationError> {
        Ok(Self { method: "hmac_secret", ..Self::keyring([key])? })
    }

    /// The method `gossip_keyring`, with the keys in `peer_auth_keyring`. The node computes its own
    /// proofs with the first key, and accepts proofs made with any of the keys.
    ///
    /// # Errors
    /// [`AuthenticationError`] `ShortKey` or `KnownKey`.
    pub fn keyring(
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Result<Self, AuthenticationError> {
        let keys: Vec<Vec<u8>> = keys.into_iter().map(Into::into).collect();
        if keys.is_empty() || keys.iter().any(|key| key.len() < MIN_KEY_LEN) {
            return Err(AuthenticationError::ShortKey);
        }
        if keys.iter().any(|key| str::from_utf8(key).is_ok_and(crate::types::placeholder::is_known))
        {
            return Err(AuthenticationError::KnownKey);
        }
        Ok(Self { method: "gossip_keyring", keys, allows_anonymous: false })
    }

    /// Also admits peers without a key (the method `anonymous`), for use while a cluster rolls out
    /// authentication. **Anyone who can reach the port can then join.**
    #[must_use]
    pub const fn or_anonymous(mut self) -> Self {
        self.allows_anonymous = true;
        self
    }

    /// Whether each peer must prove a key.
    #[must_use]
    pub const fn is_required(&self) -> bool {
        !self.allows_anonymous
    }

    /// The methods that a node with these settings accepts, the strongest first.
    pub(super) fn methods(settings: Option<&Self>) -> Vec<String> {
        let anonymous = settings.is_none_or(|it| it.allows_anonymous).then_some(ANONYMOUS);
        settings.map(|it| it.method).into_iter().chain(anonymous).map(Into::into).collect()
    }

    /// Computes this node's proof: the HMAC of the transcript under the first key.
    pub(super) fn prove(&self, transcript: &[u8]) -> Vec<u8> {
        let mac = self.macs(transcript).next();
        mac.map(|mac| mac.finalize().into_bytes().to_vec()).unwrap_or_default()
    }

    /// Verifies a peer's proof. Tries every key, so that timing does not reveal which one matched.
    pub(super) fn is_valid_proof(&self, transcript: &[u8], proof: &[u8]) -> bool {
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

/// Why authentication failed, or could not be configured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuthenticationError {
    /// There is no key, or one is too short.
    #[error("give at least one key, and only keys of at least {MIN_KEY_LEN} bytes")]
    ShortKey,
    /// A key is an unexpanded reference, or the example of a settings template.
    #[error(
        "a key is a placeholder or an example, which anybody can guess; use the output of `partisan secret`"
    )]
    KnownKey,
    /// The peer requires one of these methods, and this node is configured for none of them.
    #[error(
        "the peer demands authentication by {}; give this node the cluster's key for `hmac_secret` \
         or `gossip_keyring` (`Config::authentication`, `--secret-file`, `--keyring-file`), or add \
         one of these two to `peer_auth_methods` on the Erlang nodes",
        .0.join(" or ")
    )]
    Method(Vec<String>),
    /// This node requires authentication, and the peer uses none or a different method.
    #[error(
        "the peer does not authenticate by the method of this node; set the same \
`peer_auth_methods` on all nodes, which needs Partisan 6.4, or remove this node's key"
    )]
    Missing,
    /// One side's proof does not match any of the other side's keys.
    #[error(
        "the keys do not match; give all nodes the same key, and do not terminate TLS between them"
    )]
    Key,
    /// The peer violated the authentication protocol.
    #[error("the peer sent a wrong frame during the authentication; check that it is Partisan")]
    Malformed,
}

/// One side's handshake parameters. The proofs cover all of these fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) name: NodeName,
    pub(super) nonce: [u8; 32],
    /// Whether this side requires the proofs to be bound to the TLS session.
    pub(super) requires_binding: bool,
}

/// The first authentication frame, which the acceptor sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) methods: Vec<String>,
    pub(super) acceptor: Party,
}

impl Challenge {
    /// Builds the bytes that a proof covers. `role` is `client` or `server`.
    pub(super) fn transcript(
        &self,
        role: &str,
        method: &str,
        connector: &Party,
        binding: Option<&[u8; 32]>,
    ) -> Vec<u8> {
        let length_prefixed = |field: &[u8]| [&(field.len() as u32).to_be_bytes(), field].concat();
        let mut bytes = b"partisan-peer-auth-v1".to_vec();
        bytes.extend([role, method].iter().flat_map(|text| length_prefixed(text.as_bytes())));
        bytes.extend((self.methods.len() as u32).to_be_bytes());
        bytes.extend(self.methods.iter().flat_map(|text| length_prefixed(text.as_bytes())));
        for party in [&self.acceptor, connector] {
            bytes.extend(length_prefixed(party.name.as_str().as_bytes()));
            bytes.extend(length_prefixed(&party.nonce));
        }
        bytes.extend(length_prefixed(if binding.is_some() { b"tls-exporter" } else { b"none" }));
        bytes.extend(length_prefixed(binding.map_or(&[], |binding| binding)));
        bytes.extend([self.acceptor.requires_binding, connector.requires_binding].map(u8::from));
        bytes
    }
}

/// An authentication frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Challenge(Challenge),
    Response { method: String, connector: Party, proof: Vec<u8> },
    Accepted { proof: Vec<u8> },
    Rejected,
}

impl Step {
    /// Decodes a frame whose length prefix has been removed.
    pub(super) fn decode(frame: &[u8]) -> Option<Self> {
        let mut fields = Fields(frame.strip_prefix(MAGIC).filter(|_| frame.len() <= MAX_FRAME)?);
        let step = match fields.byte()? {
            1 => {
                let count = fields.byte().filter(|count| (1..=MAX_METHODS).contains(count))?;
                let methods = (0..count).map(|_| fields.method()).collect::<Option<_>>()?;
                let (name, nonce) = fields.identity()?;
                let acceptor = Party { name, nonce, requires_binding: fields.flag()? };
                Self::Challenge(Challenge { methods, acceptor })
            }
            2 => {
                let method = fields.method()?;
                let (name, nonce) = fields.identity()?;
                let proof = fields.bytes()?.to_vec();
                let connector = Party { name, nonce, requires_binding: fields.flag()? };
                Self::Response { method, connector, proof }
            }
            3 => Self::Accepted { proof: fields.bytes()?.to_vec() },
            4 => Self::Rejected,
            _ => return None,
        };
        fields.0.is_empty().then_some(step)
    }

    /// Encodes the frame, including its length prefix.
    pub(super) fn encode(&self) -> Bytes {
        let length_prefixed = |field: &[u8]| [&(field.len() as u16).to_be_bytes(), field].concat();
        let identity = |party: &Party| {
            [length_prefixed(party.name.as_str().as_bytes()), length_prefixed(&party.nonce)]
                .concat()
        };

        let mut bytes = MAGIC.to_vec();
        match self {
            Self::Challenge(Challenge { methods, acceptor }) => {
                bytes.extend([1, methods.len() as u8]);
                bytes.extend(methods.iter().flat_map(|method| length_prefixed(method.as_bytes())));
                bytes.extend(identity(acceptor));
                bytes.push(acceptor.requires_binding.into());
            }
            Self::Response { method, connector, proof } => {
                bytes.push(2);
                bytes.extend(length_prefixed(method.as_bytes()));
                bytes.extend(identity(connector));
                bytes.extend(length_prefixed(proof));
                bytes.push(connector.requires_binding.into());
            }
            Self::Accepted { proof } => {
                bytes.push(3);
                bytes.extend(length_prefixed(proof));
            }
            Self::Rejected => bytes.push(4),
        }

        [&(bytes.len() as u32).to_be_bytes(), &bytes[..]].concat().into()
    }
}

/// A cursor over the unread bytes of a frame.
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
        let bytes = self.bytes().filter(|bytes| bytes.len() <= MAX_METHOD_LEN)?;
        core::str::from_utf8(bytes).ok().map(Into::into)
    }

    fn identity(&mut self) -> Option<(NodeName, [u8; 32])> {
        let name = parse_node_name(core::str::from_utf8(self.bytes()?).ok()?)?;
        Some((name, self.bytes()?.try_into().ok()?))
    }
}
