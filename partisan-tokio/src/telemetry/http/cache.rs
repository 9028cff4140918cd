//! Caches the replies of peers, so that their load does not grow with the number of page viewers.

use std::time::Duration;

use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long to wait for the peers to reply.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a cached result stays valid.
const TTL: Duration = Duration::from_secs(5);

/// The last result as JSON, and when it was fetched.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Instant, String)>>);

impl Cache {
    /// Returns the cached JSON, and awaits `fetch` only if that is missing or stale.
    pub(super) async fn read(
        &self,
        fetch: impl Future<Output: Serialize>,
    ) -> serde_json::Result<String> {
        let mut last = self.0.lock().await;
        if let Some((at, text)) = &*last
            && at.elapsed() < TTL
        {
            return Ok(text.clone());
        }
        let text = serde_json::to_string(&fetch.await)?;
        *last = Some((Instant::now(), text.clone()));
        Ok(text)
    }
}
