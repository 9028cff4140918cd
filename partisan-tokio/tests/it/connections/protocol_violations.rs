//! Peers that violate the protocol. Each one damages only its own connection.

use crate::support::{
    DEADLINE, LONG_TIMEOUT, RawPeer, cluster_name, config, eventually, name, next_broadcast,
    notified, pair, settings, skip, soon,
};
use partisan_proto::internals::wire::{PartitionMessage, RelayMessage, RelayNotice};
use partisan_proto::types::{Epoch, HandlerId, Instance, MessageId, Refusal};
use partisan_proto::wire::{
    BroadcastMessage, ControlMessage, Destination, Frame, Hello, PartitionId, RelayFailure,
    RelayHeader, RelayId, RelayedFrame,
};
use partisan_proto::{Incarnation, NodeId};
use partisan_tokio::membership::Notification;
use partisan_tokio::messaging::Overflow;
use partisan_tokio::{Node, SendOptions};

/// Checks that the two nodes work as before, over the same session.
async fn assert_unaffected(a: &Node, b: &Node) {
    assert_delivery_works(a, b).await;
    assert_eq!(a.counters().protocol.sessions, 1, "the session has not moved");
}

/// Checks that messages and broadcasts arrive, over the first session between the nodes.
async fn assert_delivery_works(a: &Node, b: &Node) {
    let mut inbox = a.inbox().unwrap();
    let mut broadcasts = a.broadcasts("default", Overflow::Wait).unwrap();
    b.send(a.id(), "still here", &SendOptions::default()).await.unwrap();
    let message = soon(inbox.recv()).await.unwrap();
    assert_eq!(message.decode::<String>().unwrap(), "still here");
    b.broadcast("default", "still here").await.unwrap();
    assert_eq!(next_broadcast(&mut broadcasts).await.decode::<String>().unwrap(), "still here");
    assert_eq!(b.peer(a.id()).await.unwrap().unwrap().epoch, Some(Epoch(1)));
}

fn hello(cluster: &str) -> Hello {
    let cluster = cluster.parse().unwrap();
    let channel = "membership".parse().unwrap();
    Hello::of_stranger(cluster, name("raw@h"), channel, [7; 32])
}

