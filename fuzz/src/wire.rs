//! Fuzzes the wire codec with arbitrary bytes in arbitrary chunks, and with arbitrary frames.

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use partisan_proto::internals::driver::PublicationMerger;
use partisan_proto::types::DecodeError;
use partisan_proto::wire::{
    Decoded, Destination, Frame, Frames, MAX_CONTROL_FRAME, compress_frame, decode, encode, missing,
};

const LIMIT: u32 = 1 << 20;

/// Decodes the input whole, and in chunks whose size is the first byte. The frames must be the
/// same, and each frame must round-trip.
pub fn wire_decode(data: &[u8]) {
    let Some((cut, stream)) = data.split_first() else {
        return;
    };
    let whole = decode_all(stream, stream.len().max(1));
    let pieces = decode_all(stream, usize::from(*cut).max(1));
    assert_eq!(whole, pieces, "the size of the pieces changed the result");
    let read = read_all(stream, usize::from(*cut).max(1));
    assert_eq!(whole, read, "taking frames together changed the result");
    assert_merges(stream, &whole.0);
    for frame in whole.0 {
        assert_compresses(&frame);
        assert_eq!(encode_and_decode(&frame), Ok(Decoded::Frame(frame)));
    }
}

fn decode_all(stream: &[u8], cut: usize) -> (Vec<Frame>, Option<DecodeError>) {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in stream.chunks(cut) {
        buffer.extend_from_slice(piece);
        loop {
            let before = buffer.len();
            match decode(&mut buffer, LIMIT) {
                Ok(Decoded::Frame(frame)) => frames.push(frame),
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(more)) => {
                    assert!(more > 0, "no bytes are missing, but no frame was decoded");
                    assert_eq!(
                        buffer.len(),
                        before,
                        "bytes of an incomplete frame were taken from the buffer"
                    );
                    break;
                }
                Err(error) => return (frames, Some(error)),
            }
            assert!(buffer.len() < before, "a frame was decoded from no bytes");
        }
    }
    (frames, None)
}

/// Checks that merging takes the first frames of a stream, and returns them sorted by receiver.
fn assert_merges(stream: &[u8], decoded: &[Frame]) {
    let mut merger = PublicationMerger::default();
    let (taken, _) = merger.take_from(&mut Frames::take(&mut BytesMut::from(stream), LIMIT));
    let mut refused = Vec::new();
    merger.drain(
        |_, _| false,
        |to, payload| refused.push(Frame::App { destination: Destination::Process(to), payload }),
    );

    let mut expected = decoded[..taken].to_vec();
    expected.sort_by_key(|frame| match frame {
        Frame::App { destination: Destination::Process(to), .. } => to.serial,
        other => panic!("{other:?} is no publication"),
    });
    assert_eq!(refused, expected, "merging changed the publications");
}

/// Checks that a frame with a payload decodes to itself after it is compressed. A frame that would
/// not get shorter is not compressed.
fn assert_compresses(frame: &Frame) {
    let mut encoded = Vec::new();
    let mut shorter = Vec::new();
    encode(frame, &mut encoded);
    if frame.payload_frame_len() > 0 && compress_frame(&encoded, &mut shorter) {
        assert!(shorter.len() < encoded.len());
        let decoded = decode(&mut BytesMut::from(&shorter[..]), LIMIT);
        assert_eq!(decoded, Ok(Decoded::Frame(frame.clone())));
    }
}

/// Decodes as a driver does, taking all complete frames of a read as one batch.
fn read_all(stream: &[u8], cut: usize) -> (Vec<Frame>, Option<DecodeError>) {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in stream.chunks(cut) {
        buffer.extend_from_slice(piece);
        for decoded in in_runs(Frames::take_detached(&mut buffer, LIMIT, 256)) {
            match decoded {
                Ok(Decoded::Frame(frame)) => frames.push(frame),
                Ok(_) => {}
                Err(error) => return (frames, Some(error)),
            }
        }
        if let Err(error) = missing(&buffer, LIMIT) {
            return (frames, Some(error));
        }
    }
    (frames, None)
}

/// Decodes frames by the shortcuts of a driver: for calls, and for consecutive plain or reliable
/// messages to one destination.
fn in_runs(mut frames: Frames) -> Vec<Result<Decoded, DecodeError>> {
    let mut all = Vec::new();
    while !frames.is_empty() {
        if let Some(call) = frames.take_call() {
            all.push(Ok(Decoded::Frame(call.into())));
            continue;
        }
        let Some(run) = frames.take_reliable(3, 1 << 10) else {
            all.extend(frames.next());
            while let Some(Ok(Decoded::Frame(Frame::App { destination, .. }))) = all.last()
                && let Some(payload) = frames.next_for(destination)
            {
                let destination = destination.clone();
                all.push(Ok(Decoded::Frame(Frame::App { destination, payload })));
            }
            continue;
        };
        for decoded in run.frames {
            if let Ok(decoded) = &decoded {
                let Decoded::Frame(Frame::Reliable { header, .. }) = decoded else {
                    panic!("a run has a frame of another kind");
                };
                assert_eq!(header.destination, run.destination, "a run has two destinations");
            }
            all.push(decoded);
        }
    }
    all
}

/// Encodes the frame that the input generates. It must decode to itself.
pub fn wire_round_trip(data: &[u8]) {
    let Ok(frame) = Frame::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let decoded = encode_and_decode(&frame);
    if let Err(DecodeError::Oversize { length, limit }) = decoded {
        assert!(length > limit && limit >= MAX_CONTROL_FRAME);
        return;
    }
    assert_compresses(&frame);
    assert_eq!(decoded, Ok(Decoded::Frame(frame)));
}

fn encode_and_decode(frame: &Frame) -> Result<Decoded, DecodeError> {
    let mut bytes = Vec::new();
    encode(frame, &mut bytes);
    let mut buffer = BytesMut::from(&bytes[..]);
    let decoded = decode(&mut buffer, LIMIT)?;
    assert!(buffer.is_empty(), "an encoded frame is longer than it says");
    Ok(decoded)
}
