//! A sequence diagram: a vertical line for each node, and a row for each event.
//!
//! Each event has its own row, with its text to the right of all lines, so texts never overlap. The
//! drawback is that vertical distance shows only the order of events, not elapsed time.

use svg::node::element::{Circle, Group, Rectangle, Text};

use super::space_time::head;
use super::{Picture, line, rounded, tooltip};

const MARGIN: f64 = 16.0;
const ROW: f64 = 22.0;
/// The width of a character in the monospaced font.
const CHAR_WIDTH: f64 = 7.3;
/// The width of the column of times.
const TIMES: f64 = 72.0;
const MIN_COLUMN_WIDTH: f64 = 72.0;
const MIN_WIDTH: f64 = 800.0;
/// The maximum number of characters in an event's text. The tooltip has the full text.
const MAX_TEXT: usize = 110;
/// The maximum number of characters in a node name.
const MAX_NAME: usize = 24;
/// The maximum number of lines in the heading.
const MAX_HEADING: usize = 8;

/// The last events of a failed run. Its texts must not contain control characters.
#[derive(Debug)]
pub(crate) struct Sequence {
    /// The failure, followed by further details such as the faults.
    pub(crate) heading: Vec<String>,
    pub(crate) nodes: Vec<String>,
    pub(crate) rows: Vec<Row>,
}

/// One event.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) time: String,
    pub(crate) text: String,
    pub(crate) shape: Shape,
    pub(crate) category: Category,
    /// The condition of each node after the event.
    pub(crate) conditions: Vec<Condition>,
}

/// How an event is drawn. Nodes are indexes of [`Sequence::nodes`].
#[derive(Debug)]
pub(crate) enum Shape {
    /// A message. Each receiver comes with the fractional row of the arrival, or `None` if its copy
    /// has not arrived. The sender may be one of the receivers.
    Arrows { from: usize, to: Vec<(usize, Option<f64>)> },
    /// An event at these nodes.
    Dots(Vec<usize>),
}

/// The category of an event, which determines its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    Call,
    Reply,
    Message,
    Library,
    Note,
    /// A node or a server starts or stops gracefully, or a fault heals.
    Change,
    /// A call fails, or a process crashes.
    Error,
    Fault,
    Failure,
}

/// The health of a node, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Healthy,
    /// A link from it or to it is cut or slow.
    BadLink,
    Paused,
    Down,
}

/// The layout of a diagram.
struct Grid {
    column: f64,
    /// The upper edge of the first row.
    top: f64,
    /// The left edge of the event texts.
    texts: f64,
    width: f64,
}

impl Grid {
    fn x(&self, node: usize) -> f64 {
        MARGIN + TIMES + (node as f64 + 0.5) * self.column
    }

    /// The middle of a row.
    fn y(&self, row: f64) -> f64 {
        self.top + (row + 0.5) * ROW
    }
}

impl Sequence {
    pub(crate) fn picture(&self) -> Picture {
        // From left to right: the times, a column for each node, and the texts.
        let widest = |texts: &mut dyn Iterator<Item = &String>, max| {
            texts.map(|text| width_of(&truncate(text, max))).fold(0.0, f64::max)
        };
        let column = MIN_COLUMN_WIDTH.max(widest(&mut self.nodes.iter(), MAX_NAME) + MARGIN);
        let texts = MARGIN + TIMES + column * self.nodes.len() as f64 + MARGIN / 2.0;
        let longest = widest(&mut self.rows.iter().map(|row| &row.text), MAX_TEXT);
        let width = MIN_WIDTH.max(texts + longest + MARGIN);
        let heading = self.wrapped_heading(((width - 2.0 * MARGIN) / CHAR_WIDTH) as usize);
        let top = MARGIN + (heading.len() as f64 + 1.5) * ROW;
        let grid = Grid { column, top, texts, width };
        let bottom = top + self.rows.len() as f64 * ROW;

        let title = self.heading.first().cloned().unwrap_or_default();
        let mut picture = Picture::new(title, width, bottom + 2.0 * ROW);
        for (number, (class, text)) in heading.iter().enumerate() {
            picture.text((MARGIN, MARGIN + (number as f64 + 0.5) * ROW), class, text);
        }
        picture.text((MARGIN + TIMES - 8.0, top - 8.0), "code label end", "seconds");
        for (node, name) in self.nodes.iter().enumerate() {
            picture.text(
                (grid.x(node), top - 8.0),
                "code strong middle",
                &truncate(name, MAX_NAME),
            );
        }

        // Draw all backgrounds first, because they would cover arrows that cross later rows.
        for (number, row) in self.rows.iter().enumerate() {
            self.draw_background(&mut picture, &grid, number, row);
        }
        for (number, row) in self.rows.iter().enumerate() {
            draw_event(&mut picture, &grid, number as f64, row);
        }
        draw_legend(&mut picture, bottom + ROW);
        picture
    }

    /// The lines of the heading, each with its classes.
    fn wrapped_heading(&self, max_chars: usize) -> Vec<(&'static str, String)> {
        let mut lines: Vec<(&str, String)> = Vec::new();
        for (number, text) in self.heading.iter().enumerate() {
            let class = if number == 0 { "code strong bad" } else { "code" };
            lines.push((class, String::new()));
            for word in text.split_inclusive(' ').map(|word| truncate(word, max_chars)) {
                match lines.last_mut() {
                    Some((_, line))
                        if width_of(line) + width_of(&word) <= max_chars as f64 * CHAR_WIDTH =>
                    {
                        *line += &word;
                    }
                    _ => lines.push((class, word)),
                }
            }
        }
        if lines.len() > MAX_HEADING {
            lines.truncate(MAX_HEADING - 1);
            lines.push(("code", "…".into()));
        }
        lines
    }

