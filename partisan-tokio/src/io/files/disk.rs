//! The files of a node's machine: those of the operating system, or simulated ones that lose at a
//! crash what was not synced.

use std::fs::{self, File, OpenOptions};
use std::future::pending;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::types::{Random, Seed};

use crate::types::sync::Mutex;

/// How long a simulated disk takes to sync at most.
const SLOWEST_SYNC: Duration = Duration::from_millis(10);

/// The files of the machine on which a node runs. [`Settings::disk`](crate::Settings::disk) returns
/// it.
///
/// Usually these are the files of the operating system. In a
/// [`SimulatedNetwork`](crate::SimulatedNetwork) each node has a disk of its own, without
/// directories to create. When its machine crashes, what was written since the last sync is lost,
/// or a part of it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = std::env::temp_dir().join(format!("partisan-disk-{}", std::process::id()));
/// # std::fs::create_dir_all(&directory)?;
/// # let settings = partisan_tokio::Settings::new(partisan_tokio::NodeName::new("a@b")?);
/// let (disk, log) = (settings.disk(), directory.join("log"));
/// disk.append(&log, "first line\n").await?;
/// disk.sync(&log).await?; // the content of the file
/// disk.sync(&directory).await?; // that there is a file with this name
/// assert_eq!(disk.read(&log).await?, b"first line\n");
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Disk(Option<Simulated>);

/// The disk of a simulated machine, as one run of its programs uses it.
#[derive(Clone, Debug)]
struct Simulated {
    files: Arc<Mutex<Files>>,
    /// Which run of the machine's programs this is. After its end nothing can be done here.
    life: u64,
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
    /// content may be lost already, and the new one incomplete. To keep one of both, write and sync
    /// another file, and rename it.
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

