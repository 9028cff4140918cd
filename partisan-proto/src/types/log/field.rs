//! The types that may appear in an event, and how each is shown.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Debug, Display, Write};

use super::Scope;
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, ExitReason, Instance, JoinError, NodeId,
    OpenError, Refusal,
};

/// A value that is safe to log: it holds no payload, secret, seed or key of the application.
pub(crate) trait Field {
    fn value(&self, scope: &dyn Scope) -> Value;
}

/// A field as a subscriber receives it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Absent,
    Flag(bool),
    Number(u64),
    Text(String),
}

impl Value {
    /// Escapes what is not printable, so that a peer's text cannot forge a line or control a
    /// terminal, whatever the subscriber does with it.
    pub(crate) fn text(text: &dyn Display) -> Self {
        let mut escaped = String::new();
        for character in text.to_string().chars() {
            match character {
                '\'' | '"' | '\\' => escaped.push(character),
                _ => escaped.extend(character.escape_debug()),
            }
        }
        Self::Text(escaped)
    }

    #[cfg(feature = "tracing")]
    pub(crate) fn as_tracing(&self) -> &dyn tracing::Value {
        match self {
            Self::Absent => &tracing::field::Empty,
            Self::Flag(flag) => flag,
            Self::Number(number) => number,
            Self::Text(text) => text,
        }
    }
}

/// Shows a value by its `Display` form. The caller vouches that this is safe to log.
pub(crate) struct Text<'a>(pub(crate) &'a dyn Display);

impl Field for Text<'_> {
    fn value(&self, _: &dyn Scope) -> Value {
        Value::text(self.0)
    }
}

/// Shows the name of an enum's variant, and none of its content. The enum must derive `Debug`, which
/// [`ExitReason`] does not.
pub(crate) struct Variant<'a>(pub(crate) &'a dyn Debug);

impl Field for Variant<'_> {
    fn value(&self, _: &dyn Scope) -> Value {
        let mut name = FirstWord(String::new());
        _ = write!(name, "{:?}", self.0);
        Value::Text(name.0)
    }
}

/// Fails at the end of the first word, which stops the formatting.
struct FirstWord(String);

impl Write for FirstWord {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.find(|character: char| !character.is_ascii_alphanumeric());
        self.0.push_str(&text[..end.unwrap_or(text.len())]);
        end.map_or(Ok(()), |_| Err(fmt::Error))
    }
}

macro_rules! fields {
    ($($($kind:ty),+ => |$field:ident, $scope:pat_param| $value:expr;)+) => {$($(
        impl Field for $kind {
            fn value(&self, $scope: &dyn Scope) -> Value {
                let $field = self;
                $value
            }
        }
    )+)+};
}

fields! {
    bool => |flag, _| Value::Flag(*flag);
    u8, u16, u32, usize => |number, _| Value::Number(*number as u64);
    u64 => |number, _| Value::Number(*number);
    &'static str, CloseReason, JoinError, OpenError, Refusal => |text, _| Value::text(text);
    Duration => |span, _| Value::text(&format_args!("{span:.1?}"));
    ConnectionId => |id, _| Value::text(&format_args!("{id:?}"));
    Instance => |instance, scope| instance.node.value(scope);
    NodeId => |node, scope| match scope.name_of(*node) {
        Some(name) => Value::text(&name),
        None => Value::text(node),
    };
    [Address] => |all, _| Value::text(&all.iter().map(Address::to_string).collect::<Vec<_>>().join(","));
}

impl Field for ExitReason {
    fn value(&self, _: &dyn Scope) -> Value {
        match self {
            // The content of these is the application's.
            Self::ShutdownWith(_) => Value::text(&"shutdown"),
            Self::Panicked(_) => Value::text(&"panicked"),
            Self::Other(_) => Value::text(&"application error"),
            Self::Normal
            | Self::Shutdown
            | Self::Kill
            | Self::Killed
            | Self::NoProcess
            | Self::NoConnection
            | Self::SystemLimit => Value::text(self),
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn value(&self, scope: &dyn Scope) -> Value {
        self.as_ref().map_or(Value::Absent, |field| field.value(scope))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_a_terminal() {
        let shown = Value::text(&"zo\u{eb}'s\n\u{1b}[2J\u{202e}");
        assert_eq!(shown, Value::Text("zo\u{eb}'s\\n\\u{1b}[2J\\u{202e}".into()));
    }
}
