//! Checks FIFO delivery of ordered reliable messages.

use partisan_proto::Action;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::Instance;

use super::said::{Parcel, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Ordered reliable messages reach each incarnation of the receiver in FIFO order. A restart of the
/// sender begins a new stream.
#[derive(Debug, Default)]
pub struct Ordered {
    /// The highest sequence number delivered, by sender, start count, receiver, channel and key.
    last: OrderedMap<(u32, u32, Instance, (u8, u64)), u64>,
}

impl Ordered {
    fn on_delivery(&mut self, at: Instance, parcel: &Parcel) -> Option<String> {
        let order = (parcel.from, parcel.life, at, parcel.order?);
        let last = self.last.entry(order).or_default();
        let late = parcel.number < *last;
        *last = parcel.number.max(*last);
        late.then(|| format!("{parcel:?} arrived after number {last}"))
    }
}

impl Checker for Ordered {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let Some(at) = world.hosts()[step.node].node().map(|node| node.instance()) else {
            return;
        };
        for action in step.actions {
            if let Action::Deliver(delivery) = action
                && let Some(Said::Parcel(parcel)) = Said::read(&delivery.payload)
                && let Some(text) = self.on_delivery(at, &parcel)
            {
                let kind = ViolationKind::Order;
                let node = Some(step.node);
                found.push(Violation::new(kind, step.now, node, text));
            }
        }
    }
}
