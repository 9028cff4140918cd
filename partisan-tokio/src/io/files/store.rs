//! The membership file. It is read at the start, and replaced atomically whenever the core asks for
//! it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Snapshot;
use partisan_proto::types::SnapshotError;
use partisan_proto::{Incarnation, NodeId};
use tokio::task::{JoinError, JoinHandle};
use tracing::Instrument;

use crate::io::files::claim::Claim;
use crate::io::files::disk::Disk;
use crate::io::files::worker::FileWorker;
use crate::types::error::StartError;
use crate::types::watch;

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Larger files are not read. This is ample for 10,000 members with specs of the maximum size.
const MAX_FILE_SIZE: u64 = 256 << 20;

/// A stored membership that could not be used. Its file was renamed and kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The new path of the file.
    pub kept_as: PathBuf,
    /// Why it could not be used.
    pub error: SnapshotError,
}

/// Failed attempts to store the membership.
#[derive(Debug, Default)]
pub(crate) struct StoreFailures {
    pub(crate) count: AtomicU64,
    /// Why the last attempt failed; `None` if it succeeded.
    pub(crate) last: crate::types::sync::Mutex<Option<String>>,
}

/// The content of the state directory.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) snapshot: Option<Snapshot>,
    /// The incarnation in the stored membership, also when that membership is not used.
    pub(crate) incarnation: Incarnation,
    pub(crate) recovered: Option<Recovered>,
}

/// The path of the file that stores the membership of `node`.
pub(crate) fn file_of(directory: &Path, node: NodeId) -> PathBuf {
    directory.join(format!("membership-{node}.state"))
}

/// Reads the membership file. A corrupt file is renamed to `<file>.bad-<n>`. A file written by a
/// different membership manager is renamed to `<file>.<manager>-<n>`.
pub(crate) fn load(file: &Path, claim: &Claim) -> Result<Loaded, StartError> {
    let failed = |error| StartError::State { path: file.to_owned(), error };
    let bytes = match read(file, &claim.disk) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Loaded::default()),
        read => read.map_err(failed)?,
    };

    // A usable membership returns early. Otherwise `suffix` goes into the file's new name.
    let (incarnation, error, suffix) = match Snapshot::decode(&bytes) {
        Ok(snapshot) => {
            let incarnation = snapshot.incarnation;
            let Some(writer) = claim.other_writer(file, &bytes) else {
                return Ok(Loaded { snapshot: Some(snapshot), incarnation, recovered: None });
            };
            (incarnation, SnapshotError::OtherManager { found: writer.clone() }, writer)
        }
        Err(error) => (Incarnation::NONE, error, "bad".into()),
    };

    let kept_as = set_aside(file, &claim.disk, &suffix).map_err(failed)?;
    tracing::warn!(
        %error, kept_as = %kept_as.display(),
        "the stored membership is unusable; starting without it"
    );
    let recovered = Some(Recovered { kept_as, error });
    Ok(Loaded { snapshot: None, incarnation, recovered })
}

/// Reads a file, creating its directory if necessary. An oversized file is returned as empty.
fn read(file: &Path, disk: &Disk) -> io::Result<Vec<u8>> {
    if !disk.is_simulated() {
        if let Some(directory) = file.parent() {
            create_directory(directory)?;
        }
        if fs::metadata(file)?.len() > MAX_FILE_SIZE {
            return Ok(Vec::new());
        }
    }
    disk.read_now(file)
}

/// Renames `file` to the first free name of the form `file.suffix-N`, and returns that name.
fn set_aside(file: &Path, disk: &Disk, suffix: &str) -> io::Result<PathBuf> {
    let mut number = 1_u32;
    loop {
        let mut name = file.as_os_str().to_owned();
        name.push(format!(".{suffix}-{number}"));
        let aside = PathBuf::from(name);
        if !disk.has(&aside)? {
            disk.rename_now(file, &aside)?;
            return Ok(aside);
        }
        number += 1;
    }
}

/// Replaces the content of `file`. A crash at any moment leaves either the old or the new content.
pub(super) fn replace(file: &Path, disk: &Disk, bytes: &[u8]) -> io::Result<()> {
    let new = file.with_extension("new");
    if disk.is_simulated() {
        disk.write_now(&new, bytes)?;
        disk.rename_now(&new, file)?;
        return disk.sync_now(file);
    }
    let mut written = File::create(&new)?;
    written.write_all(bytes)?;
    written.sync_all()?;
    drop(written);
    fs::rename(&new, file)?;
    file.parent().map_or(Ok(()), sync_directory)
}

/// Durably creates a directory and its missing ancestors. Each parent must be synced too, because
/// syncing a directory does not persist its own entry in its parent.
pub(super) fn create_directory(directory: &Path) -> io::Result<()> {
    let directory = Path::new(".").join(directory);
    let missing = directory.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&directory)?;
    directory.ancestors().skip(1).take(missing).try_for_each(sync_directory)
}

#[cfg(unix)]
fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if is_sync_unsupported(&error) => {
            tracing::debug!(%error, "the file system does not sync directories");
            Ok(())
        }
        synced => synced,
    }
}

#[cfg(not(unix))]
fn sync_directory(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Whether the file system cannot sync directories, as with some network and shared file systems.
/// The content is still written, but a power failure may roll it back.
#[cfg(unix)]
fn is_sync_unsupported(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported)
}

/// Stores the membership in the background.
#[derive(Debug)]
pub(crate) struct Store {
    latest: watch::Sender<Bytes>,
    task: JoinHandle<()>,
    worker: FileWorker,
}