    /// Draws the stripe of a row, and the lines of the nodes from this event to the next.
    fn draw_background(&self, picture: &mut Picture, grid: &Grid, number: usize, row: &Row) {
        let y = grid.y(number as f64);
        let stripe = match row.category {
            Category::Failure => Some("failure"),
            Category::Error | Category::Fault => Some("fault"),
            _ => number.is_multiple_of(2).then_some("stripe"),
        };
        if let Some(class) = stripe {
            picture.add(rectangle((0.0, y - ROW / 2.0), (grid.width, ROW), class));
        }
        if number + 1 < self.rows.len() {
            for (node, condition) in row.conditions.iter().enumerate() {
                picture.line((grid.x(node), y), (grid.x(node), y + ROW), condition.class());
            }
        }
    }
}

fn draw_event(picture: &mut Picture, grid: &Grid, number: f64, row: &Row) {
    let y = grid.y(number);
    let (stroke, fill) = row.category.classes();
    let dot = |node, radius: f64| {
        let dot = Circle::new().set("cx", rounded(grid.x(node))).set("cy", rounded(y));
        dot.set("r", radius).set("class", fill)
    };

    let mut group = Group::new().add(tooltip(row.text.as_str()));
    match row.shape {
        Shape::Arrows { from, ref to } => {
            let start = (grid.x(from), y);
            for &(to, arrival) in to.iter().filter(|(to, _)| *to != from) {
                if let Some(arrival) = arrival {
                    let end = (grid.x(to), grid.y(arrival));
                    group = group.add(line(start, end, &format!("flight {stroke}")));
                    group = group.add(head(start, end, 9.0).set("class", fill));
                    continue;
                }

                // A copy that has not arrived is a dashed line that ends in a cross.
                let x = grid.x(to) + (start.0 - grid.x(to)).signum() * grid.column / 4.0;
                group = group.add(line(start, (x, y), &format!("flight lost {stroke}")));
                for slope in [-4.0, 4.0] {
                    group =
                        group.add(line((x - 4.0, y - slope), (x + 4.0, y + slope), "flight s-bad"));
                }
            }

            let is_local = to.iter().any(|(to, _)| *to == from);
            group = group.add(dot(from, if is_local { 4.5 } else { 2.5 }));
        }
        Shape::Dots(ref nodes) => {
            group = nodes.iter().fold(group, |group, node| group.add(dot(*node, 4.5)));
        }
    }

    let weight = if row.category == Category::Failure { " strong" } else { "" };
    let text =
        Text::new(truncate(&row.text, MAX_TEXT)).set("class", format!("code {fill}{weight}"));
    picture.add(group.add(text.set("x", rounded(grid.texts)).set("y", rounded(y + 4.0))));
    picture.text((MARGIN + TIMES - 8.0, y + 4.0), "code label end", &row.time);
}

fn draw_legend(picture: &mut Picture, y: f64) {
    let mut x = MARGIN;
    for (class, text) in [
        (Condition::Healthy.class(), "runs"),
        (Condition::BadLink.class(), "has a cut or slow link"),
        (Condition::Paused.class(), "is paused"),
        (Condition::Down.class(), "is down"),
        ("flight lost s7", "has not arrived"),
    ] {
        picture.line((x, y), (x + 24.0, y), class);
        picture.text((x + 30.0, y + 4.0), "code label", text);
        x += 54.0 + width_of(text);
    }
}

impl Category {
    /// The classes for strokes and for areas.
    const fn classes(self) -> (&'static str, &'static str) {
        match self {
            Self::Call => ("s0", "f0"),
            Self::Reply => ("s2", "f2"),
            Self::Message => ("s3", "f3"),
            Self::Library => ("s7", "f7"),
            Self::Note => ("s1", "f1"),
            Self::Change => ("axis", "root"),
            Self::Error | Self::Fault | Self::Failure => ("s-bad", "bad"),
        }
    }
}

impl Condition {
    const fn class(self) -> &'static str {
        match self {
            Self::Healthy => "axis",
            Self::BadLink => "bad-link",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }
}

fn rectangle((x, y): (f64, f64), (width, height): (f64, f64), class: &str) -> Rectangle {
    let placed = Rectangle::new().set("x", rounded(x)).set("y", rounded(y));
    placed.set("width", rounded(width)).set("height", rounded(height)).set("class", class)
}

/// Estimates the width of a text. From U+1100 on, many characters are double width.
fn width_of(text: &str) -> f64 {
    text.chars()
        .map(|character| if character < '\u{1100}' { CHAR_WIDTH } else { 2.0 * CHAR_WIDTH })
        .sum()
}

/// Truncates a text to `max` characters, with an ellipsis if it was longer.
pub(crate) fn truncate(text: &str, max: usize) -> String {
    match text.chars().nth(max) {
        Some(_) => text.chars().take(max - 1).chain(['…']).collect(),
        None => text.to_owned(),
    }
}
