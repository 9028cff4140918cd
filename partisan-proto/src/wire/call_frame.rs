//! The frames of calls in a form that allocates nothing.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::frame::KIND_BYTES;
use super::header::header_len;
use super::{Frame, ReplyHeader, RequestHeader, encode, encode_reply, encode_request};

/// A [`Frame`] on the fast path of calls. A request or a reply has no box around its header, and
/// may borrow its payload, because the first clone of a payload allocates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallFrame<'a> {
    /// As [`Frame::Request`].
    Request(RequestHeader, Cow<'a, Bytes>),
    /// As [`Frame::Reply`].
    Reply(ReplyHeader, Cow<'a, Bytes>),
    /// A withdrawal, or a frame that stays in order with calls.
    Other(Frame),
}

impl CallFrame<'_> {
    /// As [`Frame::payload_frame_len`].
    #[inline]
    #[must_use]
    pub fn payload_frame_len(&self) -> usize {
        match self {
            Self::Request(header, payload) => KIND_BYTES + header_len(header) + payload.len(),
            Self::Reply(header, payload) => KIND_BYTES + header_len(header) + payload.len(),
            Self::Other(frame) => frame.payload_frame_len(),
        }
    }

    /// Appends the start of the frame to `out`, and returns the rest.
    #[inline]
    pub fn encode_start(&self, out: &mut Vec<u8>) -> &Bytes {
        static NOTHING: Bytes = Bytes::new();
        match self {
            Self::Request(header, payload) => {
                encode_request(header, payload.len(), out);
                payload
            }
            Self::Reply(header, payload) => {
                encode_reply(header, payload.len(), out);
                payload
            }
            Self::Other(frame) => {
                encode(frame, out);
                &NOTHING
            }
        }
    }
}

impl From<Frame> for CallFrame<'_> {
    fn from(frame: Frame) -> Self {
        match frame {
            Frame::Request { header, payload } => Self::Request(*header, Cow::Owned(payload)),
            Frame::Reply { header, payload } => Self::Reply(*header, Cow::Owned(payload)),
            other => Self::Other(other),
        }
    }
}

impl From<CallFrame<'_>> for Frame {
    fn from(frame: CallFrame<'_>) -> Self {
        match frame {
            CallFrame::Request(header, payload) => {
                Self::Request { header: Box::new(header), payload: payload.into_owned() }
            }
            CallFrame::Reply(header, payload) => {
                Self::Reply { header: Box::new(header), payload: payload.into_owned() }
            }
            CallFrame::Other(frame) => frame,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::super::header::{Header, decode_header};
    use super::super::strategies::{reply, request};
    use super::*;
    use crate::types::read_flat;
    use crate::wire::Frames;

    /// Checks a header against postcard, also after one of its bytes has changed.
    fn assert_matches_postcard<H: Header + PartialEq + core::fmt::Debug>(
        header: &H,
        (place, byte): (Index, u8),
    ) {
        let mut fields = Vec::new();
        header.put_fields(&mut fields);
        assert_eq!(fields, postcard::to_allocvec(header).unwrap());
        assert_eq!(header.fields_len(), fields.len());

        *place.get_mut(&mut fields) = byte;
        let body = [&(fields.len() as u16).to_be_bytes(), &fields[..]].concat();
        assert_eq!(
            decode_header(&body).ok().map(|(header, _)| header),
            read_flat::<H>(&fields).ok()
        );
    }

    proptest! {
        #[test]
        fn the_headers_of_calls_match_postcard(
            frame in prop_oneof![request(), reply()],
            change in any::<(Index, u8)>(),
        ) {
            match frame.into() {
                CallFrame::Request(header, _) => assert_matches_postcard(&header, change),
                CallFrame::Reply(header, _) => assert_matches_postcard(&header, change),
                CallFrame::Other(other) => panic!("{other:?}"),
            }
        }

        #[test]
        fn a_call_frame_has_the_bytes_of_its_frame(frame in prop_oneof![request(), reply()]) {
            let call = CallFrame::from(frame.clone());
            let mut bytes = Vec::new();
            let rest = call.encode_start(&mut bytes);
            bytes.extend_from_slice(rest);
            prop_assert_eq!(4 + call.payload_frame_len(), bytes.len());

            // The payload is copied out of the second buffer, and shares the first.
            for size in [0, usize::MAX] {
                let mut frames = Frames::take_detached(&mut BytesMut::from(&bytes[..]), u32::MAX, size);
                prop_assert_eq!(frames.take_call().map(Frame::from), Some(frame.clone()));
                prop_assert!(frames.is_empty());
            }
        }
    }
}
