//! The secret, the certificate and the encryption of a running node.

use partisan_proto::NodeId;
use partisan_proto::config::Secret;

use super::Node;
use crate::driver::event_loop::LoopRequest;
use crate::io::tls::CertificateStatus;
use crate::io::tls::secret::NewSecrets;
use crate::types::error::NodeError;

/// # Security
impl Node {
    /// Rotates the shared secret while the node runs. The `previous` secret is still accepted.
    ///
    /// To rotate a cluster's secret, first give each node the new secret with the old one as `previous`, and then
    /// the new one alone. The nodes prove it on their open connections, which stay open. A connection on which the
    /// peer has proved neither secret is closed after `connections.handshake_timeout`.
    ///
    /// # Errors
    /// [`NodeError::Config`] for a secret that is too short or a placeholder; [`NodeError::NoSecret`];
    /// [`NodeError::NoThread`]; [`NodeError::Stopped`].
    pub async fn change_secret(
        &self,
        secret: Secret,
        previous: Option<Secret>,
    ) -> Result<(), NodeError> {
        if self.config().secret.is_none() {
            return Err(NodeError::NoSecret);
        }
        let secrets = NewSecrets::new(secret, previous, self.config().cluster.clone()).await;
        let secrets = secrets.map_err(NodeError::NoThread)?.ok_or(NodeError::Stopped)?;
        self.query_loop(|reply| LoopRequest::Secrets(secrets, reply)).await??;
        Ok(())
    }

    /// Whether this node is connected to the peer, and all connections to it are encrypted.
    #[must_use]
    pub fn is_encrypted(&self, peer: NodeId) -> bool {
        let published = self.driver.published.load();
        let is_encrypted = |id| published.connections.get(id).is_none_or(|it| it.is_encrypted());
        published.routes.session(peer).is_some_and(|peer| peer.connections().all(is_encrypted))
    }

    /// The state of this node's certificate. `None` if it uses none.
    #[must_use]
    pub fn certificate(&self) -> Option<CertificateStatus> {
        self.driver.tls.as_ref()?.status()
    }
}
