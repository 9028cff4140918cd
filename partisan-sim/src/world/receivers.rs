//! Backpressure in the simulated application: paused receivers and blocked senders.
//!
//! The application normally reads each message immediately. While it is paused, messages queue up
//! in a mailbox of the node's process host, whose flow control pauses the senders. A blocked send
//! reaches its node only once the receiver has capacity again, as if the application awaited it.

use std::collections::VecDeque;
use std::iter;

use partisan_proto::driver::mailbox::Load;
use partisan_proto::interface::Delivery;
use partisan_proto::types::Ticket;
use partisan_proto::wire::Destination;
use partisan_proto::{Action, Command, Event, Send};

use super::World;

/// The number of messages that a paused mailbox must never exceed. Backpressure starts at half of
/// this, and the other half absorbs the messages that are still in flight.
pub const MAILBOX: usize = 64;

/// The sends of one node's application that are blocked by backpressure.
pub(super) type WaitingSends = VecDeque<(Ticket, Send)>;

impl World {
    /// Pauses a receiver: the application stops reading this destination, or the process there
    /// stops running. Does nothing if the node is down. A restart resumes all of its receivers.
    pub fn pause_receiver(&mut self, node: usize, destination: &Destination) {
        let Some((_, processes)) = self.processes_of(node) else { return };
        let limit = Load { messages: MAILBOX / 2, ..Load::MAILBOX };
        match processes.host.process_at(destination) {
            Some(process) => _ = processes.paused.insert(process),
            // The error is ignored: the receiver is already paused, or its process has exited.
            None => _ = processes.host.open(destination, limit),
        }
    }

    /// Resumes a receiver, which first reads the queued messages.
    pub fn resume_receiver(&mut self, node: usize, destination: &Destination) {
        let Some(processes) = &mut self.hosts[node].env.processes else { return };
        if let Some(process) = processes.host.process_at(destination) {
            processes.paused.remove(&process);
        }
        let waited: Vec<Delivery> = iter::from_fn(|| processes.host.recv(destination)).collect();
        processes.host.close(destination);
        waited.iter().for_each(|delivery| self.read(node, delivery));
        self.schedule_overdue(node);
    }

    /// Resumes every receiver on every node.
    pub(super) fn resume_receivers(&mut self) {
        for node in 0..self.hosts.len() {
            let Some(processes) = &mut self.hosts[node].env.processes else { continue };
            processes.paused.clear();
            for destination in processes.host.opened().cloned().collect::<Vec<_>>() {
                self.resume_receiver(node, &destination);
            }
            self.schedule_overdue(node);
        }
    }

    /// The number of messages queued for this destination. It is 0 while the application reads.
    #[must_use]
    pub fn mailbox_len(&self, node: usize, destination: &Destination) -> usize {
        self.host(node).and_then(|host| host.waiting(destination)).map_or(0, |load| load.messages)
    }

    /// The number of a node's sends that are blocked by backpressure.
    #[must_use]
    pub fn waiting_sends(&self, node: usize) -> usize {
        self.waiting_sends.get(&node).map_or(0, VecDeque::len)
    }

    /// Passes a message to its process, to the store, or to the application. Messages for processes
    /// are also recorded among the application's deliveries.
    pub(super) fn on_delivery(&mut self, node: usize, delivery: Delivery) {
        let is_for_inbox = delivery.destination == Destination::Inbox;
        if is_for_inbox && self.handle_store_message(node, &delivery) {
            return;
        }
        // The host has an open mailbox for a destination only while that receiver is paused.
        let mut paused = self.host(node).into_iter().flat_map(|host| host.opened());
        let is_paused = paused.any(|destination| *destination == delivery.destination);
        drop(paused);
        if !is_paused {
            self.read(node, &delivery);
        }
        if is_paused || !is_for_inbox {
            self.give_to_host(node, Action::Deliver(delivery));
        }
    }

    fn read(&mut self, node: usize, delivery: &Delivery) {
        if self.options.record {
            self.hosts[node].env.observed().deliveries.push((self.now, delivery.clone()));
        }
    }

    /// Passes an application's command to its node. A send is queued if its receiver has no
    /// capacity, or if earlier sends to that receiver are still queued.
    pub(super) fn submit_command(&mut self, node: usize, ticket: Ticket, command: Command) {
        let is_behind = |send: &Send| {
            let mut waiting = self.waiting_sends.get(&node).into_iter().flatten();
            waiting.any(|(_, other)| other.to == send.to && other.destination == send.destination)
        };
        match command {
            Command::Send(send) if !self.has_room(node, &send) || is_behind(&send) => {
                self.waiting_sends.entry(node).or_default().push_back((ticket, send));
            }
            command => self.deliver(node, Event::Command { ticket, command }),
        }
    }

    /// Releases the blocked sends whose receivers have capacity again.
    pub(super) fn release_blocked_sends(&mut self) {
        for node in self.waiting_sends.keys().copied().collect::<Vec<_>>() {
            while let Some((ticket, send)) = self.next_ready(node) {
                self.deliver(node, Event::Command { ticket, command: Command::Send(send) });
            }
        }
        self.waiting_sends.retain(|_, waiting| !waiting.is_empty());
    }

    fn next_ready(&mut self, node: usize) -> Option<(Ticket, Send)> {
        let waiting = self.waiting_sends.get(&node).filter(|_| !self.hosts[node].is_paused())?;
        let position = waiting.iter().position(|(_, send)| self.has_room(node, send))?;
        self.waiting_sends.get_mut(&node)?.remove(position)
    }

    fn has_room(&self, number: usize, send: &Send) -> bool {
        let Some(node) = self.hosts[number].node() else { return true };
        match self.host(number) {
            Some(host) => host.has_room(node, send),
            None => !node.routes().is_held(send.to, &send.destination),
        }
    }
}
