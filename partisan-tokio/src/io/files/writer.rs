//! The task that stores the membership in the background, and retries until it succeeds.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio::time::Sleep;
use tracing::Span;

use super::claim::Claim;
use super::store::replace;
use super::worker::{FileWorker, panicked};
use crate::types::panics::{catch, caught, in_span};
use crate::types::sync::Mutex;
use crate::types::watch;

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The handle of the task.
#[derive(Debug)]
pub(crate) struct Store {
    file: PathBuf,
    latest: watch::Sender<Version>,
    /// The number of the latest version.
    requested: u64,
    task: JoinHandle<()>,
    status: Arc<StoreStatus>,
}

/// How the writes of the membership fare.
#[derive(Debug, Default)]
pub(crate) struct StoreStatus {
    pub(crate) failures: AtomicU64,
    /// Why the last attempt failed; `None` if it succeeded.
    last_error: Mutex<Option<String>>,
    /// The number of the last version that was stored.
    stored: AtomicU64,
    worker: FileWorker,
}

#[derive(Clone, Debug, Default)]
struct Version {
    number: u64,
    bytes: Bytes,
}

struct Writer<F> {
    file: PathBuf,
    claim: Arc<Claim>,
    status: Arc<StoreStatus>,
    on_failure: F,
    /// Entered only where a panic is caught, because the subscriber may panic at that too.
    span: Span,
}

impl Store {
    /// Starts the task. It records each failed write in `status`, and calls `on_failure`.
    pub(crate) fn start(
        file: PathBuf,
        claim: Arc<Claim>,
        status: Arc<StoreStatus>,
        on_failure: impl Fn(String) + Send + Sync + 'static,
    ) -> Self {
        let (latest, receiver) = watch::channel(Version::default());
        let span = Span::current();
        let writer =
            Writer { file: file.clone(), claim, status: Arc::clone(&status), on_failure, span };
        Self { file, latest, requested: 0, task: tokio::spawn(writer.run(receiver)), status }
    }

    /// Schedules a write of `bytes`, replacing any value that is still pending.
    pub(crate) fn write(&mut self, bytes: Bytes) {
        self.requested += 1;
        self.latest.send_replace(Version { number: self.requested, bytes });
    }

    /// Waits until the last value is written, or until `deadline`. No write begins afterward.
    pub(crate) async fn finish(self, deadline: Sleep) {
        let Self { file, latest, requested, mut task, status } = self;
        drop(latest);
        tokio::select! {
            biased;
            _ = &mut task => {}
            () = deadline => {
                task.abort();
                _ = task.await;
            }
        }
        if status.stored.load(Ordering::Relaxed) < requested {
            warn_of_loss(&file);
        }
    }

    /// Lets no further write begin. Only [`Store::await_write`] may follow.
    pub(crate) async fn cancel(&mut self) {
        self.task.abort();
        _ = (&mut self.task).await;
    }

    /// Waits until a write in progress has ended, or until `deadline`. The directory stays locked
    /// until it ends, so the node's next incarnation could not start before.
    pub(crate) async fn await_write(self, deadline: Sleep) {
        tokio::select! {
            biased;
            () = self.status.worker.idle() => {}
            () = deadline => warn_of_loss(&self.file),
        }
    }
}

impl StoreStatus {
    /// Why the membership cannot be stored at present.
    pub(crate) fn error(&self) -> Option<String> {
        self.worker.stall().or_else(|| self.last_error.lock().clone())
    }
}

impl<F: Fn(String)> Writer<F> {
    /// Writes the latest version each time it changes. Returns when the sender is gone and the last
    /// version is written.
    async fn run(self, mut latest: watch::Receiver<Version>) {
        let mut backoff = MIN_BACKOFF;
        let mut needs_retry = false;
        loop {
            let has_sender = if needs_retry {
                // Retry after the backoff, or sooner if there is a new value. A timeout (`Err`) means
                // that the sender still exists.
                let changed = tokio::time::timeout(backoff, latest.changed()).await;
                changed.is_err() || matches!(changed, Ok(Ok(())))
            } else {
                latest.changed().await.is_ok()
            };

            // If the sender is gone and the last write failed, retry it once before returning.
            if has_sender || needs_retry {
                let version = latest.borrow_and_update().clone();
                needs_retry = !self.try_store(version).await;
                backoff = if needs_retry { (backoff * 2).min(MAX_BACKOFF) } else { MIN_BACKOFF };
            }
            if !has_sender {
                return;
            }
        }
    }

