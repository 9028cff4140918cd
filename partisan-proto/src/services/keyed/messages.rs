//! The messages between callers, routers, shards and servers. All encodings are part of the wire
//! format.
//!
//! ```text
//! request = nothing                         "does this node run a router?"; the answer is a `Presence`
//!         | 00  key  timeout  call          a `KeyedCall`, to a router
//!         | 02  `Question`                  to a router or a shard
//!         | 03  `HostRequest`               to a router
//!         | 04  keys                        to a router: "restart these"; the answer is a `bool`
//!         | 05                              to a router: "you are in a crash loop"
//!         | 06  node                        to a router: "probe this node"; the answer is an `Option<Presence>`
//!         | 07  key  timeout  call          to a router: a `KeyedCall` that is taking a detour
//!         | 08  server                      to a router: "is your call to it open?"; the answer is a `bool`
//! ```
//!
//! A node gets a `Question` only after it has answered the empty request, or has sent one. A node without
//! keyed servers answers that there is no such process.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyedError, ShardId, check_key};
use crate::interface::Server;
use crate::interface::declaration::services::keyed::{
    HAS_CALL, PROBATION, PROBE_OF, QUESTION, RELAYED, RESTART,
};
use crate::interface::marked::{CALL, Mark};
use crate::processes::ActorContext;
use crate::processes::behaviour::{Never, Protocol};
use crate::processes::description::{Decoder, Meaning, MessageKind, Payload};
use crate::processes::overview::Role;
use crate::types::{
    Bounded, CallError, Duration, ExitReason, NodeId, NotWritten, ProcessId, ReplyTo, TypeOwner,
    append_flat, read_whole, unwrap_ok, without_trailer, wrap_in_ok, write_behind, write_payload,
    write_whole,
};

/// The bytes of a [`KeyedCall`] before its call, without those of the key.
const MAX_HEAD_LEN: usize = 1 + 2 + 10 + 5;
const HOST: u8 = 3;
/// The encoding of [`Request::Probation`].
pub(super) const PROBATION_REQUEST: &[u8] = &[PROBATION];
/// The maximum number of keys in a [`Request::Restart`].
pub(super) const MAX_RESTART_BATCH: usize = 128;
/// The first byte of an `Ok`.
const OK: u8 = 0;
/// How long a router waits for the answer to a [`Question`] before it asks again.
pub(super) const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Marks the message with which a shard stops a server. Nothing follows.
pub(super) const STOP: Mark = Mark::new(*b"kx");
/// Marks the message with which a server tells its shard that it has started. Its serial follows.
pub(super) const STARTED: Mark = Mark::new(*b"ks");

/// The protocol of a [`KeyRouter`](super::KeyRouter) whose servers have the protocol `P`.
pub struct KeyedProtocol<P>(PhantomData<fn() -> P>);

/// A call to the server of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedCall<C> {
    /// The key, of at most [`MAX_KEY`](super::MAX_KEY) bytes.
    pub key: String,
    /// The router answers within this time. Give the call to the router no timeout of its own, or a
    /// longer one: only the router knows whether the request was forwarded, and so may have run.
    pub timeout: Duration,
    /// The call for the server.
    pub call: C,
}

/// An operator's request to a [`KeyRouter`](super::KeyRouter). The answer is a `bool` in the
/// postcard format: whether the node is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub enum HostRequest {
    /// Move all shards to the other hosts, as for a join, and take no more. The answer comes when
    /// none is left, or when [`HostRequest::Undrain`] cancels the drain.
    Drain,
    /// Take shards again.
    Undrain,
}

/// A request to a router or a shard, as it arrives.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    Probe,
    /// The content is the request for the server.
    Call(KeyedCall<Bytes>),
    Question(Question),
    Host(HostRequest),
    /// Keys that a leaving router had no time to [restart](super::restarts).
    Restart(Bounded<String, MAX_RESTART_BATCH>),
    /// The sender has seen this node crash repeatedly: see [`standby`](super::standby).
    Probation,
    /// The sender cannot reach the router of this node, and looks for a [detour](super::detours).
    ProbeOf(NodeId),
    /// A call that has come by a detour, and must not take another.
    Relayed(KeyedCall<Bytes>),
    /// A shard would stop this server as idle, but the call for which the router located it has not arrived.
    HasCall(ProcessId),
}

/// A control request from a router to another router or to a shard.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// Announces the sender's [`Presence`]. The answer is the receiver's.
    Tell(Presence),
    /// The answer is a [`Found`]: the process to ask next. A shard that serves names itself.
    Find(ShardId),
    /// The answer is a [`Found`]: the key's running server. A router answers it too, for a
    /// restart that is taking a detour.
    Locate(String),
}

