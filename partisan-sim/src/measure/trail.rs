//! Records the path along which each broadcast reaches each node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use partisan_proto::types::MessageId;
use partisan_proto::{Action, Instant};

use crate::world::{Checker, Happened, Step, Violation, World};

/// One delivery of a broadcast.
#[doc(alias = "delivery")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    /// The node that received the message.
    pub node: usize,
    /// The node that sent it; `None` at the origin.
    pub from: Option<usize>,
    /// The number of hops from the origin.
    pub hops: u8,
    /// The time of the delivery.
    pub at: Instant,
}

/// Records the paths of broadcasts. It is a checker that reports no violations. Clones share their
/// state: one is added to the world, and the other is queried.
#[doc(alias = "broadcast paths")]
#[derive(Clone, Debug, Default)]
pub(crate) struct Trail(Rc<RefCell<BTreeMap<MessageId, Vec<Stop>>>>);

impl Trail {
    /// Returns the deliveries of each message, by time, and clears the record.
    #[must_use]
    pub(crate) fn take(&self) -> BTreeMap<MessageId, Vec<Stop>> {
        self.0.take()
    }
}

impl Checker for Trail {
    fn on_step(&mut self, step: &Step<'_>, world: &World, _: &mut Vec<Violation>) {
        for action in step.actions {
            let Action::DeliverBroadcast(message) = action else {
                continue;
            };
            let from = match step.happened {
                Happened::Received(connection) => {
                    let mut links = world.network().links(step.node);
                    links.find(|link| link.id == connection).map(|link| link.peer)
                }
                _ => None,
            };
            let stop = Stop { node: step.node, from, hops: message.hops, at: step.now };
            self.0.borrow_mut().entry(message.id).or_default().push(stop);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WorldOptions;
    use partisan_proto::Duration;

    #[test]
    fn each_delivery_is_one_hop_after_that_of_its_sender() {
        let mut world = World::new(WorldOptions { seed: 5, ..WorldOptions::default() });
        world.add_nodes(9);
        (1..9).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(10));

        let trail = Trail::default();
        world.check(trail.clone());
        world.broadcast(4, "hello");
        world.run_for(Duration::from_secs(2));

        let mut trails = trail.take();
        assert_eq!(trails.len(), 1);
        let (_, stops) = trails.pop_first().unwrap();
        assert_eq!(stops.len(), 9);

        let first = Stop { node: 4, from: None, hops: 0, at: stops[0].at };
        assert_eq!(stops[0], first);
        for stop in &stops[1..] {
            let from = stops.iter().find(|other| Some(other.node) == stop.from).unwrap();
            assert_eq!(from.hops + 1, stop.hops);
            assert!(from.at < stop.at);
        }
    }
}
