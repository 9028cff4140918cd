//! File access for a node: the real file system, or a simulated disk that loses unsynced data in a
//! crash.

use std::fs::{self, File, OpenOptions};
use std::future::pending;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::internals::types::Random;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::Seed;

use crate::io::blocking::run_on_pool;
use crate::types::sync::Mutex;

/// The maximum latency of a sync on a simulated disk.
const MAX_SYNC_LATENCY: Duration = Duration::from_millis(10);

/// The files of the machine on which a node runs. [`Node::disk`](crate::Node::disk) returns it, and
/// so does [`Settings::disk`](crate::Settings::disk) before the node starts.
///
/// Usually this is the real file system. In a [`SimulatedNetwork`](crate::testing::SimulatedNetwork) each
/// node has its own disk, on which directories need not be created. When its machine crashes, some
/// or all of the data written since the last sync is lost.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = std::env::temp_dir().join(format!("partisan-disk-{}", std::process::id()));
/// # std::fs::create_dir_all(&directory)?;
/// # let settings = partisan_tokio::Settings::new(partisan_tokio::NodeName::new("a@127.0.0.1")?);
/// # let node = partisan_tokio::Node::start(settings).await?;
/// let disk = node.disk();
/// let log = directory.join("log");
/// disk.append(&log, "first line\n").await?;
/// disk.sync(&log).await?; // makes the content durable
/// disk.sync(&directory).await?; // makes the directory entry durable
/// assert_eq!(disk.read(&log).await?, b"first line\n");
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Disk(Option<Simulated>);

/// A handle to a simulated disk, valid until the node is killed or its machine crashes.
#[derive(Clone, Debug)]
struct Simulated {
    files: Arc<Mutex<Files>>,
    /// The disk's generation when this handle was created. Once it is stale, no operation succeeds.
    generation: u64,
}

impl Disk {
    /// Reads a whole file.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn read(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let path = path.as_ref().to_owned();
        self.perform(move |disk| disk.read_now(&path)).await
    }

    /// Replaces the content of a file, which is created if it is missing. After a crash the old
    /// content may already be lost and the new content incomplete. To replace a file atomically,
    /// write and sync a temporary file, and rename it.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn write(
        &self,
        path: impl AsRef<Path>,
        content: impl Into<Vec<u8>>,
    ) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        let content = content.into();
        self.perform(move |disk| disk.write_now(&path, &content)).await
    }

    /// Appends to a file, which is created if it is missing.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn append(&self, path: impl AsRef<Path>, more: impl Into<Vec<u8>>) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        let more = more.into();
        let append = move |disk: &Self| match &disk.0 {
            None => OpenOptions::new().append(true).create(true).open(&path)?.write_all(&more),
            Some(disk) => disk.files(|files| {
                files.open(&path).lock().current.extend_from_slice(&more);
                Ok(())
            }),
        };
        self.perform(append).await
    }

    /// Makes a file's content durable, like `fsync`. For a directory, makes the creation, renaming
    /// and removal of its files durable.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn sync(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        if let Some(disk) = &self.0 {
            let latency = disk.files.lock().random.up_to(MAX_SYNC_LATENCY);
            tokio::time::sleep(latency).await;
        }
        let sync = move |disk: &Self| match &disk.0 {
            // Windows cannot open a directory as a file, and needs no directory sync.
            None if cfg!(windows) && path.is_dir() => Ok(()),
            None if cfg!(windows) => OpenOptions::new().write(true).open(&path)?.sync_all(),
            None => File::open(&path)?.sync_all(),
            Some(disk) => disk.files(|files| files.sync(&path)),
        };
        self.perform(sync).await
    }

    /// Renames a file, replacing any existing file at `to`.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = from.as_ref().to_owned();
        let to = to.as_ref().to_owned();
        self.perform(move |disk| disk.rename_now(&from, &to)).await
    }

    /// Removes a file.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn remove(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        let remove = move |disk: &Self| match &disk.0 {
            None => fs::remove_file(&path),
            Some(disk) => disk.files(|files| files.take(&path).map(drop)),
        };
        self.perform(remove).await
    }

    /// Runs an operation on tokio's blocking pool, or inline on a simulated disk. If the simulated
    /// node has been killed, the future never completes.
    pub(super) async fn perform<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match &self.0 {
            None => {
                let disk = self.clone();
                let result = run_on_pool(move || work(&disk)).await.map_err(io::Error::other)?;
                result.ok_or_else(interrupted)?
            }
            Some(disk) if disk.files.lock().generation == disk.generation => work(self),
            Some(_) => pending().await,
        }
    }

    pub(super) const fn is_simulated(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn read_now(&self, path: &Path) -> io::Result<Vec<u8>> {
        match &self.0 {
            None => fs::read(path),
            Some(disk) => disk.files(|files| {
                let content = files.names.get(path).ok_or(ErrorKind::NotFound)?;
                Ok(content.lock().current.clone())
            }),
        }
    }

    pub(crate) fn write_now(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        match &self.0 {
            None => fs::write(path, content),
            Some(disk) => disk.files(|files| {
                files.open(path).lock().current = content.to_vec();
                Ok(())
            }),
        }
    }

    pub(crate) fn rename_now(&self, from: &Path, to: &Path) -> io::Result<()> {
        match &self.0 {
            None => fs::rename(from, to),
            Some(disk) => disk.files(|files| {
                let content = files.take(from)?;
                files.names.insert(to.to_owned(), content);
                Ok(())
            }),
        }
    }

    /// Whether the file exists.
    pub(crate) fn has(&self, path: &Path) -> io::Result<bool> {
        match &self.0 {
            None => path.try_exists(),
            Some(disk) => disk.files(|files| Ok(files.names.contains_key(path))),
        }
    }

    /// Syncs a file of a simulated disk together with its directory.
    pub(crate) fn sync_now(&self, path: &Path) -> io::Result<()> {
        let Some(disk) = &self.0 else { return Ok(()) };
        disk.files(|files| {
            files.sync(path)?;
            path.parent().map_or(Ok(()), |directory| files.sync(directory))
        })
    }
}

