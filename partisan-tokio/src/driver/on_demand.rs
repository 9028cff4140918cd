//! The driver's support for traffic that waits for a session or a lane. It tells the core of the
//! calls and casts that wait, forwards senders' requests for a session on demand, and lets the core
//! check whether a session is in use.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use partisan_proto::driver::host::Sender;
use partisan_proto::driver::queues::Receivers;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{ConnectionId, Serial, Ticket};
use partisan_proto::wire::{Destination, Frame};
use partisan_proto::{CommandError, Event, NodeId, Send};
use tokio::sync::OwnedMutexGuard;

use super::Driver;
use super::connections::Connection;
use super::event_loop::EventLoop;
use super::processes::OperationSender;
use super::processes::registry::ProcessEntry;
use super::sending::Awaited;
use crate::types::sync::Mutex;

/// The sessions that senders have requested since the last turn of the event loop.
#[derive(Debug, Default)]
pub(crate) struct RequestedSessions {
    /// Each node, and whether its session is required or only preferred.
    nodes: Mutex<OrderedSet<(NodeId, bool)>>,
    has_nodes: AtomicBool,
}

/// The places that parked calls hold in the core's queues, so that they keep their order with the
/// messages and signals that wait for the same session or lane.
#[derive(Debug, Default)]
pub(crate) struct CallPlaces {
    /// The peer of each call, and the number under which it is parked.
    pub(super) calls: OrderedMap<Ticket, (NodeId, u64)>,
    /// The last parked call of which the core has been told.
    last_number: u64,
}

/// What the core has done with a message for a node without a session.
#[derive(Debug)]
pub(crate) enum CastOutcome {
    Accepted,
    Refused,
    /// The queue of a connecting member is full, and the sender has to wait.
    Blocked(BlockedSend),
}

/// A message that waits outside a full queue. If a process has sent it, dropping this reports its loss
/// to the core.
#[derive(Debug)]
pub(crate) struct BlockedSend {
    operations: OperationSender,
    /// The sender and the receiver, until the message is sent.
    unsent: Option<(Serial, NodeId, Destination)>,
}

impl BlockedSend {
    pub(crate) fn on_sent(mut self) {
        self.unsent = None;
    }
}

impl Drop for BlockedSend {
    fn drop(&mut self) {
        let Some((process, to, destination)) = self.unsent.take() else { return };
        self.operations.run(move |it| {
            it.tell_core(Event::SendAbandoned { process, to, destination });
            it.perform_all();
        });
    }
}

/// The driver state that the core can query while it handles an event.
pub(super) struct DriverView<'a> {
    pub(super) driver: &'a Driver,
    pub(super) connections: &'a OrderedMap<ConnectionId, Arc<Connection>>,
    pub(super) processes: &'a OrderedMap<Serial, ProcessEntry>,
}

impl fmt::Debug for DriverView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriverView").finish_non_exhaustive()
    }
}

impl Receivers for DriverView<'_> {
    fn accepts(&self, destination: &Destination) -> bool {
        self.driver.mailboxes.accepts(destination)
    }

    fn admits_detached(&self, destination: &Destination) -> bool {
        let mailbox = self.driver.mailboxes.find(destination);
        mailbox.is_none_or(|mailbox| mailbox.update(|admission, _| admission.admits_detached()))
    }

    fn defer_exit(&self, process: Serial) -> bool {
        self.processes.get(&process).is_some_and(|entry| entry.state.defer_exit())
    }

    fn frames_sent(&self, lane: ConnectionId) -> u64 {
        self.connections.get(&lane).map_or(0, |lane| lane.queue.frames())
    }

    fn take_sent_messages(&self, lane: ConnectionId) -> bool {
        self.connections.get(&lane).is_some_and(|lane| lane.queue.take_sent_messages())
    }

    fn close_fast_path(&self, lane: ConnectionId) -> bool {
        // The event loop may have dropped the connection already. Senders see only published ones.
        let published = self.driver.published.load();
        published.connections.get(lane).is_some_and(|lane| lane.queue.close_with_sent_messages())
    }

    fn has_calls_with(&self, peer: NodeId) -> bool {
        self.driver.calls.has_calls_with(peer)
    }
}

