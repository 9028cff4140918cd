//! Checks that every message sent on a connection is delivered, unless the connection closes.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Command, Event, Instant};

use super::payloads::Stamp;
use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// At the end of a run, every message of the [workload](crate::run::workload) has been delivered if
/// the connection on which it was sent is still open.
///
/// Nothing is checked after an injected partition, because that drops messages on purpose.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// The messages in flight, by number.
    sent: OrderedMap<u64, Sent>,
    has_injected_partition: bool,
}

#[derive(Debug)]
struct Sent {
    at: Instant,
    from: usize,
    connection: ConnectionId,
}

impl Arrivals {
    fn remove_connection(&mut self, node: usize, connection: ConnectionId) {
        self.sent.retain(|_, sent| (sent.from, sent.connection) != (node, connection));
    }
}

impl Checker for Arrivals {
    fn on_step(&mut self, step: &Step<'_>, _: &World, _: &mut Vec<Violation>) {
        if let Some(Event::Command { command: Command::InjectPartition { .. }, .. }) = step.told {
            self.has_injected_partition = true;
            self.sent.clear();
        }
        if self.has_injected_partition {
            return;
        }

        if let Happened::Closed(connection) = step.happened {
            self.remove_connection(step.node, connection);
        }
        for action in step.actions {
            match action {
                Action::Send { connection, frame: Frame::App { payload, .. } } => {
                    if let Some(stamp) = Stamp::read_any(payload) {
                        let sent = Sent { at: step.now, from: step.node, connection: *connection };
                        self.sent.insert(stamp.number, sent);
                    }
                }
                Action::Deliver(delivery) if !self.sent.is_empty() => {
                    if let Some(stamp) = Stamp::read_any(&delivery.payload) {
                        self.sent.remove(&stamp.number);
                    }
                }
                Action::Close { connection, .. } => self.remove_connection(step.node, *connection),
                _ => {}
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.sent.retain(|_, sent| sent.from != node);
    }

    fn at_end(&mut self, world: &World, found: &mut Vec<Violation>) {
        for (number, Sent { at, from, connection }) in &self.sent {
            if world.network().is_open(*from, *connection) {
                let text =
                    format!("message {number}, sent at {at} on {connection:?}, never arrived");
                let kind = ViolationKind::Undelivered;
                found.push(Violation::new(kind, world.now(), Some(*from), text));
            }
        }
    }
}
