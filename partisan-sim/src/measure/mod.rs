//! Properties of an overlay in numbers.
//!
//! Everything here is a pure function of an [`Overlay`], a plain adjacency structure.
//! [`Overlay::of`] takes it from a world. So the same code measures simulated, random and hand-made
//! graphs. The measures are those of the HyParView paper (section 5): the degrees, the clustering
//! coefficient, the average shortest path, and how many nodes a flood reaches in how many hops.
//! Distances are searched from 64 nodes at once, one bit each, which makes exact paths affordable
//! up to 20,000 nodes.
//!
//! ```
//! use partisan_sim::measure::Overlay;
//!
//! let overlay = Overlay::random(7, 1_000, 5);
//! let distances = overlay.distances(7);
//! assert!(overlay.clustering() < 0.005 && distances.mean < 4.8);
//! assert_eq!(overlay.components(), [1_000]);
//! ```

pub mod broadcast;
mod distance;
mod overlay;
mod series;
mod shape;
mod trail;

pub use distance::{Distances, EXACT, Flood, SAMPLED};
pub use overlay::Overlay;
pub use series::{Recorder, Sample, Snapshot};
pub use shape::{Histogram, Shape};
pub use trail::{Stop, Trail};