impl Driver {
    /// Asks the event loop to open a session that a sender is waiting for, and to hold the places
    /// of newly parked calls.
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
        // Set the flag in any case, because the thread that added the node may not have set it yet.
        self.wanted.has_nodes.store(true, Ordering::Release);
        if is_new {
            self.operations.wake();
        }
    }

    pub(crate) fn must_delay_cast(&self, node: NodeId) -> bool {
        self.published.load().routes.must_delay_cast(node, &self.config.on_demand)
    }

    /// Waits until a cast may request a session with this node. Keep the result until the core has
    /// the cast, so that the next sender counts its request.
    pub(crate) async fn wait_for_dial_capacity(&self, node: NodeId) -> Option<OwnedMutexGuard<()>> {
        if self.published.load().routes.is_paused(node) {
            return None;
        }
        let turn = self.line(Awaited::Dial).lock_owned().await;

        let config = &self.config.on_demand;
        let mut version = self.version.subscribe();
        let must_wait = || !self.has_stopped() && self.must_delay_cast(node);
        let capacity = async { while must_wait() && version.changed().await.is_ok() {} };
        if must_wait() {
            _ = tokio::time::timeout(config.timeout, capacity).await;
        }
        Some(turn)
    }

    /// Waits until the session with a connecting member has opened or failed.
    pub(crate) async fn after_connecting(&self, node: NodeId) {
        let mut version = self.version.subscribe();
        let must_wait = || !self.has_stopped() && self.published.load().routes.is_connecting(node);
        while must_wait() && version.changed().await.is_ok() {}
    }

    /// Waits until no call is parked for a session on demand with this node, so that a signal cannot
    /// overtake one.
    pub(crate) async fn after_parked_calls(&self, node: NodeId) {
        let mut version = self.version.subscribe();
        let must_wait =
            || self.published.load().routes.awaits_session(node) && self.calls.parked_len(node) > 0;
        while must_wait() && version.changed().await.is_ok() {}
    }
}

impl EventLoop {
    /// Passes the pending requests for on-demand sessions to the core.
    pub(super) fn want_sessions(&mut self) {
        if self.driver.wanted.has_nodes.load(Ordering::Acquire) {
            self.driver.wanted.has_nodes.store(false, Ordering::SeqCst);
            let nodes = std::mem::take(&mut *self.driver.wanted.nodes.lock());
            for (node, is_required) in nodes {
                self.feed_core(match is_required {
                    true => Event::SessionWanted { node },
                    false => Event::SessionPreferred { node },
                });
            }
            self.hold_call_places();
        }
    }

    fn hold_call_places(&mut self) {
        for (number, peer, lane) in self.driver.calls.parked_after(self.call_places.last_number) {
            // The caller's own request for the session may not have arrived yet.
            if !self.core.routes().is_paused(peer) {
                self.feed_core(Event::SessionWanted { node: peer });
            }

            let ticket = self.ticket();
            if self.core.hold_place(peer, lane, ticket) {
                self.call_places.calls.insert(ticket, (peer, number));
            }
            self.call_places.last_number = number;
        }
    }

    /// Passes a message to the core, which may queue it for its session.
    pub(crate) fn send_from(&mut self, sender: Sender, send: Send) -> Result<(), CommandError> {
        // Calls that were parked before this message must get their places first.
        self.want_sessions();
        let ticket = self.ticket();
        let first_action = self.out.actions.len();
        self.feed_core(Event::SendFrom { ticket, sender, send: Box::new(send) });

        let result = self.take_reply(ticket, first_action).map(drop);
        self.perform_all();
        result
    }

    /// Like [`EventLoop::send_from`], for a sender outside the event loop.
    pub(crate) fn queue_cast(&mut self, sender: Sender, send: Send) -> CastOutcome {
        let to = send.to;
        let destination = send.destination.clone();
        match self.send_from(sender, send) {
            Ok(()) => CastOutcome::Accepted,
            Err(CommandError::QueueFull(_)) if self.core.routes().is_connecting(to) => {
                let operations = self.driver.operations.clone();
                let unsent = match sender {
                    Sender::WaitingProcess(process) => Some((process, to, destination)),
                    _ => None,
                };
                CastOutcome::Blocked(BlockedSend { operations, unsent })
            }
            Err(_) => CastOutcome::Refused,
        }
    }

    /// Seals the queue before the core sends the end marker of a closing session, so that no other
    /// thread can enqueue a message after it. The core's next message unseals the queue.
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
