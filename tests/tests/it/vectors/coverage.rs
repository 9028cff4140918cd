//! Checks that every variant of every enum in the wire format has a vector. A new variant does not
//! compile until it is listed here, and the test fails until it has a vector.

use std::collections::BTreeSet;
use std::mem::discriminant;

use bytes::BytesMut;
use partisan_proto::ExitReason;
use partisan_proto::internals::wire::{
    Declined, DisconnectReason, HyParViewMessage, PartitionMessage, PlumtreeMessage, Priority,
    RelayMessage, ScampMessage, StarMessage, TreeId,
};
use partisan_proto::types::Refusal;
use partisan_proto::wire::{
    ControlMessage, Decoded, Destination, FlowMessage, Frame, GoodbyeReason, Gossip,
    ProcessMessage, RelayedFrame, Role, ServerAt, TargetAt, decode, encode,
};

use super::vectors;

/// The name of an enum and of one of its variants.
type Kind = (&'static str, &'static str);

trait Kinds {
    /// The variant of this value.
    fn kind(&self) -> Kind;
}

/// Lists the variants of each enum once, for [`ALL`] and for a `match` that the compiler checks.
macro_rules! kinds {
    ($($name:ident { $($variant:ident)+ })+) => {
        const ALL: &[Kind] = &[$($((stringify!($name), stringify!($variant)),)+)+];
        $(impl Kinds for $name {
            fn kind(&self) -> Kind {
                let variant = match self {
                    $(Self::$variant { .. } => stringify!($variant),)+
                };
                (stringify!($name), variant)
            }
        })+
    };
}

kinds! {
    Frame { Hello App Control Refuse Broadcast Relayed Signal Reliable Newest Request Reply }
    ControlMessage {
        Confirm Accept Ping Pong Goodbye Gossip HyParView Scamp Star Plumtree Relay Partition
        Process Acknowledge Flow Silent ConfirmEither Lease Certificate Custom OnDemand
    }
    Role { Connector Acceptor }
    GoodbyeReason { Left Removed Stopping Requested NotWanted OtherManager }
    Gossip { Digest Summary Request Delta }
    HyParViewMessage {
        Neighbor Accept Decline Disconnect Walk Shuffle ShuffleReply Removal Optimize Optimized
        Replace NotReplaced Switch Switched
    }
    Priority { Low High Join Merge }
    Declined { Full Placed Crowded }
    DisconnectReason { Evicted Replaced Leaving Withdrawn Exchanged }
    ScampMessage { Holds Subscribe Subscribed Forward Remove Replace Gone Heartbeat }
    StarMessage { Attach Servers Refer News Clients }
    PlumtreeMessage { Heartbeats Prune IHave Graft NotFound Holdings Awake }
    TreeId { Shared Own }
    RelayMessage { Failed Found Astray TooLarge }
    RelayedFrame { Message Reliable Acknowledgement }
    PartitionMessage { Inject Resolve Active }
    ProcessMessage {
        Monitor Demonitor Down DownSeen Link Unlink Unlinked Exit Abandon Series Repeat Handled Settle
        Settled
    }
    TargetAt { Process Name }
    ServerAt { Process Name Function }
    ExitReason {
        Normal Shutdown ShutdownWith Kill Killed NoProcess NoConnection SystemLimit Panicked Other
    }
    Destination { Inbox Name Process }
    FlowMessage { Hold Resume Arriving }
}

/// The variants in a frame.
fn kinds_in(frame: &Frame) -> Vec<Kind> {
    let mut kinds = vec![frame.kind()];
    match frame {
        Frame::Hello(hello) => kinds.push(hello.role.kind()),
        Frame::App { destination, .. } => kinds.push(destination.kind()),
        Frame::Control(message) => kinds.extend(kinds_in_control(message)),
        Frame::Relayed { header, .. } => kinds.push(header.cargo.kind()),
        Frame::Signal(message) => kinds.push(message.kind()),
        Frame::Request { header, .. } => kinds.push(header.to.kind()),
        Frame::Reliable { header, .. } => kinds.push(header.destination.kind()),
        Frame::Newest { header, .. } => kinds.push(header.destination.kind()),
        Frame::Refuse(_) | Frame::Broadcast(_) | Frame::Reply { .. } => {}
    }
    kinds
}

