//! Vectors of the handshake and of sessions: first frames, plain messages, pings and goodbyes.

use partisan_proto::Incarnation;
use partisan_proto::types::{Epoch, Refusal};
use partisan_proto::wire::{
    Accept, Confirm, ControlMessage, Destination, Frame, GoodbyeReason, Hello, Refuse, Role,
};

use super::{Vector, control, hello, spec};

pub(super) fn handshake() -> Vec<Vector> {
    let stranger = Hello { role: Role::Acceptor, expected: None, ..hello() };
    let proof = Some([0x5a; 32]);
    let known = Confirm { proof, spec: None, known: None };
    let introduced = Confirm { proof: None, spec: Some(spec()), known: Some(Incarnation(6)) };
    let accept = Accept { proof, spec: Some(spec()), epoch: Epoch(8) };
    let stale = Refuse::from(Refusal::StaleIncarnation(Incarnation(300)));

    vec![
        (
            "hello_connector",
            "a hello to a known node, for lane 2 of bulk",
            Frame::Hello(hello().into()),
        ),
        ("hello_acceptor", "a hello that expects nobody", Frame::Hello(stranger.into())),
        ("confirm_lane", "a confirm with a proof", control(ControlMessage::Confirm(known.into()))),
        (
            "confirm_anchor",
            "a confirm with a spec",
            control(ControlMessage::Confirm(introduced.into())),
        ),
        (
            "accept",
            "an accept with proof, spec and epoch 8",
            control(ControlMessage::Accept(accept.into())),
        ),
        ("refuse_cluster", "refused: another cluster", Frame::Refuse(Refusal::Cluster.into())),
        ("refuse_stale", "refused: incarnation 300 is known", Frame::Refuse(stale)),
        (
            "refuse_removed",
            "refused with a proof: removed up to incarnation 7",
            Frame::Refuse(Refuse {
                refusal: Refusal::Removed(Incarnation(7)),
                proof: Some([0x5a; 32]),
            }),
        ),
    ]
}

pub(super) fn session() -> Vec<Vector> {
    let app =
        |destination, payload: &'static [u8]| Frame::App { destination, payload: payload.into() };
    let store = Destination::name("größe").unwrap();
    let goodbye = ControlMessage::Goodbye;
    vec![
        ("app_inbox", "a message for the node's inbox", app(Destination::Inbox, b"hello")),
        ("app_empty", "an empty message for the node's inbox", app(Destination::Inbox, b"")),
        ("app_named", "a message for a name that is not ASCII", app(store, &[0, 0xff])),
        ("ping", "ping 300", control(ControlMessage::Ping { id: 300 })),
        ("pong", "pong 300", control(ControlMessage::Pong { id: 300 })),
        ("goodbye_left", "goodbye: left", control(goodbye(GoodbyeReason::Left))),
        ("goodbye_removed", "goodbye: removed", control(goodbye(GoodbyeReason::Removed))),
        ("goodbye_stopping", "goodbye: stopping", control(goodbye(GoodbyeReason::Stopping))),
        ("goodbye_requested", "goodbye: requested", control(goodbye(GoodbyeReason::Requested))),
        ("goodbye_not_wanted", "goodbye: not wanted", control(goodbye(GoodbyeReason::NotWanted))),
        (
            "goodbye_other_manager",
            "goodbye: another manager",
            control(goodbye(GoodbyeReason::OtherManager)),
        ),
    ]
}

/// The handshake refusals that [`handshake`] does not cover.
pub(super) fn refusals() -> Vec<Vector> {
    let refusals = [
        ("refuse_version", "refused: no version in common", Refusal::Version),
        ("refuse_secret", "refused: another secret", Refusal::Secret),
        ("refuse_unexpected_peer", "refused: another node was dialed", Refusal::UnexpectedPeer),
        ("refuse_self", "refused: a node dialed itself", Refusal::SelfConnection),
        ("refuse_duplicate_name", "refused: the name is taken", Refusal::DuplicateName),
        ("refuse_collision", "refused: one identifier, two names", Refusal::IdentifierCollision),
        ("refuse_simultaneous", "refused: both sides dialed", Refusal::SimultaneousDial),
        ("refuse_connected", "refused: there is a session", Refusal::AlreadyConnected),
        ("refuse_no_session", "refused: there is no session", Refusal::NoSession),
        ("refuse_channel", "refused: an unknown channel", Refusal::UnknownChannel),
        ("refuse_too_many", "refused: too many connections", Refusal::TooMany),
        ("refuse_stopping", "refused: the node stops", Refusal::Stopping),
        ("refuse_not_wanted", "refused: the manager says no", Refusal::NotWanted),
        (
            "refuse_not_member",
            "refused: no member any more, up to incarnation 300",
            Refusal::NotMember(Incarnation(300)),
        ),
        ("refuse_other", "refused: a code of a later version", Refusal::Other(1_000)),
    ];
    refusals.map(|(name, about, refusal)| (name, about, Frame::Refuse(refusal.into()))).into()
}
