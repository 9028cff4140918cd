//! Deserializes the CBOR of a message.
//!
//! ciborium writes the messages. This reader accepts the same values for the same types as ciborium's,
//! except for a few that ciborium misreads. Unlike ciborium, it
//! can restore a `Some` around a null, and it reports which field does not match.

use core::any::type_name;
use core::cell::Cell;

use serde::de::value::{BorrowedStrDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, MapAccess, SeqAccess,
    Unexpected, VariantAccess, Visitor,
};

use super::forms::{Form, somes_at};
use super::mismatch::Mismatch;
use super::tagged::{TAG_ENUM, Tagged};
use super::token::{BREAK, MAP, NULL, Token, UNDEFINED, UNSIGNED, head_of, strip_short_text};
use super::{BYTES, DECLARED, MARK, OPTION, nesting};
use crate::types::depth::Depth;

type Names = &'static [&'static str];
type Result<T> = core::result::Result<T, Mismatch>;

/// One form of a message, and how much of it has been read.
pub(super) struct Input<'de> {
    form: &'de Form<'de>,
    rest: &'de [u8],
    /// The offset of a null, and how many of the `Some`s around it have been entered.
    entered: (usize, usize),
    /// The name of the sender's type, until the reader has left the root.
    sent_as: Option<&'de str>,
    /// Makes a self-describing wrapper at the root read its value inline, not from a byte string.
    is_in_wrapper: Cell<bool>,
    has_nested_message: bool,
    /// The field that the next key names, if the sender's type has the same fields.
    likely_field: &'static str,
}

impl<'de> Input<'de> {
    /// Reads the name that precedes the value.
    pub(super) fn new(form: &'de Form<'de>, is_in_wrapper: bool) -> Result<Self> {
        let mut rest = &*form.cbor;
        let Token::Array(Some(2)) = Token::untagged(&mut rest)? else {
            return Err(Mismatch::malformed());
        };
        let sent_as = match Token::untagged(&mut rest)? {
            Token::Text(name) => Some(name),
            Token::Null => None,
            _ => return Err(Mismatch::malformed()),
        };
        Ok(Self {
            form,
            rest,
            entered: (0, 0),
            sent_as,
            is_in_wrapper: is_in_wrapper.into(),
            has_nested_message: false,
            likely_field: "",
        })
    }

    pub(super) const fn sent_as(&self) -> Option<&'de str> {
        self.sent_as
    }

    /// Whether a type has read bytes that begin with [`MARK`], as a nested message does.
    pub(super) const fn has_nested_message(&self) -> bool {
        self.has_nested_message
    }

    pub(super) const fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn root(&mut self) -> Reader<'_, 'de> {
        Reader { input: self, depth: Depth::default() }
    }

    /// Consumes the next mark of a `Some` around the upcoming null. Returns whether there was one.
    ///
    /// Unless the caller `expects_option` inside the `Some`, this skips marks whose content is an
    /// `Option`, because the usual `deserialize_with` for `Option<Option<T>>` fields supplies the
    /// outer `Some` itself.
    fn enter_some(&mut self, expects_option: bool) -> bool {
        let offset = self.form.cbor.len() - self.rest.len();
        let (last_offset, last_entered) = self.entered;
        let entered = if last_offset == offset { last_entered } else { 0 };
        let mut left = somes_at(&self.form.somes, offset).iter().rev().skip(entered);
        let Some(skipped) = left.position(|some| expects_option || !some.holds_option) else {
            return false;
        };
        self.entered = (offset, entered + skipped + 1);
        true
    }
}

/// Reads one item.
pub(super) struct Reader<'a, 'de> {
    input: &'a mut Input<'de>,
    depth: Depth,
}

