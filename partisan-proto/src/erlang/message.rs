//! The wire format: framing, and the encoding and decoding of Partisan's messages.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, Bytes, BytesMut};

use super::channel::DEFAULT_CHANNEL;
use super::reference::{RefKind, RemoteRef, encoded, name_term, node_name, parse_node_name};
use super::term::{Atom, Term, TermError};
use crate::types::NodeName;

/// The name of the process that manages the membership on each node.
pub(super) const MANAGER: &str = "partisan_pluggable_peer_service_manager";
/// The name of the process that serves remote monitors on each node.
pub(super) const MONITOR: &str = "partisan_monitor";
/// Names that applications cannot register.
pub(super) const RESERVED: [&str; 2] = [MANAGER, MONITOR];

/// Splits the first frame off the buffer. Returns `None` if the frame is still incomplete.
///
/// # Errors
/// [`TermError::TooLong`] if the frame claims more than `limit` bytes. A
/// [`FrameReader`](super::FrameReader) skips such a frame.
pub(crate) fn take_frame(
    received: &mut BytesMut,
    limit: usize,
) -> Result<Option<Bytes>, TermError> {
    let Some(length) = received.first_chunk() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > limit {
        return Err(TermError::TooLong { limit });
    }
    if received.len() < 4 + length {
        return Ok(None);
    }
    received.advance(4);
    Ok(Some(received.split_to(length).freeze()))
}

/// Encodes a term as a length-prefixed frame.
pub(super) fn frame(term: &Term, limit: usize) -> Result<Bytes, TermError> {
    let mut bytes = alloc::vec![0; 4];
    term.encode(&mut bytes)?;
    let length = u32::try_from(bytes.len() - 4).ok().filter(|length| *length as usize <= limit);
    let length = length.ok_or(TermError::TooLong { limit })?;
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    Ok(bytes.into())
}

/// A decoded incoming frame.
#[derive(Debug)]
pub(super) enum Incoming {
    /// The acceptor's hello, with its node name.
    Greeting(NodeName),
    /// The connector's hello, with its node name and the channel name.
    Hello(NodeName, String),
    /// The acceptor's membership state.
    State(Term),
    /// A keep-alive. The pong echoes some of these fields.
    Ping { sender: Term, id: Term, time: Option<Term> },
    /// The reply to a keep-alive.
    Pong,
    /// A HyParView protocol message.
    Membership(Term),
    /// A message that is being relayed to its destination node.
    Relay(Relayed),
    /// A message for a local process. If it must be acknowledged, `acknowledge` holds the sender
    /// and the message ID (Partisan's `clock`).
    Forward { to: RefKind, acknowledge: Option<(NodeName, Term)>, message: Term },
}

/// A message that neighbors relay to a node that is not directly connected.
#[derive(Debug)]
pub(super) struct Relayed {
    pub(super) node: NodeName,
    /// The frame to deliver to `node`.
    pub(super) frame: Term,
    /// How many hops are left.
    pub(super) hops: i64,
}

impl Relayed {
    pub(super) fn to_term(&self) -> Term {
        let kind = Term::atom("relay_message");
        let node = name_term(&self.node);
        Term::tuple([kind, node, self.frame.clone(), self.hops.into()])
    }
}

/// The elements of a tuple, if there are `N`.
pub(super) fn elements<const N: usize>(term: Term) -> Option<[Term; N]> {
    match term {
        Term::Tuple(elements) => Vec::from_iter(elements).try_into().ok(),
        _ => None,
    }
}

impl Incoming {
    /// Decodes a frame. Returns the unchanged term as the error if it is not recognized.
    pub(super) fn from_term(term: Term) -> Result<Self, Term> {
        let Some((kind, rest)) = term.as_tuple().and_then(<[Term]>::split_first) else {
            return Err(term);
        };

        let known = match (kind.as_atom().unwrap_or_default(), rest) {
            ("hello", [name]) => node_name(name).map(Self::Greeting),
            ("hello", [name, channel]) => {
                let channel = channel.as_atom().unwrap_or(DEFAULT_CHANNEL);
                node_name(name).map(|name| Self::Hello(name, channel.into()))
            }
            ("state", [_, _]) => return Ok(Self::State(last(term))),
            ("ping", [sender, id, time @ ..]) if time.len() <= 1 => {
                let sender = sender.clone();
                let id = id.clone();
                let time = time.first().cloned();
                Some(Self::Ping { sender, id, time })
            }
            ("pong", [_, _] | [_, _, _]) => Some(Self::Pong),
            ("forward_message", [to, _]) => {
                let Some(to) = destination(to) else { return Err(term) };
                return Ok(Self::Forward { to, acknowledge: None, message: last(term) });
            }
            ("forward_message", [sender, clock, to, _]) => {
                let Some((sender, to)) = node_name(sender).zip(destination(to)) else {
                    return Err(term);
                };
                let acknowledge = Some((sender, clock.clone()));
                return Ok(Self::Forward { to, acknowledge, message: last(term) });
            }
            ("relay_message", [node, frame, Term::Integer(hops)]) => node_name(node)
                .map(|node| Self::Relay(Relayed { node, frame: frame.clone(), hops: *hops })),
            (
                "join" | "neighbor" | "forward_join" | "disconnect" | "neighbor_request"
                | "neighbor_accepted" | "neighbor_rejected" | "shuffle" | "shuffle_reply",
                _,
            ) => return Ok(Self::Membership(term)),
            _ => None,
        };
        known.ok_or(term)
    }
}

