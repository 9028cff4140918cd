//! The protocol of a server, and typed references to servers and callers.

use alloc::string::ToString;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::marker::PhantomData;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Report, SystemRequest, envelope};
use crate::interface::{Lane, Server, Signal};
use crate::processes::ActorContext;
use crate::types::{
    CallError, Duration, Failure, NodeId, NotRead, NotWritten, ProcessId, ProcessName, Reference,
    ReplyTo, Target, TypeOwner,
};

/// A serializable value that calls, casts and replies can carry, like a term in Erlang.
#[diagnostic::on_unimplemented(message = "`{Self}` cannot be sent between nodes")]
pub trait Term: Serialize + DeserializeOwned + fmt::Debug + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + fmt::Debug + Send + Sync + 'static> Term for T {}

/// The calls and casts that a server accepts, and the replies that it sends. Clients only need to
/// know this.
///
/// The values travel in the postcard format. Using a wrong type does not compile. Nodes that run
/// different versions of the types get [`Failure::NotUnderstood`] or [`AnswerError::Decode`].
pub trait Protocol: 'static {
    /// The requests that get a reply.
    type Call: Term;
    /// The replies.
    type Reply: Term;
    /// The one-way messages.
    type Cast: Term;

    /// Whether this is a protocol of the library, whose messages have no trailer.
    #[doc(hidden)]
    #[inline]
    fn __is_of_library() -> bool
    where
        Self: Sized,
    {
        false
    }

    /// Encodes a call. A protocol whose calls enclose those of another one keeps their trailer inside.
    #[doc(hidden)]
    #[inline]
    fn __write_call(call: &Self::Call) -> Result<Bytes, postcard::Error>
    where
        Self: Sized,
    {
        envelope::call(call, TypeOwner::new(Self::__is_of_library()))
    }
}

/// A [`Protocol`] defined only by its message types. It lets a client refer to a server without
/// naming the server's own type: see [`ServerRef::by_messages`].
#[derive(Debug)]
pub struct Messages<Call, Reply, Cast = Never>(PhantomData<(Call, Reply, Cast)>);

impl<Call: Term, Reply: Term, Cast: Term> Protocol for Messages<Call, Reply, Cast> {
    type Call = Call;
    type Reply = Reply;
    type Cast = Cast;
}

/// An uninhabited type, for protocols that have no calls, no replies or no casts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Never {}

/// Always fails because the type is uninhabited, so a fuzzer skips such a message.
#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for Never {
    fn arbitrary(_: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        Err(arbitrary::Error::EmptyChoose)
    }
}

/// A typed reference to a server with protocol `P` anywhere in the cluster. It also selects the
/// lane for all messages to the server. It is a plain value that you can store, compare and send to
/// other processes.
///
/// The channel is encoded as a number. A decoded reference uses it only if this node and the
/// server's node have the same channels up to that number, and uses `default` otherwise. To choose
/// a channel of this node instead, call [`ServerRef::on`].
///
/// # Nodes with different channels
///
/// Channels are numbered by name. If the number is a monotonic channel on the caller's node, and
/// that node does not know the server's node yet, a cast never waits: when the queue for a session
/// on demand is full, it replaces the older ones.
///
/// The number does not say which node chose it. If a third node with other channels made the
/// reference, it can select the wrong channel, and a monotonic one drops all but the newest casts.
/// In such a cluster, choose the channel again with `.on(..)` after decoding.
pub struct ServerRef<P> {
    target: Target,
    lane: Lane,
    /// Whether the lane was decoded, so that another node may have numbered its channel.
    is_decoded: bool,
    protocol: PhantomData<fn() -> P>,
}

/// A reference to any target, on the default lane.
#[cfg(feature = "arbitrary")]
impl<'a, P: Protocol> arbitrary::Arbitrary<'a> for ServerRef<P> {
    fn arbitrary(data: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        data.arbitrary::<Target>().map(Self::new)
    }
}

/// An actor's outgoing call that is awaiting its reply.
pub struct Pending<R> {
    number: u64,
    reply: PhantomData<fn() -> R>,
}

/// A handle for replying to a call with an `R`, like `From` in OTP. You can store it, or send it to
/// a process on any node and reply from there. Only the first reply counts.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Caller<R> {
    reply_to: ReplyTo,
    #[serde(skip)]
    reply: PhantomData<fn() -> R>,
}

/// Why a call did not produce a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerError {
    /// The call failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The reply did not decode, because the server runs another version of the protocol.
    #[error("the answer does not decode: {}", NotRead(.0))]
    Decode(postcard::Error),
}

impl<P: Protocol> ServerRef<P> {
    /// Refers to a server by its process ID, or by its name on a node. Nothing checks that the
    /// server implements `P`.
    pub fn new(target: impl Into<Target>) -> Self {
        Self {
            target: target.into(),
            lane: Lane::default(),
            is_decoded: false,
            protocol: PhantomData,
        }
    }