impl<'a, 'de> Reader<'a, 'de> {
    fn token(&mut self) -> Result<Token<'de>> {
        Token::untagged(&mut self.input.rest)
    }

    /// Reads the length of a map.
    fn map_length(&mut self, expected: &dyn Expected) -> Result<Option<u64>> {
        if let Some(length) = head_of(MAP, &mut self.input.rest) {
            return Ok(Some(length));
        }
        match self.token()? {
            Token::Map(length) => Ok(length),
            other => Err(other_type(other, expected)),
        }
    }

    #[inline]
    fn reborrow(&mut self) -> Reader<'_, 'de> {
        Reader { input: self.input, depth: self.depth }
    }

    #[inline]
    fn descend(self) -> Result<Self> {
        self.input.sent_as = None;
        self.input.is_in_wrapper.set(false);
        Ok(Self { depth: self.depth.descend().ok_or_else(Mismatch::too_deep)?, ..self })
    }

    #[inline]
    fn check_name(&self, expected: &str) -> Result<()> {
        match self.input.sent_as {
            Some(found) if found != expected => Err(Mismatch::other_name(found, expected)),
            _ => Ok(()),
        }
    }

    #[inline]
    fn items(self, left: Option<u64>, fields: Names) -> Result<Items<'a, 'de>> {
        Ok(Items { reader: self.descend()?, left, fields, unread_fields: fields, key: &[] })
    }

    fn visit_array<V: Visitor<'de>>(self, length: Option<u64>, visitor: V) -> Result<V::Value> {
        let mut items = self.items(length, &[])?;
        visitor.visit_seq(&mut items).and_then(|value| items.end().map(|()| value))
    }

    fn visit_map<V: Visitor<'de>>(
        self,
        length: Option<u64>,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value> {
        let mut items = self.items(length, fields)?;
        visitor.visit_map(&mut items).and_then(|value| items.end().map(|()| value))
    }

    /// Reads an array, or a map with these fields.
    fn visit_fields<V: Visitor<'de>>(mut self, fields: Names, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Array(length) => self.visit_array(length, visitor),
            Token::Map(length) => self.visit_map(length, fields, visitor),
            other => Err(other_type(other, &visitor)),
        }
    }

    fn integer<T: TryFrom<u128> + TryFrom<i128>>(&mut self, expected: &dyn Expected) -> Result<T> {
        let unsigned = head_of(UNSIGNED, &mut self.input.rest);
        let token = match unsigned {
            Some(number) => Token::Unsigned(number.into()),
            None => self.token()?,
        };
        let number = match token {
            Token::Unsigned(number) => T::try_from(number).ok(),
            Token::Negative(number) => T::try_from(number).ok(),
            other => return Err(other_type(other, expected)),
        };
        number.ok_or_else(|| Mismatch::invalid_value(token.unexpected(), expected))
    }

    fn text(&mut self, expected: &dyn Expected) -> Result<&'de str> {
        match self.token()? {
            Token::Text(text) => Ok(text),
            other => Err(other_type(other, expected)),
        }
    }

    /// Reads the name of a variant. A variant with content is a map with one entry.
    fn variant(mut self, names: Names, expected: &dyn Expected) -> Result<Variant<'a, 'de>> {
        let (name, has_content) = match self.token()? {
            Token::Text(name) => (name, false),
            Token::Map(Some(1)) => (self.text(expected)?, true),
            other => return Err(other_type(other, expected)),
        };
        Ok(Variant { reader: self, name, names, has_content })
    }
}

fn other_type(found: Token<'_>, expected: &dyn Expected) -> Mismatch {
    Mismatch::invalid_type(found.unexpected(), expected)
}

macro_rules! integers {
    ($($visit:ident: $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
            let number = self.integer(&visitor)?;
            visitor.$visit(number)
        }
    )*)*};
}

