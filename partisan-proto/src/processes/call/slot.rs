//! Slots: where a local call lives until something unusual happens to it.
//!
//! Most local calls are made, dequeued and replied to within microseconds. Each of these steps would
//! lock the [`CallTable`], which callers and servers on several threads contend for. So a
//! multi-threaded driver may put a call into a [`CallSlot`] with a lock of its own, chosen by the
//! request's number.
//!
//! A slot knows only those three steps. For anything else, the driver first moves the call into the
//! table with [`CallTable::adopt`], after which it is indistinguishable from a call that was made
//! there. That includes a failure, a cancellation, the exit of the server, and the start of a
//! [`Deadline::After`]. So timeouts, load shedding and counters have no second implementation.

use core::mem;
use core::num::NonZeroU64;

use bytes::Bytes;

use super::open::OpenCall;
use super::rules::may_be_system;
use super::wait::{Stage, Wait};
use super::{CallTable, Deadline, Serving, Take, Turn};
use crate::types::{Duration, Failure, Instance, ReplyTo, RequestId, Serial, TraceParent};

/// Holds at most one call from a task to a process of the same node. `C` is the driver's handle of
/// the caller. With a handle of one word, a slot and its lock fit into a cache line.
///
/// A driver may call [`CallSlot::open`] and [`CallSlot::take_request`] only while the table that
/// would adopt the call [allows it](CallTable::allows_slots).
#[derive(Debug)]
#[doc(hidden)]
pub struct CallSlot<C> {
    call: Option<SlottedCall<C>>,
    /// The calls that were opened here and that no table has counted yet.
    uncounted: u64,
}

#[derive(Debug)]
struct SlottedCall<C> {
    request: RequestId,
    server: Serial,
    caller: C,
    timeout_nanos: Option<NonZeroU64>,
    may_be_system: bool,
    is_taken: bool,
    is_seen: bool,
}

impl<C> Default for CallSlot<C> {
    fn default() -> Self {
        Self { call: None, uncounted: 0 }
    }
}

impl<C> CallSlot<C> {
    /// Opens a call. The driver then schedules the deadline and passes the request to its server.
    ///
    /// # Errors
    /// The caller, if the slot is in use or the call needs the table: see
    /// [`Calls::call_local`](super::Calls::call_local).
    #[inline]
    pub fn open(
        &mut self,
        request: RequestId,
        server: Serial,
        payload: &[u8],
        deadline: Option<Deadline>,
        trace: Option<TraceParent>,
        caller: C,
    ) -> Result<(), C> {
        let timeout_nanos = match deadline {
            Some(Deadline::After(timeout)) => {
                timeout.as_nanos().try_into().ok().and_then(NonZeroU64::new)
            }
            Some(Deadline::At(_)) | None => None,
        };
        // A slot stores no trace context, and only a relative, nonzero timeout. The table also
        // handles a second call, and rejects a call of a process to itself.
        let needs_table = trace.is_some() || (deadline.is_some() && timeout_nanos.is_none());
        if needs_table || self.call.is_some() || request.owner == server {
            return Err(caller);
        }

        let may_be_system = may_be_system(payload);
        self.call = Some(SlottedCall {
            request,
            server,
            caller,
            timeout_nanos,
            may_be_system,
            is_taken: false,
            is_seen: false,
        });
        self.uncounted += 1;
        Ok(())
    }

    /// Whether the slot holds this call.
    #[inline]
    #[must_use]
    pub fn contains(&self, request: RequestId) -> bool {
        self.call.as_ref().is_some_and(|call| call.request == request)
    }

    /// Like [`CallTable::take_request`]. `None` if the table must decide.
    #[inline]
    pub fn take_request(&mut self, request: RequestId, serving: Serving) -> Option<Turn> {
        let call = self
            .call
            .as_mut()
            .filter(|call| call.request == request && serving.take != Take::Postponed)?;
        if serving.take == Take::Seen {
            call.is_seen = true;
            return Some(Turn::Begin(None));
        }
        call.is_taken = true;
        Some(Turn::Begin(call.timeout()))
    }

    /// Like [`CallTable::time_left`]. The outer `None` means that the slot does not hold the call.
    #[inline]
    #[must_use]
    pub fn time_left(&self, request: RequestId) -> Option<Option<Duration>> {
        self.call.as_ref().filter(|call| call.request == request).map(SlottedCall::timeout)
    }

    /// Completes a call with this reply, and returns its caller. `None` if the reply must go to the
    /// table, which counts failures and late replies.
    #[inline]
    pub fn on_reply(&mut self, request: RequestId, result: &Result<Bytes, Failure>) -> Option<C> {
        self.call.take_if(|call| call.request == request && result.is_ok()).map(|call| call.caller)
    }
}

impl<C> SlottedCall<C> {
    /// The whole timeout, because its timer starts only in the table.
    #[inline]
    fn timeout(&self) -> Option<Duration> {
        self.timeout_nanos.map(|nanos| Duration::from_nanos(nanos.get()))
    }
}

impl<C> CallTable<C> {
    /// Whether calls may bypass this table in [`CallSlot`]s. They may not while it tracks the queue of
    /// a server, because load shedding must then see each call.
    #[inline]
    #[must_use]
    #[doc(hidden)]
    pub const fn allows_slots(&self) -> bool {
        !self.has_queues()
    }

