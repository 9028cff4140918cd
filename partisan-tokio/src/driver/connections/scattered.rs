//! Batches publications that arrive interleaved across many topics.
//!
//! Each subscriber is a task, and waking it costs more than a publication does. So while the socket
//! has more data, a busy connection reads ahead, then delivers the messages grouped by topic. A
//! connection that keeps up delivers after each read, and adds no latency.

use std::collections::VecDeque;

use partisan_proto::driver::queues::RecordFrame;
use partisan_proto::types::Serial;
use partisan_proto::wire::Destination;

use crate::driver::messaging::mailboxes::Arrived;

#[inline]
fn forwarder(Arrived { destination, payload }: &Arrived) -> Option<Serial> {
    RecordFrame::courier(destination, payload)
}

/// Whether the last two messages are publications for different forwarders.
pub(super) fn ends_interleaved(arrived: &VecDeque<Arrived>) -> bool {
    let mut last = arrived.iter().rev().map_while(forwarder);
    last.next().zip(last.next()).is_some_and(|(one, other)| one != other)
}

/// Groups the publications by forwarder, preserving the order within each group. No publication
/// moves past another kind of message.
pub(super) fn sort_by_forwarder(arrived: &mut [Arrived]) {
    for run in arrived.split_mut(|message| forwarder(message).is_none()) {
        run.sort_by_key(|message| match message.destination {
            Destination::Process(forwarder) => forwarder.serial,
            _ => Serial::NODE,
        });
    }
}

#[cfg(test)]
mod tests {
    use partisan_proto::Incarnation;
    use partisan_proto::wire::ProcessAt;

    use super::*;

    #[test]
    fn only_publications_for_different_forwarders_are_reordered() {
        let message = |(serial, is_publication): (u64, bool), number: u8| {
            let mark: &[u8] =
                if is_publication { b"\xffte\x01\x9d\xc4\xe7\xb1" } else { b"no event" };
            let at = ProcessAt { birth: Incarnation(1), serial: Serial(serial) };
            let payload = [&[0x70; 31], mark, &[number]].concat().into();
            Arrived { destination: Destination::Process(at), payload }
        };

        // The receiver's serial, and whether the message is a publication.
        let sent = [(9, true), (8, true), (9, true), (7, false), (6, false), (8, true), (5, true)];
        let mut arrived: VecDeque<_> =
            sent.into_iter().zip(0..).map(|(it, at)| message(it, at)).collect();
        assert!(ends_interleaved(&arrived));

        sort_by_forwarder(arrived.make_contiguous());
        // Byte 39 is the message's index in `sent`.
        assert_eq!(
            arrived.iter().map(|it| it.payload[39]).collect::<Vec<_>>(),
            [1, 0, 2, 3, 4, 6, 5]
        );

        arrived.pop_back();
        assert!(!ends_interleaved(&arrived));
    }
}
