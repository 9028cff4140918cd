//! Passes the events of connections and other tasks to the core.

use std::net::SocketAddr;
use std::sync::Arc;

use partisan_proto::types::{CloseReason, ConnectionId, OpenError};
use partisan_proto::wire::{DecodeError, Decoded, Frames};
use partisan_proto::{ChannelId, Event};
use tokio::sync::OwnedSemaphorePermit;

use super::event_loop::{EventLoop, LoopEvent};
use crate::driver::calls::Ended;
use crate::driver::connections::{Connection, serve};
use crate::driver::processes::Reservation;
use crate::io::network::stream::Stream;
use crate::types::panics::in_current_span;

impl EventLoop {
    pub(super) fn on_event(&mut self, event: LoopEvent, handled: &mut HandledFrames) {
        match event {
            LoopEvent::Accepted { stream, backlog_permit } => {
                let connection = ConnectionId::accepted(self.accepted);
                self.accepted += 1;
                let source = stream.peer_ip();
                self.open(connection, stream, Some(backlog_permit));
                self.reseed();
                self.feed(match source {
                    Some(source) => Event::AcceptedFrom { connection, source },
                    None => Event::Accepted { connection },
                });
            }
            LoopEvent::Dialed { connection, result } => self.on_dialed(connection, result),
            LoopEvent::Secured { connection, binding } => {
                self.feed(Event::Secured { connection, binding });
            }
            LoopEvent::Frame { connection, frame, number, room } => {
                self.reservations.extend(room.map(Reservation::room));
                let id = connection.id;
                handled.add(connection, number);
                // Drop a frame that was queued before its connection closed.
                if self.connections.contains_key(&id) {
                    self.feed(Event::Received { connection: id, frame });
                }
            }
            LoopEvent::Reliable { connection, run, number, room } => {
                self.reservations.extend(room.map(Reservation::room));
                let id = connection.id;
                handled.add(connection, number);
                if self.connections.contains_key(&id) {
                    self.on_reliable_run(id, run.frames);
                }
            }
            LoopEvent::Broadcasts { connection, run, room } => {
                self.reservations.extend(room.map(Reservation::room));
                if self.connections.contains_key(&connection) {
                    self.on_broadcast_run(connection, run.frames, run.count);
                }
            }
            LoopEvent::Batch { connection, batch, room } => {
                self.reservations.extend(room.map(Reservation::room));
                if self.connections.contains_key(&connection) {
                    self.core.receive_broadcasts(self.now, connection, &[batch], &mut self.out);
                }
            }
            LoopEvent::Closed { connection, reason } => {
                if self.forget(connection).is_some() {
                    self.feed(Event::Closed { connection, reason });
                }
            }
            LoopEvent::Answered { id, response } => self.feed(Event::Answered { id, response }),
            LoopEvent::Heard(connection) => self.feed(Event::Heard { connection }),
            LoopEvent::Room(connection) => {
                if let Some(open) = self.connections.get(&connection) {
                    self.driver.calls.request_flush(open);
                    if let Some(room) = open.queue.report() {
                        self.feed(Event::Room { connection, room });
                    }
                }
                // Wake blocked senders of relayed messages, which may use any lane.
                self.driver.version.send_modify(|version| *version += 1);
            }
        }
    }

    fn on_dialed(
        &mut self,
        connection: ConnectionId,
        result: Result<(Stream, SocketAddr), OpenError>,
    ) {
        // Race: the core closed this connection after the dial had queued its result.
        if self.dials.remove(&connection).is_none() {
            return;
        }
        match result {
            Ok((stream, target)) => {
                let backlog_permit = None;
                self.open(connection, stream, backlog_permit);
                self.reseed();
                self.feed(Event::Opened { connection });
                self.tell_core(Event::DialedAddress { connection, address: target.into() });
            }
            Err(error) => self.feed(Event::OpenFailed { connection, error }),
        }
    }

    /// Passes acknowledged messages to the core. A malformed one closes the connection.
    fn on_reliable_run(&mut self, connection: ConnectionId, frames: Frames) {
        for decoded in frames {
            match decoded {
                Ok(Decoded::Frame(frame)) => self.feed(Event::Received { connection, frame }),
                Ok(Decoded::Skipped | Decoded::Incomplete(_)) => {}
                Err(error) => self.on_malformed(connection, error),
            }
        }
    }

    pub(super) fn on_malformed(&mut self, connection: ConnectionId, error: DecodeError) {
        let reason = CloseReason::Malformed(error);
        let flush = false;
        self.close(connection, reason, flush);
        self.feed(Event::Closed { connection, reason });
    }

    /// Gives the core fresh randomness before each new connection. A virtual machine that is
    /// restored from a snapshot would otherwise repeat its random numbers. The restore breaks its
    /// connections, so it always opens new ones.
    fn reseed(&mut self) {
        match self.driver.machine.seed() {
            Ok(seed) => self.feed(Event::Reseeded { seed }),
            Err(error) => tracing::error!(%error, "the operating system gave no random numbers"),
        }
    }

    /// Registers a new connection and spawns the task that serves it.
    fn open(
        &mut self,
        id: ConnectionId,
        stream: Stream,
        backlog_permit: Option<OwnedSemaphorePermit>,
    ) {
        let connection = Arc::new(Connection::new(id, &self.driver.limits, backlog_permit));
        self.connections.insert(id, Arc::clone(&connection));
        self.handshaking.insert(id);

        let task =
            in_current_span(serve(Arc::clone(&connection), stream, Arc::clone(&self.driver)));
        let is_membership =
            move || connection.lane().is_none_or(|lane| lane.channel == ChannelId::MEMBERSHIP);
        self.tasks.spawn(self.driver.services.priority.add(Box::pin(task), is_membership));
    }

    /// Removes a connection that closes, and schedules the end of its calls.
    pub(crate) fn forget(&mut self, id: ConnectionId) -> Option<Arc<Connection>> {
        self.handshaking.remove(&id);
        let connection = self.connections.remove(&id)?;
        self.ended.extend(connection.route().map(Ended::Connection));
        Some(connection)
    }
}

/// The connections whose frames were handled in this turn, with their highest sequence numbers.
#[derive(Debug, Default)]
pub(super) struct HandledFrames(Vec<(Arc<Connection>, u64)>);

impl HandledFrames {
    fn add(&mut self, connection: Arc<Connection>, number: u64) {
        match self.0.last_mut() {
            Some((last, known)) if Arc::ptr_eq(last, &connection) => *known = number.max(*known),
            _ => self.0.push((connection, number)),
        }
    }

    /// Reports the progress to each connection. Call it after all actions of the turn are done.
    pub(super) fn notify(self) {
        for (connection, number) in self.0 {
            connection.on_handled(number);
        }
    }
}
