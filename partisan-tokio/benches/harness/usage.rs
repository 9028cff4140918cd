//! The CPU time and the memory that a process has used.

use std::time::Duration;

/// The CPU time of all threads of this process, including time in the kernel.
pub(crate) fn cpu() -> Duration {
    read_clock(Clock::Process)
}

/// The CPU time of this thread, including time in the kernel.
pub(crate) fn thread_cpu() -> Duration {
    read_clock(Clock::Thread)
}

/// The resident memory of this process in bytes; 0 on systems without `/proc`.
pub(crate) fn memory() -> u64 {
    read_status("self", "VmRSS:")
}

/// The peak resident memory of a process in bytes; 0 on systems without `/proc`.
pub(crate) fn peak_memory(process_id: u32) -> u64 {
    read_status(&process_id.to_string(), "VmHWM:")
}

#[derive(Clone, Copy)]
enum Clock {
    Process,
    Thread,
}

#[cfg(unix)]
fn read_clock(clock: Clock) -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let clock = match clock {
        Clock::Process => ClockId::ProcessCPUTime,
        Clock::Thread => ClockId::ThreadCPUTime,
    };
    Duration::try_from(clock_gettime(clock)).expect("a time after the start")
}

#[cfg(not(unix))]
fn read_clock(_: Clock) -> Duration {
    panic!("this benchmark reads CPU times, so run it on Linux or macOS")
}

fn read_status(process: &str, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or_default() << 10
}
