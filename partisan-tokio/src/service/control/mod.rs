//! The server side of `partisan ctl`: the control socket and its request handlers.

mod application;
#[doc(hidden)]
pub mod events;
mod member_tags;
#[cfg(unix)]
mod monitor;
pub(super) mod overlay;
pub(super) mod partitions;
pub(super) mod perform;
mod processes;
#[doc(hidden)]
pub mod requests;
pub(super) mod socket;
#[cfg(unix)]
pub(super) mod socket_path;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio_util::sync::CancellationToken;

use super::operator::Operator;
use crate::api::Node;

/// A running node, with the service state that control requests need.
#[derive(Clone, Debug)]
pub struct Host {
    pub(super) node: Node,
    /// Canceled to request a shutdown.
    pub(super) stop: CancellationToken,
    /// Whether the node leaves its cluster when it stops.
    pub(super) is_retiring: Arc<AtomicBool>,
    pub(super) heal_deadlines: partitions::HealDeadlines,
    pub(super) last_tags: member_tags::LastTags,
    pub(super) operator: Arc<dyn Operator>,
}

impl Host {
    pub(super) fn new(node: Node, operator: Arc<dyn Operator>) -> Self {
        let stop = CancellationToken::default();
        let is_retiring = Arc::default();
        let heal_deadlines = partitions::HealDeadlines::default();
        let last_tags = member_tags::LastTags::default();
        Self { node, stop, is_retiring, heal_deadlines, last_tags, operator }
    }
}
