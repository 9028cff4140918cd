//! The driver's part in sessions on demand: its senders wait for them, and the core learns of their use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use partisan_proto::interface::Receivers;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::wire::{Destination, Frame};
use partisan_proto::{ConnectionId, Event, NodeId};

use super::Driver;
use super::connections::Connection;
use super::event_loop::EventLoop;
use crate::types::sync::Mutex;

/// The nodes for which senders have begun to wait since the last turn of the event loop.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// Each node, and whether its session is required or only preferred.
    nodes: Mutex<OrderedSet<(NodeId, bool)>>,
    has_nodes: AtomicBool,
}

/// The driver, as the core sees it during a step.
#[derive(Debug)]
pub(super) struct Observed<'a> {
    pub(super) driver: &'a Driver,
    pub(super) connections: &'a OrderedMap<ConnectionId, Arc<Connection>>,
}

impl Receivers for Observed<'_> {
    fn accepts(&self, destination: &Destination) -> bool {
        self.driver.mailboxes.accepts(destination)
    }

    fn frames_sent(&self, lane: ConnectionId) -> u64 {
        self.connections.get(&lane).map_or(0, |lane| lane.queue.frames())
    }

    fn has_calls_with(&self, peer: NodeId) -> bool {
        self.driver.calls.has_calls_with(peer)
    }
}

impl Driver {
    /// Tells the event loop that a sender waits for a session.
    #[cold]
    pub(crate) fn want_session(&self, node: NodeId) {
        self.request_session(node, true);
    }

    /// As [`Driver::want_session`], for a sender that can relay instead.
    pub(crate) fn prefer_session(&self, node: NodeId) {
        self.request_session(node, false);
    }

    fn request_session(&self, node: NodeId, is_required: bool) {
        let is_new = self.wanted.nodes.lock().insert((node, is_required));
        if is_new {
            self.wanted.has_nodes.store(true, Ordering::Release);
            self.operations.wake();
        }
    }

    /// Waits until no call waits for the session with a node, so that a signal does not overtake one.
    pub(crate) async fn after_parked_calls(&self, node: NodeId) {
        let mut version = self.version.subscribe();
        while self.calls.has_parked(node) && version.changed().await.is_ok() {}
    }
}

impl EventLoop {
    pub(super) fn want_sessions(&mut self) {
        if self.driver.wanted.has_nodes.load(Ordering::Acquire) {
            self.driver.wanted.has_nodes.store(false, Ordering::SeqCst);
            let nodes = std::mem::take(&mut *self.driver.wanted.nodes.lock());
            for (node, is_required) in nodes {
                self.feed(match is_required {
                    true => Event::SessionWanted { node },
                    false => Event::SessionPreferred { node },
                });
            }
        }
    }

    /// Keeps the messages of other threads from following an end marker, which the core is about to send.
    pub(super) fn seal_for(&self, connection: &Connection, frame: &Frame) {
        if frame.is_end_marker() {
            let is_paused =
                connection.lane().is_some_and(|it| self.core.routes().awaits_session(it.peer));
            connection.queue.set_sealed(is_paused);
        } else if matches!(frame, Frame::App { .. }) {
            connection.queue.set_sealed(false);
        }
    }
}
