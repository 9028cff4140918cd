//! Tests of the components, and of one server. The simulator tests many servers with faults.

mod distant;
mod encoding;
mod goodbyes;
mod patterns;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use core::ops::Range;

use bytes::Bytes;

use super::TopicEvent::{Ended, Gap, Message, Missed};
use super::absent::{Absence, Absent, Loss, MAX_ABSENT};
use super::audiences::{Audiences, SWEEP_STEP};
use super::buffers::RelayBuffers;
use super::forwarder::{Forwarder, MAX_FEEDS, MAX_GONE};
use super::interests::Interests;
use super::messages::{
    Batch, Details, FIRST_EPOCH, FeedPath, ForwarderMessage, Link, Run, ServerMessage, Stamp,
};
use super::peer::{Path, Peer};
use super::progress::{Obstacle, Progress};
use super::reorder::MAX_REORDER_BYTES;
use super::subscriptions::Subscriptions;
use super::*;
use crate::interface::{Lane, Signal};
use crate::processes::behaviour::{Caller, ServerProcess, ServerRef};
use crate::processes::description::Payload;
use crate::processes::testing::{Bench, assert_golden, process};
use crate::processes::{Actor, Effect, Input, Solo};
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{CallError, Duration, Failure, Incarnation, Instant, NodeId, Serial, read_flat};

const CHANNEL: ChannelId = ChannelId::DEFAULT;

fn topic(text: impl ToString) -> TopicName {
    TopicName::new(&text.to_string()).unwrap()
}

fn stamp(feed: u64, number: u64) -> Stamp {
    Stamp {
        run: Run::default(),
        path: FeedPath { channel: ChannelId(1), is_direct: true },
        feed,
        number,
    }
}

/// The copy that a driver sends.
fn publication(stamp: Stamp, message: &impl Serialize) -> Bytes {
    let mut draft = Draft::default();
    draft.write(&topic("t"), message).unwrap();
    draft.copies.push((process(1, 1), stamp));
    draft.send(|_, _| false)[0].1.concat().into()
}

#[test]
fn shared_copies_have_the_same_bytes_and_one_buffer() {
    let message = "x".repeat(1_000);
    let mut draft = Draft::default();
    draft.write(&topic("t"), &message).unwrap();
    draft.copies.extend([1, 2].map(|number| (process(number, 1), stamp(7, number))));

    let copies = Vec::from_iter(draft.take_shared().map(|(_, parts)| parts));
    for ([start, rest], number) in copies.iter().zip(1..) {
        assert_eq!([&start[..], rest].concat(), publication(stamp(7, number), &message));
        assert!(crate::interface::declaration::is_publication(start));
        assert_eq!(rest.as_ptr(), copies[0][1].as_ptr());
    }
    assert_eq!(copies.len(), 2);
}

/// A forwarder on node 1 whose subscribers have the serials 7, 8 and so on.
struct Delivery {
    forwarder: Forwarder,
    bench: Bench,
}

impl Delivery {
    fn new(subscribers: &[WhenFull]) -> Self {
        let mut delivery =
            Self { forwarder: Forwarder::new(process(1, 2), topic("t")), bench: Bench::new() };
        for (serial, when_full) in (7..).zip(subscribers) {
            delivery.send(1, &ForwarderMessage::Add(Serial(serial), *when_full));
        }
        delivery
    }

    fn send(&mut self, node: u64, message: &ForwarderMessage) {
        self.put(node, message.write());
    }

    /// Delivers a publication from node 2, whose content is its own sequence number.
    fn publish(&mut self, feed: u64, number: u64) {
        self.put(2, publication(stamp(feed, number), &number));
    }

    fn put(&mut self, node: u64, payload: Bytes) {
        let from = NodeId::from_u64(node);
        self.bench.handle(&mut self.forwarder, Input::Message { from, channel: CHANNEL, payload });
    }

    /// Takes the payloads that the forwarder has sent as [`Effect::Send`].
    fn sent(&mut self) -> Vec<Bytes> {
        let sends = self.bench.effects.extract_if(.., |effect| matches!(effect, Effect::Send(_)));
        let payload =
            |effect| if let Effect::Send(send) = effect { Some(send.payload) } else { None };
        sends.filter_map(payload).collect()
    }

    /// Takes the events that a subscriber has received.
    fn events(&mut self, serial: u64) -> Vec<TopicEvent<u64>> {
        self.bench.take(serial).iter().map(|it| TopicEvent::read(&it.payload).unwrap().1).collect()
    }
}

#[test]
fn a_slow_subscriber_blocks_nobody_and_learns_how_many_messages_it_missed() {
    let mut delivery = Delivery::new(&[WhenFull::Miss; 2]);
    delivery.bench.full.insert(Serial(7));
    (0..3).for_each(|number| delivery.publish(1, number));
    assert!(!delivery.forwarder.is_full());
    assert_eq!(delivery.events(8), [0, 1, 2].map(Message));

    delivery.bench.full.clear();
    delivery.bench.fire(&mut delivery.forwarder);
    assert_eq!(delivery.events(7), [Missed(3)], "it needs no later publication");
    let lost = ServerMessage::Lost { topic: topic("t"), missed: 3, gaps: 0 };
    assert_eq!(delivery.sent().last(), Some(&lost.write()));

    delivery.publish(1, 3);
    assert_eq!(delivery.events(7), [Message(3)]);
}

