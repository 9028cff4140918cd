//! A bar chart of how often each number occurs.

use svg::node::element::Rectangle;

use super::{Picture, WIDTH, axis_label, number, rounded, ticks, tooltip};
use crate::measure::Histogram;

const HEIGHT: f64 = 220.0;
const LEFT: f64 = 52.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 40.0;
const MAX_BAR_WIDTH: f64 = 90.0;

/// The content of a bar chart.
#[derive(Clone, Debug)]
pub(crate) struct Bars<'a> {
    /// A short description.
    pub title: &'a str,
    /// The label of the horizontal axis.
    pub axis: &'a str,
    /// The things that the bars count, for tooltips.
    pub what: &'a str,
    /// The counts.
    pub histogram: &'a Histogram,
    /// Another histogram for comparison. It is scaled to the same total and drawn as lines.
    pub compare: Option<&'a Histogram>,
}

impl Bars<'_> {
    /// Draws the chart.
    #[must_use]
    pub(crate) fn picture(&self) -> Picture {
        let mut picture = Picture::new(self.title, WIDTH, HEIGHT);

        let counts = &self.histogram.counts;
        let first = self.histogram.least().saturating_sub(1);
        let compared = self.compare.map_or(0, |other| other.counts.len());
        // In a wide range each bar covers several numbers.
        let span = counts.len().max(compared).saturating_sub(first).max(1);
        let group = span.div_ceil(60);
        let bars = span.div_ceil(group);
        let sum = |histogram: &Histogram, bar: usize| -> u64 {
            histogram.counts.iter().skip(first + bar * group).take(group).sum()
        };
        // The compared histogram is scaled to the same total.
        let scale = |other: &Histogram, bar: usize| {
            let share = sum(other, bar) as f64 / other.total().max(1) as f64;
            share * self.histogram.total() as f64
        };

        // The vertical axis reaches the highest bar of either histogram.
        let highest = (0..bars).map(|bar| sum(self.histogram, bar) as f64).fold(1.0, f64::max);
        let highest = match self.compare {
            Some(other) => (0..bars).map(|bar| scale(other, bar)).fold(highest, f64::max),
            None => highest,
        };
        let ticks = ticks(0.0, highest, 4);
        let top = ticks.last().copied().unwrap_or(1.0);
        let y = |count: f64| HEIGHT - BOTTOM - count / top * (HEIGHT - BOTTOM - TOP);
        for tick in &ticks {
            picture.line((LEFT, y(*tick)), (WIDTH - 8.0, y(*tick)), "rule");
            picture.text((LEFT - 8.0, y(*tick) + 4.0), "label end", &axis_label(*tick));
        }

        let width = ((WIDTH - 8.0 - LEFT) / bars as f64).min(MAX_BAR_WIDTH);
        for bar in 0..bars {
            let lowest = first + bar * group;
            let count = sum(self.histogram, bar);
            let name = if group == 1 {
                format!("{lowest}")
            } else {
                format!("{lowest}–{}", lowest + group - 1)
            };
            let left = LEFT + bar as f64 * width;

            if count > 0 {
                let rectangle = Rectangle::new()
                    .set("x", rounded(left + width * 0.1))
                    .set("y", rounded(y(count as f64)))
                    .set("width", rounded(width * 0.8))
                    .set("height", rounded(HEIGHT - BOTTOM - y(count as f64)))
                    .set("rx", 2)
                    .set("class", "bar f0");
                let text = format!("{} {name}: {} {}", self.axis, number(count as f64), self.what);
                picture.add(rectangle.add(tooltip(text)));
            }
            if let Some(other) = self.compare {
                let at = y(scale(other, bar));
                picture.line((left + width * 0.05, at), (left + width * 0.95, at), "curve s1");
            }
            // Label at most 16 bars.
            if bar.is_multiple_of(bars.div_ceil(16)) {
                let at = (left + width / 2.0, HEIGHT - BOTTOM + 16.0);
                picture.text(at, "label middle", &lowest.to_string());
            }
        }

        picture.line((LEFT, y(0.0)), (WIDTH - 8.0, y(0.0)), "axis");
        picture.text((WIDTH - 8.0, HEIGHT - 6.0), "label end", self.axis);
        picture
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_count_has_a_bar_with_its_numbers() {
        let histogram: Histogram = [3, 3, 5, 4, 5, 5].into_iter().collect();
        let bars = Bars {
            title: "t",
            axis: "neighbors",
            what: "nodes",
            histogram: &histogram,
            compare: Some(&histogram),
        };

        let text = bars.picture().inline();
        assert_eq!(text.matches("<rect").count(), 3);
        assert!(text.contains("neighbors 5: 3 nodes"), "{text}");
        assert!(text.matches("curve s1").count() >= 3);
    }

    #[test]
    fn wide_and_empty_histograms_can_be_drawn() {
        let wide: Histogram = (0..1_000).collect();
        let bars = |histogram| Bars { title: "", axis: "x", what: "y", histogram, compare: None };
        let text = bars(&wide).picture().inline();
        assert!((40..=60).contains(&text.matches("<rect").count()));
        assert!(text.contains("x 17–33"), "{text}");
        assert!(!bars(&Histogram::default()).picture().inline().contains("NaN"));
    }
}
