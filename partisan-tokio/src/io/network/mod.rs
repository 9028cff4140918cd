//! Opening and accepting connections, on TCP or in a simulated network.

pub(crate) mod dialer;
pub(crate) mod interfaces;
pub(crate) mod listener;
pub(crate) mod protocols;
pub(crate) mod reach;
pub(crate) mod records;
pub(crate) mod resolve;
mod socket;
pub(crate) mod stream;
pub(super) mod tcp;
