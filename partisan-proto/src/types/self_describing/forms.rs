//! Values with two forms: a compact and a human-readable one, such as `IpAddr` and `Uuid`.
//!
//! Under `tag`, `untagged` and `flatten`, serde reads the human-readable form in every format. The
//! writer cannot see these attributes, and older nodes read only the compact form. So a message
//! holds the compact form, and before it a list of [`Replacement`]s that yield the other form.
//!
//! The list is in the postcard format, seven bytes in each of a row of CBOR tags: tags are the only
//! part of a message that older nodes skip. A message without such values has no list.

use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::convert::Infallible;

use serde::ser::{self, Error as _, Serialize, Serializer};

use super::super::depth::{Depth, TOO_DEEP};
use super::super::limited::DECLARED;
use super::super::serialized::extend;
use super::{MARK, SHORT};

/// Begins a tag with a number of eight bytes. The first of them keeps clear of registered tags.
const TAG: [u8; 2] = [0xDB, b'P'];
/// The bytes of the list in one tag.
const TAG_DATA: usize = 7;

/// Where a compact form starts and ends in the CBOR, and the human-readable form.
type Replacement = (usize, usize, Vec<u8>);

type Error = ciborium::ser::Error<Infallible>;

/// Returns the [`MARK`], the list of replacements if there are any, and the CBOR of `value`.
pub(super) fn write(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(SHORT);
    bytes.extend_from_slice(&MARK);
    let output = Output { bytes: bytes.into(), replacements: RefCell::default() };
    let root = Position { output: &output, depth: Depth::default(), is_readable: false };
    ciborium::into_writer(&Value(value, root), &output)?;
    let mut bytes = output.bytes.into_inner();
    let replacements = output.replacements.into_inner();
    if !replacements.is_empty() {
        insert_list(&replacements, &mut bytes)?;
    }
    Ok(bytes)
}

fn insert_list(replacements: &[Replacement], message: &mut Vec<u8>) -> Result<(), Error> {
    let mut list = postcard::to_allocvec(replacements).map_err(Error::custom)?;
    list.resize(list.len().next_multiple_of(TAG_DATA), 0);
    let tags = list.chunks(TAG_DATA).flat_map(|data| TAG.iter().chain(data));
    message.splice(MARK.len()..MARK.len(), tags.copied());
    Ok(())
}

/// Returns the CBOR with the human-readable forms, if `bytes` begin with a valid list.
pub(super) fn readable(mut bytes: &[u8]) -> Option<Vec<u8>> {
    if !bytes.starts_with(&TAG) {
        return None;
    }
    let mut list = Vec::new();
    while let Some(tag) = bytes.strip_prefix(&TAG) {
        let (data, rest) = tag.split_at_checked(TAG_DATA)?;
        list.extend_from_slice(data);
        bytes = rest;
    }
    let replacements: Vec<(usize, usize, &[u8])> = postcard::from_bytes(&list).ok()?;
    let (mut readable, mut copied) = (Vec::with_capacity(bytes.len()), 0);
    for (start, end, form) in replacements {
        readable.extend_from_slice(bytes.get(copied..start).filter(|_| start <= end)?);
        readable.extend_from_slice(form);
        copied = end;
    }
    readable.extend_from_slice(bytes.get(copied..)?);
    Some(readable)
}

/// The CBOR so far, and its replacements in order.
#[derive(Default)]
struct Output {
    bytes: RefCell<Vec<u8>>,
    replacements: RefCell<Vec<Replacement>>,
}

impl ciborium_io::Write for &Output {
    type Error = Infallible;

