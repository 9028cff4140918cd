//! What the driver reports of its sockets, and the life of a connection from its dial to its end.

use alloc::sync::Arc;
use core::net::IpAddr;

use super::connection::{Connection, Phase};
use super::{Endpoint, Io};
use crate::connections::HEARD_EVERY;
use crate::interface::Event;
use crate::types::{Address, CloseReason, ConnectionId, Duration, Instant, OpenError};

/// Sockets. All of these methods ignore a connection that has ended.
impl Endpoint {
    /// The listener has accepted a socket. Returns its identifier.
    ///
    /// Pass the peer's address if you know it. Idle connections from one address then keep no other
    /// peer out.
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
        if let Some(Connection { phase: phase @ Phase::Dialing { .. }, .. }) =
            self.connections.get_mut(&id)
        {
            *phase = Phase::Open;
            self.set_deadline(id, None);
            self.begin_handshake(id, Event::Opened { connection: id });
        }
    }

    /// The socket of an [`Io::Connect`] did not connect. The endpoint tries the next address.
    pub fn on_connect_failed(&mut self, now: Instant, id: ConnectionId, error: OpenError) {
        self.set_time(now);
        if let Some(Connection { phase: Phase::Dialing { .. }, .. }) = self.connections.get(&id) {
            self.io.push_back(Io::Close(id));
            self.dial_next(id, error);
            self.settle();
        }
    }

    /// The buffer for one read from a socket. Report the read with [`Endpoint::on_read`] before you
    /// call any other method.
    ///
    /// `None` if the socket must not be read now, because a receiver is full or other sockets come
    /// first. [`Io::Read`] then says when to go on.
    pub fn read_buffer(&mut self, id: ConnectionId) -> Option<&mut [u8]> {
        let is_dialing = matches!(self.connections.get(&id)?.phase, Phase::Dialing { .. });
        let waits = is_dialing || self.blocked.contains(&id) || self.next_reads.contains(&id);
        (!waits).then_some(&mut self.read_buffer)
    }

    /// A read has put `count` bytes into [`Endpoint::read_buffer`]. Zero means that the peer has closed
    /// its side.
    pub fn on_read(&mut self, now: Instant, id: ConnectionId, count: usize) {
        self.set_time(now);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match (&mut connection.phase, count) {
            (Phase::Dialing { .. }, _) => {}
            (Phase::Open, 0) => self.fail(id, CloseReason::ClosedByPeer),
            (Phase::Open, _) => self.on_bytes(id, count.min(self.read_buffer.len())),
            (Phase::Flushing { lingers }, 0) => *lingers = false,
            (Phase::Lingering, 0) => self.release(id),
            (Phase::Flushing { .. } | Phase::Lingering, _) => _ = self.next_reads.insert(id),
        }
        self.settle();
    }

    /// A read from the socket has failed.
    ///
    /// Do not report a write that fails. The last bytes of the peer may say why it has gone, and the
    /// read behind them ends the connection.
    pub fn on_broken(&mut self, now: Instant, id: ConnectionId) {
        self.set_time(now);
        match self.connections.get(&id).map(|connection| &connection.phase) {
            Some(Phase::Dialing { .. }) => self.on_connect_failed(now, id, OpenError::System),
            Some(Phase::Open) => self.fail(id, CloseReason::Broken),
            Some(Phase::Flushing { .. } | Phase::Lingering) => self.release(id),
            None => {}
        }
        self.settle();
    }

    /// The bytes to write to a socket next, or `None` if there are none. Report each write with
    /// [`Endpoint::on_written`].
    ///
    /// Write until this returns `None`. If the socket would block before that, go on when it is
    /// writable: no further [`Io::Write`] comes meanwhile.
    pub fn write_buffer(&mut self, id: ConnectionId) -> Option<&[u8]> {
        let connection = self.connections.get_mut(&id)?;
        connection.is_writing = !connection.front().is_empty();
        connection.is_writing.then(|| connection.front())
    }

    /// The socket has taken the first `count` bytes of [`Endpoint::write_buffer`].
    pub fn on_written(&mut self, now: Instant, id: ConnectionId, count: usize) {
        self.set_time(now);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.consume(count);
        if !connection.is_open() {
            return self.end_flush(id);
        }
        let freed = connection.queue.shares.freed();
        if freed != 0 {
            self.on_lane_room(freed);
        }
        self.report_room(id);
        self.settle();
    }

    /// Whether a connection has turned to TLS. [`Node::connections`](crate::Node::connections) lists
    /// the connections.
    #[must_use]
    pub fn is_encrypted(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(Connection::is_encrypted)
    }

    /// Gives the node fresh randomness, and then the new connection. A virtual machine that is restored
    /// from a snapshot would otherwise repeat its nonces. It always opens new connections.
    fn begin_handshake(&mut self, id: ConnectionId, event: Event) {
        self.next_reads.insert(id);
        let seed = (self.entropy.0)();
        self.handle(Event::Reseeded { seed });
        self.handle(event);
    }

    /// Takes the first `count` bytes of the read buffer.
    fn on_bytes(&mut self, id: ConnectionId, count: usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.on_read(&self.read_buffer[..count]) {
            Ok(None) => {}
            Ok(Some(binding)) => self.handle(Event::Secured { connection: id, binding }),
            Err(error) => return self.fail(id, CloseReason::Tls(error)),
        }
        self.take_frames(id);
        // TLS answers by itself.
        self.announce_write(id);
        if let Some(connection) = self.connections.get_mut(&id)
            && connection.is_busy
            && self.now.since(connection.heard_at) >= HEARD_EVERY
        {
            connection.heard_at = self.now;
            self.handle(Event::Heard { connection: id });
        }
    }

    /// Tells the driver that a connection has bytes to write, unless it knows.
    pub(super) fn announce_write(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !connection.is_writing
            && connection.has_output()
        {
            connection.is_writing = true;
            self.io.push_back(Io::Write(id));
        }
    }

    pub(super) fn dial(&mut self, id: ConnectionId, addresses: Arc<[Address]>, timeout: Duration) {
        let phase = Phase::Dialing { addresses, next: 0, timeout };
        self.connections.insert(id, Connection::new(self.now, phase, self.limits.queue));
        self.dial_next(id, OpenError::NoAddress);
    }

    /// Dials the next address. If there is none, the dial fails with the `error` of the last one.
    fn dial_next(&mut self, id: ConnectionId, error: OpenError) {
        let Some(Connection { phase: Phase::Dialing { addresses, next, timeout }, .. }) =
            self.connections.get_mut(&id)
        else {
            return;
        };
        let Some(address) = addresses.get(*next).cloned() else {
            self.forget(id);
            return self.feedback.push_back(Event::OpenFailed { connection: id, error });
        };
        *next += 1;
        let deadline = self.now + *timeout;
        self.set_deadline(id, Some(deadline));
        self.io.push_back(Io::Connect(id, address));
    }

    /// Ends the dials and the closes that have taken too long.
    pub(super) fn expire_connections(&mut self) {
        while let Some(&(at, id)) = self.deadlines.first()
            && at <= self.now
        {
            self.deadlines.pop_first();
            match self.connections.get(&id).map(|connection| &connection.phase) {
                Some(Phase::Dialing { .. }) => {
                    self.on_connect_failed(self.now, id, OpenError::TimedOut);
                }
                _ => self.release(id),
            }
        }
    }

    /// Ends an open connection that the node has not closed, and tells the node why.
    pub(super) fn fail(&mut self, id: ConnectionId, reason: CloseReason) {
        // After an error of TLS, the peer gets the alert.
        self.close(id, matches!(reason, CloseReason::Tls(_)));
        self.feedback.push_back(Event::Closed { connection: id, reason });
    }

    /// Closes a connection. No frame of it reaches the node after this.
    pub(super) fn close(&mut self, id: ConnectionId, flush: bool) {
        // Refused strangers that stay must not use up the sockets of the process.
        let has_room = self.deadlines.len() < self.node.config().connections.max_pending;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.phase {
            Phase::Open if flush => connection.begin_flush(connection.has_handshake() || has_room),
            Phase::Open | Phase::Dialing { .. } => return self.release(id),
            Phase::Flushing { .. } | Phase::Lingering => return,
        }
        self.set_deadline(id, Some(self.now + self.limits.flush_deadline));
        self.blocked.remove(&id);
        self.next_reads.insert(id);
        self.update_signal_room(id);
        self.announce_write(id);
        self.end_flush(id);
    }

    /// Goes on with the close of a connection if all of its queue is written.
    fn end_flush(&mut self, id: ConnectionId) {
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

    /// Lets the driver drop a socket.
    fn release(&mut self, id: ConnectionId) {
        self.forget(id);
        self.io.push_back(Io::Close(id));
    }

    fn forget(&mut self, id: ConnectionId) {
        self.set_deadline(id, None);
        self.blocked.remove(&id);
        self.next_reads.remove(&id);
        if let Some(peer) = self.connections.remove(&id).and_then(|gone| gone.holds_signals_to) {
            self.publish_signal_room(peer);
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
