//! The form in which a publication travels to a courier.
//!
//! ```text
//! 0x70 run[8] channel:u8 is_direct:u8 feed:u64 number:u64 length:u32 event[length]
//! ```
//!
//! Numbers are little-endian. The event is what subscribers get. A message has one record or several,
//! so a run of publications costs one frame and one entry in the mailbox of the courier. The head is
//! written by hand, since serde takes a tenth of the time of a publication for it.

use bytes::Bytes;

use super::news::{Run, Stamp, Way};
use crate::types::ChannelId;

/// The length of all that precedes the event, in bytes.
pub(in crate::processes) const HEAD: usize = 31;
/// The first byte. No [`CourierNews`](super::news::CourierNews) begins with it.
const MARK: u8 = 0x70;

pub(super) fn write(stamp: Stamp, event: &[u8]) -> Bytes {
    [&head(stamp, event.len()), event].concat().into()
}

#[inline]
pub(super) fn head(Stamp { run, way, feed, number }: Stamp, length: usize) -> [u8; HEAD] {
    let mut head = [MARK; HEAD];
    head[1..9].copy_from_slice(&run.0.to_le_bytes());
    (head[9], head[10]) = (way.channel.0, way.is_direct.into());
    head[11..19].copy_from_slice(&feed.to_le_bytes());
    head[19..27].copy_from_slice(&number.to_le_bytes());
    head[27..].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
    head
}

/// Removes the first record of a message, and returns its stamp and its event. `None` if the message
/// does not begin with a whole record.
#[inline]
pub(super) fn take<'a>(message: &mut &'a [u8]) -> Option<(Stamp, &'a [u8])> {
    let (head, rest) = message.split_first_chunk::<HEAD>().filter(|(head, _)| head[0] == MARK)?;
    let number_at = |at: usize| head[at..].first_chunk().copied().map(u64::from_le_bytes);
    let way = Way { channel: ChannelId(head[9]), is_direct: head[10] != 0 };
    let stamp =
        Stamp { run: Run(number_at(1)?), way, feed: number_at(11)?, number: number_at(19)? };
    let length = usize::try_from(u32::from_le_bytes(*head.last_chunk()?)).ok()?;
    let event;
    (event, *message) = rest.split_at_checked(length)?;
    Some((stamp, event))
}
