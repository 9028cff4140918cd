//! A database in memory, whose requests take virtual time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use partisan_tokio::Activation;
use tokio::time::{Duration, sleep};

use super::chat::{Database, Result};

/// How long a write takes. Without a delay, no fault could strike in the middle of one.
const WRITE: Duration = Duration::from_millis(50);
/// How long a read takes. It sees the writes that began before it.
const READ: Duration = Duration::from_millis(55);

/// The rooms by their names. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<BTreeMap<String, Stored>>>);

#[derive(Debug, Default)]
struct Stored {
    fence: u64,
    visits: u64,
    lines: Vec<String>,
}

impl Memory {
    /// Changes a room, unless it has a newer server.
    async fn write<T>(
        &self,
        room: &Activation,
        change: impl FnOnce(&mut Stored) -> T,
    ) -> Result<T> {
        sleep(WRITE).await;
        let mut rooms = self.0.lock().expect("no request panics");
        let stored = rooms.entry(room.key.clone()).or_default();
        if room.fence < stored.fence {
            return Err(format!("{} has a newer server", room.key).into());
        }

        stored.fence = room.fence;
        Ok(change(stored))
    }
}

impl Database for Memory {
    async fn open(&self, room: &Activation) -> Result<(usize, u64)> {
        self.write(room, |stored| (stored.lines.len(), stored.visits)).await
    }

    async fn close(&self, room: &Activation, visits: u64) -> Result<()> {
        self.write(room, |stored| stored.visits = visits).await
    }

    async fn append(&self, room: &Activation, line: &str) -> Result<()> {
        self.write(room, |stored| stored.lines.push(line.into())).await
    }

    async fn read(&self, room: &str, from: usize) -> Result<Vec<String>> {
        sleep(READ).await;
        let rooms = self.0.lock().expect("no request panics");
        Ok(rooms.get(room).into_iter().flat_map(|it| &it.lines).skip(from).cloned().collect())
    }
}
