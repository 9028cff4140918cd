//! Finds the field at which a message does not fit a type.
//!
//! The errors of the CBOR reader quote values, which must not reach a log, and do not name the field. So a
//! message that has failed is read once more, by a slow deserializer whose errors hold only names.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::any::type_name;
use core::fmt;
use core::marker::PhantomData;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Expected, MapAccess,
    SeqAccess, Unexpected, VariantAccess, Visitor,
};

use super::nesting::{head, split_item};
use super::{MARK, forms};
use crate::types::depth::Depth;
use crate::types::read_flat;

/// Precedes the name in the messages of a typed interface. No struct or enum has such a name.
const INTERFACE: &str = "dyn ";
/// How many characters of a name from the peer are shown.
const MAX_NAME: usize = 64;
const NULL: &[u8] = &[0xF6];

/// Why a self-describing message does not fit a type.
pub(crate) struct Mismatch {
    /// Names the type and the field, and quotes no value.
    pub(crate) reason: String,
    /// Whether the message belongs to a typed interface.
    pub(crate) is_of_interface: bool,
}

impl Mismatch {
    /// Explains a payload that has failed to decode as `T`. `None` if it is not self-describing.
    pub(crate) fn of_payload<T: DeserializeOwned>(payload: &[u8]) -> Option<Self> {
        Self::of_message::<T>(read_flat(payload).ok()?)
    }

    fn of_message<T: DeserializeOwned>(message: &[u8]) -> Option<Self> {
        Self::find(message, type_name::<T>(), |root| T::deserialize(root).err())
    }

    fn find(message: &[u8], expected: &str, read: fn(Item<'_>) -> Option<Problem>) -> Option<Self> {
        let compact = message.strip_prefix(&MARK)?;
        let readable = forms::readable(compact);
        let bytes = readable.as_deref().unwrap_or(compact);
        let mut parts = Item { bytes, depth: Depth::default(), sent_as: None }.parts(&[]).ok()?;
        let sent_as = parts.next()?.text();
        let problem = read(Item { sent_as, ..parts.next()? });
        let Problem { mut path, text } =
            problem.unwrap_or_else(|| Problem::new(format!("is not encoded as `{expected}` is")));
        let interface = sent_as.and_then(|name| name.strip_prefix(INTERFACE));
        let root = interface.or(sent_as).map_or_else(|| expected.into(), shown);
        path.reverse();
        let path = [&[root.as_str()], &path[..]].concat().join(".");
        Some(Self { reason: format!("`{path}` {text}"), is_of_interface: interface.is_some() })
    }
}

/// Reads a self-describing message, or says why it is no `T`; only for `#[interface]`.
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
            super::read(bytes).map(Ok).or_else(|error| {
                let mismatch = Mismatch::of_message::<T>(bytes).ok_or_else(|| E::custom(error))?;
                Ok(Err(mismatch.reason))
            })
        }
    }

    if from.is_human_readable() {
        return T::deserialize(from).map(Ok);
    }
    from.deserialize_bytes(Message(PhantomData))
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Problem {
    /// Fields and variants, the innermost first. They come from the type, so no key of a map is among them.
    path: Vec<&'static str>,
    text: String,
}

impl Problem {
    fn new(text: impl Into<String>) -> Self {
        Self { path: Vec::new(), text: text.into() }
    }

    fn malformed() -> Self {
        Self::new("is malformed, or nested too deeply")
    }

    fn within(mut self, name: Option<&'static str>) -> Self {
        self.path.extend(name);
        self
    }
}

impl de::Error for Problem {
    /// The text comes from the application, and may quote the value.
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::new("has a value that its type rejects")
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("has another type; expected {expected}"))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("has an invalid value; expected {expected}"))
    }

    fn invalid_length(_: usize, expected: &dyn Expected) -> Self {
        Self::new(format!("has another length; expected {expected}"))
    }

    /// The name is left out, because it is a value if the sender's field is a string.
    fn unknown_variant(_: &str, _: &[&str]) -> Self {
        Self::new("has an unknown variant")
    }

    fn unknown_field(field: &str, _: &[&str]) -> Self {
        Self::new(format!("has the unknown field `{}`", shown(field)))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new("is missing").within(Some(field))
    }
}

