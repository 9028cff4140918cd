//! The top layer: the types and methods that applications use. It implements no protocol rules.
//!
//! Rustdoc lists the methods of [`Node`] in the order of these modules, so the most used come
//! first. Blank lines keep rustfmt from sorting them.

mod start;

mod shutdown;

pub(crate) mod topics;

pub(crate) mod keyed;
pub(crate) mod leases;

pub(crate) mod groups;
pub(crate) mod pubsub;
pub(crate) mod roster;

pub mod behaviour;

pub(crate) mod sending;

mod inbox;
pub(crate) mod reliable;

pub(crate) mod broadcasts;

mod broadcast_store;
pub(crate) mod streams;

pub(crate) mod rpc;

pub(crate) mod calls;

pub mod process;

mod node;

mod membership;

mod discovery;
pub(crate) mod tags;

mod drain;
mod overview;
mod security;

mod faults;

mod client;
pub(crate) mod cluster;
mod receiving;
pub(crate) mod simulated;

pub use node::Node;
