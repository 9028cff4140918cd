//! Messages to one node, and their delivery guarantees.

mod acknowledged;
mod causal;
mod delays;
mod interposers;
mod options;
mod ordering_keys;
mod relays;