/// The answer to a lookup of a shard or a key.
pub(super) type Found = Result<ProcessId, KeyedError>;

/// The state that a router announces to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Presence {
    pub(super) router: ProcessId,
    /// Grows with each change of the role, from [`Presence::FIRST_VERSION`] on.
    pub(super) version: u64,
    pub(super) role: Role,
}

impl HostRequest {
    /// Encodes the request, for a call to [`KeyedOptions::router_name`](super::KeyedOptions::router_name).
    #[must_use]
    pub fn write(self) -> Bytes {
        write_behind(&[HOST], &self).unwrap_or_default()
    }
}

impl Presence {
    /// The version of a new router, and the step that [changes its readiness](Self::is_ready).
    pub(super) const FIRST_VERSION: u64 = 1 << 32;

    /// Whether a router is [ready](super::standby). This struct's wire format is frozen, so a router
    /// adds [`Presence::FIRST_VERSION`] to its version whenever its readiness changes.
    pub(super) const fn is_ready(&self) -> bool {
        let changes = (self.version / Self::FIRST_VERSION).saturating_sub(1);
        changes.is_multiple_of(2)
    }

    /// Whether the router was created only to call. Any other starts as [`Role::CutOff`], so it has a
    /// later version by the time that it is drained or on standby.
    pub(super) const fn is_pure_client(&self) -> bool {
        matches!((self.role, self.version), (Role::Client, Self::FIRST_VERSION))
    }

    /// Whether a router that is no host would be one, but for its probation.
    pub(super) const fn is_on_probation(&self) -> bool {
        matches!(self.role, Role::Client | Role::CutOff) && !self.is_ready()
    }

    /// Sets the role and the readiness. Returns whether either has changed.
    pub(super) fn update(&mut self, role: Role, is_ready: bool) -> bool {
        let step = if self.is_ready() != is_ready {
            Self::FIRST_VERSION
        } else {
            u64::from(self.role != role)
        };
        self.role = role;
        self.version = self.version.wrapping_add(step);
        step > 0
    }
}

impl<P: Protocol> Protocol for KeyedProtocol<P> {
    type Call = KeyedCall<P::Call>;
    type Reply = Result<P::Reply, KeyedError>;
    type Cast = Never;

    fn __write_call(call: &Self::Call) -> Result<Bytes, postcard::Error> {
        Self::enclose(&call.key, call.timeout, &call.call)
    }
}

impl<P: Protocol> KeyedProtocol<P> {
    /// Encodes a [`KeyedCall`] from borrowed parts.
    ///
    /// # Errors
    /// [`KeyedError::KeyTooLong`]; [`KeyedError::NotSent`] if the call does not serialize.
    pub fn write_call(key: &str, timeout: Duration, call: &P::Call) -> Result<Bytes, KeyedError> {
        check_key(key)?;
        Self::enclose(key, timeout, call)
            .map_err(|error| KeyedError::NotSent(format!("{}", NotWritten(&error))))
    }

    /// The trailer covers only `call`, because the router passes on only that.
    fn enclose(key: &str, timeout: Duration, call: &P::Call) -> Result<Bytes, postcard::Error> {
        let mut head = Vec::with_capacity(key.len() + MAX_HEAD_LEN);
        head.push(CALL);
        append_flat(&mut head, &(key, timeout));
        write_payload(&head, call, TypeOwner::Application, Bytes::copy_from_slice)
    }
}

impl<P> fmt::Debug for KeyedProtocol<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyedProtocol")
    }
}

impl Request {
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        Some(match payload {
            [] => Self::Probe,
            [CALL, rest @ ..] => Self::Call(KeyedCall::read(rest)?),
            [QUESTION, rest @ ..] => Self::Question(read_whole(rest).ok()?),
            [HOST, rest @ ..] => Self::Host(read_whole(rest).ok()?),
            [RESTART, rest @ ..] => Self::Restart(read_whole(rest).ok()?),
            [PROBATION] => Self::Probation,
            [PROBE_OF, rest @ ..] => Self::ProbeOf(read_whole(rest).ok()?),
            [RELAYED, rest @ ..] => Self::Relayed(KeyedCall::read(rest)?),
            [HAS_CALL, rest @ ..] => Self::HasCall(read_whole(rest).ok()?),
            _ => return None,
        })
    }
}

