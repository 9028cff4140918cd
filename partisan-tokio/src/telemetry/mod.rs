//! What operators ask of a running node: metrics, health, and a page to look at.
//!
//! Nothing here is on the path of a message, except that the task of each connection adds up what it
//! writes and reads, and that each handler of a call is counted. Everything else is read from the published state when it is asked
//! for, and from the event loop, which is asked once for each sample. Metrics and the page add the
//! [overview](crate::Node::overview) of the application. Health checks take none, so their time does
//! not follow the number of processes.

mod counters;
mod health;
#[cfg(feature = "http")]
pub(crate) mod http;
mod metrics;
#[cfg(feature = "metrics")]
mod recorder;
mod sample;
mod text;
mod trace;

pub use health::{HealthError, ReadyGuard};
