//! A database in one file, for processes on one machine. Each request reads all of it, so it serves only
//! to try the chat.
//!
//! Writers append without a lock. A record counts unless one before it has a greater fence for its room.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use partisan_tokio::Activation;
use partisan_tokio::behaviour::spawn_blocking;

use super::chat::{Database, Result};

/// A room, the fence of its server, and a line unless the server only opens the room.
type Record = (String, u64, Option<String>);

/// The path of the file, which has one record in JSON on each line.
#[derive(Clone, Debug)]
pub struct Journal(pub PathBuf);

impl Journal {
    /// Adds a line, if there is one, and returns the number of lines.
    async fn write(&self, room: &Activation, line: Option<&str>) -> Result<usize> {
        let record = serde_json::to_string(&(&room.key, room.fence, line))? + "\n";
        let path = self.0.clone();
        let open = move || OpenOptions::new().create(true).append(true).open(path);
        spawn_blocking(move || open()?.write_all(record.as_bytes())).await??;
        let (fence, lines) = self.load(&room.key).await?;
        if room.fence < fence {
            return Err(format!("{} has a newer server", room.key).into());
        }
        Ok(lines.len())
    }

    /// Returns the greatest fence of a room, and its lines.
    async fn load(&self, room: &str) -> Result<(u64, Vec<String>)> {
        let path = self.0.clone();
        let bytes = match spawn_blocking(move || fs::read(path)).await? {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut greatest = 0;
        let mut lines = Vec::new();
        // Another process may be in the middle of the last record.
        for record in bytes.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n"))
        {
            let (key, fence, line): Record = serde_json::from_slice(record)?;
            if key == room && fence >= greatest {
                greatest = fence;
                lines.extend(line);
            }
        }
        Ok((greatest, lines))
    }
}

impl Database for Journal {
    async fn open(&self, room: &Activation) -> Result<(usize, u64)> {
        let lines = self.write(room, None).await?;
        self.write(&visits_of(room), None).await?;
        let (_, visits) = self.load(&visits_of(room).key).await?;
        Ok((lines, visits.last().map_or(Ok(0), |visits| visits.parse())?))
    }

    async fn close(&self, room: &Activation, visits: u64) -> Result<()> {
        self.append(&visits_of(room), &visits.to_string()).await
    }

    async fn append(&self, room: &Activation, line: &str) -> Result<()> {
        self.write(room, Some(line)).await.map(drop)
    }

    async fn read(&self, room: &str, from: usize) -> Result<Vec<String>> {
        Ok(self.load(room).await?.1.into_iter().skip(from).collect())
    }
}

/// The journal keeps the visits of a room as the lines of another key.
fn visits_of(room: &Activation) -> Activation {
    let mut visits = room.clone();
    visits.key += "\0visits";
    visits
}
