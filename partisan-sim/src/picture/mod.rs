//! Pictures of overlays and runs as SVG, and the report that contains them.
//!
//! A [`Picture`] uses style classes instead of colors. [`Picture::standalone`] includes the style
//! sheet, in a form that converters and editors understand, and follows a browser's light or dark
//! mode. [`Picture::inline`] is for a page that already has the style sheet. Equal overlays give
//! identical pictures, byte for byte.

mod curves;
mod heat;
mod histogram;
mod layout;
pub(crate) mod numbers;
mod overlay;
pub(crate) mod page;
pub mod report;
#[cfg(feature = "services")]
pub(crate) mod sequence;
mod space_time;
mod tree;

pub(crate) use curves::{Chart, Curve};
pub(crate) use heat::heat_map;
pub(crate) use histogram::Bars;
pub(crate) use layout::Layout;
pub(crate) use numbers::number;
pub(crate) use overlay::{Coloring, MAX_NODES, overlay};
pub(crate) use space_time::{Message, Seen, SpaceTime, name as frame_name};
pub(crate) use tree::Tree;

use svg::Document;
use svg::node::Node as _;
use svg::node::element::{Line, Rectangle, Style, Text, Title};

/// The style sheet with all colors, for light and dark mode.
const STYLE: &str = include_str!("style.css");

/// The width of pictures in SVG units. A page can show them at any size.
const WIDTH: f64 = 640.0;

/// A finished picture.
#[derive(Clone, Debug)]
pub struct Picture {
    document: Document,
    size: (f64, f64),
    /// A short description.
    pub title: String,
}

impl Picture {
    fn new(title: impl Into<String>, width: f64, height: f64) -> Self {
        let title = title.into();
        let document = Document::new()
            .set("viewBox", format!("0 0 {} {}", rounded(width), rounded(height)))
            .set("class", "picture")
            .set("role", "img")
            .set("aria-label", title.clone());
        Self { document, size: (rounded(width), rounded(height)), title }
    }

    fn add(&mut self, node: impl Into<Box<dyn svg::Node>>) {
        self.document.append(node);
    }

    fn text(&mut self, at: (f64, f64), class: &str, text: &str) {
        let label =
            Text::new(text).set("x", rounded(at.0)).set("y", rounded(at.1)).set("class", class);
        self.add(label);
    }

    fn line(&mut self, from: (f64, f64), to: (f64, f64), class: &str) {
        self.add(line(from, to, class));
    }

    /// The picture for a page that contains the style sheet.
    #[must_use]
    pub fn inline(&self) -> String {
        self.document.to_string()
    }

    /// The picture as a complete SVG file.
    #[must_use]
    pub fn standalone(&self) -> String {
        let (width, height) = self.size;
        let mut document = self.document.clone().set("width", width).set("height", height);
        let paper =
            Rectangle::new().set("width", width).set("height", height).set("class", "paper");
        if let Some(children) = document.get_children_mut() {
            children.splice(..0, [Style::new(plain_style()).into(), paper.into()]);
        }
        format!("{document}\n")
    }
}

/// Returns [`STYLE`] with its CSS variables substituted, because only browsers support them.
fn plain_style() -> String {
    let (colors, rules) = STYLE.split_at(STYLE.find(".picture").unwrap_or_default());
    let (light, dark) = colors.split_once("@media").unwrap_or_default();
    let with = |colors: &str| {
        let colors = colors.split("--").filter_map(|it| it.split(';').next()?.split_once(": "));
        colors.fold(rules.to_owned(), |rules, (name, color)| {
            rules.replace(&format!("var(--{name})"), color)
        })
    };
    format!("{}@media (prefers-color-scheme: dark) {{\n{}}}", with(light), with(dark))
}

fn line(from: (f64, f64), to: (f64, f64), class: &str) -> Line {
    Line::new()
        .set("x1", rounded(from.0))
        .set("y1", rounded(from.1))
        .set("x2", rounded(to.0))
        .set("y2", rounded(to.1))
        .set("class", class)
}

/// The tooltip of an element.
fn tooltip(text: impl Into<String>) -> Title {
    Title::new(text)
}

/// Rounds a coordinate to one decimal, which keeps the files small.
fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Formats a number for an axis, where there is little space.
fn axis_label(value: f64) -> String {
    match value.abs() {
        size if size >= 1e6 => number(value / 1e6) + " M",
        size if size >= 1e4 => number(value / 1e3) + " k",
        _ => {
            let text = number(value);
            let whole = text.trim_end_matches('0').trim_end_matches('.');
            if text.contains('.') { whole.to_owned() } else { text }
        }
    }
}

/// Returns about `count` round numbers that cover the range from `min` to `max`.
fn ticks(min: f64, max: f64, count: usize) -> Vec<f64> {
    let span = if max > min { max - min } else { 1.0 };
    let rough = span / count as f64;
    let power = 10_f64.powf(rough.log10().floor());
    let step = [1.0, 2.0, 2.5, 5.0, 10.0].map(|factor| factor * power);
    let step = step.into_iter().find(|step| *step >= rough).unwrap_or(power * 10.0);
    let first = (min / step).floor() as i64;
    let last = ((max / step - 1e-9).ceil() as i64).max(first + 1);
    (first..=last).map(|tick| tick as f64 * step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators_and_useful_decimals() {
        let pairs = [
            (5.0, "5"),
            (12_345.0, "12,345"),
            (1_234.0, "1234"),
            (6.3589, "6.36"),
            (0.000_92, "0.00092"),
            (-1_234_567.2, "-1,234,567"),
            (0.9987, "0.999"),
        ];
        for (value, text) in pairs {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn axis_numbers_have_short_units() {
        let values = [0.0, 7_500.0, 20_000.0, 60_000_000.0, -1_500_000.0];
        assert_eq!(values.map(axis_label), ["0", "7500", "20 k", "60 M", "-1.50 M"]);
    }

    #[test]
    fn ticks_are_round_and_cover_the_range() {
        assert_eq!(ticks(0.0, 60.0, 6), [0.0, 10.0, 20.0, 30.0, 40.0, 50.0, 60.0]);
        assert_eq!(ticks(0.0, 4.2, 4), [0.0, 2.0, 4.0, 6.0]);
        assert!(ticks(0.0, 0.0, 4).len() >= 2);
    }

    #[test]
    fn a_standalone_picture_contains_its_style() {
        let mut picture = Picture::new("a < b", 10.0, 10.0);
        picture.text((1.0, 2.0), "label", "5 > 3 & more");

        let standalone = picture.standalone();
        let inline = picture.inline();
        assert!(standalone.contains("prefers-color-scheme") && !inline.contains("<style"));
        assert!(
            standalone.contains(".f0 { fill: #2a6fdb; }") && !standalone.contains("var("),
            "{standalone}"
        );
        for text in [standalone, inline] {
            assert!(text.contains("5 &gt; 3 &amp; more"), "{text}");
            assert!(text.contains("aria-label=\"a &lt; b\""), "{text}");
        }
    }
}
