//! Broadcasts to all nodes of a cluster.

mod batching;
mod large_payloads;
mod slow_receivers;
mod stores;
