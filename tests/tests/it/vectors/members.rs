//! Vectors of the membership managers except HyParView.

use partisan_proto::internals::wire::{Introduction, ScampMessage, StarMessage, StarPiece};
use partisan_proto::types::Bounded;
use partisan_proto::wire::{
    ControlMessage, Delta, Digest, Entry, Gossip, Presence, Request, Summary, SummaryEntry,
};
use partisan_proto::{Incarnation, NodeId};

use super::{Vector, control, spec};

pub(super) fn gossip() -> Vec<Vector> {
    let gossip = |message| control(ControlMessage::Gossip(message));
    let node = spec().id();
    let entries = Bounded::from_first([SummaryEntry {
        node,
        hash: 0x0123_4567_89ab_cdef,
        removed: Incarnation(1),
        present: Incarnation(2),
    }]);
    let summary = Summary { first: NodeId::from_u64(0), last: NodeId::from_u64(u64::MAX), entries };

    let present = Entry {
        node,
        removed: Incarnation(1),
        presence: Some(Presence {
            incarnation: Incarnation(3),
            joined: Incarnation(2),
            spec: spec(),
        }),
    };
    let gone = Entry { node: NodeId::from_u64(1), removed: Incarnation(9), presence: None };
    let nodes = Bounded::from_first([node]);
    let entries = Bounded::from_first([present, gone]);
    let digest = Digest { entries: 300, hash: u64::MAX };

    vec![
        ("gossip_digest", "a digest of 300 entries", gossip(Gossip::Digest(digest))),
        ("gossip_summary", "a summary of one entry", gossip(Gossip::Summary(summary))),
        ("gossip_request", "a request for one entry", gossip(Gossip::Request(Request { nodes }))),
        ("gossip_delta", "one present, one removed", gossip(Gossip::Delta(Delta { entries }))),
    ]
}

pub(super) fn scamp() -> Vec<Vector> {
    let scamp = |message| control(ControlMessage::Scamp(message));
    let node = || Introduction { incarnation: Incarnation(3), spec: spec() };
    let subscribe = ScampMessage::Subscribe { node: node(), hops: 300, renewed: true };
    let forward = ScampMessage::Forward { node: node(), hops: 7 };
    let remove = ScampMessage::Remove { node: spec().id(), upto: Incarnation(9) };

    vec![
        ("scamp_holds", "you are in my view", scamp(ScampMessage::Holds(true))),
        ("scamp_subscribe", "a renewed subscription with 300 hops to go", scamp(subscribe)),
        ("scamp_subscribed", "the subscription is in hand", scamp(ScampMessage::Subscribed)),
        ("scamp_forward", "a copy of a subscription after 7 hops", scamp(forward)),
        ("scamp_remove", "removed up to incarnation 9", scamp(remove)),
        ("scamp_replace", "take another in my place", scamp(ScampMessage::Replace { by: node() })),
        ("scamp_gone", "the sender leaves", scamp(ScampMessage::Gone)),
        ("scamp_heartbeat", "the sender is alive", scamp(ScampMessage::Heartbeat)),
    ]
}

pub(super) fn star() -> Vec<Vector> {
    let star = |message| control(ControlMessage::Star(message));
    let presence = Presence { incarnation: Incarnation(3), joined: Incarnation(2), spec: spec() };
    let present = Entry { node: spec().id(), removed: Incarnation(1), presence: Some(presence) };
    let gone = Entry { node: NodeId::from_u64(1), removed: Incarnation(9), presence: None };
    let piece = |entry: &Entry, last| {
        let entries = Bounded::from_first([entry.clone()]);
        Box::new(StarPiece { entries, last })
    };
    let nodes = Bounded::from_first([spec().id()]);
    let clients = StarMessage::Clients { nodes, attached: true };

    vec![
        (
            "star_attach",
            "a client introduces itself",
            star(StarMessage::Attach(piece(&present, true))),
        ),
        (
            "star_servers",
            "a server, and more to come",
            star(StarMessage::Servers(piece(&present, false))),
        ),
        ("star_refer", "a server to join instead", star(StarMessage::Refer(piece(&present, true)))),
        ("star_news", "a removal", star(StarMessage::News(piece(&gone, true)))),
        ("star_clients", "a client came to the sender", star(clients)),
    ]
}
