//! Handles the application's membership commands, and completes joins.

use alloc::vec::Vec;

use super::Pluggable;
use crate::interface::{Answer, Contact, ContactId, Context};
use crate::membership::commands::MembershipCommands;
use crate::membership::joining::Joining;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, CommandError, Duration, JoinError, NodeId, NodeSpec, Ticket};

impl MembershipCommands for Pluggable {
    fn joining(&mut self) -> &mut Joining {
        &mut self.joining
    }

    fn join(&mut self, cx: &mut Context<'_>, contact: Contact) -> Result<(), CommandError> {
        self.check_named_contact(&contact);
        let strategy = &self.strategy;
        self.joining.join(cx, contact, |node| strategy.is_joined(node))
    }

    fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        contact: (Contact, Duration),
        retry_after_deadline: bool,
    ) {
        self.check_named_contact(&contact.0);
        let strategy = &self.strategy;
        let is_member = |node| strategy.is_joined(node);
        match retry_after_deadline {
            true => self.joining.sync_join(cx, ticket, contact, is_member),
            false => self.joining.try_join(cx, ticket, contact, is_member),
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.joining.cancel_all(cx, &CommandError::Join(JoinError::Cancelled));
        let is_only_member = self.strategy.members().len() <= 1;
        // A node that is already alone has no cluster to leave, and keeps its incarnation.
        if is_only_member && cx.routes.peers().next().is_none() {
            return;
        }

        self.strategy.leave(cx);
        let upto = cx.me.instance.incarnation;
        self.start_alone(cx, upto, CloseReason::Left);
    }

    fn remove(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if node == cx.me.instance.node {
            return self.leave(cx);
        }
        self.joining.cancel(cx, node, &CommandError::Join(JoinError::Cancelled));
        self.step(cx, |strategy, cx, out| strategy.remove(cx, out, &[node]));
    }

    fn update_members(
        &mut self,
        cx: &mut Context<'_>,
        specs: Vec<NodeSpec>,
    ) -> Result<(), CommandError> {
        let has_partial_view = !self.strategy.knows_all();
        // A partial view cannot be compared with a list of all members. Such a node uses the list
        // only to find its cluster, while it is alone.
        if specs.is_empty() || (has_partial_view && self.strategy.members().len() > 1) {
            return Ok(());
        }

        let local_node = cx.me.instance.node;
        let wanted: OrderedMap<NodeId, NodeSpec> =
            specs.into_iter().map(|spec| (spec.id(), spec)).collect();
        let members = self.strategy.members();
        let members = members.iter().map(|member| member.spec.id());
        let is_unwanted = |node: &NodeId| *node != local_node && !wanted.contains_key(node);
        let to_remove: Vec<NodeId> = members.filter(is_unwanted).collect();

        // A node from an earlier list that was never reached is not a member, but it is still being
        // dialed. Cancel those joins too.
        let joins = if has_partial_view { Vec::new() } else { self.joining.list() };
        let dialed = joins.iter().filter_map(|join| Some(join.contact.name.as_ref()?.id()));
        for node in to_remove.iter().copied().chain(dialed.filter(is_unwanted)) {
            self.joining.cancel(cx, node, &CommandError::Join(JoinError::Cancelled));
        }
        self.step(cx, |strategy, cx, out| strategy.remove(cx, out, &to_remove));

        // A node that cannot be joined does not prevent the other joins.
        let mut first_error = Ok(());
        for spec in wanted.into_values() {
            let node = spec.id();
            if node != local_node && self.strategy.member(node).is_none() {
                let is_member = |_: NodeId| false;
                let result = self.joining.join(cx, Contact::from(&spec), is_member);
                first_error = first_error.and(result);
            }
        }
        first_error
    }
}

impl Pluggable {
    /// Tells the strategy about a contact that names a member, because its join may end without a dial.
    fn check_named_contact(&mut self, contact: &Contact) {
        let named = contact.name.as_ref().map(|name| name.id());
        if let Some(node) = named.filter(|node| self.strategy.is_joined(*node)) {
            self.strategy.on_contact_reached(node);
        }
    }

    /// Handles a join whose dial has reached `node`. The join completes after the initial sync.
    pub(super) fn on_contact_reached(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        self.joining.reached(contact, node);
        self.strategy.on_contact_reached(node);
        if self.strategy.is_synced(node) {
            self.joining.end_if_discovered(cx, contact, &Ok(Answer::Joined(node)));
            self.complete_joins_after_sync(cx, node);
        } else if !cx.is_connected(node) {
            // The session has closed in the meantime, so dial the contact again.
            self.joining.retry(cx, node);
        } else if self.joining.is_seed(node) {
            self.step(cx, |strategy, cx, out| strategy.join_seed(cx, out, node));
            self.check_seed(node);
        } else {
            self.step(cx, |strategy, cx, out| strategy.join(cx, out, node));
        }
    }

    /// Tells the strategy if only joins of seeds are waiting for this peer.
    pub(super) fn check_seed(&mut self, node: NodeId) {
        if self.joining.is_seed(node) {
            self.strategy.on_seed(node);
        }
    }

    /// Handles a join whose contact turned out to be this node itself. The join succeeds if this
    /// node has already synced with another member.
    pub(super) fn on_own_contact(&mut self, cx: &mut Context<'_>, contact: ContactId) {
        let members = self.strategy.members().into_iter().map(|member| member.spec.id());
        let mut others = members.filter(|node| *node != cx.me.instance.node);
        if let Some(node) = others.find(|node| self.strategy.is_synced(*node))
            && !self.joining.end_if_discovered(cx, contact, &Err(CommandError::SelfJoin))
        {
            self.joining.continue_through(cx, contact, node);
            self.complete_joins_after_sync(cx, node);
        }
    }

    /// Completes the pending joins that were waiting for the initial sync with `node`.
    pub(super) fn complete_joins_after_sync(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let is_join_contact = self.joining.is_through(node);
        if is_join_contact {
            // Persist before reporting success, so that a node that crashes right after the join
            // still finds its cluster.
            self.save(cx);
            // Report the success of the joins whose contact is `node`.
            self.joining.through(cx, node);
        }
        // A contact that cannot admit this node refers it to other nodes. Such a join has no
        // particular peer to wait for, so it is tracked under the local ID as a placeholder.
        let referred_key = cx.me.instance.node;
        let has_referred_joins = self.joining.is_through(referred_key);
        if has_referred_joins {
            self.save(cx);
            // A sync with any peer completes a referred join.
            self.joining.through_other(cx, referred_key, node);
        }
    }
}
