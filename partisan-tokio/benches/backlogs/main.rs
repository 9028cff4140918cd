//! Counts the instructions for one item behind a large backlog and behind a hundredth of it, and for
//! one waiter in a large crowd and in a twentieth of it. Fails if the first count is more than three
//! times the second, because a short stall could then become a lasting outage.
//!
//! ```sh
//! cargo bench -p partisan-tokio --no-default-features --bench backlogs
//! ```
//!
//! It needs 64-bit Linux and valgrind. `-- --only TEXT` selects the paths whose names contain the
//! text. As in `counts`, the program runs itself under callgrind, on one thread and in virtual
//! time.
//!
//! The backlogs have 160 and 16,000 items. Their paths cover a handler's awaits on tokio and in an `Endpoint`, exits
//! beside many subscribers, event handlers, and a waiting `receive_match`.
//!
//! The crowds have 40 to 3,000 waiters: slow clients, a lost client among many with open calls, topics that wait for
//! one mailbox, full subscribers and group members, paused senders, and readable processes of an `Endpoint`.
//!
//! # Costs that still grow
//!
//! - A new call of `receive_match` tests each input that earlier calls have skipped, as in Erlang.
//! - A topic that waits for a full mailbox retries ten times a second, so that it notices a subscriber that has left.
//! - On tokio, the event loop retries every lane with waiting calls to drop the replies that have expired: at most once
//!   a second, and in each turn of a shutdown.
//! - At each renewal of its lease, a shard whose keyed servers have recently worked checks all of them for a handler
//!   that blocks its thread.
//! - In each turn, an `Endpoint` checks every connection that a full receiver blocks, and polls every actor that awaits
//!   something outside its context.

#[path = "../harness/arguments.rs"]
#[allow(dead_code, reason = "other benchmarks use the rest")]
mod arguments;
#[path = "../counts/callgrind.rs"]
#[allow(dead_code, reason = "`counts` uses the rest")]
mod callgrind;
mod crowds;
mod paths;
mod worker;

use std::cell::Cell;
use std::env;
use std::error::Error;
use std::path::Path;
use std::process::{self, ExitCode};

use arguments::Arguments;
use crowds::CROWDS;
use paths::{PATHS, Run};

/// The large backlog is just below the number of keyed calls that may wait in an `Endpoint`.
const BACKLOGS: [usize; 2] = [160, 16_000];
/// How many items are counted.
const ITEMS: usize = 200;
/// How many times larger the large crowd is than the small one.
const CROWD_RATIO: usize = 20;
const MAX_GROWTH: f64 = 3.0;

/// A path with its small and its large size.
struct Case {
    name: &'static str,
    sizes: [usize; 2],
    /// How many items a run counts. `None` for as many as its size.
    items: Option<usize>,
    run: Run,
}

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

fn cases() -> impl Iterator<Item = Case> {
    let backlogs = PATHS.map(|(name, run)| Case { name, sizes: BACKLOGS, items: Some(ITEMS), run });
    let crowds = CROWDS.map(|crowd| Case {
        name: crowd.name,
        sizes: [crowd.size / CROWD_RATIO, crowd.size],
        items: crowd.items,
        run: crowd.run,
    });
    backlogs.into_iter().chain(crowds)
}

fn compare(only: &str) -> Result<(), Box<dyn Error>> {
    if !cases().any(|case| case.name.contains(only)) {
        let names = Vec::from_iter(cases().map(|case| case.name));
        return Err(format!("`--only {only}` matches none of: {}", names.join(", ")).into());
    }

    let program = env::current_exe()?;
    let mut grown = Vec::new();
    println!("{:<24}{:>8}{:>12}{:>8}{:>12}{:>8}", "instructions", "few", "", "many", "", "ratio");
    for case in cases().filter(|case| case.name.contains(only)) {
        let Case { name, sizes: [few, many], .. } = case;
        let small = instructions_per_item(&program, &case, few)?;
        let large = instructions_per_item(&program, &case, many)?;
        println!("{name:<24}{few:>8}{small:>12.0}{many:>8}{large:>12.0}{:>8.1}", large / small);
        grown.extend((large > MAX_GROWTH * small).then_some(name));
    }

    match grown.is_empty() {
        true => Ok(()),
        false => Err(format!("the cost grows with those that wait: {}", grown.join(", ")).into()),
    }
}

fn instructions_per_item(program: &Path, case: &Case, size: usize) -> Result<f64, Box<dyn Error>> {
    let profile = callgrind::profile(program, &format!("{}@{size}", case.name))?;
    let (instructions, _) = callgrind::totals(&profile).ok_or("the profile has no totals")?;
    Ok(instructions as f64 / case.items.unwrap_or(size) as f64)
}

/// Runs `PATH@SIZE`. The path calls `start_counting`, and its last item ends the program.
fn run(name: &str) -> Result<(), Box<dyn Error>> {
    let (name, size) = name.split_once('@').ok_or("expected PATH@SIZE")?;
    let case = cases().find(|case| case.name == name).ok_or("an unknown path")?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on((case.run)(size.parse()?))?;
    Err(format!("only {} of {ITEMS} items were done", DONE.get()).into())
}

/// Records that an item behind a backlog is done.
fn on_item() {
    DONE.set(DONE.get() + 1);
    if DONE.get() == ITEMS {
        finish();
    }
}

/// Ends the program without counting any cleanup.
fn finish() -> ! {
    process::exit(0)
}
