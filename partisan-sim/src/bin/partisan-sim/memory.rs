//! An allocator that counts, so that runs can report how much memory they used.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use partisan_sim::run::MemoryProbe;

struct Counting;

#[derive(Clone, Copy)]
struct Usage {
    in_use: usize,
    peak: usize,
}

// The counters are per thread, because a run stays on one thread. Shared counters would make the
// cores of a sweep contend on every allocation.
thread_local! {
    static USAGE: Cell<Usage> = const { Cell::new(Usage { in_use: 0, peak: 0 }) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Tests run this unoptimized, so it accesses the thread's counters only once.
fn record(freed: usize, allocated: usize) {
    USAGE.with(|usage| {
        let Usage { in_use, peak } = usage.get();
        // Another thread may have allocated the freed bytes, so the count stops at zero.
        let in_use = in_use.saturating_sub(freed).saturating_add(allocated);
        usage.set(Usage { in_use, peak: if in_use > peak { in_use } else { peak } });
    });
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(0, layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record(layout.size(), 0);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record(layout.size(), size);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// The functions by which a run measures the memory of its thread.
pub(crate) const PROBE: MemoryProbe = MemoryProbe {
    in_use: || USAGE.get().in_use,
    peak: || USAGE.get().peak,
    reset: || USAGE.set(Usage { peak: USAGE.get().in_use, ..USAGE.get() }),
};
