//! The node-local messages between a router, its shards and their servers, and the mark of nested requests.
//!
//! A *nested* request is one that a handler of a keyed server makes. A shard that refuses other requests before a
//! move still serves nested ones. Otherwise it could deadlock, because the move may be waiting for the calling
//! handler, directly or through another shard.

use bytes::Bytes;

use crate::interface::declaration::services::keyed::NESTED;
pub(super) use crate::interface::declaration::services::keyed::{CHECK, as_nested, is_check};
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::types::ProcessId;

/// Marks the message with which a router tells a shard whether to move. A `bool` follows.
pub(super) const MOVE: Mark = Mark::new(*b"km");
/// Marks the message with which a server tells its shard that it waits for a renewal. Nothing follows.
pub(super) const RENEW: Mark = Mark::new(*b"kr");
/// Marks the message that tells a process that it is [admitted](super::admission). The number of its ticket
/// follows.
pub(super) const ADMITTED: Mark = Mark::new(*b"ka");
/// Marks the message with which a shard tells its router to [restart](super::restarts) a key. The key follows.
pub(super) const RESTART: Mark = Mark::new(*b"kt");

/// Marks a request for the router of this node as made by the handler of a keyed server; for drivers. See
/// [`Actor::is_keyed_server`](crate::processes::Actor::is_keyed_server).
#[must_use]
#[doc(hidden)]
pub fn nested_request(request: &[u8]) -> Bytes {
    let request = as_nested(request).unwrap_or(request);
    [&NESTED.write(&())[..], request].concat().into()
}

/// Tells a shard to move once its servers have no work in progress, or cancels the move.
pub(super) fn set_moving(cx: &mut ActorContext<'_>, shard: ProcessId, is_moving: bool) {
    cx.send(&shard.into(), MOVE.write(&is_moving));
}
