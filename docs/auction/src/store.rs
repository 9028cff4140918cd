//! The state of all servers, in SQLite.
//!
//! A server that has lost its key may not know it yet, and its write may already be on its way. So each server
//! puts its fencing token on its row when it loads it, and only the number on the row can write there.

use std::path::Path;
use std::sync::{Arc, Mutex};

use partisan_tokio::ExitReason;
use partisan_tokio::prelude::*;
use rusqlite::{Connection, OptionalExtension, params};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Result;
use crate::messages::Refusal;

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS states (
        kind TEXT, key TEXT, fence INTEGER NOT NULL, state TEXT, remind_at INTEGER,
        PRIMARY KEY (kind, key));
    CREATE INDEX IF NOT EXISTS reminders ON states (kind, remind_at) WHERE remind_at NOT NULL";
const LOAD: &str = "
    INSERT INTO states (kind, key, fence) VALUES (?1, ?2, ?3)
    ON CONFLICT DO UPDATE SET fence = ?3 WHERE fence <= ?3 RETURNING state";
const SAVE: &str =
    "UPDATE states SET state = ?4, remind_at = ?5 WHERE (kind, key, fence) = (?1, ?2, ?3)";
const DUE: &str =
    "SELECT key FROM states WHERE kind = ?1 AND remind_at <= ?2 ORDER BY remind_at LIMIT 1000";
const FENCED: &str = "a later server has this key";

/// The database. All nodes open the same one.
#[derive(Clone, Debug)]
pub struct Store(Arc<Mutex<Connection>>);

/// The state of one server, which changes only by a write to the database.
#[derive(Debug)]
pub struct Stored<T> {
    store: Store,
    /// The kind, the key and the fencing token, which is less than 2⁶³.
    row: (&'static str, String, i64),
    state: T,
}

impl Store {
    /// Opens a file, or `:memory:`.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let connection = Connection::open(path)?;
        connection.execute_batch(SCHEMA)?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    /// The keys of one kind whose reminders are due at this time, in seconds since 1970.
    pub async fn due(&self, kind: &'static str, now: u64) -> Result<Vec<String>> {
        let all = (kind, i64::try_from(now)?);
        self.run(move |db| db.prepare(DUE)?.query_map(all, |row| row.get(0))?.collect()).await
    }

    async fn run<R: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<R> + Send + 'static,
    ) -> Result<R> {
        let db = Arc::clone(&self.0);
        // Unlike that of tokio, this `spawn_blocking` repeats with its seed in the simulator.
        Ok(spawn_blocking(move || query(&db.lock().expect("no query panics"))).await??)
    }
}

impl<T: Default + Serialize + DeserializeOwned> Stored<T> {
    pub fn new(store: &Store, kind: &'static str, activation: Activation) -> Self {
        let row = (kind, activation.key, activation.fence.cast_signed());
        Self { store: store.clone(), row, state: T::default() }
    }

    pub fn key(&self) -> &str {
        &self.row.1
    }

    pub fn get(&self) -> &T {
        &self.state
    }

    /// Reads the state, and shuts out all earlier servers of the key.
    #[tracing::instrument(name = "sqlite", skip_all)]
    pub async fn load(&mut self) -> Result<()> {
        let row = self.row.clone();
        let load = move |db: &Connection| db.query_one(LOAD, row, |row| row.get(0)).optional();
        let json: Option<String> = self.store.run(load).await?.ok_or(FENCED)?;
        self.state = json.map_or_else(|| Ok(T::default()), |json| serde_json::from_str(&json))?;
        Ok(())
    }

    /// Writes the state and its reminder in one step. If that fails, the server no longer knows what the
    /// database holds. So it ends, and the next call starts another.
    pub async fn save(
        &mut self,
        state: T,
        remind_at: Option<u64>,
        cx: &AsyncContext,
    ) -> Result<(), Refusal> {
        self.write(state, remind_at).await.map_err(|error| {
            cx.end(ExitReason::from_text(&format!("the state is not saved: {error}")));
            Refusal::Unavailable
        })
    }

    #[tracing::instrument(name = "sqlite", skip_all)]
    async fn write(&mut self, state: T, remind_at: Option<u64>) -> Result<()> {
        let (kind, key, fence) = self.row.clone();
        let json = serde_json::to_string(&state)?;
        let at = remind_at.map(i64::try_from).transpose()?;
        match self
            .store
            .run(move |db| db.execute(SAVE, params![kind, key, fence, json, at]))
            .await?
        {
            0 => return Err(FENCED.into()),
            _ => self.state = state,
        }
        Ok(())
    }
}
