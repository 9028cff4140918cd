//! Serializes application values with postcard.
//!
//! Values that the receiver could not deserialize are rejected: see [`NotWritten`].

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::Serialize;

use super::depth::Depth;
use super::fingerprint::Record;
use super::readable::{self, Output};

/// Values up to this many bytes are serialized into a buffer on the stack.
const MAX_INLINE_LEN: usize = 256;

/// The pair `[0, byte]` for every byte, so that [`copy`] can return tiny results as static slices.
static ZERO_PREFIXED: [[u8; 2]; 256] = {
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < pairs.len() {
        pairs[byte][1] = byte as u8;
        byte += 1;
    }
    pairs
};

/// Serializes a value after a prefix.
///
/// A short result takes at most one allocation, of exactly its size. A growing vector would take at
/// least two, which matters because a local call takes less than a microsecond.
///
/// # Errors
/// The value cannot be serialized, or could not be read back.
#[doc(alias = "serialize_with_prefix")]
pub fn write_behind(
    prefix: &[u8],
    value: &(impl Serialize + ?Sized),
) -> Result<Bytes, postcard::Error> {
    write_stored(prefix, value, copy)
}

/// Copies a short result. A single byte (a flag, a small number or a unit variant) needs no
/// allocation, even after the zero byte that begins a call.
#[inline]
fn copy(short: &[u8]) -> Bytes {
    match *short {
        [last] | [0, last] => {
            Bytes::from_static(&ZERO_PREFIXED[usize::from(last)][2 - short.len()..])
        }
        _ => Bytes::copy_from_slice(short),
    }
}

/// Like [`write_behind`], but calls `store` to copy a short result from the stack.
///
/// # Errors
/// The value cannot be serialized, or could not be read back.
#[inline]
pub(crate) fn write_stored(
    prefix: &[u8],
    value: &(impl Serialize + ?Sized),
    store: fn(&[u8]) -> Bytes,
) -> Result<Bytes, postcard::Error> {
    Ok(write_with::<()>(prefix, value, store)?.0)
}

/// Like [`write_behind`], and shows the value's serde calls to a new `R`.
#[inline]
pub(super) fn write_recorded<R: Record + Default>(
    prefix: &[u8],
    value: &(impl Serialize + ?Sized),
) -> Result<(Bytes, R), postcard::Error> {
    write_with(prefix, value, copy)
}

#[inline]
fn write_with<R: Record + Default>(
    prefix: &[u8],
    value: &(impl Serialize + ?Sized),
    store: fn(&[u8]) -> Bytes,
) -> Result<(Bytes, R), postcard::Error> {
    let short = &mut [0; MAX_INLINE_LEN];
    let output = Spilling { short, len: 0, long: Vec::new(), record: R::default() };
    let mut serializer = postcard::Serializer { output };
    serializer.output.try_extend(prefix)?;
    readable::write(&mut serializer, Depth::default(), value)?;
    let Spilling { short, len, long, record } = serializer.output;
    Ok((if long.is_empty() { store(&short[..len]) } else { long.into() }, record))
}

/// Serializes a value, as [`write_behind`] does without a prefix.
///
/// # Errors
/// The value cannot be serialized, or could not be read back.
#[doc(alias = "serialize")]
pub fn write_whole(value: &(impl Serialize + ?Sized)) -> Result<Bytes, postcard::Error> {
    write_behind(&[], value)
}

/// Serializes a value to the end of a buffer.
///
/// # Errors
/// The value cannot be serialized, or could not be read back. The buffer is dropped in that case.
pub fn append(
    mut buffer: Vec<u8>,
    value: &(impl Serialize + ?Sized),
) -> Result<Vec<u8>, postcard::Error> {
    let mut serializer = postcard::Serializer { output: Appending(&mut buffer) };
    readable::write(&mut serializer, Depth::default(), value)?;
    Ok(buffer)
}

/// Turns a long buffer into a payload whose memory is about its length, which is all that queues count.
///
/// A buffer with much unused capacity is copied instead of shrunk. Glibc reuses a large allocation only if
/// it has seen one of that size freed, so it would map and fault in each shrunk buffer anew.
#[doc(hidden)]
#[must_use]
pub fn into_payload(buffer: Vec<u8>) -> Bytes {
    let is_compact = buffer.capacity() - buffer.len() <= buffer.len() / 16;
    if is_compact { buffer.into() } else { Bytes::copy_from_slice(&buffer) }
}