impl Simulated {
    fn files<T>(&self, work: impl FnOnce(&mut Files) -> io::Result<T>) -> io::Result<T> {
        let mut files = self.files.lock();
        if files.generation != self.generation {
            return Err(io::Error::other("the program was killed"));
        }
        work(&mut files)
    }
}

/// The disk of a simulated machine.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk(Arc<Mutex<Files>>);

impl SimulatedDisk {
    /// Creates an empty disk. The seed determines what it loses in a crash.
    pub(crate) fn new(seed: &Seed) -> Self {
        Self(Arc::new(Mutex::new(Files {
            random: Random::fork(seed, "disk"),
            generation: 0,
            names: OrderedMap::new(),
            synced: OrderedMap::new(),
        })))
    }

    /// Returns a handle that is valid until the node is killed or the machine crashes.
    pub(crate) fn disk(&self) -> Disk {
        let generation = self.0.lock().generation;
        Disk(Some(Simulated { files: Arc::clone(&self.0), generation }))
    }

    /// Invalidates all existing handles, so that leftover tasks of a killed node cannot write.
    pub(crate) fn invalidate_handles(&self) {
        self.0.lock().generation += 1;
    }

    /// Simulates a power failure, which loses some or all unsynced data.
    pub(crate) fn crash(&self) {
        self.invalidate_handles();
        self.0.lock().crash();
    }
}

type Names = OrderedMap<PathBuf, Arc<Mutex<Content>>>;

#[derive(Debug)]
struct Files {
    random: Random,
    generation: u64,
    names: Names,
    /// The directory entries that survive a crash.
    synced: Names,
}

#[derive(Debug, Default)]
struct Content {
    current: Vec<u8>,
    /// What survives a crash.
    synced: Vec<u8>,
}

impl Files {
    fn open(&mut self, path: &Path) -> &Mutex<Content> {
        self.names.entry(path.to_owned()).or_default()
    }

