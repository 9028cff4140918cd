//! Runs of consecutive messages: equivalence with single messages, announcement as
//! ranges, and bursts.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use proptest::prelude::*;

use super::net::{Net, handler, message, ms, plumtree};
use crate::interface::Broadcast;
use crate::messaging::broadcast::{Burst, Pace};
use crate::types::{Bounded, Duration, MessageId};
use crate::wire::{Announcement, BroadcastMessage, Frame, PlumtreeMessage};

/// Three nodes whose tree is a star around node 0.
pub(super) fn triangle() -> Net {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (0, 2), (1, 2)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(1));
    net.take_log();
    net
}

fn pace(net: &Net) -> Pace {
    let node = &net.nodes[0];
    net.peers[0].broadcasts.pace(net.now, node.me.instance, &node.config, &node.routes)
}

fn short() -> Broadcast {
    Broadcast { handler: handler("default"), key: Bytes::new(), payload: "short".into() }
}

fn fill(burst: &mut Burst) -> Vec<MessageId> {
    core::iter::from_fn(|| burst.add(short()).ok()).collect()
}

/// Broadcasts at least `count` messages from node 0, as fast as flow control allows.
pub(super) fn send_fast(net: &mut Net, count: usize) -> Vec<MessageId> {
    let mut ids = Vec::new();
    while ids.len() < count {
        match pace(net) {
            Pace::Single => ids.push(net.broadcast(0)),
            Pace::Wait { .. } => net.advance(Duration::from_micros(100)),
            Pace::Burst(mut burst) => {
                ids.extend(fill(&mut burst));
                net.run(0, |broadcasts, cx| broadcasts.send_burst(cx, burst));
            }
        }
    }
    ids
}

/// The messages that a node has delivered after the first one, sorted.
pub(super) fn delivered(net: &Net, node: usize) -> Vec<MessageId> {
    let mut ids: Vec<_> = net.peers[node].delivered[1..].iter().map(|(_, one)| one.id).collect();
    ids.sort_unstable();
    ids
}

#[test]
fn a_lost_run_is_repaired_from_one_announcement_and_a_range() {
    let mut net = triangle();
    net.filter = Box::new(|from, to, frame| !((from, to) == (0, 2) && frame.has_payload()));

    let ids: Vec<_> = (0..100).map(|_| net.broadcast(0)).collect();
    net.advance(Duration::from_secs(1));

    assert_eq!(delivered(&net, 2), ids);

    // Node 1 announces the whole run to node 2 in these two frames.
    let to_second = plumtree(&net.log).into_iter().filter(|(from, to, _)| (*from, *to) == (1, 2));
    let frames: Vec<_> = to_second.map(|(_, _, message)| message).collect();
    let [PlumtreeMessage::IHave(list), PlumtreeMessage::Holdings(holdings)] = frames[..] else {
        panic!("{frames:?}");
    };
    assert_eq!((list.len(), holdings.ranges.len()), (1, 1));
    assert!(net.peers[1].engine().trees.shared().is_eager(net.id(2)), "the tree is repaired too");
}

/// The stream is so fast that the cache turns over several times within `announce_interval`.
#[test]
#[ignore = "long tier"]
fn a_loss_in_a_fast_stream_is_repaired_before_it_leaves_the_cache() {
    let mut net = triangle();
    net.delay = Duration::from_micros(200);
    let is_lost = |frame: &Frame| matches!(frame, Frame::Broadcast(it) if it.id.sequence == 99);
    net.filter = Box::new(move |from, to, frame| !((from, to) == (0, 2) && is_lost(frame)));

    let mut ids = Vec::new();
    for _ in 0..24 {
        ids.extend((0..512).map(|_| net.broadcast(0)));
        net.advance(ms(2));
    }
    net.advance(Duration::from_secs(1));

    assert!(delivered(&net, 2) == ids);
    // The parent is asked first, and its second copy is lost too.
    assert_eq!((net.counters().grafts, net.counters().not_found), (2, 0));
}