/// As [`append`], for the protocol's own types, which always serialize.
#[inline]
pub(crate) fn append_flat(buffer: &mut Vec<u8>, value: &impl Serialize) {
    _ = value.serialize(&mut postcard::Serializer { output: Appending(buffer) });
}

/// Appends to a vector by whole slices. Postcard's own flavor for that iterates over the bytes.
struct Appending<'a>(&'a mut Vec<u8>);

impl Output for Appending<'_> {
    #[inline]
    fn record(&self) -> &impl Record {
        &()
    }
}

impl Flavor for Appending<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        extend(self.0, bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Appends bytes. Most tags and numbers are at most one byte, which is not worth a `memcpy` call.
#[inline]
pub(super) fn extend(buffer: &mut Vec<u8>, bytes: &[u8]) {
    match *bytes {
        [] => {}
        [byte] => buffer.push(byte),
        _ => buffer.extend_from_slice(bytes),
    }
}

/// Collects bytes on the stack, and spills to the heap when they outgrow that buffer.
struct Spilling<'a, R> {
    short: &'a mut [u8; MAX_INLINE_LEN],
    len: usize,
    /// All bytes, once they are too many for `short`.
    long: Vec<u8>,
    record: R,
}

impl<R> Spilling<'_, R> {
    #[cold]
    fn spill(&mut self, bytes: &[u8]) {
        // Reserve extra, so that a few fields after a long one do not double the buffer.
        self.long.reserve(self.len + bytes.len() + MAX_INLINE_LEN / 4);
        self.long.extend_from_slice(&self.short[..self.len]);
        self.long.extend_from_slice(bytes);
    }
}

impl<R: Record> Output for Spilling<'_, R> {
    #[inline]
    fn record(&self) -> &impl Record {
        &self.record
    }
}

impl<R> Flavor for Spilling<'_, R> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        if !self.long.is_empty() {
            self.long.push(byte);
        } else if let Some(slot) = self.short.get_mut(self.len) {
            *slot = byte;
            self.len += 1;
        } else {
            self.spill(&[byte]);
        }
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        if !self.long.is_empty() {
            extend(&mut self.long, bytes);
        } else if let Some(slot) = self.short.get_mut(self.len..self.len + bytes.len()) {
            slot.copy_from_slice(bytes);
            self.len += bytes.len();
        } else {
            self.spill(bytes);
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Displays why a value could not be serialized, and what to do about it.
#[derive(Clone, Copy, Debug)]
pub struct NotWritten<'a>(pub &'a postcard::Error);

impl fmt::Display for NotWritten<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            postcard::Error::WontImplement | postcard::Error::SerializeSeqLengthUnknown => f
                .write_str(
                    "the receiver could not read it, since its type uses `skip_serializing_if`, \
                     `flatten` or `tag`, or is a value like those of JSON; send it as \
                     `SelfDescribing(value)`",
                ),
            postcard::Error::SerdeSerCustom => f.write_str(
                "it is nested too deeply, or its `Serialize` failed; a value can have 512 levels, \
                 a `SelfDescribing` one 127",
            ),
            other => write!(f, "{other}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_byte_results_use_static_memory() {
        for byte in 0..=u8::MAX {
            for prefix in [&[][..], &[0], &[1]] {
                let [one, other] = [(); 2].map(|()| write_behind(prefix, &byte).unwrap());
                assert_eq!(one, [prefix, &[byte]].concat());
                assert_eq!(one.as_ptr() == other.as_ptr(), prefix != [1]);
            }
        }
    }

    #[test]
    fn values_of_every_length_are_written_as_postcard_writes_them() {
        for length in (0..=MAX_INLINE_LEN + 1).chain([1_000]) {
            let value = (7_u8, "x".repeat(length), 300_u32, true);
            let expected = postcard::to_allocvec(&value).unwrap();
            assert_eq!(write_whole(&value).unwrap(), expected, "{length}");
            let behind = write_behind(b"prefix", &value).unwrap();
            assert_eq!(behind.strip_prefix(b"prefix"), Some(&expected[..]), "{length}");
        }

        assert_eq!(write_whole(&()).unwrap(), "");
        let long = "y".repeat(MAX_INLINE_LEN + 1);
        assert_eq!(write_behind(long.as_bytes(), &()).unwrap(), long);
    }
}
