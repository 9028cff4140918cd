//! The output of an endpoint: I/O tasks for the driver, and events for the application.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;

use bytes::Bytes;

use crate::interface::{Answer, Notification, Question, QuestionId};
use crate::node::readiness::DiscoveryId;
use crate::processes::behaviour::Report;
use crate::types::ordered::OrderedMap;
use crate::types::{
    Address, CommandError, ConnectionId, Duration, ExitReason, HandlerId, ProcessId, Ticket,
};
use crate::wire::Destination;

/// A task for the driver, from [`Endpoint::poll_io`](super::Endpoint::poll_io). The driver must
/// perform all tasks in FIFO order, and ignore those for a socket that it has already dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Io {
    /// Begin to connect a socket. Report [`on_connected`](super::Endpoint::on_connected) or
    /// [`on_connect_failed`](super::Endpoint::on_connect_failed). The endpoint enforces the
    /// timeout, and tries the next address under the same identifier.
    Connect(ConnectionId, Address),
    /// Read from the socket, now or when it is readable: see
    /// [`read_buffer`](super::Endpoint::read_buffer).
    Read(ConnectionId),
    /// Write to the socket: see [`write_buffer`](super::Endpoint::write_buffer).
    Write(ConnectionId),
    /// Shut down the write side of the socket, and keep reading.
    Shutdown(ConnectionId),
    /// Drop the socket.
    Close(ConnectionId),
    /// Atomically replace the stored state with these bytes. Pass them to
    /// [`EndpointOptions::stored`](super::EndpointOptions::stored) at the next start. A node that
    /// stores nothing must join its cluster again after a restart.
    ///
    /// A lease voter keeps its highest fencing token in this state and relies on it from the next
    /// turn on, so the write must be durable against power loss by then.
    Store(Bytes),
}

/// An event for the application, from [`Endpoint::poll_event`](super::Endpoint::poll_event).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndpointEvent {
    /// An empty mailbox has received messages. Take them with [`recv`](super::Endpoint::recv), now
    /// or later. The event is edge-triggered: it does not recur until the mailbox has been drained.
    Messages(Destination),
    /// Like `Messages`, for an attached process ([`receive`](super::Endpoint::receive)) or a
    /// listener ([`take_event`](super::Endpoint::take_event)).
    Inputs(ProcessId),
    /// Like `Messages`, for a subscription ([`recv_broadcast`](super::Endpoint::recv_broadcast)).
    Broadcasts(HandlerId),
    /// Sends that failed because of backpressure may be retried. One event covers all earlier
    /// failures. If the retry fails too, another event follows.
    Writable,
    /// The single reply to a command, or the outcome of an acknowledged message.
    Reply {
        /// The ticket of the command or message.
        ticket: Ticket,
        /// The result.
        result: Result<Answer, CommandError>,
    },
    /// Something happened in the cluster.
    Notification(Notification),
    /// A query to the application's broadcast store or cost oracle: see
    /// [`answer`](super::Endpoint::answer).
    Question {
        /// The identifier of the query.
        id: QuestionId,
        /// The query.
        question: Question,
    },
    /// A discovery needs a provider lookup: see [`on_lookup`](super::Endpoint::on_lookup).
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
    /// A process has exited.
    Ended {
        /// The process.
        process: ProcessId,
        /// The reason.
        reason: ExitReason,
    },
    /// The node has a secret but does not encrypt, so its traffic is readable on the network.
    /// Either the `tls` feature is missing or encryption is off. This is the first event.
    NotEncrypting,
    /// This many notifications, queries, reports and process exits were dropped at this point,
    /// because the event queue had reached [`Limits::events`](super::Limits::events).
    Missed(u64),
    /// A request has completed: see [`take_outcome`](super::Endpoint::take_outcome).
    Outcome(Ticket),
}

/// The bounded queue of events for the application.
#[derive(Debug)]
pub(super) struct Events {
    queue: VecDeque<EndpointEvent>,
    max: usize,
    /// How many events were dropped after the last one in the queue.
    missed: u64,
    /// How many [`EndpointEvent::Inputs`] each process has in the queue. Only a queue at its limit
    /// needs this index, so it is built then, and kept up to date until the queue is empty.
    readable: Option<OrderedMap<ProcessId, usize>>,
}

