//! Vectors of HyParView, and of X-BOT, which optimizes HyParView's links.

use partisan_proto::internals::wire::{
    Costs, Declined, DisconnectReason, HyParViewMessage, Introduction, Introductions,
    NeighborAccept, NeighborDecline, NeighborEnd, NeighborRequest, Optimize, Priority, Replace,
    Round, Shuffle, ShuffleReply, Switch, Verdict, Walk,
};
use partisan_proto::types::{Bounded, Instance};
use partisan_proto::wire::ControlMessage;
use partisan_proto::{Incarnation, NodeId};

use super::{Vector, control, spec};

const COSTS: Costs = Costs { old: 300, new: 20 };

fn hyparview(message: HyParViewMessage) -> partisan_proto::wire::Frame {
    control(ControlMessage::HyParView(message))
}

fn node() -> Introduction {
    Introduction { incarnation: Incarnation(300), spec: spec() }
}

fn nodes() -> Introductions {
    Bounded::from_first([node()])
}

fn round() -> Round {
    Round { initiator: Instance { node: spec().id(), incarnation: Incarnation(3) }, number: 300 }
}

/// The messages that add and remove neighbors in the active view.
pub(super) fn links() -> Vec<Vector> {
    let request = |wish, offer, exchange| {
        let request = NeighborRequest { wish, seen: 300, offer, exchange };
        hyparview(HyParViewMessage::Neighbor(request.into()))
    };
    let decline = |why| {
        let decline = NeighborDecline { why, exchange: nodes() };
        hyparview(HyParViewMessage::Decline(decline.into()))
    };
    let disconnect =
        |why, hints| hyparview(HyParViewMessage::Disconnect(NeighborEnd { why, hints }.into()));
    let none = Introductions::new;
    let accept = NeighborAccept { seen: 300, exchange: nodes() };
    let accept = hyparview(HyParViewMessage::Accept(accept.into()));
    let exchanged = DisconnectReason::Exchanged(round());

    vec![
        (
            "hyparview_neighbor_low",
            "a request of low priority",
            request(Priority::Low, None, none()),
        ),
        (
            "hyparview_neighbor_high",
            "a request of high priority",
            request(Priority::High, None, none()),
        ),
        (
            "hyparview_neighbor_join",
            "a request of a new node, which offers a neighbor in exchange",
            request(Priority::Join, Some(node()), nodes()),
        ),
        (
            "hyparview_neighbor_merge",
            "a request after a partition",
            request(Priority::Merge, None, none()),
        ),
        ("hyparview_accept", "a request is accepted", accept),
        ("hyparview_decline_full", "declined: no room", decline(Declined::Full)),
        ("hyparview_decline_placed", "declined: others will ask", decline(Declined::Placed)),
        ("hyparview_decline_crowded", "declined: many join at once", decline(Declined::Crowded)),
        (
            "hyparview_evicted",
            "disconnected: room was needed",
            disconnect(DisconnectReason::Evicted, nodes()),
        ),
        (
            "hyparview_replaced",
            "disconnected: another will ask",
            disconnect(DisconnectReason::Replaced, none()),
        ),
        (
            "hyparview_leaving",
            "disconnected: the sender leaves",
            disconnect(DisconnectReason::Leaving, none()),
        ),
        (
            "hyparview_withdrawn",
            "disconnected: the answer is late",
            disconnect(DisconnectReason::Withdrawn, none()),
        ),
        (
            "hyparview_exchanged",
            "disconnected by round 300 of X-BOT",
            disconnect(exchanged, none()),
        ),
    ]
}

/// The messages that disseminate membership: random walks, shuffles and removals.
pub(super) fn views() -> Vec<Vector> {
    let path = || Bounded::from_first([spec().id(), NodeId::from_u64(1)]);
    let walk = Walk { node: node(), hops: 6, joins: true };
    let shuffle = Shuffle { number: 300, hops: 6, path: path(), nodes: nodes() };
    let reply = ShuffleReply { number: 300, path: path(), nodes: nodes() };
    let removal = HyParViewMessage::Removal { node: spec().id(), upto: Incarnation(300) };

    vec![
        (
            "hyparview_walk",
            "a node that joins, with 6 hops to go",
            hyparview(HyParViewMessage::Walk(walk.into())),
        ),
        (
            "hyparview_shuffle",
            "a shuffle that went by two nodes",
            hyparview(HyParViewMessage::Shuffle(shuffle.into())),
        ),
        (
            "hyparview_shuffle_reply",
            "the answer to shuffle 300",
            hyparview(HyParViewMessage::ShuffleReply(reply.into())),
        ),
        ("hyparview_removal", "removed up to incarnation 300", hyparview(removal)),
    ]
}

/// The messages of an X-BOT exchange, in which four nodes replace two links with cheaper ones.
pub(super) fn exchanges() -> Vec<Vector> {
    let optimize = |costs| {
        let optimize = Optimize { round: round(), seen: 2, old: node(), costs };
        hyparview(HyParViewMessage::Optimize(optimize.into()))
    };
    let replace = |costs| {
        let replace = Replace { round: round(), old: node(), costs };
        hyparview(HyParViewMessage::Replace(replace.into()))
    };
    let verdict =
        |accepted, had_room| Box::new(Verdict { round: round(), seen: 2, accepted, had_room });
    let switch = Switch { round: round(), seen: 2, candidate: node() };

    vec![
        ("xbot_optimize", "an exchange for a cheaper link", optimize(Some(COSTS))),
        ("xbot_optimize_mix", "an exchange whatever it costs", optimize(None)),
        (
            "xbot_optimized",
            "the candidate has room",
            hyparview(HyParViewMessage::Optimized(verdict(true, true))),
        ),
        ("xbot_replace", "take another in my place, by costs", replace(Some((COSTS, 70_000)))),
        ("xbot_replace_mix", "take another in my place", replace(None)),
        ("xbot_not_replaced", "no", hyparview(HyParViewMessage::NotReplaced { round: round() })),
        (
            "xbot_switch",
            "take me in place of the initiator",
            hyparview(HyParViewMessage::Switch(switch.into())),
        ),
        (
            "xbot_switched",
            "the answer: no",
            hyparview(HyParViewMessage::Switched(verdict(false, false))),
        ),
    ]
}
