//! Latency models for the simulated network.

use std::fmt;

use partisan_proto::Duration;
use partisan_proto::internals::config::duration_text;

use crate::draw::{Label, draw, scale};

/// The base latency of [`Latency::Plane`] in nanoseconds, added to the distance: 0.5 ms.
const PLANE_BASE_LATENCY: u64 = 500_000;

/// The one-way latency between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Latency {
    /// Uniformly distributed between the two times, in nanoseconds.
    Uniform(u64, u64),
    /// The nodes are assigned to regions round-robin. The table gives the one-way milliseconds
    /// between each pair of regions. Each packet takes up to 10 % longer.
    Regions(Vec<Vec<u32>>),
    /// Each link has its own constant latency, equal in both directions. It is chosen uniformly
    /// between the two times, in nanoseconds.
    Links(u64, u64),
    /// The nodes have random positions in a square. The number is the time in nanoseconds that a
    /// packet takes along one side. A packet takes the straight line, plus 0.5 ms. Each packet
    /// takes up to 1 % longer.
    Plane(u64),
}

impl Latency {
    /// A local network: 0.1 to 0.5 ms.
    pub const LAN: Self = Self::Uniform(100_000, 500_000);
    /// The Internet: 10 to 100 ms.
    pub const WAN: Self = Self::Uniform(10_000_000, 100_000_000);

    /// A continent: a square whose side takes 50 ms.
    pub const PLANE: Self = Self::Plane(50_000_000);

    /// A constant latency.
    #[must_use]
    pub const fn fixed(span: Duration) -> Self {
        Self::Uniform(span.as_nanos() as u64, span.as_nanos() as u64)
    }

    /// Five regions of the earth (two American, one European, two Asian).
    #[must_use]
    pub fn regions() -> Self {
        let rows = [
            [1, 35, 45, 80, 110],
            [35, 1, 70, 60, 90],
            [45, 70, 1, 115, 80],
            [80, 60, 115, 1, 40],
            [110, 90, 80, 40, 1],
        ];
        Self::Regions(rows.map(|row| row.to_vec()).to_vec())
    }

    /// Three zones: 1 ms inside, 80 ms across.
    #[must_use]
    pub fn zones() -> Self {
        Self::Regions(vec![vec![1, 80, 80], vec![80, 1, 80], vec![80, 80, 1]])
    }

