//! What the users of one load have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use crate::common::SECOND;
use crate::figures::LoadFigures;

/// A machine that goes down is not expected to receive the items of this last span.
const EXCUSED: Duration = SECOND.saturating_mul(3);

/// The number of an item.
pub(crate) type Ticket = usize;

#[derive(Default)]
pub(crate) struct Tally {
    /// The machines that receive the load at present.
    pub(crate) receivers: BTreeSet<usize>,
    items: Vec<Item>,
    figures: LoadFigures,
}

struct Item {
    sender: usize,
    due: Instant,
    /// Whether the sender's operation has yet to return.
    is_open: bool,
    /// Whether a machine that begins to receive must get it too.
    is_state: bool,
    /// The machines that lack it, each since when.
    lacking: BTreeMap<usize, Instant>,
}

impl Tally {
    /// The delay of an item counts from when it was `due`, so that it includes backpressure.
    pub(crate) fn on_send(&mut self, sender: usize, due: Instant, is_state: bool) -> Ticket {
        self.items.push(Item { sender, due, is_open: true, is_state, lacking: BTreeMap::new() });
        self.items.len() - 1
    }

    /// Expects an item at one machine, or at all, as far as they receive.
    pub(crate) fn expect(&mut self, ticket: Ticket, only: Option<usize>) {
        let item = &mut self.items[ticket];
        let receivers = self.receivers.iter().filter(|it| only.is_none_or(|only| only == **it));
        item.lacking.extend(receivers.map(|machine| (*machine, item.due)));
    }

    /// An item whose sender got an error has failed, and does not also count as lost. Both count copies.
    pub(crate) fn on_return(&mut self, ticket: Ticket, is_ok: bool) {
        let item = &mut self.items[ticket];
        item.is_open = false;
        if is_ok {
            self.figures.delay = self.figures.delay.max(item.due.elapsed());
        } else {
            item.is_state = false;
            self.figures.failed += mem::take(&mut item.lacking).len().max(1) as u64;
        }
    }

    pub(crate) fn on_arrival(&mut self, ticket: Ticket, machine: usize) {
        if let Some(since) = self.items[ticket].lacking.remove(&machine) {
            self.figures.delay = self.figures.delay.max(since.elapsed());
        }
    }

    /// A latest value stands for the earlier ones of its sender.
    pub(crate) fn on_latest(&mut self, ticket: Ticket, machine: usize) {
        for earlier in 0..=ticket {
            if self.items[earlier].sender == self.items[ticket].sender {
                self.on_arrival(earlier, machine);
            }
        }
    }

    /// A machine was told that an item has ended. That is a failure if its sender still runs.
    pub(crate) fn on_departure(&mut self, ticket: Ticket) {
        self.figures.failed += u64::from(self.items[ticket].is_state);
    }

    pub(crate) fn on_receiver_up(&mut self, machine: usize) {
        self.receivers.insert(machine);
        for item in self.items.iter_mut().filter(|item| item.is_state) {
            item.lacking.insert(machine, Instant::now());
        }
    }

    pub(crate) fn on_receiver_down(&mut self, machine: usize) {
        self.receivers.remove(&machine);
        let lacked = self.items.iter_mut().filter_map(|item| item.lacking.remove(&machine));
        self.figures.lost += lacked.filter(|since| since.elapsed() > EXCUSED).count() as u64;
    }

    /// A sender's state ends with it, and an operation that has not returned promises nothing.
    pub(crate) fn on_sender_down(&mut self, machine: usize) {
        let items = self.items.iter_mut().filter(|item| item.sender == machine);
        for item in items.filter(|item| item.is_state || item.is_open) {
            item.is_state = false;
            item.is_open = false;
            item.lacking.clear();
        }
    }

    /// Counts the copies that have not arrived, and the operations that have not returned.
    pub(crate) fn missing(&self) -> u64 {
        self.items.iter().map(|item| item.lacking.len().max(item.is_open.into()) as u64).sum()
    }

    pub(crate) fn figures(&self) -> LoadFigures {
        LoadFigures { lost: self.figures.lost + self.missing(), ..self.figures }
    }
}