/// Exactly one item of CBOR.
#[derive(Clone, Copy)]
struct Item<'a> {
    bytes: &'a [u8],
    depth: Depth,
    /// The name of the sender's type. Only the root has one.
    sent_as: Option<&'a str>,
}

impl<'a> Item<'a> {
    /// The major type (RFC 8949, section 3.1), and the bytes behind the head.
    fn split(mut self) -> Result<(u8, &'a [u8]), Problem> {
        let (major, _) = head(&mut self.bytes).map_err(|_| Problem::malformed())?;
        Ok((major, self.bytes))
    }

    fn text(self) -> Option<&'a str> {
        let Ok((3, text)) = self.split() else { return None };
        str::from_utf8(text).ok()
    }

    fn below(self) -> Result<Self, Problem> {
        let depth = self.depth.descend().ok_or_else(Problem::malformed)?;
        Ok(Self { depth, sent_as: None, ..self })
    }

    fn parts(self, names: &'static [&'static str]) -> Result<Parts<'a>, Problem> {
        Ok(Parts { rest: self.split()?.1, depth: self.below()?.depth, names, current: None })
    }

    fn check_name(self, expected: &str) -> Result<(), Problem> {
        if self.sent_as.is_none_or(|name| name == expected) {
            return Ok(());
        }
        Err(Problem::new(match expected.strip_prefix(INTERFACE) {
            Some(interface) => format!("is not the interface `{interface}`"),
            None => format!("is not the type `{expected}`"),
        }))
    }

    fn shape(self, fields: &'static [&'static str]) -> Result<Shape<'a>, Problem> {
        fn read<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
            ciborium::from_reader(bytes).ok()
        }
        let shape = match self.split()? {
            (2, bytes) => Some(Shape::Bytes(bytes)),
            (3, _) => self.text().map(Shape::Text),
            (4, _) => Some(Shape::Array(self.parts(&[])?)),
            (5, _) => Some(Shape::Map(self.parts(fields)?)),
            (7, _) if self.bytes == NULL => Some(Shape::Null),
            (7, _) if self.bytes.len() == 1 => read(self.bytes).map(Shape::Bool),
            (7, _) => read(self.bytes).map(Shape::Float),
            // The narrowest type, because most visitors take no 128-bit numbers.
            _ => (read(self.bytes).map(Shape::U64))
                .or_else(|| read(self.bytes).map(Shape::I64))
                .or_else(|| read(self.bytes).map(Shape::I128))
                .or_else(|| read(self.bytes).map(Shape::U128)),
        };
        shape.ok_or_else(Problem::malformed)
    }

    /// The name and the content of a variant. One without content is only its name.
    fn variant(self, name: &str, variants: &'static [&'static str]) -> Result<Parts<'a>, Problem> {
        self.check_name(name)?;
        match self.shape(variants)? {
            Shape::Map(parts) => Ok(parts),
            Shape::Text(_) => Ok(Parts { rest: self.bytes, ..self.parts(variants)? }),
            _ => Err(Problem::new(format!("has another type; expected enum {name}"))),
        }
    }

    /// Names the variant of a whole message, where it cannot be a value.
    fn name_unknown_variant(self, mut variant: Parts<'_>, problem: Problem) -> Problem {
        match self.sent_as.zip(variant.next_name().and_then(Item::text)) {
            Some((sent_as, name)) if variant.current.is_none() => {
                let kind = if sent_as.starts_with(INTERFACE) { "method" } else { "variant" };
                Problem::new(format!("has no {kind} `{}`", shown(name)))
            }
            _ => problem,
        }
    }
}