    /// Parses a preset (`lan`, `wan`, `regions`, `zones`, `plane`), a duration such as `5ms`, or a
    /// range such as `10..50ms`, from which each link draws its own constant latency.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "lan" => Some(Self::LAN),
            "wan" => Some(Self::WAN),
            "regions" => Some(Self::regions()),
            "zones" => Some(Self::zones()),
            "plane" => Some(Self::PLANE),
            spans => match spans.split_once("..") {
                Some((min, max)) => Self::links(min, max),
                None => duration_text::parse(spans).map(Self::fixed),
            },
        }
    }

    /// Parses a range. The lower bound may omit its unit if the upper bound has one.
    fn links(min: &str, max: &str) -> Option<Self> {
        let unit = max.trim_start_matches(|c: char| c.is_ascii_digit());
        let lacks_unit = min.ends_with(|c: char| c.is_ascii_digit());
        let min = if lacks_unit { format!("{min}{unit}") } else { min.to_owned() };
        let min = duration_text::parse(&min)?;
        let max = duration_text::parse(max)?;
        let min = min.as_nanos() as u64;
        let max = max.as_nanos() as u64;
        (min <= max).then_some(Self::Links(min, max))
    }

    /// The region of a node, if there are regions.
    #[must_use]
    pub fn region(&self, node: usize) -> Option<usize> {
        match self {
            Self::Regions(rows) => Some(node % rows.len()),
            _ => None,
        }
    }

    /// The position of a node, each coordinate from 0 to 1, if nodes have positions.
    #[must_use]
    pub fn position(&self, seed: u64, node: usize) -> Option<(f64, f64)> {
        let coordinate = |axis| {
            let number = draw(seed, Label::Place, node as u64, axis);
            // The top 53 bits fill the mantissa of an `f64`.
            (number >> 11) as f64 / (1_u64 << 53) as f64
        };
        matches!(self, Self::Plane(_)).then(|| (coordinate(0), coordinate(1)))
    }

    /// The minimum latency from one node to another.
    #[doc(alias = "min")]
    #[must_use]
    pub fn least(&self, seed: u64, from: usize, to: usize) -> Duration {
        let nanoseconds = match self {
            Self::Uniform(min, _) => *min,
            Self::Regions(rows) => u64::from(rows[from % rows.len()][to % rows.len()]) * 1_000_000,
            Self::Links(min, max) => {
                let low = from.min(to) as u64;
                let high = from.max(to) as u64;
                let number = draw(seed, Label::Place, low, high);
                min + scale(number, max - min + 1)
            }
            Self::Plane(side) => {
                let place = |node| self.position(seed, node).unwrap_or_default();
                let (from_x, from_y) = place(from);
                let (to_x, to_y) = place(to);
                let distance = ((from_x - to_x).powi(2) + (from_y - to_y).powi(2)).sqrt();
                PLANE_BASE_LATENCY + (distance * *side as f64) as u64
            }
        };
        Duration::from_nanos(nanoseconds)
    }

    /// The latency of one packet in the run with this `seed`, given a uniformly random `number`.
    #[must_use]
    pub fn sample(&self, seed: u64, from: usize, to: usize, number: u64) -> Duration {
        match self {
            Self::Uniform(min, max) => Duration::from_nanos(min + scale(number, max - min + 1)),
            Self::Regions(rows) => {
                let base = u64::from(rows[from % rows.len()][to % rows.len()]) * 1_000_000;
                Duration::from_nanos(base + scale(number, base / 10 + 1))
            }
            Self::Links(..) => self.least(seed, from, to),
            Self::Plane(_) => {
                let min = self.least(seed, from, to).as_nanos() as u64;
                Duration::from_nanos(min + scale(number, min / 100 + 1))
            }
        }
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let milliseconds = |nanoseconds: u64| nanoseconds as f64 / 1e6;
        match self {
            Self::Uniform(min, max) if min == max => write!(f, "{} ms", milliseconds(*min)),
            Self::Uniform(min, max) => {
                write!(f, "{} to {} ms", milliseconds(*min), milliseconds(*max))
            }
            Self::Regions(rows) => write!(f, "by {} regions", rows.len()),
            Self::Links(min, max) => {
                let min = milliseconds(*min);
                let max = milliseconds(*max);
                write!(f, "{min} to {max} ms, one for each link")
            }
            Self::Plane(side) => write!(f, "by distance on a square of {} ms", milliseconds(*side)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_stay_within_the_preset() {
        for number in [0, 1, u64::MAX / 2, u64::MAX] {
            let lan = Latency::LAN.sample(1, 0, 1, number);
            assert!((100_000..=500_000).contains(&(lan.as_nanos() as u64)));
            // Regions 0 and 4 are 110 ms apart, and jitter adds up to 10 %.
            let far = Latency::regions().sample(1, 0, 4, number);
            assert!((110..=121).contains(&(far.as_millis() as u64)));
        }

        let fixed = Latency::parse("5ms").unwrap();
        assert_eq!(fixed.sample(1, 0, 1, u64::MAX), Duration::from_millis(5));
        assert_eq!(Latency::parse("moon"), None);
    }

    #[test]
    fn a_link_has_the_same_latency_in_both_directions() {
        let links = Latency::parse("10..50ms").unwrap();
        assert_eq!(links, Latency::Links(10_000_000, 50_000_000));
        // The arguments are the seed, the two nodes and the packet's random number.
        assert_eq!(links.sample(3, 4, 9, 0), links.sample(3, 9, 4, u64::MAX));
        assert_ne!(links.sample(3, 4, 9, 0), links.sample(4, 4, 9, 0));

        let spans: Vec<_> = (0..1_000).map(|to| links.sample(3, 1_000, to, 0)).collect();
        let min = Duration::from_millis(10);
        assert!(spans.iter().all(|span| (min..=min * 5).contains(span)));
        let mean = spans.iter().sum::<Duration>() / 1_000;
        assert!((29..31).contains(&mean.as_millis()));

        for bad in ["50..10ms", "1..", "..5ms", "1ms..x"] {
            assert_eq!(Latency::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn latency_on_a_plane_follows_the_distance() {
        let plane = Latency::parse("plane").unwrap();
        let a = plane.position(1, 0).unwrap();
        let b = plane.position(1, 1).unwrap();
        let distance = ((a.0 - b.0).powi(2) + (a.1 - b.1).powi(2)).sqrt();
        let expected = (distance * 50_000_000.0) as u64 + PLANE_BASE_LATENCY;

        let min = plane.sample(1, 0, 1, 0);
        assert_eq!(min, Duration::from_nanos(expected));
        assert!(plane.sample(1, 1, 0, u64::MAX) <= min + min / 100 + Duration::from_nanos(1));

        assert_ne!(plane.position(2, 0), plane.position(1, 0));
        assert_eq!((plane.region(3), Latency::LAN.position(1, 0)), (None, None));
        assert_eq!(Latency::zones().region(5), Some(2));
    }
}
