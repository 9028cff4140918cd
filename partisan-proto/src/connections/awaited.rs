//! Decides for which sessions and lanes the application's calls, casts and signals wait.
//!
//! - **State:** a deadline for each awaited lane. It is part of the routes, where senders see it. The
//!   membership lane stands for its session.
//! - **A session is awaited** when the manager first wants a peer, or a later incarnation of it. The
//!   redial of a peer that is down is not awaited.
//! - **A lane is awaited** when its session begins or first needs lanes, and when it is reset.
//! - **A wait ends** when the lane opens, when its dial fails, when its peer or session is gone, or
//!   after `handshake_timeout`. The deadline matters most to the accepting side, which never sees a
//!   failed dial.
//! - **Output:** [`Step::WaitEnded`], upon which the node sends or fails what has waited.

use alloc::vec::Vec;

use super::Slot;
use super::dial::counted_failures;
use crate::interface::{Context, DialError, Step, Timer};
use crate::types::{CloseReason, NodeId, Refusal};

impl Slot {
    pub(super) fn begin_wait(self, cx: &mut Context<'_>) {
        // An `Overlay` has no processes that could wait.
        if cx.routes.has_one_lane() {
            return;
        }

        let deadline = cx.now + cx.config.connections.handshake_timeout;
        cx.routes.begin_wait((self.node, self.channel, self.lane), deadline);
        // All waits are equally long, so a timer that is set is early enough.
        if cx.timers.due(Timer::EndWait).is_none() {
            cx.timers.set(Timer::EndWait, deadline);
        }
    }

    pub(super) fn end_wait(self, cx: &mut Context<'_>) {
        if !cx.routes.end_wait((self.node, self.channel, self.lane)) {
            return;
        }
        cx.on_demand(Step::WaitEnded(self.node, self.channel));
        if !cx.routes.has_awaited() {
            cx.timers.cancel(Timer::EndWait);
        }
    }

    /// Ends the wait for a lane that has opened. Even if this lane is no longer awaited, traffic
    /// without an ordering key may be waiting for another lane of its channel, and can use this one.
    pub(super) fn end_wait_on_open(self, cx: &mut Context<'_>) {
        let Self { node, channel, lane } = self;
        if cx.routes.is_awaited((node, channel, lane)) {
            self.end_wait(cx);
        } else if !self.is_membership()
            && cx.routes.awaited().any(|(other, _)| (other.0, other.1) == (node, channel))
        {
            cx.on_demand(Step::WaitEnded(node, channel));
        }
    }

    /// Ends the wait after a failed dial, unless the refusal means that a connection is imminent:
    /// the peer's own dial has won, or this node redials at once with a new incarnation.
    pub(super) fn end_wait_after(self, cx: &mut Context<'_>, error: DialError, failures: u32) {
        let has_lost_race = matches!(
            error,
            DialError::Closed(CloseReason::Refused(
                Refusal::SimultaneousDial | Refusal::AlreadyConnected
            ))
        );
        if !has_lost_race && counted_failures(error, failures) > 0 {
            self.end_wait(cx);
        }
    }
}

/// Ends the waits for the session with a node, and for its lanes.
pub(super) fn end_all(cx: &mut Context<'_>, node: NodeId) {
    let lanes = cx.routes.awaited().filter(|((other, ..), _)| *other == node);
    let slots: Vec<_> = lanes.map(|((_, channel, lane), _)| Slot { node, channel, lane }).collect();
    slots.into_iter().for_each(|slot| slot.end_wait(cx));
}

/// Ends the waits that have reached their deadlines.
pub(super) fn on_timer(cx: &mut Context<'_>) {
    let due: Vec<_> = cx.routes.awaited().filter(|(_, deadline)| *deadline <= cx.now).collect();
    for ((node, channel, lane), _) in due {
        Slot { node, channel, lane }.end_wait(cx);
    }

    if let Some(next) = cx.routes.awaited().map(|(_, deadline)| deadline).min() {
        cx.timers.set(Timer::EndWait, next);
    }
}
