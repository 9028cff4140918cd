//! Deadlines that fire although their node has died.
//!
//! A timer ends with its server, and a server starts only when it is called. So a server stores the time of its
//! deadline with its state, and sets its timer in `before_start`. This singleton calls the keys whose time has come. A
//! reminder stays until its server has done the work, so that work must be safe to repeat.

use std::time::Duration;

use futures_util::future::join_all;
use partisan_tokio::prelude::*;

use crate::auction;
use crate::messages::Auctions;
use crate::store::Store;

#[derive(Debug)]
pub struct Reminders(pub Store, pub Auctions);

impl Protocol for Reminders {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Reminders {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.set_timer("look", Duration::ZERO);
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        match self.0.due(auction::KIND, cx.time_of_day().as_secs()).await {
            // A key whose call fails stays due, so the next timer calls it again.
            Ok(keys) => _ = join_all(keys.iter().map(|key| self.1.client_for(key).show())).await,
            Err(error) => tracing::warn!(%error, "the reminders cannot be read"),
        }
        cx.set_timer(name, Duration::from_secs(1));
    }
}
