//! Distinguishes new signals from those that a node retransmits after a lane has closed.

use partisan_proto::ConnectionId;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::ProcessMessage;

/// Tracks the sequence numbers of signals. The signals on a lane form a *series*, in which they are
/// numbered implicitly. A retransmission follows a `Repeat` with its original series and number.
#[derive(Debug, Default)]
pub(super) struct SignalSeries {
    /// The series on each connection, by sender, and how many of its signals were sent there.
    current: OrderedMap<(usize, ConnectionId), (u64, u64)>,
    /// The series and sequence number that a `Repeat` announced for a connection's next signal.
    announced: OrderedMap<(usize, ConnectionId), (u64, u64)>,
    /// The highest sequence number seen, by sender, receiver and series.
    last: OrderedMap<(usize, usize, u64), u64>,
}

impl SignalSeries {
    /// Records a signal that a node transmits. Returns `false` for retransmissions and markers.
    pub(super) fn is_new(
        &mut self,
        (from, to): (usize, usize),
        connection: ConnectionId,
        message: &ProcessMessage,
    ) -> bool {
        let key = (from, connection);
        let (series, place) = match message {
            ProcessMessage::Series { number, .. } => {
                self.current.insert(key, (*number, 0));
                return false;
            }
            ProcessMessage::Repeat { series, place } => {
                self.announced.insert(key, (*series, *place));
                return false;
            }
            _ => match (self.announced.remove(&key), self.current.get_mut(&key)) {
                (Some(announced), _) => announced,
                (None, Some((series, count))) => {
                    *count += 1;
                    (*series, *count)
                }
                // No series and no `Repeat`: a first transmission on the membership channel.
                (None, None) => return true,
            },
        };

        let last = self.last.entry((from, to, series)).or_default();
        let is_new = place > *last;
        *last = place.max(*last);
        is_new
    }
}