impl<'de> Deserializer<'de> for Item<'de> {
    type Error = Problem;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        self.shape(&[])?.visit(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        if self.bytes == NULL { visitor.visit_none() } else { visitor.visit_some(self.below()?) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.check_name(name)?;
        visitor.visit_newtype_struct(self.below()?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.check_name(name)?;
        match self.shape(fields)? {
            Shape::Map(parts) => visitor.visit_map(parts),
            _ => Err(de::Error::invalid_type(Unexpected::Unit, &visitor)),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        let variant = self.variant(name, variants)?;
        visitor.visit_enum(variant).map_err(|problem| self.name_unknown_variant(variant, problem))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map identifier
    }

    /// So a self-describing type reads its fields from here, and starts no reader of its own.
    fn is_human_readable(&self) -> bool {
        true
    }
}

enum Shape<'a> {
    Null,
    Bool(bool),
    U64(u64),
    I64(i64),
    U128(u128),
    I128(i128),
    Float(f64),
    Bytes(&'a [u8]),
    Text(&'a str),
    Array(Parts<'a>),
    Map(Parts<'a>),
}

impl<'de> Shape<'de> {
    fn visit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::U64(value) => visitor.visit_u64(value),
            Self::I64(value) => visitor.visit_i64(value),
            Self::U128(value) => visitor.visit_u128(value),
            Self::I128(value) => visitor.visit_i128(value),
            Self::Float(value) => visitor.visit_f64(value),
            Self::Bytes(value) => visitor.visit_bytes(value),
            Self::Text(value) => visitor.visit_str(value),
            Self::Array(parts) => visitor.visit_seq(parts),
            Self::Map(parts) => visitor.visit_map(parts),
        }
    }
}

/// The items of an array, a map or a variant.
#[derive(Clone, Copy)]
struct Parts<'a> {
    rest: &'a [u8],
    depth: Depth,
    /// The fields or variants of the expected type.
    names: &'static [&'static str],
    /// The one of them whose value comes next.
    current: Option<&'static str>,
}

impl<'a> Parts<'a> {
    fn next(&mut self) -> Option<Item<'a>> {
        split_item(&mut self.rest).map(|bytes| Item { bytes, depth: self.depth, sent_as: None })
    }

    fn next_name(&mut self) -> Option<Item<'a>> {
        let item = self.next()?;
        let text = item.text();
        self.current = self.names.iter().copied().find(|name| Some(*name) == text);
        Some(item)
    }

    fn value<T>(
        &mut self,
        read: impl FnOnce(Item<'a>) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let item = self.next().unwrap_or(Item { bytes: NULL, depth: self.depth, sent_as: None });
        read(item).map_err(|problem| problem.within(self.current))
    }
}

impl<'de> SeqAccess<'de> for Parts<'de> {
    type Error = Problem;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Problem> {
        self.next().map(|item| seed.deserialize(item)).transpose()
    }
}

impl<'de> MapAccess<'de> for Parts<'de> {
    type Error = Problem;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Problem> {
        self.next_name().map(|item| seed.deserialize(item)).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Problem> {
        self.value(|item| seed.deserialize(item))
    }
}

impl<'de> EnumAccess<'de> for Parts<'de> {
    type Error = Problem;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(
        mut self,
        seed: S,
    ) -> Result<(S::Value, Self), Problem> {
        Ok((self.next_key_seed(seed)?.ok_or_else(Problem::malformed)?, self))
    }
}

impl<'de> VariantAccess<'de> for Parts<'de> {
    type Error = Problem;

    fn unit_variant(mut self) -> Result<(), Problem> {
        self.next_value()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(
        mut self,
        seed: S,
    ) -> Result<S::Value, Problem> {
        self.next_value_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, _: usize, visitor: V) -> Result<V::Value, Problem> {
        self.value(|item| item.deserialize_any(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.value(|item| item.deserialize_struct("", fields, visitor))
    }
}

/// Makes a name from the peer safe for a log.
fn shown(name: &str) -> String {
    name.chars().take(MAX_NAME).collect::<String>().escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::collections::BTreeMap;
    use core::net::IpAddr;

    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::types::{SelfDescribing, read_whole, write_whole};

    #[derive(Serialize, Deserialize)]
    struct Order<T> {
        /// Values of every shape, which must not be blamed.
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
        Mismatch::of_payload::<SelfDescribing<Order<T>>>(&payload).unwrap().reason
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
        assert_eq!(reason::<Endless>(1), "`Order.item` is malformed, or nested too deeply");
    }

    #[test]
    fn another_type_is_named() {
        let mismatch = Mismatch::of_payload::<SelfDescribing<Color>>(&order(1)).unwrap();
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
            let mismatch = Mismatch::of_payload::<SelfDescribing<Order<Vec<Color>>>>(&payload);
            prop_assert!(mismatch.is_none_or(|it| !it.reason.contains(char::is_control)));
        }
    }
}
