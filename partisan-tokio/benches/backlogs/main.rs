//! Counts the instructions for one item behind a large backlog, and behind a hundredth of it. Fails
//! if the first count is more than three times the second, because a short stall could then become
//! a lasting outage.
//!
//! ```sh
//! cargo bench -p partisan-tokio --no-default-features --bench backlogs
//! ```
//!
//! It needs 64-bit Linux and valgrind. `-- --only TEXT` selects the paths whose names contain the
//! text. As in `counts`, the program runs itself under callgrind, on one thread and in virtual
//! time.

#[path = "../harness/arguments.rs"]
#[allow(dead_code, reason = "other benchmarks use the rest")]
mod arguments;
#[path = "../counts/callgrind.rs"]
#[allow(dead_code, reason = "`counts` uses the rest")]
mod callgrind;
mod paths;
mod worker;

use std::cell::Cell;
use std::env;
use std::error::Error;
use std::path::Path;
use std::process::{self, ExitCode};

use arguments::Arguments;
use paths::PATHS;

/// The large backlog is just below the number of keyed calls that may wait in an `Endpoint`.
const BACKLOGS: [usize; 2] = [160, 16_000];
/// How many items are counted.
const ITEMS: usize = 200;
const MAX_GROWTH: f64 = 3.0;

thread_local! {
    static DONE: Cell<usize> = const { Cell::new(0) };
}

fn main() -> ExitCode {
    let arguments = Arguments::from_env();
    let outcome = match arguments.value(callgrind::RUN_FLAG) {
        Some(name) => run(name),
        // `cargo test --benches` passes no such flag, and the machine may lack valgrind.
        None if !arguments.is_bench() => {
            println!("skipped: this benchmark runs only with `cargo bench`");
            Ok(())
        }
        None => compare(arguments.value("--only").unwrap_or_default()),
    };
    outcome
        .inspect_err(|error| eprintln!("error: {error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn compare(only: &str) -> Result<(), Box<dyn Error>> {
    let names = PATHS.map(|(name, _)| name);
    if !names.iter().any(|name| name.contains(only)) {
        return Err(format!("`--only {only}` matches none of: {}", names.join(", ")).into());
    }

    let program = env::current_exe()?;
    let mut grown = Vec::new();
    println!("{:<24}{:>12}{:>12}{:>8}", "instructions behind", BACKLOGS[0], BACKLOGS[1], "ratio");
    for name in names.into_iter().filter(|name| name.contains(only)) {
        let small = instructions_per_item(&program, name, BACKLOGS[0])?;
        let large = instructions_per_item(&program, name, BACKLOGS[1])?;
        println!("{name:<24}{small:>12.0}{large:>12.0}{:>8.1}", large / small);
        grown.extend((large > MAX_GROWTH * small).then_some(name));
    }

    match grown.is_empty() {
        true => Ok(()),
        false => Err(format!("the cost grows with the backlog: {}", grown.join(", ")).into()),
    }
}

fn instructions_per_item(
    program: &Path,
    name: &str,
    backlog: usize,
) -> Result<f64, Box<dyn Error>> {
    let profile = callgrind::profile(program, &format!("{name}@{backlog}"))?;
    let (instructions, _) = callgrind::totals(&profile).ok_or("the profile has no totals")?;
    Ok(instructions as f64 / ITEMS as f64)
}

/// Runs `PATH@BACKLOG`. The path calls `start_counting`, and its last item ends the program.
fn run(name: &str) -> Result<(), Box<dyn Error>> {
    let (name, backlog) = name.split_once('@').ok_or("expected PATH@BACKLOG")?;
    let (_, path) = PATHS.iter().find(|(it, _)| *it == name).ok_or("an unknown path")?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on(path(backlog.parse()?))?;
    Err(format!("only {} of {ITEMS} items were done", DONE.get()).into())
}

/// Records that an item is done. After the last, the program ends without counting any cleanup.
fn on_item() {
    DONE.set(DONE.get() + 1);
    if DONE.get() == ITEMS {
        process::exit(0);
    }
}
