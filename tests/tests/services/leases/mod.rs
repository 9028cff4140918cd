//! Leases, their voters and their fencing tokens.

mod busy_runtime;
mod clocks;
mod voters;
