//! Runs one operation under callgrind, and reads all counts from its profile.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Makes the program run the operation whose name follows.
pub(crate) const RUN_FLAG: &str = "--run";

/// Atomic read-modify-write instructions and clock reads have separate columns, because each takes
/// as long as dozens of other instructions.
pub(crate) const COLUMNS: [&str; 5] =
    ["instructions", "atomics", "allocations", "wake-ups", "clock reads"];

/// The mean count per operation for each of the [`COLUMNS`].
pub(crate) type Counts = [f64; COLUMNS.len()];

const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];
/// Tokio calls this through a vtable for each poll of a task, so it is never inlined.
const TASK_POLL: &str = "tokio::runtime::task::raw::poll";

/// Makes callgrind dump the warm-up counts to a separate file. `--toggle-collect` would not work,
/// because callgrind counts calls even while collection is off.
#[inline(never)]
pub(crate) fn start_counting() {
    std::hint::black_box(());
}

/// The mean counts of an operation that the program repeats this often.
pub(crate) fn count(
    program: &Path,
    operation: &str,
    repetitions: usize,
) -> Result<Counts, Box<dyn Error>> {
    let totals = parse(&profile(program, operation)?);
    let totals =
        totals.ok_or_else(|| format!("{operation} has no totals, or no call of {TASK_POLL}"))?;
    Ok(totals.map(|total| total as f64 / repetitions as f64))
}

/// Runs an operation, and returns its profile from [`start_counting`] on.
pub(crate) fn profile(program: &Path, operation: &str) -> Result<String, Box<dyn Error>> {
    let path = format!("{}/{operation}.callgrind", env!("CARGO_TARGET_TMPDIR"));
    let status = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--collect-bus=yes", "--compress-strings=no"])
        .args(["--separate-recs=1", "--dump-before=*::callgrind::start_counting"])
        .arg(format!("--callgrind-out-file={path}"))
        .arg(program)
        .args([RUN_FLAG, operation])
        .status()
        .map_err(|error| format!("cannot run valgrind, which must be installed: {error}"))?;
    if !status.success() {
        return Err(format!("{operation} failed under valgrind: {status}").into());
    }
    fs::remove_file(format!("{path}.1"))
        .map_err(|error| format!("callgrind has not set the warm-up aside in {path}.1: {error}"))?;
    Ok(fs::read_to_string(&path)?)
}

/// The instructions and the atomic instructions of a profile.
pub(crate) fn totals(profile: &str) -> Option<(u64, u64)> {
    let totals = profile.lines().find_map(|line| line.strip_prefix("totals: "))?;
    let (instructions, atomics) = totals.split_once(' ')?;
    Some((instructions.parse().ok()?, atomics.parse().ok()?))
}

fn parse(profile: &str) -> Option<[u64; COLUMNS.len()]> {
    let (instructions, atomics) = totals(profile)?;
    Some([
        instructions,
        atomics,
        calls_of(profile, &ALLOCATORS),
        // Zero polls mean that tokio renamed the function, or that the symbols were stripped.
        Some(calls_of(profile, &[TASK_POLL])).filter(|polls| *polls > 0)?,
        calls_of(profile, &["clock_gettime"]),
    ])
}

/// Each call site has a line `cfn=FUNCTION`, followed by `calls=COUNT POSITION`.
fn calls_of(profile: &str, functions: &[&str]) -> u64 {
    let calls = |(callee, calls): (&str, &str)| {
        let function = callee.strip_prefix("cfn=")?.split("::<").next()?;
        let (count, _) = calls.strip_prefix("calls=")?.split_once(' ')?;
        count.parse::<u64>().ok().filter(|_| functions.contains(&function))
    };
    profile.lines().zip(profile.lines().skip(1)).filter_map(calls).sum()
}
