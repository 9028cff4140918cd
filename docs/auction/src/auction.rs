//! The server of one lot. It takes one bid at a time, closes at its deadline, and bills the winner.

use std::time::Duration;

use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;
use partisan_tokio::{ExitReason, PubSub};

use crate::Result;
use crate::messages::{Accounts, Auction, Bid, Lot, Refusal, Stage};
use crate::store::{Store, Stored};

pub const KIND: &str = "auctions";

#[derive(Debug)]
pub struct AuctionServer {
    /// `None` until the auction opens.
    lot: Stored<Option<Lot>>,
    /// A statistic is not worth a write of its own, so it is saved with the next change or in `terminate`.
    unsaved_low_bids: u64,
    accounts: Accounts,
    /// Publishes each change on the topic with the name of the lot.
    pubsub: PubSub,
}

#[interface]
impl Auction for AuctionServer {
    async fn before_start(&mut self, cx: &AsyncContext) -> Result<()> {
        self.lot.load().await?;
        self.set_deadline(cx);
        Ok(())
    }

    async fn open(&mut self, seconds: u32, cx: &AsyncContext) -> Result<Lot, Refusal> {
        if self.lot.get().is_none() {
            let closes_at = cx.time_of_day().as_secs() + u64::from(seconds);
            self.change(Lot { closes_at, best: None, stage: Stage::Open, low_bids: 0 }, cx).await?;
            self.set_deadline(cx);
        }
        self.show().await
    }

    async fn bid(&mut self, bid: Bid, cx: &AsyncContext) -> Result<Lot, Refusal> {
        let lot = self.show().await?;
        if lot.best.as_ref() == Some(&bid) {
            return Ok(lot);
        }
        if lot.stage != Stage::Open || cx.time_of_day().as_secs() >= lot.closes_at {
            return Err(Refusal::Closed);
        }
        if bid.amount <= lot.price() {
            self.unsaved_low_bids += 1;
            return Err(Refusal::TooLow);
        }
        if !self.accounts.client_for(&bid.bidder).has_credit(bid.amount).await? {
            return Err(Refusal::NoCredit);
        }
        self.change(Lot { best: Some(bid), ..lot }, cx).await
    }

    async fn show(&self) -> Result<Lot, Refusal> {
        let lot = self.lot.get().clone().ok_or(Refusal::NoSuchLot)?;
        Ok(Lot { low_bids: lot.low_bids + self.unsaved_low_bids, ..lot })
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        if self.settle(cx).await.is_err() {
            cx.set_timer(name, Duration::from_secs(1));
        }
    }

    /// The final write, before the next server of the lot starts. It is skipped after a failed write, because
    /// the database may then hold a newer lot than this server does.
    async fn terminate(&mut self, reason: &ExitReason, cx: &AsyncContext) {
        if reason.is_orderly()
            && self.unsaved_low_bids > 0
            && let Ok(lot) = self.show().await
            && self.change(lot, cx).await.is_err()
        {
            tracing::warn!(lot = self.lot.key(), "the latest low bids are not saved");
        }
    }
}

impl AuctionServer {
    pub fn new(activation: Activation, store: &Store, accounts: Accounts, pubsub: PubSub) -> Self {
        Self { lot: Stored::new(store, KIND, activation), unsaved_low_bids: 0, accounts, pubsub }
    }

    /// The lot closes before its bill leaves, so a later server with a slow clock finds no other winner.
    #[tracing::instrument(skip_all, fields(key = self.lot.key()))]
    async fn settle(&mut self, cx: &AsyncContext) -> Result<Lot, Refusal> {
        let lot = self.show().await?;
        let lot = self.change(Lot { stage: Stage::Closed, ..lot }, cx).await?;
        if let Some(Bid { bidder, amount }) = &lot.best {
            self.accounts.client_for(bidder).bill(self.lot.key().into(), *amount).await??;
        }
        self.change(Lot { stage: Stage::Settled, ..lot }, cx).await
    }

    /// Stores the lot before any bidder or watcher hears of it.
    async fn change(&mut self, lot: Lot, cx: &AsyncContext) -> Result<Lot, Refusal> {
        self.lot.save(Some(lot.clone()), deadline(&lot), cx).await?;
        self.unsaved_low_bids = 0;
        let publish = async { self.pubsub.topic(self.lot.key()).await?.publish(&lot).await };
        if let Err(error) = publish.await {
            tracing::warn!(%error, "the watchers miss a change");
        }
        Ok(lot)
    }

