//! A chart with curves, for example of numbers over time.

use svg::node::element::{Path, Rectangle};

use super::{Picture, WIDTH, axis_label, line, number, rounded, ticks, tooltip};

const HEIGHT: f64 = 220.0;
const LEFT: f64 = 52.0;
const RIGHT: f64 = 116.0;
const TOP: f64 = 14.0;
const BOTTOM: f64 = 40.0;
/// The approximate width of a character, in a wide font.
const CHAR_WIDTH: f64 = 7.5;
/// The number of rows that are available for the labels of marks.
const MARK_ROWS: usize = 3;
/// The maximum number of points of a curve that are drawn. If there are more, some are left out.
const MAX_POINTS: usize = 600;

/// One curve.
#[derive(Clone, Debug)]
pub(crate) struct Curve {
    /// The label of the curve.
    pub name: String,
    /// The points, ordered by their first coordinate.
    pub points: Vec<(f64, f64)>,
}

/// The content of a chart.
#[derive(Clone, Debug)]
pub(crate) struct Chart<'a> {
    /// A short description.
    pub title: &'a str,
    /// The label of the horizontal axis.
    pub axis: &'a str,
    /// The curves, up to eight.
    pub curves: Vec<Curve>,
    /// The range of values that the chart covers at least.
    pub range: (f64, f64),
    /// Times of events, with labels.
    pub marks: Vec<(f64, String)>,
}

struct Frame {
    x: (f64, f64),
    y: (f64, f64),
}

impl Frame {
    fn at(&self, (x, y): (f64, f64)) -> (f64, f64) {
        let (min_x, max_x) = self.x;
        let (min_y, max_y) = self.y;
        let across = (x - min_x) / (max_x - min_x).max(1e-9);
        let up = (y - min_y) / (max_y - min_y).max(1e-9);
        let width = WIDTH - LEFT - RIGHT;
        let height = HEIGHT - TOP - BOTTOM;
        (LEFT + across * width, HEIGHT - BOTTOM - up * height)
    }
}

impl Chart<'_> {
    /// Draws the chart.
    #[must_use]
    pub(crate) fn picture(&self) -> Picture {
        let mut picture = Picture::new(self.title, WIDTH, HEIGHT);

        let points = || self.curves.iter().flat_map(|curve| &curve.points);
        let bounds = |values: &mut dyn Iterator<Item = f64>, start: (f64, f64)| {
            values.fold(start, |(min, max), value| (min.min(value), max.max(value)))
        };
        let (x_min, x_max) = bounds(&mut points().map(|(x, _)| *x), (f64::MAX, f64::MIN));
        // Without any points the bounds are inverted, so use a default range.
        let (x_min, x_max) = if x_min > x_max { (0.0, 1.0) } else { (x_min, x_max) };
        let (lowest, highest) = bounds(&mut points().map(|(_, y)| *y), self.range);
        let levels = ticks(lowest, highest, 4);
        let y_min = levels[0];
        let frame = Frame { x: (x_min, x_max), y: (y_min, levels[levels.len() - 1]) };

        // The axes and their labels.
        for level in levels {
            let (left, at) = frame.at((x_min, level));
            picture.line((left, at), (WIDTH - RIGHT, at), "rule");
            picture.text((LEFT - 8.0, at + 4.0), "label end", &axis_label(level));
        }
        for tick in ticks(x_min, x_max, 6).into_iter().filter(|tick| (x_min..=x_max).contains(tick))
        {
            let (at, bottom) = frame.at((tick, y_min));
            picture.text((at, bottom + 16.0), "label middle", &axis_label(tick));
        }
        picture.text((WIDTH - RIGHT, HEIGHT - 6.0), "label end", self.axis);
        picture.line(frame.at((x_min, y_min)), frame.at((x_max, y_min)), "axis");

        self.draw_marks(&mut picture, &frame);
        for (number, curve) in self.curves.iter().enumerate() {
            picture.add(path(curve, number, &frame));
        }
        self.name_curves(&mut picture, &frame);
        self.add_tooltips(&mut picture, &frame);
        picture
    }

    /// Draws a line for each mark. Its label goes in the highest row where it overlaps no other
    /// label. If no row has space, only the tooltip names the mark.
    fn draw_marks(&self, picture: &mut Picture, frame: &Frame) {
        let mut free_from = [f64::MIN; MARK_ROWS];
        for (at, what) in &self.marks {
            let (at, top) = frame.at((*at, frame.y.1));
            picture.add(line((at, top), (at, HEIGHT - BOTTOM), "mark").add(tooltip(what.as_str())));
            let width = what.chars().count() as f64 * CHAR_WIDTH;
            // Keep the label inside the plot, because the curve names are to the right of it.
            let left = (at + 4.0).min(WIDTH - RIGHT - width);
            if let Some(row) = free_from.iter().position(|free| *free <= left) {
                picture.text((left, top + 10.0 + 13.0 * row as f64), "label", what);
                free_from[row] = left + width + CHAR_WIDTH;
            }
        }
    }

    /// Writes the names at the ends of the curves, and moves them apart if they would overlap.
    fn name_curves(&self, picture: &mut Picture, frame: &Frame) {
        let mut names: Vec<_> = self
            .curves
            .iter()
            .enumerate()
            .filter_map(|(number, curve)| Some((frame.at(*curve.points.last()?).1, number)))
            .collect();
        names.sort_by(|a, b| a.0.total_cmp(&b.0));
        // Push overlapping names down, then push them back up from the bottom edge.
        let mut free = TOP;
        for (at, _) in &mut names {
            *at = at.max(free);
            free = *at + 14.0;
        }
        let mut free = HEIGHT - BOTTOM - 2.0;
        for (at, _) in names.iter_mut().rev() {
            *at = at.min(free);
            free = *at - 14.0;
        }
        for (at, number) in names {
            let class = format!("strong f{}", number % 8);
            picture.text((WIDTH - RIGHT + 8.0, at + 4.0), &class, &self.curves[number].name);
        }
    }

    /// Adds invisible columns whose tooltips show the values of all curves.
    fn add_tooltips(&self, picture: &mut Picture, frame: &Frame) {
        let Some(longest) = self.curves.iter().max_by_key(|curve| curve.points.len()) else {
            return;
        };

        let stride = longest.points.len().div_ceil(120).max(1);
        let width = (WIDTH - LEFT - RIGHT) / (longest.points.len() / stride).max(1) as f64;
        for (x, _) in longest.points.iter().step_by(stride) {
            let mut text = format!("{} {}", self.axis, number(*x));
            for curve in &self.curves {
                let index = curve.points.partition_point(|point| point.0 < *x - 1e-9);
                if let Some((_, y)) = curve.points.get(index) {
                    text += &format!("\n{}: {}", curve.name, number(*y));
                }
            }

            let (at, top) = frame.at((*x, frame.y.1));
            let column = Rectangle::new()
                .set("x", rounded(at - width / 2.0))
                .set("y", rounded(top))
                .set("width", rounded(width))
                .set("height", rounded(HEIGHT - BOTTOM - TOP))
                .set("class", "hit");
            picture.add(column.add(tooltip(text)));
        }
    }
}

