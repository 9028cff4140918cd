//! The log: which messages this node has seen, and the payloads that it still holds. It sends nothing and
//! sets no timer.
//!
//! - **State:** the sequence numbers of each origin ([`Seen`]), the payloads ([`Cache`]), the messages that
//!   a store has yet to validate ([`Unvalidated`]), and this node's own sequence number.
//! - **Inputs:** new messages, what neighbors reveal, and which messages may be evicted.
//! - **Outputs:** whether a message is new, the cumulative acknowledgment, and cached payloads.
//! - **Invariant:** a message is new at most once while its origin is remembered, and a pinned message is
//!   never evicted.

mod cache;
mod seen;
mod summary;
mod unvalidated;

pub(super) use cache::{Arrival, Cache, FirstSender, Pins, SHARED_OVERHEAD, detach_from_buffer};
pub(super) use seen::{Loss, Overflow, Seen};
pub(super) use unvalidated::{Unforwarded, Unvalidated};

use core::hash::{Hash, Hasher};

use super::control::is_control;
use super::env::Env;
use super::run::{Run, last_id, last_in_batch};
use crate::messaging::delivery::hash_payload;
use crate::types::{Duration, Incarnation, Instance, Instant, MessageId, without_trailer};
use crate::wire::BroadcastMessage;

/// The messages that this node has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Log {
    seen: Seen,
    cache: Cache,
    unvalidated: Unvalidated,
    /// The sequence number of this incarnation's last message.
    sequence: u64,
    /// When this node last broadcast or received a new message, excluding control broadcasts.
    last_active_at: Option<Instant>,
    /// Whether this node has sent or received a [control broadcast](super::control).
    has_control_traffic: bool,
}

impl Log {
    pub(crate) fn new(joined_at: Instant) -> Self {
        Self { seen: Seen::new(joined_at), ..Self::default() }
    }

    pub(crate) const fn seen(&self) -> &Seen {
        &self.seen
    }

    pub(crate) const fn seen_mut(&mut self) -> &mut Seen {
        &mut self.seen
    }

    pub(crate) const fn cache(&self) -> &Cache {
        &self.cache
    }

    pub(crate) const fn cache_mut(&mut self) -> &mut Cache {
        &mut self.cache
    }

    pub(crate) const fn unvalidated(&self) -> &Unvalidated {
        &self.unvalidated
    }

    pub(crate) const fn unvalidated_mut(&mut self) -> &mut Unvalidated {
        &mut self.unvalidated
    }

    pub(crate) const fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) const fn has_control_traffic(&self) -> bool {
        self.has_control_traffic
    }

    /// The identifier of this node's next message.
    pub(crate) const fn next_id(&self, me: Instance) -> MessageId {
        MessageId { origin: me, sequence: self.sequence + 1 }
    }

    /// For how long there has been no new message, except for control broadcasts.
    pub(crate) fn quiet_for(&self, now: Instant) -> Duration {
        self.last_active_at.map_or(Duration::MAX, |at| now.since(at))
    }

    pub(crate) fn is_idle(&self, cx: &Env<'_>) -> bool {
        self.quiet_for(cx.now) >= cx.config.broadcast.idle_timeout
    }

    /// This node's cumulative acknowledgment for an origin. It excludes the messages that a store has
    /// not validated yet, because neighbors would request them in vain.
    pub(crate) fn received(&self, origin: Instance) -> u64 {
        let received = self.seen.received(origin);
        self.unvalidated.first_of(origin).map_or(received, |first| received.min(first - 1))
    }

    /// Whether a message cannot exist. Numbers start at 1, and this node knows which it has used.
    pub(crate) fn is_forged(&self, me: Instance, id: MessageId) -> bool {
        id.sequence == 0 || (id.origin.node == me.node && id >= self.next_id(me))
    }

    /// Records a run that this node has broadcast, or received for the first time.
    pub(crate) fn record(&mut self, cx: &mut Env<'_>, run: &Run) -> Overflow {
        let first = run[0].id;
        let last = last_id(run).sequence;
        let mut hash = None;
        if first.origin == cx.me.instance {
            self.sequence = last;
        } else {
            hash = last_in_batch(run).as_ref().or_else(|| Some(run.last()?)).map(hash_content);
        }
        let overflow = self.seen.insert(cx, first, last, hash);

        let handler = run[0].target_handler();
        match is_control(handler) {
            true => self.has_control_traffic = true,
            false => self.last_active_at = Some(cx.now),
        }
        if !cx.handlers.is_library(handler)
            && let Some(seen) = self.seen.get_mut(first.origin)
        {
            seen.add_traffic(handler, (first.sequence, last), cx.now);
        }
        overflow
    }

    /// Continues this node's numbering after `last`, because its neighbors know the numbers up to there.
    pub(crate) fn skip_own_numbers(&mut self, last: MessageId) {
        self.sequence = last.sequence;
        self.seen.fill(last.origin, last.sequence);
    }

    /// The last message of a duplicate run that differs from the known message with its identifier.
    pub(crate) fn last_conflict(&self, run: &Run) -> Option<MessageId> {
        let differs = |message: &BroadcastMessage| {
            let cached = self.cache.get(message.id).map(|cached| hash_content(&cached));
            let known = cached.or_else(|| self.seen.content_hash(message.id));
            known.is_some_and(|known| known != hash_content(message))
        };
        run.iter().flat_map(|frame| frame.unbatch()).filter(differs).last().map(|last| last.id)
    }

    /// Drops all payloads, so that they do not reach a new cluster.
    pub(crate) fn start_incarnation(&mut self, cx: &Env<'_>) {
        let joined_at = if cx.neighbors.is_empty() { Instant::FAR_FUTURE } else { cx.now };
        self.seen.start_incarnation(&cx.config.broadcast, joined_at);
        self.cache = Cache::default();
        self.unvalidated = Unvalidated::default();
        // If the incarnation cannot increase any further, the numbers must continue.
        if cx.me.instance.incarnation != Incarnation::MAX {
            self.sequence = 0;
        }
    }
}

/// A hash that distinguishes messages with the same sequence number. A copy may lack the trailer.
fn hash_content(message: &BroadcastMessage) -> u64 {
    hash_payload(
        hash_payload(message.handler.as_u64(), &message.key),
        without_trailer(&message.payload),
    )
}

impl Hash for Log {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.sequence, self.last_active_at, self.has_control_traffic).hash(state);
        (&self.seen, &self.cache).hash(state);
    }
}
