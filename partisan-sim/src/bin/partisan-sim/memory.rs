//! An allocator that counts, so that runs can report how much memory they used.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use partisan_sim::run::MemoryProbe;

struct Counting;

// Each thread counts for itself, since a run stays on one thread. With shared counters the cores of
// a sweep would wait for each other at every allocation.
thread_local! {
    static IN_USE: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn grew(bytes: usize) {
    IN_USE.set(IN_USE.get().saturating_add(bytes));
    PEAK.set(PEAK.get().max(IN_USE.get()));
}

/// Another thread may have allocated the bytes, so the count stops at zero.
fn shrank(bytes: usize) {
    IN_USE.set(IN_USE.get().saturating_sub(bytes));
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        grew(layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        shrank(layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        shrank(layout.size());
        grew(size);
        // SAFETY: the caller keeps the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Restarts the program once, with the C library configured to use huge pages.
///
/// A large cluster accesses its memory all over the place. With small pages the processor spends at
/// least a fifth of its time on address translation. glibc reads this setting only at the start of
/// a program, from an environment variable. The setting has no effect with another C library, or if
/// the kernel has no huge pages. The function returns if the variable is already set, or if the
/// program cannot be restarted.
#[cfg(target_os = "linux")]
pub(crate) fn ask_for_huge_pages() {
    use std::os::unix::process::CommandExt;
    use std::{env, process};

    const TUNABLES: &str = "GLIBC_TUNABLES";
    const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1";
    // A value that the user has set is not overridden.
    if env::var_os(TUNABLES).is_some() {
        return;
    }
    if let Ok(program) = env::current_exe() {
        let mut again = process::Command::new(program);
        // `exec` returns only if it fails. The run is then slower, but otherwise the same.
        _ = again.args(env::args_os().skip(1)).env(TUNABLES, HUGE_PAGES).exec();
    }
}

/// Other systems have no such setting.
#[cfg(not(target_os = "linux"))]
pub(crate) fn ask_for_huge_pages() {}

/// The functions by which a run measures the memory of its thread.
pub(crate) const PROBE: MemoryProbe =
    MemoryProbe { in_use: || IN_USE.get(), peak: || PEAK.get(), reset: || PEAK.set(IN_USE.get()) };
