//! The events that a driver on real sockets passes besides those of connections and commands. Each
//! comes at the point where the tokio driver passes it. A node's process host adds those of a startup
//! and a shutdown.

use bytes::Bytes;
use partisan_proto::driver::host::Sender;
use partisan_proto::types::{ConnectionId, Ticket};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, Contact, Duration, Event, Send};

use super::World;

impl World {
    /// Like [`World::join`], for a contact that the node's settings list: see [`Event::JoinSeed`].
    pub fn join_seed(&mut self, node: usize, contact: usize) -> Ticket {
        self.pass_seed(node, contact, Command::Join)
    }

    /// Starts a discovery whose only lookup returns these contacts. The node tries to join each of
    /// them for `deadline`. Returns the tickets of those joins.
    pub fn discover(&mut self, node: usize, contacts: &[usize], deadline: Duration) -> Vec<Ticket> {
        self.deliver(node, Event::DiscoveryStarted);
        self.deliver(node, Event::ContactsExpected { is_expecting: true });
        let try_join = |contact| Command::TryJoin { contact, deadline };
        let tickets = contacts.iter().map(|it| self.pass_seed(node, *it, try_join)).collect();
        self.deliver(node, Event::ContactsExpected { is_expecting: false });
        tickets
    }

    /// Stops a node's attempts to join another one at its current address: see [`Event::CancelJoin`].
    pub fn cancel_join(&mut self, node: usize, contact: usize) -> Ticket {
        let ticket = self.next_ticket();
        let address = self.network.address(contact);
        self.deliver(node, Event::CancelJoin { ticket, address });
        ticket
    }

    /// Like [`World::send`] on the default channel, but the message waits for a member that is about
    /// to connect: see [`Event::SendFrom`].
    pub fn cast(&mut self, from: usize, to: usize, payload: impl Into<Bytes>) -> Ticket {
        let send = Send {
            to: self.hosts[to].env.name.id(),
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::Inbox,
            relay: false,
            payload: payload.into(),
        };
        let sender = Sender::Task;
        if !self.hosts[from].node().is_some_and(|node| sender.may_queue(node.routes(), &send)) {
            return self.command(from, Command::Send(send));
        }

        let ticket = self.next_ticket();
        self.deliver(from, Event::SendFrom { ticket, sender, send: Box::new(send) });
        ticket
    }

    fn pass_seed(
        &mut self,
        node: usize,
        contact: usize,
        join: impl FnOnce(Contact) -> Command,
    ) -> Ticket {
        let contact = Contact::at(self.network.address(contact));
        self.hosts[node].record_join(&contact);
        let ticket = self.next_ticket();
        self.deliver(node, Event::JoinSeed { ticket, command: Box::new(join(contact)) });
        ticket
    }

    /// The event that follows the [`Event::Opened`] of a connection. Only nodes with even numbers get it,
    /// so that runs also cover a driver that does not report it, such as an `Endpoint`. It is also `None`
    /// for a peer with other advertised addresses than its own.
    pub(super) fn dialed_address(&self, node: usize, connection: ConnectionId) -> Option<Event> {
        let peer = self.network.peer_of(node, connection)?;
        let address = self.network.address(peer);
        (node.is_multiple_of(2) && !self.advertised.contains_key(&peer))
            .then_some(Event::DialedAddress { connection, address })
    }
}
