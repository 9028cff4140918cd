//! The lowest floor: sockets, TLS and files, and their simulated twins.

pub(crate) mod files;
pub(crate) mod network;
pub(crate) mod simulated;
pub(crate) mod tls;
