//! Tells new signals from those that a node repeats because a lane has closed.

use partisan_proto::ConnectionId;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::ProcessMessage;

/// The places of all signals in their series. A node gives each signal on a lane the next place there,
/// and names the place of each signal that it sends again.
#[derive(Debug, Default)]
pub(super) struct SignalSeries {
    /// The series on each connection, by sender, and how many of its signals were sent there.
    current: OrderedMap<(usize, ConnectionId), (u64, u64)>,
    /// The place that the sender named for its next signal on a connection.
    named: OrderedMap<(usize, ConnectionId), (u64, u64)>,
    /// The last place of each series, by sender and receiver.
    last: OrderedMap<(usize, usize, u64), u64>,
}

impl SignalSeries {
    /// Notes a signal that a node sends. Returns whether it was not sent before.
    pub(super) fn is_new(
        &mut self,
        (from, to): (usize, usize),
        connection: ConnectionId,
        message: &ProcessMessage,
    ) -> bool {
        let way = (from, connection);
        let (series, place) = match message {
            ProcessMessage::Series { number, .. } => {
                self.current.insert(way, (*number, 0));
                return false;
            }
            ProcessMessage::Repeat { series, place } => {
                self.named.insert(way, (*series, *place));
                return false;
            }
            _ => match (self.named.remove(&way), self.current.get_mut(&way)) {
                (Some(named), _) => named,
                (None, Some((series, count))) => {
                    *count += 1;
                    (*series, *count)
                }
                // On the membership channel, for the first time.
                (None, None) => return true,
            },
        };
        let last = self.last.entry((from, to, series)).or_default();
        let is_new = place > *last;
        *last = place.max(*last);
        is_new
    }
}
