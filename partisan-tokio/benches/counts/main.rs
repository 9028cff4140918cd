//! Counts the instructions, allocations and other costs of common operations. Fails if a count
//! exceeds its value in `recorded.txt` by more than 10%.
//!
//! ```sh
//! cargo bench -p partisan-tokio --no-default-features --bench counts
//! ```
//!
//! It needs 64-bit Linux and valgrind. `-- --only TEXT` selects the operations whose names contain
//! the text, and `-- --record` stores their counts. Each run leaves a profile for
//! `callgrind_annotate` in `target/tmp`.
//!
//! For each operation the program runs itself under callgrind. All nodes share one thread and a
//! virtual clock, and communicate over loopback TCP, so the counts include both ends and do not
//! depend on the machine's load. They exclude the kernel, cache misses and contention, which the
//! other benchmarks measure.
//!
//! The instruction counts of two runs agree within 1 %, or within 4 % for `broadcast`. Half of a typed call is its
//! self-describing encoding.
//!
//! | Name | One operation |
//! |---|---|
//! | `message` | a 64-byte message to another node |
//! | `call-gen-server` | a local call with a number, by one of 64 callers |
//! | `call-async-server` | the same call to an `AsyncServer` |
//! | `call-enum` | a local call with a self-describing enum |
//! | `call-typed` | the same call through `#[interface]` |
//! | `call-from-handler` | a local call that the handler of an `AsyncServer` makes through its context |
//! | `call-remote` | a call to an `AsyncServer` on another node, by one of 64 callers |
//! | `call-remote-alone` | the same call by a single caller |
//! | `call-remote-order` | a remote call through `#[interface]`, with an order of three lines |
//! | `keyed-local` | a local call to one of 64 keyed `AsyncServer`s |
//! | `keyed-awaiting` | a local keyed call whose handler is suspended once |
//! | `keyed-remote` | a keyed call from another node |
//! | `publication` | a publication to one of 1,000 topics, each with one remote subscriber |
//! | `publication-fresh` | a publication to one remote subscriber, with the opening of its handle |
//! | `publication-unheard` | the same without a subscriber |
//! | `pattern` | a publication to one of 1,000 topics, which match one remote pattern |
//! | `match-among-3` | finding the one of three patterns that matches a name |
//! | `match-among-100000` | the same among 100,000 patterns |
//! | `group-message` | a `Group::send` to one remote member |
//! | `broadcast` | a broadcast to four nodes |
//! | `stream` | a 4 KiB write to a stream |
//! | `process` | a process that starts and ends |
//! | `endpoint-message` | a 64-byte message between two `Endpoint`s, whose bytes travel in memory |
//! | `endpoint-call` | a local call with a number in an `Endpoint` |

mod callgrind;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod clock;
#[path = "../calls/devices.rs"]
mod devices;
mod endpoints;
mod fan_out;
#[path = "../harness/mod.rs"]
mod harness;
mod operations;
mod servers;
mod shop;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::{env, fs};

use callgrind::{COLUMNS, Counts};
use harness::Arguments;
use operations::{OPERATIONS, REPETITIONS};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/counts/recorded.txt");
/// The factor by which a count may exceed its recorded value.
const MAX_GROWTH: f64 = 1.1;
/// A smaller increase is not a regression, because batches and timers cause counts near zero.
const MIN_DIFFERENCE: f64 = 0.05;

fn main() -> ExitCode {
    let arguments = Arguments::from_env();
    if let Some(name) = arguments.value(callgrind::RUN_FLAG) {
        operations::run(name);
        return ExitCode::SUCCESS;
    }
    let program = env::current_exe().expect("the program has a path");
    // `cargo test --benches` builds it with another profile, whose counts differ.
    if !program.parent().is_some_and(|folder| folder.ends_with("release/deps")) {
        println!("skipped: this benchmark needs the profile of `cargo bench`");
        return ExitCode::SUCCESS;
    }
    match compare(
        &program,
        arguments.value("--only").unwrap_or_default(),
        arguments.has("--record"),
    ) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(program: &Path, only: &str, is_recording: bool) -> Result<(), Box<dyn Error>> {
    let names = OPERATIONS.map(|(name, _)| name);
    if !names.iter().any(|name| name.contains(only)) {
        return Err(format!("`--only {only}` matches none of: {}", names.join(", ")).into());
    }
    let text = fs::read_to_string(RECORDED)?;
    let mut recorded: BTreeMap<_, _> = text.lines().filter_map(parse_row).collect();
    let mut failures = Vec::new();
    let heading = format_row("operation", COLUMNS.map(String::from));
    print!("{heading}");
    for name in names.into_iter().filter(|name| name.contains(only)) {
        let counts = callgrind::count(program, name, REPETITIONS)?;
        print!("{}", format_counts(name, counts));
        match recorded.insert(name, counts) {
            Some(before) => failures.extend(regressions(name, before, counts)),
            None => failures.push(format!("{name}: no recorded counts")),
        }
    }
    if is_recording {
        let rows = names.iter().filter_map(|name| Some(format_counts(name, *recorded.get(name)?)));
        fs::write(RECORDED, heading + &rows.collect::<String>())?;
    } else if !failures.is_empty() {
        let advice = "counts have grown; remove the cause, or accept them with `-- --record`";
        return Err(format!("{advice}\n  {}", failures.join("\n  ")).into());
    }
    Ok(())
}

fn regressions(name: &str, before: Counts, now: Counts) -> impl Iterator<Item = String> {
    let columns = COLUMNS.into_iter().zip(before.into_iter().zip(now));
    columns
        .filter(|(_, (before, now))| *now > (before * MAX_GROWTH).max(before + MIN_DIFFERENCE))
        .map(move |(column, (before, now))| format!("{name}: {now:.2} {column}, was {before:.2}"))
}

fn parse_row(line: &str) -> Option<(&str, Counts)> {
    let mut cells = line.split_whitespace();
    let name = cells.next()?;
    let counts: Vec<f64> = cells.map(|cell| cell.parse().ok()).collect::<Option<_>>()?;
    Some((name, counts.try_into().ok()?))
}

fn format_counts(name: &str, counts: Counts) -> String {
    let decimals = |count: f64| if count < 100.0 { 2 } else { 0 };
    format_row(name, counts.map(|count| format!("{count:.*}", decimals(count))))
}

fn format_row(name: &str, cells: [String; COLUMNS.len()]) -> String {
    format!("{name:<24}{}\n", cells.map(|cell| format!("{cell:>14}")).concat())
}
