//! The server of one lot. It takes one bid at a time, closes at its deadline, and bills the winner.

use std::time::Duration;

use partisan_tokio::prelude::*;

use crate::Result;
use crate::messages::{Accounts, Ask, Bid, Charge, Lot, Refusal, Stage};
use crate::store::{Store, Stored};

pub const KIND: &str = "auctions";

#[derive(Debug)]
pub struct Auction {
    /// `None` until the auction opens.
    lot: Stored<Option<Lot>>,
    accounts: Accounts,
    /// Publishes each change on the topic with the name of the lot. A unit test has no node.
    node: Option<Node>,
}

impl Protocol for Auction {
    type Call = Ask;
    type Reply = Result<Lot, Refusal>;
    type Cast = Never;
}

impl AsyncServer for Auction {
    async fn before_start(&mut self, cx: &AsyncContext) -> Result<()> {
        self.lot.load().await?;
        self.set_deadline(cx);
        Ok(())
    }

    async fn handle_call(&mut self, ask: Ask, cx: &AsyncContext) -> Result<Lot, Refusal> {
        match (ask, self.lot.get().clone()) {
            (Ask::Open { seconds }, None) => {
                let closes_at = cx.time_of_day().as_secs() + u64::from(seconds);
                let lot = self.change(Lot { closes_at, best: None, stage: Stage::Open }, cx).await;
                self.set_deadline(cx);
                lot
            }
            (Ask::Bid(bid), Some(lot)) => self.bid(lot, bid, cx).await,
            (_, lot) => lot.ok_or(Refusal::NoSuchLot),
        }
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        if self.settle(cx).await.is_err() {
            cx.set_timer(name, Duration::from_secs(1));
        }
    }
}

impl Auction {
    pub fn new(
        activation: Activation,
        store: &Store,
        accounts: Accounts,
        node: Option<Node>,
    ) -> Self {
        Self { lot: Stored::new(store, KIND, activation), accounts, node }
    }

    async fn bid(&mut self, lot: Lot, bid: Bid, cx: &AsyncContext) -> Result<Lot, Refusal> {
        if lot.best.as_ref() == Some(&bid) {
            return Ok(lot);
        }
        if lot.stage != Stage::Open || cx.time_of_day().as_secs() >= lot.closes_at {
            return Err(Refusal::Closed);
        }
        if bid.amount <= lot.price() {
            return Err(Refusal::TooLow);
        }
        self.charge(&bid.bidder, Charge::Check { amount: bid.amount }).await?;
        self.change(Lot { best: Some(bid), ..lot }, cx).await
    }

    /// The lot closes before its bill leaves, so a later server with a slow clock finds no other winner.
    #[tracing::instrument(skip_all, fields(key = self.lot.key()))]
    async fn settle(&mut self, cx: &AsyncContext) -> Result<Lot, Refusal> {
        let lot = self.lot.get().clone().ok_or(Refusal::NoSuchLot)?;
        let lot = self.change(Lot { stage: Stage::Closed, ..lot }, cx).await?;
        if let Some(Bid { bidder, amount }) = &lot.best {
            self.charge(bidder, Charge::Bill { lot: self.lot.key().into(), amount: *amount })
                .await?;
        }
        self.change(Lot { stage: Stage::Settled, ..lot }, cx).await
    }

    async fn charge(&self, bidder: &str, charge: Charge) -> Result<(), Refusal> {
        self.accounts.call(bidder, &charge).await?
    }

    /// Stores the lot before any bidder or watcher hears of it.
    async fn change(&mut self, lot: Lot, cx: &AsyncContext) -> Result<Lot, Refusal> {
        self.lot.save(Some(lot.clone()), deadline(&lot), cx).await?;
        if let Some(node) = &self.node
            && let Err(error) =
                async { node.topic(self.lot.key()).await?.publish(&lot).await }.await
        {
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

    const SECOND: Duration = Duration::from_secs(1);

    fn bid(bidder: &str, amount: u32) -> Ask {
        Ask::Bid(Bid { bidder: bidder.into(), amount })
    }

    async fn start(store: &Store, fence: u64, accounts: Accounts) -> Result<TestServer<Auction>> {
        let auction = Auction::new(Activation::new("vase", fence), store, accounts, None);
        Ok(TestServer::start(auction).await?)
    }

    #[tokio::test(start_paused = true)]
    async fn the_best_bid_with_credit_wins_and_is_billed_until_that_succeeds() -> Result<()> {
        let ((billed, bills), mut is_down) = (mpsc::channel(), true);
        let accounts = Accounts::fake(move |bidder, charge| match charge {
            Charge::Check { .. } if bidder == "eve" => Ok(Err(Refusal::NoCredit)),
            Charge::Check { .. } => Ok(Ok(())),
            Charge::Bill { .. } if std::mem::take(&mut is_down) => Err(KeyedError::Timeout),
            Charge::Bill { amount, .. } => {
                billed.send((bidder.to_owned(), *amount)).unwrap();
                Ok(Ok(()))
            }
        });
        let mut vase = start(&Store::open(":memory:")?, 1, accounts).await?;
        assert_eq!(vase.call(&bid("ada", 10)).await, Err(Refusal::NoSuchLot));
        vase.call(&Ask::Open { seconds: 60 }).await.unwrap();
        assert_eq!(vase.call(&bid("ada", 10)).await.unwrap().price(), 10);
        assert_eq!(vase.call(&bid("bob", 10)).await, Err(Refusal::TooLow));
        assert_eq!(vase.call(&bid("eve", 20)).await, Err(Refusal::NoCredit));

        vase.advance(60 * SECOND).await;
        assert_eq!(vase.call(&bid("bob", 30)).await, Err(Refusal::Closed));
        assert_eq!(vase.call(&Ask::Show).await.unwrap().stage, Stage::Closed);
        vase.advance(2 * SECOND).await;
        assert_eq!(vase.call(&Ask::Show).await.unwrap().stage, Stage::Settled);
        assert_eq!(Vec::from_iter(bills.try_iter()), [("ada".into(), 10)]);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_server_can_neither_write_nor_start() -> Result<()> {
        let (store, accounts) = (Store::open(":memory:")?, Accounts::fake(|_, _| Ok(Ok(()))));
        let mut old = start(&store, 1, accounts.clone()).await?;
        old.call(&Ask::Open { seconds: 60 }).await.unwrap();
        let mut new = start(&store, 2, accounts.clone()).await?;

        assert_eq!(old.call(&bid("ada", 10)).await, Err(Refusal::Unavailable));
        assert!(old.exit_reason().is_some());
        assert!(start(&store, 1, accounts).await.is_err());
        assert_eq!(new.call(&bid("bob", 5)).await.unwrap().price(), 5);
        Ok(())
    }
}
