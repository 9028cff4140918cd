//! Encodes a `Vec<u8>` as a CBOR byte string. serde's default, an array of numbers, is twice as
//! large.
//!
//! Either side can decode both encodings, because a reader that expects a sequence also
//! accepts a byte string.

use alloc::vec::Vec;
use core::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::BYTES;
use super::nesting::is_deep_message;

/// A `Vec<u8>`, possibly nested in `Option`, `Result` and `Vec`. Only `#[interface]` uses this.
pub trait Binary: Sized {
    /// As [`Serialize::serialize`].
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;

    /// As [`Deserialize::deserialize`].
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

impl Binary for Vec<u8> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_newtype_struct(BYTES, &ByteString(self))
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_newtype_struct(BYTES, ByteVisitor)
    }
}

impl<T: Binary> Binary for Option<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(AsBytes).serialize(to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(from)?.map(|AsBytes(value)| value))
    }
}

impl<T: Binary, E: Serialize + DeserializeOwned> Binary for Result<T, E> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(AsBytes).serialize(to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Result::<_, E>::deserialize(from)?.map(|AsBytes(value)| value))
    }
}

impl<T: Binary> Binary for Vec<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(AsBytes))
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(|AsBytes(value)| value).collect())
    }
}

struct AsBytes<T>(T);

impl<T: Binary> Serialize for AsBytes<&T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.write(to)
    }
}

impl<'de, T: Binary> Deserialize<'de> for AsBytes<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        T::read(from).map(Self)
    }
}

struct ByteString<'a>(&'a [u8]);

impl Serialize for ByteString<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // Other formats get serde's default encoding, such as a list for an Erlang caller.
        if to.is_human_readable() || is_deep_message(self.0) {
            return self.0.serialize(to);
        }
        to.serialize_bytes(self.0)
    }
}

struct ByteVisitor;

impl<'de> Visitor<'de> for ByteVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
        Ok(bytes)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Vec<u8>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(numbers))
    }

    /// Called by deserializers of other formats, which do not treat [`BYTES`] specially.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Vec<u8>, D::Error> {
        Vec::deserialize(from)
    }
}
