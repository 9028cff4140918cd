//! Messages that say themselves what they contain, so that their types may change.

mod declared;
mod forms;
mod mismatch;
mod name;
mod nesting;
#[cfg(test)]
mod tests;

pub use declared::{read_declared, write_declared};
pub(crate) use mismatch::Mismatch;
pub use mismatch::read_or_explain;

use alloc::string::{String, ToString};
use alloc::vec;
use core::fmt;
use core::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::depth::TOO_DEEP;
use super::limited::{Format, Limited};
use name::{name_of_type, name_of_value};
use nesting::{check_nesting, head};

/// The mark that begins self-described CBOR (RFC 8949, section 3.4.6). No UTF-8 text begins with it.
const MARK: [u8; 3] = [0xD9, 0xD9, 0xF7];

/// The most levels of arrays and maps in a message, including the array around the name and the
/// value. A peer could otherwise overflow the stack of the reader.
const MAX_DEPTH: usize = 128;

/// A message of up to this many bytes is written without growing its buffer, and read with a buffer on
/// the stack.
const SHORT: usize = 256;

/// A message that travels with the names of its fields, as CBOR.
///
/// Plain messages hold no names, so both nodes need types of the same shape. Wrap the type of a
/// message in this one if it gains fields between releases of your application, or if it uses
/// features of serde that plain messages do not have: `skip_serializing_if`, `flatten`, `tag`,
/// `untagged`, and values like those of JSON. A type that
/// [`self_describing!`](crate::self_describing) declares travels in the same way, and needs no wrapper.
///
/// ```
/// use partisan_proto::types::{SelfDescribing, read_whole, write_whole};
///
/// # mod old {
/// # use serde::{Deserialize, Serialize};
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// pub struct Order { pub item: String }
/// # }
/// # mod new {
/// # use serde::{Deserialize, Serialize};
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// pub struct Order { pub item: String, pub count: Option<u32> }
/// # }
///
/// let order = new::Order { item: "pen".into(), count: Some(3) };
/// let payload = write_whole(&SelfDescribing(order))?;
/// let SelfDescribing(read) = read_whole::<SelfDescribing<old::Order>>(&payload)?;
/// assert_eq!(read, old::Order { item: "pen".into() });
///
/// let payload = write_whole(&SelfDescribing(read))?;
/// let SelfDescribing(read) = read_whole::<SelfDescribing<new::Order>>(&payload)?;
/// assert_eq!(read, new::Order { item: "pen".into(), count: None });
/// # Ok::<(), postcard::Error>(())
/// ```
///
/// `Some(())` and `Some(None)` are read as `None`, as in other formats with names. serde cannot read
/// `i128` and `u128` under `tag`, `untagged` or `flatten` in any format. A value with more than 127
/// levels of structs, sequences, maps and variants is not sent.
///
/// A message also holds the name of its struct or enum. It is not read as another one, even if all
/// fields of that one are optional. If you rename the type, keep the name for serde:
/// `#[serde(rename = "Order")]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SelfDescribing<T>(pub T);

/// Why a payload was not read as a [`SelfDescribing`] message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelfDescribingError {
    /// The payload is of another kind.
    #[error("the payload is no self-describing message; read it as a plain one")]
    NotSelfDescribing,
    /// The message does not fit the type.
    #[error("the message does not fit the type: {0}")]
    Content(String),
    /// The message is nested too deeply.
    #[error("the message is nested more than {MAX_DEPTH} deep; make it flatter")]
    TooDeep,
}

impl<T: DeserializeOwned> SelfDescribing<T> {
    /// Reads the payload of a message. In contrast to the `decode` methods, which return an error of
    /// postcard, this one tells what does not fit.
    ///
    /// # Errors
    /// The payload is of another kind, or does not fit the type.
    pub fn read(payload: &[u8]) -> Result<Self, SelfDescribingError> {
        let content = super::read_whole::<Content<'_>>(payload);
        read(content.map_err(|_| SelfDescribingError::NotSelfDescribing)?.0).map(Self)
    }
}

/// The bytes of a message, borrowed from its payload.
#[derive(Deserialize)]
#[serde(transparent)]
struct Content<'a>(#[serde(borrow)] &'a [u8]);

