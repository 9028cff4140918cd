//! Proofs that a node knows a shared secret.
//!
//! A proof is an HMAC-SHA-256, keyed with the secret, over the sender's role and both hellos. Each
//! hello contains a fresh 256-bit nonce and the sender's name, so a proof cannot be replayed on
//! another connection, in the other direction or to another node. The hellos also list the offered
//! features, which prevents a downgrade from TLS.
//!
//! The proof of a refusal covers the refusal and the refused node's hello. So if a secret is set,
//! an impostor cannot convince a node that its incarnation is stale.
//!
//! Over TLS the key is stretched, and the proof also covers the channel binding (`tls-exporter`,
//! RFC 9266). A man in the middle has a different TLS session with each side, so forwarded proofs
//! fail verification.

use alloc::vec::Vec;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::config::{Config, Encryption, StretchedKey};
use crate::interface::TlsBinding;
use crate::types::Refusal;
use crate::wire::{FEATURE_TLS, Hello, Proof, Refuse, Role, SecretProofs};

/// A node has at most two secrets: the current one and the previous one.
const MAX_SECRETS: u8 = Encryption::MAX_KEYS as u8;

/// The authentication state of a connection during its handshake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AuthState {
    /// The TLS channel binding, once the connection has upgraded to TLS.
    pub(super) binding: Option<TlsBinding>,
    /// The index of the secret that both nodes share: 0 for the current one, 1 for the previous
    /// one.
    pub(super) secret: u8,
    /// The peer's proof of its previous secret, if it has one.
    pub(super) previous: Option<Proof>,
}

/// Which secrets the peer has proved on a connection.
#[derive(Clone, Debug)]
pub(crate) struct Voucher {
    /// A hash of both hellos and the channel binding, which ties later proofs to this connection.
    context: [u8; 32],
    peer_role: Role,
    is_encrypted: bool,
    /// The peer's last proofs. Until it sends any, this has one for the secret of the handshake.
    pub(super) proofs: SecretProofs,
    /// Whether the peer has the proofs of the present secrets.
    pub(super) has_proved: bool,
}

/// Makes and checks the proofs of one connection.
pub(super) struct Prover<'a> {
    pub(super) config: &'a Config,
    pub(super) encryption: Option<&'a Encryption>,
    pub(super) auth: AuthState,
}

