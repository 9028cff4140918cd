//! Opening and accepting connections, on TCP or in a simulated network.

pub(crate) mod dialer;
pub(crate) mod interfaces;
pub(crate) mod listener;
pub(crate) mod protocols;
pub(crate) mod reach;
pub(crate) mod records;
pub(crate) mod resolve;
pub(crate) mod send;
mod socket;
pub(crate) mod stream;
pub(crate) mod tcp;
