//! Decides whether a received frame takes the fast path or goes through the event loop.

use crate::types::ChannelId;
use crate::wire::{Destination, Frame, ProcessMessage, ServerAt};

/// The maximum number of consecutive frames that are diverted through the event loop only to
/// preserve order. Without a limit, a continuous stream would never return to the fast path.
pub const FOLLOWERS_MAX: usize = 64;

/// Keeps the order of the frames of one connection.
///
/// Plain messages and call frames take the fast path, and all other frames go to the event loop.
/// Signals and acknowledged messages must not be overtaken, so later frames follow them through the
/// loop until it has handled them. Control frames, broadcasts and relayed messages may be
/// overtaken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiveOrder {
    /// Whether the handshake is complete and the connection carries application messages.
    is_lane: bool,
    /// The sequence number of the last frame that went to the loop.
    last: u64,
    /// The fast path is blocked until the loop has handled this frame. 0 if it is not blocked.
    barrier: u64,
    followers: usize,
}

/// The event loop's progress on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of the last frame that the loop has handled, with all its actions.
    pub handled: u64,
    /// The connection's channel, or `None` if the handshake was still incomplete after that frame.
    pub channel: Option<ChannelId>,
}

/// The path that a received frame takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceivePath {
    /// Directly to its mailbox or to the call table. If these do not accept it, it falls back to
    /// the event loop.
    Fast,
    /// It goes to the event loop, with a number from [`ReceiveOrder::number`].
    Loop,
    /// Ask again when the event loop has handled the frame with this number.
    Wait(u64),
}

impl ReceiveOrder {
    /// Whether [`ReceiveOrder::path`] returns [`ReceivePath::Fast`] for a plain message, regardless
    /// of the event loop's progress.
    #[inline]
    #[must_use]
    pub const fn is_clear(&self) -> bool {
        self.is_lane && self.barrier == 0
    }

    /// Chooses the path of the next frame. `progress` is called only if the result depends on it.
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
            // This frame can race with the last handshake frame, which may still be queued for the
            // loop. If nothing is queued, it violates the protocol, which the node handles.
            let may_open = channel.is_none() && handled < self.last;
            return if may_open { ReceivePath::Wait(self.last) } else { ReceivePath::Loop };
        }

        // The fast path is safe once the loop has handled the barrier frame. Until then, a few
        // frames may follow it through the loop, which keeps them in order, and the rest wait.
        if handled >= self.barrier {
            self.barrier = 0;
            self.followers = 0;
            ReceivePath::Fast
        } else if self.followers < FOLLOWERS_MAX {
            self.followers += 1;
            ReceivePath::Loop
        } else {
            ReceivePath::Wait(self.barrier)
        }
    }

    /// Assigns the next sequence number, starting at 1, to a frame that goes to the event loop.
    pub const fn number(&mut self, frame: &Frame) -> u64 {
        self.last += 1;
        if Self::is_ordered(frame) {
            self.barrier = self.last;
        }
        self.last
    }

    /// Assigns one sequence number to a run: consecutive acknowledged messages that go to the event
    /// loop as a batch.
    pub const fn number_run(&mut self) -> u64 {
        self.last += 1;
        self.barrier = self.last;
        self.last
    }

    /// Whether a frame must stay in order with plain messages. A driver that batches plain messages
    /// must deliver them before it forwards such a frame.
    #[must_use]
    pub const fn is_ordered(frame: &Frame) -> bool {
        frame.has_payload() && !matches!(frame, Frame::Relayed { .. } | Frame::Broadcast(_))
    }
}

/// Whether a frame must go to the event loop while its node [is starting](crate::Node::is_starting),
/// because the node may hold it, or the request that it withdraws.
#[must_use]
pub fn may_be_held(frame: &Frame) -> bool {
    match frame {
        Frame::App { destination, .. } => matches!(destination, Destination::Name(_)),
        Frame::Request { header, .. } => !matches!(header.to, ServerAt::Process(_)),
        frame => matches!(frame, Frame::Signal(_)),
    }
}

/// Whether a frame belongs to a call: a request, a reply or a cancellation.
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

    /// Returns the path of a plain message, and assigns it a sequence number if it goes to the
    /// loop.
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
        // The signal is frame 2, so the next two messages become the frames 3 and 4.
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
