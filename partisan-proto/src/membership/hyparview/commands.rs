//! How HyParView handles the application's membership commands.

use alloc::vec::Vec;

use super::HyParView;
use super::passive::KnownNode;
use crate::interface::{Contact, Context};
use crate::membership::commands::MembershipCommands;
use crate::membership::joining::Joining;
use crate::types::ordered::OrderedMap;
use crate::types::{
    CloseReason, CommandError, Duration, Incarnation, JoinError, NodeId, NodeSpec, Ticket,
};
use crate::wire::{ControlMessage, DisconnectReason, HyParViewMessage, NeighborEnd};

/// How many nodes of an `UpdateMembers` list an isolated node uses as contacts.
const MAX_LISTED_JOINS: usize = 3;

impl MembershipCommands for HyParView {
    fn joining(&mut self) -> &mut Joining {
        &mut self.joining
    }

    fn join(&mut self, cx: &mut Context<'_>, contact: Contact) -> Result<(), CommandError> {
        let peers = &self.peers;
        self.joining.join(cx, contact.clone(), |node| peers.is_active(node))?;
        self.contacts.remember(contact);
        Ok(())
    }

    fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        contact: (Contact, Duration),
        outlives_deadline: bool,
    ) {
        let peers = &self.peers;
        let is_member = |node| peers.is_active(node);
        let target = contact.0.clone();
        match outlives_deadline {
            true => self.joining.sync_join(cx, ticket, contact, is_member),
            false => self.joining.try_join(cx, ticket, contact, is_member),
        }
        // Keep the contact as a fallback, except for `TryJoin`, which gives up at its deadline.
        if outlives_deadline && !self.joining.is_empty() {
            self.contacts.remember(target);
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.joining.cancel_all(cx, &CommandError::Join(JoinError::Cancelled));
        if self.is_alone(cx) {
            return;
        }

        let local = cx.me.instance;
        let neighbors: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for neighbor in neighbors {
            // Each neighbor is about to have a free slot. The hints suggest replacements, including
            // the other neighbors.
            let hints = self.hints(neighbor, Vec::new());
            let end = NeighborEnd { why: DisconnectReason::Leaving, hints };
            let message = HyParViewMessage::Disconnect(end.into());
            cx.send(neighbor, ControlMessage::HyParView(message));
        }

        self.start_alone(cx, local.incarnation, CloseReason::Left);
    }

    fn remove(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if node == self.me {
            return self.leave(cx);
        }

        self.joining.cancel(cx, node, &CommandError::Join(JoinError::Cancelled));
        self.contacts.remove_named(node);

        let was_neighbor = self.peers.is_active(node);
        if !self.is_alone(cx) {
            // `NONE` makes this a wildcard removal, which covers the node's current incarnation.
            self.record_removal(cx, node, Incarnation::NONE, None);
        }

        // If that was the only other node, the contacts of earlier joins would lead back to it.
        if was_neighbor && self.peers.is_isolated() && self.passive.is_empty() {
            self.contacts.clear();
            self.contacts.stop_dialing(cx);
        }
    }

    /// Adds the listed nodes to the passive view, which overflows into the address book. An
    /// isolated node also joins through some of them. Unlisted nodes are not removed, because an
    /// external list, such as one from DNS, may omit live nodes, and a removal is cluster-wide.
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

        let is_isolated = self.peers.is_isolated();
        let mut first_error = Ok(());
        for (index, spec) in listed.into_iter().enumerate() {
            if is_isolated && index < MAX_LISTED_JOINS {
                let result = self.join(cx, Contact::from(&spec));
                first_error = first_error.and(result);
            } else if !known.contains(&spec.id()) && !spec.addresses().is_empty() {
                let node = spec.id();
                let incarnation = Incarnation::NONE;
                self.add_to_passive(KnownNode { node, incarnation, spec: spec.into() });
            }
        }
        first_error
    }
}
