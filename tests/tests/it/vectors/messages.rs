//! Vectors of relayed messages, acknowledged messages and injected partitions.

use partisan_proto::internals::wire::{PartitionMessage, RelayMessage, RelayNotice};
use partisan_proto::types::{Bounded, Instance, LabelId, LabelName};
use partisan_proto::wire::{
    Acknowledgement, CausalHeader, ControlMessage, Dependency, Destination, Elsewhere, Frame,
    InOrder, NewestHeader, PartitionId, RelayFailure, RelayHeader, RelayId, RelayedFrame,
    ReliableHeader, Terms,
};
use partisan_proto::{Incarnation, NodeId};

use super::processes::AT;
use super::{Vector, control, spec};

pub(super) fn relay() -> Vec<Vector> {
    let id = RelayId { origin: spec().id(), incarnation: Incarnation(3), sequence: 300 };
    let target = NodeId::from_u64(0x0123_4567_89ab_cdef);
    let carrying = |cargo, flooded, key, destination| {
        Box::new(RelayHeader { id, target, ttl: 4, hops: 2, flooded, key, cargo, destination })
    };
    let header =
        |flooded, key, destination| carrying(RelayedFrame::Message, flooded, key, destination);

    let terms = Terms::default();
    let reliable = RelayedFrame::Reliable { sequence: 300, floor: 299, terms };
    let terms = Terms { order: Some(InOrder { order: 9, after: Some(299) }), id: Some(7) };
    let on_terms = RelayedFrame::Reliable { sequence: 300, floor: 299, terms };
    let acknowledges = RelayedFrame::Acknowledgement { life: Incarnation(3) };
    let also = Bounded::from_first([(9, 300)]);
    let acknowledgement = Acknowledgement { upto: 7, also, newest: Bounded::new() };
    let relayed =
        |header, payload: &'static [u8]| Frame::Relayed { header, payload: payload.into() };
    let store = Destination::name("größe").unwrap();

    let notice = || Box::new(RelayNotice { id, target, hops: 2 });
    let reason = RelayFailure::Congested;
    let failed = RelayMessage::Failed { notice: notice(), reason };
    let too_large = RelayMessage::TooLarge { notice: notice(), sequence: 300 };
    let relay_control = |message| control(ControlMessage::Relay(message));

    vec![
        (
            "relayed_one_way",
            "a message on its one way to an inbox",
            relayed(header(false, None, Destination::Inbox), b"hello"),
        ),
        (
            "relayed_flooded",
            "a copy of a message with a key, for a name",
            relayed(header(true, Some(7), store), &[0, 0xff]),
        ),
        (
            "relayed_reliable",
            "message 300 that must arrive, and 299 still may",
            relayed(carrying(reliable, false, Some(7), Destination::Inbox), b"hello"),
        ),
        (
            "relayed_on_terms",
            "message 300 that must arrive, of order 9 after 299, and is called 7",
            relayed(carrying(on_terms, false, Some(7), Destination::Inbox), b"hello"),
        ),
        (
            "relayed_acknowledgement",
            "all up to 7, and 9 to 300",
            Frame::Relayed {
                header: carrying(acknowledges, true, None, Destination::Inbox),
                payload: acknowledgement.encode(),
            },
        ),
        ("relay_failed", "a queue was full", relay_control(failed)),
        ("relay_found", "a copy arrived", relay_control(RelayMessage::Found(notice()))),
        (
            "relay_astray",
            "copies had to be made on the way",
            relay_control(RelayMessage::Astray(notice())),
        ),
        ("relay_too_large", "message 300 that must arrive is too long", relay_control(too_large)),
    ]
}

/// The reasons for which a relayed message fails, except a full queue.
pub(super) fn relay_failures() -> Vec<Vector> {
    let id = RelayId { origin: spec().id(), incarnation: Incarnation(3), sequence: 300 };
    let notice = RelayNotice { id, target: NodeId::from_u64(0x0123_4567_89ab_cdef), hops: 2 };
    let reasons = [
        ("relay_no_way", "nobody to pass it on to", RelayFailure::NoWay),
        ("relay_expired", "too many hops", RelayFailure::Expired),
        ("relay_circle", "its way went in a circle", RelayFailure::Circle),
        ("relay_frame_too_large", "too long for a connection", RelayFailure::TooLarge),
        ("relay_partitioned", "an injected partition", RelayFailure::Partitioned),
    ];

    let failed = |reason| RelayMessage::Failed { notice: notice.into(), reason };
    let vector =
        |(name, about, reason)| (name, about, control(ControlMessage::Relay(failed(reason))));
    reasons.map(vector).into()
}

pub(super) fn partition() -> Vec<Vector> {
    let id = PartitionId { origin: spec().id(), incarnation: Incarnation(3), number: 300 };
    let partition = |message| control(ControlMessage::Partition(message));
    let active = PartitionMessage::Active(Bounded::from_first([id]));
    vec![
        (
            "partition_inject",
            "take part, and two hops further",
            partition(PartitionMessage::Inject { id, ttl: 2 }),
        ),
        (
            "partition_resolve",
            "it is over everywhere",
            partition(PartitionMessage::Resolve { id, ttl: 255 }),
        ),
        ("partition_active", "is this one over?", partition(active)),
    ]
}

pub(super) fn delivery() -> Vec<Vector> {
    let origin = Instance { node: spec().id(), incarnation: Incarnation(3) };
    let to = Instance { node: NodeId::from_u64(1), incarnation: Incarnation(9) };
    let message = Dependency { origin, number: 300 };
    let causal = CausalHeader {
        label: LabelId::of(&LabelName::new("red").unwrap()),
        number: 7,
        after: Bounded::from_first([message]),
        elsewhere: Bounded::from_first([Elsewhere { to, message, age: 300 }]),
    };

    let on_terms = |causal, terms, destination| {
        let header = ReliableHeader { sequence: 300, floor: 299, causal, terms, destination };
        Frame::Reliable { header: header.into(), payload: b"hello"[..].into() }
    };
    let reliable = |causal, destination| on_terms(causal, Terms::default(), destination);
    let in_order = |after| Some(InOrder { order: 9, after });
    let id = Some(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);

    let (place, number) = (0x0123_4567_89ab_cdef, 300);
    let header = NewestHeader { place, number, destination: Destination::Inbox };
    let payload = b"hello"[..].into();
    let acknowledgement = Acknowledgement {
        upto: 300,
        also: Bounded::from_first([(302, 305), (400, 400)]),
        newest: Bounded::from_first([(place, number)]),
    };

    vec![
        ("reliable", "a message that must arrive", reliable(None, Destination::Inbox)),
        (
            "reliable_causal",
            "a causal message for a process",
            reliable(Some(causal), Destination::Process(AT)),
        ),
        (
            "reliable_ordered",
            "a message that must arrive, the first of order 9",
            on_terms(None, Terms { order: in_order(None), id: None }, Destination::Inbox),
        ),
        (
            "reliable_after",
            "a message that must arrive, of order 9 after number 299",
            on_terms(None, Terms { order: in_order(Some(299)), id: None }, Destination::Inbox),
        ),
        (
            "reliable_named",
            "a message that must arrive, and has a name",
            on_terms(None, Terms { order: None, id }, Destination::Process(AT)),
        ),
        (
            "newest",
            "the newest message of a monotonic channel",
            Frame::Newest { header: header.into(), payload },
        ),
        (
            "acknowledge",
            "up to 300 and some more, and one that is the newest",
            control(ControlMessage::Acknowledge(acknowledgement.into())),
        ),
    ]
}
