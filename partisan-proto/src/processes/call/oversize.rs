//! Requests and replies that are too large for the peer: they [drop their trailer](crate::interface::oversize)
//! before they fail.

use bytes::Bytes;

use super::backlog::{CallMessage, Outgoing};
use super::{CallDriver, CallRoute, Calls};
use crate::interface::Lane;
use crate::interface::oversize::{drop_from_keyed_request, drop_trailer};
use crate::types::{
    CommandError, Failure, NodeId, ReasonBytes, ReplyTo, append_flat, without_trailer,
};
use crate::wire::{MAX_REQUEST_HEADER, MIN_FRAME_LIMIT, ServerAt};

/// The built-in function that spawns a process.
pub(crate) const SPAWN: &str = "partisan.spawn";

/// The most that a frame has before the payload of a request.
const MAX_HEAD: usize = 1 + 2 + MAX_REQUEST_HEADER;

impl<D: CallDriver> Calls<D> {
    /// Drops the trailer of a request whose frame is too long for the peer.
    #[inline]
    pub(super) fn fit_trailer(&self, peer: NodeId, lane: Lane, outgoing: &mut Outgoing) {
        let is_too_long =
            |len| matches!(self.0.lane(peer, lane, len), Err(CommandError::PayloadTooLarge { .. }));
        // The exact length needs the time, so an upper bound comes first.
        let max_len = MAX_HEAD + outgoing.message.bytes();
        if max_len > MIN_FRAME_LIMIT as usize
            && is_too_long(max_len)
            && is_too_long(outgoing.to_frame(|| self.0.now()).payload_frame_len())
            && let CallMessage::Request(server, payload) = &mut outgoing.message
            && let Some(shorter) = drop_from_request(server, payload)
        {
            *payload = shorter;
        }
    }

    /// Sends a reply that was too large without its trailer. If that does not help, the caller gets a failure.
    #[cold]
    pub(super) fn send_oversize_reply(
        &mut self,
        route: CallRoute,
        address: ReplyTo,
        reply: &Result<Bytes, Failure>,
    ) -> Result<(), CommandError> {
        let mut send = |result| {
            let reply = Outgoing::exempt(address, CallMessage::Reply(result));
            self.0.send_borrowed(route, reply.to_frame(|| self.0.now()))
        };
        let shorter = match reply {
            Ok(payload) => drop_trailer(payload).map(Ok),
            Err(Failure::Thrown(error)) => ReasonBytes::new(without_trailer(error.as_bytes()))
                .map(|it| Err(Failure::Thrown(it))),
            Err(_) => None,
        };
        match shorter.map(&mut send) {
            None | Some(Err(CommandError::PayloadTooLarge { .. })) => {
                send(Err(Failure::AnswerTooLarge))
            }
            Some(sent) => sent,
        }
    }
}

#[cold]
fn drop_from_request(server: &ServerAt, payload: &Bytes) -> Option<Bytes> {
    if !matches!(server, ServerAt::Function(name) if name.as_str() == SPAWN) {
        return drop_trailer(payload).or_else(|| drop_from_keyed_request(payload));
    }
    // A `SpawnRequest` begins with a name and the typed argument.
    let ((name, argument), rest) = postcard::take_from_bytes::<(&str, &[u8])>(payload).ok()?;
    let mut shorter = alloc::vec::Vec::with_capacity(payload.len());
    append_flat(&mut shorter, &(name, without_trailer(argument)));
    shorter.extend_from_slice(rest);
    Some(shorter.into())
}