    /// Writes a version, and records the outcome. Returns whether it is stored.
    async fn try_store(&self, Version { number, bytes }: Version) -> bool {
        let write = async { in_span(self.span.clone(), pin!(self.write(bytes))).await };
        let Err(error) = catch(write).await.unwrap_or_else(|panic| Err(panicked(&panic))) else {
            self.status.stored.store(number, Ordering::Relaxed);
            self.status.last_error.lock().take();
            return true;
        };

        let error = error.to_string();
        self.status.failures.fetch_add(1, Ordering::Relaxed);
        *self.status.last_error.lock() = Some(error.clone());
        let log = || self.status.worker.log_failure("the membership", &self.file, &error);
        caught(|| self.span.in_scope(log));
        (self.on_failure)(error);
        false
    }

    /// Dropping the future does not abort a write that has begun. That write holds the claim until
    /// it has ended, because it could otherwise overwrite the state of the node's next incarnation.
    async fn write(&self, bytes: Bytes) -> io::Result<()> {
        let file = self.file.clone();
        let claim = Arc::clone(&self.claim);
        let write = move || {
            claim.ensure_locked(&file)?;
            replace(&file, &claim.disk, &bytes)?;
            claim.record_manager(&file, &bytes);
            Ok(())
        };
        // A simulation writes inline, because another thread would make it nondeterministic.
        match self.claim.disk.is_simulated() {
            true => write(),
            false => self.status.worker.run(&self.file, write).await,
        }
    }
}

fn warn_of_loss(file: &Path) {
    let text = "the node stops although its latest membership is not stored, so it may restart \
                with an older one";
    caught(|| tracing::warn!(file = %file.display(), "{text}"));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::time::{Instant, sleep_until};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    fn start(file: &Path) -> Store {
        Store::start(file.into(), Arc::default(), Arc::default(), drop)
    }

    #[tokio::test]
    async fn the_last_value_is_written_even_when_the_sender_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("membership.state");
        let mut store = start(&file);

        for text in ["one", "two", "three"] {
            store.write(Bytes::from_static(text.as_bytes()));
        }
        store.finish(sleep_until(Instant::now() + DEADLINE)).await;

        assert_eq!(fs::read(&file).unwrap(), b"three");
    }

    #[tokio::test]
    async fn abort_waits_for_a_write_in_progress() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("membership.state");
        let mut store = start(&file);
        let new = file.with_extension("new");

        // The value is large, so that the abort is likely to find the write in progress.
        store.write(Bytes::from(vec![1; 32 << 20]));
        while !new.exists() && !file.exists() {
            tokio::task::yield_now().await;
        }

        store.cancel().await;
        store.await_write(sleep_until(Instant::now() + DEADLINE)).await;
        assert!(!new.exists());
        assert_eq!(fs::metadata(&file).unwrap().len(), 32 << 20);
    }

    #[tokio::test]
    async fn a_failed_write_is_counted_reported_and_retried() {
        let directory = tempfile::tempdir().unwrap();
        let parent = directory.path().join("gone");
        let file = parent.join("membership.state");
        let (sender, mut errors) = tokio::sync::mpsc::unbounded_channel();
        let status = Arc::new(StoreStatus::default());
        let on_failure = move |error| drop(sender.send(error));
        let mut store = Store::start(file.clone(), Arc::default(), Arc::clone(&status), on_failure);

        // The write fails until the directory exists.
        store.write(Bytes::from_static(b"x"));
        errors.recv().await.unwrap();
        assert!(status.failures.load(Ordering::Relaxed) >= 1);
        assert!(status.last_error.lock().is_some());

        fs::create_dir(&parent).unwrap();
        store.finish(sleep_until(Instant::now() + DEADLINE)).await;
        assert_eq!(fs::read(&file).unwrap(), b"x");
        assert_eq!(*status.last_error.lock(), None);
    }
}
