//! Messages to one node, and their delivery guarantees.

mod acknowledged;
mod relays;
mod snapshot_rollback;