/// Methods that accept one kind of token.
macro_rules! leaves {
    ($($method:ident: $token:pat => $visit:ident($($value:expr)?);)*) => {$(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
            match self.token()? {
                $token => visitor.$visit($($value)?),
                other => Err(other_type(other, &visitor)),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'_, 'de> {
    type Error = Mismatch;

    integers! {
        visit_u64: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64;
        visit_i64: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64;
        visit_u128: deserialize_u128;
        visit_i128: deserialize_i128;
    }

    leaves! {
        deserialize_bool: Token::Bool(value) => visit_bool(value);
        deserialize_f32: Token::Float(value) => visit_f64(value);
        deserialize_f64: Token::Float(value) => visit_f64(value);
        deserialize_str: Token::Text(text) => visit_str(text);
        deserialize_string: Token::Text(text) => visit_string(text.into());
        deserialize_unit: Token::Null => visit_unit();
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match Token::read(&mut self.input.rest)? {
            // Under `tag`, `untagged` and `flatten`, serde accepts a unit as `None`, but not `None`
            // as a unit. The marks of a `Some` are ignored, because the target may not be an `Option`.
            Token::Null => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            // Prefer 64 bits, because most visitors do not accept 128-bit numbers.
            Token::Unsigned(number) => match number.try_into() {
                Ok(number) => visitor.visit_u64(number),
                Err(_) => visitor.visit_u128(number),
            },
            Token::Negative(number) => match number.try_into() {
                Ok(number) => visitor.visit_i64(number),
                Err(_) => visitor.visit_i128(number),
            },
            Token::Float(value) => visitor.visit_f64(value),
            Token::Bytes(bytes) => visitor.visit_bytes(bytes),
            Token::Text(text) => visitor.visit_str(text),
            Token::Array(length) => self.visit_array(length, visitor),
            Token::Map(length) => self.visit_map(length, &[], visitor),
            Token::Tag(tag) => visitor.visit_enum(Tagged::new(Some(tag), self.descend()?)),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let text = self.text(&visitor)?;
        match text.parse() {
            Ok(character) => visitor.visit_char(character),
            Err(_) => Err(Mismatch::invalid_value(Unexpected::Str(text), &visitor)),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Bytes(bytes) => {
                self.input.has_nested_message |= bytes.starts_with(&MARK);
                visitor.visit_bytes(bytes)
            }
            Token::Array(length) => self.visit_array(length, visitor),
            other => Err(other_type(other, &visitor)),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Bytes(bytes) => visitor.visit_byte_buf(bytes.into()),
            Token::Array(length) => self.visit_array(length, visitor),
            other => Err(other_type(other, &visitor)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_null = matches!(self.input.rest, [NULL | UNDEFINED, ..]);
        let content = type_name::<V::Value>().strip_prefix(OPTION);
        if !is_null || self.input.enter_some(content.is_some_and(|it| it.starts_with(OPTION))) {
            return visitor.visit_some(self.descend()?);
        }
        self.input.rest = &self.input.rest[1..];
        visitor.visit_none()
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Array(length) => self.visit_array(length, visitor),
            Token::Bytes(bytes) => {
                SeqDeserializer::new(bytes.iter().copied()).deserialize_seq(visitor)
            }
            other => Err(other_type(other, &visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let length = self.map_length(&visitor)?;
        self.visit_map(length, &[], visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        self.check_name(name)?;
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        match name {
            DECLARED => visitor.visit_some(self),
            BYTES => self.deserialize_byte_buf(visitor),
            _ => {
                self.check_name(name)?;
                visitor.visit_newtype_struct(self.descend()?)
            }
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.check_name(name)?;
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value> {
        self.check_name(name)?;
        let length = self.map_length(&visitor)?;
        self.visit_map(length, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value> {
        self.check_name(name)?;
        if name == TAG_ENUM {
            let tag = Token::tag(&mut self.input.rest);
            return visitor.visit_enum(Tagged::new(tag, self.descend()?));
        }
        let variant = self.variant(variants, &visitor)?;
        visitor.visit_enum(variant)
    }

    /// As in JSON, a flattened map can have keys that are not strings.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        // Comparing bytes is cheaper than validating them as UTF-8.
        let Some(rest) = strip_short_text(self.input.rest, self.input.likely_field) else {
            return self.deserialize_any(visitor);
        };
        self.input.rest = rest;
        visitor.visit_str(self.input.likely_field)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        nesting::skip_item(&mut self.input.rest).ok_or_else(Mismatch::malformed)?;
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        self.input.is_in_wrapper.take() || self.input.form.is_readable
    }
}

/// The rest of an array or a map.
struct Items<'a, 'de> {
    reader: Reader<'a, 'de>,
    /// The number of remaining items, or `None` if a [`BREAK`] terminates them.
    left: Option<u64>,
    /// The fields of the expected type.
    fields: Names,
    /// Those that remain if the keys come in the same order.
    unread_fields: Names,
    /// The input starting at the most recent key, to name the field in an error.
    key: &'de [u8],
}

impl Items<'_, '_> {
    /// Counts off one item, or returns `false` at the end. An indefinite length ends at `BREAK`.
    #[inline]
    fn advance(&mut self) -> bool {
        match (self.left, self.reader.input.rest) {
            (Some(0), _) => return false,
            (Some(left), _) => self.left = Some(left - 1),
            (None, [BREAK, rest @ ..]) => {
                self.reader.input.rest = rest;
                self.left = Some(0);
                return false;
            }
            (None, _) => {}
        }
        true
    }

    #[inline]
    fn end(&mut self) -> Result<()> {
        if self.advance() { Err(Mismatch::too_long()) } else { Ok(()) }
    }

    #[cold]
    fn within_field(&self, mismatch: Mismatch) -> Mismatch {
        match Token::read(&mut { self.key }) {
            Ok(Token::Text(name)) => mismatch.within(self.fields, name),
            _ => mismatch,
        }
    }

    /// Caps the untrusted length at the remaining input, because each item takes at least a byte.
    fn max_left(&self) -> Option<usize> {
        Some(usize::try_from(self.left?).ok()?.min(self.reader.input.rest.len()))
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.advance() {
            return Ok(None);
        }
        seed.deserialize(self.reader.reborrow()).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        self.max_left()
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.key = self.reader.input.rest;
        if let Some(field) = self.unread_fields.split_off_first() {
            self.reader.input.likely_field = field;
        }
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.reader.reborrow()).map_err(|mismatch| self.within_field(mismatch))
    }

    fn size_hint(&self) -> Option<usize> {
        self.max_left()
    }
}

/// A variant whose name has been read.
struct Variant<'a, 'de> {
    reader: Reader<'a, 'de>,
    name: &'de str,
    /// The variants of the expected type.
    names: Names,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content<T>(self, read: impl FnOnce(Reader<'a, 'de>) -> Result<T>) -> Result<T> {
        let content = match self.has_content {
            true => read(self.reader),
            false => {
                Err(Mismatch::invalid_type(Unexpected::UnitVariant, &"a variant with content"))
            }
        };
        content.map_err(|mismatch| mismatch.within(self.names, self.name))
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Mismatch;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        match seed.deserialize(BorrowedStrDeserializer::<Mismatch>::new(self.name)) {
            Ok(variant) => Ok((variant, self)),
            Err(mismatch) => Err(mismatch.of_variant(self.reader.input.sent_as, self.name)),
        }
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Mismatch;

    fn unit_variant(self) -> Result<()> {
        if !self.has_content {
            return Ok(());
        }
        let expected = &"a variant without content";
        self.content(|_| Err(Mismatch::invalid_type(Unexpected::NewtypeVariant, expected)))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.content(|reader| seed.deserialize(reader.descend()?))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content(|reader| reader.visit_fields(&[], visitor))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.content(|reader| reader.visit_fields(fields, visitor))
    }
}