    /// Moves the call in a slot into this table, and adds the slot's counts. `me` is the node in the
    /// incarnation in which it started. The limits of the table do not apply.
    #[doc(hidden)]
    pub fn adopt(&mut self, me: Instance, slot: &mut CallSlot<impl Into<C>>) {
        let opened = mem::take(&mut slot.uncounted);
        self.counters.asked += opened;
        self.counters.served += opened;
        let Some(call) = slot.call.take() else { return };
        let timeout = call.timeout();
        let wait = Wait {
            stage: if call.is_taken { Stage::Taken(Duration::ZERO) } else { Stage::Queued },
            may_be_system: call.may_be_system,
            keeps_error: call.is_seen,
            ..Wait::new(None, timeout.into())
        };
        let address = ReplyTo { node: me.node, birth: me.incarnation, request: call.request };
        let caller = Some(call.caller.into());
        let deadline = timeout.map(Deadline::After);
        self.insert(
            address,
            OpenCall { caller, route: None, server: Some(call.server), deadline, wait },
        );
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::CallConfig;
    use crate::types::{Incarnation, Instant, NodeId};

    const ME: Instance = Instance { node: NodeId::from_u64(1), incarnation: Incarnation(1) };
    const SERVER: Serial = Serial(7);
    const REQUEST: RequestId = RequestId { owner: Serial(2), number: 3 };
    const ADDRESS: ReplyTo = ReplyTo { node: ME.node, birth: ME.incarnation, request: REQUEST };
    const OTHER: RequestId = RequestId { number: 4, ..REQUEST };
    const CALLER: u8 = 9;
    const UNTRACED: Option<TraceParent> = None;

    fn slot(timeout: Option<Duration>) -> CallSlot<u8> {
        let mut slot = CallSlot::default();
        slot.open(REQUEST, SERVER, b"", timeout.map(Deadline::After), UNTRACED, CALLER).unwrap();
        slot
    }

    #[test]
    fn a_slot_refuses_calls_that_need_the_table() {
        let open = |request, deadline| {
            CallSlot::default().open(request, SERVER, b"", deadline, UNTRACED, CALLER)
        };

        assert_eq!(open(REQUEST, Some(Deadline::At(Instant::ZERO))), Err(CALLER));
        assert_eq!(open(REQUEST, Some(Deadline::After(Duration::ZERO))), Err(CALLER));
        assert_eq!(open(REQUEST, Some(Deadline::After(Duration::MAX))), Err(CALLER));
        assert_eq!(
            open(RequestId { owner: SERVER, ..REQUEST }, None),
            Err(CALLER),
            "it calls itself"
        );
        assert_eq!(
            slot(None).open(OTHER, SERVER, b"", None, UNTRACED, CALLER),
            Err(CALLER),
            "it is in use"
        );

        let trace = TraceParent::new([1; 16], [2; 8], 1);
        assert_eq!(
            CallSlot::default().open(REQUEST, SERVER, b"", None, trace, CALLER),
            Err(CALLER)
        );
    }

    #[test]
    fn only_a_successful_reply_to_its_call_empties_a_slot_and_the_call_is_counted_once() {
        let mut slot = slot(None);
        assert_eq!(slot.take_request(OTHER, Serving::default()), None);
        assert_eq!(slot.on_reply(OTHER, &Ok(Bytes::new())), None);
        assert_eq!(slot.on_reply(REQUEST, &Err(Failure::Overloaded)), None);
        assert_eq!(slot.on_reply(REQUEST, &Ok(Bytes::new())), Some(CALLER));
        assert_eq!(slot.on_reply(REQUEST, &Ok(Bytes::new())), None);

        // The second adoption must not count the call again.
        let mut table = CallTable::<u8>::with_expiry(CallConfig::default());
        (0..2).for_each(|_| table.adopt(ME, &mut slot));
        assert_eq!(
            (table.counters().asked, table.counters().served, table.counts()),
            (1, 1, (0, 0))
        );
    }

    proptest! {
        /// The server takes the request in various ways, and then the caller gives up.
        #[test]
        fn an_adopted_call_behaves_like_one_that_was_made_in_the_table(
            timeout in proptest::option::of((1..9_u64).prop_map(Duration::from_secs)),
            takes in proptest::collection::vec(prop::sample::select(&[Take::First, Take::Exempt, Take::Postponed, Take::Seen][..]), 0..3),
            waited in 0..10_u64,
        ) {
            let [mut direct, mut adopting] = [(); 2].map(|()| CallTable::<u8>::with_expiry(CallConfig::default()));
            let wait = Wait::new(None, timeout.into());
            let deadline = timeout.map(Deadline::After);
            let call = OpenCall { caller: Some(CALLER), route: None, server: Some(SERVER), deadline, wait };
            let is_for_library = false;
            direct.begin(ADDRESS, call, None, is_for_library).unwrap();

            let mut slot = slot(timeout);
            prop_assert_eq!(slot.time_left(REQUEST), Some(direct.time_left(&ADDRESS, Instant::ZERO)));

            for take in takes {
                let serving = Serving { take, ..Serving::default() };
                let in_table = |table: &mut CallTable<u8>| table.take_request(&ADDRESS, (SERVER, serving), || Instant::ZERO);
                let turn = slot.take_request(REQUEST, serving).unwrap_or_else(|| {
                    adopting.adopt(ME, &mut slot);
                    in_table(&mut adopting)
                });
                prop_assert_eq!(turn, in_table(&mut direct));
            }

            adopting.adopt(ME, &mut slot);
            let states = [direct, adopting].map(|mut table| {
                let open = (table.next_deadline(Instant::ZERO), table.counts());
                let ended = table.on_caller_gone(Instant::from_secs(waited), &ADDRESS).map(|call| (call.caller, call.wait.stage));
                (open, ended, table.allows_slots(), table.all_counters())
            });
            prop_assert_eq!(&states[0], &states[1]);
        }
    }
}
