//! Turns connections to TLS 1.3.

use std::io;
use std::sync::Arc;

use partisan_proto::NodeName;
use partisan_proto::interface::TlsBinding;
use partisan_proto::wire::Role;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::files::Files;
use super::identity::Identity;
use super::validity::Session;
use super::verifier::Verifier;
use crate::config::tls::TlsConfig;
use crate::types::error::StartError;
use crate::types::sync::Mutex;
use crate::types::watch;

/// How much is read from a socket at once. `rustls` alone asks for 4 KiB, and a record may have four
/// times as much.
const READ_CHUNK: usize = 32 << 10;

/// An encrypted connection.
pub(crate) type Encrypted = TlsStream<BufReader<TcpStream>>;

/// What the hellos of a connection mean for its TLS handshake.
#[derive(Debug)]
pub(crate) struct Greeting {
    /// The name in the peer's hello. Its certificate must have it.
    pub(crate) peer: NodeName,
    /// The [`tls_protocol`](partisan_proto::wire::tls_protocol) of both hellos.
    pub(crate) protocol: Vec<u8>,
}

/// Turns the connections of a node to TLS.
pub(crate) struct Tls {
    pub(super) provider: Arc<CryptoProvider>,
    /// The name that the node's own certificate must have. `None` if certificates may have any name.
    pub(super) name: Option<NodeName>,
    pub(super) config: TlsConfig,
    pub(super) identities: watch::Sender<Arc<Identity>>,
    /// The files from which the identity was read.
    pub(super) files: Mutex<Option<Files>>,
    /// Why the present files are not in use.
    pub(super) failure: Mutex<Option<String>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Tls {
    pub(super) fn new(name: Option<NodeName>, config: &TlsConfig) -> Result<Self, StartError> {
        // The other provider resists quantum computers, too, but needs minutes and a C toolchain to
        // build.
        #[allow(deprecated, reason = "deprecated only for its lack of post-quantum algorithms")]
        let provider = Arc::new(ring::default_provider());
        let files = Files::read(config);
        let identity = match &files {
            Some(files) => Identity::new(files, name.as_ref(), &provider)?,
            None => Identity::anonymous(&provider)?,
        };
        if let Some(files) = files.as_ref().filter(|_| identity.is_revoked) {
            let why = "this node's certificate is revoked; issue a new one";
            return Err(files.certificate.unusable(why));
        }
        let (identities, files) = (watch::Sender::new(Arc::new(identity)), Mutex::new(files));
        let (config, failure) = (config.clone(), Mutex::new(None));
        Ok(Self { provider, name, config, identities, files, failure })
    }

    pub(super) fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identities.borrow())
    }

    /// Turns a connection that this node dialed to TLS. Without a greeting the peer's certificate may
    /// have any name.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        let identity = self.identity();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider));
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(io::Error::other)?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(&identity, greeting))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.own))));
        // Each session checks certificates anew.
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        config.alpn_protocols.extend(greeting.map(|greeting| greeting.protocol.clone()));
        // The verifier knows the name of the peer; this one is neither sent nor checked.
        let name = ServerName::try_from("partisan").map_err(io::Error::other)?;
        let stream = BufReader::with_capacity(READ_CHUNK, stream);
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        self.session(stream.into(), &identity, greeting)
    }

    /// Turns a connection that this node accepted to TLS. `greeting` is the same.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        let identity = self.identity();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider));
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(io::Error::other)?;
        let mut config = builder
            .with_client_cert_verifier(self.verifier(&identity, greeting))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.own))));
        config.send_tls13_tickets = 0;
        config.alpn_protocols.extend(greeting.map(|greeting| greeting.protocol.clone()));
        let stream = BufReader::with_capacity(READ_CHUNK, stream);
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        self.session(stream.into(), &identity, greeting)
    }

    fn verifier(&self, identity: &Identity, greeting: Option<&Greeting>) -> Arc<Verifier> {
        let algorithms = self.provider.signature_verification_algorithms;
        let peer = greeting.map(|greeting| greeting.peer.clone());
        Arc::new(Verifier { algorithms, trust: identity.trust.clone(), peer })
    }

    /// What a handshake with this identity has shown.
    fn session(
        &self,
        stream: Encrypted,
        identity: &Identity,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        // The channel binding `tls-exporter` of RFC 9266.
        let (label, context) = (b"EXPORTER-Channel-Binding", Some(&b""[..]));
        let (role, binding) = match &stream {
            TlsStream::Client(stream) => (
                Role::Connector,
                stream.get_ref().1.export_keying_material([0; 32], label, context),
            ),
            TlsStream::Server(stream) => {
                (Role::Acceptor, stream.get_ref().1.export_keying_material([0; 32], label, context))
            }
        };
        let state = stream.get_ref().1;
        let session = Session {
            binding: TlsBinding(binding.map_err(io::Error::other)?),
            role,
            peer: greeting.map(|greeting| greeting.peer.clone()),
            takes_renewals: state.alpn_protocol().is_some(),
            identities: self.identities.subscribe(),
            own: Arc::clone(&identity.own),
            chain: state.peer_certificates().unwrap_or_default().to_vec(),
        };
        Ok((stream, session))
    }
}
