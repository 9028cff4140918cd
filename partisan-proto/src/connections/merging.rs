//! Merges publications that arrive interleaved across many topics.
//!
//! A buffer, a mailbox entry and a wake-up cost more than the rest of a delivery. A sender pays for
//! them once for consecutive publications to one topic: see [`RecordFrame`](super::RecordFrame). With
//! many topics in turn, only the receiver can find the publications that belong together.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use crate::interface::declaration::is_publication;
use crate::wire::{Frames, ProcessAt, peek_process_message};

/// The publications that a connection has received and not yet delivered.
///
/// They keep their read buffers allocated, so a driver holds them only while the socket has more
/// data. It must deliver them before it handles a frame that [`Self::take_from`] leaves.
#[derive(Debug, Default)]
pub struct PublicationMerger {
    /// The frames, still in their read buffers.
    reads: Vec<Bytes>,
    messages: Vec<Message>,
}

/// Where in [`PublicationMerger::reads`] the payload of one frame is.
#[derive(Clone, Copy, Debug)]
struct Message {
    forwarder: ProcessAt,
    start: usize,
    length: u32,
    read: u32,
}

impl PublicationMerger {
    /// Whether it holds no publication.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Takes the short publications at the front of `frames`, and returns the number of their frames
    /// and of their bytes. An empty merger takes them only if the first two are for different
    /// forwarders, so that other traffic is neither copied nor delayed.
    #[inline]
    pub fn take_from(&mut self, frames: &mut Frames) -> (usize, usize) {
        if frames.is_at_message() { self.take_all(frames) } else { (0, 0) }
    }

    fn take_all(&mut self, frames: &mut Frames) -> (usize, usize) {
        if self.is_empty() && !is_interleaved(frames.undecoded()) {
            return (0, 0);
        }

        let held = self.messages.len();
        let read = self.reads.len() as u32;
        let bytes = frames.undecoded();
        let mut end = 0;
        while let Some((forwarder, payload)) = peek_publication(&bytes[end..]) {
            let length = payload.len() as u32;
            self.messages.push(Message { forwarder, start: end + payload.start, length, read });
            end += payload.end;
        }

        if end > 0 {
            self.reads.push(frames.split_undecoded(end));
        }
        (self.messages.len() - held, end)
    }

    /// Offers the publications for each forwarder to `try_deliver`, in order, and merged into buffers
    /// of at most [`Frames::RUN_BYTES_MAX`] bytes.
    ///
    /// Once that returns `false` for a forwarder, `on_refused` gets the rest of its messages as they
    /// have arrived. So a small mailbox misses no more than without merging, and a message that only
    /// looks like a publication stays intact.
    pub fn drain(
        &mut self,
        mut try_deliver: impl FnMut(ProcessAt, Bytes) -> bool,
        mut on_refused: impl FnMut(ProcessAt, Bytes),
    ) {
        let Self { reads, messages } = self;
        let payload = |it: &Message| &reads[it.read as usize][it.start..][..it.length as usize];

        messages.sort_by_key(|message| message.forwarder.serial);
        for mut rest in messages.chunk_by(|one, other| one.forwarder == other.forwarder) {
            while let [Message { forwarder, .. }, ..] = *rest {
                let (count, bytes) = first_run(rest);
                let mut merged = Vec::with_capacity(bytes);
                rest[..count].iter().for_each(|it| merged.extend_from_slice(payload(it)));
                if !try_deliver(forwarder, merged.into()) {
                    break;
                }
                rest = &rest[count..];
            }
            for message in rest {
                on_refused(message.forwarder, Bytes::copy_from_slice(payload(message)));
            }
        }

        reads.clear();
        messages.clear();
    }
}

/// Whether the first two frames are publications for different forwarders.
#[inline]
fn is_interleaved(frames: &[u8]) -> bool {
    peek_publication(frames).is_some_and(|(first, payload)| {
        peek_publication(&frames[payload.end..]).is_some_and(|(second, _)| second != first)
    })
}

/// The forwarder and the payload of the first frame, if that holds publications and fits into a run.
#[inline]
fn peek_publication(frames: &[u8]) -> Option<(ProcessAt, Range<usize>)> {
    let (forwarder, payload) = peek_process_message(frames)?;
    let is_short = payload.len() <= Frames::RUN_BYTES_MAX;
    (is_short && is_publication(&frames[payload.clone()])).then_some((forwarder, payload))
}

