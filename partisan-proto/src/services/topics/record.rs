//! The wire format of a publication.
//!
//! ```text
//! 0x70 run[8] channel:u8 is_direct:u8 feed:u64 number:u64 length:u32 event[length]
//! ```
//!
//! Numbers are little-endian. The event is the payload that subscribers get. A message holds one or
//! more records, so a batch costs one frame and one entry in the forwarder's mailbox. The header is
//! encoded by hand, because serde would take a tenth of a publication's time for it.

use bytes::Bytes;

use super::messages::{FeedPath, Run, Stamp};
pub(super) use crate::interface::declaration::services::topics::RECORD_HEAD as HEAD;
use crate::interface::declaration::services::topics::RECORD_MARK as MARK;
use crate::processes::mailbox::Load;
use crate::types::ChannelId;

pub(super) fn write(stamp: Stamp, event: &[u8]) -> Bytes {
    [&head(stamp, event.len()), event].concat().into()
}

#[inline]
pub(super) fn head(Stamp { run, path, feed, number }: Stamp, length: usize) -> [u8; HEAD] {
    let mut head = [MARK; HEAD];
    head[1..9].copy_from_slice(&run.0.to_le_bytes());
    head[9] = path.channel.0;
    head[10] = path.is_direct.into();
    head[11..19].copy_from_slice(&feed.to_le_bytes());
    head[19..27].copy_from_slice(&number.to_le_bytes());
    head[27..].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
    head
}

/// Removes the first record of a message, and returns its stamp and its event. `None` if the
/// message does not begin with a whole record.
#[inline]
pub(super) fn take<'a>(message: &mut &'a [u8]) -> Option<(Stamp, &'a [u8])> {
    let (head, rest) = message.split_first_chunk::<HEAD>().filter(|(head, _)| head[0] == MARK)?;
    let number_at = |at: usize| head[at..].first_chunk().copied().map(u64::from_le_bytes);
    let path = FeedPath { channel: ChannelId(head[9]), is_direct: head[10] != 0 };
    let stamp =
        Stamp { run: Run(number_at(1)?), path, feed: number_at(11)?, number: number_at(19)? };
    let length = usize::try_from(u32::from_le_bytes(*head.last_chunk()?)).ok()?;
    let event;
    (event, *message) = rest.split_at_checked(length)?;
    Some((stamp, event))
}

/// Publications that follow each other in one feed, and enter a mailbox as one entry. For drivers:
/// see [`RunMailboxes`](crate::processes::offer::RunMailboxes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "batch")]
#[doc(hidden)]
pub struct EventRun {
    records: Bytes,
    /// Where the next record begins, and how many are left.
    next: usize,
    count: usize,
}

impl EventRun {
    /// Returns the first stamp and the load of a message, if it is a run of one or more publications.
    pub(super) fn measure(message: &[u8]) -> Option<(Stamp, Load)> {
        let mut rest = message;
        let (first, _) = take(&mut rest)?;
        let mut count = 1;
        while !rest.is_empty() {
            let next = Stamp { number: first.number.checked_add(count as u64)?, ..first };
            take(&mut rest).filter(|(stamp, _)| *stamp == next)?;
            count += 1;
        }
        Some((first, Load { messages: count, bytes: message.len() - count * HEAD }))
    }

    /// Takes a message with the load that [`EventRun::measure`] has returned for it.
    pub(super) const fn new(records: Bytes, load: Load) -> Self {
        Self { records, next: 0, count: load.messages }
    }

    /// The mailbox capacity that the remaining events take.
    #[inline]
    #[must_use]
    pub const fn load(&self) -> Load {
        Load { messages: self.count, bytes: self.records.len() - self.next - self.count * HEAD }
    }

    /// Removes the next event. Returns it together with the buffer that it is a slice of.
    #[inline]
    pub fn next_event(&mut self) -> Option<(&[u8], &Bytes)> {
        let (_, event) = take(&mut &self.records[self.next..])?;
        self.next = self.next + HEAD + event.len();
        self.count -= 1;
        Some((event, &self.records))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::iter;

    use super::*;

    /// A message with one record for each `(feed, sequence number)`.
    fn message(stamps: &[(u64, u64)]) -> Bytes {
        let path = FeedPath { channel: ChannelId::DEFAULT, is_direct: true };
        let record = |&(feed, number): &(u64, u64)| {
            write(Stamp { run: Run(1), path, feed, number }, &[number as u8; 2])
        };
        stamps.iter().flat_map(record).collect()
    }

    #[test]
    fn a_run_yields_its_events_in_order_and_counts_the_remaining_ones() {
        let records = message(&[(1, 4), (1, 5), (1, 6)]);
        let (first, load) = EventRun::measure(&records).unwrap();
        let mut run = EventRun::new(records, load);
        assert_eq!(run.load(), load);
        assert_eq!((first.number, run.load()), (4, Load { messages: 3, bytes: 6 }));

        let events: Vec<_> = iter::from_fn(|| Some(run.next_event()?.0.to_vec())).collect();
        assert_eq!(events, [[4, 4], [5, 5], [6, 6]]);
        assert_eq!(run.load(), Load::default());
    }

    #[test]
    fn a_message_with_a_loss_another_feed_or_a_malformed_record_is_not_a_run() {
        let whole = message(&[(1, 4), (1, 5)]);
        let truncated = whole.slice(..whole.len() - 1);
        let stamps: [&[_]; 4] =
            [&[], &[(1, 4), (1, 6)], &[(1, 4), (2, 5)], &[(1, u64::MAX), (1, 0)]];
        for message in stamps.map(message).into_iter().chain([truncated]) {
            assert_eq!(EventRun::measure(&message), None);
        }
    }
}
