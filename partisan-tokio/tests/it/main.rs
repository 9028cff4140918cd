//! Nodes over real TCP, and the program `partisan`: one program of tests, since each more takes long to
//! link. What counts allocations is a program of its own.

mod addresses;
mod async_servers;
mod behaviours;
mod broadcasts;
mod calls;
mod cli;
mod delivery;
mod discovery;
mod examples;
mod flow;
mod groups;
mod guests;
mod hostile;
mod idle;
mod keyed;
mod leases;
mod life;
mod managers;
mod messages;
mod processes;
mod remote_children;
mod retire;
mod returning;
mod rpc;
mod servers;
mod simulated;
mod slow_link;
mod slow_receivers;
mod state;
mod streams;
mod support;
mod telemetry;
mod tls;
mod topics;
mod upgrades;
