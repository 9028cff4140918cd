//! Shares a node's flow control between threads, and forwards its events to the event loop.

use std::sync::OnceLock;

use partisan_proto::Event;
use partisan_proto::driver::mailbox::{FlowControl, SharedFlow};
use partisan_proto::types::LossLedger;
use tokio::sync::mpsc;

use super::shrinking::Oversized;
use crate::types::sync::Mutex;

/// The state that all mailboxes and subscriptions of a node share, to bound their memory.
#[derive(Debug, Default)]
pub(crate) struct NodeFlow {
    control: Mutex<FlowControl>,
    /// Each time a mailbox fills up, it sends two events for each peer: full, then ready.
    events: OnceLock<mpsc::UnboundedSender<Event>>,
    pub(crate) oversized: Oversized,
    pub(crate) losses: LossLedger,
}

impl NodeFlow {
    pub(crate) fn new(overflow_bytes: usize, losses: &LossLedger) -> Self {
        let control = Mutex::new(FlowControl::new(overflow_bytes).with_losses(losses));
        Self { control, losses: losses.clone(), ..Self::default() }
    }

    /// Connects the event loop, which receives the events of all mailboxes.
    pub(crate) fn listen(&self) -> mpsc::UnboundedReceiver<Event> {
        let (sender, receiver) = mpsc::unbounded_channel();
        // This cannot fail, since a node has only one event loop.
        let _ = self.events.set(sender);
        receiver
    }

    /// Makes the event loop take a turn, in which it checks the full subscriptions to broadcasts.
    pub(crate) fn wake_loop(&self) {
        // This fails only if the event loop has exited.
        let _ = self.events.get().map(|events| events.send(Event::Wake));
    }
}

impl SharedFlow for &NodeFlow {
    #[cold]
    fn with<T>(&mut self, change: impl FnOnce(&mut FlowControl) -> T) -> T {
        let mut control = self.control.lock();
        let result = change(&mut control);
        while let Some(event) = control.next_event() {
            // This fails only if the event loop has exited, and then no peer is left to notify.
            let _ = self.events.get().map(|events| events.send(event));
        }
        result
    }
}
