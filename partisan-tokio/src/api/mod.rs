//! The top floor: the types and methods that applications use. It holds no rule of the protocol.

pub mod behaviour;
pub(crate) mod broadcasts;
pub(crate) mod calls;
mod client;
pub(crate) mod cluster;
mod discovery;
mod drain;
pub(crate) mod events;
pub(crate) mod groups;
pub(crate) mod keyed;
pub(crate) mod leases;
mod node;
mod overview;
pub mod process;
pub(crate) mod reliable;
pub(crate) mod rpc;
mod security;
pub(crate) mod sending;
mod simulated;
mod start;
pub(crate) mod streams;
pub(crate) mod tags;
pub(crate) mod topics;

pub use node::Node;
