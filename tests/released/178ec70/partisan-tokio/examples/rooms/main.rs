//! The chat of the guide for newcomers, one user in each process:
//! `cargo run -p partisan-tokio --example rooms`.
#![expect(unreachable_pub, reason = "the backend is written as a library")]

mod chat;
mod journal;
mod terminal;

use std::time::Duration;

use chat::{Chat, Result};
use journal::Journal;
use partisan_tokio::prelude::*;

/// A node that is its own voter. A settings file and variables take precedence.
const DEFAULTS: &str = "
    name = 'ada'
    stop_grace = '0s'
    leases = { voters = ['ada'], length = '3s' }
    app = { room = 'lobby', journal = 'rooms.journal' }
";

/// The table `[app]`.
#[derive(serde::Deserialize)]
struct App {
    room: String,
    journal: std::path::PathBuf,
}

/// Runs one node of the chat.
#[tokio::main]
pub async fn main() -> Result<()> {
    let options = ServiceOptions::from_env().toml(DEFAULTS).exit_within(Duration::from_secs(29));
    let started = Service::start_with_app::<App>(options).await;
    let (service, app) = started.unwrap_or_else(|error| error.exit());
    let chat = Chat::start(&service, Journal(app.journal)).await?;
    let me = service.node().spec();
    service.run_with(terminal::run(&chat, &app.room, &me)).await
}
