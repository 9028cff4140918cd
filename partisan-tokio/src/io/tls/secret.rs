//! Key stretching for shared secrets, at startup and when a secret is rotated.

use partisan_proto::config::{Encryption, Secret, StretchedKey};
use partisan_proto::driver::tls::stretch;
use partisan_proto::types::{ClusterName, ConfigError};

use super::session::Tls;
use crate::io::blocking::run_on_pool;
use crate::types::error::NoThread;

/// Derives a key from each secret, on the blocking pool because that takes a fraction of a second.
/// Returns `None` if the runtime is shutting down.
pub(super) async fn stretch_all(
    secrets: Vec<Secret>,
    cluster: ClusterName,
) -> Result<Option<Vec<StretchedKey>>, NoThread> {
    let all = move || secrets.iter().map(|secret| stretch(secret, &cluster)).collect();
    run_on_pool(all).await
}

/// The new secrets of a running node, with their keys.
#[derive(Debug)]
pub(crate) struct NewSecrets {
    secret: Secret,
    previous: Option<Secret>,
    keys: Vec<StretchedKey>,
}

impl NewSecrets {
    /// Stretches the secrets. `None` if the runtime is shutting down.
    pub(crate) async fn new(
        secret: Secret,
        previous: Option<Secret>,
        cluster: ClusterName,
    ) -> Result<Option<Self>, NoThread> {
        let secrets = [&secret].into_iter().chain(&previous).cloned().collect();
        let keys = stretch_all(secrets, cluster).await?;
        Ok(keys.map(|keys| Self { secret, previous, keys }))
    }

    pub(crate) fn apply(
        self,
        core: &mut partisan_proto::Node,
        tls: Option<&Tls>,
    ) -> Result<(), ConfigError> {
        core.change_secrets(Some(self.secret), self.previous)?;
        if let Some(tls) = tls {
            core.encrypt(Encryption::new(tls.config.is_required(), self.keys));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stretching_on_a_stopped_runtime_returns_none() {
        let stopped =
            tokio::runtime::Builder::new_current_thread().build().unwrap().handle().clone();
        let keys = stretch_all(vec![Secret("a shared secret!".into())], "c".parse().unwrap());
        assert_eq!(stopped.block_on(keys), Ok(None));
    }
}
