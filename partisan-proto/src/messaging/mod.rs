//! How messages reach one node, some nodes or all.

pub mod broadcast;
pub mod delivery;
pub mod fast_path;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

pub(crate) use partitions::Partitions;
