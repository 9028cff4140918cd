//! Compressed frames, each of which wraps one complete frame as an LZ4 block.
//!
//! The kind of a frame shows that it is compressed, so the two sides of a channel need not be
//! configured alike. Every node accepts compressed frames.

use alloc::vec;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use super::{DecodeError, FRAME_PREFIX};

/// The minimum frame size for compression, in bytes. Compressing shorter frames saves too little.
#[doc(alias = "compression threshold")]
pub const COMPRESS_FROM: usize = 256;

/// The size of the field that holds the length of the inner frame, in bytes.
const LENGTH_PREFIX: usize = 4;
/// The highest compression ratio of LZ4: a block decompresses to at most this many times its size.
const MAX_RATIO: usize = 255;

/// Appends `encoded`, one whole frame with a payload, to `out` as a compressed frame of this kind.
/// Appends nothing and returns `false` when that would not be shorter.
pub(super) fn compress(kind: u8, encoded: &[u8], out: &mut Vec<u8>) -> bool {
    if encoded.len() < COMPRESS_FROM {
        return false;
    }
    let Some(inner) = encoded.get(FRAME_PREFIX - 1..) else { return false };
    let Ok(inner_length) = u32::try_from(inner.len()) else {
        return false;
    };

    // The length prefix is filled in last.
    let start = out.len();
    out.put_u32(0);
    out.put_u8(kind);
    out.put_u32(inner_length);

    let block = out.len();
    out.resize(block + get_maximum_output_size(inner.len()), 0);
    // Cannot fail: the output has room for the longest possible block.
    let written = compress_into(inner, &mut out[block..]).unwrap_or(usize::MAX);
    let bytes = written.saturating_add(block - start);
    if bytes >= encoded.len() {
        out.truncate(start);
        return false;
    }

    out.truncate(start + bytes);
    // The cast is safe, because the result is shorter than the inner frame, whose length is a u32.
    let length = (bytes - (FRAME_PREFIX - 1)) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    true
}

/// Returns the kind and the body of the frame inside a compressed one. Allocates no more than the
/// block can decompress to, and no more than `limit`.
pub(super) fn decompress(body: &Bytes, limit: u32) -> Result<(u8, Bytes), DecodeError> {
    let (length, block) =
        body.split_first_chunk::<LENGTH_PREFIX>().ok_or(DecodeError::Truncated)?;
    let length = u32::from_be_bytes(*length);
    if length > limit {
        return Err(DecodeError::Oversize { length, limit });
    }
    let length = length as usize;
    if length == 0 || length > block.len().saturating_mul(MAX_RATIO) {
        return Err(DecodeError::BadCompression);
    }

    let mut inner = vec![0; length];
    match decompress_into(block, &mut inner) {
        Ok(written) if written == length => {
            let inner = Bytes::from(inner);
            Ok((inner[0], inner.slice(1..)))
        }
        _ => Err(DecodeError::BadCompression),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Decoded, Frame, compress_frame, decode, encode};
    use super::*;
    use crate::wire::strategies::frame;
    use bytes::BytesMut;
    use proptest::prelude::*;

    const LIMIT: u32 = 1 << 16;

    fn app(payload: Vec<u8>) -> Frame {
        Frame::App { destination: Default::default(), payload: payload.into() }
    }

    fn compressed(frame: &Frame) -> Option<Vec<u8>> {
        let mut encoded = Vec::new();
        let mut out = vec![9];
        encode(frame, &mut encoded);
        let shorter = compress_frame(&encoded, &mut out);
        assert_eq!(out[0], 9, "earlier bytes of the output are kept");
        assert!(shorter || out.len() == 1);
        assert!(out.len() <= encoded.len());
        shorter.then(|| out.split_off(1))
    }

    fn read(bytes: &[u8]) -> Result<Decoded, DecodeError> {
        decode(&mut BytesMut::from(bytes), LIMIT)
    }

    /// A compressed frame that claims an inner frame of `length` bytes.
    fn forged(length: u32, block: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32(5 + block.len() as u32);
        bytes.put_u8(11);
        bytes.put_u32(length);
        bytes.put_slice(block);
        bytes
    }

    proptest! {
            #[test]
            fn compressed_frames_round_trip(
                frame in frame(), byte: u8, length in 0..5_000_usize,
            ) {
                let frames = [frame, app(vec![byte; length])];
                for frame in frames.into_iter().filter(|frame| frame.payload_frame_len() > 0) {
                    if let Some(bytes) = compressed(&frame) {
                        let decoded = decode(&mut BytesMut::from(&bytes[..]), 16 * LIMIT);
                        prop_assert!(decoded == Ok(Decoded::Frame(frame)));
                    }
                }
            }

            #[test]
    fn arbitrary_blocks_decode_to_a_payload_frame_or_an_error(
                length in 0..70_000_u32, block in prop::collection::vec(any::<u8>(), 0..300),
            ) {
                if let Ok(decoded) = read(&forged(length, &block)) {
                    prop_assert!(matches!(decoded, Decoded::Frame(frame) if frame.has_payload()));
                }
            }
        }

    #[test]
    fn short_and_incompressible_frames_are_not_compressed() {
        // With its 6 bytes of framing, this frame is one byte below the threshold.
        assert_eq!(compressed(&app(vec![7; COMPRESS_FROM - 7])), None);
        assert!(compressed(&app(vec![7; COMPRESS_FROM])).is_some());

        let mut number = 1_u64;
        let random = (0..1_000).map(|_| {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (number >> 56) as u8
        });
        assert_eq!(compressed(&app(random.collect())), None);
    }

    #[test]
    fn the_limit_applies_to_the_decompressed_length() {
        let bytes = compressed(&app(vec![0; 2 * LIMIT as usize])).unwrap();
        assert!(bytes.len() < 2_000);

        // The kind and the header take one byte each.
        let length = 2 * LIMIT + 2;
        assert_eq!(read(&bytes), Err(DecodeError::Oversize { length, limit: LIMIT }));
    }

    #[test]
    fn an_impossible_length_is_rejected_before_allocation() {
        for length in [0, 60_000] {
            assert_eq!(read(&forged(length, &[0; 4])), Err(DecodeError::BadCompression));
        }
        assert_eq!(read(&forged(100, b"no block at all")), Err(DecodeError::BadCompression));

        // A compressed frame (kind 11) that ends within its inner length.
        let cut = [0, 0, 0, 3, 11, 0, 0];
        assert_eq!(read(&cut), Err(DecodeError::Truncated));
    }

    #[test]
    fn only_frames_with_payloads_may_be_compressed() {
        let inside = |kind: u8| {
            let mut inner = vec![0; 600];
            inner[0] = kind;
            let mut block = vec![0; get_maximum_output_size(inner.len())];
            let written = compress_into(&inner, &mut block).unwrap();
            read(&forged(600, &block[..written]))
        };

        // Kind 1 is an application frame.
        assert!(matches!(inside(1), Ok(Decoded::Frame(Frame::App { .. }))));
        // Hello, control, refusal, signal, compressed, an unknown kind and a skippable one.
        for kind in [0, 2, 3, 6, 11, 12, 0x80] {
            assert_eq!(inside(kind), Err(DecodeError::BadCompression), "kind {kind}");
        }
    }
}
