//! Errors for a message that does not match the expected type.
//!
//! serde's standard errors do not name the field, and they quote values, which must not leak to a
//! log or another node. A [`Mismatch`] therefore holds two texts: serde's, for the receiving
//! program, and a redacted reason that contains only names.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::any::type_name;
use core::fmt;
use core::marker::PhantomData;

use serde::de::value::Error as SerdeError;
use serde::de::{self, DeserializeOwned, Deserializer, Expected, Unexpected, Visitor};

use super::forms::Form;
use super::nesting::ScanError;
use super::reader::Input;
use super::{MARK, SelfDescribingError};
use crate::types::read_flat;
use crate::types::without_trailer;

/// Precedes the name in the messages of a typed interface. No struct or enum has such a name.
const INTERFACE: &str = "dyn ";
/// The maximum number of characters that an error shows of a name sent by the peer.
const MAX_NAME: usize = 64;

/// The error of the reader.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.error)]
pub(super) struct Mismatch(Box<Details>);

#[derive(Debug)]
struct Details {
    error: SelfDescribingError,
    /// The path of fields and variants, innermost first. The names come from the type, so the path
    /// never leaks a map key.
    path: Vec<&'static str>,
    /// Completes a sentence that begins with the path.
    problem: String,
    /// Whether the type's own validation rejected a well-formed value.
    is_rejection: bool,
}

/// Why a self-describing message does not match a type, in a form that is safe to log.
pub(crate) struct Explanation {
    /// Names the type and the field, and quotes no value.
    pub(crate) reason: String,
    /// Whether the message belongs to a typed interface.
    pub(crate) is_of_interface: bool,
}

impl Explanation {
    /// Explains a payload that has failed to decode as `T`. `None` if it is not self-describing.
    pub(crate) fn of_payload<T: DeserializeOwned>(payload: &[u8]) -> Option<Self> {
        let message = read_flat(without_trailer(payload)).ok()?;
        let mismatch = super::read::<T>(message, true).err();
        let expected = type_name::<T>();
        let is_plain = || Mismatch::new("", format!("is not encoded as `{expected}` is"));
        Self::new(message, expected, mismatch.unwrap_or_else(is_plain))
    }

    fn new(message: &[u8], expected: &str, mismatch: Mismatch) -> Option<Self> {
        let (form, _) = Form::split(message.strip_prefix(&MARK)?);
        let sent_as = Input::new(&form, false).ok()?.sent_as();
        let interface = sent_as.and_then(|name| name.strip_prefix(INTERFACE));
        let mut path = interface.or(sent_as).map_or_else(|| expected.into(), sanitize);
        path.extend(mismatch.0.path.iter().rev().flat_map(|name| [".", name]));
        let reason = format!("`{path}` {}", mismatch.0.problem);
        Some(Self { reason, is_of_interface: interface.is_some() })
    }
}

/// Reads a self-describing message, or explains why it is not a `T`. Only `#[interface]` uses this.
pub fn read_or_explain<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    from: D,
) -> Result<Result<T, String>, D::Error> {
    struct Message<T>(PhantomData<T>);

    impl<T: DeserializeOwned> Visitor<'_> for Message<T> {
        type Value = Result<T, String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a self-describing message")
        }

        fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Self::Value, E> {
            let is_in_wrapper = false;
            super::read(bytes, is_in_wrapper).map(Ok).or_else(|mismatch| {
                let explanation = Explanation::new(bytes, type_name::<T>(), mismatch);
                explanation
                    .map(|it| Err(it.reason))
                    .ok_or_else(|| E::custom("no self-describing message"))
            })
        }
    }

    if from.is_human_readable() {
        return T::deserialize(from).map(Ok);
    }
    from.deserialize_bytes(Message(PhantomData))
}

impl Mismatch {
    #[cold]
    fn of(error: SelfDescribingError, problem: impl Into<String>) -> Self {
        Self(Box::new(Details {
            error,
            path: Vec::new(),
            problem: problem.into(),
            is_rejection: false,
        }))
    }

    fn new(text: impl fmt::Display, problem: impl Into<String>) -> Self {
        Self::of(SelfDescribingError::Content(text.to_string()), problem)
    }

    pub(super) fn unmarked() -> Self {
        Self::of(SelfDescribingError::NotSelfDescribing, "is not self-describing")
    }

    pub(super) fn malformed() -> Self {
        Self::new("it is cut or damaged", "is cut or damaged")
    }

    pub(super) fn too_deep() -> Self {
        Self::of(SelfDescribingError::TooDeep, "is nested too deeply")
    }

    pub(super) fn too_long() -> Self {
        Self::new("a tuple or an array is too long", "has more elements than its type")
    }

    pub(super) fn trailing_bytes() -> Self {
        Self::new("bytes follow it", "is followed by other bytes")
    }

    pub(super) fn other_name(found: &str, expected: &str) -> Self {
        let problem = match expected.strip_prefix(INTERFACE) {
            Some(interface) => format!("is not the interface `{interface}`"),
            None => format!("is not the type `{expected}`"),
        };
        Self::new(format_args!("it is of type `{found}`, not `{expected}`"), problem)
    }

