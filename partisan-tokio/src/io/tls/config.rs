//! The settings of encryption and certificates.

use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::internals::config::duration_text;
use partisan_proto::types::ConfigError;
use serde::{Deserialize, Serialize};

use crate::types::error::StartError;

/// How connections are encrypted, and how nodes identify themselves: the table `[tls]`.
///
/// Nothing here is required. Nodes with a shared secret encrypt their connections without
/// certificates.
///
/// # The secret
///
/// The secret comes from `--secret-file`, the setting `secret_file` or `config.secret`, or the variable
/// `PARTISAN_SECRET` or `PARTISAN_SECRET_FILE`. The flag takes precedence over the variables. In Rust, use
/// `Settings::secret_file` or a `SettingsFile`.
///
/// An empty secret, a placeholder such as `${PARTISAN_SECRET}`, and a certificate with neither a secret nor a CA are
/// errors. Errors about the settings omit text that might be a misplaced secret.
///
/// In the handshake, both nodes send a *proof* that they know the secret. The proofs are bound to the TLS session, so a
/// man in the middle cannot relay them. They also cover whether each node offered encryption, so an on-path attacker
/// cannot force plaintext.
///
/// An attacker who connects to a node, or poses as one, obtains a proof and can run an offline dictionary attack on it.
/// Proofs on encrypted connections use PBKDF2 with 100,000 rounds, which slows that attack down. The secret
/// authenticates unencrypted connections too, but their proofs do not use PBKDF2.
///
/// # Files
///
/// A file may mix PEM, DER and comments, such as the output of `openssl x509 -text`. The parser
/// tolerates byte order marks, UTF-16, indentation and missing line breaks. The node warns about
/// each entry that it does not use, with the line, or the byte offset in DER:
///
/// - An entry of an unknown type, one that is commented out, or one without its `BEGIN` line.
/// - An entry in the wrong file, such as a CRL in `authority`, or a second private key.
/// - A certificate that follows the node's own but is not part of its chain.
/// - A CA that is revoked, or whose key type is not supported.
/// - A CRL whose signer the node cannot verify: see [`TlsConfig::revocation_list`].
///
/// # Renewal
///
/// The node reloads three parts independently: the certificate with its key, the CAs, and the CRLs.
/// If one part is invalid, it keeps the old version of that part only. The CRLs that it has loaded
/// never prevent it from reloading the other parts.
///
/// The node presents a new certificate on each open connection, and proves that it has the key with
/// a signature that is bound to that connection. This does not work for a chain of more than 7
/// certificates, or with one of more than 8 KiB. The peer then closes the connection when the old
/// certificate expires, and the nodes reconnect. Acknowledged messages are retransmitted, but plain
/// messages in flight may be lost, and monitors see the node go down.
///
/// # Warnings
///
/// At its start, a node with a secret warns if `certificate` is set without `authority`, because it verifies no
/// certificates then.
///
/// While it runs, it warns about its certificate and files:
///
/// | Warning | When the node logs it |
/// |---|---|
/// | The certificate expires soon. | In the last quarter of its lifetime, but at most 30 days before expiry. It repeats whenever the remaining time has halved. |
/// | The certificate has expired or is revoked. | Once. |
/// | A reload has failed, so the old files stay in use. | Once per error, when two consecutive reloads have hit it. |
/// | A revocation list is past its next update time. | Once. The list stays in use. |
/// | An entry in a file is unused. | Once for each of the first 8 entries, with a count of the rest. |
///
/// # Algorithms and formats
///
/// | | Supported | Not supported |
/// |---|---|---|
/// | keys of nodes | P-256, P-384, Ed25519, RSA of 2048 to 4096 bits | P-521, secp256k1, Ed448, other RSA sizes |
/// | keys of authorities | the same, and RSA up to 8192 bits | P-521, secp256k1, Ed448, RSA below 2048 bits |
/// | signatures | ECDSA with SHA-256 or SHA-384; RSA with SHA-256, SHA-384 or SHA-512; Ed25519 | ECDSA with SHA-512; SHA-1, SHA-224, MD5 |
/// | key files | PEM: PKCS #8, SEC 1, PKCS #1 | a key with a password; DER; PKCS #12 |
/// | certificates | version 3, in PEM or DER | PKCS #7; `TRUSTED CERTIFICATE` |
/// | revocation lists | version 1 and 2, in PEM or DER | indirect CRLs, which the issuer does not sign itself |
///
/// # The hellos
///
/// Before TLS begins, the nodes exchange plaintext *hellos* with the cluster name and their own
/// names and incarnations. The TLS handshake authenticates both hellos through a hash in the ALPN
/// protocol name, so tampering closes the connection.
///
/// # Rejected certificates
///
/// A node does not start if its own certificate fails verification against `authority`. When a node
/// rejects a peer's certificate, both report `Notification::EncryptionFailed`, but only the
/// rejecting node gives the cause.
///
/// # Shared and damaged files
///
/// A file can contain any number of certificates, keys and revocation lists, so several settings
/// can name the same file. A corrupt or truncated entry prevents the node from starting, while a
/// running node keeps the previous version of the file.
///
/// # Removing an authority
///
/// A CA that is removed from `authority` admits no connection from the next reload on. If the node's own
/// certificate is from that CA, the node warns, and is not [healthy](crate::Node::health) until you replace the
/// certificate. It cannot restart meanwhile. An empty or damaged file changes nothing.
///
/// # Where warnings appear
///
/// Warnings about certificates also appear as `NodeEvent::CertificateWarning`, and in
/// `partisan ctl health`, the live page and `Node::certificate`.
///
/// # Sizes
///
/// Each file is limited to 16 MiB, and its path to 4,096 bytes.
///
/// # Expiry and revocation
///
/// A connection lasts only while the peer's certificate is valid. The node closes it within two
/// seconds after that certificate or an intermediate expires, or when a reload shows that it is
/// revoked or its CA was removed. The node ignores the expiry dates of the CAs in `authority`, so
/// remove a CA to stop trusting it.
///
/// # Rotating the secret
///
/// During a rotation, a new unencrypted connection may be refused once, and is redialed with the
/// other secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TlsConfig {
    /// Whether connections are encrypted.
    pub encryption: EncryptionMode,
    /// A file with this node's certificate, followed by any intermediate CA certificates, in PEM or
    /// DER. Requires `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// A file with the private key of the certificate, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// A file with the cluster's CA certificates, in PEM or DER. If it is set, each peer must
    /// present a certificate that one of these CAs has signed and that identifies the peer.
    /// Requires `certificate`.
    ///
    /// A certificate identifies a node either by its host (the part of its name after the `@`), as
    /// a DNS name or an IP address, or by its full name, as the URI `partisan:NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authority: Option<PathBuf>,
    /// A file with any number of certificate revocation lists (CRLs), in PEM or DER. The node
    /// rejects revoked certificates, and closes the connections that use them. Requires
    /// `authority`.
    ///
    /// A CRL covers the certificates that its signer has issued, including intermediates. Its
    /// effect depends on that signer:
    ///
    /// - If the signer is in `authority` or in the node's own chain, the CRL applies.
    /// - If the signer is unknown, the CRL applies to peers that present it as an intermediate. The
    ///   node warns, because there may be no such peer. To silence the warning, add the signer to
    ///   `authority`.
    /// - If the signer has the name of a root in `authority` but another key, or uses an
    ///   unsupported algorithm, the node ignores the CRL and warns. If the file has only such CRLs,
    ///   startup fails, and a running node keeps its previous CRLs.
    ///
    /// Revoking an intermediate also revokes those below it, even if they are in `authority`. To
    /// detect that, the node needs every issuer in between, in `authority` or in its own chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revocation_list: Option<PathBuf>,
    /// How often the files are reloaded. It must not be zero. Default 5 s.
    #[serde(with = "duration_text")]
    pub reload_interval: Duration,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            encryption: EncryptionMode::default(),
            certificate: None,
            key: None,
            authority: None,
            revocation_list: None,
            reload_interval: Duration::from_secs(5),
        }
    }
}

