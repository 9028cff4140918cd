//! Integration tests of nodes over real TCP and of the `partisan` binary. They share one test
//! binary, because each additional one is slow to link. The allocation tests have their own.

mod backpressure;
mod broadcast;
mod calls;
mod cancellation;
mod cli;
mod connections;
mod examples;
mod groups;
mod host;
mod keyed;
mod leases;
mod lifecycle;
mod log;
mod membership;
mod messaging;
mod on_demand;
mod panics;
mod patterns;
mod processes;
mod servers;
mod service;
mod simulator;
mod streams;
mod supervisors;
mod support;
mod telemetry;
mod tls;
mod topics;
