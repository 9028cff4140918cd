//! A sequence diagram: a vertical line for each node, and a row for each event.
//!
//! The text of an event stands to the right of all lines, in a row of its own. So no texts overlap,
//! however dense the run is. The price: distances show the order of events, not their times.

use svg::node::element::{Circle, Group, Rectangle, Text};

use super::space_time::head;
use super::{Picture, hint, line, short};

const MARGIN: f64 = 16.0;
const ROW: f64 = 22.0;
/// The width of a letter. The font is monospaced.
const LETTER: f64 = 7.3;
/// The width of the column of times.
const TIMES: f64 = 72.0;
const COLUMN_MIN: f64 = 72.0;
const WIDTH_MIN: f64 = 800.0;
/// The most letters of a text. Its tooltip has all.
const MAX_TEXT: usize = 110;
/// The most letters of the name of a node.
const MAX_NAME: usize = 24;
/// The most lines above the diagram.
const MAX_HEADING: usize = 8;

/// The end of a failed run. No text in it may contain a control character.
#[derive(Debug)]
pub(crate) struct Sequence {
    /// What has failed, and then what else the reader must know.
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
    pub(crate) tone: Tone,
    /// The condition of each node after the event.
    pub(crate) conditions: Vec<Condition>,
}

/// How an event is drawn. Nodes are indexes of [`Sequence::nodes`].
#[derive(Debug)]
pub(crate) enum Shape {
    /// A message. Each receiver has the row of its arrival, with a fraction, or `None` if its copy
    /// has not arrived. The sender may be among them.
    Arrows { from: usize, to: Vec<(usize, Option<f64>)> },
    /// An event at these nodes.
    Dots(Vec<usize>),
}

/// The color of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Call,
    Reply,
    Message,
    Library,
    Note,
    /// The start of a node or of a server, an orderly end, or the end of a fault.
    Change,
    /// A call fails, or a process crashes.
    Error,
    Fault,
    Failure,
}

/// How a node is doing, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Well,
    /// A link from it or to it is cut or slow.
    BadLink,
    Paused,
    Down,
}

/// Where the parts of a diagram are.
struct Grid {
    column: f64,
    /// The upper edge of the first row.
    top: f64,
    /// Where the texts begin.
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
        let widest = |texts: &mut dyn Iterator<Item = &String>, max| {
            texts.map(|text| width_of(&cut(text, max))).fold(0.0, f64::max)
        };
        let column = COLUMN_MIN.max(widest(&mut self.nodes.iter(), MAX_NAME) + MARGIN);
        let texts = MARGIN + TIMES + column * self.nodes.len() as f64 + MARGIN / 2.0;
        let longest = widest(&mut self.rows.iter().map(|row| &row.text), MAX_TEXT);
        let width = WIDTH_MIN.max(texts + longest + MARGIN);
        let heading = self.wrapped_heading(((width - 2.0 * MARGIN) / LETTER) as usize);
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
            picture.text((grid.x(node), top - 8.0), "code strong middle", &cut(name, MAX_NAME));
        }
        // In two passes, since an arrow crosses later rows.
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
    fn wrapped_heading(&self, letters: usize) -> Vec<(&'static str, String)> {
        let mut lines: Vec<(&str, String)> = Vec::new();
        for (number, text) in self.heading.iter().enumerate() {
            let class = if number == 0 { "code strong bad" } else { "code" };
            lines.push((class, String::new()));
            for word in text.split_inclusive(' ').map(|word| cut(word, letters)) {
                match lines.last_mut() {
                    Some((_, line))
                        if width_of(line) + width_of(&word) <= letters as f64 * LETTER =>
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
        let stripe = match row.tone {
            Tone::Failure => Some("failure"),
            Tone::Error | Tone::Fault => Some("fault"),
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
    let (stroke, fill) = row.tone.classes();
    let dot = |node, radius: f64| {
        let dot = Circle::new().set("cx", short(grid.x(node))).set("cy", short(y));
        dot.set("r", radius).set("class", fill)
    };
    let mut group = Group::new().add(hint(row.text.as_str()));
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
    let weight = if row.tone == Tone::Failure { " strong" } else { "" };
    let text = Text::new(cut(&row.text, MAX_TEXT)).set("class", format!("code {fill}{weight}"));
    picture.add(group.add(text.set("x", short(grid.texts)).set("y", short(y + 4.0))));
    picture.text((MARGIN + TIMES - 8.0, y + 4.0), "code label end", &row.time);
}

fn draw_legend(picture: &mut Picture, y: f64) {
    let mut x = MARGIN;
    for (class, text) in [
        (Condition::Well.class(), "runs"),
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

impl Tone {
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
            Self::Well => "axis",
            Self::BadLink => "bad-link",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }
}

fn rectangle((x, y): (f64, f64), (width, height): (f64, f64), class: &str) -> Rectangle {
    let placed = Rectangle::new().set("x", short(x)).set("y", short(y));
    placed.set("width", short(width)).set("height", short(height)).set("class", class)
}

/// About how wide a text is. From U+1100 on, many letters are twice as wide.
fn width_of(text: &str) -> f64 {
    text.chars().map(|letter| if letter < '\u{1100}' { LETTER } else { 2.0 * LETTER }).sum()
}

/// Cuts a text to this many letters.
pub(crate) fn cut(text: &str, max: usize) -> String {
    match text.chars().nth(max) {
        Some(_) => text.chars().take(max - 1).chain(['…']).collect(),
        None => text.to_owned(),
    }
}
