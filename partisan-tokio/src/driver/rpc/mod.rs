//! The functions that a node offers, and the tasks that run them.

pub(crate) mod built_in;
pub(crate) mod functions;
pub(crate) mod runners;

pub(crate) use built_in::{BROADCAST_TREE, TreePart};
pub(crate) use built_in::{HeldProcess, SpawnRequest};
pub(crate) use functions::{Code, Functions};
