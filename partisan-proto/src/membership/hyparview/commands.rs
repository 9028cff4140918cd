//! The membership commands of the application.

use alloc::vec::Vec;

use super::HyParView;
use super::passive::Known;
use crate::interface::{Contact, Context};
use crate::membership::commands::MembershipCommands;
use crate::types::ordered::OrderedMap;
use crate::types::{
    CloseReason, CommandError, Duration, Incarnation, JoinError, NodeId, NodeSpec, Ticket,
};
use crate::wire::{ControlMessage, DisconnectReason, HyParViewMessage, NeighborEnd};

/// A node without neighbors joins through at most this many of the listed nodes.
const LISTED_JOINS: usize = 3;

impl MembershipCommands for HyParView {
    fn join(&mut self, cx: &mut Context<'_>, contact: Contact) -> Result<(), CommandError> {
        let peers = &self.peers;
        self.joining.join(cx, contact.clone(), |node| peers.is_active(node))?;
        self.remember_contact(contact);
        Ok(())
    }

    fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        contact: (Contact, Duration),
        lasting: bool,
    ) {
        let peers = &self.peers;
        let is_member = |node| peers.is_active(node);
        let target = contact.0.clone();
        match lasting {
            true => self.joining.sync_join(cx, ticket, contact, is_member),
            false => self.joining.try_join(cx, ticket, contact, is_member),
        }
        if lasting && !self.joining.is_empty() {
            self.remember_contact(target);
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.joining.cancel_all(cx, &CommandError::Join(JoinError::Cancelled));
        if self.is_alone(cx) {
            return;
        }
        let own = cx.me.instance;
        let neighbors: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for neighbor in neighbors {
            // Each of them loses a neighbor. The hints name nodes to ask instead, such as each
            // other.
            let hints = self.hints(neighbor, Vec::new());
            let end = NeighborEnd { why: DisconnectReason::Leaving, hints };
            let message = HyParViewMessage::Disconnect(end.into());
            cx.send(neighbor, ControlMessage::HyParView(message));
        }
        self.start_alone(cx, own.incarnation, CloseReason::Left);
    }

    fn remove(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if node == self.me {
            return self.leave(cx);
        }
        self.joining.cancel(cx, node, &CommandError::Join(JoinError::Cancelled));
        self.contacts.retain(|contact| contact.name.as_ref().is_none_or(|name| name.id() != node));
        if !self.is_alone(cx) {
            self.record_removal(cx, node, Incarnation::NONE, None);
        }
    }

    /// Takes the listed nodes into the passive view and the address book; a node without neighbors
    /// joins through some of them. Nodes that are not listed stay: an outside list, such as one
    /// from DNS, may lack live nodes, and a removal would reach the whole cluster.
    fn update_members(
        &mut self,
        cx: &mut Context<'_>,
        specs: Vec<NodeSpec>,
    ) -> Result<(), CommandError> {
        if specs.is_empty() {
            return Ok(());
        }
        let mut wanted: OrderedMap<NodeId, NodeSpec> =
            specs.into_iter().map(|spec| (spec.id(), spec)).collect();
        wanted.remove(&self.me);
        let active = self.peers.active().map(|peer| peer.node);
        let known: Vec<NodeId> =
            active.chain(self.passive.iter().map(|known| known.node)).collect();
        let mut listed: Vec<NodeSpec> = wanted.into_values().collect();
        self.random.shuffle(&mut listed);
        let isolated = self.peers.active().next().is_none();
        let mut joined = Ok(());
        for (place, spec) in listed.into_iter().enumerate() {
            if isolated && place < LISTED_JOINS {
                let asked = self.join(cx, Contact::from(&spec));
                joined = joined.and(asked);
            } else if !known.contains(&spec.id()) && !spec.addresses().is_empty() {
                let node = spec.id();
                let incarnation = Incarnation::NONE;
                self.reserve(Known { node, incarnation, spec: spec.into() });
            }
        }
        joined
    }
}
