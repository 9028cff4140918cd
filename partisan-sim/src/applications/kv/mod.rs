//! A replicated key-value store, modeled on PlumDB.
//!
//! Every node has a full replica. The node that receives a write applies it and broadcasts it with
//! Plumtree. Nodes that miss a broadcast recover the write by anti-entropy: neighbors exchange
//! branches of their Merkle trees until they find the objects that differ. Dotted version vectors
//! detect concurrent writes, whose values are kept as siblings until a user who has read them
//! overwrites them.
//!
//! **Guarantees,** under all node and connection failures:
//! 1. A read returns only values that were written to its key. A value disappears only when it is
//!    overwritten by a user who had read it, and it never reappears.
//! 2. Reads are monotonic on each replica, as long as its node keeps running.
//! 3. An acknowledged write eventually reaches every reachable node, provided that one of the
//!    [holders](KvReply::Stored) in the reply survives until it has sent it to a neighbor. If
//!    `copies` is greater than one, the loss of a single node cannot undo the write.
//! 4. Once writes stop and all nodes can reach each other, all replicas converge.
//!
//! A restarted node starts empty and gets all data from the others.
//!
//! **Limits:** A read may miss the latest write on another node. There are no multi-key
//! transactions. A deleted key leaves a tombstone forever, and a key's version vector keeps an
//! entry for each node incarnation that wrote to it.

pub mod object;
pub mod replica;
mod server;
pub mod tree;
mod trial;

pub use object::{Context, Dot, Object};
pub use replica::{Key, Limits, Refusal, Replica, Step};
pub use server::{Kv, KvCall, KvCast, KvReply, Subject, Update};
pub use trial::Trial;

use partisan_proto::types::HandlerName;
use partisan_proto::{Config, ProcessName};

/// The name of the server on each node, and of the handler of its broadcasts.
pub const NAME: &str = "kv";

/// The name of the server.
#[must_use]
pub fn server_name() -> ProcessName {
    super::process_name(NAME)
}

/// The name of the handler of its broadcasts.
#[must_use]
pub fn handler_name() -> HandlerName {
    super::handler_name(NAME)
}

/// Adds the handler to the configuration of the nodes.
pub fn configure(config: &mut Config) {
    super::use_application_store(config, handler_name());
}
