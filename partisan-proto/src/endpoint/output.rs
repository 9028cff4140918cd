//! What an endpoint asks of its driver, and what it tells its application.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;

use bytes::Bytes;

use crate::interface::{Answer, Notification, Question, QuestionId};
use crate::node::readiness::DiscoveryId;
use crate::processes::behaviour::Report;
use crate::types::{
    Address, CommandError, ConnectionId, Duration, ExitReason, HandlerId, ProcessId, Ticket,
};
use crate::wire::Destination;

/// A task for the driver, from [`Endpoint::poll_io`](super::Endpoint::poll_io). A driver performs all of
/// them, in their order, and ignores one about a socket that it has dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Io {
    /// Begin to connect a socket. Report [`on_connected`](super::Endpoint::on_connected) or
    /// [`on_connect_failed`](super::Endpoint::on_connect_failed). The endpoint keeps the time limit,
    /// and tries the next address under the same identifier.
    Connect(ConnectionId, Address),
    /// Read from the socket, now or when it is readable: see
    /// [`read_buffer`](super::Endpoint::read_buffer).
    Read(ConnectionId),
    /// Write to the socket: see [`write_buffer`](super::Endpoint::write_buffer).
    Write(ConnectionId),
    /// Shut down the writing side of the socket. Reading goes on.
    Shutdown(ConnectionId),
    /// Drop the socket.
    Close(ConnectionId),
    /// Replace the stored state with these bytes, so that a crash leaves the old or the new ones. They
    /// are for [`EndpointOptions::stored`](super::EndpointOptions::stored) at the next start. A node
    /// that stores nothing must join its cluster again after a restart.
    ///
    /// A voter of leases keeps its highest fencing number there. It relies on the bytes from the next turn
    /// on, so a loss of power must not undo them by then.
    Store(Bytes),
}

/// News for the application, from [`Endpoint::poll_event`](super::Endpoint::poll_event).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndpointEvent {
    /// A mailbox that was empty has messages. Take them with [`recv`](super::Endpoint::recv), now or
    /// later: no further event comes before the mailbox is empty again.
    Messages(Destination),
    /// The same for an attached process and [`receive`](super::Endpoint::receive), or a listener and
    /// [`take_event`](super::Endpoint::take_event).
    Inputs(ProcessId),
    /// The same for a subscription and [`recv_broadcast`](super::Endpoint::recv_broadcast).
    Broadcasts(HandlerId),
    /// A sender that found no room may try again. One event stands for all failures before it. The next
    /// attempt may fail, too; then another event follows.
    Writable,
    /// The one answer to a command, or the outcome of an acknowledged message.
    Reply {
        /// The ticket of the command or message.
        ticket: Ticket,
        /// The answer.
        result: Result<Answer, CommandError>,
    },
    /// Something happened in the cluster.
    Notification(Notification),
    /// A question to a broadcast store or to a cost oracle of the application: see
    /// [`answer`](super::Endpoint::answer).
    Question {
        /// The identifier of the question.
        id: QuestionId,
        /// The question.
        question: Question,
    },
    /// A discovery asks for the nodes of the cluster: see [`on_lookup`](super::Endpoint::on_lookup).
    LookUp {
        /// The discovery.
        discovery: DiscoveryId,
        /// Report a failure if the lookup takes longer.
        timeout: Duration,
    },
    /// A process reports something that operators should know.
    Report {
        /// The process.
        process: ProcessId,
        /// The report.
        report: Box<Report>,
    },
    /// A process has ended.
    Ended {
        /// The process.
        process: ProcessId,
        /// The reason.
        reason: ExitReason,
    },
    /// The node has a secret and does not encrypt, so its messages can be read on the network. The
    /// feature `tls` is missing, or encryption is off. This is the first event.
    NotEncrypting,
    /// This many notifications, questions, reports and ends were dropped here, because
    /// [`Limits::events`](super::Limits::events) events waited.
    Missed(u64),
    /// A request has its outcome: see [`take_outcome`](super::Endpoint::take_outcome).
    Outcome(Ticket),
}

/// The events that the application has not taken.
#[derive(Debug)]
pub(super) struct Events {
    queue: VecDeque<EndpointEvent>,
    max: usize,
    /// How many events were dropped behind the last one in the queue.
    missed: u64,
}

impl Events {
    pub(super) const fn new(max: usize) -> Self {
        Self { queue: VecDeque::new(), max, missed: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.missed == 0
    }

    /// Adds an event that is never dropped. Each follows from a call of the application, which
    /// bounds their number.
    pub(super) fn push(&mut self, event: EndpointEvent) {
        let missed = self.take_missed();
        self.queue.extend(missed.into_iter().chain([event]));
    }

    /// Adds an event that says that the application can go on with something. Beyond the limit it is
    /// added only if no equal one waits.
    pub(super) fn announce(&mut self, event: EndpointEvent) {
        if self.queue.len() < self.max || !self.queue.iter().rev().any(|other| *other == event) {
            self.push(event);
        }
    }

    /// Adds an event if there is room.
    pub(super) fn offer(&mut self, event: EndpointEvent) {
        match self.queue.len() < self.max {
            true => self.push(event),
            false => self.missed += 1,
        }
    }

    pub(super) fn pop(&mut self) -> Option<EndpointEvent> {
        self.queue.pop_front().or_else(|| self.take_missed())
    }

    fn take_missed(&mut self) -> Option<EndpointEvent> {
        (self.missed > 0).then(|| EndpointEvent::Missed(mem::take(&mut self.missed)))
    }
}

#[cfg(test)]
mod tests {
    use super::EndpointEvent::{Missed, NotEncrypting, Writable};
    use super::*;

    #[test]
    fn events_beyond_the_limit_are_counted_in_their_place_and_promised_ones_are_kept() {
        let mut events = Events::new(1);
        (0..3).for_each(|_| events.offer(NotEncrypting));
        events.push(Writable);
        events.offer(NotEncrypting);
        let all: alloc::vec::Vec<_> = core::iter::from_fn(|| events.pop()).collect();
        assert_eq!(all, [NotEncrypting, Missed(2), Writable, Missed(1)]);
        assert!(events.is_empty());
    }
}
