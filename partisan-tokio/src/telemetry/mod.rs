//! Observability: metrics, health checks, traces and the live page.
//!
//! The only costs on the hot path are that each connection task counts what it reads and writes,
//! and that each call handler is counted. Everything else is read on request, from the published
//! state and with one query to the event loop per sample. Metrics and the page also take an
//! [overview](crate::Node::overview) of the application. Health checks do not, so their latency
//! does not depend on the number of processes.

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