    #[inline]
    fn write_all(&mut self, data: &[u8]) -> Result<(), Infallible> {
        extend(&mut self.bytes.borrow_mut(), data);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Where a value is written, and in which form.
#[derive(Clone, Copy)]
struct Position<'a> {
    output: &'a Output,
    depth: Depth,
    is_readable: bool,
}

/// A value. If it asks which form to write, it is also written in the human-readable one.
struct Value<'a, T: ?Sized>(&'a T, Position<'a>);

impl<T: Serialize + ?Sized> Serialize for Value<'_, T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self(value, position) = *self;
        let Output { bytes, replacements } = position.output;
        let (start, earlier) = (bytes.borrow().len(), replacements.borrow().len());
        let depth = position.depth.descend().ok_or_else(|| S::Error::custom(TOO_DEEP))?;
        let has_asked = Cell::new(false);
        let elements = Elements { to, position: Position { depth, ..position } };
        let done = value.serialize(Writer {
            elements,
            has_asked: &has_asked,
            is_declared: Cell::new(false),
        })?;
        if has_asked.get() && !position.is_readable {
            let output = Output::default();
            let readable = Position { output: &output, is_readable: true, ..position };
            // If the value has no such form, the compact one remains.
            let is_written = ciborium::into_writer(&Value(value, readable), &output).is_ok();
            let (form, bytes) = (output.bytes.into_inner(), bytes.borrow());
            if is_written && form != bytes[start..] {
                let mut replacements = replacements.borrow_mut();
                replacements.truncate(earlier); // The new one covers those of its parts.
                replacements.push((start - MARK.len(), bytes.len() - MARK.len(), form));
            }
        }
        Ok(done)
    }
}

/// Writes one value, and notes whether it asks for its form.
struct Writer<'a, S> {
    elements: Elements<'a, S>,
    has_asked: &'a Cell<bool>,
    /// The next question comes from a type of `self_describing!`, which needs no message of its own here.
    is_declared: Cell<bool>,
}

/// Writes each part of a value as a [`Value`].
struct Elements<'a, S> {
    to: S,
    position: Position<'a>,
}

macro_rules! leaves {
    ($($method:ident($($name:ident: $type:ty),*))*) => {
        $(fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.elements.to.$method($($name),*)
        })*
    };
}

macro_rules! wrappers {
    ($($method:ident($($name:ident: $type:ty),*))*) => {
        $(fn $method<T: Serialize + ?Sized>(
            self,
            $($name: $type,)*
            value: &T,
        ) -> Result<S::Ok, S::Error> {
            self.elements.to.$method($($name,)* &Value(value, self.elements.position))
        })*
    };
}

macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*) -> $kind:ident)*) => {
        $(type $kind = Elements<'a, S::$kind>;

        fn $method(self, $($name: $type),*) -> Result<Self::$kind, S::Error> {
            let Elements { to, position } = self.elements;
            Ok(Elements { to: to.$method($($name),*)?, position })
        })*
    };
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Writer<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    leaves! {
        serialize_bool(value: bool) serialize_char(value: char)
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32)
        serialize_i64(value: i64) serialize_i128(value: i128)
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32)
        serialize_u64(value: u64) serialize_u128(value: u128)
        serialize_f32(value: f32) serialize_f64(value: f64)
        serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_none() serialize_unit() serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    wrappers! {
        serialize_some()
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    containers! {
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_tuple(len: usize) -> SerializeTuple
        serialize_struct(name: Name, len: usize) -> SerializeStruct
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        if name == DECLARED {
            self.is_declared.set(true);
            return value.serialize(self);
        }
        self.elements.to.serialize_newtype_struct(name, &Value(value, self.elements.position))
    }

    fn is_human_readable(&self) -> bool {
        if self.is_declared.take() {
            return true;
        }
        self.has_asked.set(true);
        self.elements.position.is_readable
    }
}

macro_rules! elements {
    ($($kind:ident { $($method:ident($($name:ident)?))* })*) => {
        $(impl<S: ser::$kind> ser::$kind for Elements<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: Name,)?
                value: &T,
            ) -> Result<(), S::Error> {
                self.to.$method($($name,)? &Value(value, self.position))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.to.end()
            }
        })*
    };
}

elements! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(name) }
    SerializeStructVariant { serialize_field(name) }
}
