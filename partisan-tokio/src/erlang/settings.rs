//! The settings of a node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::erlang::{Channel, Config, Manager};

use crate::io::simulated::SimulatedNetwork;
use crate::io::tls::{EncryptionMode, TlsConfig};

/// What a [`Node`](super::Node) needs to start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The name, as Erlang nodes have it: `name@host`, unique in its cluster.
    pub name: String,
    /// The address to listen at. Port 0 means any free port. Members connect to it, so it must stay
    /// the same across restarts, unless the node leaves before.
    pub listen: SocketAddr,
    /// The addresses to tell other nodes, in place of `listen`. Needed behind network address
    /// translation, and when listening at `0.0.0.0`.
    pub advertise: Vec<SocketAddr>,
    /// The channels in the description of the node, beside the default one. Peer discovery of
    /// Partisan before 6.3 removes a node unless they are exactly those of the Erlang nodes, with
    /// `partisan_membership`.
    pub channels: Vec<Channel>,
    /// The files for TLS, which all nodes of a cluster use, or none. Erlang nodes do with `tls` set to
    /// `true`.
    pub tls: Option<TlsFiles>,
    /// The settings of the protocol.
    pub config: Config,
    /// How many messages may wait in a mailbox.
    pub mailbox: usize,
    /// How long a connection waits for room in a full mailbox. Then the message is dropped and
    /// counted. Everything else on that connection waits meanwhile.
    pub mailbox_patience: Duration,
    /// How many bytes may wait to be sent to a node. When half of it waits, sending fails. When all
    /// of it is taken, not counting the longest frame, the connection is closed.
    pub send_queue: usize,
    /// How long the last frames of a connection may take that the node closes.
    pub flush_timeout: Duration,
    /// Runs the node in a simulated network, for tests. Only the port of `listen` counts there, and
    /// connections are not encrypted. Default: TCP.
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
            config: Config::default(),
            mailbox: 1024,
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

    /// Encrypts all connections by TLS.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }
}

/// The files for TLS, in PEM: what Erlang nodes have in `tls_server_options` and
/// `tls_client_options`. New ones are in use soon after they have replaced the old ones.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// The certificate of this node, and then those of intermediate authorities (`certfile`).
    pub certificate: PathBuf,
    /// The private key of the certificate (`keyfile`).
    pub key: PathBuf,
    /// The authorities of the cluster (`cacertfile` with `{verify, verify_peer}`). Each peer must show
    /// a certificate that one of them has signed; the names in it do not matter. Without this, peers
    /// need no certificate, and anybody who reaches the node can join.
    pub authority: Option<PathBuf>,
}

impl TlsFiles {
    /// The certificate and key of this node, without an authority.
    pub fn new(certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificate: certificate.into(), key: key.into(), authority: None }
    }

    /// Peers must show a certificate that an authority in this file has signed.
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
