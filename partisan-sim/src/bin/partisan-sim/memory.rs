//! An allocator that counts, so that runs can report how much memory they used.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use partisan_sim::run::MemoryProbe;

struct Counting;

// The counters are per thread, because a run stays on one thread. Shared counters would make the
// cores of a sweep contend on every allocation.
thread_local! {
    static IN_USE: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn record_alloc(bytes: usize) {
    IN_USE.set(IN_USE.get().saturating_add(bytes));
    PEAK.set(PEAK.get().max(IN_USE.get()));
}

/// Another thread may have allocated the bytes, so the count stops at zero.
fn record_free(bytes: usize) {
    IN_USE.set(IN_USE.get().saturating_sub(bytes));
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_alloc(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record_free(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_free(layout.size());
        record_alloc(size);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// The functions by which a run measures the memory of its thread.
pub(crate) const PROBE: MemoryProbe =
    MemoryProbe { in_use: || IN_USE.get(), peak: || PEAK.get(), reset: || PEAK.set(IN_USE.get()) };