impl Store {
    /// Starts the task. It counts each failed write in `failures`, and calls `on_failure`.
    pub(crate) fn start(
        file: PathBuf,
        claim: Arc<Claim>,
        failures: Arc<StoreFailures>,
        on_failure: impl Fn(String) + Send + 'static,
    ) -> Self {
        let (latest, receiver) = watch::channel(Bytes::new());
        let worker = FileWorker::default();
        let writer = write_latest(file, claim, receiver, worker.clone(), failures, on_failure);
        Self { latest, task: tokio::spawn(writer.in_current_span()), worker }
    }

    /// Schedules a write of `bytes`, replacing any value that is still pending.
    pub(crate) fn write(&self, bytes: Bytes) {
        self.latest.send_replace(bytes);
    }

    /// Waits until the last value is written.
    pub(crate) async fn finish(self) -> Result<(), JoinError> {
        drop(self.latest);
        self.task.await
    }

    /// Cancels pending writes, and waits for one that is in progress. That write could otherwise
    /// overwrite the state of the node's next incarnation.
    pub(crate) async fn abort(self) {
        self.task.abort();
        let _ = self.task.await;
        self.worker.idle().await;
    }
}

/// Writes the latest value of `latest` each time it changes. Returns when the sender is gone and
/// the last value is written.
///
/// Aborting this task does not abort a write that has begun. The claim is held until that write
/// has ended.
async fn write_latest(
    file: PathBuf,
    claim: Arc<Claim>,
    mut latest: watch::Receiver<Bytes>,
    worker: FileWorker,
    failures: Arc<StoreFailures>,
    on_failure: impl Fn(String),
) {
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
            let bytes = latest.borrow_and_update().clone();
            let target = file.clone();
            let claim = Arc::clone(&claim);
            let is_simulated = claim.disk.is_simulated();
            let write = move || {
                let result = claim
                    .ensure_locked(&target)
                    .and_then(|()| replace(&target, &claim.disk, &bytes));
                if result.is_ok() {
                    claim.record_manager(&target, &bytes);
                }
                // Release the claim only now, even if the task was aborted.
                drop(claim);
                result
            };

            // A simulation writes inline, because another thread would make it nondeterministic.
            let result = if is_simulated { write() } else { worker.run(write).await };

            needs_retry = result.is_err();
            if let Err(error) = result {
                failures.count.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%error, file = %file.display(), "the membership cannot be stored");
                let error = error.to_string();
                *failures.last.lock() = Some(error.clone());
                on_failure(error);
                backoff = (backoff * 2).min(MAX_BACKOFF);
            } else {
                backoff = MIN_BACKOFF;
                failures.last.lock().take();
            }
        }

        if !has_sender {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_corrupt_file_is_renamed_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("deep/membership.state");
        assert!(load(&file, &Claim::default()).unwrap().recovered.is_none());

        for number in 1..=2 {
            fs::write(&file, b"garbage").unwrap();
            let recovered = load(&file, &Claim::default()).unwrap().recovered.unwrap();
            assert_eq!(fs::read(&recovered.kept_as).unwrap(), b"garbage");
            let name = recovered.kept_as.to_string_lossy().into_owned();
            assert!(name.ends_with(&format!(".bad-{number}")), "{name}");
            assert!(!file.exists());
        }
    }

    #[test]
    fn a_file_that_cannot_be_read_is_an_error_and_stays() {
        let directory = tempfile::tempdir().unwrap();
        let error = load(directory.path(), &Claim::default()).unwrap_err();
        assert!(matches!(error, StartError::State { .. }));
        assert!(directory.path().is_dir());
    }

    #[tokio::test]
    async fn the_last_value_is_written_even_when_the_sender_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("membership.state");
        let store = Store::start(file.clone(), Arc::default(), Arc::default(), drop);

        for text in ["one", "two", "three"] {
            store.write(Bytes::from_static(text.as_bytes()));
        }
        store.finish().await.unwrap();

        assert_eq!(fs::read(&file).unwrap(), b"three");
    }

    #[tokio::test]
    async fn abort_waits_for_a_write_in_progress() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("membership.state");
        let store = Store::start(file.clone(), Arc::default(), Arc::default(), drop);
        let new = file.with_extension("new");

        // The value is large, so that the abort is likely to find the write in progress.
        store.write(Bytes::from(vec![1; 32 << 20]));
        while !new.exists() && !file.exists() {
            tokio::task::yield_now().await;
        }

        store.abort().await;
        assert!(!new.exists());
        assert_eq!(fs::metadata(&file).unwrap().len(), 32 << 20);
    }

    #[tokio::test]
    async fn a_failed_write_is_counted_reported_and_retried() {
        let directory = tempfile::tempdir().unwrap();
        let parent = directory.path().join("gone");
        let file = parent.join("membership.state");
        let (sender, mut errors) = tokio::sync::mpsc::unbounded_channel();
        let failures = Arc::new(StoreFailures::default());
        let on_failure = move |error| drop(sender.send(error));
        let store = Store::start(file.clone(), Arc::default(), Arc::clone(&failures), on_failure);

        // The write fails until the directory exists.
        store.write(Bytes::from_static(b"x"));
        errors.recv().await.unwrap();
        assert!(failures.count.load(Ordering::Relaxed) >= 1);
        assert!(failures.last.lock().is_some());

        fs::create_dir(&parent).unwrap();
        store.finish().await.unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"x");
        assert_eq!(*failures.last.lock(), None);
    }

    #[test]
    #[cfg(unix)]
    fn a_file_system_that_cannot_sync_directories_is_accepted() {
        // EINVAL, EOPNOTSUPP and ENOSYS are the errors of such file systems; EIO is a real failure.
        for refused in [rustix::io::Errno::INVAL, rustix::io::Errno::OPNOTSUPP] {
            assert!(is_sync_unsupported(&refused.into()), "{refused}");
        }
        assert!(!is_sync_unsupported(&rustix::io::Errno::IO.into()));
    }
}
