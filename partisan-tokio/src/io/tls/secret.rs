//! Shared secrets: making one, and stretching it into a key.

use partisan_proto::config::{Encryption, Secret, StretchedKey};
use partisan_proto::connections::tls::stretch;
use partisan_proto::{ClusterName, ConfigError};
use tokio::sync::oneshot;

use crate::api::Node;
use crate::config::tls::EncryptionMode;
use crate::driver::connections::Driver;
use crate::driver::event_loop::Request;
use crate::types::error::NodeError;

/// Derives the key of each secret. This takes a part of a second, on a thread of its own. `None` if the
/// runtime is shutting down.
pub(crate) async fn stretch_all(
    secrets: Vec<Secret>,
    cluster: ClusterName,
) -> Option<Vec<StretchedKey>> {
    let all = move || secrets.iter().map(|secret| stretch(secret, &cluster)).collect();
    tokio::task::spawn_blocking(all).await.ok()
}

/// The new secrets of a running node, with their keys.
#[derive(Debug)]
pub(crate) struct NewSecrets {
    secret: Secret,
    previous: Option<Secret>,
    keys: Vec<StretchedKey>,
}

impl NewSecrets {
    pub(crate) fn apply(
        self,
        core: &mut partisan_proto::Node,
        driver: &Driver,
    ) -> Result<(), ConfigError> {
        core.change_secrets(Some(self.secret), self.previous)?;
        if driver.tls.is_some() {
            let required = driver.config.tls.encryption == EncryptionMode::Required;
            core.encrypt(Encryption::new(required, self.keys));
        }
        Ok(())
    }
}

impl Node {
    /// Replaces the shared secret while the node runs. New connections use the new one; open
    /// connections stay. The `previous` secret is accepted, too.
    ///
    /// To change the secret of a cluster, first give each node the new secret with the old one as
    /// `previous`. Then call this again on each node without `previous`.
    ///
    /// # Errors
    /// [`NodeError::Config`] for a secret that is too short; [`NodeError::NoSecret`];
    /// [`NodeError::Stopped`].
    pub async fn change_secret(
        &self,
        secret: Secret,
        previous: Option<Secret>,
    ) -> Result<(), NodeError> {
        if self.config().secret.is_none() {
            return Err(NodeError::NoSecret);
        }
        let secrets = [&secret].into_iter().chain(&previous).cloned().collect();
        let keys = stretch_all(secrets, self.config().cluster.clone()).await;
        let keys = keys.ok_or(NodeError::Stopped)?;
        let (reply, answer) = oneshot::channel();
        self.ask(Request::Secrets(NewSecrets { secret, previous, keys }, reply)).await?;
        Ok(answer.await.map_err(|_| NodeError::Stopped)??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_that_has_stopped_gives_no_keys_instead_of_an_empty_list() {
        let stopped =
            tokio::runtime::Builder::new_current_thread().build().unwrap().handle().clone();
        let keys = stretch_all(vec![Secret("a shared secret!".into())], "c".parse().unwrap());
        assert_eq!(stopped.block_on(keys), None);
    }
}
