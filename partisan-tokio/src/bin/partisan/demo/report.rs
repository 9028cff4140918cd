//! Prints the steps of the demonstration with times, in color on terminals, and a summary.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use anstyle::{AnsiColor, Style};
use tokio::sync::mpsc;

/// The names of nodes.
pub(crate) const NAME: Style = AnsiColor::Cyan.on_default().bold();
/// Checks that passed.
pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
/// Checks that failed.
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
/// Less important text.
pub(crate) const DIM: Style = Style::new().dimmed();
const TITLE: Style = Style::new().bold();

/// Prints the steps, and remembers the checks that passed.
#[derive(Debug)]
pub(crate) struct DemoReport {
    began: Instant,
    fast: bool,
    steps: usize,
    passed: Vec<String>,
    write_errors: mpsc::Sender<io::Error>,
}

impl DemoReport {
    pub(crate) fn new(fast: bool, write_errors: mpsc::Sender<io::Error>) -> Self {
        Self { began: Instant::now(), fast, steps: 0, passed: Vec::new(), write_errors }
    }

    fn print(&self, line: &str) {
        if let Err(error) = writeln!(anstream::stdout(), "{line}") {
            // Only the first error matters.
            _ = self.write_errors.try_send(error);
        }
    }

    /// Prints a line with the time since the beginning.
    pub(crate) fn print_timed(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        self.print(&format!("{DIM}{seconds:7.3}{DIM:#}  {text}"));
    }

    /// Prints a line without a time.
    pub(crate) fn print_plain(&self, text: &str) {
        self.print(&format!("         {text}"));
    }

    /// Begins a step and prints its title.
    pub(crate) async fn step(&mut self, title: &str) {
        self.steps += 1;
        self.print(&format!("\n{TITLE}{}. {title}{TITLE:#}", self.steps));
        self.pause(200).await;
    }

    /// Records and prints a check that passed.
    pub(crate) fn passed(&mut self, what: &str) {
        self.print_timed(&format!("{GOOD}✓{GOOD:#} {what}"));
        self.passed.push(what.to_owned());
    }

    /// Pauses so that the user can read the output. No check depends on this pause.
    pub(crate) async fn pause(&self, millis: u64) {
        if !self.fast {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
    }

    /// Prints all checks that passed, and the one that failed.
    pub(crate) fn summary(&self, failure: Option<&str>) {
        let seconds = self.began.elapsed().as_secs_f64();
        self.print(&format!("\n{TITLE}Checked in {seconds:.1} s{TITLE:#}"));
        for what in &self.passed {
            self.print(&format!("  {GOOD}✓{GOOD:#} {what}"));
        }
        match failure {
            None => self.print(&format!("{GOOD}All of it is true.{GOOD:#}")),
            Some(what) => {
                self.print(&format!("  {BAD}✗ {what}{BAD:#}\nThe remaining steps were skipped."))
            }
        }
    }
}

/// Formats a duration.
pub(crate) fn format_duration(duration: Duration) -> String {
    let millis = duration.as_secs_f64() * 1e3;
    if millis < 10.0 {
        format!("{millis:.1} ms")
    } else if millis < 10_000.0 {
        format!("{millis:.0} ms")
    } else {
        format!("{:.1} s", millis / 1e3)
    }
}

/// Formats a number with commas between thousands.
pub(crate) fn number(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_durations_are_formatted_for_people() {
        assert_eq!([0, 999, 1000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(format_duration(Duration::from_micros(1250)), "1.2 ms");
        assert_eq!(format_duration(Duration::from_millis(999)), "999 ms");
    }
}
