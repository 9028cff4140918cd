//! Counts the operations that senders must not overtake on the fast path.
//!
//! [`Fence`](partisan_proto::internals::driver::fast_path::Fence) defines which operations these are, and
//! which senders wait for them. Each handle has a counter, and `OperationSender` has one for the
//! whole node.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Counts one handle's operations that the event loop has not performed yet. Each process has its
/// own handle. A clone starts at zero, because it is a separate sender.
#[derive(Debug, Default)]
pub(crate) struct Order(OnceLock<Sender>);

/// The shared counter of one sender's in-flight operations. A sender is a process or a handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sender(Arc<AtomicUsize>);

impl Order {
    /// Whether this sender has operations in flight.
    pub(crate) fn is_behind(&self) -> bool {
        self.0.get().is_some_and(Sender::is_behind)
    }

    pub(crate) fn sender(&self) -> &Sender {
        self.0.get_or_init(Sender::default)
    }
}

impl Sender {
    pub(crate) fn is_behind(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    /// Counts an operation until the result is dropped.
    pub(crate) fn begin(&self) -> InFlight {
        self.0.fetch_add(1, Ordering::Relaxed);
        InFlight(Arc::clone(&self.0))
    }
}

impl Clone for Order {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// A guard that counts an operation as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight(Arc<AtomicUsize>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_is_behind_while_any_of_its_operations_is_in_flight() {
        let order = Order::default();
        assert!(!order.is_behind());

        let one = order.sender().begin();
        let two = order.sender().begin();
        let other = |order: Order| order.is_behind();
        assert!(!other(order.clone()), "a clone is another sender");

        drop(one);
        assert!(order.is_behind());
        drop(two);
        assert!(!order.is_behind());
    }
}
