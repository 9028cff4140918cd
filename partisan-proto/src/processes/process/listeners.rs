//! The processes that receive broadcasts.

use core::ops::Bound;

use crate::types::ordered::OrderedSet;
use crate::types::{HandlerId, Serial};

/// The processes that subscribed to the broadcasts of a handler.
#[derive(Debug, Default, Hash)]
pub(super) struct Listeners(OrderedSet<(HandlerId, Serial)>);

impl Listeners {
    pub(super) fn add(&mut self, handler: HandlerId, process: Serial) {
        self.0.insert((handler, process));
    }

    pub(super) fn remove(&mut self, handler: HandlerId, process: Serial) {
        self.0.remove(&(handler, process));
    }

    /// Removes all subscriptions of a process that has exited.
    pub(super) fn forget(&mut self, process: Serial) {
        // Visit each handler once, because there are few of them, and each may have many
        // subscribers.
        let mut next = self.0.first();
        while let Some(&(handler, _)) = next {
            self.remove(handler, process);
            let after_handler = Bound::Excluded((handler, Serial(u64::MAX)));
            next = self.0.range((after_handler, Bound::Unbounded)).next();
        }
    }

    /// The processes that subscribed to this handler.
    pub(super) fn of(&self, handler: HandlerId) -> impl Iterator<Item = Serial> {
        let range = self.0.range((handler, Serial(0))..);
        range.take_while(move |(other, _)| *other == handler).map(|(_, process)| *process)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