/// Whether connections are encrypted. Only nodes with a secret or an authority encrypt at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EncryptionMode {
    /// The node refuses peers that do not encrypt.
    Required,
    /// The node encrypts if the peer does too. With a CA, this is the same as `Required`.
    Preferred,
    /// The node does not encrypt. This is an error beside a CA.
    Off,
    /// `Required` if the node has a secret or a CA, and otherwise `Off`.
    #[default]
    Auto,
}

impl TlsConfig {
    /// Sets the paths of the certificate, the private key and the CA certificates.
    #[must_use]
    pub fn with_files(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authority: impl Into<PathBuf>,
    ) -> Self {
        self.certificate = Some(certificate.into());
        self.key = Some(key.into());
        self.authority = Some(authority.into());
        self
    }

    /// Rejects the certificates that the CRLs in this file revoke.
    #[must_use]
    pub fn with_revocation_list(mut self, path: impl Into<PathBuf>) -> Self {
        self.revocation_list = Some(path.into());
        self
    }

    /// Sets the encryption mode.
    #[must_use]
    pub const fn encryption(mut self, mode: EncryptionMode) -> Self {
        self.encryption = mode;
        self
    }

    /// Whether the node encrypts connections to peers that support it.
    pub(crate) fn encrypts(&self, has_secret: bool) -> bool {
        (has_secret || self.authority.is_some()) && self.encryption != EncryptionMode::Off
    }

    /// Whether a node that encrypts refuses the peers that do not.
    pub(super) fn is_required(&self) -> bool {
        self.encryption != EncryptionMode::Preferred || self.authority.is_some()
    }

    /// Checks that the settings are consistent.
    pub(crate) fn validate(&self, has_secret: bool) -> Result<(), StartError> {
        if self.reload_interval.is_zero() {
            return Err(ConfigError::Zero { key: "tls.reload_interval" }.into());
        }

        let is_required = self.encryption == EncryptionMode::Required;
        let missing = match (&self.certificate, &self.key, &self.authority) {
            (Some(_), None, _) => {
                "`tls.certificate` is set without `tls.key`; set both, or neither"
            }
            (None, Some(_), _) => {
                "`tls.key` is set without `tls.certificate`; set both, or neither"
            }
            (None, None, Some(_)) => {
                "`tls.authority` is set without `tls.certificate`; set both, or neither"
            }
            (_, _, None) if self.revocation_list.is_some() => {
                "`tls.revocation_list` is set without `tls.authority`; set both, or neither"
            }
            (Some(_), _, None) if !has_secret => {
                "`tls.certificate` is set with neither `tls.authority` nor a secret, so anybody could join; \
                 set one of them"
            }
            (_, _, Some(_)) if self.encryption == EncryptionMode::Off => {
                "`tls.authority` is set, but `tls.encryption` is \"off\", so no certificate would be checked; \
                 remove one of them"
            }
            (_, _, None) if is_required && !has_secret => {
                "`tls.encryption` is \"required\", and there is neither a secret nor `tls.authority`; \
                 set one of them"
            }
            _ => return Ok(()),
        };
        Err(StartError::IncompleteTls { missing })
    }
}
