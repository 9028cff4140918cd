//! One call table, and the slots in which local calls bypass it: see [`CallSlot`].
//!
//! A call moves from its slot into the table while the table is locked. So a thread that does not find
//! a call in its slot, and then locks the table, cannot miss it. The table's lock is always taken first.

use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use parking_lot::MutexGuard;
use partisan_proto::config::CallConfig;
use partisan_proto::internals::call::{CallSlot, CallTable};
use partisan_proto::types::{CallError, Instance, RequestId};
use tokio::sync::oneshot;

use super::Caller;
use crate::types::sync::Mutex;

/// Consecutive requests use consecutive slots. A call whose slot is still in use goes to the table.
const SLOTS: usize = 128;

/// Where a task gets the outcome of its call.
pub(super) type OutcomeSender = oneshot::Sender<Result<Bytes, CallError>>;

type Slot = CacheLine<Mutex<CallSlot<OutcomeSender>>>;

/// The fields lie on separate cache lines, according to who writes them.
#[derive(Debug)]
pub(super) struct Shard {
    table: CacheLine<Mutex<CallTable<Caller>>>,
    next_number: CacheLine<AtomicU64>,
    /// Allocated for the first local call.
    slots: OnceLock<Box<[Slot]>>,
    /// A copy of [`CallTable::allows_slots`]. A thread that reads a stale value acts as if it had come
    /// a moment earlier.
    allows_slots: AtomicBool,
    /// Whether a slot may have been used since the last [`Shard::adopt_all`].
    needs_scan: AtomicBool,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

/// The locked table. Dropping it updates [`Shard::allows_slots`].
pub(super) struct TableGuard<'a> {
    table: MutexGuard<'a, CallTable<Caller>>,
    allows_slots: &'a AtomicBool,
}

impl Shard {
    pub(super) fn new(limits: CallConfig, first_number: u64) -> Self {
        Self {
            table: CacheLine(Mutex::new(CallTable::with_expiry(limits))),
            next_number: CacheLine(AtomicU64::new(first_number)),
            slots: OnceLock::new(),
            allows_slots: AtomicBool::new(true),
            needs_scan: AtomicBool::new(false),
        }
    }

    /// Allocates a request number in this table's range.
    #[inline]
    pub(super) fn number(&self) -> u64 {
        self.next_number.0.fetch_add(1, Relaxed)
    }

    /// Locks the table. It lacks the calls that are still in slots.
    #[inline]
    pub(super) fn table(&self) -> TableGuard<'_> {
        TableGuard { table: self.table.0.lock(), allows_slots: &self.allows_slots }
    }

    #[inline]
    pub(super) fn allows_slots(&self) -> bool {
        self.allows_slots.load(Relaxed)
    }

    /// Calls `open` with the slot for a new call.
    #[inline]
    pub(super) fn open_slot<R>(
        &self,
        request: RequestId,
        open: impl FnOnce(&mut CallSlot<OutcomeSender>) -> R,
    ) -> R {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| Slot::default()).collect());
        let opened = open(&mut slots[request.number as usize % SLOTS].0.lock());
        // After the slot is filled, so that a concurrent `adopt_all` either finds the call or leaves
        // the flag set for the next one.
        if !self.needs_scan.load(SeqCst) {
            self.needs_scan.store(true, SeqCst);
        }
        opened
    }

    /// Locks the slot that would hold this call. `None` if no call has used a slot yet.
    #[inline]
    pub(super) fn slot_of(
        &self,
        request: RequestId,
    ) -> Option<MutexGuard<'_, CallSlot<OutcomeSender>>> {
        Some(self.slots.get()?[request.number as usize % SLOTS].0.lock())
    }

    /// Moves a call into the table, if it is in its slot.
    #[inline]
    pub(super) fn adopt(&self, me: Instance, request: RequestId) {
        if self.slot_of(request).is_some_and(|slot| slot.contains(request)) {
            let mut table = self.table();
            // Another call may have taken the slot meanwhile. Adopting that one does no harm.
            table.adopt(me, &mut self.slot_of(request).expect("the slots exist"));
        }
    }

    /// Moves the calls and the counts of all slots into the table.
    pub(super) fn adopt_all(&self, me: Instance) {
        let mut table = self.table();
        if !self.needs_scan.swap(false, SeqCst) {
            return;
        }
        for slot in self.slots.get().into_iter().flatten() {
            table.adopt(me, &mut slot.0.lock());
        }
    }
}

impl Deref for TableGuard<'_> {
    type Target = CallTable<Caller>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.table
    }
}

impl DerefMut for TableGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.table
    }
}

impl Drop for TableGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        // Only a change is written, because every caller reads this cache line.
        let allows_slots = self.table.allows_slots();
        if self.allows_slots.load(Relaxed) != allows_slots {
            self.allows_slots.store(allows_slots, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_fits_into_one_cache_line() {
        assert_eq!(size_of::<Slot>(), 64);
    }
}
