//! The socket interface for drivers, and the life cycle of a connection from dial to close.

use alloc::boxed::Box;
use core::net::IpAddr;

use super::connection::{Connection, Phase};
use super::dial::Dial;
use super::{Endpoint, Io};
use crate::connections::HEARD_EVERY;
use crate::interface::Event;
use crate::types::{Address, CloseReason, ConnectionId, Duration, Instant, OpenError};

/// Sockets. These methods all ignore connections that are already closed.
impl Endpoint {
    /// Reports a socket that the listener has accepted. Returns its identifier.
    ///
    /// Pass the peer's address if you know it, so that idle connections from one address cannot
    /// lock out other peers.
    pub fn accept(&mut self, now: Instant, source: Option<IpAddr>) -> ConnectionId {
        self.set_time(now);
        let id = ConnectionId::accepted(self.accepted);
        self.accepted += 1;
        self.connections.insert(id, Connection::new(self.now, Phase::Open, self.limits.queue));
        self.begin_handshake(
            id,
            source.map_or(Event::Accepted { connection: id }, |source| Event::AcceptedFrom {
                connection: id,
                source,
            }),
        );
        id
    }

    /// The socket of an [`Io::Connect`] is connected.
    pub fn on_connected(&mut self, now: Instant, id: ConnectionId) {
        self.set_time(now);
        if let Some(Connection { phase, .. }) = self.connections.get_mut(&id)
            && let Phase::Dialing(dial) = phase
        {
            dial.on_connected(self.now, &mut self.slow_addresses);
            *phase = Phase::Open;
            self.set_deadline(id, None);
            self.begin_handshake(id, Event::Opened { connection: id });
        }
    }

    /// The socket of an [`Io::Connect`] did not connect. The endpoint tries the next address.
    pub fn on_connect_failed(&mut self, now: Instant, id: ConnectionId, error: OpenError) {
        self.set_time(now);
        if let Some(Connection { phase: Phase::Dialing(_), .. }) = self.connections.get(&id) {
            self.io.push_back(Io::Close(id));
            self.dial_next(id, error);
            self.run_to_completion();
        }
    }

    /// The buffer for one read from a socket. Report the read with [`Endpoint::on_read`] before you
    /// call any other method.
    ///
    /// Returns `None` if the socket must not be read now, because a receiver is full or it is the
    /// turn of other sockets. [`Io::Read`] signals when to resume.
    pub fn read_buffer(&mut self, id: ConnectionId) -> Option<&mut [u8]> {
        let is_dialing = matches!(self.connections.get(&id)?.phase, Phase::Dialing(_));
        let is_paused = is_dialing || self.blocked.contains(&id) || self.next_reads.contains(&id);
        (!is_paused).then_some(&mut self.read_buffer)
    }

    /// A read has put `count` bytes into [`Endpoint::read_buffer`]. Zero means that the peer has
    /// closed its side.
    pub fn on_read(&mut self, now: Instant, id: ConnectionId, count: usize) {
        self.set_time(now);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match (&mut connection.phase, count) {
            (Phase::Dialing(_), _) => {}
            (Phase::Open, 0) => self.fail(id, CloseReason::ClosedByPeer),
            (Phase::Open, _) => self.on_bytes(id, count.min(self.read_buffer.len())),
            // The peer has closed its side, so there is no need to linger after the flush.
            (Phase::Flushing { lingers }, 0) => *lingers = false,
            (Phase::Lingering, 0) => self.release(id),
            // Discard the bytes, and keep reading until the peer closes its side.
            (Phase::Flushing { .. } | Phase::Lingering, _) => _ = self.next_reads.insert(id),
        }
        self.run_to_completion();
    }

    /// Reports that a read from the socket has failed.
    ///
    /// Do not report a failed write. The peer's last bytes may explain why it disconnected, and the
    /// read after them closes the connection.
    pub fn on_broken(&mut self, now: Instant, id: ConnectionId) {
        self.set_time(now);
        match self.connections.get(&id).map(|connection| &connection.phase) {
            Some(Phase::Dialing(_)) => self.on_connect_failed(now, id, OpenError::System),
            Some(Phase::Open) => self.fail(id, CloseReason::Broken),
            Some(Phase::Flushing { .. } | Phase::Lingering) => self.release(id),
            None => {}
        }
        self.run_to_completion();
    }

    /// The bytes to write to a socket next, or `None` if there are none. Report each write with
    /// [`Endpoint::on_written`].
    ///
    /// Write until this returns `None`. If the socket would block first, continue when it becomes
    /// writable. There is no further [`Io::Write`] until then.
    pub fn write_buffer(&mut self, id: ConnectionId) -> Option<&[u8]> {
        let connection = self.connections.get_mut(&id)?;
        connection.is_writing = !connection.front().is_empty();
        connection.is_writing.then(|| connection.front())
    }

    /// Reports that the first `count` bytes of [`Endpoint::write_buffer`] were written.
    pub fn on_written(&mut self, now: Instant, id: ConnectionId, count: usize) {
        self.set_time(now);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.consume(count);
        connection.queue.check_usage(self.now);
        if !connection.is_open() {
            return self.continue_close(id);
        }
        let freed = connection.queue.shares.freed();
        if freed != 0 {
            self.on_lane_capacity(freed);
        }
        self.report_congestion(id);
        self.run_to_completion();
    }

    /// Whether a connection uses TLS. [`Node::connections`](crate::Node::connections) lists
    /// the connections.
    #[must_use]
    pub fn is_encrypted(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(Connection::is_encrypted)
    }