impl<T: Serialize> Serialize for SelfDescribing<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer); // Text formats hold the names themselves.
        }
        let bytes =
            forms::write(&(name_of_value(&self.0), &self.0)).map_err(|error| match error {
                ciborium::ser::Error::Value(text) => S::Error::custom(text),
                ciborium::ser::Error::Io(never) => match never {},
            })?;
        check_nesting(&bytes[MARK.len()..]).map_err(S::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for SelfDescribing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes<T>(PhantomData<T>);

        impl<T: DeserializeOwned> Visitor<'_> for Bytes<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a self-describing message")
            }

            fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<T, E> {
                read(bytes).map_err(E::custom)
            }
        }

        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(Self);
        }
        deserializer.deserialize_bytes(Bytes(PhantomData)).map(Self)
    }
}

/// Reads the bytes that follow the length of a message.
fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SelfDescribingError> {
    let bytes = bytes.strip_prefix(&MARK).ok_or(SelfDescribingError::NotSelfDescribing)?;
    let Some(readable) = forms::readable(bytes) else { return read_cbor::<T, false>(bytes) };
    // Some types can read only their compact form from CBOR.
    read_cbor::<T, true>(&readable).or_else(|error| read_cbor::<T, false>(bytes).map_err(|_| error))
}

fn read_cbor<T: DeserializeOwned, const READABLE: bool>(
    mut rest: &[u8],
) -> Result<T, SelfDescribingError> {
    use ciborium::de::{Error, from_reader_with_buffer};

    check_nesting(rest)?;
    // The reader refuses texts and bytes that are longer than its buffer.
    let mut short = [0; SHORT];
    let mut long;
    let buffer = if let Some(buffer) = short.get_mut(..rest.len()) {
        buffer
    } else {
        long = vec![0; rest.len()];
        &mut long[..]
    };
    let read = if let Some(value) = name_of_type::<T>().and_then(|name| strip_name(rest, name)) {
        rest = value;
        from_reader_with_buffer(&mut rest, buffer)
    } else {
        from_reader_with_buffer(&mut rest, buffer).map(|(_, root): (NameOf<T>, _)| root)
    };
    let Root::<T, READABLE>(value) = read.map_err(|error| match error {
        Error::Semantic(_, text) if text != TOO_DEEP => SelfDescribingError::Content(text),
        Error::Semantic(..) | Error::RecursionLimitExceeded => SelfDescribingError::TooDeep,
        Error::Io(_) | Error::Syntax(_) => damaged(),
    })?;
    match rest {
        [] => Ok(value),
        _ => Err(SelfDescribingError::Content("bytes follow it".to_string())),
    }
}

/// Returns what follows the name, if the CBOR is a pair that begins with this name. That is the usual case,
/// and decoding the name would take as long as decoding a small value.
fn strip_name<'a>(cbor: &'a [u8], name: &str) -> Option<&'a [u8]> {
    const PAIR: u8 = 0x82;
    const TEXT: u8 = 3;
    let mut rest = cbor.strip_prefix(&[PAIR])?;
    head(&mut rest).ok().filter(|head| *head == (TEXT, Some(name.len() as u64)))?;
    rest.strip_prefix(name.as_bytes())
}

fn damaged() -> SelfDescribingError {
    SelfDescribingError::Content("it is cut or damaged".into())
}

/// The value of a message, in its compact or its human-readable form.
struct Root<T, const READABLE: bool>(T);

impl<'de, T: Deserialize<'de>, const READABLE: bool> Deserialize<'de> for Root<T, READABLE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let format = if READABLE { Format::ReadableCbor } else { Format::Cbor };
        T::deserialize(Limited::new(deserializer, format)).map(Self)
    }
}

/// The name of a type, which is read before the value. Another name is an error.
struct NameOf<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NameOf<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = Option::<String>::deserialize(deserializer)?;
        match (found, name_of_type::<T>()) {
            (Some(found), Some(expected)) if found != expected => {
                Err(D::Error::custom(format_args!("it is of type `{found}`, not `{expected}`")))
            }
            _ => Ok(Self(PhantomData)),
        }
    }
}
