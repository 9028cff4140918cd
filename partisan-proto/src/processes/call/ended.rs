//! The query with which a server finds out which of its requests are no longer open.
//!
//! A server does not see when another process replies on its behalf, or when a caller stops
//! waiting. The call table of its node sees both. The query is a call that [`Calls`](super::Calls)
//! handles itself, so it works on every driver.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::interface::Server;
use crate::processes::ActorContext;
use crate::types::{CallError, ProcessName, ReplyTo, read_whole, write_whole};

/// The name of the built-in function that handles the query. Only local processes can call it.
pub(super) const FUNCTION: &str = "partisan.ended_requests";

/// Queries which of these requests are no longer open. Returns the number of the query's call.
pub(crate) fn ask_which_ended(cx: &mut ActorContext<'_>, requests: &[ReplyTo]) -> Option<u64> {
    let function = Server::Function(cx.me().node, ProcessName::new(FUNCTION).ok()?);
    Some(cx.call(function, write_whole(&requests).ok()?, None))
}

/// Decodes the response to [`ask_which_ended`].
pub(crate) fn read_ended(answer: &Result<Bytes, CallError>) -> Vec<ReplyTo> {
    answer.as_ref().ok().and_then(|payload| read_whole(payload).ok()).unwrap_or_default()
}

/// Returns the encoded response to a query: those of its requests that are no longer open.
pub(super) fn respond(query: &[u8], mut is_open: impl FnMut(&ReplyTo) -> bool) -> Bytes {
    let mut requests: Vec<ReplyTo> = read_whole(query).unwrap_or_default();
    requests.retain(|request| !is_open(request));
    write_whole(&requests).unwrap_or_default()
}
