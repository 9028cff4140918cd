//! Decodes a value that must fill a byte slice completely.

use serde::Deserialize;

use super::limited::Limited;

/// Deserializes a postcard value, which must consume all of the bytes.
///
/// The format contains no type names, so a value that was written as another type of the same shape
/// also decodes.
///
/// # Errors
/// The bytes have another shape, or bytes remain after the value. A value with more than 512 levels,
/// or one that would take more than 1 MiB of stack, is [`postcard::Error::SerdeDeCustom`].
#[doc(alias = "deserialize")]
pub fn read_whole<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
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
