//! Distinguishes new signals from those that a node retransmits after a lane has closed.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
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
    /// Forgets what a node has sent, because it numbers its series and connections anew at a start.
    pub(super) fn on_start(&mut self, node: usize) {
        self.current.retain(|(from, _), _| *from != node);
        self.announced.retain(|(from, _), _| *from != node);
        self.last.retain(|(from, _, _), _| *from != node);
    }

    /// Records a signal that a node transmits. Returns `false` for retransmissions and markers.
    pub(super) fn record(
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

#[cfg(test)]
mod tests {
    use partisan_proto::types::{MonitorId, Serial};

    use super::*;

    #[test]
    fn a_restarted_node_reuses_the_numbers_of_its_series() {
        let connection = ConnectionId::dialled(1);
        let start = ProcessMessage::Series { number: 1, oldest: 1 };
        let monitor = MonitorId { owner: Serial(1), number: 1 };
        let signal = ProcessMessage::Demonitor { monitor };

        let mut series = SignalSeries::default();
        for _ in 0..2 {
            series.on_start(0);
            assert!(!series.record((0, 1), connection, &start));
            assert!(series.record((0, 1), connection, &signal));
        }
    }
}
