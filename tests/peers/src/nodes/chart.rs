//! Draws the measured rates as a bar chart in SVG.

use super::Work;

const WIDTH: usize = 720;
const LABEL_WIDTH: usize = 170;
const MAX_BAR_WIDTH: f64 = 470.0;
const LINE_HEIGHT: usize = 18;

/// The median rate of one system at one work, per second.
pub(crate) struct Bar {
    pub(super) work: Work,
    pub(super) name: &'static str,
    pub(super) rate: f64,
}

/// Each work has its own scale, because their rates differ a hundredfold.
pub(crate) fn draw(bars: &[Bar]) -> String {
    let mut y = 24;
    let mut lines = vec![text(
        12,
        y,
        "",
        "Thousands of deliveries or calls per second; each group has its own scale",
    )];
    for group in bars.chunk_by(|a, b| a.work == b.work) {
        y += LINE_HEIGHT * 3 / 2;
        lines.push(text(12, y, r#" font-weight="bold""#, group[0].work.name()));
        let fastest = group.iter().map(|bar| bar.rate).fold(0.0, f64::max);
        for Bar { name, rate, .. } in group {
            y += LINE_HEIGHT;
            let width = (MAX_BAR_WIDTH * rate / fastest) as usize;
            let color = if name.starts_with("partisan") { "#2166ac" } else { "#a6a6a6" };
            let top = y - 11;
            lines.extend([
                text(24, y, "", name),
                format!(r#"<rect x="{LABEL_WIDTH}" y="{top}" width="{width}" height="13" fill="{color}"/>"#),
                text(LABEL_WIDTH + width + 6, y, "", &format!("{:.0}", rate / 1e3)),
            ]);
        }
    }
    let height = y + LINE_HEIGHT;
    let body = lines.join("\n");
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
{body}
</svg>
"#
    )
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    format!(r#"<text x="{x}" y="{y}"{attributes}>{content}</text>"#)
}
