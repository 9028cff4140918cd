//! How a forwarder that is blocked by full mailboxes learns that their owners have left.
//!
//! A blocked forwarder takes no messages, so its server's notice would wait behind the backlog
//! forever. Replies bypass that backlog, so the forwarder polls its server with a call.

use alloc::string::String;
use alloc::vec::Vec;

use crate::interface::Signal;
use crate::processes::behaviour::{Caller, Never, Pending, Protocol, ServerRef};
use crate::processes::{ActorContext, Offer};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessId, ReplyTo, Serial, read_flat};

/// How often a blocked sender checks whether the receiver that blocks it has left.
#[doc(hidden)]
pub const RECHECK: Duration = Duration::from_millis(250);

/// The first byte of a [`ReceiverPoll`]. No other call to a group or topic server begins with it.
const CALL_MARK: u8 = 0x42;

/// A forwarder's poll in flight, and the earliest time for the next one.
#[derive(Debug, Default)]
pub(super) struct ReceiverPoll {
    call: Option<Pending<Vec<Serial>>>,
    due: Instant,
}

impl Protocol for ReceiverPoll {
    type Call = (u8, String, Vec<Serial>);
    type Reply = Vec<Serial>;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl ReceiverPoll {
    /// Asks the server about the receivers of these copies, unless it was asked a moment ago.
    pub(super) fn ask(
        &mut self,
        cx: &mut ActorContext<'_>,
        server: ProcessId,
        subject: &str,
        blocked: &OrderedMap<Serial, Offer>,
    ) {
        if self.call.is_none() && !blocked.is_empty() && cx.now() >= self.due {
            let question = (CALL_MARK, subject.into(), blocked.keys().copied().collect());
            self.call = ServerRef::<Self>::new(server).call(cx, &question, None).ok();
            self.due = cx.now() + RECHECK;
        }
    }

    /// Returns the receivers that have left, in ascending order, if this signal is the answer.
    pub(super) fn on_signal(&mut self, signal: &Signal) -> Option<Vec<Serial>> {
        let answer = self.call?.answer(signal)?;
        self.call = None;
        answer.ok()
    }

    /// Answers the request, in the server. Returns `false` for any other call.
    pub(super) fn answer(
        cx: &mut ActorContext<'_>,
        call: &[u8],
        from: ReplyTo,
        is_in: impl Fn(&str, Serial) -> bool,
    ) -> bool {
        let question = read_flat::<(u8, &str, Vec<Serial>)>(call);
        let Ok((CALL_MARK, subject, mut receivers)) = question else { return false };
        receivers.retain(|receiver| !is_in(subject, *receiver));
        receivers.sort_unstable();
        Caller::new(from).reply(cx, &receivers);
        true
    }
}
