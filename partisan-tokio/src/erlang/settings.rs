//! The settings of a node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::erlang::term::Dialect;
use partisan_proto::erlang::{Channel, Config, Manager};

use crate::io::simulated::SimulatedNetwork;
use crate::io::tls::{EncryptionMode, TlsConfig};

/// What a [`Node`](super::Node) needs to start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The Erlang node name, `name@host`. It must be unique in the cluster.
    pub name: String,
    /// The address to listen on. Port 0 means any free port. Members keep dialing this address, so
    /// it must stay the same across restarts unless the node leaves first.
    pub listen: SocketAddr,
    /// The addresses to advertise instead of `listen`. Required behind NAT, and when listening on
    /// `0.0.0.0`.
    pub advertise: Vec<SocketAddr>,
    /// The channels to advertise in addition to the default channel. Before Partisan 6.3, peer
    /// discovery removes a node unless its channels exactly match those of the Erlang nodes,
    /// including `partisan_membership`.
    pub channels: Vec<Channel>,
    /// The TLS files. Either all nodes of a cluster use TLS or none do. Erlang nodes enable it by
    /// setting `tls` to `true`.
    pub tls: Option<TlsFiles>,
    /// Lets the node listen or advertise beyond loopback although its peers need neither a key nor a certificate
    /// of a CA. Anybody who reaches it can then join. It is an error if they need one. Default `false`.
    pub insecure: bool,
    /// Lets the node start although every user of the machine can access its TLS key. Default `false`.
    pub allow_open_secret_files: bool,
    /// The settings of the protocol.
    pub config: Config,
    /// How values are converted to terms. Default: for Erlang, so `None` is `undefined`.
    pub dialect: Dialect,
    /// The capacity of each mailbox, in messages. Default 262,144.
    pub mailbox: usize,
    /// A mailbox is also full once its messages take this much memory. Default 256 MiB.
    pub mailbox_bytes: usize,
    /// The connections that wait for a full mailbox are not read. It must then take 512 messages or
    /// half of its own, or admit 16 MiB of new ones, within this time. Otherwise whatever does not fit
    /// is dropped at once, until it is half empty. Default 5 s.
    #[doc(alias = "mailbox_timeout")]
    pub mailbox_patience: Duration,
    /// The capacity of each connection's send queue, in bytes. Backpressure starts at half of it.
    /// If the queue exceeds it, not counting the longest frame, the connection is closed.
    pub send_queue: usize,
    /// The timeout for flushing queued frames when the node closes a connection.
    pub flush_timeout: Duration,
    /// Runs the node in a simulated network, for tests. Only the port of `listen` is used there,
    /// and connections are not encrypted. Default: TCP.
    pub network: Option<SimulatedNetwork>,
}

impl Settings {
    /// The defaults, on a free port of the loopback interface.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: Vec::new(),
            channels: Vec::new(),
            tls: None,
            insecure: false,
            allow_open_secret_files: false,
            config: Config::default(),
            dialect: Dialect::default(),
            mailbox: 1 << 18,
            mailbox_bytes: 256 << 20,
            mailbox_patience: Duration::from_secs(5),
            send_queue: 64 << 20,
            flush_timeout: Duration::from_secs(5),
            network: None,
        }
    }

    /// Sets the address to listen at.
    #[must_use]
    pub const fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = address;
        self
    }

    /// Sets the manager, which must be that of the Erlang nodes (`peer_service_manager`).
    #[must_use]
    pub const fn manager(mut self, manager: Manager) -> Self {
        self.config.manager = manager;
        self
    }

    /// Runs the node in a simulated network.
    #[must_use]
    pub fn network(mut self, network: SimulatedNetwork) -> Self {
        self.network = Some(network);
        self
    }

    /// Sets [`Settings::insecure`](#structfield.insecure).
    #[must_use]
    pub const fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }

    /// Encrypts all connections by TLS.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }
}

/// The PEM files for TLS, which correspond to Erlang's `tls_server_options` and
/// `tls_client_options`.
///
/// - Certificates must be X.509 version 3. With `openssl x509 -req`, pass `-extfile`.
/// - With a CA, node certificates need `CA:FALSE`. An `extendedKeyUsage` must allow both server and
///   client use, because one certificate serves both directions.
/// - The node uses TLS 1.3, which Erlang nodes support unless their option `versions` excludes it.
///
/// The files are reloaded every 5 seconds, and apply to new connections. With a CA, a connection is
/// closed and redialed when the peer's certificate expires or its CA is removed.
///
/// An Erlang client with `verify_peer` expects the dialed address in the certificate, as in
/// `subjectAltName=IP:10.0.0.1`. `{server_name_indication, disable}` turns that check off.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// This node's certificate chain, with the leaf first (`certfile`).
    pub certificate: PathBuf,
    /// The private key of the certificate (`keyfile`).
    pub key: PathBuf,
    /// The trusted CA certificates (`cacertfile` with `{verify, verify_peer}`). Each peer must
    /// present a certificate signed by one of them, but its names are not checked. If `None`, peers
    /// need no certificate.
    pub authority: Option<PathBuf>,
}

impl TlsFiles {
    /// Uses this certificate and key, without a CA for verifying peers.
    pub fn new(certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificate: certificate.into(), key: key.into(), authority: None }
    }

    /// Requires peers to present a certificate signed by a CA in this file.
    #[must_use]
    pub fn authority(mut self, file: impl Into<PathBuf>) -> Self {
        self.authority = Some(file.into());
        self
    }

    pub(super) fn config(&self) -> TlsConfig {
        TlsConfig {
            encryption: EncryptionMode::Required,
            certificate: Some(self.certificate.clone()),
            key: Some(self.key.clone()),
            authority: self.authority.clone(),
            ..TlsConfig::default()
        }
    }
}
