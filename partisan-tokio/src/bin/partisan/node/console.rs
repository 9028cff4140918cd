//! The terminal or pipe that a node was started from. Output does not disturb a line that is being
//! typed.

use std::io::{BufRead, IsTerminal, Read, Write};
use std::time::{Duration, Instant};

use partisan_tokio::NodeName;
use rustyline::error::ReadlineError;
use tokio::sync::mpsc;

use super::editor::LineEditor;
use super::log::Log;
use crate::output::{Output, Print};

/// How long to wait at exit for the remaining output to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum length of an input line, in bytes.
const MAX_LINE: usize = 1 << 20;
/// How many characters of an error are printed. An error may quote a line of input.
const MAX_ERROR_CHARS: usize = 400;

/// A line of input, or its end.
#[derive(Debug)]
pub(crate) enum Line {
    Text(String),
    /// Ctrl-C or Ctrl-D, or the terminal was closed.
    Quit,
}

/// Prints lines, above the prompt if there is one. It never waits for a slow reader. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub(crate) struct Console {
    started: Instant,
    output: Output,
    /// In JSON mode, all output goes through the log.
    log: Log,
    /// The terminal settings at startup, which [`Console::close`] restores.
    #[cfg(unix)]
    saved_termios: Option<rustix::termios::Termios>,
}

impl Console {
    /// Starts reading standard input. If that is a pipe, the receiver closes when the pipe does.
    pub(crate) fn open(name: &NodeName, log: Log) -> (Self, mpsc::Receiver<Line>) {
        let (sender, lines) = mpsc::channel(16);
        #[cfg(unix)]
        let saved_termios = rustix::termios::tcgetattr(std::io::stdin()).ok();
        let is_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        let editor = if is_terminal && !log.is_json() { prompt(name, &sender) } else { None };
        let has_editor = editor.is_some();

        // Write errors are ignored, because the node must keep running if its output is closed.
        let print_to_stdout =
            || -> Print { Box::new(|text| drop(std::io::stdout().write_all(text.as_bytes()))) };
        let print = editor.unwrap_or_else(print_to_stdout);
        let output = Output::new(print);
        log.print_to(output.clone());

        let console = Self {
            started: Instant::now(),
            output,
            log,
            #[cfg(unix)]
            saved_termios,
        };

        if !has_editor {
            let console = console.clone();
            std::thread::spawn(move || read_pipe(&sender, &console));
        }
        (console, lines)
    }

    /// Prints one or more whole lines.
    pub(crate) fn print(&self, text: &str) {
        if !self.log.is_json() {
            return self.output.print(format!("{text}\n"));
        }
        match text.strip_prefix("! ") {
            Some(warning) => tracing::warn!(target: "partisan::console", "{warning}"),
            None => tracing::info!(target: "partisan::console", "{text}"),
        }
    }

    /// Prints why an input line was rejected. The middle of a long message is elided.
    pub(crate) fn error(&self, text: &str) {
        let mut starts = text.char_indices().map(|(at, _)| at);
        match (starts.nth(MAX_ERROR_CHARS / 2), starts.nth_back(MAX_ERROR_CHARS / 2)) {
            (Some(head), Some(tail)) => {
                self.print(&format!("error: {}...{}", &text[..head], &text[tail..]));
            }
            _ => self.print(&format!("error: {text}")),
        }
    }

    /// Prints one line with the time since the start.
    pub(crate) fn print_timed(&self, text: &str) {
        if self.log.is_json() {
            return self.print(text);
        }
        let seconds = self.started.elapsed().as_secs_f64();
        self.print(&format!("[{seconds:9.3}] {text}"));
    }

    /// Prints a cluster event, except in JSON mode, where the log already contains it.
    pub(crate) fn print_event(&self, text: &str) {
        if !self.log.is_json() {
            self.print_timed(text);
        }
    }

    /// Flushes the output, with a timeout, and restores the terminal's settings.
    pub(crate) fn close(&self) {
        self.output.finish(FLUSH_TIMEOUT);
        #[cfg(unix)]
        if let Some(saved_termios) = &self.saved_termios {
            use rustix::termios::{OptionalActions, tcsetattr};
            // `TCSANOW`, because the output never drains on a terminal that is paused by Ctrl-S.
            // An error is ignored, because the terminal may be gone.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, saved_termios);
        }
    }
}

fn prompt(name: &NodeName, lines: &mpsc::Sender<Line>) -> Option<Print> {
    let (mut editor, print) = LineEditor::open().ok()?;
    let prompt = format!("{}> ", name.as_str());
    let lines = lines.clone();
    std::thread::spawn(move || {
        loop {
            let line = match editor.read_line(&prompt) {
                Ok(text) => Line::Text(text),
                // A signal such as a window resize has interrupted the read.
                Err(ReadlineError::Signal(_)) => continue,
                // Reading from a closed terminal fails with an I/O error.
                Err(_) => Line::Quit,
            };
            let quit = matches!(line, Line::Quit);
            if lines.blocking_send(line).is_err() || quit {
                return;
            }
        }
    });
    Some(print)
}

/// Forwards the lines of standard input to `lines` until end of input or an error.
fn read_pipe(lines: &mpsc::Sender<Line>, console: &Console) -> Option<()> {
    let mut input = std::io::stdin().lock();
    loop {
        let mut line = Vec::new();
        // Read one byte past the limit, to detect a line that is too long.
        let read = input.by_ref().take(MAX_LINE as u64 + 1).read_until(b'\n', &mut line).ok()?;
        if read == 0 {
            return None;
        }
        if read > MAX_LINE && !line.ends_with(b"\n") {
            console.error("a line of input is longer than 1 MiB, and is ignored");
            input.skip_until(b'\n').ok()?;
            continue;
        }
        match std::str::from_utf8(&line) {
            Ok(text) => {
                let text = text.trim_end_matches(['\r', '\n']).to_owned();
                lines.blocking_send(Line::Text(text)).ok()?;
            }
            Err(_) => console.error("a line of input is not UTF-8, and is ignored"),
        }
    }
}
