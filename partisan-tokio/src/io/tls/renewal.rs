//! Hot-reloads a node's TLS files, and warns of problems such as an expiring certificate.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::files::Files;
use super::identity::Identity;
use super::session::Tls;
use crate::io::blocking::run_on_pool;
use crate::types::error::StartError;

/// How long changed files must stay unchanged before they are used. A half-written CA file would
/// otherwise close the connections to peers whose CA is still missing from it.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Polls the files, and applies new certificates, keys, CAs and CRLs. Calls `warn` once for each
/// problem.
pub(crate) async fn renew(tls: Arc<Tls>, warn: impl Fn(String)) {
    let mut last_error = None;
    let mut reported = Vec::new();
    // A node without certificate files has nothing to reload.
    while tls.files.lock().is_some() {
        let problems = tls.problems();
        for (_, text) in problems.iter().filter(|(problem, _)| !reported.contains(problem)) {
            warn(text.clone());
        }
        reported = problems.into_iter().map(|(problem, _)| problem).collect();
        sleep(tls.config.reload_interval).await;
        let Some(result) = reload(&tls).await else { continue };
        let error = result.err();
        // Report an error only when it occurs twice in a row, because a reload may race with a tool
        // that replaces the files one at a time.
        if error.is_none() || error == last_error {
            tls.failure.lock().clone_from(&error);
        }
        last_error = error;
    }
}

/// Applies the files if they have changed. Returns `None` while they are being written, or if no
/// thread can start.
async fn reload(tls: &Arc<Tls>) -> Option<Result<(), String>> {
    let read = async || {
        let tls = Arc::clone(tls);
        run_on_pool(move || Files::read(&tls.config)).await.ok()?.flatten()
    };
    let old = tls.files.lock().clone()?;
    let new = read().await?;
    if old == new {
        return Some(Ok(()));
    }
    sleep(SETTLE_TIME.min(tls.config.reload_interval)).await;
    // A second read differs if the files are still being written.
    if read().await? != new {
        return None;
    }
    let tls = Arc::clone(tls);
    let replace = move || tls.replace(&old, &new).map_err(|error| tls.explain(&error, &new));
    run_on_pool(replace).await.ok()?
}

impl Tls {
    /// Describes a failed reload. A CA file that was not applied comes first, because the operator may
    /// believe that a CA has been removed.
    fn explain(&self, error: &StartError, new: &Files) -> String {
        if self.files.lock().as_ref().is_some_and(|in_use| in_use.authority == new.authority) {
            return error.to_string();
        }
        format!(
            "the new `tls.authority` is not applied, so the old CA is still trusted and its nodes \
             can still join. With the new file: {error}"
        )
    }

    /// Applies the new files or, if that fails, the largest consistent subset of them. So a broken
    /// certificate does not delay a revocation, and a broken CRL does not delay a renewal.
    fn replace(&self, old: &Files, new: &Files) -> Result<(), StartError> {
        let adopt = |files: Files| {
            let identity = Identity::new(&files, Some(old), self.name.as_ref(), &self.provider)?;
            self.identities.send_replace(Arc::new(identity));
            *self.files.lock() = Some(files);
            tracing::info!("new certificates are in use");
            Ok(())
        };
        adopt(new.clone()).inspect_err(|_| {
            // Apply the first mix that works. The error is still returned, to be reported.
            let mut mixes = new.mixed_with(old).filter(|mix| mix != old && mix != new);
            _ = mixes.any(|mix| adopt(mix).is_ok());
        })
    }
}