#[test]
fn a_subscriber_can_opt_into_backpressure_on_its_forwarder() {
    let mut delivery = Delivery::new(&[WhenFull::Wait]);
    delivery.publish(1, 0);

    // Publication 1 is lost, and 2 arrives while the mailbox is full.
    delivery.bench.full.insert(Serial(7));
    delivery.publish(1, 2);
    delivery.bench.fire(&mut delivery.forwarder);
    delivery.bench.fire(&mut delivery.forwarder);
    assert!(delivery.forwarder.is_full());

    delivery.bench.full.clear();
    delivery.bench.fire(&mut delivery.forwarder);
    assert!(!delivery.forwarder.is_full());
    assert_eq!(delivery.events(7), [Message(0), Missed(1), Message(2)]);
}

#[test]
fn a_forwarder_resumes_in_the_middle_of_a_run_of_publications() {
    let mut delivery = Delivery::new(&[WhenFull::Wait, WhenFull::Miss]);
    let run = [0, 1, 3].map(|number| publication(stamp(1, number), &number)).concat();
    assert_eq!(delivery.forwarder.describe().meanings(Payload::Message(&run)).len(), 3);

    delivery.bench.full.insert(Serial(7));
    delivery.put(2, run.into());
    delivery.bench.fire(&mut delivery.forwarder);
    assert_eq!((delivery.events(7), delivery.events(8)), (vec![], vec![Message(0)]));

    delivery.bench.full.clear();
    delivery.bench.fire(&mut delivery.forwarder);
    delivery.bench.fire(&mut delivery.forwarder);
    assert_eq!(delivery.events(7), [Message(0), Message(1), Missed(1), Message(3)]);
    assert_eq!(delivery.events(8), [Message(1), Missed(1), Message(3)]);

    // A truncated publication is dropped.
    let whole = publication(stamp(1, 4), &4_u64);
    (0..whole.len()).for_each(|cut| delivery.put(2, whole.slice(..cut)));
    assert_eq!((delivery.forwarder.is_full(), delivery.events(7)), (false, vec![]));
}

#[test]
fn a_lagging_subscriber_gets_copies_that_do_not_pin_the_whole_message() {
    let mut delivery = Delivery::new(&[WhenFull::Miss; 2]);
    // Subscriber 7 misses a publication, and so lags. Subscriber 8 keeps up.
    delivery.bench.full.insert(Serial(7));
    delivery.publish(1, 0);
    delivery.bench.full.clear();

    let run: Vec<_> = (1..100).map(|number| publication(stamp(1, number), &number)).collect();
    let message = Bytes::from(run.concat());
    delivery.put(2, message.clone());

    // Counts the events that point into the memory of the message.
    let is_slice = |offer: &&_| {
        let crate::processes::Offer { payload, .. } = offer;
        message.as_ptr_range().contains(&payload.as_ptr())
    };
    let slices = [7, 8].map(|serial| delivery.bench.take(serial).iter().filter(is_slice).count());
    assert_eq!(slices, [0, 99]);
}

#[test]
fn a_node_is_skipped_after_seven_polls_without_progress() {
    let mut progress = Progress::default();
    let lane = crate::types::ConnectionId::dialled(1);
    let at = |millis| Instant::ZERO + Duration::from_millis(millis);
    let mut poll = |now, idle_since, when_full| {
        let lane = Some((lane, at(idle_since)));
        progress.poll_stall(
            at(now),
            Rtt::default(),
            when_full,
            Obstacle { lane, unseen_bytes: 0, has_waited: true },
        )
    };
    let miss = Some(WhenFull::Miss);

    // Times are in milliseconds, and the poll interval is 100 ms.
    assert_eq!((0..800).find(|now| poll(*now, 0, miss)), Some(700));
    assert!(!poll(800, 0, Some(WhenFull::Wait)) && !poll(800, 0, None));
    assert!(!poll(900, 900, miss), "the lane has written");
    assert!(!poll(60_000, 900, miss), "the publisher itself was stalled");
}

#[test]
fn sequence_numbers_reveal_losses_and_late_publications_are_dropped() {
    let mut delivery = Delivery::new(&[WhenFull::Miss]);

    // Each pair is a feed and a sequence number. Feed 2 replaces feed 1.
    for publications in [&[(1, 0), (1, 3)][..], &[(1, 2), (1, 3), (2, 1)]] {
        publications.iter().for_each(|(feed, number)| delivery.publish(*feed, *number));
        // The wait for the missing ones times out.
        delivery.bench.fire(&mut delivery.forwarder);
    }
    delivery.publish(1, 4);
    assert_eq!(delivery.events(7), [Message(0), Missed(2), Message(3), Missed(1), Message(1)]);

    // The watermark reveals the loss of 2 to 5. Its duplicate adds nothing.
    for _ in 0..2 {
        delivery.send(2, &ForwarderMessage::Watermark(stamp(2, 6)));
    }
    delivery.bench.fire(&mut delivery.forwarder);
    assert_eq!(delivery.events(7), [Missed(4)]);
}