impl Events {
    pub(super) const fn new(max: usize) -> Self {
        Self { queue: VecDeque::new(), max, missed: 0, readable: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.missed == 0
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// Adds an event that must not be dropped. Each such event results from a call by the
    /// application, which bounds their number.
    pub(super) fn push(&mut self, event: EndpointEvent) {
        if let (Some(readable), EndpointEvent::Inputs(process)) = (&mut self.readable, &event) {
            *readable.entry(*process).or_default() += 1;
        }
        let missed = self.take_missed();
        self.queue.extend(missed.into_iter().chain([event]));
    }

    /// Adds a readiness event, such as `Messages` or `Writable`. Once the queue is at its limit,
    /// duplicates are coalesced.
    pub(super) fn announce(&mut self, event: EndpointEvent) {
        let is_new = match event {
            _ if self.queue.len() < self.max => true,
            EndpointEvent::Inputs(process) => !self.readable_processes().contains_key(&process),
            _ => !self.queue.iter().rev().any(|other| *other == event),
        };
        if is_new {
            self.push(event);
        }
    }

    /// Adds an informational event, or counts it as missed if the queue is full.
    pub(super) fn offer(&mut self, event: EndpointEvent) {
        match self.queue.len() < self.max {
            true => self.push(event),
            false => self.missed += 1,
        }
    }

    pub(super) fn pop(&mut self) -> Option<EndpointEvent> {
        let event = self.queue.pop_front().or_else(|| self.take_missed())?;
        if self.queue.is_empty() {
            self.readable = None;
        } else if let (Some(readable), EndpointEvent::Inputs(process)) =
            (&mut self.readable, &event)
            && let Some(count) = readable.get_mut(process)
        {
            *count -= 1;
            if *count == 0 {
                readable.remove(process);
            }
        }
        Some(event)
    }

    fn readable_processes(&mut self) -> &OrderedMap<ProcessId, usize> {
        self.readable.get_or_insert_with(|| {
            let mut readable = OrderedMap::new();
            for event in &self.queue {
                if let EndpointEvent::Inputs(process) = event {
                    *readable.entry(*process).or_default() += 1;
                }
            }
            readable
        })
    }

    fn take_missed(&mut self) -> Option<EndpointEvent> {
        (self.missed > 0).then(|| EndpointEvent::Missed(mem::take(&mut self.missed)))
    }
}

#[cfg(test)]
mod tests {
    use super::EndpointEvent::{Inputs, Missed, NotEncrypting, Writable};
    use super::*;
    use crate::processes::testing::process;

    #[test]
    fn a_queue_at_its_limit_announces_a_process_again_only_after_its_event_has_left() {
        let inputs = |serial| Inputs(process(1, serial));
        let mut events = Events::new(1);
        [1, 2, 1, 2].into_iter().for_each(|serial| events.announce(inputs(serial)));
        assert_eq!(events.pop(), Some(inputs(1)));

        [2, 1].into_iter().for_each(|serial| events.announce(inputs(serial)));
        assert!(core::iter::from_fn(|| events.pop()).eq([2, 1].map(inputs)));
    }

    #[test]
    fn the_index_of_readable_processes_follows_the_queue_until_that_is_empty() {
        let inputs = |serial| Inputs(process(1, serial));
        let mut events = Events::new(3);
        // Duplicates are queued below the limit, so a process can have several events.
        [1, 1, 2, 3].into_iter().for_each(|serial| events.announce(inputs(serial)));
        assert_eq!(events.pop(), Some(inputs(1)));
        assert!(events.readable.is_some(), "building it again would cost a search");
        events.announce(inputs(1));

        assert_eq!([events.pop(), events.pop()], [1, 2].map(inputs).map(Some));
        [4, 4, 4, 3, 1].into_iter().for_each(|serial| events.announce(inputs(serial)));
        assert!(core::iter::from_fn(|| events.pop()).eq([3, 4, 4, 1].map(inputs)));
        assert!(events.readable.is_none());
    }

    #[test]
    fn overflow_is_reported_as_missed_in_order_and_mandatory_events_are_kept() {
        // There is capacity for one event. Only `push` may exceed it.
        let mut events = Events::new(1);
        (0..3).for_each(|_| events.offer(NotEncrypting));
        events.push(Writable);
        events.offer(NotEncrypting);

        let all: alloc::vec::Vec<_> = core::iter::from_fn(|| events.pop()).collect();
        assert_eq!(all, [NotEncrypting, Missed(2), Writable, Missed(1)]);
        assert!(events.is_empty());
    }
}
