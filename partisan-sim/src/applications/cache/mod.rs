//! A cache in front of a slow database, on every node.
//!
//! This is the smallest sample application. It shows what a service usually needs: servers that
//! call each other, a group, a cluster name, and broadcasts. The example `cache` runs it over TCP.
//!
//! **Guarantees,** under all node and connection failures:
//! 1. A cache never returns a value that was replaced more than [`MAX_AGE`] ago.
//! 2. In a healthy cluster each cache returns a new value as soon as the invalidation broadcast has
//!    reached it.
//!
//! **Limits:** The database may get more than [`LIMIT`] reads per second. During a network
//! partition each side has its own rate limiter, and a cache that cannot reach the limiter reads
//! without it.

mod server;
mod trial;

pub use server::{Cache, CacheCall, CacheCast, CacheReply, Database, LIMIT, Limiter, MAX_AGE};
pub use trial::Trial;

use partisan_proto::config::HandlerOptions;
use partisan_proto::types::HandlerName;
use partisan_proto::{Config, ProcessName};

/// The name of the server on each node, of the group of all caches, and of their broadcast handler.
pub const NAME: &str = "cache";

/// The name of the server.
#[must_use]
pub fn server_name() -> ProcessName {
    super::process_name(NAME)
}

/// The name of the handler of the broadcasts.
#[must_use]
pub fn handler_name() -> HandlerName {
    super::handler_name(NAME)
}

/// Adds the handler to the configuration of the nodes.
pub fn configure(config: &mut Config) {
    config.broadcast.handlers.insert(handler_name(), HandlerOptions::default());
}