#[test]
fn out_of_order_publications_are_reordered_in_a_bounded_buffer() {
    let mut delivery = Delivery::new(&[WhenFull::Miss]);
    delivery.send(2, &ForwarderMessage::Watermark(stamp(1, 3)));
    [3, 1, 3, 0, 2].into_iter().for_each(|number| delivery.publish(1, number));
    assert_eq!(delivery.events(7), [0, 1, 2, 3].map(Message));

    // Number 4 is missing. The third large publication overflows the buffer, which ends the wait.
    let long = vec![0_u8; MAX_REORDER_BYTES / 3];
    for (number, delivered) in [(5, 0), (6, 0), (7, 4)] {
        delivery.put(2, publication(stamp(1, number), &long));
        assert_eq!(delivery.bench.take(7).len(), delivered);
    }
}

#[test]
fn only_a_publication_that_precedes_a_subscription_of_its_topic_may_be_missed() {
    let mut audiences = Audiences::default();
    audiences.set(process(2, 1), topic("known"), Some(Serial(9)));
    for name in ["known", "unknown"] {
        audiences.begin(&topic(name), CHANNEL, &mut Draft::default());
    }

    for (node, name) in [(3, "other"), (4, "known"), (5, "unknown")] {
        audiences.set(process(node, 1), topic(name), Some(Serial(9)));
    }

    let missed = [2, 3, 4, 5].map(|node| audiences.may_have_missed(process(node, 1)));
    assert_eq!(missed, [false, false, true, true]);
}

#[test]
fn late_publications_of_an_exited_server_are_dropped_until_its_tombstone_is_evicted() {
    let mut delivery = Delivery::new(&[WhenFull::Miss]);
    [0, 4].into_iter().for_each(|number| delivery.publish(1, number));
    delivery.bench.fire(&mut delivery.forwarder);
    delivery.send(1, &ForwarderMessage::Gone(Run::default()));
    assert_eq!(delivery.events(7), [Message(0), Missed(3), Message(4)]);

    // `MAX_GONE` more servers with a feed exit, and the last one evicts the tombstone.
    for run in (1..=MAX_GONE as u64).map(Run) {
        delivery.send(1, &ForwarderMessage::Gone(Run(!run.0)));
        delivery.publish(1, 2);
        assert_eq!(delivery.events(7), [], "a server without a feed does not count");
        delivery.send(2, &ForwarderMessage::Watermark(Stamp { run, ..stamp(1, 0) }));
        delivery.send(1, &ForwarderMessage::Gone(run));
    }

    delivery.publish(1, 5);
    assert_eq!(delivery.events(7), [Gap, Message(5)]);
}

#[test]
fn a_forwarder_accepts_commands_only_from_its_own_node() {
    let mut delivery = Delivery::new(&[WhenFull::Miss]);

    // The forwarder is on node 1, so the subscriber stays until the second `Remove`.
    delivery.send(2, &ForwarderMessage::Remove(Serial(7)));
    delivery.send(1, &ForwarderMessage::Gap);
    delivery.send(1, &ForwarderMessage::Remove(Serial(7)));
    delivery.publish(1, 0);
    assert_eq!(delivery.events(7), [Gap]);
}

#[test]
fn a_forwarder_that_evicts_its_feeds_reports_a_gap() {
    let mut delivery = Delivery::new(&[WhenFull::Miss]);
    for serial in 0..=MAX_FEEDS as u64 {
        assert_eq!(delivery.events(7), []);
        let stamp = Stamp { run: Run::of(process(2, serial)), ..stamp(1, 0) };
        delivery.send(2, &ForwarderMessage::Watermark(stamp));
    }
    assert_eq!(delivery.events(7), [Gap]);
}

#[test]
fn a_forwarder_exits_with_its_server_and_notifies_the_subscribers() {
    let mut delivery = Delivery::new(&[WhenFull::Wait; 2]);
    let down = delivery.bench.start_watcher(&mut delivery.forwarder);
    delivery.bench.handle(&mut delivery.forwarder, down);
    assert_eq!(delivery.sent(), [(); 2].map(|()| topic("t").notice(&Ended)));
    assert!(matches!(delivery.bench.effects[..], [Effect::End(_)]));
}

#[test]
fn each_copy_of_a_draft_has_its_own_stamp_and_reports_show_the_message() {
    let longest = Stamp {
        path: FeedPath { channel: ChannelId(u8::MAX), is_direct: true },
        ..stamp(u64::MAX, u64::MAX)
    };
    let mut draft = Draft::default();
    let stamps = [stamp(1, 0), longest, stamp(1, 300)];
    let description = Delivery::new(&[]).forwarder.describe();

    for text in ["a long one", "", &"x".repeat(5_000), "short"] {
        draft.write(&topic("t"), text).unwrap();
        draft.copies.extend(stamps.map(|stamp| (process(2, 9), stamp)));
        let event = topic("t").append(Vec::new(), text).unwrap();
        let copies = stamps.map(|it| (process(2, 9), record::write(it, &event)));
        let unsent = draft.send(|_, _| false).into_iter().map(|(to, [copy, _])| (to, copy));
        assert_eq!(Vec::from_iter(unsent), copies);
        let meaning = description.meanings(Payload::Message(&copies[0].1))[0];
        assert_eq!((meaning.subject, read_whole(meaning.value)), (Some("t"), Ok(text)));
    }

    let watermark = ForwarderMessage::Watermark(longest).write();
    assert!(description.meanings(Payload::Message(&watermark))[0].is_library);
}

