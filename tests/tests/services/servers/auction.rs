//! A realistic application server, with a blocking database, a deadline, and a call to another key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Messages, Protocol, spawn_blocking};
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedError, StopCause, self_describing};
use tokio::sync::Mutex;

use crate::support::Outcome;

self_describing! {
    #[derive(Debug)]
    pub(super) enum Ask {
        Open { closes_at: Duration },
        Bid { user: String, amount: u64 },
    }

    #[derive(Clone, Debug, Default, PartialEq)]
    pub(super) struct Lot {
        pub(super) best: u64,
        pub(super) closes_at: Option<Duration>,
        pub(super) closed_at: Option<Duration>,
        pub(super) fence: u64,
        pub(super) stop: Option<String>,
    }
}

pub(super) type Auctions = Keyed<Messages<Ask, Result<Lot, KeyedError>>>;
/// Says whether a user can pay an amount.
pub(super) type Wallets = Keyed<Messages<u64, bool>>;
pub(super) type Database = Arc<Mutex<BTreeMap<String, Lot>>>;

#[derive(Debug)]
pub(super) struct Auction {
    activation: Activation,
    database: Database,
    wallets: Wallets,
    pub(super) lot: Lot,
}

impl Auction {
    pub(super) fn new(activation: Activation, database: &Database, wallets: &Wallets) -> Self {
        let database = Arc::clone(database);
        let wallets = wallets.clone();
        Self { activation, database, wallets, lot: Lot::default() }
    }

    async fn save(&mut self) {
        self.lot.fence = self.activation.fence;
        let database = Arc::clone(&self.database);
        let key = self.activation.key.clone();
        let lot = self.lot.clone();
        spawn_blocking(move || database.blocking_lock().insert(key, lot)).await.unwrap();
    }
}

impl Protocol for Auction {
    type Call = Ask;
    type Reply = Result<Lot, KeyedError>;
    /// Withdraws the lot.
    type Cast = ();
}

impl AsyncServer for Auction {
    async fn before_start(&mut self, cx: &AsyncContext) -> Outcome {
        let database = Arc::clone(&self.database);
        let key = self.activation.key.clone();
        let load = move || match key.as_str() {
            "broken" => Err("the disk is full"),
            key => Ok(database.blocking_lock().get(key).cloned()),
        };
        self.lot = spawn_blocking(load).await??.unwrap_or_default();
        if let (Some(closes_at), None) = (self.lot.closes_at, self.lot.closed_at) {
            cx.set_timer_at("close", closes_at);
        }
        Ok(())
    }

    async fn handle_call(&mut self, ask: Ask, cx: &AsyncContext) -> Result<Lot, KeyedError> {
        match ask {
            Ask::Open { closes_at } => {
                self.lot.closes_at = Some(closes_at);
                cx.set_timer_at("close", closes_at);
            }
            Ask::Bid { user, amount } => {
                if self.lot.closed_at.is_none() && self.wallets.call(&user, &amount).await? {
                    self.lot.best = self.lot.best.max(amount);
                }
            }
        }
        self.save().await;
        Ok(self.lot.clone())
    }

    async fn handle_cast(&mut self, (): (), cx: &AsyncContext) {
        cx.cancel_timer("close");
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        assert_eq!((name, self.lot.closed_at), ("close", None));
        self.lot.closed_at = Some(cx.time_of_day());
        self.save().await;
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        self.lot.stop = self.activation.stop_cause().map(|cause: StopCause| format!("{cause:?}"));
        self.save().await;
    }
}

pub(super) fn bid(user: &str, amount: u64) -> Ask {
    Ask::Bid { user: user.into(), amount }
}
