//! The content of a message: stored as bytes during the run, and formatted as text afterward.

use std::panic::catch_unwind;

use partisan_proto::internals::types::without_trailer;
use partisan_proto::processes::description::{Decoder, Meaning, MessageKind};

use crate::picture::sequence::Category;

/// The maximum size of a value that is stored in full, in bytes. Longer ones are not decoded.
const MAX_VALUE_BYTES: usize = 16 << 10;
/// How many bytes of a value of an unknown type are shown.
const MAX_SHOWN_BYTES: usize = 32;

/// The content of one message.
#[derive(Debug)]
pub(in crate::services) struct Content {
    /// The category of the message, which determines how reports filter and draw it.
    pub(in crate::services) category: Category,
    /// The operation and its receiver, such as "cast to counter".
    label: String,
    value: Option<Value>,
    /// Additional detail, shown in parentheses after the value.
    remark: Option<String>,
}

#[derive(Debug)]
struct Value {
    kind: MessageKind,
    /// The receiver's name, which is matched against the prefixes in [`Types`].
    receiver: String,
    /// The payload, truncated if it is too long.
    bytes: Vec<u8>,
    /// The length of the value, without its trailer.
    length: usize,
    decoder: Option<Decoder>,
}

/// The payload types that a test has registered, each for a prefix of receiver names.
#[derive(Debug, Default)]
pub(in crate::services) struct Types(Vec<(MessageKind, String, Decoder)>);

impl Content {
    /// A value for the receiver with this name.
    pub(super) fn of(meaning: &Meaning<'_>, receiver: &str) -> Self {
        let Meaning { kind, value, decoder, .. } = *meaning;
        let (verb, category) = match kind {
            MessageKind::Call => ("call", Category::Call),
            MessageKind::Reply => ("reply of", Category::Reply),
            MessageKind::Cast => ("cast to", Category::Message),
            MessageKind::Publication => ("publish to", Category::Message),
            MessageKind::Broadcast => ("broadcast to", Category::Message),
            _ => ("send to", Category::Message),
        };
        let receiver = meaning.subject.unwrap_or(receiver).to_owned();
        let length = without_trailer(value).len();
        let stored_bytes = if length > MAX_VALUE_BYTES { &value[..MAX_SHOWN_BYTES] } else { value };
        let content = Self::from_label(category, format!("{verb} {receiver}"))
            .mark_library_if(meaning.is_library);
        let value = Value { kind, receiver, bytes: stored_bytes.to_vec(), length, decoder };
        Self { value: Some(value), ..content }
    }

    /// The error that a function returns for a call. It is decoded like a plain message.
    pub(super) fn refusal(error: &[u8], function: &str) -> Self {
        let content = Self::of(&Meaning::new(MessageKind::Message, error), function);
        Self { category: Category::Reply, label: format!("error of {function}"), ..content }
    }

    /// A message that has only a label, and no value to decode.
    pub(super) const fn from_label(category: Category, label: String) -> Self {
        Self { category, label, value: None, remark: None }
    }

    pub(super) fn mark_library_if(self, is_library: bool) -> Self {
        if is_library { Self { category: Category::Library, ..self } } else { self }
    }

    pub(super) fn with_remark(self, remark: Option<String>) -> Self {
        Self { remark, ..self }
    }

    pub(in crate::services) fn is_ping(&self) -> bool {
        self.category == Category::Library && matches!(&*self.label, "Ping" | "Pong")
    }

    /// How many bytes of the value are stored.
    pub(super) fn stored_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.bytes.len())
    }

    /// Whether both are the same application message. Calls and replies never match.
    pub(super) fn is_same_message(&self, other: &Self) -> bool {
        let [this_key, other_key] = [self, other].map(|it| {
            (it.category, &it.label, &it.remark, it.value.as_ref().map(|it| (it.length, &it.bytes)))
        });
        self.category == Category::Message && this_key == other_key
    }

    /// Formats the content, decoding the value if its type is known. This runs application code.
    pub(in crate::services) fn text(&self, types: &Types) -> String {
        let none = Types::default();
        let types = if self.category == Category::Library { &none } else { types };
        self.text_with(self.value.as_ref().and_then(|value| value.decoded(types)))
    }

    /// Formats the content without decoding the value.
    pub(super) fn undecoded(&self) -> String {
        self.text_with(None)
    }

    fn text_with(&self, decoded: Option<String>) -> String {
        let value = decoded.or_else(|| self.value.as_ref().and_then(Value::undecoded));
        let value = value.map(|value| format!(": {value}")).unwrap_or_default();
        let remark = self.remark.as_ref().map(|remark| format!(" ({remark})")).unwrap_or_default();
        format!("{}{value}{remark}", self.label)
    }
}

/// Formats bytes of an unknown type, such as the key of a broadcast.
pub(super) fn show_bytes(bytes: &[u8]) -> String {
    let kind = MessageKind::Message;
    let value = Value {
        kind,
        receiver: String::new(),
        bytes: bytes.into(),
        length: bytes.len(),
        decoder: None,
    };
    value.undecoded().unwrap_or_default()
}

impl Value {
    fn decoded(&self, types: &Types) -> Option<String> {
        let mut decoders = self.decoder.into_iter().chain(types.of(self.kind, &self.receiver));
        let bytes = (self.bytes.len() >= self.length).then_some(&self.bytes[..])?;
        // Catch panics, so that a faulty `Debug` implementation cannot destroy the report.
        decoders.find_map(|decoder| catch_unwind(|| decoder.decode(bytes)).ok().flatten())
    }

    /// Formats the raw value: as a string if it decodes as one, as a byte string if most bytes are
    /// printable, and in hexadecimal otherwise.
    fn undecoded(&self) -> Option<String> {
        let shown =
            self.bytes.get(..self.length.min(MAX_SHOWN_BYTES)).filter(|shown| !shown.is_empty())?;
        let string = Decoder::of::<String>().decode(&self.bytes);
        // Other types can decode as a string by chance, so reject very short or escaped results.
        if let Some(string) = string.filter(|string| self.length > 2 && !string.contains('\\')) {
            return Some(string);
        }
        let letters = shown.iter().filter(|byte| (b' '..=b'~').contains(byte)).count();
        let text = if letters > 2 && 2 * letters > shown.len() {
            format!("b\"{}\"", shown.escape_ascii())
        } else {
            let bytes: Vec<_> = shown.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("[{}]", bytes.join(" "))
        };
        Some(if self.length > MAX_SHOWN_BYTES {
            format!("{text}… {} bytes", self.length)
        } else {
            text
        })
    }
}

impl Types {
    /// Adds a type for calls, for replies, or with [`MessageKind::Message`] for all other kinds.
    pub(in crate::services) fn add(&mut self, kind: MessageKind, prefix: &str, decoder: Decoder) {
        self.0.push((kind, prefix.to_owned(), decoder));
    }

    fn of(&self, kind: MessageKind, receiver: &str) -> impl Iterator<Item = Decoder> {
        let is_call = matches!(kind, MessageKind::Call | MessageKind::Reply);
        let kind = if is_call { kind } else { MessageKind::Message };
        // The forwarder of a group has the label "group NAME".
        let names = [receiver, receiver.strip_prefix("group ").unwrap_or(receiver)];
        let fits = move |prefix: &str| names.iter().any(|name| name.starts_with(prefix));
        self.0.iter().filter(move |it| it.0 == kind && fits(&it.1)).map(|it| it.2)
    }
}
