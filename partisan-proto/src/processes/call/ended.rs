//! The question with which a process learns which of its requests have ended.
//!
//! A server does not see that another process answers a request for it, nor that a caller gives up. The table of
//! its node sees both. The question is a call that [`Calls`](super::Calls) answers itself, so each driver has it.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::interface::Server;
use crate::processes::ActorContext;
use crate::types::{CallError, ProcessName, ReplyTo, read_whole, write_whole};

/// The function that the question names. Only processes of the same node can call it.
pub(super) const FUNCTION: &str = "partisan.ended_requests";

/// Asks which of these requests have ended. Returns the number of the call.
pub(crate) fn ask_which_ended(cx: &mut ActorContext<'_>, requests: &[ReplyTo]) -> Option<u64> {
    let function = Server::Function(cx.me().node, ProcessName::new(FUNCTION).ok()?);
    Some(cx.call(function, write_whole(&requests).ok()?, None))
}

/// Reads the answer to [`ask_which_ended`].
pub(crate) fn read_ended(answer: &Result<Bytes, CallError>) -> Vec<ReplyTo> {
    answer.as_ref().ok().and_then(|payload| read_whole(payload).ok()).unwrap_or_default()
}

/// Returns the answer to the question.
pub(super) fn answer(question: &[u8], mut is_open: impl FnMut(&ReplyTo) -> bool) -> Bytes {
    let mut requests: Vec<ReplyTo> = read_whole(question).unwrap_or_default();
    requests.retain(|request| !is_open(request));
    write_whole(&requests).unwrap_or_default()
}
