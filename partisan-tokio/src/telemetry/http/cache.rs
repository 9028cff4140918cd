//! Keeps what peers have answered, so that many readers of the page cost the peers no more than one.

use std::time::Duration;

use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long peers may take to answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// How long the answers are used.
const LIFETIME: Duration = Duration::from_secs(5);

/// The last answers in JSON, and their time.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Instant, String)>>);

impl Cache {
    /// Awaits `ask` only if the last answers are too old.
    pub(super) async fn read(
        &self,
        ask: impl Future<Output: Serialize>,
    ) -> serde_json::Result<String> {
        let mut last = self.0.lock().await;
        if let Some((at, text)) = &*last
            && at.elapsed() < LIFETIME
        {
            return Ok(text.clone());
        }
        let text = serde_json::to_string(&ask.await)?;
        *last = Some((Instant::now(), text.clone()));
        Ok(text)
    }
}
