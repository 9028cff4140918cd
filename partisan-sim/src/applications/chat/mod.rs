//! A chat room without a central server.
//!
//! Every node has a replica of the room. Lines are broadcast with Plumtree, and replicas that miss
//! a broadcast recover the line by anti-entropy with a neighbor. Lines are shown in causal order,
//! so an answer never appears before its question.
//!
//! **Guarantees,** under all node and connection failures:
//! 1. A replica shows each line once and unchanged, after all lines that the author's replica had
//!    shown before. It never removes or reorders lines.
//! 2. An acknowledged line is eventually shown on every reachable node, provided that a node that
//!    shows it survives until it has sent it to a neighbor. New nodes show all earlier lines too.
//!
//! **Limits:** The order of concurrent lines may differ between nodes. A line is never shown if it
//! depends on one that was lost together with all nodes that had it.

mod room;
mod trial;

pub use room::{ChatCall, ChatReply, Line, MAX_LINES, MAX_MEMBERS, MAX_TEXT, MAX_WAITING, Room};
pub use trial::Trial;

use partisan_proto::types::HandlerName;
use partisan_proto::{Config, ProcessName};

/// The name of the server on each node, and of the handler of its broadcasts.
pub const NAME: &str = "chat";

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
