//! Serializes application values with postcard.
//!
//! Values that the receiver could not deserialize are rejected: see [`NotWritten`].

use alloc::vec::Vec;
use core::{fmt, mem};

use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::Serialize;

use super::depth::Depth;
use super::fingerprint::{Record, Recorder};
use super::readable::{self, Output};
use super::trailer;

/// Values up to this many bytes are serialized into a buffer on the stack.
const MAX_INLINE_LEN: usize = 256;

/// The spare capacity after a long field, so that a few more fields and a trailer do not double the buffer.
const SPARE_LEN: usize = 64;

/// The mark that begins self-described CBOR (RFC 8949, section 3.4.6). No UTF-8 text begins with it.
pub(super) const CBOR_MARK: [u8; 3] = [0xD9, 0xD9, 0xF7];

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

/// Who has defined the type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypeOwner {
    Application,
    /// Its types have golden vectors instead of a trailer.
    Library,
}

impl TypeOwner {
    #[inline]
    pub(crate) const fn new(is_of_library: bool) -> Self {
        if is_of_library { Self::Library } else { Self::Application }
    }
}

/// Serializes a value as a typed send does: with a trailer that lets [`read_whole`](super::read_whole) and the
/// `decode` methods refuse it if they read another type. Use this where you pass a payload as bytes.
///
/// ```
/// use partisan_proto::types::{read_whole, write_checked};
///
/// let payload = write_checked(&21_i32)?;
/// assert_eq!(read_whole::<i64>(&payload), Ok(21));
/// assert!(read_whole::<u32>(&payload).is_err());
/// # Ok::<(), postcard::Error>(())
/// ```
///
/// The trailer takes 6 bytes for a number, a string or bytes, and at most 31. Equal values of compatible types
/// may have different trailers, so use [`write_whole`] for bytes that you compare or hash. A payload that fits
/// a size limit only without its trailer travels without it, also in a raw send.
///
/// # Errors
/// The value cannot be serialized, or could not be read back.
#[doc(alias("serialize", "fingerprint"))]
#[inline]
pub fn write_checked(value: &(impl Serialize + ?Sized)) -> Result<Bytes, postcard::Error> {
    write_payload(&[], value, TypeOwner::Application, copy)
}

/// Serializes a value after a prefix, without a trailer.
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
    let short = &mut [0; MAX_INLINE_LEN];
    Ok(Spilling::<()>::write(short, prefix, value)?.into_bytes(copy))
}

/// Copies a short result. A single byte (a flag, a small number or a unit variant) needs no
/// allocation, even after the zero byte that begins a call.
#[inline]
pub(crate) fn copy(short: &[u8]) -> Bytes {
    match *short {
        [last] | [0, last] => {
            Bytes::from_static(&ZERO_PREFIXED[usize::from(last)][2 - short.len()..])
        }
        _ => Bytes::copy_from_slice(short),
    }
}

/// Serializes a value after a prefix, with a trailer if it needs one. `store` copies a short result from the stack.
#[inline]
pub(crate) fn write_payload(
    prefix: &[u8],
    value: &(impl Serialize + ?Sized),
    owner: TypeOwner,
    store: fn(&[u8]) -> Bytes,
) -> Result<Bytes, postcard::Error> {
    let short = &mut [0; MAX_INLINE_LEN];
    let mut output = Spilling::<Recorder>::write(short, prefix, value)?;
    let recorder = mem::take(&mut output.record);
    let value = &output.written()[prefix.len()..];
    if needs_trailer(value, owner, &recorder) {
        recorder.put_trailer(value.len(), |part| output.extend(part));
    }
    Ok(output.into_bytes(store))
}

/// Serializes a value without a trailer, as [`write_behind`] does without a prefix. These bytes never change, so
/// you can store, compare and hash them. For a payload that you send, use [`write_checked`].
///
/// # Errors
/// The value cannot be serialized, or could not be read back.
#[doc(alias = "serialize")]
pub fn write_whole(value: &(impl Serialize + ?Sized)) -> Result<Bytes, postcard::Error> {
    write_behind(&[], value)
}

/// Like [`write_checked`], to the end of a buffer.
///
/// # Errors
/// The value cannot be serialized, or could not be read back. The buffer is dropped in that case.
pub fn append(
    mut buffer: Vec<u8>,
    value: &(impl Serialize + ?Sized),
) -> Result<Vec<u8>, postcard::Error> {
    let start = buffer.len();
    let mut serializer =
        postcard::Serializer { output: Appending(&mut buffer, Recorder::default()) };
    readable::write(&mut serializer, Depth::default(), value)?;
    let Appending(_, recorder) = serializer.output;
    if needs_trailer(&buffer[start..], TypeOwner::Application, &recorder) {
        recorder.put_trailer(buffer.len() - start, |part| buffer.extend_from_slice(part));
    }
    Ok(buffer)
}

/// An empty value decodes as no other, and a self-describing one has its own names. Any value gets a trailer if a
/// reader would take its last bytes for one.
#[inline]
fn needs_trailer(value: &[u8], owner: TypeOwner, recorder: &Recorder) -> bool {
    let is_exempt =
        owner == TypeOwner::Library || value.is_empty() || recorder.is_self_describing();
    !is_exempt || trailer::split(value).is_some()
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

/// As [`append`], for the protocol's own types, which always serialize and need no trailer.
#[inline]
pub(crate) fn append_flat(buffer: &mut Vec<u8>, value: &impl Serialize) {
    _ = value.serialize(&mut postcard::Serializer { output: Appending(buffer, ()) });
}

/// Appends to a vector by whole slices. Postcard's own flavor for that iterates over the bytes.
struct Appending<'a, R>(&'a mut Vec<u8>, R);

impl<R: Record> Output for Appending<'_, R> {
    #[inline]
    fn record(&self) -> &impl Record {
        &self.1
    }
}

impl<R> Flavor for Appending<'_, R> {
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
        _ => {
            if bytes.len() > MAX_INLINE_LEN {
                buffer.reserve(bytes.len() + SPARE_LEN);
            }
            buffer.extend_from_slice(bytes);
        }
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

impl<'a, R: Record + Default> Spilling<'a, R> {
    #[inline]
    fn write(
        short: &'a mut [u8; MAX_INLINE_LEN],
        prefix: &[u8],
        value: &(impl Serialize + ?Sized),
    ) -> Result<Self, postcard::Error> {
        let output = Self { short, len: 0, long: Vec::new(), record: R::default() };
        let mut serializer = postcard::Serializer { output };
        serializer.output.extend(prefix);
        readable::write(&mut serializer, Depth::default(), value)?;
        Ok(serializer.output)
    }
}

impl<R> Spilling<'_, R> {
    #[inline]
    fn written(&self) -> &[u8] {
        if self.long.is_empty() { &self.short[..self.len] } else { &self.long }
    }

    #[inline]
    fn into_bytes(self, store: fn(&[u8]) -> Bytes) -> Bytes {
        if self.long.is_empty() { store(self.written()) } else { self.long.into() }
    }

    #[inline]
    fn extend(&mut self, bytes: &[u8]) {
        if !self.long.is_empty() {
            extend(&mut self.long, bytes);
        } else if let Some(slot) = self.short.get_mut(self.len..self.len + bytes.len()) {
            slot.copy_from_slice(bytes);
            self.len += bytes.len();
        } else {
            self.spill(bytes);
        }
    }

    #[cold]
    fn spill(&mut self, bytes: &[u8]) {
        self.long.reserve(self.len + bytes.len() + SPARE_LEN);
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
        self.extend(bytes);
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
