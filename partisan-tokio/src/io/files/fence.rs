//! The file in which a voter of leases keeps its highest fencing number.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use partisan_proto::NodeId;

use super::disk::Disk;
use super::store::replace;
use crate::types::sync::Mutex;

/// The stored number of one voter. The file has the number and its complement, as text.
#[derive(Clone, Debug)]
pub(crate) struct FenceFile {
    disk: Disk,
    path: PathBuf,
    /// Held during a write, so that a lower number never replaces a higher one.
    writing: Arc<Mutex<()>>,
}

impl FenceFile {
    pub(crate) fn new(disk: Disk, directory: &Path, node: NodeId) -> Self {
        Self { disk, path: directory.join(format!("fence-{node}")), writing: Arc::default() }
    }

    /// Returns the number, unless the file is missing or damaged.
    pub(crate) async fn load(&self) -> Option<u64> {
        let read = self.disk.read(&self.path).await;
        let number = read.as_deref().ok().and_then(parse);
        if number.is_none() && !read.is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let file = self.path.display();
            tracing::warn!(%file, "the stored fencing number is unusable; asking the other voters");
        }
        number
    }

    /// Returns when the file has at least this number, and a loss of power cannot undo that.
    pub(crate) async fn raise(self, number: u64) -> io::Result<()> {
        let Self { disk, path, writing } = self;
        let write = move |disk: &Disk| {
            let _writing = writing.lock();
            let stored = disk.read_now(&path).ok().as_deref().and_then(parse);
            let number = number.max(stored.unwrap_or(0));
            let text = format!("{number} {}\n", !number);
            replace(&path, disk, text.as_bytes()).inspect_err(|error| {
                tracing::warn!(%error, file = %path.display(), "the fencing number cannot be stored");
            })
        };
        disk.perform(write).await
    }
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let (number, complement) = str::from_utf8(bytes).ok()?.trim().split_once(' ')?;
    number.parse().ok().filter(|number: &u64| complement.parse() == Ok(!number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimulatedNetwork;

    #[tokio::test]
    async fn the_number_only_grows_and_damage_is_noticed() {
        let node = NodeId::from_u64(1);
        let disk = SimulatedNetwork::new(1).disk(node);
        let file = FenceFile::new(disk.clone(), Path::new("state"), node);
        assert_eq!(file.load().await, None);
        for number in [7, 3] {
            file.clone().raise(number).await.unwrap();
            assert_eq!(file.load().await, Some(7));
        }
        assert_eq!(disk.read(&file.path).await.unwrap(), b"7 18446744073709551608\n");
        disk.write(&file.path, "6 18446744073709551608\n").await.unwrap();
        assert_eq!(file.load().await, None);
    }
}