    /// Reseeds the node, and then reports the new connection to it.
    ///
    /// Without reseeding, a virtual machine that is restored from a snapshot would repeat its
    /// nonces. Such a machine always has to open new connections, so this is the place to reseed.
    fn begin_handshake(&mut self, id: ConnectionId, event: Event) {
        self.next_reads.insert(id);
        let seed = (self.entropy.0)();
        self.handle(Event::Reseeded { seed });
        self.handle(event);
    }

    /// Processes the first `count` bytes of the read buffer.
    fn on_bytes(&mut self, id: ConnectionId, count: usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.on_read(self.now, &self.read_buffer[..count]) {
            Ok(None) => {}
            Ok(Some(binding)) => self.handle(Event::Secured { connection: id, binding }),
            Err(error) => return self.fail(id, CloseReason::Tls(error)),
        }

        self.process_frames(id);
        // TLS may have produced output of its own, such as a handshake message.
        self.request_write(id);

        // Report progress within a large message, so that keep-alive does not suspect the peer.
        if let Some(connection) = self.connections.get_mut(&id)
            && connection.is_busy
            && self.now.since(connection.heard_at) >= HEARD_EVERY
        {
            connection.heard_at = self.now;
            self.handle(Event::Heard { connection: id });
        }
    }

    /// Emits [`Io::Write`] if a connection has bytes to write and the driver is not yet writing.
    pub(super) fn request_write(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !connection.is_writing
            && connection.has_output()
        {
            connection.is_writing = true;
            self.io.push_back(Io::Write(id));
        }
    }

    pub(super) fn dial(&mut self, id: ConnectionId, addresses: &[Address], timeout: Duration) {
        let phase = Phase::Dialing(Box::new(Dial::new(addresses, timeout)));
        self.connections.insert(id, Connection::new(self.now, phase, self.limits.queue));
        // This error is reported only if there is no address to try.
        self.dial_next(id, OpenError::NoAddress);
    }

    /// Dials the next address. If there is none, the dial fails with the `error` of the last one.
    fn dial_next(&mut self, id: ConnectionId, error: OpenError) {
        let Some(Connection { phase: Phase::Dialing(dial), .. }) = self.connections.get_mut(&id)
        else {
            return;
        };
        let Some((address, deadline)) = dial.next_attempt(self.now, &mut self.slow_addresses)
        else {
            self.remove_connection(id);
            return self.feedback.push_back(Event::OpenFailed { connection: id, error });
        };
        self.set_deadline(id, Some(deadline));
        self.io.push_back(Io::Connect(id, address));
    }

    /// Aborts the dials and graceful closes that have timed out.
    pub(super) fn expire_connections(&mut self) {
        while let Some(&(at, id)) = self.deadlines.first()
            && at <= self.now
        {
            self.deadlines.pop_first();
            match self.connections.get(&id).map(|connection| &connection.phase) {
                Some(Phase::Dialing(_)) => {
                    self.on_connect_failed(self.now, id, OpenError::TimedOut);
                }
                _ => self.release(id),
            }
        }
    }

    /// Closes a connection after a failure, and reports the reason to the node.
    pub(super) fn fail(&mut self, id: ConnectionId, reason: CloseReason) {
        // After a TLS error, flush so that the peer receives the alert.
        self.close(id, matches!(reason, CloseReason::Tls(_)));
        self.feedback.push_back(Event::Closed { connection: id, reason });
    }

    /// Closes a connection. No frame of it reaches the node after this.
    pub(super) fn close(&mut self, id: ConnectionId, flush: bool) {
        // Limit lingering for unauthenticated peers, so that they cannot exhaust our sockets.
        let has_room = self.deadlines.len() < self.node.config().connections.max_pending;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.phase {
            Phase::Open if flush => connection.begin_flush(connection.has_handshake() || has_room),
            Phase::Open | Phase::Dialing(_) => return self.release(id),
            Phase::Flushing { .. } | Phase::Lingering => return,
        }

        let deadline = self.now + self.limits.flush_deadline;
        self.set_deadline(
            id,
            Some(self.host.shutdown_deadline().map_or(deadline, |it| it.min(deadline))),
        );
        self.blocked.remove(&id);
        // Keep reading, to see when the peer closes its side.
        self.next_reads.insert(id);
        self.update_signal_backpressure(id);
        self.request_write(id);
        self.continue_close(id);
    }

    /// Advances a graceful close once the send queue is flushed.
    fn continue_close(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let is_written = connection.front().is_empty();
        match connection.phase {
            Phase::Flushing { lingers: true } if is_written => {
                connection.phase = Phase::Lingering;
                self.io.push_back(Io::Shutdown(id));
            }
            Phase::Flushing { lingers: false } if is_written => self.release(id),
            _ => {}
        }
    }

    /// Removes a connection, and tells the driver to drop its socket.
    fn release(&mut self, id: ConnectionId) {
        self.remove_connection(id);
        self.io.push_back(Io::Close(id));
    }

    fn remove_connection(&mut self, id: ConnectionId) {
        self.set_deadline(id, None);
        self.blocked.remove(&id);
        self.next_reads.remove(&id);
        if let Some(peer) = self.connections.remove(&id).and_then(|gone| gone.signals_paused_to) {
            self.publish_signal_backpressure(peer);
        }
    }

    fn set_deadline(&mut self, id: ConnectionId, deadline: Option<Instant>) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(earlier) = core::mem::replace(&mut connection.deadline, deadline) {
            self.deadlines.remove(&(earlier, id));
        }
        self.deadlines.extend(deadline.map(|at| (at, id)));
    }
}
