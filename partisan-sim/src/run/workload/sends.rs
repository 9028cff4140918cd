//! The messages of a run that go from inbox to inbox.

use std::vec;

use partisan_proto::{ChannelId, Duration, Instant};

use super::{Load, Work, draw_pair};
use crate::draw::{Label, Stream};

/// How many random numbers each send consumes.
const DRAWS_PER_SEND: u64 = 7;

/// The sends of a run, ordered by time.
///
/// Only the order is stored, and each send is generated when it is due. There is one send per node
/// per second, so storing them would dominate the memory of a large cluster.
#[derive(Clone, Debug)]
pub(crate) struct Sends {
    stream: Stream,
    nodes: usize,
    channels: u8,
    span: Duration,
    left: vec::IntoIter<u32>,
}

impl Sends {
    /// The sends of a run with `nodes` nodes and `channels` channels that lasts for `span`.
    #[must_use]
    pub(crate) fn new(seed: u64, nodes: usize, channels: u8, span: Duration, load: Load) -> Self {
        let count = match load.sends() && nodes >= 2 {
            true => nodes * (span.as_secs() as usize).clamp(1, 100),
            false => 0,
        };
        let stream = Stream::new(seed, Label::Work, 0);
        let none = Vec::new().into_iter();
        let mut sends = Self { stream, nodes, channels, span, left: none };
        let mut order: Vec<_> = (0..count as u32).collect();
        order.sort_by_cached_key(|number| sends.time(&mut sends.stream_of(*number)));
        sends.left = order.into_iter();
        sends
    }

    /// The random stream, advanced to where the send with this index begins.
    fn stream_of(&self, number: u32) -> Stream {
        self.stream.clone().after(u64::from(number) * DRAWS_PER_SEND)
    }

    fn time(&self, stream: &mut Stream) -> Instant {
        Instant::ZERO + stream.span(Duration::ZERO, self.span)
    }

    fn draw(&self, stream: &mut Stream) -> (Instant, Work) {
        let at = self.time(stream);
        let (from, to) = draw_pair(stream, self.nodes);
        // No application messages are sent on the membership channel.
        let channel = ChannelId(1 + stream.below(usize::from(self.channels) - 1) as u8);
        let key = stream.below(4) as u64;
        let count = 1 + stream.below(5) as u32;
        let key = (!stream.one_in(3)).then_some(key);
        (at, Work::Send { from, to, channel, key, relay: false, count })
    }
}

impl Iterator for Sends {
    type Item = (Instant, Work);

    fn next(&mut self) -> Option<Self::Item> {
        let number = self.left.next()?;
        Some(self.draw(&mut self.stream_of(number)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.left.size_hint()
    }
}

impl ExactSizeIterator for Sends {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lazily_generated_sends_match_eagerly_generated_ones() {
        let sends = Sends::new(7, 40, 3, Duration::from_secs(20), Load::Traffic);
        assert_eq!(sends.len(), 800);

        let mut stream = sends.stream.clone();
        let mut in_a_row: Vec<_> = (0..800).map(|_| sends.draw(&mut stream)).collect();
        in_a_row.sort_by_key(|(at, _)| *at);
        assert_eq!(sends.collect::<Vec<_>>(), in_a_row);
    }

    #[test]
    fn there_are_no_sends_without_traffic_or_a_second_node() {
        let count = |nodes, load| Sends::new(7, nodes, 3, Duration::from_secs(20), load).len();
        assert_eq!((count(40, Load::None), count(40, Load::Broadcast)), (0, 0));
        assert_eq!((count(1, Load::Churn), count(2, Load::Churn)), (0, 40));
    }
}
