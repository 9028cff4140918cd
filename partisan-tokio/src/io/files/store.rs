//! The membership file. It is read at the start, and replaced atomically whenever the core asks for
//! it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use partisan_proto::interface::Snapshot;
use partisan_proto::types::SnapshotError;
use partisan_proto::{Incarnation, NodeId};

use crate::io::files::claim::Claim;
use crate::io::files::disk::Disk;
use crate::types::error::StartError;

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
    let write = || {
        let mut written = File::create(&new)?;
        written.write_all(bytes)?;
        written.sync_all()?;
        drop(written);
        fs::rename(&new, file)?;
        file.parent().map_or(Ok(()), sync_directory)
    };
    write().map_err(|error| explain_missing_directory(file, error))
}

/// Names the cause if the directory of `file` is gone. It is not created again, because the lock
/// file has gone with it, and its volume may only be unmounted.
fn explain_missing_directory(file: &Path, error: io::Error) -> io::Error {
    let is_missing = |directory: &&Path| matches!(directory.try_exists(), Ok(false));
    let Some(directory) = file.parent().filter(is_missing) else { return error };
    let advice = "move it back, or restart the node";
    let text = format!("the state directory {} is missing; {advice}", directory.display());
    io::Error::new(error.kind(), text)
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
