//! Records what an explored node reports to its application, and checks invariants on it.

use partisan_proto::driver::process_host::HOST_TICKET;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::{Action, Answer, Node, NodeId, Notification, Signal};

use super::packet::Packet;
use crate::explore::Output;
use crate::world::node_name;

/// What a node has reported to its application since its last start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    /// How many times the node has crashed.
    pub(super) crashes: u32,
    /// The bit set of the node's members, including itself.
    pub(super) members: u32,
    /// The nodes to which all lanes are open.
    pub(super) connected: u32,
    /// The neighbors in the overlay.
    pub(super) neighbors: u32,
    /// The nodes whose sessions were reported as up.
    pub(super) up: OrderedSet<NodeId>,
    /// The contents of the messages that arrived.
    pub(super) delivered: Vec<u8>,
    /// How many broadcasts arrived.
    pub(super) broadcasts: u32,
    /// The tickets of completed commands, each with whether its message was acknowledged.
    pub(super) answered: Vec<(u64, bool)>,
    /// How many requests the server received.
    pub(super) served: u32,
    /// How many `Down` signals the monitor produced.
    pub(super) downs: u32,
    /// How many replies the client received for its call.
    pub(super) answers: u32,
}

impl Record {
    /// Records the node's views with one bit per node, and checks that it is its own member.
    pub(super) fn update_views(&mut self, node: &Node, nodes: usize, out: &mut Output<Packet>) {
        let ids = (0..nodes).map(|number| (1 << number, node_name(number).id()));
        self.members = 0;
        self.connected = 0;
        self.neighbors = 0;
        for (bit, id) in ids {
            let routes = node.routes().peer(id);
            self.members |= if node.member(id).is_some() { bit } else { 0 };
            self.connected |= if routes.is_some_and(|lanes| lanes.is_full()) { bit } else { 0 };
            self.neighbors |= if node.neighbors().contains(id) { bit } else { 0 };
        }

        if self.members >> out.me() & 1 == 0 {
            out.fail(format!("node {} is not among its members", out.me()));
        }
    }

    pub(super) fn on_action(&mut self, action: Action, out: &mut Output<Packet>) {
        match action {
            Action::Deliver(delivery) => {
                let number = delivery.payload.first().copied().unwrap_or_default();
                if self.delivered.last().is_some_and(|last| *last >= number) {
                    out.fail(format!("message {number} arrives after {:?}", self.delivered));
                }
                self.delivered.push(number);
            }
            Action::DeliverBroadcast(_) => {
                self.broadcasts += 1;
                if self.broadcasts > 1 {
                    out.fail("a broadcast arrives twice");
                }
            }
            Action::Reply { ticket, result } if ticket != HOST_TICKET => {
                if self.answered.iter().any(|(other, _)| *other == ticket.0) {
                    out.fail(format!("command {} is answered twice", ticket.0));
                }
                let acknowledged = result == Ok(Answer::Acknowledged);
                self.answered.push((ticket.0, acknowledged));
            }
            Action::Signal { signal: Signal::Down { .. }, .. } => {
                self.downs += 1;
                if self.downs > 1 {
                    out.fail("a monitor fires twice");
                }
            }
            Action::Signal { signal: Signal::Answer { .. }, .. } => {
                self.answers += 1;
                if self.answers > 1 {
                    out.fail("a call has two answers");
                }
            }
            Action::Serve(_) => self.served += 1,
            Action::Notify(notification) => self.on_notification(&notification, out),
            _ => {}
        }
    }

    fn on_notification(&mut self, notification: &Notification, out: &mut Output<Packet>) {
        let alternates = match notification {
            Notification::NodeUp { instance, .. } => self.up.insert(instance.node),
            Notification::NodeDown { instance, .. } => self.up.remove(&instance.node),
            _ => true,
        };
        if !alternates {
            out.fail(format!("up and down do not alternate: {notification:?}"));
        }
    }
}
