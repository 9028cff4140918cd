//! The file in which a lease voter persists its highest fencing token.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Weak;

use partisan_proto::NodeId;

use super::claim::Claim;
use super::disk::Disk;
use super::store::replace;
use super::worker::FileWorker;

/// One voter's stored token. The file holds it as text, with its bitwise complement as a checksum.
#[derive(Clone, Debug)]
pub(crate) struct FenceFile {
    disk: Disk,
    path: PathBuf,
    /// Serializes the writes, so that concurrent ones cannot replace a token with a lower one.
    worker: FileWorker,
    /// An operation holds the claim, so that it cannot overlap with the node's next incarnation.
    claim: Weak<Claim>,
}

impl FenceFile {
    pub(crate) fn new(
        disk: Disk,
        worker: FileWorker,
        claim: Weak<Claim>,
        directory: &Path,
        node: NodeId,
    ) -> Self {
        Self { disk, path: directory.join(format!("fence-{node}")), worker, claim }
    }

    /// Returns the token, or `None` if the file is missing or corrupt.
    ///
    /// # Errors
    /// If the file cannot be read. Its token must not count as lost then.
    pub(crate) async fn load(&self) -> io::Result<Option<u64>> {
        let path = self.path.clone();
        let bytes = self.perform(move |disk| read(disk, &path)).await?;
        let token = bytes.as_deref().and_then(parse);
        if token.is_none() && bytes.is_some() {
            let file = self.path.display();
            tracing::warn!(%file, "the stored fencing token is unusable; asking the other voters");
        }
        Ok(token)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Raises the stored token to at least `token`, and returns once that is durable.
    pub(crate) async fn raise(self, token: u64) -> io::Result<()> {
        let path = self.path.clone();
        let write = move |disk: &Disk| {
            let stored = read(disk, &path)?.as_deref().and_then(parse);
            let token = token.max(stored.unwrap_or(0));
            let text = format!("{token} {}\n", !token);
            replace(&path, disk, text.as_bytes())
        };
        self.perform(write).await.inspect_err(|error| {
            self.worker.log_failure("the fencing token", &self.path, &error.to_string());
        })
    }

    async fn perform<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.disk.is_simulated() {
            return self.disk.perform(work).await;
        }
        let disk = self.disk.clone();
        let claim = Weak::clone(&self.claim);
        let claimed_work = move || {
            let _claim = claim.upgrade().ok_or_else(|| io::Error::other("the node has stopped"))?;
            work(&disk)
        };
        self.worker.run(&self.path, claimed_work).await
    }
}

/// Returns `None` if the file is missing.
fn read(disk: &Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match disk.read_now(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let (token, complement) = str::from_utf8(bytes).ok()?.trim().split_once(' ')?;
    token.parse().ok().filter(|token: &u64| complement.parse() == Ok(!token))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::SimulatedNetwork;

    #[tokio::test]
    async fn the_token_is_monotonic_and_corruption_is_detected() {
        let node = NodeId::from_u64(1);
        let disk = SimulatedNetwork::new(1).disk(node);
        let file = FenceFile::new(
            disk.clone(),
            FileWorker::default(),
            Weak::new(),
            Path::new("state"),
            node,
        );
        assert_eq!(file.load().await.unwrap(), None);

        for token in [7, 3] {
            file.clone().raise(token).await.unwrap();
            assert_eq!(file.load().await.unwrap(), Some(7));
        }

        // The second number is the bitwise complement of the token.
        assert_eq!(disk.read(&file.path).await.unwrap(), b"7 18446744073709551608\n");
        disk.write(&file.path, "6 18446744073709551608\n").await.unwrap();
        assert_eq!(file.load().await.unwrap(), None);
    }

    #[tokio::test]
    async fn an_operation_holds_the_claim_and_none_begins_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let claim = Arc::new(Claim::default());
        let weak = Arc::downgrade(&claim);
        let node = NodeId::from_u64(1);
        let worker = FileWorker::default();
        let file = FenceFile::new(Disk::default(), worker, weak, directory.path(), node);

        let holders = file.perform(move |_| Ok(Arc::strong_count(&claim))).await.unwrap();
        assert_eq!(holders, 2);
        file.clone().raise(7).await.unwrap_err();
        assert!(!file.path.exists());
    }
}
