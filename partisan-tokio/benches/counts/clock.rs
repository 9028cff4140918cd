//! Gives the whole program virtual time, by overriding two functions of the C library.
//!
//! Code runs about fifty times slower under callgrind. With a real clock, keyed servers would seem
//! to block their thread and be throttled, and the share of timer work would depend on the
//! machine's load. Pausing tokio's clock is not enough, because leases read the system clocks.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Each clock read advances the time, so that it also passes while the nodes are busy.
const NANOS_PER_READ: u64 = 100;

/// The time of all clocks. It must also be a plausible wall-clock time.
static NOW_NANOS: AtomicU64 = AtomicU64::new(1_800_000_000 * NANOS_PER_SECOND);

#[repr(C)]
struct Timespec {
    seconds: u64,
    nanos: u64,
}

unsafe extern "C" {
    fn epoll_pwait(
        epoll: c_int,
        events: *mut c_void,
        max_events: c_int,
        timeout_millis: c_int,
        signals: *const c_void,
    ) -> c_int;
}

/// The benchmark counts its calls, so link-time optimization must not inline it.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn clock_gettime(_clock: c_int, time: *mut Timespec) -> c_int {
    let now = advance(NANOS_PER_READ);
    // SAFETY: the caller passes a writable `timespec`, which has this layout on 64-bit Linux.
    unsafe {
        time.write(Timespec { seconds: now / NANOS_PER_SECOND, nanos: now % NANOS_PER_SECOND });
    }
    0
}

/// Advances the virtual time by the timeout if the wait times out.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut c_void,
    max_events: c_int,
    timeout_millis: c_int,
) -> c_int {
    // SAFETY: without a signal mask, both functions have the same contract.
    let ready = unsafe { epoll_pwait(epoll, events, max_events, timeout_millis, ptr::null()) };
    if ready == 0 {
        advance(u64::from(timeout_millis.unsigned_abs()) * 1_000_000);
    }
    ready
}

fn advance(nanos: u64) -> u64 {
    // Not `fetch_add`, because it would count as one of the operation's atomic instructions. Only
    // one thread runs nodes, so a load and a store suffice.
    let now = NOW_NANOS.load(Relaxed) + nanos;
    NOW_NANOS.store(now, Relaxed);
    now
}