fn kinds_in_control(message: &ControlMessage) -> Vec<Kind> {
    let mut kinds = vec![message.kind()];
    match message {
        ControlMessage::Goodbye(reason) => kinds.push(reason.kind()),
        ControlMessage::Gossip(message) => kinds.push(message.kind()),
        ControlMessage::HyParView(message) => {
            kinds.push(message.kind());
            match message {
                HyParViewMessage::Neighbor(request) => kinds.push(request.wish.kind()),
                HyParViewMessage::Decline(decline) => kinds.push(decline.why.kind()),
                HyParViewMessage::Disconnect(end) => kinds.push(end.why.kind()),
                _ => {}
            }
        }
        ControlMessage::Scamp(message) => kinds.push(message.kind()),
        ControlMessage::Star(message) => kinds.push(message.kind()),
        ControlMessage::Plumtree(message) => {
            kinds.push(message.kind());
            if let PlumtreeMessage::Prune(tree) = message {
                kinds.push(tree.kind());
            }
        }
        ControlMessage::Relay(message) => kinds.push(message.kind()),
        ControlMessage::Partition(message) => kinds.push(message.kind()),
        ControlMessage::Process(message) => {
            kinds.push(message.kind());
            match &**message {
                ProcessMessage::Monitor { target, .. } => kinds.push(target.kind()),
                ProcessMessage::Exit { reason, .. } => kinds.push(reason.kind()),
                _ => {}
            }
        }
        ControlMessage::Flow(message) => kinds.push(message.kind()),
        ControlMessage::Confirm(_)
        | ControlMessage::Accept(_)
        | ControlMessage::Ping { .. }
        | ControlMessage::Pong { .. }
        | ControlMessage::Acknowledge(_)
        | ControlMessage::Lease(_)
        | ControlMessage::Certificate(_)
        | ControlMessage::Custom(_)
        | ControlMessage::OnDemand(_)
        | ControlMessage::Silent { .. }
        | ControlMessage::ConfirmEither { .. } => {}
    }
    kinds
}

#[test]
fn every_wire_variant_has_a_vector() {
    let seen: BTreeSet<Kind> = vectors().iter().flat_map(|(.., frame)| kinds_in(frame)).collect();
    let missing: Vec<&Kind> = ALL.iter().filter(|kind| !seen.contains(*kind)).collect();
    assert!(missing.is_empty(), "add a vector for {missing:?}");
}

/// Decodes a frame, if this version can.
fn read(bytes: &[u8]) -> Option<Frame> {
    match decode(&mut BytesMut::from(bytes), u32::MAX) {
        Ok(Decoded::Frame(frame)) => Some(frame),
        _ => None,
    }
}

/// The bytes of a vector, for a test that changes them.
fn bytes_of(name: &str) -> Vec<u8> {
    let all = vectors();
    let (.., frame) = all.iter().find(|(other, ..)| *other == name).unwrap();
    let mut bytes = Vec::new();
    encode(frame, &mut bytes);
    bytes
}

/// Whether a vector contains the same variant as `value`. `find` extracts the value from a frame.
fn has_vector<T>(value: &T, find: impl Fn(Frame) -> Option<T>) -> bool {
    let same = |other: T| discriminant(&other) == discriminant(value);
    vectors().into_iter().any(|(.., frame)| find(frame).is_some_and(same))
}

// A `match` in this crate cannot be exhaustive over the enums below, because they may gain variants
// without a compile error. The tests try to decode every code instead.

#[test]
fn every_decodable_refusal_has_a_vector() {
    let refusal = |frame| match frame {
        Frame::Refuse(refuse) => Some(refuse.refusal),
        _ => None,
    };

    let mut bytes = bytes_of("refuse_cluster");
    for code in 1..=u8::MAX {
        // The low byte of the refusal's code.
        bytes[6] = code;
        let found = read(&bytes).and_then(refusal).unwrap();
        let known = !matches!(found, Refusal::Other(_));
        assert!(!known || has_vector(&found, refusal), "add a vector for {found:?}");
    }
}

#[test]
fn every_decodable_relay_failure_has_a_vector() {
    let reason = |frame| match frame {
        Frame::Control(ControlMessage::Relay(RelayMessage::Failed { reason, .. })) => Some(reason),
        _ => None,
    };

    let mut bytes = bytes_of("relay_failed");
    for code in 0..=u8::MAX {
        *bytes.last_mut().unwrap() = code;
        if let Some(found) = read(&bytes).and_then(reason) {
            assert!(has_vector(&found, reason), "add a vector for {found:?}");
        }
    }
}

#[test]
fn every_decodable_call_failure_has_a_vector() {
    let failure = |frame| match frame {
        Frame::Reply { header, .. } => header.failure,
        _ => None,
    };

    let bytes = bytes_of("reply_no_process");
    for code in 0..=u8::MAX {
        // Some failures contain a value. An empty value takes one more byte.
        for more in 0..=1 {
            let mut bytes = bytes.clone();
            *bytes.last_mut().unwrap() = code;
            bytes.resize(bytes.len() + usize::from(more), 0);
            // The low bytes of the frame's length and of the header's length.
            bytes[3] += more;
            bytes[6] += more;
            if let Some(found) = read(&bytes).and_then(failure) {
                assert!(has_vector(&found, failure), "add a vector for {found:?}");
            }
        }
    }
}