/// The watermarks that were sent.
fn watermarks(bench: &mut Bench) -> Vec<Stamp> {
    let watermark = |effect| match effect {
        Effect::Send(send) => match read_flat(&send.payload) {
            Ok(ForwarderMessage::Watermark(stamp)) => Some(stamp),
            _ => None,
        },
        _ => None,
    };
    bench.effects.drain(..).filter_map(watermark).collect()
}

#[test]
fn a_publication_has_one_copy_for_each_forwarder_and_a_watermark_follows_a_pause() {
    let mut audiences = Audiences::default();
    let mut bench = Bench::new();
    let mut draft = Draft::default();
    for (node, name) in [(2, "t"), (3, "t"), (4, "t"), (5, "other")] {
        audiences.set(process(node, 1), topic(name), Some(Serial(9)));
    }
    // Node 2 remains as the only subscriber of "t".
    audiences.set(process(3, 1), topic("t"), None);
    audiences.forget(process(4, 1));

    let dispatch = audiences.begin(&topic("t"), CHANNEL, &mut draft);
    let [(forwarder, first)] = draft.copies[..] else { panic!("{draft:?}") };
    assert_eq!((forwarder, first.number), (process(2, 9), 0));

    let mut tick = |audiences: &mut Audiences| {
        audiences.begin_sweep();
        bench.step(|cx| audiences.sweep(cx, |_| true));
        watermarks(&mut bench)
    };
    assert_eq!([(); 2].map(|()| tick(&mut audiences)), [[]; 2], "the driver still sends");

    audiences.end(&topic("t"), dispatch);
    let watermark = Stamp { number: 1, ..first };
    assert_eq!([(); 2].map(|()| tick(&mut audiences)), [[watermark]; 2]);

    Bench::new().step(|cx| audiences.on_confirmed(cx, forwarder.node, &topic("t"), watermark));
    assert_eq!(tick(&mut audiences), []);
}

#[test]
fn a_relay_buffer_is_bounded_and_later_copies_wait_for_the_confirmation_of_its_release() {
    let server = process(2, 1);
    let mut audiences = Audiences::default();
    audiences.set(server, topic("t"), Some(Serial(5)));
    let to = &audiences.receivers(&topic("t"))[0];
    let (mut buffers, mut bench) = (RelayBuffers::default(), Bench::new());
    let now = Instant::ZERO;

    assert!(!buffers.accepts(to, 100, true), "a shutdown would not wait");
    let awaits_reply = true;
    assert_eq!([(); 2].map(|()| buffers.due_report(awaits_reply)), [Some(true), None]);
    buffers.on_grace(Duration::from_secs(1), Default::default());
    assert!(!buffers.accepts(to, 100, true), "nor for long enough");
    buffers.on_grace(Duration::from_secs(2), Default::default());
    assert!(!buffers.accepts(to, 100, false) && !buffers.accepts(to, 300 << 10, true));

    let mut count = 0;
    while buffers.accepts(to, 100, true) {
        let parts = [publication(stamp(1, count), &count), Bytes::new()];
        buffers.push(now, &topic("t"), to, Lane::default(), parts);
        count += 1;
    }
    assert_eq!(count, 256);
    assert!(buffers.could_overtake(now, server) && !buffers.could_overtake(now, process(3, 1)));

    bench.step(|cx| buffers.release(cx, server));
    assert_eq!(watermarks(&mut bench), [stamp(1, 256)]);
    let later = now + Duration::from_secs(1);
    assert!(buffers.could_overtake(now, server));
    assert!(!buffers.could_overtake(later, server), "the confirmation may be lost");
    buffers.on_confirmed(later, server, stamp(1, 255));
    assert!(buffers.could_overtake(later, server), "progress extends the wait");
    buffers.on_confirmed(later, server, stamp(1, 256));
    assert!(buffers.is_empty());
}

/// Buffers a copy of the topic "t" for the forwarder 5 on each of these nodes.
fn fill_buffers(nodes: Range<u64>, length: usize) -> RelayBuffers {
    let mut audiences = Audiences::default();
    nodes.for_each(|node| audiences.set(process(node, 1), topic("t"), Some(Serial(5))));
    let mut buffers = RelayBuffers::default();
    let parts = [publication(stamp(1, 0), &"x".repeat(length)), Bytes::new()];
    for to in audiences.receivers(&topic("t")) {
        buffers.push(Instant::ZERO, &topic("t"), to, Lane::default(), parts.clone());
    }
    buffers
}

#[test]
fn the_copies_for_a_forwarder_that_has_ended_are_forgotten() {
    let server = process(2, 1);
    for is_released in [false, true] {
        for (name, forwarder, is_kept) in
            [("t", None, false), ("t", Some(6), false), ("t", Some(5), true), ("other", None, true)]
        {
            let mut buffers = fill_buffers(2..4, 10);
            if is_released {
                Bench::new().step(|cx| buffers.release(cx, server));
            }

            let changes = vec![(topic(name), forwarder.map(Serial))];
            buffers.on_batch(server, &Batch { after: 0, last: 1, has_more: false, changes });
            assert_eq!([server, process(3, 1)].map(|it| buffers.contains(it)), [is_kept, true]);
        }
    }
}