    fn take(&mut self, path: &Path) -> io::Result<Arc<Mutex<Content>>> {
        self.names.remove(path).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn sync(&mut self, path: &Path) -> io::Result<()> {
        if let Some(content) = self.names.get(path) {
            let mut content = content.lock();
            content.synced = content.current.clone();
            return Ok(());
        }
        // The path is not a file, so treat it as a directory and make its current entries durable.
        self.synced.retain(|name, _| !is_in(name, path));
        let names = self.names.iter().filter(|(name, _)| is_in(name, path));
        self.synced.extend(names.map(|(name, content)| (name.clone(), Arc::clone(content))));
        Ok(())
    }

    fn crash(&mut self) {
        // Each directory loses either all of its unsynced changes or none.
        let all = self.names.keys().chain(self.synced.keys());
        let mut directories: Vec<PathBuf> =
            all.filter_map(|name| name.parent()).map(Path::to_owned).collect();
        directories.sort_unstable();
        directories.dedup();
        for directory in directories {
            // Syncing the directory now makes its changes survive.
            if self.random.chance(0.5) {
                // This cannot fail: a directory is not a file.
                let _ = self.sync(&directory);
            }
        }
        self.names = self.synced.clone();
        for content in self.names.values() {
            content.lock().crash(&mut self.random);
        }
    }
}

impl Content {
    /// Simulates a torn write. After appends, the synced content and a random prefix of the rest
    /// survive. After an overwrite, either the old content or a prefix of the new content does.
    fn crash(&mut self, random: &mut Random) {
        let durable_len =
            if self.current.starts_with(&self.synced) { self.synced.len() } else { 0 };
        let is_append_only = durable_len > 0 || self.synced.is_empty();
        if is_append_only || random.chance(0.5) {
            self.current.truncate(durable_len + random.below(self.current.len() - durable_len + 1));
            self.synced = self.current.clone();
        } else {
            self.current = self.synced.clone();
        }
    }
}

/// The error of an operation that has ended without a result, as when its runtime shuts down.
pub(super) fn interrupted() -> io::Error {
    io::Error::other("the file operation was interrupted")
}

/// Whether `directory` is the parent of `file`. The empty path and `.` are equivalent.
fn is_in(file: &Path, directory: &Path) -> bool {
    let normalized = |path: &Path| path.strip_prefix(".").unwrap_or(path).to_owned();
    file.parent().is_some_and(|parent| normalized(parent) == normalized(directory))
}

/// Reads a real file of at most `max_mib` MiB. The limit applies while reading, because a device
/// or a pipe has no length and may never end.
pub(crate) fn read_bounded(path: &Path, max_mib: u64) -> io::Result<Vec<u8>> {
    let max = max_mib << 20;
    let mut bytes = Vec::new();
    File::open(path)?.take(max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        let text = format!("it has more than {max_mib} MiB; is it the right file?");
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The contents of a partly synced file and of an unsynced file after a crash.
    async fn after_a_crash(seed: u8) -> [Option<String>; 2] {
        let machine = SimulatedDisk::new(&[seed; 32]);
        let disk = machine.disk();
        disk.append("db/log", "one ").await.unwrap();
        disk.sync("db/log").await.unwrap();
        disk.sync("db").await.unwrap();
        disk.append("db/log", "two").await.unwrap();
        disk.write("db/new", "three").await.unwrap();
        machine.crash();
        let after = machine.disk();
        let text = async |name| {
            let content = after.read(name).await.ok()?;
            Some(String::from_utf8(content).unwrap())
        };
        [text("db/log").await, text("db/new").await]
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_keeps_synced_data_and_a_random_prefix_of_the_rest() {
        let mut logs = std::collections::BTreeSet::new();
        let mut created = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let [log, new] = after_a_crash(seed).await;
            assert_eq!([log.clone(), new.clone()], after_a_crash(seed).await);
            let log = log.unwrap();
            assert!("one two".starts_with(&log) && log.starts_with("one "), "{log}");
            logs.insert(log);
            created.insert(new.is_some());
        }

        // The log keeps 0 to 3 bytes of the unsynced "two", and the new file may or may not exist.
        assert_eq!((logs.len(), created.len()), (4, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_renamed_file_has_its_old_or_its_new_content() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let machine = SimulatedDisk::new(&[seed; 32]);
            let disk = machine.disk();

            // Only the first rename is made durable, by a sync of the directory.
            for content in ["old", "new"] {
                disk.write("next", content).await.unwrap();
                disk.sync("next").await.unwrap();
                disk.rename("next", "state").await.unwrap();
                if content == "old" {
                    disk.sync(".").await.unwrap();
                }
            }

            machine.crash();
            seen.insert(machine.disk().read("state").await.unwrap());
        }

        assert_eq!(Vec::from_iter(seen), [b"new", b"old"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_handle_from_before_a_crash_cannot_write() {
        let machine = SimulatedDisk::new(&[1; 32]);
        let before = machine.disk();
        machine.crash();

        let late = tokio::time::timeout(Duration::from_secs(1), before.write("file", "late"));
        assert!(late.await.is_err());
        assert!(before.write_now(Path::new("file"), b"late").is_err());
        assert!(machine.disk().read("file").await.is_err());
    }
}