    /// Refers to a server by its name on a node. The name is resolved anew for each message.
    #[must_use]
    pub fn named(node: NodeId, name: ProcessName) -> Self {
        Self::new((node, name))
    }

    /// Returns the same reference with another lane. Replies come on the lane of their call.
    #[must_use]
    pub fn on(mut self, lane: Lane) -> Self {
        self.lane = lane;
        self.is_decoded = false;
        self
    }

    /// Returns the same reference, with a type that names only the messages of the server.
    #[must_use]
    pub fn by_messages(self) -> ServerRef<Messages<P::Call, P::Reply, P::Cast>> {
        let Self { target, lane, is_decoded, .. } = self;
        ServerRef { target, lane, is_decoded, protocol: PhantomData }
    }

    /// Returns the process or name that this refers to.
    #[must_use]
    pub const fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the lane for everything that is sent to the server, as it was chosen or decoded.
    #[must_use]
    pub const fn lane(&self) -> Lane {
        self.lane
    }

    /// The lane to send on, which the node resolves for a decoded reference. For drivers.
    #[doc(hidden)]
    #[must_use]
    pub const fn routed_lane(&self) -> Lane {
        match self.is_decoded {
            true => Lane { channel: self.lane.channel.to_foreign(), ..self.lane },
            false => self.lane,
        }
    }

    /// Returns the process ID, unless this refers to the server by name.
    #[must_use]
    pub const fn process(&self) -> Option<ProcessId> {
        match &self.target {
            Target::Process(process) => Some(*process),
            Target::Name(..) => None,
        }
    }

    /// Calls the server from an actor. Pass each signal to [`Pending::answer`] to get the reply.
    ///
    /// # Errors
    /// If the call does not serialize.
    pub fn call(
        &self,
        cx: &mut ActorContext<'_>,
        call: &P::Call,
        timeout: Option<Duration>,
    ) -> Result<Pending<P::Reply>, postcard::Error> {
        Ok(self.send_request(cx, Self::write_call(call)?, timeout))
    }

    /// Sends a cast from an actor. If the server does not exist, the cast is lost.
    ///
    /// # Errors
    /// If the cast does not serialize.
    pub fn cast(&self, cx: &mut ActorContext<'_>, cast: &P::Cast) -> Result<(), postcard::Error> {
        cx.send_on(&self.target, self.routed_lane(), Self::write_cast(cast)?);
        Ok(())
    }

    /// Sends a cast after a delay. Returns the timer number, for [`ActorContext::cancel_timer`].
    ///
    /// # Errors
    /// If the cast does not serialize.
    pub fn cast_after(
        &self,
        cx: &mut ActorContext<'_>,
        after: Duration,
        cast: &P::Cast,
    ) -> Result<u64, postcard::Error> {
        Ok(cx.send_after(after, self.target.clone(), Self::write_cast(cast)?))
    }

    /// Sends a system request, which every behavior handles.
    ///
    /// # Errors
    /// If the new state in the request does not serialize.
    pub fn system<R: Term>(
        &self,
        cx: &mut ActorContext<'_>,
        request: &SystemRequest,
        timeout: Option<Duration>,
    ) -> Result<Pending<R>, postcard::Error> {
        Ok(self.send_request(cx, request.write()?, timeout))
    }

    fn send_request<R: Term>(
        &self,
        cx: &mut ActorContext<'_>,
        payload: Bytes,
        timeout: Option<Duration>,
    ) -> Pending<R> {
        let server = Server::Process(self.target.clone());
        Pending::new(cx.call_on(server, payload, timeout, self.routed_lane()))
    }

    /// Encodes a call: the payload of a request.
    ///
    /// # Errors
    /// If it does not serialize.
    pub fn write_call(call: &P::Call) -> Result<Bytes, postcard::Error> {
        P::__write_call(call)
    }

    /// Encodes a cast: the payload of a message.
    ///
    /// # Errors
    /// If it does not serialize.
    pub fn write_cast(cast: &P::Cast) -> Result<Bytes, postcard::Error> {
        Self::write_cast_to(cast, Bytes::copy_from_slice)
    }

    /// Like [`ServerRef::write_cast`], but `store` allocates the buffer for a short payload.
    ///
    /// # Errors
    /// If it does not serialize.
    #[doc(hidden)]
    pub fn write_cast_to(
        cast: &P::Cast,
        store: fn(&[u8]) -> Bytes,
    ) -> Result<Bytes, postcard::Error> {
        envelope::cast(cast, TypeOwner::new(P::__is_of_library()), store)
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// If it has another type.
    pub fn read_reply(payload: &[u8]) -> Result<P::Reply, postcard::Error> {
        envelope::read(payload)
    }
}

impl<P: Protocol, T: Into<Target>> From<T> for ServerRef<P> {
    fn from(target: T) -> Self {
        Self::new(target)
    }
}

impl<R: Term> Pending<R> {
    pub(super) const fn new(number: u64) -> Self {
        Self { number, reply: PhantomData }
    }