#[test]
fn a_lost_confirmation_is_awaited_for_as_long_as_all_released_buffers_may_need() {
    // Each case has ten nodes. The first few of them confirm.
    for (length, confirming, millis) in [(240_000, 0, 8_700), (240_000, 9, 8_700), (10, 0, 1_700)] {
        let mut buffers = fill_buffers(0..10, length);
        (0..10).for_each(|node| Bench::new().step(|cx| buffers.release(cx, process(node, 1))));
        for node in 0..confirming {
            buffers.on_confirmed(Instant::ZERO, process(node, 1), stamp(1, 1));
        }
        buffers.prune(Instant::ZERO, |_| true);

        let at = |it| Instant::ZERO + Duration::from_millis(it);
        let waits = [millis - 1, millis].map(|it| buffers.could_overtake(at(it), process(9, 1)));
        assert_eq!(waits, [true, false], "{length} bytes, {confirming} confirm");
    }
}

#[test]
fn the_watermarks_of_many_topics_are_sent_in_steps() {
    let mut audiences = Audiences::default();
    let mut bench = Bench::new();
    for name in (0..SWEEP_STEP + 5).map(topic) {
        audiences.set(process(2, 1), name.clone(), Some(Serial(9)));
        let dispatch = audiences.begin(&name, CHANNEL, &mut Draft::default());
        audiences.end(&name, dispatch);
    }

    // The first sweep only notices that the topics are active. The second sends their watermarks.
    for expected in [[0, 0], [SWEEP_STEP, 5]] {
        audiences.begin_sweep();
        bench.step(|cx| audiences.sweep(cx, |_| true));
        let first = watermarks(&mut bench).len();
        assert_eq!(audiences.unconfirmed()[&process(2, 1)].len(), SWEEP_STEP + 5);
        bench.step(|cx| audiences.sweep(cx, |_| true));
        assert_eq!(
            ([first, watermarks(&mut bench).len()], audiences.is_sweeping()),
            (expected, false)
        );
    }
}

#[test]
fn the_server_publishes_two_windows_ahead_of_a_confirmation() {
    let mut audiences = Audiences::default();
    let mut bench = Bench::new();
    let t = topic("t");
    audiences.set(process(2, 1), t.clone(), Some(Serial(9)));
    // Each publication has 256 KiB.
    let long = Publication { topic: t.clone(), channel: CHANNEL, event: vec![0; 1 << 18] };
    let mut fill = |audiences: &mut Audiences| {
        let mut sent = 0;
        while audiences.receivers(&t)[0].full_window().is_none() {
            bench.step(|cx| {
                audiences.publish(
                    cx,
                    &long.topic,
                    &long,
                    |_| true,
                    |_, _, _| (CopyWay::Direct, false),
                )
            });
            sent += 1;
        }
        (sent, watermarks(&mut bench))
    };

    // Eight publications fill two windows of 1 MiB.
    let (sent, asked) = fill(&mut audiences);
    assert_eq!((sent, asked.len()), (8, 1));
    Bench::new().step(|cx| audiences.on_confirmed(cx, process(2, 1).node, &t, asked[0]));
    assert_eq!(fill(&mut audiences).0, 5);
}

#[test]
fn interests_are_batched_in_order_and_a_tombstone_is_kept_until_it_is_confirmed() {
    let mut interests = Interests::default();
    let batch = |interests: &Interests, after| interests.batch(after).unwrap().0;
    let first = interests.add(topic("t"), Serial(5));
    interests.remove(first);
    interests.add(topic("t"), Serial(6));
    let again = (topic("t"), Some(Serial(6)));
    assert_eq!(batch(&interests, first).changes, [(topic("t"), None), again.clone()]);
    assert_eq!((interests.excess_tombstone(0), interests.excess_tombstone(1)), (Some(2), None));

    interests.prune_tombstones(2);
    assert_eq!(batch(&interests, 0).changes, [again]);

    // These need two batches. The three changes above are skipped.
    (0..3_000).for_each(|number| _ = interests.add(topic(number), Serial(7)));
    let one = batch(&interests, 3);
    let two = batch(&interests, one.last);
    assert_eq!((one.has_more, two.has_more, two.last), (true, false, interests.version));
    assert_eq!(one.changes.len() + two.changes.len(), 3_000);
}

