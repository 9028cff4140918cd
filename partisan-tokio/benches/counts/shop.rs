//! A typed server whose request is a struct of the size that an application has.

use partisan_tokio::behaviour::interface;
use serde::{Deserialize, Serialize};

#[interface]
pub(crate) trait Shop {
    async fn place(&mut self, order: Order) -> Result<Receipt, String>;
}

#[derive(Debug)]
pub(crate) struct Checkout;

#[interface]
impl Shop for Checkout {
    async fn place(&mut self, order: Order) -> Result<Receipt, String> {
        let cents = order.lines.iter().map(|line| u64::from(line.count) * line.cents).sum();
        Ok(Receipt { id: order.id, cents, is_paid: true })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    id: u64,
    customer: String,
    note: Option<String>,
    lines: Vec<Line>,
}

impl Order {
    pub(crate) fn of_three_lines() -> Self {
        let line = Line { article: "tea-green-250g".into(), count: 1, cents: 1_999 };
        Self { id: 1_234_567, customer: "customer-0042".into(), note: None, lines: vec![line; 3] }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Line {
    article: String,
    count: u32,
    cents: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    id: u64,
    cents: u64,
    is_paid: bool,
}
