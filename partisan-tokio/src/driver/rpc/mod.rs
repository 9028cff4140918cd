//! The functions that a node offers, and the tasks that run them.

pub(crate) mod built_in;
pub(crate) mod functions;
pub(crate) mod runners;

pub(crate) use functions::Functions;
