//! The frames of one connection on the fast path and through an event loop of any speed.

use std::collections::VecDeque;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;
use partisan_proto::ChannelId;
use partisan_proto::messaging::fast_path::{FOLLOWERS_MAX, Progress, ReceiveOrder, ReceivePath};
use partisan_proto::wire::{ControlMessage, Destination, Frame};

#[derive(Debug, Arbitrary)]
enum Move {
    /// A frame arrives. With `true`, the fast path gives it back if it is no plain message.
    Frame(Box<Frame>, bool),
    /// This many plain messages arrive.
    Messages(u8),
    /// The event loop handles up to eight frames.
    Handle(u8),
}

#[derive(Default)]
struct Game {
    order: ReceiveOrder,
    /// The frames that wait for the loop: their numbers, and whether they must not be overtaken.
    waiting: VecDeque<(u64, bool)>,
    handled: u64,
    /// The handshake ends with the frame of this number, and the connection gets this channel.
    handshake: (u64, Option<ChannelId>),
    /// How many plain messages in a row went through the loop.
    followers: usize,
}

/// Any frames on one connection. None overtakes a message, a call or a signal, none passes the loop
/// outside of a lane, every wait ends, and plain messages get back to the fast path.
pub fn order(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok((frames, channel)) = <(u8, u8)>::arbitrary(&mut data) else {
        return;
    };
    let handshake = (1 + u64::from(frames % 3), Some(ChannelId(channel % 4)));
    let mut game = Game { handshake, ..Game::default() };
    game.arrive(&Frame::Control(ControlMessage::Ping { id: 1 }), false);
    let message = Frame::App { destination: Destination::Inbox, payload: Bytes::new() };
    while !data.is_empty()
        && let Ok(step) = Move::arbitrary(&mut data)
    {
        match step {
            Move::Frame(frame, is_given_back) => game.arrive(&frame, is_given_back),
            Move::Messages(count) => (0..count).for_each(|_| game.arrive(&message, false)),
            Move::Handle(count) => (0..=count % 8).for_each(|_| _ = game.handle_next()),
        }
    }
}

impl Game {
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
