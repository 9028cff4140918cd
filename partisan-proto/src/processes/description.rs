//! Decodes the messages of a process for human-readable simulation reports.
//!
//! A payload is only bytes, and its meaning depends on its receiver, so each actor provides a
//! [`Description`] of itself. A behavior knows the types of its protocol. A library actor knows
//! which of its messages carry application values, and declares that next to its message type.
//!
//! Only simulators request descriptions, so they cost a real node no time. They do add the `Debug`
//! code of its protocols to each binary.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::de::DeserializeOwned;

use super::behaviour::{Protocol, SystemRequest};
use super::envelope::{self, RequestKind};
use super::report::shown;
use crate::interface::marked::Mark;
use crate::types::read_whole;

/// Describes a process: see [`Actor::describe`](super::Actor::describe). The default describes an
/// application process with unknown message types.
#[derive(Clone, Debug, Default)]
pub struct Description {
    start: Option<String>,
    is_library: bool,
    protocol: Option<Decoders>,
    unpack: Option<Unpack>,
}

/// Extracts the application values, if any, from a payload for a library actor.
type Unpack = fn(Payload<'_>) -> Vec<Meaning<'_>>;

#[derive(Clone, Copy, Debug)]
struct Decoders {
    call: Decoder,
    reply: Decoder,
    cast: Decoder,
}

/// The bytes that a process receives or replies with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Payload<'a> {
    /// A message to the process.
    Message(&'a [u8]),
    /// A request to the process.
    Request(&'a [u8]),
    /// A reply from the process.
    Reply {
        /// The request that it replies to. A long one may be truncated.
        request: &'a [u8],
        /// The reply.
        reply: &'a [u8],
    },
}

/// What a payload, or a part of it, means.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Meaning<'a> {
    /// How it was sent.
    pub kind: MessageKind,
    /// Whether this is internal traffic of the library rather than an application value.
    pub is_library: bool,
    /// The topic, group or key, if the payload names one.
    pub subject: Option<&'a str>,
    /// The serialized value, without the bytes that the library has added.
    pub value: &'a [u8],
    /// Decodes the value, if its type is known.
    pub decoder: Option<Decoder>,
}

/// How a value was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageKind {
    /// As a plain message.
    Message,
    /// As a cast to a behavior.
    Cast,
    /// As a request.
    Call,
    /// As the reply to a request.
    Reply,
    /// To a topic.
    Publication,
    /// To all nodes.
    Broadcast,
}

/// Turns serialized values of one type into text.
#[derive(Clone, Copy, Debug)]
pub struct Decoder(fn(&[u8]) -> Option<String>);

impl Description {
    /// A library process. Reports omit its messages by default.
    #[must_use]
    pub fn library() -> Self {
        Self::default().of_library()
    }

    /// A behavior with this protocol.
    #[must_use]
    pub fn of_protocol<P: Protocol>() -> Self {
        let call = Decoder::of::<P::Call>();
        let reply = Decoder::of::<P::Reply>();
        let protocol = Some(Decoders { call, reply, cast: Decoder::of::<P::Cast>() });
        Self { protocol, ..Self::default() }
    }

    /// Makes reports show the start of the process, with this text, and its exit.
    #[must_use]
    pub fn with_start(self, words: impl Into<String>) -> Self {
        Self { start: Some(words.into()), ..self }
    }

    /// Marks the process as a library process.
    #[must_use]
    #[doc(hidden)]
    pub fn of_library(self) -> Self {
        Self { is_library: true, ..self }
    }

    /// Sets the function that finds the application's values in the payloads of this process. It
    /// returns nothing for a payload that has none.
    #[must_use]
    pub fn unpacking(self, unpack: fn(Payload<'_>) -> Vec<Meaning<'_>>) -> Self {
        Self { unpack: Some(unpack), ..self }
    }

    /// The text for the start of the process, if reports show it.
    #[must_use]
    pub fn start(&self) -> Option<&str> {
        self.start.as_deref()
    }

    /// Whether this is a behavior, which handles system requests.
    #[cfg(feature = "arbitrary")]
    pub(crate) const fn is_behavior(&self) -> bool {
        self.protocol.is_some()
    }

    /// Whether this is a library process.
    #[must_use]
    #[doc(hidden)]
    pub const fn is_library(&self) -> bool {
        self.is_library
    }

    /// Classifies a payload of this process. Returns at least one meaning, and runs no application
    /// code's types.
    #[must_use]
    #[doc(hidden)]
    pub fn meanings<'a>(&self, payload: Payload<'a>) -> Vec<Meaning<'a>> {
        let unpacked = self.unpack.map(|unpack| unpack(payload)).unwrap_or_default();
        if !unpacked.is_empty() {
            return unpacked;
        }
        let meaning = match payload {
            Payload::Message(message) => self.of_message(message),
            Payload::Request(request) => self.of_request(request),
            Payload::Reply { request, reply } => {
                let is_library = self.of_request(request).is_library;
                let decoder = self.protocol.filter(|_| !is_library).map(|types| types.reply);
                Meaning { is_library, decoder, ..Meaning::new(MessageKind::Reply, reply) }
            }
        };
        // A value for a topic or a group belongs to the application, even if a library process
        // forwards it.
        let is_library = meaning.is_library || (self.is_library && meaning.subject.is_none());
        vec![Meaning { is_library, ..meaning }]
    }

    fn of_message<'a>(&self, message: &'a [u8]) -> Meaning<'a> {
        let meaning = Meaning::of_message(message);
        let cast = self.protocol.filter(|_| meaning.kind == MessageKind::Cast);
        Meaning { decoder: cast.map(|types| types.cast), ..meaning }
    }

    fn of_request<'a>(&self, request: &'a [u8]) -> Meaning<'a> {
        let call = |value| Meaning::new(MessageKind::Call, value);
        match (self.protocol, envelope::request_kind(request)) {
            (Some(types), RequestKind::Call(value)) => call(value).decoded_by(types.call),
            (Some(_), RequestKind::System(value)) => Meaning {
                is_library: true,
                ..call(value).decoded_by(Decoder::of::<SystemRequest>())
            },
            _ => call(request),
        }
    }
}