    /// Adds a field or a variant to the path, if the type has one of this name.
    #[cold]
    pub(super) fn within(mut self, names: &[&'static str], name: &str) -> Self {
        self.0.path.extend(names.iter().find(|it| **it == name));
        self
    }

    /// Names the unknown variant if it is the message's root, where the name cannot be user data.
    #[cold]
    pub(super) fn of_variant(mut self, sent_as: Option<&str>, name: &str) -> Self {
        if let Some(sent_as) = sent_as {
            let kind = if sent_as.starts_with(INTERFACE) { "method" } else { "variant" };
            self.0.problem = format!("has no {kind} `{}`", sanitize(name));
        }
        self
    }

    /// Whether a `Some` around a null may be the cause. Not so if the type's validation failed.
    pub(super) fn may_be_caused_by_some_mark(&self) -> bool {
        !self.0.is_rejection
    }

    pub(super) fn into_error(self) -> SelfDescribingError {
        self.0.error
    }
}

impl From<ScanError> for Mismatch {
    fn from(stop: ScanError) -> Self {
        match stop {
            ScanError::Malformed => Self::malformed(),
            ScanError::TooDeep => Self::too_deep(),
        }
    }
}

impl de::Error for Mismatch {
    /// The text comes from the application, and may quote the value.
    fn custom<T: fmt::Display>(text: T) -> Self {
        let text = text.to_string();
        let mut mismatch = Self::new(&text, "has a value that its type rejects");
        mismatch.0.is_rejection = true;
        mismatch
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let problem = format!("has another type; expected {expected}");
        Self::new(SerdeError::invalid_type(found, expected), problem)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let problem = format!("has an invalid value; expected {expected}");
        let mut mismatch = Self::new(SerdeError::invalid_value(found, expected), problem);
        mismatch.0.is_rejection = true;
        mismatch
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        let problem = format!("has another length; expected {expected}");
        Self::new(SerdeError::invalid_length(length, expected), problem)
    }

    /// The reason omits the name, because it is user data if the sender's field is a string.
    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::new(SerdeError::unknown_variant(variant, expected), "has an unknown variant")
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        let problem = format!("has the unknown field `{}`", sanitize(field));
        Self::new(SerdeError::unknown_field(field, expected), problem)
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(SerdeError::missing_field(field), "is missing").within(&[field], field)
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::new(SerdeError::duplicate_field(field), "is given twice").within(&[field], field)
    }
}

/// Truncates and escapes a name from the peer, so that it is safe to log.
fn sanitize(name: &str) -> String {
    name.chars().take(MAX_NAME).collect::<String>().escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use core::net::IpAddr;

    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::types::{SelfDescribing, read_whole, write_whole};

    #[derive(Serialize, Deserialize)]
    struct Order<T> {
        /// Valid values of every shape, which the error must not point to.
        before: (IpAddr, f32, i8, u128, i128, bool, Option<char>, Color),
        item: T,
    }

    #[derive(Serialize, Deserialize)]
    enum Color {
        Red,
        Gray { level: u8 },
    }

    /// Recurses without reading a byte.
    #[derive(Serialize, Deserialize)]
    struct Endless(Option<Box<Self>>);

    fn order(item: impl Serialize) -> Vec<u8> {
        let before = ([10, 0, 0, 1].into(), 0.5, -1, u128::MAX, i128::MIN, true, None, Color::Red);
        write_whole(&SelfDescribing(Order { before, item })).unwrap().into()
    }

    fn reason<T: DeserializeOwned>(item: impl Serialize) -> String {
        let payload = order(item);
        assert!(read_whole::<SelfDescribing<Order<T>>>(&payload).is_err());
        Explanation::of_payload::<SelfDescribing<Order<T>>>(&payload).unwrap().reason
    }

    #[test]
    fn the_field_is_named_and_no_value_is_quoted() {
        let map = BTreeMap::from([("secret", "secret")]);
        let other_type = "`Order.item` has another type; expected u8";
        assert_eq!(reason::<u8>("secret"), other_type);
        assert_eq!(reason::<BTreeMap<String, u8>>(&map), other_type);
        assert_eq!(reason::<Vec<u8>>([1, 4711]), "`Order.item` has an invalid value; expected u8");
        assert_eq!(reason::<Color>("secret"), "`Order.item` has an unknown variant");
        assert_eq!(reason::<IpAddr>("secret"), "`Order.item` has a value that its type rejects");
        let gray = BTreeMap::from([("Gray", map)]);
        assert_eq!(reason::<Color>(gray), "`Order.item.Gray.level` is missing");
        assert_eq!(reason::<Endless>(1), "`Order.item` is nested too deeply");
    }

    #[test]
    fn every_incompatible_type_change_names_its_field() {
        #[derive(Serialize, Deserialize)]
        enum Other {
            Red(u8),
            Gray,
        }

        let reasons = [
            reason::<f64>(1),
            reason::<u8>(1.0),
            reason::<char>("ab"),
            reason::<String>(bytes::Bytes::from("a")),
            reason::<bytes::Bytes>("a"),
            reason::<(u8, u8)>((1, 2, 3)),
            reason::<(u8, u8)>([1]),
            reason::<[u8; 2]>(bytes::Bytes::from("abc")),
            reason::<Other>(Color::Red),
            reason::<Other>(Color::Gray { level: 1 }),
            reason::<Order<u8>>((1, 2)),
            reason::<u64>(u128::MAX),
        ];

        assert!(reasons.iter().all(|it| it.starts_with("`Order.item")), "{reasons:#?}");
    }

    #[test]
    fn a_type_name_mismatch_names_both_types() {
        let mismatch = Explanation::of_payload::<SelfDescribing<Color>>(&order(1)).unwrap();
        assert_eq!(mismatch.reason, "`Order` is not the type `Color`");
        assert!(!mismatch.is_of_interface);
    }

    proptest! {
        #[test]
        fn the_reason_for_a_damaged_message_is_one_line(damage: [(usize, u8); 2]) {
            let mut payload = order([Color::Gray { level: 1 }]);
            for (place, byte) in damage {
                let place = place % payload.len();
                payload[place] = byte;
            }
            let mismatch = Explanation::of_payload::<SelfDescribing<Order<Vec<Color>>>>(&payload);
            prop_assert!(mismatch.is_none_or(|it| !it.reason.contains(char::is_control)));
        }
    }
}
