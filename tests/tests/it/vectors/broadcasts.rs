//! Vectors of broadcast messages and of Plumtree messages.

use std::sync::Arc;

use partisan_proto::Incarnation;
use partisan_proto::internals::wire::{
    Announcement, Graft, Heartbeat, Holdings, PlumtreeMessage, Range, Subject, TreeId, Wanted,
};
use partisan_proto::types::{Bounded, HandlerId, Instance, MessageId};
use partisan_proto::wire::{BroadcastMessage, ControlMessage, Frame};

use super::{Vector, control, spec};

const HANDLER: HandlerId = HandlerId::from_u64(0x0123_4567_89ab_cdef);

fn origin() -> Instance {
    Instance { node: spec().id(), incarnation: Incarnation(3) }
}

fn id() -> MessageId {
    MessageId { origin: origin(), sequence: 300 }
}

/// Broadcast messages.
pub(super) fn messages() -> Vec<Vector> {
    let broadcast = |own, stored, key: &'static [u8], payload: &'static [u8]| {
        let key = key.into();
        let payload = payload.into();
        let message =
            BroadcastMessage { id: id(), hops: 2, own, stored, handler: HANDLER, key, payload };
        Frame::Broadcast(Arc::new(message))
    };

    vec![
        ("broadcast", "a message in the shared tree", broadcast(false, false, b"", b"hello")),
        (
            "broadcast_own",
            "an empty message in its origin's own tree",
            broadcast(true, false, b"", b""),
        ),
        (
            "broadcast_stored",
            "a message with a key, which its handler stores",
            broadcast(false, true, b"key", &[0, 0xff]),
        ),
    ]
}

/// Plumtree messages.
pub(super) fn trees() -> Vec<Vector> {
    let plumtree = |message| control(ControlMessage::Plumtree(message));
    let heartbeat = |own, parent| Heartbeat { root: origin(), own, number: 300, hops: 2, parent };
    let heartbeats = Bounded::from_first([heartbeat(false, true), heartbeat(true, false)]);
    let subject = || {
        let key = Bounded::from_first(*b"key");
        Some(Box::new(Subject { handler: HANDLER, key }))
    };
    let announced = |own, subject| Announcement { id: id(), hops: 3, own, subject };
    let announced = Bounded::from_first([announced(false, None), announced(true, subject())]);
    let graft = |tree, subject| {
        let wanted = Bounded::from_first([Wanted { id: id(), subject }]);
        plumtree(PlumtreeMessage::Graft(Graft { tree, wanted }.into()))
    };
    let ranges = Bounded::from_first([Range { origin: origin(), first: 7, last: 300 }]);
    let holdings = Holdings { answer: true, ranges };
    let missing = Bounded::from_first([id()]);

    vec![
        (
            "plumtree_heartbeats",
            "the roots of the shared tree and of another are alive",
            plumtree(PlumtreeMessage::Heartbeats(heartbeats)),
        ),
        (
            "plumtree_prune",
            "announce what travels in the shared tree",
            plumtree(PlumtreeMessage::Prune(TreeId::Shared)),
        ),
        (
            "plumtree_prune_own",
            "announce what travels in the tree of one sender",
            plumtree(PlumtreeMessage::Prune(TreeId::Own(origin()))),
        ),
        ("plumtree_i_have", "two messages", plumtree(PlumtreeMessage::IHave(announced))),
        ("plumtree_graft", "send this one", graft(None, None)),
        (
            "plumtree_graft_tree",
            "send this one and all of the shared tree",
            graft(Some(TreeId::Shared), subject()),
        ),
        ("plumtree_not_found", "it is gone", plumtree(PlumtreeMessage::NotFound(missing))),
        (
            "plumtree_holdings",
            "messages 7 to 300 are here; and there?",
            plumtree(PlumtreeMessage::Holdings(holdings)),
        ),
        ("plumtree_awake", "there are broadcasts", plumtree(PlumtreeMessage::Awake)),
    ]
}