impl<'a> Meaning<'a> {
    /// A value of the application whose type is not known.
    #[must_use]
    pub const fn new(kind: MessageKind, value: &'a [u8]) -> Self {
        Self { kind, is_library: false, subject: None, value, decoder: None }
    }

    /// Classifies a message without knowing its receiver: as a publication, an offer to a group, a
    /// cast, a library message, or a plain message.
    #[must_use]
    #[doc(hidden)]
    pub fn of_message(message: &'a [u8]) -> Self {
        if let Some(meaning) = crate::services::describe(message) {
            return meaning;
        }
        match envelope::as_cast(message) {
            Some(cast) => Self::new(MessageKind::Cast, cast),
            None => Self {
                is_library: Mark::is_on(message) || envelope::is_timer(message),
                ..Self::new(MessageKind::Message, message)
            },
        }
    }

    /// Names the topic, group or key.
    #[must_use]
    pub const fn about(self, subject: &'a str) -> Self {
        Self { subject: Some(subject), ..self }
    }

    /// Sets the type of the value.
    #[must_use]
    pub const fn decoded_by(self, decoder: Decoder) -> Self {
        Self { decoder: Some(decoder), ..self }
    }
}

impl Decoder {
    /// The decoder for values of type `T`.
    #[must_use]
    pub fn of<T: DeserializeOwned + fmt::Debug>() -> Self {
        Self(|value| Some(shown(&read_whole::<T>(value).ok()?)))
    }

    /// Returns the `Debug` form of a value, truncated to
    /// [`MAX_REPORT_TEXT`](super::behaviour::MAX_REPORT_TEXT) bytes. `None` if the bytes do not
    /// decode as this type.
    #[must_use]
    pub fn decode(self, value: &[u8]) -> Option<String> {
        self.0(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::behaviour::ServerRef;
    use crate::services::topics;

    struct Counter;

    impl Protocol for Counter {
        type Call = Option<u8>;
        type Reply = bool;
        type Cast = char;
    }

    /// Returns the kind of a payload, whether it belongs to the library, and its decoded value.
    fn read(process: &Description, payload: Payload<'_>) -> (MessageKind, bool, String) {
        let [meaning] = process.meanings(payload)[..] else { panic!("several meanings") };
        let text = meaning.decoder.and_then(|decoder| decoder.decode(meaning.value));
        (meaning.kind, meaning.is_library, text.unwrap_or_default())
    }

    #[test]
    fn the_protocol_of_a_behavior_decodes_calls_replies_and_casts() {
        let server = Description::of_protocol::<Counter>();
        let request = &ServerRef::<Counter>::write_call(&Some(7)).unwrap();
        let cast = &ServerRef::<Counter>::write_cast(&'x').unwrap();
        let reply = Payload::Reply { request, reply: &[1] };
        let call = Payload::Request(request);

        assert_eq!(read(&server, call), (MessageKind::Call, false, "Some(7)".into()));
        assert_eq!(read(&server, reply), (MessageKind::Reply, false, "true".into()));
        assert_eq!(read(&server, Payload::Message(cast)), (MessageKind::Cast, false, "'x'".into()));
        assert_eq!(read(&server, Payload::Message(b"x")), (MessageKind::Message, false, "".into()));
        assert_eq!(read(&server.of_library(), call), (MessageKind::Call, true, "Some(7)".into()));
    }

    #[test]
    fn system_requests_their_replies_and_marked_messages_belong_to_the_library() {
        let server = Description::of_protocol::<Counter>();
        let plain = Description::default();
        let request = &SystemRequest::Suspend.write().unwrap();
        let call = Payload::Request(request);
        let reply = Payload::Reply { request, reply: &[1] };

        assert_eq!(read(&server, call), (MessageKind::Call, true, "Suspend".into()));
        assert_eq!(read(&server, reply), (MessageKind::Reply, true, "".into()));
        assert!(!read(&plain, call).1, "only behaviors take system requests");
        assert!(read(&plain, Payload::Message(&Mark::new(*b"zz").write(&1))).1);
    }

    #[test]
    fn values_forwarded_by_a_library_process_belong_to_the_application() {
        // A payload that begins with 0 carries one publication in each further byte.
        let forwarder = Description::library().unpacking(|payload| match payload {
            Payload::Message([0, values @ ..]) => values
                .chunks(1)
                .map(|value| Meaning::new(MessageKind::Publication, value))
                .collect(),
            _ => Vec::new(),
        });

        let meanings = forwarder.meanings(Payload::Message(&[0, 5, 6]));
        assert!(
            meanings.iter().map(|it| (it.is_library, it.value[0])).eq([(false, 5), (false, 6)])
        );

        assert!(read(&forwarder, Payload::Message(&[1, 5])).1);
        let event = Mark::new(*b"te").write(&("news", topics::TopicEvent::Message(7_u8)));
        assert!(!read(&Description::library(), Payload::Message(&event)).1);
    }
}