#[test]
fn a_link_accepts_only_the_next_batch_and_resets_on_a_greater_epoch() {
    let mut peer = Peer::new(4);
    let from = process(2, 1);
    let link =
        |epoch, peer_epoch, known| Link { from, epoch, peer_epoch, known, has_published: false };
    let batch = |after, last| Some(Batch { after, last, has_more: false, changes: Vec::new() });

    // The peer has a stale epoch of this side (3 instead of 4), so its batch is ignored.
    let synced = peer.on_sync(Instant::ZERO, &link(7, 3, Some(1)), batch(0, 5), 9);
    assert_eq!((synced.batch, synced.learned, synced.needs_answer), (None, None, true));

    // With the right epoch, the batch is accepted.
    let synced = peer.on_sync(Instant::ZERO, &link(7, 4, Some(2)), batch(0, 5), 9);
    assert_eq!((synced.batch, synced.learned), (batch(0, 5), Some((0, 2))));

    // A batch after a gap is ignored.
    let synced = peer.on_sync(Instant::ZERO, &link(7, 4, Some(1)), batch(6, 8), 9);
    assert_eq!((synced.batch, synced.learned, synced.needs_answer), (None, None, true));

    // A confirmation beyond the local version (9) is clamped.
    assert_eq!(
        peer.on_sync(Instant::ZERO, &link(7, 4, Some(u64::MAX)), None, 9).learned,
        Some((2, 9))
    );
    assert!(
        !peer.on_sync(Instant::ZERO, &link(6, 4, None), batch(5, 6), 9).needs_answer,
        "an older link"
    );

    // A greater epoch resets the link.
    let synced = peer.on_sync(Instant::ZERO, &link(8, 4, None), None, 9);
    assert!(synced.is_reset && synced.needs_answer, "the answer exposes a corrupt epoch");
    assert_eq!((peer.confirmed, peer.link(from, false).known), (None, None));
}

/// A link whose peer has confirmed nothing of three batches of interests.
struct SlowLink {
    peer: Peer,
    interests: Interests,
}

impl SlowLink {
    fn new() -> Self {
        let mut link = Self { peer: Peer::new(4), interests: Interests::default() };
        (0..4_000).for_each(|number| _ = link.interests.add(topic(number), Serial(7)));
        link.confirm(0);
        link
    }

    /// Returns the versions of the changes in the next batch.
    fn send(&mut self) -> Range<u64> {
        let (batch, _) = self
            .peer
            .next_batch(Instant::ZERO, Rtt::default(), &self.interests, Path::Known)
            .unwrap();
        batch.after..batch.last
    }

    fn confirm(&mut self, version: u64) {
        let known = Some(version);
        let link =
            Link { from: process(2, 1), epoch: 7, peer_epoch: 4, known, has_published: false };
        self.peer.on_sync(Instant::ZERO, &link, None, self.interests.version);
    }
}

#[test]
fn only_the_first_changes_of_a_batch_are_repeated_until_the_answer_shows_what_is_missing() {
    for is_lost in [false, true] {
        let mut link = SlowLink::new();
        let batch = link.send();
        let repeat = link.send();
        assert!(batch.end > 1_000 && repeat.start == 0 && repeat.end < 40, "{batch:?} {repeat:?}");
        // The peer's own syncs say nothing about what is queued for it.
        link.confirm(0);
        assert_eq!(link.send(), repeat);

        let known = if is_lost { repeat.end } else { batch.end };
        link.confirm(known);
        let next = link.send();
        assert!(next.start == known && next.end > known + 1_000, "{next:?}");
    }
}

#[test]
fn a_new_session_repeats_the_first_changes_at_once_and_the_rest_if_they_are_missing() {
    let mut link = SlowLink::new();
    let batch = link.send();
    link.peer.on_route_changed();
    assert!(link.peer.is_due(Instant::ZERO, &link.interests));

    let repeat = link.send();
    assert!(repeat.start == 0 && repeat.end < 40, "{repeat:?}");
    link.confirm(repeat.end);
    assert!(link.send().end >= batch.end);
}

#[test]
fn a_server_that_is_several_rounds_behind_gets_no_second_copy_of_them() {
    let mut link = SlowLink::new();
    let first = link.interests.changes(0).last;
    link.peer.on_sent(&link.interests.changes(0));
    let second = link.interests.changes(first);
    link.peer.on_round_for_others(&second);

    link.confirm(first);
    assert!(link.peer.awaits_large_changes(&link.interests));
    assert!(link.send().count() < 40);
    link.confirm(second.last);
    assert!(!link.peer.awaits_large_changes(&link.interests));
    assert_eq!(link.send(), second.last..link.interests.version);
}

#[test]
fn an_absent_node_causes_a_gap_unless_its_incarnation_rules_out_a_loss() {
    let mut absent = Absent::default();
    let node = NodeId::from_u64;
    let run = Incarnation;
    let members = |nodes: &[u64]| nodes.iter().map(|it| (node(*it), run(1))).collect();

    // The nodes 1 to 3 are in contact, and 4 to 6 are absent from the start.
    assert!(!absent.on_members(&members(&[1, 2, 3, 4, 5, 6]), |it| it <= node(3)));
    let on_return =
        |absent: &mut Absent, it, number| absent.on_returned(node(it), run(number), None);
    assert_eq!(on_return(&mut absent, 1, 2), Loss::None, "it was in touch");
    assert_eq!(on_return(&mut absent, 4, 1), Loss::None, "the same run");
    assert_eq!(on_return(&mut absent, 5, 2), Loss::Gap);

    assert!(!absent.on_members(&members(&[1, 2, 3, 4, 5]), |_| false), "it was never in touch");
    assert_eq!(on_return(&mut absent, 5, 3), Loss::None, "a member is absent only from its start");

    assert_eq!([2, 3].map(|it| absent.add(node(it), Absence::Lost)), [false; 2]);
    assert_eq!([(); 2].map(|()| on_return(&mut absent, 2, 1)), [Loss::Gap, Loss::None]);
    assert!(absent.on_members(&members(&[1, 2]), |_| true), "a lost node has left");

    // One node more than the limit causes one gap.
    let gaps = (0..=MAX_ABSENT as u64).filter(|it| absent.add(node(*it), Absence::Lost));
    assert_eq!(gaps.count(), 1);
    assert_eq!(
        [0, MAX_ABSENT as u64].map(|it| on_return(&mut absent, it, 1)),
        [Loss::None, Loss::Gap]
    );
}

