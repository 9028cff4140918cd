//! The server of one bidder: what they owe, and whether they may bid.

use std::collections::BTreeMap;

use partisan_tokio::prelude::*;

use crate::Result;
use crate::messages::{Charge, Refusal};
use crate::store::{Store, Stored};

pub const KIND: &str = "accounts";

/// The most that a bid and the bills of its bidder may add up to. Bids on open lots reserve nothing.
const CREDIT: u64 = 1_000;

#[derive(Debug)]
pub struct Account {
    /// The amounts by their lots, so that a bill that comes twice counts once.
    bills: Stored<BTreeMap<String, u32>>,
}

impl Account {
    pub fn new(activation: Activation, store: &Store) -> Self {
        Self { bills: Stored::new(store, KIND, activation) }
    }
}

impl Protocol for Account {
    type Call = Charge;
    type Reply = Result<(), Refusal>;
    type Cast = Never;
}

impl AsyncServer for Account {
    async fn before_start(&mut self, _: &AsyncContext) -> Result<()> {
        self.bills.load().await
    }

    async fn handle_call(&mut self, charge: Charge, cx: &AsyncContext) -> Result<(), Refusal> {
        match charge {
            Charge::Check { amount } => {
                let sum: u64 =
                    self.bills.get().values().chain([&amount]).map(|it| u64::from(*it)).sum();
                if sum <= CREDIT { Ok(()) } else { Err(Refusal::NoCredit) }
            }
            Charge::Bill { lot, amount } => {
                let mut bills = self.bills.get().clone();
                bills.insert(lot, amount);
                self.bills.save(bills, None, cx).await
            }
        }
    }
}
