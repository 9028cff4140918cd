//! Fuzzes the receive order of one connection between the fast path and an event loop that may lag.

use std::collections::VecDeque;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;
use partisan_proto::ChannelId;
use partisan_proto::internals::driver::fast_path::{
    FOLLOWERS_MAX, Progress, ReceiveOrder, ReceivePath,
};
use partisan_proto::wire::{ControlMessage, Destination, Frame};

#[derive(Debug, Arbitrary)]
enum Step {
    /// A frame arrives. With `true`, the fast path declines it unless it is a plain message.
    Frame(Box<Frame>, bool),
    /// This many plain messages arrive.
    Messages(u8),
    /// The event loop handles up to eight frames.
    Handle(u8),
}

#[derive(Default)]
struct Harness {
    order: ReceiveOrder,
    /// The frames queued for the loop: each one's sequence number, and whether it is ordered.
    waiting: VecDeque<(u64, bool)>,
    handled: u64,
    /// The sequence number of the last handshake frame, and the connection's channel after it.
    handshake: (u64, Option<ChannelId>),
    /// How many consecutive plain messages went through the event loop.
    followers: usize,
}

/// Fuzzes the frame order on one connection. The invariants:
///
/// - No frame overtakes a message, a call or a signal.
/// - Only a lane's connection bypasses the event loop.
/// - Every wait for the event loop completes.
/// - Plain messages eventually return to the fast path.
pub fn order(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok((frames, channel)) = <(u8, u8)>::arbitrary(&mut data) else {
        return;
    };
    let handshake = (1 + u64::from(frames % 3), Some(ChannelId(channel % 4)));
    let mut harness = Harness { handshake, ..Harness::default() };
    harness.arrive(&Frame::Control(ControlMessage::Ping { id: 1 }), false);
    let message = Frame::App { destination: Destination::Inbox, payload: Bytes::new() };
    while !data.is_empty()
        && let Ok(step) = Step::arbitrary(&mut data)
    {
        match step {
            Step::Frame(frame, is_given_back) => harness.arrive(&frame, is_given_back),
            Step::Messages(count) => (0..count).for_each(|_| harness.arrive(&message, false)),
            Step::Handle(count) => (0..=count % 8).for_each(|_| _ = harness.handle_next()),
        }
    }
}

impl Harness {
    fn channel(&self) -> Option<ChannelId> {
        self.handshake.1.filter(|_| self.handled >= self.handshake.0)
    }

    fn handle_next(&mut self) -> bool {
        self.waiting.pop_front().inspect(|(number, _)| self.handled = *number).is_some()
    }

    fn arrive(&mut self, frame: &Frame, is_given_back: bool) {
        let path = loop {
            let progress = Progress { handled: self.handled, channel: self.channel() };
            let path = self.order.path(frame, || progress);
            let ReceivePath::Wait(number) = path else {
                break path;
            };
            assert!(self.handled < number, "the connection spins");
            while self.handled < number {
                assert!(self.handle_next(), "the connection waits forever");
            }
        };
        let is_lane = self.channel().is_some_and(|channel| channel != ChannelId::MEMBERSHIP);
        let is_free = is_lane && self.waiting.iter().all(|(_, is_ordered)| !is_ordered);
        assert!(is_free || path != ReceivePath::Fast, "{frame:?} overtakes");
        assert!(is_free || !self.order.is_clear());
        let is_plain = matches!(frame, Frame::App { .. });
        if is_plain && is_lane {
            assert_eq!(path == ReceivePath::Fast, is_free);
            self.followers = if is_free { 0 } else { self.followers + 1 };
            assert!(self.followers <= FOLLOWERS_MAX);
        } else if path == ReceivePath::Fast {
            self.followers = 0;
        }
        if path == ReceivePath::Loop || (is_given_back && !is_plain) {
            let is_ordered = matches!(
                frame,
                Frame::App { .. }
                    | Frame::Request { .. }
                    | Frame::Reply { .. }
                    | Frame::Signal(_)
                    | Frame::Reliable { .. }
                    | Frame::Newest { .. }
            );
            self.waiting.push_back((self.order.number(frame), is_ordered));
        }
    }
}
