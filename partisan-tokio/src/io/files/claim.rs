//! Guards the membership file: a lock file keeps other running nodes out, and a sidecar file
//! records which membership manager wrote it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

use crate::io::files::disk::Disk;
use crate::io::files::store::create_directory;
use crate::types::error::StartError;

/// How long to wait for the lock, which a node that is shutting down may still hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The position of the checksum in a membership file. The `.manager` sidecar file repeats the
/// checksum, to identify the version of the membership that it describes.
const CHECKSUM: Range<usize> = 10..42;

/// The exclusive right to use a stored membership, until the claim is dropped.
#[derive(Debug, Default)]
pub(crate) struct Claim {
    /// The file stays locked while it is open. The operating system releases the lock when the
    /// process exits for any reason. Unset while the lock file cannot be created.
    lock: OnceLock<File>,
    /// The manager of this node; `None` when the application provides its own.
    manager: Option<&'static str>,
    /// Where the membership is stored.
    pub(crate) disk: Disk,
}

impl Claim {
    /// Claims the membership stored in `file`, for a node with this manager.
    ///
    /// # Errors
    /// [`StartError::StateInUse`] when another running node holds it.
    pub(crate) async fn new(
        disk: Disk,
        file: &Path,
        manager: Option<&'static str>,
    ) -> Result<Self, StartError> {
        if disk.is_simulated() {
            // No other program uses this disk.
            return Ok(Self { lock: OnceLock::new(), manager, disk });
        }

        if let Some(directory) = file.parent()
            && let Err(error) = create_directory(directory)
        {
            // Not fatal here: if the directory is missing, loading the membership fails the start.
            tracing::warn!(%error, "cannot create and sync the state directory");
        }

        let path = file.with_extension("lock");
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match try_lock(&path) {
                Ok(Some(lock)) => return Ok(Self { lock: lock.into(), manager, disk }),
                // Another node holds the lock, and has written its PID into the file.
                Ok(None) if Instant::now() >= deadline => {
                    let process = fs::read_to_string(&path).ok();
                    let process = process.and_then(|text| text.trim().parse().ok());
                    return Err(StartError::StateInUse { path, process });
                }
                Ok(None) => tokio::time::sleep(LOCK_RETRY_INTERVAL).await,
                // Not fatal: an unwritable directory is reported when the membership is stored.
                Err(error) => {
                    let path = path.display();
                    tracing::warn!(%error, %path, "cannot lock; trying again before each write");
                    return Ok(Self { lock: OnceLock::new(), manager, disk });
                }
            }
        }
    }

    /// Acquires the lock before a write, if that failed at startup, for example on a full disk.
    ///
    /// # Errors
    /// When another node has taken the lock meanwhile.
    pub(crate) fn ensure_locked(&self, file: &Path) -> io::Result<()> {
        if self.disk.is_simulated() || self.lock.get().is_some() {
            return Ok(());
        }
        match try_lock(&file.with_extension("lock")) {
            Ok(Some(lock)) => drop(self.lock.set(lock)),
            Ok(None) => return Err(io::Error::other("another node of this name has locked it")),
            // Some file systems do not support locks. Any other error also fails the write.
            Err(_) => {}
        }
        Ok(())
    }

    /// Records this node's manager and the checksum of `bytes` in the `.manager` sidecar file.
    pub(crate) fn record_manager(&self, file: &Path, bytes: &[u8]) {
        let (Some(manager), Some(checksum)) = (self.manager, bytes.get(CHECKSUM)) else {
            return;
        };
        let text = format!("{manager} {}\n", hexadecimal(checksum));
        if let Err(error) = self.disk.write_now(&file.with_extension("manager"), text.as_bytes()) {
            tracing::debug!(%error, "cannot record which manager wrote the membership");
        }
    }

    /// Returns the name of the manager that wrote this membership, if it differs from this node's.
    /// If the sidecar file is missing or has a stale checksum, the writer is unknown, and this node
    /// may use the membership.
    pub(crate) fn other_writer(&self, file: &Path, bytes: &[u8]) -> Option<String> {
        let local_manager = self.manager?;
        let checksum = bytes.get(CHECKSUM)?;
        let sidecar = self.disk.read_now(&file.with_extension("manager")).ok()?;
        let sidecar = String::from_utf8(sidecar).ok()?;
        let (writer, recorded_checksum) = sidecar.trim().split_once(' ')?;
        (recorded_checksum == hexadecimal(checksum) && writer != local_manager)
            .then(|| writer.to_owned())
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Locks a file and writes the identifier of this process into it. `None` while another process
/// holds the lock.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let Some(mut file) = open_locked(path)? else {
        return Ok(None);
    };
    // The identifier only improves an error message. The lock holds without it, as on a full disk.
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(Some(file))
}

#[cfg(unix)]
fn open_locked(path: &Path) -> io::Result<Option<File>> {
    use rustix::fs::{FlockOperation, flock};
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(windows)]
fn open_locked(path: &Path) -> io::Result<Option<File>> {
    use std::os::windows::fs::OpenOptionsExt;
    /// The error code when another process has opened the file for writing.
    const SHARING_VIOLATION: i32 = 32;
    /// A refused node may still read which process holds the lock.
    const FILE_SHARE_READ: u32 = 1;

    let mut options = OpenOptions::new();
    match options.write(true).create(true).truncate(false).share_mode(FILE_SHARE_READ).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.raw_os_error() == Some(SHARING_VIOLATION) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(not(any(unix, windows)))]
fn open_locked(path: &Path) -> io::Result<Option<File>> {
    OpenOptions::new().write(true).create(true).truncate(false).open(path).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_of_two_nodes_that_started_without_the_lock_acquires_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("membership.state");

        // A directory in place of the lock file keeps both nodes from locking it.
        let obstacle = file.with_extension("lock");
        fs::create_dir(&obstacle).unwrap();
        let first = Claim::new(Disk::default(), &file, None).await.unwrap();
        let second = Claim::new(Disk::default(), &file, None).await.unwrap();
        fs::remove_dir(&obstacle).unwrap();

        first.ensure_locked(&file).unwrap();
        assert!(second.ensure_locked(&file).unwrap_err().to_string().contains("another node"));
        first.ensure_locked(&file).unwrap();
    }
}