fn destination(term: &Term) -> Option<RefKind> {
    let name = term.as_atom().map(|name| RefKind::Name(name.into()));
    let reference = || RemoteRef::from_term(term).map(|reference| reference.kind);
    name.or_else(|| encoded(term)).or_else(reference)
}

/// Strips the padding and causal-delivery envelopes that some Partisan settings add.
pub(super) fn unwrap_envelopes(mut message: Term) -> Term {
    let is_wrapped = |message: &Term| match message.as_tuple() {
        Some([tag, _, _]) => tag.as_atom() == Some("$partisan_padded"),
        // The fields are the label, node, process, dependencies, vector clock and message.
        Some([tag, _, node, _, Term::List(_), Term::List(_), _]) => {
            tag.as_atom() == Some("causal") && node_name(node).is_some()
        }
        _ => false,
    };
    while is_wrapped(&message) {
        message = last(message);
    }
    message
}

/// The last element of a tuple.
fn last(tuple: Term) -> Term {
    match tuple {
        Term::Tuple(elements) => elements.into_iter().next_back().unwrap_or_else(|| Term::list([])),
        other => other,
    }
}

/// The frame that carries a message to a process.
pub(super) fn forward(to: &RefKind, message: Term) -> Result<Term, TermError> {
    Ok(Term::tuple([Term::atom("forward_message"), address(to)?, message]))
}

/// Like [`forward`], for a message that must be acknowledged.
pub(super) fn forward_acknowledged(
    me: &NodeName,
    clock: Term,
    to: &RefKind,
    message: Term,
) -> Result<Term, TermError> {
    let tag = Term::atom("forward_message");
    Ok(Term::tuple([tag, name_term(me), clock, address(to)?, message]))
}

fn address(to: &RefKind) -> Result<Term, TermError> {
    Ok(match to {
        RefKind::Name(name) => Term::Atom(Atom::new(name)?),
        RefKind::Pid(text) => Term::tuple([Term::atom("encoded_pid"), Term::charlist(text)]),
        RefKind::Reference(text) => {
            Term::tuple([Term::atom("encoded_ref"), Term::charlist(&format!("#Ref{text}"))])
        }
    })
}

pub(super) fn name(name: &'static str) -> RefKind {
    RefKind::Name(name.into())
}

/// A request as `gen_server` sends it.
pub(super) fn gen_call(caller: &RemoteRef, tag: Term, request: Term) -> Term {
    let from = Term::tuple([caller.to_term(), tag]);
    Term::tuple([Term::atom("$gen_call"), from, request])
}

/// The reference in the tag `[alias|Ref]` of a request. Erlang's callers put the reference of their
/// monitor there.
pub(super) fn alias_in(tag: &Term) -> Option<RemoteRef> {
    let Term::ImproperList(parts) = tag else {
        return None;
    };
    match &parts[..] {
        [alias, reference] if alias.as_atom() == Some("alias") => RemoteRef::from_term(reference),
        [alias, node, text] if alias.as_atom() == Some("alias") => {
            RemoteRef::from_term(&Term::improper([node.clone()], text.clone()))
        }
        _ => None,
    }
}

pub(super) fn gen_cast(message: Term) -> Term {
    Term::tuple([Term::atom("$gen_cast"), message])
}

/// The messages that `gen_server` understands.
#[derive(Debug)]
pub(super) enum GenMessage {
    Call { caller: RemoteRef, tag: Term, request: Term },
    Cast(Term),
    Info(Term),
}

impl GenMessage {
    /// Recognizes a call or a cast. A caller's plain pid can be read only if `sender` is known.
    pub(super) fn from_term(message: Term, sender: Option<&NodeName>) -> Self {
        let read = |caller| match sender {
            Some(sender) => RemoteRef::from_term_of(caller, sender),
            None => RemoteRef::from_term(caller),
        };
        match message.as_tuple() {
            Some([kind, from, _]) if kind.as_atom() == Some("$gen_call") => {
                if let Some([caller, tag]) = from.as_tuple()
                    && let Some(caller) = read(caller)
                {
                    return Self::Call { caller, tag: tag.clone(), request: last(message) };
                }
                Self::Info(message)
            }
            Some([kind, _]) if kind.as_atom() == Some("$gen_cast") => Self::Cast(last(message)),
            _ => Self::Info(message),
        }
    }
}

/// Extracts the sender's name from the node spec in a gossip message.
pub(super) fn gossip_sender(spec: &Term) -> Option<NodeName> {
    match spec {
        Term::Map(map) => parse_node_name(map.get_atom("name")?.as_atom()?),
        _ => None,
    }
}
