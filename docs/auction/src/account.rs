//! The server of one bidder: what they owe, and whether they may bid.

use std::collections::BTreeMap;

use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;

use crate::Result;
use crate::messages::{Account, Refusal};
use crate::store::{Store, Stored};

pub const KIND: &str = "accounts";

/// The most that a bid and the bills of its bidder may add up to. Bids on open lots reserve nothing.
const CREDIT: u64 = 1_000;

#[derive(Debug)]
pub struct AccountServer {
    /// The amounts by their lots, so that a bill that comes twice counts once.
    bills: Stored<BTreeMap<String, u32>>,
}

impl AccountServer {
    pub fn new(activation: Activation, store: &Store) -> Self {
        Self { bills: Stored::new(store, KIND, activation) }
    }
}

#[interface]
impl Account for AccountServer {
    async fn before_start(&mut self, _: &AsyncContext) -> Result<()> {
        self.bills.load().await
    }

    async fn has_credit(&self, amount: u32) -> bool {
        let billed: u64 = self.bills.get().values().copied().map(u64::from).sum();
        billed + u64::from(amount) <= CREDIT
    }

    async fn bill(&mut self, lot: String, amount: u32, cx: &AsyncContext) -> Result<(), Refusal> {
        let mut bills = self.bills.get().clone();
        bills.insert(lot, amount);
        self.bills.save(bills, None, cx).await
    }
}
