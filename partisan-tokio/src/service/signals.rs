//! Signal handling.

use std::time::Duration;

use super::ServiceError;

/// A signal that repeats within this time is the same request. `timeout` and scripts deliver one twice.
const REPEAT_TIME: Duration = Duration::from_secs(1);

/// What a signal asks the node to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalAction {
    /// SIGINT and SIGTERM.
    Stop,
    /// SIGHUP.
    Reload,
}

/// Waits for SIGINT, SIGTERM and SIGHUP.
#[derive(Debug)]
pub struct Signals {
    #[cfg(unix)]
    interrupt: tokio::signal::unix::Signal,
    #[cfg(unix)]
    terminate: tokio::signal::unix::Signal,
    #[cfg(unix)]
    hang_up: tokio::signal::unix::Signal,
}

impl Signals {
    /// Installs the signal handlers. From then on, these signals no longer terminate the process.
    #[cfg(unix)]
    pub fn new() -> Result<Self, ServiceError> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(ServiceError::Signals)?,
            terminate: signal(SignalKind::terminate()).map_err(ServiceError::Signals)?,
            hang_up: signal(SignalKind::hangup()).map_err(ServiceError::Signals)?,
        })
    }

    /// Handles only Ctrl-C on this platform.
    #[cfg(not(unix))]
    pub fn new() -> Result<Self, ServiceError> {
        Ok(Self {})
    }

    /// Waits for the next signal.
    #[cfg(unix)]
    pub(crate) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.hang_up.recv() => SignalAction::Reload,
        }
    }

    /// Waits for the next signal.
    #[cfg(not(unix))]
    pub(crate) async fn next(&mut self) -> SignalAction {
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
        SignalAction::Stop
    }

    /// Waits for a signal that stops the node, and ignores others.
    pub async fn stop(&mut self) {
        while self.next().await != SignalAction::Stop {}
    }

    /// Waits for a second request to stop, from the moment of the first.
    pub(crate) async fn further_stop(&mut self) {
        let repetitions = async {
            loop {
                self.stop().await;
            }
        };
        _ = tokio::time::timeout(REPEAT_TIME, repetitions).await;
        self.stop().await;
    }
}
