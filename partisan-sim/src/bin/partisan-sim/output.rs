//! Printing that ends the program without a panic if its output is closed or full.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::process;

/// What a shell reports for a program that `SIGPIPE` has ended. It is not 0, because the run may have
/// been about to fail.
const CLOSED_PIPE: i32 = 141;

/// Like `println!`.
macro_rules! outln {
    ($($text:tt)*) => { $crate::output::print(format_args!("{}\n", format_args!($($text)*))) };
}

/// Like `eprintln!`. A failure is ignored, because there is nowhere to report it.
macro_rules! errln {
    ($($text:tt)*) => { $crate::output::print_error(format_args!($($text)*)) };
}

pub(crate) use {errln, outln};

/// Writes to standard output and flushes it, or exits.
pub(crate) fn print(text: Arguments<'_>) {
    let mut output = io::stdout().lock();
    match output.write_fmt(text).and_then(|()| output.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => process::exit(CLOSED_PIPE),
        Err(error) => exit_with(&error),
    }
}

/// Reports a failed write to standard output, and exits.
pub(crate) fn exit_with(error: &io::Error) -> ! {
    errln!("partisan-sim: the output cannot be written: {error}");
    process::exit(1)
}

pub(crate) fn print_error(text: Arguments<'_>) {
    _ = writeln!(io::stderr(), "{text}");
}
