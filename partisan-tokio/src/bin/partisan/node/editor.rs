//! The line editor of the prompt, and a printer that writes above the line being typed.
//!
//! On Unix, rustyline 18 ignores the keys that it has buffered while it has an external printer, so
//! the prompt would stall when several keys arrive in one read. Version 19 fixes that, but needs Rust
//! 1.95. This module therefore mirrors what the editor shows, and redraws it after each text.

use std::borrow::Cow;
use std::sync::Arc;

use parking_lot::Mutex;
use rustyline::completion::Completer;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{Editor, Helper};

use crate::output::Print;

/// Reads lines from the terminal, with editing and a history.
pub(super) struct LineEditor(Editor<Mirror, DefaultHistory>);

impl LineEditor {
    #[cfg(unix)]
    pub(super) fn open() -> rustyline::Result<(Self, Print)> {
        use std::io::Write;

        // The editor calls a highlighter only if colors are on. The mirror adds none.
        let config = rustyline::Config::builder().color_mode(rustyline::ColorMode::Forced).build();
        let mut editor = Editor::with_config(config)?;
        let mirror = Mirror::default();
        editor.set_helper(Some(mirror.clone()));

        let print = move |text: String| {
            let mut output = std::io::stdout();
            let size = rustix::termios::tcgetwinsize(&output).ok().filter(|size| size.ws_col > 0);
            let columns = size.map_or(80, |size| size.ws_col.into());
            // The lock keeps the editor from drawing a newer line before this one is written.
            let shown = mirror.0.lock();
            let text = shown.redraw_below(&text, columns);
            // The node must keep running if its terminal is gone.
            _ = output.write_all(text.as_bytes()).and_then(|()| output.flush());
        };
        Ok((Self(editor), Box::new(print)))
    }

    #[cfg(not(unix))]
    pub(super) fn open() -> rustyline::Result<(Self, Print)> {
        use rustyline::ExternalPrinter;

        let mut editor = Editor::new()?;
        let mut printer = editor.create_external_printer()?;
        Ok((Self(editor), Box::new(move |text| drop(printer.print(text)))))
    }

    pub(super) fn read_line(&mut self, prompt: &str) -> rustyline::Result<String> {
        let line = self.0.readline(prompt);
        if let Some(mirror) = self.0.helper() {
            *mirror.0.lock() = Shown::default();
        }
        // An error is ignored: the history is only a convenience.
        line.inspect(|text| _ = self.0.add_history_entry(text.as_str()))
    }
}

/// What the editor has drawn. Empty between two lines.
#[derive(Default)]
#[cfg_attr(not(unix), allow(dead_code))]
struct Shown {
    prompt: String,
    line: String,
    /// The cursor's byte offset in `line`.
    cursor: usize,
}

#[cfg(unix)]
impl Shown {
    /// Returns the output that erases the prompt, prints `text`, and restores the prompt and cursor.
    fn redraw_below(&self, text: &str, columns: usize) -> String {
        let Self { prompt, line, cursor } = self;
        if prompt.is_empty() {
            return text.into();
        }

        let (to_cursor, from_cursor) = draw(&format!("{prompt}{}", &line[..*cursor]), columns);
        let (to_end, from_end) = draw(&format!("{prompt}{line}"), columns);
        format!("{from_cursor}\x1b[J{text}{to_end}{from_end}{to_cursor}")
    }
}

/// Returns the output that draws `text`, and the output that then moves back to its beginning.
#[cfg(unix)]
fn draw(text: &str, columns: usize) -> (String, String) {
    let mut row = 0;
    let mut column = 0;
    for character in text.chars() {
        let width =
            rustyline::GraphemeClusterMode::WcWidth.width(character.encode_utf8(&mut [0; 4]));
        (row, column) = match usize::from(width) {
            _ if character == '\n' => (row + 1, 0),
            width if column + width > columns => (row + 1, width),
            width => (row, column + width),
        };
    }

    // A terminal leaves the cursor in a full row, but the editor expects it in the next one.
    let wraps = usize::from(column == columns);
    (text.to_owned() + &"\n".repeat(wraps), "\x1b[A".repeat(row + wraps) + "\r")
}

/// A highlighter that only records what it is shown.
#[derive(Clone, Default)]
struct Mirror(Arc<Mutex<Shown>>);

impl Highlighter for Mirror {
    fn highlight<'l>(&self, line: &'l str, cursor: usize) -> Cow<'l, str> {
        let mut shown = self.0.lock();
        shown.line = line.into();
        shown.cursor = cursor;
        line.into()
    }

    fn highlight_prompt<'b, 's: 'b, 'p: 'b>(&'s self, prompt: &'p str, _: bool) -> Cow<'b, str> {
        self.0.lock().prompt = prompt.into();
        prompt.into()
    }

    /// Makes the editor draw the whole line after each key.
    fn highlight_char(&self, _: &str, _: usize, _: CmdKind) -> bool {
        true
    }
}

impl Completer for Mirror {
    type Candidate = String;
}

impl Hinter for Mirror {
    type Hint = String;
}

impl Validator for Mirror {}

impl Helper for Mirror {}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_line_and_its_cursor_are_restored_below_the_text() {
        let shown = Shown { prompt: "a> ".into(), line: "members".into(), cursor: 3 };

        // In five columns the line fills two rows. `\x1b[A` moves up, and `\x1b[J` erases below.
        let expected = "\x1b[A\r\x1b[Jnews\na> members\n\x1b[A\x1b[A\ra> mem";
        assert_eq!(shown.redraw_below("news\n", 5), expected);
        assert_eq!(Shown::default().redraw_below("news\n", 5), "news\n");
    }
}
