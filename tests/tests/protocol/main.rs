//! Tests that run in the protocol simulator: of the protocols, and of the simulator's checkers.

mod actors;
mod broadcast;
mod configuration;
mod connections;
mod groups;
mod keyed;
mod membership;
mod messaging;
mod on_demand;
mod processes;
mod servers;
mod setup;
mod simulator;
mod supervisors;
mod topics;
