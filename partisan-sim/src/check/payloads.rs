//! The payloads of workload messages and broadcasts. Each carries its sender and a global sequence
//! number, so that checkers can verify its delivery.

use bytes::{Buf, BufMut, Bytes};
use partisan_proto::ChannelId;

use crate::draw::mix;
use crate::world::World;

/// The payload of a workload message, with the metadata that checkers need to verify its delivery.
#[doc(alias = "message payload")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The number of the sender.
    pub from: u32,
    /// The number of the receiver.
    pub to: u32,
    /// The sender's start count when it sent the message.
    pub life: u32,
    /// The channel on which it was sent.
    pub channel: ChannelId,
    /// The ordering key with which it was sent.
    pub key: Option<u64>,
    /// Whether other nodes may relay it.
    pub relay: bool,
    /// A global sequence number, higher than that of every earlier message from any node.
    pub number: u64,
}

const MAGIC: u32 = 0x5354_4d50;
/// The first bytes of a long message, before its stamp.
const LONG: &[u8] = b"LONG";
const STAMP_LEN: usize = 42;
const KEYED: u8 = 1;
const RELAY: u8 = 2;

impl Stamp {
    /// The stamp of the next message of a world.
    pub(crate) fn next(
        world: &mut World,
        (from, to): (usize, usize),
        (channel, key, relay): (ChannelId, Option<u64>, bool),
    ) -> Self {
        let life = world.hosts()[from].starts();
        let number = world.next_message();
        Self { from: from as u32, to: to as u32, life, channel, key, relay, number }
    }

    /// Encodes the stamp at the start of a message with `length` bytes.
    pub(crate) fn write_long(&self, length: usize) -> Bytes {
        let mut out = [LONG, &self.write()].concat();
        out.resize(length.max(out.len()), 0);
        out.into()
    }

    /// Like [`Stamp::read`], but for long messages too.
    #[must_use]
    pub(crate) fn read_any(bytes: &[u8]) -> Option<Self> {
        match bytes.strip_prefix(LONG) {
            Some(rest) => Self::read(rest.get(..STAMP_LEN)?),
            None => Self::read(bytes),
        }
    }

    /// Encodes the stamp with a checksum.
    #[must_use]
    pub(crate) fn write(&self) -> Bytes {
        let mut out = Vec::with_capacity(STAMP_LEN);
        out.put_u32(MAGIC);
        out.put_u32(self.from);
        out.put_u32(self.to);
        out.put_u32(self.life);
        out.put_u8(self.channel.0);
        let keyed = if self.key.is_some() { KEYED } else { 0 };
        out.put_u8(keyed | if self.relay { RELAY } else { 0 });
        out.put_u64(self.key.unwrap_or(0));
        out.put_u64(self.number);
        out.put_u64(checksum(&out));
        out.into()
    }

    /// Decodes a stamp; `None` if the bytes are not a valid stamp.
    #[must_use]
    pub(crate) fn read(mut bytes: &[u8]) -> Option<Self> {
        // The checksum fills the last 8 bytes, and covers all bytes before them.
        let sum = checksum(bytes.get(..STAMP_LEN - 8)?);
        if bytes.len() != STAMP_LEN || bytes.get_u32() != MAGIC {
            return None;
        }
        let from = bytes.get_u32();
        let to = bytes.get_u32();
        let life = bytes.get_u32();
        let channel = ChannelId(bytes.get_u8());
        let flags = bytes.get_u8();
        let key = bytes.get_u64();
        let number = bytes.get_u64();
        let key = (flags & KEYED != 0).then_some(key);
        let relay = flags & RELAY != 0;
        (bytes.get_u64() == sum).then_some(Self { from, to, life, channel, key, relay, number })
    }

    /// Whether the bytes look like a stamp but are corrupted.
    #[doc(alias = "is_corrupted")]
    #[must_use]
    pub(crate) fn is_spoilt(bytes: &[u8]) -> bool {
        let looks_like_stamp = bytes.len() == STAMP_LEN || bytes.starts_with(&MAGIC.to_be_bytes());
        looks_like_stamp && !is_library_message(bytes) && Self::read(bytes).is_none()
    }
}

/// Whether a payload has the prefix of the library's own messages, whose length may match a stamp.
const fn is_library_message(bytes: &[u8]) -> bool {
    matches!(bytes, [0xFF, _, _, 1, 0x9D, 0xC4, 0xE7, 0xB1, ..])
}

fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte)))
}

/// The payload of a workload broadcast, with the metadata that checkers need to verify it.
#[doc(alias = "broadcast payload")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The number of the sender.
    pub from: u32,
    /// A global sequence number, higher than that of every earlier message from any node.
    pub number: u64,
}

const NOTICE_HEADER_LEN: usize = 16;

impl Notice {
    /// The first bytes of each notice.
    pub const MAGIC: [u8; 4] = *b"NOTE";

    /// Encodes the notice: a header, and after it text whose length and content are derived from
    /// the number. Most texts are short. Some are as long as several packets.
    #[must_use]
    pub fn write(&self) -> Bytes {
        let random = mix(mix(u64::from(self.from)) ^ self.number);
        let max_length = if random.is_multiple_of(16) { 1 << 14 } else { 1 << 7 };
        let length = 8 + (random >> 32) as usize % max_length;
        let mut out = Vec::with_capacity(NOTICE_HEADER_LEN + length);
        out.put_slice(&Self::MAGIC);
        out.put_u32(self.from);
        out.put_u64(self.number);
        let text = (0_u64..).flat_map(|n| mix(random ^ n).to_be_bytes());
        out.extend(text.take(length));
        out.into()
    }

    /// Decodes a notice; `None` if the bytes are not a complete and unchanged notice.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let mut header = bytes.strip_prefix(&Self::MAGIC)?;
        if bytes.len() < NOTICE_HEADER_LEN {
            return None;
        }
        let notice = Self { from: header.get_u32(), number: header.get_u64() };
        (notice.write() == bytes).then_some(notice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_notice_is_rejected() {
        for number in 0..200 {
            let notice = Notice { from: 3, number };
            let bytes = notice.write();
            assert_eq!(Notice::read(&bytes), Some(notice));

            let place = (number % bytes.len() as u64) as usize;
            let mut changed = bytes.to_vec();
            changed[place] ^= 1;
            assert_eq!(Notice::read(&changed), None, "byte {place} of {number}");
            assert_eq!(Notice::read(&bytes[..bytes.len() - 1]), None);
        }
    }
}
