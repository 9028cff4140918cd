//! The sessions between nodes, and their connections.

mod channels;
mod events;
mod handshake;
pub(crate) mod parallelism;
