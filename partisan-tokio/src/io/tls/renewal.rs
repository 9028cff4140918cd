//! Reads the files of a node's identity again while the node runs, and warns of what needs attention.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::files::Files;
use super::identity::Identity;
use super::session::Tls;
use crate::types::error::StartError;

/// How long changed files must stay the same before they count. A file of authorities that is half
/// written would end the connections of the missing ones.
const SETTLE: Duration = Duration::from_millis(100);

/// Uses new certificates, keys, authorities and revocation lists soon after their files have changed.
/// Calls `warn` once for each thing that needs attention.
pub(crate) async fn renew(tls: Arc<Tls>, warn: impl Fn(String)) {
    let mut last_error = None;
    let mut reported = Vec::new();
    while tls.files.lock().is_some() {
        let concerns = tls.concerns();
        for (_, text) in concerns.iter().filter(|(concern, _)| !reported.contains(concern)) {
            warn(text.clone());
        }
        reported = concerns.into_iter().map(|(concern, _)| concern).collect();
        sleep(tls.config.reload_interval).await;
        let Some(result) = reload(&tls).await else { continue };
        let error = result.err().map(|error| error.to_string());
        // The files may be replaced one after the other, so the first error may be early.
        if error.is_none() || error == last_error {
            tls.failure.lock().clone_from(&error);
        }
        last_error = error;
    }
}

/// Uses the files if they have changed. `None` while they are being written.
async fn reload(tls: &Arc<Tls>) -> Option<Result<(), StartError>> {
    let read = async || {
        let tls = Arc::clone(tls);
        spawn_blocking(move || Files::read(&tls.config)).await.ok().flatten()
    };
    let old = tls.files.lock().clone()?;
    let new = read().await?;
    if old == new {
        return Some(Ok(()));
    }
    sleep(SETTLE.min(tls.config.reload_interval)).await;
    if read().await? != new {
        return None;
    }
    let tls = Arc::clone(tls);
    spawn_blocking(move || tls.replace(&old, &new)).await.ok()
}

impl Tls {
    /// Uses the new files, or as many of their parts as fit together. So a broken certificate delays
    /// no revocation, and a broken revocation list delays no renewal.
    fn replace(&self, old: &Files, new: &Files) -> Result<(), StartError> {
        let adopt = |files: Files| {
            let identity = Identity::new(&files, Some(old), self.name.as_ref(), &self.provider)?;
            self.identities.send_replace(Arc::new(identity));
            *self.files.lock() = Some(files);
            tracing::info!("new certificates are in use");
            Ok(())
        };
        adopt(new.clone()).inspect_err(|_| {
            let mut mixes = new.mixed_with(old).filter(|mix| mix != old && mix != new);
            _ = mixes.any(|mix| adopt(mix).is_ok());
        })
    }
}
