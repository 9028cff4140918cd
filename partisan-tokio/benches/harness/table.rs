//! Tables in Markdown. Each row is printed as soon as it is measured.

use std::fmt::Display;

/// The width of a column of numbers, unless its heading is longer.
const FIGURE_WIDTH: usize = 8;

#[derive(Debug)]
pub(crate) struct Table {
    has_headings: bool,
}

impl Table {
    /// Prints the title.
    pub(crate) fn start(title: &str) -> Self {
        println!("\n{title}\n");
        Self { has_headings: false }
    }

    /// Prints a row. Before the first row, also prints the column headings.
    pub(crate) fn row(&mut self, cells: &[Cell]) {
        if !self.has_headings {
            print_line(cells, |cell| cell.heading.clone());
            print_line(cells, |cell| "-".repeat(cell.width));
            self.has_headings = true;
        }
        print_line(cells, |cell| cell.value.clone());
    }
}

/// A value, and the column that it belongs to.
#[derive(Debug)]
pub(crate) struct Cell {
    heading: String,
    width: usize,
    value: String,
}

/// A cell in a column of numbers.
pub(crate) fn figure(heading: &str, decimals: usize, value: impl Display) -> Cell {
    text(heading, FIGURE_WIDTH, format!("{value:.decimals$}"))
}

/// A cell in a column of texts with up to `width` characters.
pub(crate) fn text(heading: &str, width: usize, value: impl Into<String>) -> Cell {
    Cell { heading: heading.to_owned(), width: width.max(heading.len()), value: value.into() }
}

fn print_line(cells: &[Cell], content: impl Fn(&Cell) -> String) {
    for cell in cells {
        print!("| {:>width$} ", content(cell), width = cell.width);
    }
    println!("|");
}
