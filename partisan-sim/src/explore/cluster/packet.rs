//! The packets that the nodes of an explored cluster exchange.

use std::fmt;

use bytes::{Bytes, BytesMut};
use partisan_proto::wire::{self, Decoded, Frame};

use super::task::Task;
use crate::picture::frame_name;

/// A connection identifier, assigned by the dialing side. The lowest bit is set in packets that the
/// accepting side sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link(u32);

impl Link {
    pub(super) const fn dialed(number: u32) -> Self {
        Self(number << 1)
    }

    /// Returns the identifier that the other side uses for the same connection.
    #[must_use]
    pub const fn other_end(self) -> Self {
        Self(self.0 ^ 1)
    }

    /// The number for [`Output::send_on`](crate::explore::Output::send_on).
    #[must_use]
    pub const fn number(self) -> u32 {
        self.0
    }
}

/// A message between two nodes, or from a node to itself.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Packet {
    /// The application performs a task.
    Do(Task),
    /// The node's timer fires.
    Wake,
    /// A node opens a connection.
    Dial(Link),
    /// The other node has accepted it.
    Accepted(Link),
    /// The connection was refused, because nothing listens at the address.
    Refused(Link),
    /// The connection attempt timed out.
    Unanswered(Link),
    /// An encoded frame.
    Frame(Link, Bytes),
    /// The other side closed the connection.
    Closed(Link),
    /// The connection broke.
    Broken(Link),
    /// What arrives instead of a lost dial.
    LostDial(Link),
    /// What arrives instead of any other lost packet.
    Lost(Link),
}

impl Packet {
    pub(super) fn frame(link: Link, frame: &Frame) -> Self {
        let mut buffer = Vec::new();
        wire::encode(frame, &mut buffer);
        Self::Frame(link, buffer.into())
    }
}

/// Decodes what [`Packet::frame`] encoded.
pub(super) fn decode(bytes: &Bytes) -> Frame {
    match wire::decode(&mut BytesMut::from(&bytes[..]), u32::MAX) {
        Ok(Decoded::Frame(frame)) => frame,
        other => panic!("a frame came back from the codec as {other:?}"),
    }
}

impl fmt::Debug for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Do(task) => write!(f, "{task}"),
            Self::Wake => f.write_str("wake up"),
            Self::Dial(link) => write!(f, "dial ({})", link.0 >> 1),
            Self::Accepted(link) => write!(f, "accepted ({})", link.0 >> 1),
            Self::Refused(link) => write!(f, "refused ({})", link.0 >> 1),
            Self::Unanswered(link) => write!(f, "no answer ({})", link.0 >> 1),
            Self::Frame(link, bytes) => {
                write!(f, "{} ({})", frame_name(&decode(bytes)), link.0 >> 1)
            }
            Self::Closed(link) => write!(f, "closed ({})", link.0 >> 1),
            Self::Broken(link) => write!(f, "broken ({})", link.0 >> 1),
            Self::LostDial(link) | Self::Lost(link) => write!(f, "nothing ({})", link.0 >> 1),
        }
    }
}
