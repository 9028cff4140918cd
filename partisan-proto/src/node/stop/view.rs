//! What a shutdown learns from its driver.

use alloc::string::String;
use alloc::vec::Vec;

use crate::node::Node;
use crate::processes::host::{Activity, Role};
use crate::types::Serial;

/// What a driver tells a [`Stop`](super::Stop).
#[doc(hidden)]
pub trait StopView {
    /// The node that shuts down.
    fn node(&self) -> &Node;
    /// All processes, each with its role.
    fn processes(&self) -> Vec<(Serial, Role)>;
    /// What a process is doing. `None` if it has exited.
    fn activity(&self, process: Serial) -> Option<Activity>;
    /// Names a process for operators.
    fn label(&self, process: Serial) -> String;
    /// What the driver has yet to send.
    fn unsent(&self) -> Unsent;
    /// Whether a registered function is running or queued.
    fn has_functions(&self) -> bool {
        false
    }
    /// How many casts to functions are queued. The driver drops them at the goodbye.
    fn queued_casts(&self) -> usize {
        0
    }
    /// Whether the program's own work, which is no process, has yet to finish.
    fn has_own_work(&self) -> bool {
        false
    }
}

/// The output in a driver's own queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Unsent {
    /// See [`Unsent::bytes_of`].
    pub bytes: usize,
    /// The requests and replies of a call table outside the node.
    pub calls: usize,
}

impl Unsent {
    /// Adds up the send queues of the open connections. Short ones are left to the flush after the goodbye.
    pub fn bytes_of(queues: impl Iterator<Item = usize>) -> usize {
        queues.filter(|bytes| *bytes > 64 << 10).sum()
    }
}
