//! What the servers are asked, and what they answer. A client needs only this file.
//!
//! The messages describe themselves, so they may gain fields and variants during a rolling upgrade.

use partisan_tokio::KeyedError;
use partisan_tokio::prelude::*;

/// The auctions, by the name of their lot.
pub type Auctions = Keyed<Messages<Ask, Result<Lot, Refusal>>>;

/// The accounts, by the name of their bidder.
pub type Accounts = Keyed<Messages<Charge, Result<(), Refusal>>>;

self_describing! {
    /// A call to an auction. Each is safe to repeat.
    #[derive(Debug)]
    pub enum Ask {
        Open { seconds: u32 },
        Bid(Bid),
        Show,
    }

    /// A call to an account. Each is safe to repeat.
    #[derive(Debug)]
    pub enum Charge {
        /// Asks whether the bidder has this much credit left.
        Check { amount: u32 },
        /// Bills the bidder for a lot that they have won.
        Bill { lot: String, amount: u32 },
    }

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