    /// Adds to the end of a file, which is created if it is missing.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn append(&self, path: impl AsRef<Path>, more: impl Into<Vec<u8>>) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        let more = more.into();
        let append = move |disk: &Self| match &disk.0 {
            None => OpenOptions::new().append(true).create(true).open(&path)?.write_all(&more),
            Some(disk) => disk.files(|files| {
                files.open(&path).lock().now.extend_from_slice(&more);
                Ok(())
            }),
        };
        self.perform(append).await
    }

    /// Waits until the content of a file survives a crash. For a directory: until the names in it
    /// do, after files were created, renamed or removed.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn sync(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref().to_owned();
        if let Some(disk) = &self.0 {
            let takes = disk.files.lock().random.up_to(SLOWEST_SYNC);
            tokio::time::sleep(takes).await;
        }
        let sync = move |disk: &Self| match &disk.0 {
            // Directories cannot be opened everywhere, and need no sync there.
            None if cfg!(windows) && path.is_dir() => Ok(()),
            None if cfg!(windows) => OpenOptions::new().write(true).open(&path)?.sync_all(),
            None => File::open(&path)?.sync_all(),
            Some(disk) => disk.files(|files| files.sync(&path)),
        };
        self.perform(sync).await
    }

    /// Renames a file. One that has the new name already is replaced.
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

    /// Runs an operation on a thread that may wait, or on a simulated disk at once. A program that
    /// was killed gets no answer.
    pub(super) async fn perform<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match &self.0 {
            None => {
                let disk = self.clone();
                tokio::task::spawn_blocking(move || work(&disk)).await.map_err(io::Error::other)?
            }
            Some(disk) if disk.files.lock().life == disk.life => work(self),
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
                Ok(content.lock().now.clone())
            }),
        }
    }

    pub(crate) fn write_now(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        match &self.0 {
            None => fs::write(path, content),
            Some(disk) => disk.files(|files| {
                files.open(path).lock().now = content.to_vec();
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

    /// Whether there is a file.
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
        if files.life != self.life {
            return Err(io::Error::other("the program was killed"));
        }
        work(&mut files)
    }
}

/// The disk of a simulated machine.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk(Arc<Mutex<Files>>);

impl SimulatedDisk {
    /// An empty disk. What it loses at a crash follows from the seed.
    pub(crate) fn new(seed: &Seed) -> Self {
        Self(Arc::new(Mutex::new(Files {
            random: Random::fork(seed, "disk"),
            life: 0,
            names: OrderedMap::new(),
            synced: OrderedMap::new(),
        })))
    }

    /// The files, until the node is killed or the machine crashes.
    pub(crate) fn disk(&self) -> Disk {
        let life = self.0.lock().life;
        Disk(Some(Simulated { files: Arc::clone(&self.0), life }))
    }

    /// Refuses what the programs of the machine still do after their end.
    pub(crate) fn end_programs(&self) {
        self.0.lock().life += 1;
    }

    /// Loses what was not synced, or a part of it.
    pub(crate) fn crash(&self) {
        self.end_programs();
        self.0.lock().crash();
    }
}

type Names = OrderedMap<PathBuf, Arc<Mutex<Content>>>;

#[derive(Debug)]
struct Files {
    random: Random,
    life: u64,
    names: Names,
    /// The names that survive a crash.
    synced: Names,
}

#[derive(Debug, Default)]
struct Content {
    now: Vec<u8>,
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
            content.synced = content.now.clone();
            return Ok(());
        }
        self.synced.retain(|name, _| !is_in(name, path));
        let names = self.names.iter().filter(|(name, _)| is_in(name, path));
        self.synced.extend(names.map(|(name, content)| (name.clone(), Arc::clone(content))));
        Ok(())
    }

    fn crash(&mut self) {
        // Of each directory, either all changes are lost or none.
        let all = self.names.keys().chain(self.synced.keys());
        let mut directories: Vec<PathBuf> =
            all.filter_map(|name| name.parent()).map(Path::to_owned).collect();
        directories.sort_unstable();
        directories.dedup();
        for directory in directories {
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
    /// Keeps what was synced and a part of what was appended. Of other changes, either nothing is
    /// kept or the beginning of the new content.
    fn crash(&mut self, random: &mut Random) {
        let kept = if self.now.starts_with(&self.synced) { self.synced.len() } else { 0 };
        if kept > 0 || self.synced.is_empty() || random.chance(0.5) {
            self.now.truncate(kept + random.below(self.now.len() - kept + 1));
            self.synced = self.now.clone();
        } else {
            self.now = self.synced.clone();
        }
    }
}

/// Whether a file is in a directory. The current directory has no name or the name `.`.
fn is_in(file: &Path, directory: &Path) -> bool {
    let plain = |path: &Path| path.strip_prefix(".").unwrap_or(path).to_owned();
    file.parent().is_some_and(|parent| plain(parent) == plain(directory))
}

/// Reads a file of the real machine, of at most this many MiB. A device or a pipe has no length,
/// and may never end.
pub(crate) fn read_bounded(path: &Path, mib_max: u64) -> io::Result<Vec<u8>> {
    let max = mib_max << 20;
    let mut bytes = Vec::new();
    File::open(path)?.take(max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        let text = format!("it has more than {mib_max} MiB; is it the right file?");
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a disk has of two files after a crash.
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
    async fn a_crash_keeps_what_was_synced_and_a_drawn_part_of_the_rest() {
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
        assert_eq!((logs.len(), created.len()), (4, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_renamed_file_has_its_old_or_its_new_content() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let machine = SimulatedDisk::new(&[seed; 32]);
            let disk = machine.disk();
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
    async fn a_program_from_before_the_crash_changes_nothing() {
        let machine = SimulatedDisk::new(&[1; 32]);
        let before = machine.disk();
        machine.crash();
        let late = tokio::time::timeout(Duration::from_secs(1), before.write("file", "late"));
        assert!(late.await.is_err());
        assert!(before.write_now(Path::new("file"), b"late").is_err());
        assert!(machine.disk().read("file").await.is_err());
    }
}
