//! Errors, and small types that every module uses.

pub(crate) mod boxed;
pub(crate) mod discovery_error;
pub(crate) mod error;
pub(crate) mod excerpt;
pub(crate) mod id_hasher;
pub(crate) mod local_address;
pub(crate) mod log_limit;
pub(crate) mod panics;
pub(crate) mod payloads;
pub(crate) mod refusals;
pub(crate) mod scheduling;
pub(crate) mod send_gate;
pub(crate) mod sync;
pub(crate) mod watch;