#[test]
fn a_burst_assigns_the_ids_with_which_its_messages_are_delivered() {
    let mut net = triangle();
    let mut ids: Vec<_> = (0..15).map(|_| net.broadcast(0)).collect();
    assert!(matches!(pace(&net), Pace::Single), "a short series goes one by one");

    ids.push(net.broadcast(0));
    let Pace::Burst(mut burst) = pace(&net) else { panic!("{:?}", pace(&net)) };

    let unfit = [
        Broadcast { handler: handler("other"), ..short() },
        Broadcast { key: alloc::vec![0; 256].into(), ..short() },
        Broadcast { payload: alloc::vec![0; 9 << 10].into(), ..short() },
    ];
    assert!(unfit.into_iter().all(|broadcast| burst.add(broadcast).is_err()));

    ids.extend(fill(&mut burst));
    net.run(0, |broadcasts, cx| broadcasts.send_burst(cx, burst));
    ids.push(net.broadcast(0));
    net.advance(Duration::from_secs(1));

    // Sixteen single messages, a full burst, and one more.
    assert!(ids.len() == 16 + 512 + 1 && (0..3).all(|node| delivered(&net, node) == ids));
    assert!(matches!(pace(&net), Pace::Single), "the series has ended");
}

#[test]
fn no_burst_is_offered_while_a_broadcast_would_be_refused() {
    let mut net = triangle();
    net.peers[0].broadcasts.let_senders_wait();
    net.congest(0, 1, true);

    (0..16).for_each(|_| _ = net.broadcast(0));
    assert!(matches!(pace(&net), Pace::Burst(_)));

    net.congest(0, 2, true);
    net.broadcast(0);
    assert!(matches!(pace(&net), Pace::Wait { .. }));
}

/// Generates the next message as (origin, offset from the previous sequence number, hops).
fn step() -> impl Strategy<Value = (u64, i64, u8)> {
    prop_oneof![8 => Just((7, 1, 1)), 1 => (7..9_u64, -3..4_i64, 1..3_u8)]
}

/// Feeds `messages` to node 1 in batches of `batch_len`, after an IHAVE for the sequence number
/// `announced`. Returns the node's state, the frames sent, and the messages delivered.
fn outcome(
    messages: &[Arc<BroadcastMessage>],
    announced: u64,
    batch_len: usize,
) -> impl PartialEq + core::fmt::Debug {
    let mut net = Net::new(4);
    net.connect_all(&[(0, 1), (1, 2), (1, 3), (0, 3)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(1));
    let announcement =
        Announcement { id: message(7, announced).id, hops: 1, own: false, subject: None };
    net.forge(3, 1, PlumtreeMessage::IHave(Bounded::from_first([announcement])));
    let from = net.instance(0);
    for messages in messages.chunks(batch_len) {
        net.run(1, |broadcasts, cx| broadcasts.receive_messages(cx, from, messages));
    }
    let state = net.peers[1].memory();
    net.advance(ms(55));
    let mut log = net.take_log();
    log.sort_by_key(|(from, to, _)| (*from, *to));
    (state, log, net.peers[1].delivered.clone())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn receiving_a_batch_is_equivalent_to_receiving_its_messages_singly(
        steps in proptest::collection::vec(step(), 1..60),
        announced in 1..40_u64,
        batch_len in 2..60_usize,
    ) {
        let mut last = 0_u64;
        let next = |(origin, distance, hops)| {
            last = last.saturating_add_signed(distance);
            let payload = last.to_be_bytes().to_vec().into();
            Arc::new(BroadcastMessage { hops, payload, ..message(origin, last) })
        };
        let messages: Vec<_> = steps.into_iter().map(next).collect();

        let batched = outcome(&messages, announced, batch_len);
        let one_by_one = outcome(&messages, announced, 1);
        prop_assert_eq!(batched, one_by_one);
    }
}
