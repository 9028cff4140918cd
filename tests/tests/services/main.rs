//! Async services in virtual time, with one module for each feature.
//!
//! `workloads` has the large tests that combine features, and describes their variables.
//! `ledger`, `memory`, `plans` and `support` are shared by the tests.

mod accepted;
mod backpressure;
mod broadcast;
mod calls;
mod cancellation;
mod groups;
mod keyed;
mod leases;
mod ledger;
mod lifecycle;
mod membership;
#[path = "../../../partisan-sim/src/bin/partisan-sim/memory.rs"]
mod memory;
mod on_demand;
mod overload;
mod plans;
mod processes;
mod regions;
mod restarts;
mod servers;
mod simulator;
mod support;
mod topics;
mod workloads;
