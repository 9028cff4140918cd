//! Checks that messages with the same ordering key are delivered in FIFO order, at most once, and
//! on their own channel.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Action, ChannelId};

use super::payloads::Stamp;
use super::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Checks FIFO, at-most-once delivery for each sender, receiver, channel and ordering key.
///
/// A restart of the sender begins a new stream. A message must arrive on the channel on which it
/// was sent, if the receiver has that channel. This checks the messages of the
/// [workload](crate::run::workload), which carry a [`Stamp`].
#[derive(Debug, Default)]
pub(crate) struct Order {
    /// The highest sequence number delivered so far, by stream and receiver.
    last: OrderedMap<(Stream, usize), u64>,
    /// The sequence numbers of all delivered messages.
    delivered: OrderedSet<u64>,
}

/// The sender, its start count, the channel and the ordering key.
type Stream = (u32, u32, ChannelId, Option<u64>);

impl Checker for Order {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        for action in step.actions {
            let Action::Deliver(delivery) = action else {
                continue;
            };
            // Messages that may be relayed have no guaranteed order.
            let Some(stamp) = Stamp::read(&delivery.payload).filter(|stamp| !stamp.relay) else {
                continue;
            };
            let mut report = |kind, text| {
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            };

            if !self.delivered.insert(stamp.number) {
                report(ViolationKind::Duplicate, format!("{stamp:?} arrived twice"));
                continue;
            }

            let config = world.hosts()[step.node].env.config.clone();
            let lanes = config.channels.options(stamp.channel).map(|options| options.parallelism);
            if lanes.is_some() && delivery.channel != stamp.channel {
                let text = format!("{stamp:?} arrived on {:?}", delivery.channel);
                report(ViolationKind::Misdelivered, text);
            }

            // Without an ordering key, FIFO order is guaranteed only on a single-lane channel.
            if stamp.key.is_none() && lanes != Some(1) {
                continue;
            }
            let stream = (stamp.from, stamp.life, stamp.channel, stamp.key);
            let last = self.last.entry((stream, step.node)).or_default();
            if stamp.number < *last {
                report(ViolationKind::Order, format!("{stamp:?} arrived after number {last}"));
            }
            *last = stamp.number.max(*last);
        }
    }
}
