//! Vectors of the messages of optional features, such as TLS, flow control and leases.

use partisan_proto::internals::wire::{LeaseMessage, OnDemandMessage};
use partisan_proto::types::{Refusal, RequestId, Serial};
use partisan_proto::wire::{
    Bounded, Confirm, ControlMessage, Custom, FEATURE_TLS, FlowMessage, Frame, Hello, ReceiverId,
    RenewedCertificate, RequestHeader, Role, ServerAt,
};
use partisan_proto::{Duration, Incarnation, NodeId};

use super::{Vector, control, hello};

#[derive(serde::Serialize, serde::Deserialize)]
struct Hops(u16);

impl Custom for Hops {
    const NAME: &str = "ring";
}

fn request(timeout: Option<Duration>) -> Frame {
    let birth = Incarnation(3);
    let request = RequestId { owner: Serial(5), number: 300 };
    let header = RequestHeader { birth, request, to: ServerAt::Name("shop".parse().unwrap()) };
    Frame::Request { header: header.with_timeout(timeout).into(), payload: b"ask"[..].into() }
}

fn traced_request() -> Frame {
    let Frame::Request { mut header, payload } = request(None) else { unreachable!() };
    assert!(header.mark_trace());
    Frame::Request {
        header,
        payload: [&payload[..], &[0x11; 16], &[0x22; 8], &[1]].concat().into(),
    }
}

pub(super) fn vectors() -> Vec<Vector> {
    let flow = |message| control(ControlMessage::Flow(message));
    let receiver = ReceiverId(0x0123_4567_89ab_cdef);
    let role = Role::Acceptor;
    let features = FEATURE_TLS;
    let turning = Hello { role, features, expected: None, ..hello() };
    let confirm = Box::new(Confirm { proof: Some([0x5a; 32]), spec: None, known: None });
    let previous = Box::new([0xa5; 32]);
    let custom = ControlMessage::custom(&Hops(300)).unwrap();

    vec![
        ("flow_hold", "send nothing more to a receiver", flow(FlowMessage::Hold(receiver))),
        ("flow_resume", "send to it again", flow(FlowMessage::Resume(receiver))),
        (
            "flow_arriving",
            "bytes are arriving on a lane of the receiver's",
            flow(FlowMessage::Arriving { channel: "bulk".parse().unwrap(), lane: 3 }),
        ),
        (
            "silent",
            "a node does not answer the sender",
            control(ControlMessage::Silent { node: NodeId::from_u64(0x0123_4567_89ab_cdef) }),
        ),
        (
            "lease",
            "a voter gives two votes",
            control(ControlMessage::Lease(Box::new(LeaseMessage {
                round: 300,
                is_answer: true,
                content: Bounded::from_first([2, 0, 0]),
            }))),
        ),
        (
            "refuse_cluster_full",
            "refused: the cluster is full",
            Frame::Refuse(Refusal::ClusterFull.into()),
        ),
        (
            "hello_tls",
            "a hello after which the connection turns to TLS",
            Frame::Hello(turning.into()),
        ),
        (
            "confirm_either",
            "a confirm with proofs of two secrets",
            control(ControlMessage::ConfirmEither { confirm, previous }),
        ),
        (
            "renewed_certificate",
            "a renewed certificate and its intermediate, signed with Ed25519",
            control(ControlMessage::Certificate(Box::new(RenewedCertificate {
                chain: Bounded::from_first([[0x30, 0x81], [0x30, 0x82]].map(Bounded::from_first)),
                scheme: 0x0807,
                signature: Bounded::from_first([0x5a; 4]),
            }))),
        ),
        ("request_timeout", "a request with 5 s left", request(Some(Duration::from_secs(5)))),
        ("request_no_timeout", "a request that is always carried out", request(None)),
        ("request_traced", "a request with a trace context", traced_request()),
        ("custom", "a message of a custom manager", control(custom)),
        (
            "refuse_unencrypted",
            "refused: one node requires encryption",
            Frame::Refuse(Refusal::Unencrypted.into()),
        ),
    ]
}

/// The messages of sessions on demand.
pub(super) fn on_demand() -> Vec<Vector> {
    use OnDemandMessage::{
        Admitted, Busy, Drained, Ending, Knock, Lanes, Outdated, Refused, Released,
    };
    let of = |message| control(ControlMessage::OnDemand(Box::new(message)));
    vec![
        (
            "on_demand_knock",
            "the manager asks for a session",
            of(Knock { known: Some(Incarnation(3)) }),
        ),
        ("on_demand_admitted", "the session is part of the overlay", of(Admitted)),
        ("on_demand_refused", "the manager refuses it", of(Refused(Refusal::TooMany))),
        ("on_demand_released", "the session leaves the overlay", of(Released)),
        ("on_demand_lanes", "the sender needs the lanes", of(Lanes)),
        (
            "on_demand_ending",
            "a proposal to end it",
            of(Ending { round: 300, lanes: 2, is_urgent: true }),
        ),
        ("on_demand_drained", "all markers have arrived", of(Drained { round: 300 })),
        ("on_demand_busy", "the session goes on", of(Busy { round: 300 })),
        ("on_demand_outdated", "a later incarnation is known", of(Outdated(Incarnation(300)))),
    ]
}
