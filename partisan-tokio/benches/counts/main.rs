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