    /// The timer is punctual, and ends with this server. The [reminder](crate::reminders) outlives it.
    fn set_deadline(&self, cx: &AsyncContext) {
        if let Some(at) = self.lot.get().as_ref().and_then(deadline) {
            cx.set_timer_at("settle", Duration::from_secs(at));
        }
    }
}

/// When a lot must be settled, unless it is.
fn deadline(lot: &Lot) -> Option<u64> {
    (lot.stage != Stage::Settled).then_some(lot.closes_at)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use partisan_sim::services::TestServer;
    use partisan_tokio::KeyedError;

    use super::*;
    use crate::messages::{AccountCall, AccountReply};

    const SECOND: Duration = Duration::from_secs(1);

    fn bid(bidder: &str, amount: u32) -> Bid {
        Bid { bidder: bidder.into(), amount }
    }

    async fn start(
        store: &Store,
        fence: u64,
        accounts: Accounts,
    ) -> Result<TestServer<AuctionServer>> {
        let activation = Activation::new("vase", fence);
        let auction = AuctionServer::new(activation, store, accounts, PubSub::fake());
        Ok(TestServer::start(auction).await?)
    }

    fn rich_bidders() -> Accounts {
        Accounts::fake(|_, _| Ok(AccountReply::HasCredit(true)))
    }

    #[tokio::test(start_paused = true)]
    async fn the_best_bid_with_credit_wins_and_is_billed_until_that_succeeds() -> Result<()> {
        let (billed, bills) = mpsc::channel();
        let mut is_down = true;
        let accounts = Accounts::fake(move |bidder, call| match call {
            AccountCall::HasCredit { .. } => Ok(AccountReply::HasCredit(bidder != "eve")),
            AccountCall::Bill { .. } if std::mem::take(&mut is_down) => Err(KeyedError::Timeout),
            AccountCall::Bill { amount, .. } => {
                billed.send((bidder.to_owned(), *amount)).unwrap();
                Ok(AccountReply::Bill(Ok(())))
            }
        });
        let mut vase = start(&Store::open(":memory:")?, 1, accounts).await?;
        assert_eq!(vase.client().bid(bid("ada", 10)).await, Err(Refusal::NoSuchLot));
        vase.client().open(60).await.unwrap();
        assert_eq!(vase.client().bid(bid("ada", 10)).await.unwrap().price(), 10);
        assert_eq!(vase.client().bid(bid("bob", 10)).await, Err(Refusal::TooLow));
        assert_eq!(vase.client().bid(bid("eve", 20)).await, Err(Refusal::NoCredit));

        vase.advance(60 * SECOND).await;
        assert_eq!(vase.client().bid(bid("bob", 30)).await, Err(Refusal::Closed));
        assert_eq!(vase.client().show().await.unwrap().stage, Stage::Closed);
        vase.advance(2 * SECOND).await;
        assert_eq!(vase.client().show().await.unwrap().stage, Stage::Settled);
        assert_eq!(Vec::from_iter(bills.try_iter()), [("ada".into(), 10)]);

        let published = vase.state().pubsub.take_published::<Lot>("vase");
        assert_eq!(published.last().map(|lot| lot.stage), Some(Stage::Settled));
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_final_write_saves_the_low_bids() -> Result<()> {
        let store = Store::open(":memory:")?;
        let mut old = start(&store, 1, rich_bidders()).await?;
        old.client().open(60).await?;
        assert_eq!(old.client().bid(bid("ada", 0)).await, Err(Refusal::TooLow));
        old.stop().await;

        let mut new = start(&store, 2, rich_bidders()).await?;
        assert_eq!(new.client().show().await?.low_bids, 1);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_server_can_neither_write_nor_start() -> Result<()> {
        let store = Store::open(":memory:")?;
        let mut old = start(&store, 1, rich_bidders()).await?;
        old.client().open(60).await.unwrap();
        let mut new = start(&store, 2, rich_bidders()).await?;

        assert_eq!(old.client().bid(bid("ada", 10)).await, Err(Refusal::Unavailable));
        assert!(old.exit_reason().is_some());
        assert!(start(&store, 1, rich_bidders()).await.is_err());
        assert_eq!(new.client().bid(bid("bob", 5)).await.unwrap().price(), 5);
        Ok(())
    }
}