#[tokio::test]
async fn garbage_before_the_handshake_closes_that_connection() {
    let (a, b) = pair().await;
    let garbage: [&[u8]; 4] =
        [b"GET / HTTP/1.1\r\n\r\n", &[0, 0, 0, 0], &[0, 0, 0, 2, 77, 0], &[0xff; 64]];

    for (before, bytes) in garbage.into_iter().enumerate() {
        let mut raw = RawPeer::connect(&a).await;
        raw.write(bytes).await;
        assert_eq!(raw.frames_until_closed().await, []);
        soon(async {
            while a.counters().protocol.malformed <= before as u64 {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    assert_unaffected(&a, &b).await;
}

#[tokio::test]
async fn long_messages_before_the_end_of_the_handshake_are_refused() {
    let (a, b) = pair().await;
    let mut raw = RawPeer::connect(&a).await;
    // Shorter than the limit for peers, but longer than the limit before the handshake.
    raw.write(&[0, 0, 0x10, 0, 1]).await;
    assert_eq!(raw.frames_until_closed().await, []);
    assert_eq!(a.counters().protocol.malformed, 1);
    assert_unaffected(&a, &b).await;
}

#[tokio::test]
async fn a_truncated_frame_and_a_silent_client_hit_the_handshake_timeout() {
    let (a, b) = pair().await;
    let mut whole = Vec::new();
    partisan_proto::wire::encode(
        &Frame::Hello(Box::new(hello(cluster_name().as_str()))),
        &mut whole,
    );
    let mut cut = RawPeer::connect(&a).await;
    cut.write(&whole[..whole.len() / 2]).await;
    let mut silent = RawPeer::connect(&a).await;

    // The node accepts connections in order, so both timers run once it has refused a later one.
    let mut later = RawPeer::connect(&a).await;
    later.send(&Frame::Hello(Box::new(hello("elsewhere")))).await;
    later.frames_until_closed().await;
    skip(LONG_TIMEOUT);

    let frames = cut.frames_until_closed().await;
    assert!(frames.iter().all(|frame| matches!(frame, Frame::Refuse(_))), "{frames:?}");
    silent.frames_until_closed().await;
    soon(async {
        while a.counters().protocol.handshake_timeouts < 2 {
            tokio::task::yield_now().await;
        }
    })
    .await;

    // Closed by the client in the middle of a frame.
    let mut gone = RawPeer::connect(&a).await;
    gone.write(&whole[..7]).await;
    drop(gone);
    assert_unaffected(&a, &b).await;
}

#[tokio::test]
async fn messages_during_the_handshake_are_not_delivered_and_count_as_misbehavior() {
    let (a, b) = pair().await;
    let mut raw = RawPeer::connect(&a).await;
    raw.send(&Frame::Hello(Box::new(hello(cluster_name().as_str())))).await;

    let message = Frame::App {
        destination: Destination::Inbox,
        payload: bytes::Bytes::from_static(b"smuggled"),
    };
    raw.send(&message).await;

    let frames = raw.frames_until_closed().await;
    assert!(!frames.iter().any(|frame| matches!(frame, Frame::App { .. })));
    soon(async {
        while a.counters().protocol.misbehaved == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_unaffected(&a, &b).await;
}

#[tokio::test]
async fn another_cluster_is_refused_with_the_reason() {
    let (a, b) = pair().await;
    let mut events = a.events();
    let mut raw = RawPeer::connect(&a).await;

    raw.send(&Frame::Hello(Box::new(hello("elsewhere")))).await;

    let frames = raw.frames_until_closed().await;
    assert!(frames.contains(&Frame::Refuse(Refusal::Cluster.into())), "{frames:?}");
    let is_refusal = |event: &Notification| {
        matches!(event, Notification::PeerRefused { refusal: Refusal::Cluster, .. })
    };
    notified(&mut events, is_refusal).await;
    assert_unaffected(&a, &b).await;
}

/// A broadcast from an unknown node, modified by `change`.
fn broadcast(change: impl FnOnce(&mut BroadcastMessage)) -> Frame {
    let origin = Instance { node: NodeId::from_u64(7), incarnation: Incarnation(1) };
    let mut message = BroadcastMessage {
        id: MessageId { origin, sequence: 1 },
        hops: 1,
        own: false,
        stored: false,
        handler: HandlerId::of(&"default".parse().unwrap()),
        key: bytes::Bytes::new(),
        payload: bytes::Bytes::from_static(b"x"),
    };
    change(&mut message);
    Frame::Broadcast(message.into())
}

/// A relayed message from raw@h to `target`, with its header modified by `change`.
fn relayed(target: NodeId, change: impl FnOnce(&mut RelayHeader)) -> Frame {
    let origin = name("raw@h").id();
    let incarnation = Incarnation(1);
    let mut header = RelayHeader {
        id: RelayId { origin, incarnation, sequence: 1 },
        target,
        ttl: 5,
        hops: 1,
        flooded: false,
        key: None,
        cargo: RelayedFrame::Message,
        destination: Destination::Inbox,
    };
    change(&mut header);
    Frame::Relayed { header: Box::new(header), payload: bytes::Bytes::from_static(b"x") }
}

fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    partisan_proto::wire::encode(frame, &mut bytes);
    bytes
}

fn control(message: ControlMessage) -> Frame {
    Frame::Control(message)
}

#[tokio::test]
async fn broadcasts_and_relayed_messages_on_the_membership_channel_end_the_session() {
    let (a, b) = pair().await;
    let frames = [broadcast(|_| {}), relayed(b.id(), |_| {})];
    let mut epoch = Epoch(0);

    for (before, frame) in frames.iter().enumerate() {
        let (mut raw, session) = RawPeer::open(&a, "membership", epoch).await;
        epoch = session;
        raw.send(frame).await;
        raw.frames_until_closed().await;
        eventually(|| a.counters().protocol.misbehaved > before as u64).await;
    }

    assert_delivery_works(&a, &b).await;
}

#[tokio::test]
async fn invalid_headers_close_only_their_own_connection() {
    let (a, b) = pair().await;
    let (membership, epoch) = RawPeer::open(&a, "membership", Epoch(0)).await;

    // Invalid flags of a broadcast; then invalid values of a relayed message.
    let mut flags = encoded(&broadcast(|_| {}));
    flags[5] = 0xff;
    let cut = |frame: &Frame| {
        let mut bytes = encoded(frame);
        bytes.truncate(20);
        // The length prefix: the 20 bytes that remain, without its own 4.
        bytes[3] = 16;
        bytes
    };
    let impossible = [
        flags,
        cut(&broadcast(|_| {})),
        encoded(&relayed(b.id(), |header| header.hops = 0)),
        encoded(&relayed(b.id(), |header| (header.ttl, header.hops) = (200, 200))),
        encoded(&relayed(b.id(), |header| header.id.sequence = 0)),
        cut(&relayed(b.id(), |_| {})),
    ];

    for (before, bytes) in impossible.iter().enumerate() {
        let (mut lane, _) = RawPeer::open(&a, "default", epoch).await;
        lane.write(bytes).await;
        lane.frames_until_closed().await;
        eventually(|| a.counters().protocol.malformed > before as u64).await;
    }

    assert!(a.is_connected(&name("raw@h")), "its session continues");
    drop(membership);
    assert_delivery_works(&a, &b).await;
}

#[tokio::test]
async fn forged_broadcasts_are_counted_and_not_delivered() {
    let (a, b) = pair().await;
    let (_membership, epoch) = RawPeer::open(&a, "membership", Epoch(0)).await;
    let (mut lane, _) = RawPeer::open(&a, "default", epoch).await;
    let mut received = b.broadcasts("default", Overflow::Wait).unwrap();
    let me = a.instance();

    lane.send(&broadcast(|message| message.id.origin = me)).await;
    lane.send(&broadcast(|message| message.id.sequence = 0)).await;
    eventually(|| a.counters().protocol.broadcast.forged == 2).await;

    // A valid broadcast after them arrives, so they have been handled on every node.
    lane.send(&broadcast(|_| {})).await;
    let message = next_broadcast(&mut received).await;
    assert_eq!(message.from(), NodeId::from_u64(7));
    assert_eq!(received.try_recv(), None);
    assert_delivery_works(&a, &b).await;
}

#[tokio::test]
async fn repeated_relayed_messages_are_forwarded_once() {
    let (a, b) = pair().await;
    let (_membership, epoch) = RawPeer::open(&a, "membership", Epoch(0)).await;
    let (mut lane, _) = RawPeer::open(&a, "default", epoch).await;
    let mut inbox = b.inbox().unwrap();

    for _ in 0..100 {
        lane.send(&relayed(b.id(), |_| {})).await;
    }
    // To an unknown node, and back to its own origin.
    lane.send(&relayed(NodeId::from_u64(7), |header| header.id.sequence = 2)).await;
    lane.send(&relayed(a.id(), |header| header.id.origin = a.id())).await;

    // The 99 repetitions, and the message that came back to its origin.
    eventually(|| a.counters().protocol.relay.duplicates == 100).await;
    let message = soon(inbox.recv()).await.unwrap();
    assert!(message.relayed);
    assert_eq!(message.from, name("raw@h").id());
    drop(inbox);
    // The check reopens b's inbox, and fails if a duplicate is still in it.
    assert_delivery_works(&b, &a).await;
}

#[tokio::test]
async fn partitions_beyond_the_limit_are_refused() {
    let mut config = config();
    config.partitions.max_active = 4;
    let (a, b) =
        crate::support::pair_of(settings("a@127.0.0.1").config(config), settings("b@127.0.0.1"))
            .await;
    let (mut raw, _) = RawPeer::open(&a, "membership", Epoch(0)).await;
    let id = |number| PartitionId { origin: b.id(), incarnation: Incarnation(1), number };

    for number in 1..=100 {
        let inject = PartitionMessage::Inject { id: id(number), ttl: 0 };
        raw.send(&control(ControlMessage::Partition(inject))).await;
    }
    // All but the 4 that the limit allows.
    eventually(|| a.counters().protocol.partitions_refused == 96).await;

    for number in 1..=100 {
        let resolve = PartitionMessage::Resolve { id: id(number), ttl: 0 };
        raw.send(&control(ControlMessage::Partition(resolve))).await;
    }
    a.wait_until(DEADLINE, |view| view.partitions.is_empty()).await.unwrap();

    // Notices about messages that were never sent.
    let mut events = a.events();
    let notice = |origin| RelayNotice {
        id: RelayId { origin, incarnation: a.instance().incarnation, sequence: 9 },
        target: b.id(),
        hops: 200,
    };
    for origin in [b.id(), NodeId::from_u64(7), a.id()] {
        let notice = Box::new(notice(origin));
        let reason = RelayFailure::Circle;
        let found = RelayMessage::Found(notice.clone());
        raw.send(&control(ControlMessage::Relay(RelayMessage::Failed { notice, reason }))).await;
        raw.send(&control(ControlMessage::Relay(found))).await;
    }
    notified(&mut events, |note| matches!(note, Notification::RelayFailed { .. })).await;
    assert_delivery_works(&a, &b).await;
}