/// The SVG path of a curve, downsampled to about `MAX_POINTS`. `number` selects the color.
fn path(curve: &Curve, number: usize, frame: &Frame) -> Path {
    let stride = curve.points.len().div_ceil(MAX_POINTS).max(1);
    let last = curve.points.len().saturating_sub(1);

    let mut data = String::new();
    for (index, point) in curve.points.iter().enumerate() {
        if index.is_multiple_of(stride) || index == last {
            let (x, y) = frame.at(*point);
            let character = if index == 0 { 'M' } else { 'L' };
            data += &format!("{character}{} {}", rounded(x), rounded(y));
        }
    }
    Path::new().set("d", data).set("class", format!("curve s{}", number % 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curves_have_names_marks_and_tooltips() {
        let points = (0..2_000).map(|x| (f64::from(x), f64::from(x % 7))).collect();
        let curves = vec![
            Curve { name: "up".into(), points },
            Curve { name: "flat".into(), points: vec![(0.0, 6.0), (1_999.0, 6.0)] },
            Curve { name: "none".into(), points: Vec::new() },
        ];
        let marks = vec![(500.0, "crash".to_owned())];
        let chart = Chart { title: "t", axis: "seconds", curves, range: (0.0, 1.0), marks };

        let text = chart.picture().inline();
        assert_eq!(text.matches("<path").count(), 3);
        assert!(text.matches('L').count() < 700, "thinned out");
        for part in ["up", "flat", "crash", "seconds 1700\nup: 6\nflat: 6"] {
            assert!(text.contains(part), "{part}");
        }
        assert!(!text.contains("NaN"));
    }

    #[test]
    fn labels_of_marks_take_other_rows_instead_of_overlapping() {
        let curves = vec![Curve { name: String::new(), points: vec![(0.0, 0.0), (100.0, 1.0)] }];
        let marks =
            [10.0, 12.0, 14.0, 16.0, 60.0].map(|at| (at, "a long partition".to_owned())).into();
        let text =
            Chart { title: "", axis: "", curves, range: (0.0, 1.0), marks }.picture().inline();

        let labels =
            text.split("<text").filter(|it| it.split("</text").next().unwrap().contains("long"));
        let rows: Vec<_> =
            labels.filter_map(|it| it.split("y=\"").nth(1)?.split('"').next()).collect();
        // The fourth label finds no free row. The fifth fits into the first row again.
        assert_eq!(rows, ["24", "37", "50", "24"]);
    }

    #[test]
    fn a_chart_without_points_can_be_drawn() {
        let chart =
            Chart { title: "", axis: "", curves: Vec::new(), range: (0.0, 0.0), marks: Vec::new() };
        assert!(!chart.picture().inline().contains("NaN"));
    }
}
