//! Graph metrics of an overlay.
//!
//! Everything here is a pure function of an [`Overlay`], a plain adjacency structure.
//! [`Overlay::of`] extracts it from a world, so the same code measures simulated, random and
//! explicitly built graphs. The metrics are those of the HyParView paper (section 5): degrees,
//! clustering coefficient, average shortest path, and the reach and hop count of a flood. A
//! bit-parallel breadth-first search from 64 nodes at once makes exact path lengths affordable up
//! to 20,000 nodes.
//!
//! ```
//! use partisan_sim::measure::Overlay;
//!
//! let overlay = Overlay::random(7, 1_000, 5);
//! let distances = overlay.distances(7);
//! assert!(overlay.clustering() < 0.005 && distances.mean < 4.8);
//! assert_eq!(overlay.components(), [1_000]);
//! ```

pub(crate) mod broadcast;
mod distance;
mod overlay;
mod series;
mod shape;
mod trail;

pub use distance::{Distances, EXACT, Flood, SAMPLED};
pub use overlay::Overlay;
pub(crate) use series::{Recorder, Sample, Snapshot};
pub use shape::{Histogram, Shape};
pub(crate) use trail::{Stop, Trail};
