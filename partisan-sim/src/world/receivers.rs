//! Applications that stop reading, and applications that wait to send.
//!
//! The simulated application reads each message at once. While it pauses, the messages wait in a mailbox
//! of the node's process host, whose flow control asks the senders to wait. A send to such a receiver
//! reaches the node only when the receiver has room again, as if the application awaited it.

use std::collections::VecDeque;
use std::iter;

use partisan_proto::processes::mailbox::Load;
use partisan_proto::wire::Destination;
use partisan_proto::{Action, Command, Delivery, Event, Send, Ticket};

use super::World;

/// The number of messages that a paused mailbox must never exceed. It is full at half of this. The second
/// half must be enough for the messages that are in flight when the senders are asked to wait.
pub const MAILBOX: usize = 64;

/// The sends of the application on one node that wait for their receivers.
pub(super) type WaitingSends = VecDeque<(Ticket, Send)>;

impl World {
    /// The application on a node stops reading the messages for this destination, or the process there
    /// stops taking steps. Does nothing if the node is dead. After a restart the application reads
    /// everything.
    pub fn pause_receiver(&mut self, node: usize, destination: &Destination) {
        let Some((_, processes)) = self.processes_of(node) else { return };
        let limit = Load { messages: MAILBOX / 2, ..Load::MAILBOX };
        match processes.host.process_at(destination) {
            Some(process) => _ = processes.paused.insert(process),
            // This fails if the receiver has paused already, or if its process has ended.
            None => _ = processes.host.open(destination, limit),
        }
    }

    /// The application reads again, starting with the messages that waited.
    pub fn resume_receiver(&mut self, node: usize, destination: &Destination) {
        let Some(processes) = &mut self.hosts[node].rest.processes else { return };
        if let Some(process) = processes.host.process_at(destination) {
            processes.paused.remove(&process);
        }
        let waited: Vec<Delivery> = iter::from_fn(|| processes.host.recv(destination)).collect();
        processes.host.close(destination);
        waited.iter().for_each(|delivery| self.read(node, delivery));
        self.plan_overdue(node);
    }

    /// Resumes every receiver on every node.
    pub(super) fn resume_receivers(&mut self) {
        for node in 0..self.hosts.len() {
            let Some(processes) = &mut self.hosts[node].rest.processes else { continue };
            processes.paused.clear();
            for destination in processes.host.opened().cloned().collect::<Vec<_>>() {
                self.resume_receiver(node, &destination);
            }
            self.plan_overdue(node);
        }
    }

    /// How many messages wait in the mailbox of this destination. An application that reads has none.
    #[must_use]
    pub fn mailbox_len(&self, node: usize, destination: &Destination) -> usize {
        self.host(node).and_then(|host| host.waiting(destination)).map_or(0, |load| load.messages)
    }

    /// How many sends of a node wait for a receiver.
    #[must_use]
    pub fn waiting_sends(&self, node: usize) -> usize {
        self.waiting_sends.get(&node).map_or(0, VecDeque::len)
    }

    /// Passes a message to its process, to the store, or to the application. The record of the
    /// application has the messages for processes, too.
    pub(super) fn on_delivery(&mut self, node: usize, delivery: Delivery) {
        let is_for_inbox = delivery.destination == Destination::Inbox;
        if is_for_inbox && self.is_for_store(node, &delivery) {
            return;
        }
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
            self.hosts[node].rest.observed().deliveries.push((self.now, delivery.clone()));
        }
    }

    /// Gives a node a command of its application. A send waits for its receiver, and behind other sends
    /// to the same receiver.
    pub(super) fn give_command(&mut self, node: usize, ticket: Ticket, command: Command) {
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

    /// Passes the sends whose receivers have room to their nodes.
    pub(super) fn send_ready(&mut self) {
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
