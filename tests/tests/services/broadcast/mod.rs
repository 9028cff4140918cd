//! Broadcasts to all nodes of a cluster.

mod backlogs;
mod batching;
mod history;
mod large_payloads;
mod slow_receivers;
mod stores;
