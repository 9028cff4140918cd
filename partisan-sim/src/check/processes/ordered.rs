//! Reliable messages that keep the order of their lane.

use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Action, Instance};

use super::said::{Parcel, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// For each incarnation of the receiver, ordered messages from the same start of a sender arrive in
/// the order in which they were sent. An earlier message does not arrive after a later one.
#[derive(Debug, Default)]
pub struct Ordered {
    /// The greatest number that arrived, by sender and its start, receiver, channel and key.
    last: OrderedMap<(u32, u32, Instance, (u8, u64)), u64>,
}

impl Ordered {
    fn arrived(&mut self, at: Instance, parcel: &Parcel) -> Option<String> {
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
                && let Some(text) = self.arrived(at, &parcel)
            {
                let kind = ViolationKind::Order;
                let node = Some(step.node);
                found.push(Violation::new(kind, step.now, node, text));
            }
        }
    }
}
