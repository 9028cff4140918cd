//! The node's side of `partisan ctl`: the requests, and the socket by which they come.

mod application;
#[doc(hidden)]
pub mod events;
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

/// A running node, and what requests need beside it.
#[derive(Clone, Debug)]
pub struct Host {
    pub(super) node: Node,
    /// Canceled when the node is to stop.
    pub(super) stop: CancellationToken,
    /// Whether the node leaves its cluster when it stops.
    pub(super) is_retiring: Arc<AtomicBool>,
    pub(super) ends: partitions::Ends,
    pub(super) operator: Arc<dyn Operator>,
}

impl Host {
    pub(super) fn new(node: Node, operator: Arc<dyn Operator>) -> Self {
        let (stop, is_retiring, ends) = Default::default();
        Self { node, stop, is_retiring, ends, operator }
    }
}
