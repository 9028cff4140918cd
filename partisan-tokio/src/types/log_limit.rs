//! Rate-limits the log lines of a failure that can repeat at any rate.

use std::time::Duration;

use tokio::time::Instant;

/// A cause is logged once in this time.
const INTERVAL: Duration = Duration::from_secs(60);
/// How many different causes are logged in that time.
const MAX_CAUSES: usize = 10;

/// The causes that were logged recently. A frequent cause does not hide a rare one.
#[derive(Debug, Default)]
pub(crate) struct LogLimit(Vec<(Instant, String)>);

impl LogLimit {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Whether to log a failure with this cause now.
    pub(crate) fn admit(&mut self, cause: &str) -> bool {
        let now = Instant::now();
        self.0.retain(|(logged_at, _)| now < *logged_at + INTERVAL);
        let is_admitted = self.0.len() < MAX_CAUSES && self.0.iter().all(|(_, it)| it != cause);
        if is_admitted {
            self.0.push((now, cause.into()));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_of_a_bounded_number_of_causes_is_logged_once_in_an_interval() {
        let mut limit = LogLimit::new();
        for _ in 0..2 {
            assert_eq!(["a", "a", "b"].map(|cause| limit.admit(cause)), [true, false, true]);
            let others = (0..50).filter(|cause| limit.admit(&cause.to_string()));
            assert_eq!(others.count(), MAX_CAUSES - 2);
            tokio::time::advance(INTERVAL).await;
        }
    }
}
