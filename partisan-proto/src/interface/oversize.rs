//! A value whose trailer would exceed a size limit travels without it, so that a check never makes a send fail.

use bytes::Bytes;

use super::Routes;
use super::declaration::services::groups::{self, is_offer};
use super::declaration::services::keyed::{RELAYED, as_nested};
use super::declaration::services::topics::{EVENT_MARK, RECORD_HEAD, is_publication};
use super::marked::{CALL, CAST, STREAM_OPENING};
use crate::types::{CommandError, Duration, NodeId, ProcessId, append_flat, without_trailer};
use crate::wire::{Frame, MIN_FRAME_LIMIT};

/// Returns a payload without the trailer of the typed value in which it ends. `None` if it has no such trailer.
///
/// Only the library's own envelopes may precede the value. Behind other bytes, a length may count the trailer.
#[cold]
#[must_use]
pub fn drop_trailer(payload: &Bytes) -> Option<Bytes> {
    if is_publication(payload) {
        return drop_from_publication(payload);
    }
    if is_offer(payload) {
        return drop_from_offer(payload);
    }
    let inner = as_nested(payload).unwrap_or(payload);
    let prefixes: [&[u8]; 4] = [&[], &[CALL], &CAST, STREAM_OPENING];
    let len = prefixes.iter().find_map(|prefix| trailer_len(inner.strip_prefix(*prefix)?))?;
    Some(payload.slice(..payload.len() - len))
}

/// Applies [`drop_trailer`] to the message in a frame, if that frame is too large for the peer.
#[inline]
pub(crate) fn fit(routes: &Routes, to: NodeId, mut frame: Frame) -> Frame {
    let len = frame.payload_frame_len();
    if len > MIN_FRAME_LIMIT as usize
        && matches!(routes.fits(to, len), Err(CommandError::PayloadTooLarge { .. }))
        && let Frame::App { payload, .. }
        | Frame::Reliable { payload, .. }
        | Frame::Newest { payload, .. }
        | Frame::Relayed { payload, .. } = &mut frame
        && let Some(shorter) = drop_trailer(payload)
    {
        *payload = shorter;
    }
    frame
}

/// The head of a record ends in the length of its event.
fn drop_from_publication(record: &[u8]) -> Option<Bytes> {
    let (head, event) = record.split_at(RECORD_HEAD);
    let ((_topic, _variant), message) = EVENT_MARK.split::<(&[u8], u8)>(event)?;
    let event = &event[..event.len() - trailer_len(message)?];
    let len = u32::try_from(event.len()).ok()?.to_le_bytes();
    Some([&head[..RECORD_HEAD - len.len()], &len, event].concat().into())
}

/// An offer to a group ends in the length and the bytes of its message.
fn drop_from_offer(offer: &[u8]) -> Option<Bytes> {
    let (_head, rest) = groups::SERVER_MARK.split::<(u8, &str, ProcessId)>(offer)?;
    let message: &[u8] = postcard::from_bytes(rest).ok()?;
    let mut shorter = offer[..offer.len() - rest.len()].to_vec();
    append_flat(&mut shorter, &&message[..message.len() - trailer_len(message)?]);
    Some(shorter.into())
}

/// Like [`drop_trailer`], for a request to a keyed router, whose call follows a key and a timeout.
pub(crate) fn drop_from_keyed_request(request: &Bytes) -> Option<Bytes> {
    let inner = as_nested(request).unwrap_or(request);
    let [CALL | RELAYED, rest @ ..] = inner else { return None };
    let ((_key, timeout), call) = postcard::take_from_bytes::<(&str, Duration)>(rest).ok()?;
    // In an application's request of the same shape, this number may be a length that counts the trailer.
    let len = trailer_len(call).filter(|_| timeout.subsec_nanos() as usize != call.len())?;
    Some(request.slice(..request.len() - len))
}

fn trailer_len(payload: &[u8]) -> Option<usize> {
    Some(payload.len() - without_trailer(payload).len()).filter(|len| *len > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{write_checked, write_whole};

    #[test]
    fn a_request_to_a_keyed_router_drops_the_trailer_of_its_call() {
        for tag in [CALL, RELAYED] {
            let head = write_whole(&(tag, "key", Duration::from_millis(980))).unwrap();
            let request = [head.clone(), write_checked(&9_u8).unwrap()].concat().into();
            assert_eq!(drop_from_keyed_request(&request).unwrap(), [&head[..], &[9]].concat());
        }
    }

    #[test]
    fn a_payload_behind_a_length_keeps_its_trailer() {
        let enclosed = write_checked(&9_u8).unwrap();
        let put = write_whole(&(CALL, "key", 3_u64, &enclosed[..])).unwrap();
        assert_eq!([drop_trailer(&put), drop_from_keyed_request(&put)], [None, None]);
    }
}
