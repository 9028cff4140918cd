//! Dialing: the kinds of dial, and the delay before each attempt.
//!
//! The manager requests one of three kinds of dial:
//!
//! - A *persistent* peer (`Change::Keep`) gets all lanes, and is redialed whenever a dial fails
//!   or the session closes.
//! - A *probe* (`Change::Probe`) opens only the membership connection, and is not retried. A
//!   partial view uses probes to find candidates and measure latency without opening every lane.
//! - A *contact* (`Change::DialContact`) is a node to join, of which only addresses may be known.
//!   It is redialed until it is reached or the manager drops it.
//!
//! Retries use exponential backoff with jitter. A short-lived session counts as a failed dial,
//! because some peers accept a connection and close it immediately, for example if they run a
//! different manager. The handshake cannot compare managers, because applications may supply their
//! own.
//!
//! # Nodes that have moved
//!
//! An *identify* dial learns which node listens at an address, and a probe can reach a peer at an
//! address other than its known one.
//!
//! An identify dial only reads the hello and does not join, because a join would merge clusters
//! that share an address range. A node that has moved also identifies its own former addresses,
//! because two nodes that swap addresses would otherwise dial only themselves.
//!
//! A node connects to the peer that it has identified if that peer is a member. Under HyParView and
//! SCAMP it also connects to unknown nodes. A client of the client-server manager looks only for
//! servers, and the static manager only for its listed peers. A node that has left its cluster does
//! not rejoin this way.

use super::Slot;
use crate::interface::{Contact, ContactId, Context, DialError, Timer};
use crate::types::log::debug;
use crate::types::planted::Bug;
use crate::types::{CloseReason, Duration, NodeId, Random, Refusal, Seed};

/// Sets the timers of delayed dials. It owns the randomness for their jitter.
#[derive(Debug)]
pub(crate) struct Backoff {
    random: Random,
}

impl Backoff {
    pub(super) fn new(seed: &Seed) -> Self {
        Self { random: Random::fork(seed, "connections") }
    }

    /// Schedules the first dial of a peer late enough that the peer can dial first.
    pub(super) fn dial_after_grace(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let config = &cx.config.connections;
        let delay = config.dial_grace.saturating_add(self.random.up_to(config.retry_least));
        debug!(cx, "dial delayed", peer = node, delay = delay, reason = "the peer dials first");
        cx.set_timer(Slot::membership(node).timer(), delay);
    }

    /// Schedules the next dial: immediately if `failures` is 0, otherwise after a backoff.
    pub(super) fn dial_later(&mut self, cx: &mut Context<'_>, slot: Slot, failures: u32) {
        let delay = self.delay(cx, failures, cx.config.max_dial_backoff());
        if failures > 0 {
            debug!(
                cx,
                "dial delayed",
                peer = slot.node,
                channel = slot.channel.0,
                delay = delay,
                failures = failures,
                reason = "backoff"
            );
        }
        cx.set_timer(slot.timer(), delay);
    }

    pub(super) fn dial_contact_later(
        &mut self,
        cx: &mut Context<'_>,
        id: ContactId,
        target: &Contact,
        failures: u32,
    ) {
        let delay = self.delay(cx, failures, cx.config.max_dial_backoff());
        debug!(
            cx,
            "dial delayed",
            contact = *target.addresses,
            delay = delay,
            failures = failures,
            reason = "backoff"
        );
        cx.set_timer(Timer::DialContact(id.0), delay);
    }

    /// Returns the exponential backoff, capped at `max` and with jitter.
    pub(super) fn delay(&mut self, cx: &Context<'_>, failures: u32, max: Duration) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
        let doublings = if Bug::NoBackOff.is_planted() { 0 } else { doublings };
        let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);
        self.jitter(cx.config.connections.retry_least.saturating_mul(factor).min(max))
    }

    /// Scales a delay to between 50% and 100%, so that nodes that lost the same peer do not all
    /// redial it at the same moment.
    pub(super) fn jitter(&mut self, delay: Duration) -> Duration {
        delay / 2 + self.random.up_to(delay / 2)
    }
}

/// Returns the failure count that determines the backoff. A first refusal for a stale or removed
/// incarnation causes no backoff, because this node then takes a newer incarnation and the next
/// dial will probably succeed. Later refusals count, because the new incarnation did not help.
pub(super) const fn counted_failures(error: DialError, failures: u32) -> u32 {
    let outdated = matches!(
        error,
        DialError::Closed(CloseReason::Refused(Refusal::StaleIncarnation(_) | Refusal::Removed(_)))
    );
    if outdated && failures == 1 { 0 } else { failures }
}
