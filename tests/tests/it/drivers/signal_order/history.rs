//! What one process has sent to another in a round, and the rules of its order.

use partisan_proto::interface::Lane;

/// The output of one process, in program order. An index into it identifies an item.
#[derive(Debug, Default)]
pub(super) struct History {
    items: Vec<Item>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Message,
    ExitSignal,
    /// A request or a reply, which is dropped if its call has ended.
    OfCall,
    Monitor,
    Link,
    Unlink,
}

#[derive(Debug)]
struct Item {
    kind: Kind,
    lane: Lane,
    has_arrived: bool,
    /// The signal that has told the receiver that nothing more arrives.
    overtaken_by: Option<String>,
}

impl History {
    pub(super) fn add(&mut self, kind: Kind, lane: Lane) -> u8 {
        self.items.push(Item { kind, lane, has_arrived: false, overtaken_by: None });
        u8::try_from(self.items.len() - 1).unwrap()
    }

    pub(super) fn lane(&self, index: u8) -> Lane {
        self.items[usize::from(index)].lane
    }

    /// Records the arrival of an item. Fails if it was overtaken or has arrived before.
    pub(super) fn on_arrived(&mut self, index: u8) -> Result<(), String> {
        let is_late = self.has_taken_effect(index);
        let item = &mut self.items[usize::from(index)];
        item.has_arrived = true;

        match &item.overtaken_by {
            Some(signal) => Err(format!("{signal} overtook {:?}", item.kind)),
            None if is_late => Err(format!("{:?} was overtaken or duplicated", item.kind)),
            None => Ok(()),
        }
    }

    /// Records that a signal on this lane has reported the exit of the sender.
    pub(super) fn on_exit_reported(&mut self, lane: Lane, signal: &str) {
        for item in self.items.iter_mut().filter(|item| item.lane == lane) {
            item.overtaken_by.get_or_insert_with(|| signal.to_owned());
        }
    }

    /// Whether the receiver has seen this item, or a later one on its lane.
    pub(super) fn has_taken_effect(&self, index: u8) -> bool {
        let lane = self.lane(index);
        self.items[usize::from(index)..].iter().any(|item| item.lane == lane && item.has_arrived)
    }

    pub(super) fn last(&self, kind: Kind) -> Option<u8> {
        self.items.iter().rposition(|item| item.kind == kind).map(|index| index as u8)
    }

    /// Whether everything has arrived that a living receiver must get.
    pub(super) fn is_delivered(&self) -> bool {
        let is_due = |item: &&Item| matches!(item.kind, Kind::Message | Kind::ExitSignal);
        self.items.iter().filter(is_due).all(|item| item.has_arrived)
    }
}