#[test]
fn a_node_that_sent_a_goodbye_stays_absent_while_it_is_not_a_member() {
    let mut absent = Absent::default();
    let server = process(2, 1);
    let run = Incarnation;
    let node = server.node;
    absent.on_members(&OrderedMap::from_iter([(node, run(1))]), |_| true);
    absent.add(node, Absence::Stopped(server, run(1)));
    assert_eq!(absent.on_returned(node, run(1), None), Loss::None, "it has not ended yet");
    absent.add(node, Absence::WithoutTopics(run(1)));
    assert!(!absent.on_members(&OrderedMap::new(), |_| true) && absent.has_stopped(server));
    assert_eq!(absent.on_returned(node, run(2), None), Loss::UnlessItFollows(server, run(1)));

    absent.add(node, Absence::Stopped(server, run(1)));
    assert_eq!(absent.on_returned(node, run(1), Some(process(2, 5))), Loss::Gap);
}

type Server = Solo<ServerProcess<TopicServer>>;

fn call(server: &mut Server, call: &TopicCall) -> crate::types::ReplyTo {
    let request = server.request(ServerRef::<TopicServer>::write_call(call).unwrap());
    server.run();
    request
}

fn reply(server: &mut Server, request: crate::types::ReplyTo) -> Option<TopicReply> {
    Some(ServerRef::<TopicServer>::read_reply(&server.take_reply(request)?.unwrap()).unwrap())
}

/// A server with one connected node, that node, and the number of the call to it.
fn connected() -> (Server, crate::types::Instance, u64) {
    let mut server = Solo::start(ServerProcess::new(TopicServer::default()));
    let spec = Arc::new(crate::connections::tests::net::spec(0, &crate::Config::default()));
    let instance = crate::types::Instance { node: spec.id(), incarnation: Incarnation(1) };
    server.signal(Signal::NodeUp { instance, spec });
    server.signal(Signal::Members { number: 1, version: 1, members: Arc::new([]) });
    server.run();
    let number = server.take_effects().iter().rev().find_map(|effect| match effect {
        Effect::Act(crate::interface::ProcessAct::Call { number, .. }) => Some(*number),
        _ => None,
    });
    (server, instance, number.unwrap())
}

/// What a server has sent to the forwarders of its node.
fn local_commands(server: &mut Server) -> Vec<Bytes> {
    let me = server.me().node;
    let order = |effect| match effect {
        Effect::Send(send) if send.to == me => Some(send.payload),
        _ => None,
    };
    server.take_effects().into_iter().filter_map(order).collect()
}

fn receive(server: &mut Server, from: NodeId, message: &ServerMessage) {
    server.put(Input::Message { from, channel: CHANNEL, payload: message.write() });
    server.run();
}

#[test]
fn a_subscription_waits_until_each_peer_confirms_has_no_topics_disconnects_or_times_out() {
    for case in ["confirms", "has no topics", "is gone", "is late"] {
        let (mut server, instance, number) = connected();
        let subscriber = server.other();
        let from = ProcessId { node: instance.node, ..process(0, 1) };
        let request =
            call(&mut server, &TopicCall::Subscribe(topic("t"), subscriber, WhenFull::Miss));
        let link = |known| Link {
            from,
            epoch: 1,
            peer_epoch: FIRST_EPOCH + 1,
            known,
            has_published: true,
        };
        if case != "has no topics" {
            let result = Ok(Caller::write(&TopicReply::Server(from)).unwrap());
            server.signal(Signal::Answer { number, result });
            receive(&mut server, from.node, &ServerMessage::Sync(link(Some(0)), None));
        }

        server.advance(NODE_PATIENCE - Duration::from_millis(50));
        assert_eq!(local_commands(&mut server), [] as [Bytes; 0], "{case}");

        match case {
            "confirms" => {
                receive(&mut server, from.node, &ServerMessage::Sync(link(Some(1)), None))
            }
            "has no topics" => {
                let result = Err(CallError::Failed(Failure::NoProcess));
                server.signal(Signal::Answer { number, result });
            }
            "is late" => server.advance(Duration::from_millis(100)),
            _ => server
                .signal(Signal::NodeDown { instance, reason: crate::types::CloseReason::Broken }),
        }
        server.run();

        let add = ForwarderMessage::Add(subscriber.serial, WhenFull::Miss).write();
        assert_eq!(
            (local_commands(&mut server), reply(&mut server, request)),
            (vec![add], None),
            "{case}"
        );

        // The caller gets its reply only when the forwarder has added the subscriber.
        receive(&mut server, subscriber.node, &ServerMessage::Added(topic("t"), Serial(2)));
        assert_eq!(reply(&mut server, request), Some(TopicReply::Done), "{case}");
    }
}

