//! Serializes a message with ciborium, and records the metadata that plain CBOR would lose: see
//! [`forms`](super::forms).

use alloc::vec::Vec;
use core::any::type_name;
use core::cell::{Cell, RefCell};
use core::convert::Infallible;

use serde::ser::{self, Error as _, Serialize, Serializer};

use super::forms::{Replacement, SomeMark, tags};
use super::token::NULL;
use super::{BYTES, DECLARED, MARK, OPTION};
use crate::types::depth::{Depth, TOO_DEEP};
use crate::types::serialized::extend;

/// A message of up to this many bytes is written without growing its buffer.
const INITIAL_CAPACITY: usize = 256;

type Error = ciborium::ser::Error<Infallible>;

/// Returns the [`MARK`], the tags if there are any, and the CBOR of `value`.
pub(super) fn write(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    bytes.extend_from_slice(&MARK);
    let output = Output { bytes: bytes.into(), start: MARK.len(), ..Output::default() };
    let root = Position { output: &output, depth: Depth::default(), is_readable: false };
    ciborium::into_writer(&Value(value, root), &output)?;
    let mut bytes = output.bytes.into_inner();
    let replacements = output.replacements.into_inner();
    let somes = output.somes.into_inner();
    if !replacements.is_empty() || !somes.is_empty() {
        bytes.splice(MARK.len()..MARK.len(), tags(&replacements, &somes).map_err(Error::custom)?);
    }
    Ok(bytes)
}

/// The CBOR written so far, and its metadata, sorted by offset.
#[derive(Default)]
struct Output {
    bytes: RefCell<Vec<u8>>,
    /// Where the CBOR begins in `bytes`. Offsets count from there.
    start: usize,
    replacements: RefCell<Vec<Replacement>>,
    somes: RefCell<Vec<SomeMark>>,
}

impl Output {
    #[inline]
    fn offset(&self) -> usize {
        self.bytes.borrow().len() - self.start
    }

    #[inline]
    fn has_written(&self, since: usize, bytes: &[u8]) -> bool {
        self.bytes.borrow()[self.start + since..] == *bytes
    }

    /// Marks a `Some` around the value at `start`, in each form in which that value is a null.
    #[inline]
    fn on_some(&self, start: usize, holds_option: bool) {
        if self.has_written(start, &[NULL]) {
            self.somes.borrow_mut().push(SomeMark { offset: start, holds_option });
        }
        if let Some(last) = self.replacements.borrow_mut().last_mut()
            && last.start == start
            && last.form == [NULL]
        {
            last.somes.push(SomeMark { offset: 0, holds_option });
        }
    }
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

/// A value to write. If it calls `is_human_readable`, its human-readable form is recorded too.
struct Value<'a, T: ?Sized>(&'a T, Position<'a>);

impl<T: Serialize + ?Sized> Serialize for Value<'_, T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self(value, position) = *self;
        let compact = position.output;
        let start = compact.offset();
        let earlier = compact.replacements.borrow().len();

        let depth = position.depth.descend().ok_or_else(|| S::Error::custom(TOO_DEEP))?;
        let has_asked = Cell::new(false);
        let elements = Elements { to, position: Position { depth, ..position } };
        let done = value.serialize(Writer {
            elements,
            has_asked: &has_asked,
            is_declared: Cell::new(false),
        })?;

        // A value that has asked whether the format is human-readable may have a second form.
        if has_asked.get() && !position.is_readable {
            let output = Output::default();
            let readable = Position { output: &output, is_readable: true, ..position };
            // If the value has no such form, the compact one remains.
            let is_written = ciborium::into_writer(&Value(value, readable), &output).is_ok();
            let form = output.bytes.into_inner();
            if is_written && !compact.has_written(start, &form) {
                let somes = output.somes.into_inner();
                let mut replacements = compact.replacements.borrow_mut();
                replacements.truncate(earlier); // The new one covers those of its parts.
                replacements.push(Replacement { start, end: compact.offset(), form, somes });
            }
        }
        Ok(done)
    }
}

/// Writes one value, and records in `has_asked` whether it calls `is_human_readable`.
struct Writer<'a, S> {
    elements: Elements<'a, S>,
    has_asked: &'a Cell<bool>,
    /// Whether the next call of `is_human_readable` comes from a `self_describing!` type. The
    /// answer `true` makes it serialize inline instead of as a nested message.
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

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let Elements { to, position } = self.elements;
        let start = position.output.offset();
        let done = to.serialize_some(&Value(value, position))?;
        position.output.on_some(start, type_name::<T>().starts_with(OPTION));
        Ok(done)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let Elements { to, position } = self.elements;
        to.serialize_newtype_variant(name, index, variant, &Value(value, position))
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
        // A byte string calls `is_human_readable` only to detect this format, so it needs no
        // replacement. Within a human-readable form it is written as an array, which serde needs
        // under `tag`, `untagged` and `flatten`.
        if name == BYTES && !self.elements.position.is_readable {
            return value.serialize(self.elements.to);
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