impl Prover<'_> {
    /// Returns the HMAC key for the secret at this index: stretched over TLS, otherwise the raw
    /// secret.
    fn key(&self, number: u8) -> Option<&[u8]> {
        match self.auth.binding {
            Some(_) => self.stretched(number),
            None => self.plain(number),
        }
    }

    fn stretched(&self, number: u8) -> Option<&[u8]> {
        let StretchedKey(key) = self.encryption?.keys.get(usize::from(number))?;
        Some(key)
    }

    fn plain(&self, number: u8) -> Option<&[u8]> {
        let Config { secret, previous_secret, .. } = self.config;
        let secret = if number == 0 { secret } else { previous_secret };
        secret.as_ref().map(|secret| secret.0.as_bytes())
    }

    /// The proof that `role` knows the secret with this number; `None` if there is none.
    pub(super) fn proof(
        &self,
        number: u8,
        role: Role,
        first: &Hello,
        second: &Hello,
    ) -> Option<Proof> {
        let key = self.key(number)?;
        let mut transcript = Vec::with_capacity(512);
        transcript.push(match role {
            Role::Connector => 0,
            Role::Acceptor => 1,
        });
        first.encode(&mut transcript);
        second.encode(&mut transcript);
        self.authenticate(key, transcript)
    }

    /// Verifies that `role` knows one of this node's secrets. Returns the index of that secret.
    /// If neither node has a secret, the check passes with the index 0.
    pub(super) fn check(
        &self,
        given: Option<Proof>,
        role: Role,
        first: &Hello,
        second: &Hello,
    ) -> Result<u8, Refusal> {
        // The raw secret is checked too, so that a node with a secret refuses all peers if its
        // driver has supplied no stretched keys.
        let has_secret = self.key(0).or_else(|| self.plain(0)).is_some();
        if !has_secret && given.is_none() {
            return Ok(0);
        }

        // While the secret is rotated, the peer may prove two secrets, and this node may have two.
        // One secret that both know is enough, and the current one is preferred.
        let peer_proofs = [given, self.auth.previous];
        let is_given =
            |expected: Proof| peer_proofs.iter().flatten().any(|it| expected.ct_eq(it).into());
        let is_shared =
            |number: &u8| self.proof(*number, role, first, second).is_some_and(is_given);
        (0..MAX_SECRETS).find(is_shared).ok_or(Refusal::Secret)
    }

    /// The voucher for a peer whose proof has passed the check. `None` without a secret.
    pub(super) fn voucher(&self, theirs: &Hello, ours: &Hello) -> Option<Voucher> {
        let key = self.key(self.auth.secret)?;
        let mut transcript = Vec::with_capacity(512);
        let hellos = if theirs.role == Role::Connector { [theirs, ours] } else { [ours, theirs] };
        hellos.iter().for_each(|hello| hello.encode(&mut transcript));
        transcript.extend(self.auth.binding.iter().flat_map(|TlsBinding(binding)| binding));

        let context = Sha256::digest(&transcript).into();
        Some(Voucher {
            context,
            peer_role: theirs.role,
            is_encrypted: self.auth.binding.is_some(),
            proofs: SecretProofs([later_proof(key, theirs.role, &context), None]),
            has_proved: false,
        })
    }

    /// The proof of a refusal. `refused` is the hello of the refused node.
    pub(super) fn refusal_proof(&self, refusal: Refusal, refused: &Hello) -> Option<Proof> {
        let number = self.auth.secret;
        let reads_stretched = refused.features & FEATURE_TLS != 0 && self.encryption.is_some();
        // If encryption is required, never use the raw secret as a key.
        let key = match reads_stretched || self.is_encryption_required() {
            true => self.stretched(number),
            false => self.plain(number),
        };
        self.prove_refusal(key?, refusal, refused)
    }

    /// Whether the peer's refusal is authentic. `ours` is the hello that this node sent.
    pub(super) fn is_refusal_authentic(&self, refuse: Refuse, ours: &Hello) -> bool {
        let Refuse { refusal, proof } = refuse;
        let accepts_plaintext = self.auth.binding.is_none() && !self.is_encryption_required();
        let Some(proof) = proof else {
            // Without a secret, only TLS certificates can authenticate a refusal. An unencrypted
            // one is accepted only if encryption is optional.
            let has_secret = self.stretched(0).or_else(|| self.plain(0)).is_some();
            return !has_secret && (accepts_plaintext || self.auth.binding.is_some());
        };

        let numbers = 0..MAX_SECRETS;
        let stretched = numbers.clone().filter_map(|number| self.stretched(number));
        let plain = numbers.filter_map(|number| self.plain(number)).filter(|_| accepts_plaintext);
        let mut expected_proofs =
            stretched.chain(plain).map(|key| self.prove_refusal(key, refusal, ours));
        expected_proofs
            .any(|expected| expected.is_some_and(|expected| expected.ct_eq(&proof).into()))
    }

    /// Whether this node refuses connections that are not encrypted.
    pub(super) fn is_encryption_required(&self) -> bool {
        self.encryption.is_some_and(|encryption| encryption.required)
    }

    fn prove_refusal(&self, key: &[u8], refusal: Refusal, refused: &Hello) -> Option<Proof> {
        let mut transcript = Vec::with_capacity(256);
        transcript.push(2);
        Refuse::from(refusal).encode(&mut transcript);
        refused.encode(&mut transcript);
        self.authenticate(key, transcript)
    }

    fn authenticate(&self, key: &[u8], mut transcript: Vec<u8>) -> Option<Proof> {
        if let Some(TlsBinding(binding)) = self.auth.binding {
            transcript.extend_from_slice(&binding);
        }
        hmac(key, &transcript)
    }
}

impl Voucher {
    /// This node's proofs for the peer.
    pub(super) fn prove(&self, keys: &Prover<'_>) -> SecretProofs {
        let role = if self.peer_role == Role::Connector { Role::Acceptor } else { Role::Connector };
        SecretProofs(self.proofs_of(role, keys))
    }

    /// Whether the peer has proved one of this node's secrets, if it has any.
    pub(super) fn is_valid(&self, keys: &Prover<'_>) -> bool {
        let is_given =
            |expected: &Proof| self.proofs.0.iter().flatten().any(|it| expected.ct_eq(it).into());
        keys.config.secret.is_none()
            || self.proofs_of(self.peer_role, keys).iter().flatten().any(is_given)
    }

    fn proofs_of(&self, role: Role, keys: &Prover<'_>) -> [Option<Proof>; 2] {
        let key =
            |number| if self.is_encrypted { keys.stretched(number) } else { keys.plain(number) };
        [0, 1].map(|number| later_proof(key(number)?, role, &self.context))
    }
}

/// A proof on an open connection. Its first byte differs from those of the handshake's proofs.
fn later_proof(key: &[u8], role: Role, context: &[u8; 32]) -> Option<Proof> {
    hmac(key, &[&[3, u8::from(role == Role::Acceptor)], &context[..]].concat())
}