    /// Returns the number of the call, for [`ActorContext::abandon`].
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the result of this call if the signal completes it.
    #[must_use]
    pub fn answer(&self, signal: &Signal) -> Option<Result<R, AnswerError>> {
        match signal {
            Signal::Answer { number, result } if *number == self.number => Some(match result {
                Ok(payload) => envelope::read(payload).map_err(AnswerError::Decode),
                Err(error) => Err(AnswerError::Call(error.clone())),
            }),
            _ => None,
        }
    }
}

impl<R: Term> Caller<R> {
    /// Wraps the reply address of a request whose reply type is `R`.
    #[must_use]
    pub const fn new(reply_to: ReplyTo) -> Self {
        Self { reply_to, reply: PhantomData }
    }

    /// Returns the process that made the call.
    #[must_use]
    pub const fn process(&self) -> ProcessId {
        self.reply_to.caller()
    }

    /// Returns the untyped reply address.
    #[must_use]
    pub const fn reply_to(&self) -> ReplyTo {
        self.reply_to
    }

    /// Returns the time until the call's deadline, or zero if the call is no longer pending. Use it
    /// in the process that received the call. See [`ActorContext::time_left`].
    #[must_use]
    pub fn time_left(&self, cx: &ActorContext<'_>) -> Option<Duration> {
        cx.time_left_of(&self.reply_to)
    }

    /// Replies to the call from any actor (`gen_server:reply/2`). If the reply does not serialize,
    /// the caller gets [`Failure::NotUnderstood`], and this node [reports](Report::ReplyNotEncoded)
    /// the cause.
    pub fn reply(&self, cx: &mut ActorContext<'_>, reply: &R) {
        self.reply_as(TypeOwner::new(cx.is_of_library()), cx, reply);
    }

    pub(super) fn reply_as(&self, owner: TypeOwner, cx: &mut ActorContext<'_>, reply: &R) {
        let reply = envelope::reply(reply, owner).map_err(|error| {
            report_unencoded_reply(cx, core::any::type_name::<R>(), &error);
            Failure::NotUnderstood
        });
        cx.reply(self.reply_to, reply);
    }

    /// Encodes a reply.
    ///
    /// # Errors
    /// If it does not serialize.
    pub fn write(reply: &R) -> Result<Bytes, postcard::Error> {
        envelope::reply(reply, TypeOwner::Application)
    }
}

#[cold]
fn report_unencoded_reply(cx: &mut ActorContext<'_>, reply: &'static str, error: &postcard::Error) {
    let reason = NotWritten(error).to_string();
    cx.fail_handler("serialization", &format_args!("the reply cannot be sent: {reason}"));
    cx.report(Report::ReplyNotEncoded { reply, reason });
}

// Written by hand, because derives would require the same traits of `P` and `R`.

impl<P> Clone for ServerRef<P> {
    fn clone(&self) -> Self {
        Self { target: self.target.clone(), ..*self }
    }
}

impl<P> PartialEq for ServerRef<P> {
    fn eq(&self, other: &Self) -> bool {
        (&self.target, self.lane) == (&other.target, other.lane)
    }
}

impl<P> Eq for ServerRef<P> {}

impl<P> Hash for ServerRef<P> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.target, self.lane).hash(state);
    }
}

impl<P> fmt::Debug for ServerRef<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.target)
    }
}

impl<P> Serialize for ServerRef<P> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Lane { channel, key } = self.lane;
        (Reference::from(self.target.clone()), channel, key).serialize(serializer)
    }
}

impl<'de, P> Deserialize<'de> for ServerRef<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (reference, channel, key) = <(Reference, _, _)>::deserialize(deserializer)?;
        let target = reference.target().map_err(serde::de::Error::custom)?;
        Ok(Self { target, lane: Lane { channel, key }, is_decoded: true, protocol: PhantomData })
    }
}

impl<R> Clone for Pending<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Pending<R> {}

impl<R> PartialEq for Pending<R> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<R> Eq for Pending<R> {}

impl<R> fmt::Debug for Pending<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pending({})", self.number)
    }
}

impl<R> Clone for Caller<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Caller<R> {}

impl<R> PartialEq for Caller<R> {
    fn eq(&self, other: &Self) -> bool {
        self.reply_to == other.reply_to
    }
}

impl<R> Eq for Caller<R> {}

impl<R> fmt::Debug for Caller<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.reply_to)
    }
}
