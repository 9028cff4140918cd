//! Self-describing messages, which include their field names so that their types can evolve.

mod binary;
mod declared;
mod forms;
mod mismatch;
mod name;
mod nesting;
mod reader;
mod tagged;
#[cfg(test)]
mod tests;
mod token;
mod writer;

pub use binary::Binary;
pub use declared::{read_declared, write_declared};
pub(crate) use mismatch::Explanation;
pub use mismatch::read_or_explain;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use serde::de::{DeserializeOwned, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use forms::Form;
use mismatch::Mismatch;
use name::name_of_value;
use nesting::check_nesting;
use reader::Input;

use super::serialized::CBOR_MARK as MARK;

/// The maximum nesting depth of arrays and maps in a message, including the array around the name
/// and the value. A peer could otherwise overflow the reader's stack.
const MAX_DEPTH: usize = 128;

/// The name of the newtype struct around a type of `self_describing!`.
const DECLARED: &str = "partisan::SelfDescribing";
/// The name of the newtype struct around a `Vec<u8>` that is encoded as a byte string.
const BYTES: &str = "partisan::Bytes";
/// The prefix of the `type_name` of every `Option`.
const OPTION: &str = "core::option::Option<";

/// A message that is encoded as CBOR with its field names, which allows schema evolution.
///
/// Plain messages contain no names, so both nodes need types of the same shape. Use this wrapper if
/// a message gains fields between releases of your application, or if it uses serde features that
/// plain messages do not support: `skip_serializing_if`, `flatten`, `tag`, `untagged`, and
/// dynamically typed values such as JSON. A type that is declared with
/// [`self_describing!`](crate::self_describing) has the same encoding, and needs no wrapper.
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
/// `Some(())` and `Some(None)` arrive as they were sent, except under `tag`, `untagged` and `flatten`.
/// There they arrive as `None`, as in JSON. serde
/// cannot read `i128` and `u128` under `tag`, `untagged` or `flatten` in any format. A value with
/// more than 127 levels of structs, sequences, maps and variants is not sent.
///
/// A message also contains the name of its struct or enum. It never decodes as a type with another
/// name, even if all of that type's fields are optional. If you rename the type, keep its old name
/// for serde: `#[serde(rename = "Order")]`.
///
/// Some types have both a compact and a human-readable form, such as `IpAddr`, `SocketAddr`, `Uuid`
/// and a nested `SelfDescribing`. A message carries both forms, because serde reads only the
/// human-readable one under `tag`, `untagged` or `flatten`.
///
/// # Nested options
///
/// A receiver whose type cannot represent `Some(None)` or `Some(())`, such as an `Option<String>`,
/// reads `None`. Other such values of that message may then become `None` too, so a `try_from`
/// check on them sees `None`. To read them so, the receiver decodes the message twice. It refuses
/// the message instead if it has already decoded a nested `SelfDescribing` from bytes. If your own
/// `Deserialize` decodes nested messages, limit their depth.
///
/// In JSON, an `Option<Option<T>>` needs a `deserialize_with` that supplies the outer `Some`. That
/// idiom works here too, and is needed under `tag`, `untagged` and `flatten`. Elsewhere, avoid it for
/// types such as `Option<Box<Option<T>>>` and `Option<Option<Option<T>>>`: the receiver may lose the
/// other such values of the message, or refuse it.
///
/// # Ambiguous forms
///
/// `untagged` variants that look alike, or a flattened `Option` whose fields are all optional, are
/// read as the first form that fits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct SelfDescribing<T>(pub T);

/// Why a payload was not read as a [`SelfDescribing`] message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelfDescribingError {
    /// The payload is not a self-describing message.
    #[error("the payload is not a self-describing message; read it as a plain one")]
    NotSelfDescribing,
    /// The message does not fit the type.
    #[error("the message does not fit the type: {0}")]
    Content(String),
    /// The message is nested too deeply.
    #[error("the message is nested more than {MAX_DEPTH} deep; make it flatter")]
    TooDeep,
}

impl<T: DeserializeOwned> SelfDescribing<T> {
    /// Decodes the payload of a message. Unlike the `decode` methods, which return a postcard
    /// error, this one explains the mismatch.
    ///
    /// # Errors
    /// The payload is not self-describing, or does not match the type.
    pub fn read(payload: &[u8]) -> Result<Self, SelfDescribingError> {
        let content = super::read_whole::<Content<'_>>(payload);
        let Content(message) = content.map_err(|_| SelfDescribingError::NotSelfDescribing)?;
        let is_in_wrapper = false;
        read(message, is_in_wrapper).map(Self).map_err(Mismatch::into_error)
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
            writer::write(&(name_of_value(&self.0), &self.0)).map_err(|error| match error {
                ciborium::ser::Error::Value(text) => S::Error::custom(text),
                ciborium::ser::Error::Io(never) => match never {},
            })?;
        check_nesting(&bytes[MARK.len()..])
            .map_err(|stop| S::Error::custom(Mismatch::from(stop)))?;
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
                let is_in_wrapper = false;
                read(bytes, is_in_wrapper).map_err(E::custom)
            }
        }

        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(Self);
        }
        deserializer.deserialize_bytes(Bytes(PhantomData)).map(Self)
    }
}

/// Decodes a message, without its length prefix. `is_in_wrapper` means that `T` is itself a
/// self-describing type.
fn read<T: DeserializeOwned>(message: &[u8], is_in_wrapper: bool) -> Result<T, Mismatch> {
    // The flag in the error says whether a nested message was read.
    let read_form = |form: &Form<'_>| {
        check_nesting(&form.cbor).map_err(|stop| (stop.into(), false))?;
        let mut input = Input::new(form, is_in_wrapper).map_err(|mismatch| (mismatch, false))?;
        let whole = match T::deserialize(input.root()) {
            Ok(_) if !input.is_at_end() => Err(Mismatch::trailing_bytes()),
            result => result,
        };
        whole.map_err(|mismatch| (mismatch, input.has_nested_message()))
    };

    let read_leniently = |form: Form<'_>| match read_form(&form) {
        // If the type cannot represent a `Some` around a null, retry with `None`.
        // Do not retry with nested messages, because that takes exponential time.
        Err((mismatch, false))
            if mismatch.may_be_caused_by_some_mark() && !form.somes.is_empty() =>
        {
            read_form(&Form { somes: Vec::new(), ..form }).map_err(|(mismatch, _)| mismatch)
        }
        result => result.map_err(|(mismatch, _)| mismatch),
    };

    let (compact, readable) =
        Form::split(message.strip_prefix(&MARK).ok_or_else(Mismatch::unmarked)?);
    match readable {
        // Some types can read only their compact form from CBOR.
        Some(form) => read_leniently(form)
            .or_else(|first_error| read_leniently(compact).map_err(|_| first_error)),
        None => read_leniently(compact),
    }
}
