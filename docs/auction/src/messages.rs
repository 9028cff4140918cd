//! The interfaces of the servers, and the values that they exchange. A client needs only this file.
//!
//! Everything is sent by name, so a rolling upgrade may add methods, optional arguments and optional fields.

use partisan_tokio::KeyedError;
use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;

/// The auctions, by the name of their lot.
pub type Auctions = Keyed<AuctionProtocol>;

/// The accounts, by the name of their bidder.
pub type Accounts = Keyed<AccountProtocol>;

/// The sale of one lot. Each method is safe to repeat.
#[interface]
pub trait Auction {
    async fn open(&mut self, seconds: u32, cx: &AsyncContext) -> Result<Lot, Refusal>;
    async fn bid(&mut self, bid: Bid, cx: &AsyncContext) -> Result<Lot, Refusal>;
    async fn show(&self) -> Result<Lot, Refusal>;
}

/// The credit of one bidder. Each method is safe to repeat.
#[interface]
pub trait Account {
    /// Whether the bidder has this much credit left.
    async fn has_credit(&self, amount: u32) -> bool;
    /// Bills the bidder for a lot that they have won.
    async fn bill(&mut self, lot: String, amount: u32, cx: &AsyncContext) -> Result<(), Refusal>;
}

self_describing! {
    #[derive(Clone, Debug, PartialEq)]
    pub struct Bid {
        pub bidder: String,
        pub amount: u32,
    }

    #[derive(Clone, Debug, PartialEq)]
    pub struct Lot {
        /// In seconds since 1970.
        pub closes_at: u64,
        pub best: Option<Bid>,
        pub stage: Stage,
        /// How many bids were too low. A crash may lose the latest of them.
        #[serde(default)]
        pub low_bids: u64,
    }

    #[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
    pub enum Stage {
        Open,
        /// The winner is known, and may have no bill yet.
        Closed,
        Settled,
    }

    #[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
    pub enum Refusal {
        #[error("no lot has this name")]
        NoSuchLot,
        #[error("a name has at most 255 bytes")]
        NameTooLong,
        #[error("the auction has closed")]
        Closed,
        #[error("bid more than the best bid")]
        TooLow,
        #[error("the bidder has too little credit left")]
        NoCredit,
        #[error("a server or the database did not answer; repeat the request, which may have taken effect")]
        Unavailable,
    }
}

impl Lot {
    /// The amount of the best bid, or zero.
    pub fn price(&self) -> u32 {
        self.best.as_ref().map_or(0, |bid| bid.amount)
    }

    /// Whether this is a later state of the same lot.
    pub fn is_after(&self, other: &Self) -> bool {
        (self.stage, self.price()) > (other.stage, other.price())
    }
}

impl From<KeyedError> for Refusal {
    fn from(error: KeyedError) -> Self {
        if error == KeyedError::KeyTooLong {
            return Self::NameTooLong;
        }
        tracing::warn!(%error, "a server does not answer");
        Self::Unavailable
    }
}
