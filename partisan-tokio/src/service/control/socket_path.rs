//! Unix sockets at paths of any length.

use std::fs::File;
use std::io;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A path to a socket that fits into a socket address, which holds about 100 bytes.
#[derive(Debug)]
pub struct SocketPath {
    path: PathBuf,
    /// Kept open, because the path refers to this descriptor through `/proc/self/fd`.
    _directory: Option<File>,
}

impl SocketPath {
    /// Uses the given path if it is short enough. Otherwise opens its directory and uses a short
    /// path under `/proc/self/fd`, which works only on Linux.
    pub fn new(path: &Path) -> io::Result<Self> {
        let Err(error) = SocketAddr::from_pathname(path) else {
            return Ok(Self { path: path.to_owned(), _directory: None });
        };
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(error);
        };
        if !cfg!(target_os = "linux") {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path is too long"));
        }
        use std::os::fd::AsRawFd;
        let directory = File::open(directory)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
        // Fail if even this path is too long, because of its file name.
        SocketAddr::from_pathname(&path)?;
        Ok(Self { path, _directory: Some(directory) })
    }

    /// The path. It is valid as long as this value exists.
    pub fn get(&self) -> &Path {
        &self.path
    }
}
