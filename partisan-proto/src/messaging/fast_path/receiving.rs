//! Which way the frames of one connection take at the receiver.

use crate::types::ChannelId;
use crate::wire::{Frame, ProcessMessage};

/// At most this many frames in a row follow another one through the event loop only to keep their
/// order. Otherwise a long stream of messages would never get back to the fast path.
pub const FOLLOWERS_MAX: usize = 64;

/// Keeps the order of the frames of one connection.
///
/// Plain messages and the frames of calls take the fast path. All other frames go to the event
/// loop. Signals and acknowledged messages have an order with those of the fast path, so later
/// frames follow them through the loop until it has handled them. Control frames, broadcasts and
/// relayed messages have no such order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiveOrder {
    /// The handshake is over, and the connection is a lane for messages of applications.
    is_lane: bool,
    /// The number of the last frame that went to the loop.
    last: u64,
    /// The loop must have handled the frame with this number before the fast path is free; else 0.
    barrier: u64,
    followers: usize,
}

/// How far the event loop is with one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of the last frame that the loop has handled, with all its actions.
    pub handled: u64,
    /// The channel of the connection, if its handshake was over when the loop had handled that frame.
    pub channel: Option<ChannelId>,
}

/// The way of a frame that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceivePath {
    /// It goes to its mailbox or to the table of calls. A frame that these do not take goes to the
    /// event loop after all.
    Fast,
    /// It goes to the event loop, with a number from [`ReceiveOrder::number`].
    Loop,
    /// Ask again when the event loop has handled the frame with this number.
    Wait(u64),
}

impl ReceiveOrder {
    /// Whether [`ReceiveOrder::path`] says [`ReceivePath::Fast`] for a plain message, however far
    /// the event loop is.
    #[inline]
    #[must_use]
    pub const fn is_clear(&self) -> bool {
        self.is_lane && self.barrier == 0
    }

    /// The way of the next frame. `progress` is called only if the answer depends on it.
    #[inline]
    pub fn path(&mut self, frame: &Frame, progress: impl FnOnce() -> Progress) -> ReceivePath {
        if !matches!(frame, Frame::App { .. }) && !is_of_call(frame) {
            return ReceivePath::Loop;
        }
        if self.is_clear() {
            return ReceivePath::Fast;
        }
        let Progress { handled, channel } = progress();
        self.is_lane |= channel.is_some_and(|channel| channel != ChannelId::MEMBERSHIP);
        if !self.is_lane {
            // The last frame of the handshake may still wait for the loop. If none does, this frame
            // breaks the protocol, and the node decides what follows.
            let may_open = channel.is_none() && handled < self.last;
            return if may_open { ReceivePath::Wait(self.last) } else { ReceivePath::Loop };
        }
        if handled >= self.barrier {
            (self.barrier, self.followers) = (0, 0);
            ReceivePath::Fast
        } else if self.followers < FOLLOWERS_MAX {
            self.followers += 1;
            ReceivePath::Loop
        } else {
            ReceivePath::Wait(self.barrier)
        }
    }

    /// Numbers a frame that goes to the event loop, from 1 on.
    pub const fn number(&mut self, frame: &Frame) -> u64 {
        self.last += 1;
        if Self::is_ordered(frame) {
            self.barrier = self.last;
        }
        self.last
    }

    /// Numbers a run of acknowledged messages that go to the event loop together.
    pub const fn number_run(&mut self) -> u64 {
        self.last += 1;
        self.barrier = self.last;
        self.last
    }

    /// Whether a frame has an order with plain messages. A driver that collects plain messages
    /// delivers them before it passes on such a frame.
    #[must_use]
    pub const fn is_ordered(frame: &Frame) -> bool {
        frame.has_payload() && !matches!(frame, Frame::Relayed { .. } | Frame::Broadcast(_))
    }
}

/// Whether a frame is a request, an answer or the withdrawal of a request.
#[inline]
#[must_use]
pub fn is_of_call(frame: &Frame) -> bool {
    match frame {
        Frame::Request { .. } | Frame::Reply { .. } => true,
        Frame::Signal(message) => matches!(**message, ProcessMessage::Abandon { .. }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use bytes::Bytes;

    use super::ReceivePath::{Fast, Loop, Wait};
    use super::*;
    use crate::types::{MonitorId, Serial};
    use crate::wire::{ControlMessage, Destination};

    const PING: Frame = Frame::Control(ControlMessage::Ping { id: 1 });
    const LANE: Option<ChannelId> = Some(ChannelId::DEFAULT);

    fn signal() -> Frame {
        let monitor = MonitorId { owner: Serial(1), number: 1 };
        Frame::Signal(Box::new(ProcessMessage::DownSeen { monitor }))
    }

    /// The way of a plain message, which is numbered if it goes to the loop.
    fn message(order: &mut ReceiveOrder, handled: u64, channel: Option<ChannelId>) -> ReceivePath {
        let frame = Frame::App { destination: Destination::Inbox, payload: Bytes::new() };
        let path = order.path(&frame, || Progress { handled, channel });
        if path == Loop {
            order.number(&frame);
        }
        path
    }

    #[test]
    fn a_message_waits_for_the_last_frame_of_the_handshake() {
        let mut order = ReceiveOrder::default();
        assert_eq!(order.number(&PING), 1);
        assert_eq!(message(&mut order, 0, None), Wait(1));
        assert_eq!(message(&mut order.clone(), 1, None), Loop, "the handshake goes on");
        assert_eq!(message(&mut order.clone(), 1, Some(ChannelId::MEMBERSHIP)), Loop);
        assert_eq!(message(&mut order, 1, LANE), Fast);
        assert!(order.is_clear());
    }

    #[test]
    fn messages_follow_a_signal_and_each_other_but_pass_control_frames() {
        let mut order = ReceiveOrder::default();
        order.number(&PING);
        assert_eq!(message(&mut order, 0, LANE), Fast);
        assert_eq!(order.path(&signal(), || unreachable!()), Loop);
        assert_eq!(order.number(&signal()), 2);
        assert_eq!(message(&mut order, 1, LANE), Loop);
        assert_eq!(message(&mut order, 2, LANE), Loop, "the first message is not handled yet");
        assert_eq!(message(&mut order, 4, LANE), Fast);
    }

    #[test]
    fn a_long_stream_waits_for_the_loop_and_returns_to_the_fast_path() {
        let mut order = ReceiveOrder::default();
        order.number(&signal());
        assert!((0..FOLLOWERS_MAX).all(|_| message(&mut order, 0, LANE) == Loop));
        let last = FOLLOWERS_MAX as u64 + 1;
        assert_eq!(message(&mut order, last - 1, LANE), Wait(last));
        assert_eq!(message(&mut order, last, LANE), Fast);
    }
}
