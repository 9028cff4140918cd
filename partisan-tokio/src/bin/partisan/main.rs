//! The program `partisan`: runs a node, sends requests to a running one, and demonstrates a
//! cluster.

// The printing macros panic if the output is closed or full.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod arguments;
mod ask;
mod demo;
mod erlang;
mod failure;
mod filter;
mod manual;
mod node;
mod output;
mod secret;
mod table;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use arguments::{Arguments, Task};
use failure::Failure;
use output::Output;

/// How long to wait for the final error message to be written, if standard error is blocked.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let result = match Arguments::try_parse() {
        Ok(arguments) => run(arguments),
        Err(error) if error.use_stderr() => error.exit(),
        // `exit` would report success even if the help or the version cannot be written.
        Err(help) => output::is_still_read(help.print()).map(drop),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.text.is_empty() {
                let errors = Output::new(Box::new(|text| {
                    // Standard error may be closed.
                    let _ = anstream::stderr().write_all(text.as_bytes());
                }));
                errors.print(format!("partisan: {}\n", failure.text));
                errors.finish(FLUSH_TIMEOUT);
            }
            ExitCode::from(failure.code)
        }
    }
}

fn run(arguments: Arguments) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| Failure::failed(format!("cannot start the tokio runtime: {error}")))?;
    let result = runtime.block_on(perform(arguments));
    // Do not wait for tasks that still run, such as a read of standard input.
    runtime.shutdown_background();
    result
}

async fn perform(arguments: Arguments) -> Result<(), Failure> {
    match arguments.task {
        Task::Node(node) => node::run(*node).await,
        Task::Ctl(ctl) => ask::ask(ctl).await,
        Task::Demo(demo) => demo::run(demo).await,
        Task::Erlang(erlang) => erlang::run(*erlang).await,
        Task::Secret => secret::print(),
        Task::Completions { shell } => manual::completions(shell),
        Task::Man { directory } => manual::man(directory.as_deref()),
    }
}