/// How many of these messages fit into one run, and the sum of their lengths.
fn first_run(messages: &[Message]) -> (usize, usize) {
    let mut bytes = 0;
    for (count, message) in messages.iter().enumerate() {
        if bytes + message.length as usize > Frames::RUN_BYTES_MAX {
            return (count, bytes);
        }
        bytes += message.length as usize;
    }
    (messages.len(), bytes)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, Serial};
    use crate::wire::{Destination, Frame, encode};

    /// The length of the bytes that [`publication`] puts before the event.
    const HEAD: usize = 39;

    /// A frame for the process `serial` that looks like a publication, and ends in `event`.
    fn publication(serial: u64, event: &[u8]) -> Frame {
        message(serial, &[&[0x70; 31], &b"\xffte\x01\x9d\xc4\xe7\xb1"[..], event].concat())
    }

    fn message(serial: u64, payload: &[u8]) -> Frame {
        let at = ProcessAt { birth: Incarnation(1 << 40), serial: Serial(serial) };
        Frame::App { destination: Destination::Process(at), payload: payload.to_vec().into() }
    }

    fn read(frames: &[Frame]) -> Frames {
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| encode(frame, &mut bytes));
        Frames::take(&mut BytesMut::from(&bytes[..]), 1 << 20)
    }

    /// Drains a merger. Returns the receiver and the payload of what `accepts` took, then of the rest.
    fn drained(
        merger: &mut PublicationMerger,
        mut accepts: impl FnMut() -> bool,
    ) -> [Vec<(u64, Bytes)>; 2] {
        let mut delivered = Vec::new();
        let mut refused = Vec::new();
        let deliver = |to: ProcessAt, merged| {
            let is_accepted = accepts();
            delivered.extend(is_accepted.then_some((to.serial.0, merged)));
            is_accepted
        };
        merger.drain(deliver, |to, payload| refused.push((to.serial.0, payload)));
        assert!(merger.is_empty() && merger.reads.is_empty());
        [delivered, refused]
    }

    #[test]
    fn merging_begins_only_at_two_publications_for_different_forwarders() {
        let long = vec![0; Frames::RUN_BYTES_MAX];
        let first = || publication(7, b"1");
        for second in [first(), message(8, b"plain"), publication(8, &long)] {
            let mut frames = read(&[first(), second]);
            assert_eq!(PublicationMerger::default().take_from(&mut frames), (0, 0));
            assert_eq!(frames.count(), 2);
        }
    }

    #[test]
    fn the_publications_of_several_reads_are_merged_up_to_the_next_other_frame() {
        let mut merger = PublicationMerger::default();
        // The frames are for two forwarders, the processes 8 and 9.
        let mut first = read(&[publication(9, b"a"), publication(8, b"b")]);
        let mut second = read(&[publication(9, b"c"), message(9, b"plain"), publication(9, b"d")]);
        let frames_taken = [&mut first, &mut second].map(|it| merger.take_from(it).0);
        assert_eq!(frames_taken, [2, 1]);
        assert_eq!(first.count(), 0);
        assert_eq!(second.count(), 2, "the plain message stays, and so does what follows it");

        let [delivered, refused] = drained(&mut merger, || true);
        let events = |merged: &Bytes| Vec::from_iter(merged.chunks(HEAD + 1).map(|it| it[HEAD]));
        let found = Vec::from_iter(delivered.iter().map(|(to, merged)| (*to, events(merged))));
        assert_eq!(found, [(8, b"b".to_vec()), (9, b"ac".to_vec())]);
        assert_eq!(refused, []);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn each_forwarder_gets_its_bytes_in_order_and_refused_messages_keep_their_bounds(
            lengths in proptest::collection::vec((0..3_u64, 0..9_000_usize), 0..12),
            accepted in any::<u16>(),
        ) {
            let events = [(0, 1), (1, 1)].into_iter().chain(lengths).zip(0..);
            let sent = Vec::from_iter(events.map(|((to, length), n)| publication(to, &vec![n; length])));
            let mut merger = PublicationMerger::default();
            prop_assert_eq!(merger.take_from(&mut read(&sent)).0, sent.len());

            let mut offers = (0..).map(|bit| accepted >> bit & 1 == 1);
            let [delivered, refused] = drained(&mut merger, || offers.next().unwrap());
            prop_assert!(delivered.iter().all(|(_, merged)| merged.len() <= Frames::RUN_BYTES_MAX));
            prop_assert!(refused.iter().all(|(to, payload)| sent.contains(&message(*to, payload))));
            for serial in 0..3 {
                let arrived = delivered.iter().chain(&refused).filter(|(to, _)| *to == serial);
                let expected = sent.iter().filter_map(|frame| match frame {
                    Frame::App { payload, .. } if *frame == message(serial, payload) => Some(payload),
                    _ => None,
                });
                prop_assert!(arrived.flat_map(|(_, payload)| payload).eq(expected.flatten()));
            }
        }
    }
}
