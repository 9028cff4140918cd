//! A file that lists the addresses of nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use partisan_proto::{Address, Contact};

use super::{Discover, Discovering, DiscoveryError, Found};
use crate::config::complaint::decode;
use crate::io::blocking::run_on_pool;
use crate::io::files::disk::read_bounded;
use crate::types::excerpt::excerpt;

/// The maximum file size in MiB, which is enough for far more addresses than discovery uses.
const MAX_MIB: u64 = 1;

/// Discovers nodes from a file with one address per line, which it rereads periodically. `#` starts
/// a comment.
#[derive(Clone, Debug)]
pub struct ContactFile {
    path: PathBuf,
    every: Duration,
}

impl ContactFile {
    /// The file at this path. It is read every 10 s.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), every: Duration::from_secs(10) }
    }

    /// Sets the interval at which the file is reread.
    #[must_use]
    pub const fn every(mut self, interval: Duration) -> Self {
        self.every = interval;
        self
    }
}

impl Discover for ContactFile {
    fn discover(&mut self) -> Discovering<'_> {
        let path = self.path.clone();
        let again = self.every;
        Box::pin(async move {
            let read = run_on_pool(move || contacts(&path)).await.map_err(io::Error::other)?;
            let contacts = read.ok_or(DiscoveryError::Panicked)??;
            Ok(Found { contacts, again })
        })
    }

    fn name(&self) -> String {
        format!("file:{}", self.path.display())
    }
}

fn contacts(path: &Path) -> Result<Vec<Contact>, DiscoveryError> {
    let text = read_bounded(path, MAX_MIB).and_then(|bytes| decode(&bytes));
    let text = text.map_err(|error| DiscoveryError::File { path: path.into(), error })?;

    let mut contacts = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let text = text.split('#').next().unwrap_or_default().trim();
        if text.is_empty() {
            continue;
        }

        let address: Address = text.parse().map_err(|error| DiscoveryError::Line {
            path: path.into(),
            line,
            text: excerpt(text),
            error,
        })?;
        contacts.push(Contact::at(address));
    }
    Ok(contacts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Contact>, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("nodes");
        std::fs::write(&path, bytes).unwrap();
        contacts(&path).map_err(|error| error.to_string())
    }

    #[test]
    fn accepts_comments_crlf_and_a_byte_order_mark() {
        let expected: Vec<Contact> = ["10.0.0.1:9000", "db.example:9001"]
            .map(|address| Contact::at(address.parse().unwrap()))
            .into();
        let text = "# nodes\n\n10.0.0.1:9000\n  db.example:9001 # the second\n";
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(read(text.as_bytes()).unwrap(), expected);
        assert_eq!(read(windows.as_bytes()).unwrap(), expected);
    }

    #[test]
    fn an_error_names_the_file_and_the_line() {
        let error = read(b"10.0.0.1:9000\n10.0.0.2\n").unwrap_err();
        assert!(error.contains("nodes, line 2: \"10.0.0.2\" is not a valid address"), "{error}");
        let error = read(&vec![b'#'; (1 << 20) + 1]).unwrap_err();
        assert!(error.contains("more than 1 MiB"), "{error}");
        let error = contacts(Path::new("/nowhere/nodes")).unwrap_err().to_string();
        assert!(error.contains("/nowhere/nodes cannot be read"), "{error}");
    }
}
