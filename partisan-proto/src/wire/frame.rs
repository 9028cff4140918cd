//! Frames: the unit of the protocol. A frame is a length, a kind and a body.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::app::{payload, put_destination};
use super::compress::{compress, decompress};
use super::header::{Header, decode_header, encode_header, header_len};
use super::{
    AppHeader, BroadcastMessage, ControlMessage, DecodeError, Destination, Hello,
    MAX_CONTROL_FRAME, NewestHeader, ProcessMessage, Refuse, RelayHeader, ReliableHeader,
    ReplyHeader, RequestHeader, encode_app_header,
};
use crate::types::NodeId;

/// The number of bytes before a frame's body: length and kind.
pub const FRAME_PREFIX: usize = 5;
/// The part of the prefix that a frame's length counts.
pub(super) const KIND_BYTES: usize = 1;
/// The smallest limit for application frames that a node may announce.
pub const MIN_FRAME_LIMIT: u32 = 1 << 10;
/// The maximum length of a hello or refusal, with headroom for fields of later versions. It is
/// small because any host that can reach the listener may send one.
pub const MAX_HELLO_FRAME: u32 = 4 << 10;

const HELLO: u8 = 0;
pub(super) const APP: u8 = 1;
const CONTROL: u8 = 2;
const REFUSE: u8 = 3;
pub(super) const BROADCAST: u8 = 4;
const RELAYED: u8 = 5;
const SIGNAL: u8 = 6;
pub(super) const REQUEST: u8 = 7;
pub(super) const REPLY: u8 = 8;
pub(super) const RELIABLE: u8 = 9;
const NEWEST: u8 = 10;
pub(super) const COMPRESSED: u8 = 11;
const SKIPPABLE: u8 = 0x80;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Frame {
    /// The first frame that each side of a connection sends.
    Hello(Box<Hello>),
    /// An application message.
    App {
        /// The receiver at the target node.
        destination: Destination,
        /// The payload of the application.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// A control message of Partisan itself.
    Control(ControlMessage),
    /// The handshake is refused.
    Refuse(Refuse),
    /// A broadcast message. The frames to several peers share it.
    Broadcast(Arc<BroadcastMessage>),
    /// An application message that is relayed to a node that its origin is not connected to.
    Relayed {
        /// Origin, target, hop count and receiver.
        header: Box<RelayHeader>,
        /// The payload of the application.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// A signal between processes, delivered in FIFO order with the messages of its lane.
    Signal(Box<ProcessMessage>),
    /// A reliable application message, which the sender retransmits until it is acknowledged.
    Reliable {
        /// Its sequence number, ordering constraints and receiver.
        header: Box<ReliableHeader>,
        /// The payload of the application.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// An application message of a monotonic channel: only the newest one matters.
    #[doc(alias = "monotonic")]
    Newest {
        /// Its sequence number, stream and receiver.
        header: Box<NewestHeader>,
        /// The payload of the application.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// The request of a call.
    Request {
        /// The caller, the request's identifier and the server.
        header: Box<RequestHeader>,
        /// The payload of the request.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// The reply to a call.
    Reply {
        /// The request's identifier, and the error if the call failed.
        header: Box<ReplyHeader>,
        /// The payload of the reply.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
}

impl Frame {
    /// Whether the frame carries an application payload, or is ordered with such frames. These
    /// frames travel on the lanes of channels, subject to backpressure, and never on the membership
    /// channel.
    #[must_use]
    pub const fn has_payload(&self) -> bool {
        !matches!(self, Self::Hello(_) | Self::Control(_) | Self::Refuse(_))
    }

    /// The mailbox in which the next hop, `next`, would queue this frame. `None` if the frame does
    /// not go to a mailbox, and for calls, because the reply tells the caller of a full mailbox.
    pub(crate) fn mailbox(&self, next: NodeId) -> Option<&Destination> {
        match self {
            Self::App { destination, .. } => Some(destination),
            Self::Reliable { header, .. } => Some(&header.destination),
            Self::Newest { header, .. } => Some(&header.destination),
            Self::Relayed { header, .. } if header.target == next => Some(&header.destination),
            _ => None,
        }
    }

    /// The length of a payload frame without its length field, which is what a peer's frame limit
    /// applies to. Returns 0 for other frames.
    #[must_use]
    pub fn payload_frame_len(&self) -> usize {
        let kind = KIND_BYTES;
        match self {
            Self::App { destination, payload } => kind + destination.header_len() + payload.len(),
            Self::Relayed { header, payload } => kind + header.encoded_len() + payload.len(),
            Self::Broadcast(message) => message.frame_len(),
            Self::Request { header, payload } => kind + header_len(&**header) + payload.len(),
            Self::Newest { header, payload } => {
                let destination = header.destination.header_len();
                kind + header_len(&**header) + destination + payload.len()
            }
            Self::Reliable { header, payload } => {
                let destination = header.destination.header_len();
                kind + header_len(&**header) + destination + payload.len()
            }
            Self::Reply { header, payload } => kind + header_len(&**header) + payload.len(),
            // Signals have the fixed limit of control frames, not the peer's limit.
            Self::Signal(_) => 0,
            Self::Hello(_) | Self::Control(_) | Self::Refuse(_) => 0,
        }
    }
}

/// What [`decode`] found at the front of the buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A whole frame. Its bytes were taken from the buffer.
    Frame(Frame),
    /// An unknown, skippable frame of a later version. Its bytes were taken from the buffer.
    Skipped,
    /// The frame is incomplete: at least this many more bytes are needed.
    Incomplete(usize),
}

/// Takes one frame from the front of `buffer`.
///
/// `limit` is the maximum length of payload frames and skippable frames (this side's `max_frame`).
/// The other kinds have fixed limits: [`MAX_CONTROL_FRAME`] and [`MAX_HELLO_FRAME`]. A reader
/// should pass [`MIN_FRAME_LIMIT`] until a handshake message ([`ControlMessage::is_handshake`]) has
/// arrived on the connection, so that an unauthenticated peer cannot make it buffer large frames.
///
/// Nothing is allocated for bytes that have not arrived. An invalid length or kind is reported as
/// soon as the first five bytes are available. Payloads are zero-copy slices of the buffer, so a
/// long-lived payload keeps the whole read buffer alive. Use
/// [`Frames::take_detached`](super::Frames::take_detached) to avoid that.
///
/// # Errors
/// [`DecodeError`]: the rest of the stream cannot be understood, so the connection must be closed.
pub fn decode(buffer: &mut BytesMut, limit: u32) -> Result<Decoded, DecodeError> {
    match front(buffer, limit)? {
        Front::Incomplete(missing) => Ok(Decoded::Incomplete(missing)),
        Front::Whole { kind, bytes } => {
            let body = buffer.split_to(bytes).freeze().slice(FRAME_PREFIX..);
            decode_outer(kind, body, limit)
        }
    }
}

/// A lower bound on the bytes that the frame at the front of `buffer` still needs; 0 when it is
/// complete.
///
/// # Errors
/// The errors of [`decode`] that can be detected from the frame's length and kind alone.
pub fn missing(buffer: &[u8], limit: u32) -> Result<usize, DecodeError> {
    Ok(match front(buffer, limit)? {
        Front::Incomplete(missing) => missing,
        Front::Whole { .. } => 0,
    })
}

/// The state of the frame at the front of a buffer.
pub(super) enum Front {
    /// The frame is complete and has `bytes` bytes, including its length field.
    Whole { kind: u8, bytes: usize },
    /// At least this many more bytes are needed.
    Incomplete(usize),
}

#[inline]
pub(super) fn front(buffer: &[u8], limit: u32) -> Result<Front, DecodeError> {
    let Some(prefix) = buffer.first_chunk::<4>() else {
        return Ok(Front::Incomplete(FRAME_PREFIX - buffer.len()));
    };
    let length = u32::from_be_bytes(*prefix);
    if length == 0 {
        return Err(DecodeError::Empty);
    }
    // The limit depends on the kind, so wait for it. Otherwise the error would depend on where TCP
    // happened to split the stream.
    let Some(kind) = peek_kind(buffer) else {
        return Ok(Front::Incomplete(1));
    };
    check_length(length, limit_of(kind, limit)?)?;
    let bytes = 4 + length as usize;
    Ok(match bytes.checked_sub(buffer.len()) {
        None | Some(0) => Front::Whole { kind, bytes },
        Some(missing) => Front::Incomplete(missing),
    })
}

/// The maximum length of a frame of this kind. `limit` applies to frames with a payload.
fn limit_of(kind: u8, limit: u32) -> Result<u32, DecodeError> {
    match kind {
        APP | BROADCAST | RELAYED | REQUEST | REPLY | RELIABLE | NEWEST => Ok(limit),
        COMPRESSED | SKIPPABLE.. => Ok(limit),
        CONTROL | SIGNAL => Ok(MAX_CONTROL_FRAME),
        HELLO | REFUSE => Ok(MAX_HELLO_FRAME),
        unknown => Err(DecodeError::UnknownKind(unknown)),
    }
}

fn check_length(length: u32, limit: u32) -> Result<(), DecodeError> {
    if length > limit {
        return Err(DecodeError::Oversize { length, limit });
    }
    Ok(())
}

/// Decodes a body that may be compressed.
pub(super) fn decode_outer(kind: u8, body: Bytes, limit: u32) -> Result<Decoded, DecodeError> {
    if kind != COMPRESSED {
        return decode_body(kind, body);
    }
    match decompress(&body, limit)? {
        (kind @ (APP | BROADCAST | RELAYED | REQUEST | REPLY | RELIABLE | NEWEST), body) => {
            decode_body(kind, body)
        }
        _ => Err(DecodeError::BadCompression),
    }
}

fn decode_body(kind: u8, mut body: Bytes) -> Result<Decoded, DecodeError> {
    let frame = match kind {
        APP => {
            let destination = Destination::take(&mut body)?;
            Frame::App { destination, payload: payload(body) }
        }
        CONTROL => Frame::Control(ControlMessage::decode(&body)?),
        HELLO => Frame::Hello(Box::new(Hello::decode(&body)?)),
        REFUSE => Frame::Refuse(Refuse::decode(&body)?),
        RELAYED => {
            let (header, payload) = RelayHeader::decode(&body)?;
            Frame::Relayed { header: Box::new(header), payload }
        }
        BROADCAST => Frame::Broadcast(Arc::new(BroadcastMessage::decode(body)?)),
        SIGNAL => Frame::Signal(Box::new(ProcessMessage::decode(&body)?)),
        REQUEST => {
            let header = take_header(&mut body)?;
            Frame::Request { header, payload: payload(body) }
        }
        NEWEST => {
            let mut header: Box<NewestHeader> = take_header(&mut body)?;
            header.destination = Destination::take(&mut body)?;
            Frame::Newest { header, payload: payload(body) }
        }
        RELIABLE => {
            let mut header: Box<ReliableHeader> = take_header(&mut body)?;
            header.destination = Destination::take(&mut body)?;
            Frame::Reliable { header, payload: payload(body) }
        }
        REPLY => {
            let header = take_header(&mut body)?;
            Frame::Reply { header, payload: payload(body) }
        }
        SKIPPABLE.. => return Ok(Decoded::Skipped),
        unknown => return Err(DecodeError::UnknownKind(unknown)),
    };
    Ok(Decoded::Frame(frame))
}

/// Takes a header from the front of `body`.
fn take_header<T: Header>(body: &mut Bytes) -> Result<Box<T>, DecodeError> {
    let (header, end) = decode_header(body)?;
    body.advance(end);
    Ok(Box::new(header))
}

/// The kind byte of the frame at the front of `buffer`, if it has arrived.
#[must_use]
pub(crate) fn peek_kind(buffer: &[u8]) -> Option<u8> {
    buffer.get(4).copied()
}

/// Appends the whole frame to `out`.
pub fn encode(frame: &Frame, out: &mut Vec<u8>) {
    match frame {
        Frame::App { destination, payload } => {
            encode_app(&AppHeader { destination: destination.clone() }, payload.len(), out);
            out.put_slice(payload);
        }
        Frame::Control(message) => with_prefix(CONTROL, out, |out| message.encode(out)),
        Frame::Hello(hello) => with_prefix(HELLO, out, |out| hello.encode(out)),
        Frame::Refuse(refuse) => with_prefix(REFUSE, out, |out| refuse.encode(out)),
        Frame::Relayed { header, payload } => {
            encode_relayed(header, payload.len(), out);
            out.put_slice(payload);
        }
        Frame::Broadcast(message) => {
            encode_broadcast(message, out);
            out.put_slice(&message.payload);
        }
        Frame::Signal(message) => with_prefix(SIGNAL, out, |out| message.encode(out)),
        Frame::Request { header, payload } => {
            encode_request(header, payload.len(), out);
            out.put_slice(payload);
        }
        Frame::Newest { header, payload } => {
            encode_newest(header, payload.len(), out);
            out.put_slice(payload);
        }
        Frame::Reliable { header, payload } => {
            encode_reliable(header, payload.len(), out);
            out.put_slice(payload);
        }
        Frame::Reply { header, payload } => {
            encode_reply(header, payload.len(), out);
            out.put_slice(payload);
        }
    }
}

/// Appends `encoded`, one whole frame with a payload, to `out` as a compressed frame. Appends
/// nothing and returns `false` when that would not be shorter.
///
/// Not all peers accept compressed frames, so check
/// [`PeerRoutes::compresses`](crate::interface::PeerRoutes::compresses) first.
pub fn compress_frame(encoded: &[u8], out: &mut Vec<u8>) -> bool {
    compress(COMPRESSED, encoded, out)
}

/// Appends an application frame without its payload. The caller must append `payload` bytes next.
#[inline]
pub fn encode_app(header: &AppHeader, payload: usize, out: &mut Vec<u8>) {
    let length = 1 + header.encoded_len() + payload;
    // Senders have checked the frame against the peer's limit, which is below 2^32.
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    out.extend_from_slice(&[a, b, c, d, APP]);
    encode_app_header(header, out);
}

/// Appends a relayed frame without its payload. The caller must append `payload` bytes next.
pub fn encode_relayed(header: &RelayHeader, payload: usize, out: &mut Vec<u8>) {
    let length = 1 + header.encoded_len() + payload;
    // Senders have checked the frame against the peer's limit, which is below 2^32.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    out.put_u8(RELAYED);
    header.encode(out);
}

/// Appends a broadcast frame without its payload. The caller must append the payload next.
pub fn encode_broadcast(message: &BroadcastMessage, out: &mut Vec<u8>) {
    // Senders have checked the frame against the peer's limit, which is below 2^32.
    out.put_u32(u32::try_from(message.frame_len()).unwrap_or(u32::MAX));
    out.put_u8(BROADCAST);
    message.encode_header(out);
}

/// Appends a request without its payload. The caller must append `payload` bytes next.
pub fn encode_request(header: &RequestHeader, payload: usize, out: &mut Vec<u8>) {
    with_header(REQUEST, header, payload, out);
}

/// Appends a reply without its payload. The caller must append `payload` bytes next.
pub fn encode_reply(header: &ReplyHeader, payload: usize, out: &mut Vec<u8>) {
    with_header(REPLY, header, payload, out);
}

/// Appends a reliable message without its payload. The caller must append `payload` bytes next.
pub fn encode_reliable(header: &ReliableHeader, payload: usize, out: &mut Vec<u8>) {
    with_headers(RELIABLE, header, &header.destination, payload, out);
}

/// Appends a message of a monotonic channel without its payload. The caller must append `payload`
/// bytes next.
pub fn encode_newest(header: &NewestHeader, payload: usize, out: &mut Vec<u8>) {
    with_headers(NEWEST, header, &header.destination, payload, out);
}

fn with_headers(
    kind: u8,
    header: &impl Header,
    destination: &Destination,
    payload: usize,
    out: &mut Vec<u8>,
) {
    with_prefix_and_payload(kind, payload, out, |out| {
        encode_header(header, out);
        put_destination(destination, out);
    });
}

fn with_header(kind: u8, header: &impl Header, payload: usize, out: &mut Vec<u8>) {
    with_prefix_and_payload(kind, payload, out, |out| encode_header(header, out));
}

fn with_prefix(kind: u8, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    with_prefix_and_payload(kind, 0, out, body);
}

/// Writes the frame prefix and then calls `body`. The length field also counts the `payload` bytes
/// that the caller appends afterward.
fn with_prefix_and_payload(
    kind: u8,
    payload: usize,
    out: &mut Vec<u8>,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind]);
    body(out);
    // Senders have checked the frame against the peer's limit, which is below 2^32.
    let length = u32::try_from(out.len() - start - 4 + payload).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

#[cfg(feature = "arbitrary")]
fn arbitrary_payload(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let payload: Vec<u8> = u.arbitrary()?;
    Ok(payload.into())
}
