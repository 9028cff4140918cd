//! Decodes a value that must fill a byte slice completely.

use serde::Deserialize;

use super::limited::Limited;
use super::trailer::without_trailer;

/// Deserializes a postcard value, which must consume all of the bytes, apart from a trailer that a node of the
/// next release has written.
///
/// The format contains no type names, so a value that was written as another type of the same shape
/// also decodes.
///
/// A trailer is recognized by the last six bytes. A value without one that ends in bytes or a float ends like that
/// by chance once in 2^42, and is then refused. Others who choose those last bytes can cause that on purpose. To
/// rule it out, end such a type with a field that is neither.
///
/// # Errors
/// The bytes have another shape, or bytes remain after the value. A value with more than 512 levels,
/// or one that would take more than 1 MiB of stack, is [`postcard::Error::SerdeDeCustom`].
#[doc(alias = "deserialize")]
pub fn read_whole<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    read_exact(without_trailer(bytes))
}

/// Like [`read_whole`], for bytes that never have a trailer, such as stored state and the keys of a store. They
/// decode even if they end like one.
///
/// # Errors
/// As [`read_whole`].
pub fn read_exact<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    let mut from = postcard::Deserializer::from_bytes(bytes);
    let value = T::deserialize(Limited::new(&mut from))?;
    match from.finalize()? {
        [] => Ok(value),
        _ => Err(postcard::Error::DeserializeBadEncoding),
    }
}

/// Like [`read_whole`], for the protocol's own types. None of them is recursive, so they need no
/// depth limit, and they compile faster without it.
pub(crate) fn read_flat<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    match postcard::take_from_bytes(bytes)? {
        (value, []) => Ok(value),
        (_, _) => Err(postcard::Error::DeserializeBadEncoding),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_after_the_value_are_an_error() {
        let text = postcard::to_allocvec("hello").unwrap();
        assert_eq!(read_whole::<alloc::string::String>(&text).unwrap(), "hello");
        assert!(read_whole::<u32>(&text).is_err());
        assert!(read_whole::<()>(&text).is_err());
        assert!(read_whole::<u8>(&[]).is_err());
    }
}