impl KeyedCall<Bytes> {
    fn read(body: &[u8]) -> Option<Self> {
        // A caller that knows only the types of the messages writes a trailer for the whole `KeyedCall`.
        let ((key, timeout), call) = postcard::take_from_bytes(without_trailer(body)).ok()?;
        Some(Self { key, timeout, call: [&[CALL], call].concat().into() })
    }

    /// Encodes a [`Request::Call`].
    pub(super) fn write(&self) -> Bytes {
        self.write_as(CALL)
    }

    /// Encodes a [`Request::Relayed`].
    pub(super) fn write_relayed(&self) -> Bytes {
        self.write_as(RELAYED)
    }

    fn write_as(&self, tag: u8) -> Bytes {
        let head = write_behind(&[tag], &(&self.key, self.timeout)).unwrap_or_default();
        [&head, &self.call[1..]].concat().into()
    }
}

impl Question {
    pub(super) fn write(&self) -> Bytes {
        write_behind(&[QUESTION], self).unwrap_or_default()
    }

    /// Sends the question to `process`, and returns the number of the call.
    pub(super) fn ask(&self, cx: &mut ActorContext<'_>, process: ProcessId) -> u64 {
        cx.call(Server::Process(process.into()), self.write(), Some(QUESTION_TIMEOUT))
    }
}

/// Encodes a [`Request::Restart`].
pub(super) fn write_restart(keys: &[String]) -> Bytes {
    write_behind(&[RESTART], &keys).unwrap_or_default()
}

/// Decodes the answer to a [`Request::Restart`].
pub(super) fn is_restart_accepted(result: &Result<Bytes, CallError>) -> bool {
    result.as_ref().is_ok_and(|payload| read_whole(payload) == Ok(true))
}

/// Encodes a [`Request::ProbeOf`].
pub(super) fn write_probe_of(node: NodeId) -> Bytes {
    write_behind(&[PROBE_OF], &node).unwrap_or_default()
}

/// Encodes a [`Request::HasCall`].
pub(super) fn write_has_call(server: ProcessId) -> Bytes {
    write_behind(&[HAS_CALL], &server).unwrap_or_default()
}

pub(super) fn answer(cx: &mut ActorContext<'_>, reply_to: ReplyTo, value: &impl Serialize) {
    cx.reply(reply_to, Ok(write_whole(value).unwrap_or_default()));
}

/// Encodes the router's answer to a [`KeyedCall`], from the encoded reply of its server.
pub(super) fn write_outcome(outcome: Result<Bytes, KeyedError>) -> Bytes {
    match outcome {
        Ok(reply) => wrap_in_ok(&reply).into(),
        Err(error) => write_whole(&Found::Err(error)).unwrap_or_default(),
    }
}

/// The inverse of [`write_outcome`]. An error that does not decode may be of a call that has run.
pub(super) fn read_outcome(answer: &Bytes) -> Result<Bytes, KeyedError> {
    if let Some(reply) = unwrap_ok(answer) {
        return Ok(reply.into());
    }
    let error = read_whole::<Found>(answer).ok().and_then(Result::err);
    Err(error.unwrap_or_else(|| KeyedError::Decode("an unknown error of another router".into())))
}

/// Decodes the error in a router's answer to a [`KeyedCall`], for reports. Successful calls are
/// skipped, because reports show them at their servers.
pub(super) fn unpack_error(payload: Payload<'_>) -> Vec<Meaning<'_>> {
    let Payload::Reply { request: [CALL, call @ ..], reply } = payload else { return Vec::new() };
    let key = postcard::from_bytes::<&str>(call).ok().filter(|_| reply.first() != Some(&OK));
    let error = Meaning::new(MessageKind::Reply, reply);
    let error = error.decoded_by(Decoder::of::<Result<(), KeyedError>>());
    key.map(|key| error.about(key)).into_iter().collect()
}

/// Decodes the answer to a lookup. A failed call or a malformed answer becomes `NotRunning`, so
/// that the router retries.
pub(super) fn read_found(result: &Result<Bytes, CallError>) -> Found {
    let found = result.as_ref().ok().and_then(|payload| read_whole(payload).ok());
    found.unwrap_or(Err(KeyedError::NotRunning))
}

/// The exit reason that tells callers that their unanswered requests have not run, and are safe to
/// retry. It names the server, because links propagate exit reasons to other processes.
pub(super) fn unserved(server: ProcessId) -> ExitReason {
    let bytes = write_behind(b"keyed", &server).unwrap_or_default();
    ExitReason::shutdown_with(&bytes).unwrap_or(ExitReason::Kill)
}
