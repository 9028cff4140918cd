//! Carries the [`Fingerprint`]s of calls and replies beside their payloads.
//!
//! A request's fingerprint is part of its open call, and its server gets it when it dequeues the request.
//! Between nodes it precedes the payload, if the peer reads it and the frame stays within its limit.
//! Effects and signals have no field for it, so each actor keeps those of its own in [`Fingerprints`].

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::panic::RefUnwindSafe;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::backlog::{CallMessage, Outgoing};
use super::{CallDriver, CallRoute, Calls};
use crate::interface::ProcessAct;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, Fingerprint, NotRead, ReplyTo};
use crate::wire::{MAX_REQUEST_HEADER, ReplyHeader};

/// The maximum number of fingerprints that an actor keeps for effects that are not performed. Only those
/// of dropped effects accumulate, and a further one evicts one of them.
const MAX_PLANNED: usize = 1 << 14;

/// Replaces a reply of another type, and is known by its address. No varint is this long.
static REFUSED_REPLY: [u8; 20] = [0xFF; 20];

/// Decodes a reply only to check it.
type ReplyCheck = fn(Fingerprint, &[u8]) -> bool;

/// Where a multi-threaded driver keeps the fingerprints of the replies in an actor's mailbox. For drivers.
#[doc(hidden)]
pub trait SharedAnswers: Send + Sync + RefUnwindSafe {
    /// Takes the fingerprint of the reply to this call.
    fn take_fingerprint(&self, number: u64) -> Option<Fingerprint>;
}

/// The fingerprints of one actor's inputs and effects.
#[derive(Default)]
pub(crate) struct Fingerprints {
    /// That of the request that was dequeued last.
    pub(crate) request: Option<Fingerprint>,
    /// That of the last reply, with the number of its call.
    answer: Option<(u64, Fingerprint)>,
    /// Those of the replies in the mailbox, unless they are `shared`.
    pub(crate) queued: OrderedMap<u64, Fingerprint>,
    pub(crate) shared: Option<Arc<dyn SharedAnswers>>,
    /// The types that the open calls of a `Pending` expect.
    checks: OrderedMap<u64, ReplyCheck>,
    /// Those of the effects, in their order.
    planned: VecDeque<(Planned, Fingerprint)>,
    /// Those of the effects that later ones have overtaken.
    overtaken: OrderedMap<Planned, Fingerprint>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Planned {
    Call(u64),
    /// With the payload's length, because an actor may have replied to the request before.
    Reply(ReplyTo, usize),
}

impl Fingerprints {
    #[inline]
    pub(crate) fn plan_call(&mut self, number: u64, fingerprint: Fingerprint) {
        self.plan(Planned::Call(number), fingerprint);
    }

    #[inline]
    pub(crate) fn plan_reply(&mut self, to: ReplyTo, reply: &[u8], fingerprint: Fingerprint) {
        self.plan(Planned::Reply(to, reply.len()), fingerprint);
    }

    pub(crate) fn expect_reply<R: DeserializeOwned>(&mut self, number: u64) {
        self.checks.insert(number, |fingerprint, reply| {
            let read = Fingerprint::read::<R>(Some(fingerprint), reply);
            read.is_err_and(|error| NotRead(&error).is_mismatch())
        });
    }

    /// Whether this stands for a reply that [`Fingerprints::on_answer`] has refused.
    pub(crate) fn is_refused(reply: &[u8]) -> bool {
        core::ptr::eq(reply, REFUSED_REPLY.as_slice())
    }

    #[inline]
    fn plan(&mut self, effect: Planned, fingerprint: Fingerprint) {
        if self.planned.len() == MAX_PLANNED {
            self.planned.pop_front();
        }
        self.planned.push_back((effect, fingerprint));
    }

    /// Takes the fingerprint of a call or a reply that the driver performs now.
    #[inline]
    pub(crate) fn take_planned(&mut self, act: &ProcessAct) -> Option<Fingerprint> {
        let effect = match act {
            ProcessAct::Call { number, .. } => Planned::Call(*number),
            ProcessAct::Reply { reply_to, result: Ok(reply) } => {
                Planned::Reply(*reply_to, reply.len())
            }
            _ => return None,
        };
        match self.planned.front() {
            Some(&(first, fingerprint)) if first == effect => {
                self.planned.pop_front();
                Some(fingerprint)
            }
            None if self.overtaken.is_empty() => None,
            _ => self.take_out_of_order(effect),
        }
    }

    #[cold]
    fn take_out_of_order(&mut self, effect: Planned) -> Option<Fingerprint> {
        while let Some((first, fingerprint)) = self.planned.pop_front() {
            if first == effect {
                return Some(fingerprint);
            }
            if self.overtaken.len() == MAX_PLANNED {
                self.overtaken.pop_first();
            }
            self.overtaken.insert(first, fingerprint);
        }
        self.overtaken.remove(&effect)
    }

    /// Handles the outcome of a call before its actor does. A reply that its `Pending` would read as
    /// another type is replaced, because `Pending::answer` sees only the signal.
    pub(crate) fn on_answer(&mut self, number: u64, result: &mut Result<Bytes, CallError>) {
        let check = self.checks.remove(&number);
        let Ok(reply) = result else { return };
        let fingerprint = match &self.shared {
            Some(shared) => shared.take_fingerprint(number),
            None => self.queued.remove(&number),
        };
        self.answer = fingerprint.map(|it| (number, it));
        if check.zip(fingerprint).is_some_and(|(is_mismatch, it)| is_mismatch(it, reply)) {
            *reply = Bytes::from_static(&REFUSED_REPLY);
        }
    }

    /// The fingerprint of the reply to this call, while the actor handles that reply.
    pub(crate) fn of_answer(&self, number: u64) -> Option<Fingerprint> {
        self.answer.filter(|(last, _)| *last == number).map(|(_, fingerprint)| fingerprint)
    }

    /// Forgets a call whose outcome the actor will not get.
    pub(crate) fn forget(&mut self, number: u64) {
        self.checks.remove(&number);
        self.queued.remove(&number);
    }
}

impl<D: CallDriver> Calls<D> {
    /// Decides whether a message that is about to take this route carries its fingerprint.
    #[inline]
    pub(super) fn add_fingerprint(&self, route: CallRoute, outgoing: &mut Outgoing) {
        let payload = match &outgoing.message {
            _ if outgoing.wait.fingerprint.is_none() => return,
            CallMessage::Request(_, payload) => payload,
            CallMessage::Reply(Ok(payload)) if ReplyHeader::can_mark(outgoing.address.request) => {
                payload
            }
            _ => return,
        };

        // A fingerprint never makes a call fail, so it must fit beside the longest header.
        let max_len = 1 + 2 + MAX_REQUEST_HEADER + payload.len() + Fingerprint::LENGTH;
        outgoing.wait.sends_fingerprint = self.0.takes_fingerprint(route.peer, max_len);
    }
}
