//! Upgrades connections to TLS 1.3.

use std::io;
use std::sync::Arc;

use partisan_proto::NodeName;
use partisan_proto::driver::tls::{self, Credentials, Greeting};
use partisan_proto::types::CloseReason;
use partisan_proto::wire::Role;
use rustls::crypto::CryptoProvider;
use tokio::io::BufReader;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::config::TlsConfig;
use super::files::Files;
use super::identity::Identity;
use super::validity::Session;
use crate::io::network::stream::Stream;
use crate::io::network::tcp::Tcp;
use crate::types::error::StartError;
use crate::types::sync::Mutex;
use crate::types::watch;

/// The size of the read buffer. Without it `rustls` reads only 4 KiB at a time, while a TLS record
/// can be 16 KiB.
const READ_CHUNK: usize = 32 << 10;

/// An encrypted connection.
pub(crate) type Encrypted = TlsStream<BufReader<Tcp>>;

/// Upgrades a node's connections to TLS.
pub(crate) struct Tls {
    pub(super) provider: Arc<CryptoProvider>,
    /// The name that the node's own certificate must have. `None` if any name is allowed.
    pub(super) name: Option<NodeName>,
    pub(super) config: TlsConfig,
    pub(super) identities: watch::Sender<Arc<Identity>>,
    /// The files from which the identity was read.
    pub(super) files: Mutex<Option<Files>>,
    /// Why the files on disk could not be applied, if the last reloads failed.
    pub(super) failure: Mutex<Option<String>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Tls {
    pub(super) fn new(name: Option<NodeName>, config: &TlsConfig) -> Result<Self, StartError> {
        let provider = tls::provider();
        let files = Files::read(config);
        let identity = match &files {
            Some(files) => Identity::new(files, None, name.as_ref(), &provider)?,
            None => Identity::anonymous(&provider)?,
        };

        if let Some(files) = files.as_ref().filter(|_| identity.is_revoked) {
            let why = "this node's certificate is revoked; issue a new one";
            return Err(files.certificate.unusable(why));
        }

        let identities = watch::Sender::new(Arc::new(identity));
        let files = Mutex::new(files);
        let config = config.clone();
        let failure = Mutex::new(None);
        Ok(Self { provider, name, config, identities, files, failure })
    }

    pub(super) fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identities.borrow())
    }

    /// Runs the client handshake on a connection that this node dialed. Without a greeting, the
    /// peer's certificate may have any name.
    pub(crate) async fn connect(
        &self,
        stream: Stream,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        let identity = self.identity();
        let (config, name) =
            self.credentials(&identity).client(greeting).map_err(io::Error::other)?;
        let stream = BufReader::with_capacity(READ_CHUNK, stream.into_tcp()?);
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        self.session(stream.into(), &identity, greeting)
    }

    /// Runs the server handshake on an accepted connection. `greeting` is as in [`Tls::connect`].
    pub(crate) async fn accept(
        &self,
        stream: Stream,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        let identity = self.identity();
        let config = self.credentials(&identity).server(greeting).map_err(io::Error::other)?;
        let stream = BufReader::with_capacity(READ_CHUNK, stream.into_tcp()?);
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        self.session(stream.into(), &identity, greeting)
    }

    fn credentials(&self, identity: &Identity) -> Credentials {
        let provider = Arc::clone(&self.provider);
        let own = Arc::clone(&identity.own);
        Credentials { provider, own, check: identity.trust.clone().map(|trust| trust as _) }
    }

    /// Captures the result of a completed handshake: the channel binding and the certificates.
    fn session(
        &self,
        stream: Encrypted,
        identity: &Identity,
        greeting: Option<&Greeting>,
    ) -> io::Result<(Encrypted, Session)> {
        let (role, binding) = match &stream {
            TlsStream::Client(stream) => (Role::Connector, tls::binding(stream.get_ref().1)),
            TlsStream::Server(stream) => (Role::Acceptor, tls::binding(stream.get_ref().1)),
        };
        let state = stream.get_ref().1;
        let session = Session {
            binding: binding.map_err(io::Error::other)?,
            role,
            peer: greeting.map(|greeting| greeting.peer().clone()),
            // A peer is assumed to support renewals if it has negotiated an ALPN protocol.
            supports_renewals: state.alpn_protocol().is_some(),
            identities: self.identities.subscribe(),
            own: Arc::clone(&identity.own),
            chain: state.peer_certificates().unwrap_or_default().to_vec(),
        };
        Ok((stream, session))
    }
}

/// Maps an I/O error on a connection to its close reason.
pub(crate) fn close_reason(error: &io::Error) -> CloseReason {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => CloseReason::Tls(tls::cause(error)),
        None if error.kind() == io::ErrorKind::UnexpectedEof => CloseReason::ClosedByPeer,
        None => CloseReason::Broken,
    }
}
