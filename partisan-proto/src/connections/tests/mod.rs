//! Tests of connections between whole nodes, with a trivial manager and a trivial network.

pub(super) mod fixture;
mod lanes;
mod misuse;
mod names;
pub(crate) mod net;
mod probes;
mod sessions;
mod tls;