#[test]
#[ignore = "long tier"]
fn publications_wait_for_a_silent_node_within_bounds() {
    let (mut server, ..) = connected();
    let publish = TopicCall::publish(&topic("t"), CHANNEL, &()).unwrap();
    let waiting: Vec<_> = (0..MAX_WAITING).map(|_| call(&mut server, &publish)).collect();

    let further = call(&mut server, &publish);
    assert_eq!(reply(&mut server, further), Some(TopicReply::Refused(TopicRefusal::Busy)));
    let other = call(&mut server, &TopicCall::publish(&topic("other"), CHANNEL, &()).unwrap());
    assert_eq!([waiting[0], other].map(|it| reply(&mut server, it)), [None, None]);

    server.advance(Duration::from_secs(4));
    assert!(waiting.into_iter().all(|it| reply(&mut server, it) == Some(TopicReply::Done)));
}

#[test]
fn the_bytes_of_waiting_publications_are_bounded() {
    let mut server = TopicServer::default();
    let mut bench = Bench::new();
    let caller = Caller::new(connected().0.request(""));
    let mut publish = |bytes| {
        let publication =
            Publication { topic: topic("t"), channel: CHANNEL, event: vec![0; bytes] };
        bench.step(|cx| server.serve(cx, TopicCall::Publish(publication), caller))
    };

    // This leaves capacity for exactly one more of the largest publications.
    (1..MAX_WAITING_BYTES / MAX_PUBLICATION)
        .for_each(|_| assert_eq!(publish(MAX_PUBLICATION), Ok(None)));
    assert_eq!(publish(MAX_PUBLICATION + 1), Err(TopicRefusal::Busy));
    assert_eq!(publish(MAX_PUBLICATION), Ok(None), "the refused one took no room");
    assert_eq!(publish(1), Err(TopicRefusal::Busy));
}

#[test]
fn names_and_messages_are_bounded() {
    let longest = "ü \n".repeat(MAX_TOPIC_NAME / 4) + "xyz";
    assert!(TopicName::new(&longest).is_ok() && TopicName::new("").is_ok());
    assert_eq!(
        TopicName::new(&(longest + "x")),
        Err(TopicRefusal::NameTooLong(MAX_TOPIC_NAME + 1))
    );

    let write = |bytes| topic("t").append(Vec::new(), &"x".repeat(bytes)).map(drop);
    // The encoding adds a length prefix of three bytes.
    assert_eq!(write(MAX_PUBLICATION - 3), Ok(()));
    assert_eq!(write(MAX_PUBLICATION - 2), Err(TopicRefusal::MessageTooLong(MAX_PUBLICATION + 1)));

    let event = topic("t").append(Vec::new(), "text").unwrap();
    assert_eq!(TopicEvent::<bool>::read(&event), Some(("t", TopicEvent::Unreadable)));
    assert_eq!(TopicEvent::read_unnamed(&event), Some(Message("text".to_string())));
    assert_eq!(TopicEvent::<bool>::read(b"other"), None);
}

#[test]
fn topics_and_subscriptions_are_bounded() {
    let mut audiences = Audiences::default();
    let mut bench = Bench::new();
    let mut subscriptions = Subscriptions::default();
    let caller = Caller::new(connected().0.request(""));
    for number in 0..=MAX_TOPICS {
        audiences.set(process(2, 1), topic(number), Some(Serial(9)));
    }
    assert_eq!(audiences.len(), MAX_TOPICS, "a peer cannot name more");

    let mut subscribe = |subscriptions: &mut Subscriptions, name, serial| {
        let request = (topic(name), process(1, serial), WhenFull::Miss);
        bench.step(|cx| subscriptions.subscribe(cx, &mut audiences, request, caller))
    };
    assert_eq!(subscribe(&mut subscriptions, "new", 7), Err(TopicRefusal::TooManyTopics));
    assert_eq!(subscribe(&mut subscriptions, "0", 7), Ok(()), "the cluster has it");

    subscriptions.max_in_cluster = Some(MAX_TOPICS + 1);
    assert_eq!(subscribe(&mut subscriptions, "new", 7), Ok(()));
    assert_eq!(subscribe(&mut subscriptions, "newer", 7), Err(TopicRefusal::TooManyTopics));

    subscriptions.count = MAX_SUBSCRIPTIONS;
    assert_eq!(subscribe(&mut subscriptions, "0", 8), Err(TopicRefusal::TooManySubscriptions));
    assert_eq!(subscribe(&mut subscriptions, "0", 7), Ok(()), "it needs no new one");
}

#[test]
fn a_message_is_retransmitted_and_two_without_a_reply_mark_a_server_as_silent() {
    let mut peer = Peer::new(1);
    let interests = Interests::default();
    let mut sent = Vec::new();

    for millis in (0..1_000).step_by(50) {
        let now = Instant::ZERO + Duration::from_millis(millis);
        if peer.is_due(now, &interests) {
            assert_eq!(
                peer.next_batch(now, Rtt::default(), &interests, Path::Known),
                None,
                "it does not know the link"
            );
            sent.push((millis, peer.is_silent));
        }
    }

    // The retransmission timeout doubles from 100 ms.
    assert_eq!(sent, [(0, false), (100, false), (300, true), (700, true)]);
}