fn hmac(key: &[u8], transcript: &[u8]) -> Option<Proof> {
    // HMAC accepts keys of any length.
    let mut mac = Hmac::<Sha256>::new_from_slice(key).ok()?;
    mac.update(transcript);
    Some(mac.finalize().into_bytes().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use alloc::vec;

    const BINDING: Option<TlsBinding> = Some(TlsBinding([7; 32]));

    fn hello_of(name: &str, nonce: u8) -> Hello {
        let cluster = "c".parse().unwrap();
        let channel = "membership".parse().unwrap();
        Hello::of_stranger(cluster, name.parse().unwrap(), channel, [nonce; 32])
    }

    fn config(secrets: &[&str]) -> Config {
        let secret = |number: usize| secrets.get(number).map(|text| Secret((*text).into()));
        Config { secret: secret(0), previous_secret: secret(1), ..Config::default() }
    }

    fn prover<'a>(config: &'a Config, encryption: Option<&'a Encryption>) -> Prover<'a> {
        let binding = encryption.and(BINDING);
        Prover { config, encryption, auth: AuthState { binding, ..AuthState::default() } }
    }

    #[test]
    fn a_proof_is_valid_only_for_its_secret_role_and_hellos() {
        let of = |text: &str, role, first: &Hello, second: &Hello| {
            prover(&config(&[text]), None).proof(0, role, first, second)
        };
        let (a, b) = (hello_of("a", 1), hello_of("b", 2));
        let ours = config(&["a shared secret!"]);
        let check = |given| prover(&ours, None).check(given, Role::Connector, &a, &b);
        assert_eq!(check(of("a shared secret!", Role::Connector, &a, &b)), Ok(0));

        let wrong = [
            of("another secret!!", Role::Connector, &a, &b),
            of("a shared secret!", Role::Acceptor, &a, &b),
            of("a shared secret!", Role::Connector, &b, &a),
            of("a shared secret!", Role::Connector, &hello_of("a", 3), &b),
            of("a shared secret!", Role::Connector, &a, &hello_of("c", 2)),
            None,
        ];
        for wrong in wrong {
            assert_eq!(check(wrong), Err(Refusal::Secret));
        }

        let open = config(&[]);
        let expected = of("a shared secret!", Role::Connector, &a, &b);
        let check = |given| prover(&open, None).check(given, Role::Connector, &a, &b);
        assert_eq!((check(expected), check(None)), (Err(Refusal::Secret), Ok(0)));
    }

    #[test]
    fn over_tls_a_proof_is_valid_only_for_its_session_and_for_each_secret() {
        let (a, b) = (hello_of("a", 1), hello_of("b", 2));
        let plain = config(&["a shared secret!"]);
        let keys = |keys: &[u8]| {
            Encryption::new(false, keys.iter().map(|key| StretchedKey([*key; 32])).collect())
        };
        let new = keys(&[2]);
        let old = keys(&[1]);
        let both = keys(&[2, 1]);

        let proof = |of: &Encryption, number| {
            prover(&plain, Some(of)).proof(number, Role::Connector, &a, &b)
        };
        let check = |by: &Encryption, given, binding, previous| {
            let auth = AuthState { binding, previous, secret: 0 };
            let prover = Prover { config: &plain, encryption: Some(by), auth };
            prover.check(given, Role::Connector, &a, &b)
        };

        // The result is the index of the checking node's key that matches.
        assert_eq!(check(&both, proof(&new, 0), BINDING, None), Ok(0));
        assert_eq!(check(&both, proof(&old, 0), BINDING, None), Ok(1));
        assert_eq!(check(&old, proof(&both, 0), BINDING, proof(&both, 1)), Ok(0));

        let other = Some(TlsBinding([8; 32]));
        for (by, given, binding) in [
            (&new, proof(&old, 0), BINDING),
            (&new, proof(&new, 0), other),
            (&new, proof(&new, 0), None),
            (&new, prover(&plain, None).proof(0, Role::Connector, &a, &b), BINDING),
            (&new, None, BINDING),
            (&keys(&[]), None, BINDING),
        ] {
            assert_eq!(check(by, given, binding, None), Err(Refusal::Secret));
        }
    }

    #[test]
    fn a_refusal_is_trusted_only_with_the_proof_that_its_connection_requires() {
        let ours = hello_of("a", 1);
        let secret = config(&["a shared secret!"]);
        let refusal = Refusal::DuplicateName;
        let terms = |required| Encryption::new(required, vec![StretchedKey([1; 32])]);
        let preferred = terms(false);
        let required = terms(true);
        let refuse = |proof| Refuse { refusal, proof };

        let old = refuse(prover(&secret, None).refusal_proof(refusal, &ours));
        let plain = |encryption| Prover { config: &secret, encryption, auth: AuthState::default() };
        assert!(
            plain(None).is_refusal_authentic(old, &ours)
                && plain(Some(&preferred)).is_refusal_authentic(old, &ours)
        );
        assert!(!plain(Some(&required)).is_refusal_authentic(old, &ours));
        assert!(!prover(&secret, Some(&preferred)).is_refusal_authentic(old, &ours));
        assert!(!plain(None).is_refusal_authentic(refuse(None), &ours));

        let offers = Hello { features: FEATURE_TLS, ..ours.clone() };
        let new = refuse(plain(Some(&preferred)).refusal_proof(refusal, &offers));
        assert!(plain(Some(&required)).is_refusal_authentic(new, &offers));

        // Without a secret, certificates must authenticate the refusal.
        let open = config(&[]);
        let certified = Encryption::new(true, vec![]);
        assert!(prover(&open, None).is_refusal_authentic(refuse(None), &ours));
        assert!(prover(&open, Some(&certified)).is_refusal_authentic(refuse(None), &ours));
        let unencrypted =
            Prover { config: &open, encryption: Some(&certified), auth: AuthState::default() };
        assert!(!unencrypted.is_refusal_authentic(refuse(None), &ours));
    }
}
