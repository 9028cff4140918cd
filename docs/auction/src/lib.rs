//! An auction house on any number of nodes. Each lot and each bidder has one server in the cluster.

mod account;
mod auction;
pub mod messages;
mod reminders;
mod store;
pub mod telemetry;
pub mod web;

use partisan_tokio::prelude::*;

use crate::account::AccountServer;
use crate::auction::AuctionServer;
use crate::messages::Auctions;
use crate::reminders::Reminders;
pub use crate::store::Store;

/// The result of all that only an operator can mend.
pub type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// How many starts and handlers of one node may use the database at once. SQLite runs one query at a
/// time, so a few keep it busy. In a load spike the others wait, or are shed.
const MAX_CONCURRENCY: usize = 8;

/// Outlasts the crash of a node: up to 10 s to notice it, and the length of a lease.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// The servers of the cluster, as one node reaches them.
#[derive(Clone, Debug)]
pub struct House {
    node: Node,
    auctions: Auctions,
}

impl House {
    /// Lets a node run its share of the servers. `main` and the simulator both call this.
    pub async fn open(service: &Service, store: Store) -> Result<Self> {
        let node = service.node().clone();
        let leases = service.leases()?;
        node.trace_calls(telemetry::context_of, telemetry::set_parent);
        let options = |kind| {
            KeyedOptions::new(kind).map(|it| it.shared_concurrency("sqlite", MAX_CONCURRENCY))
        };

        let db = store.clone();
        let account = move |it| AccountServer::new(it, &db);
        let accounts = Keyed::start(leases, options(account::KIND)?, account).await?;

        let db = store.clone();
        let accounts = accounts.by_messages();
        let pubsub = node.pubsub();
        let auction = move |it| AuctionServer::new(it, &db, accounts.clone(), pubsub.clone());
        let auctions = Keyed::start(leases, options(auction::KIND)?, auction).await?;

        let house = Self { node, auctions: auctions.with_timeout(TIMEOUT).by_messages() };
        let reminders = move |_| Reminders(store.clone(), auctions.clone().by_messages());
        Keyed::start(leases, KeyedOptions::new("reminders")?.keep("all")?, reminders).await?;
        Ok(house)
    }
}
