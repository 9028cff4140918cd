//! Joins of *seeds*: contacts that the `join` setting or discovery has listed.
//!
//! A seed is only a way into the cluster, whereas the application may join a node because it wants
//! that very peer. And discovery retries by itself, so its joins may end at any time.

use alloc::vec::Vec;

use super::{Join, Joining, end_join, reply_to_waiters, without_own_addresses};
use crate::interface::{Answer, Change, Contact, ContactId, Context};
use crate::types::{CommandError, JoinError, NodeId, Refusal};

impl Joining {
    /// The target of a join of this seed, or `None` if the application is already joining it.
    pub(crate) fn as_seed(&self, cx: &Context<'_>, contact: &Contact) -> Option<Contact> {
        let target = without_own_addresses(cx, contact.clone()).ok()?;
        let pending = self.joins.find(&target).and_then(|id| self.joins.get(id));
        pending.is_none_or(|join| join.is_seed).then_some(target)
    }

    /// Marks the pending join of a target from [`Joining::as_seed`].
    pub(crate) fn mark_seed(&mut self, target: &Contact) {
        if let Some(contact) = self.joins.find(target) {
            let is_seed = true;
            self.joins.set_seed(contact, is_seed);
        }
    }

    /// Whether joins have reached `node`, and all of them as a seed.
    pub(crate) fn is_seed(&self, node: NodeId) -> bool {
        let mut reached = self.joins.iter().filter(|(_, join)| join.reached == Some(node));
        self.is_through(node) && reached.all(|(_, join)| join.is_seed)
    }

    /// Ends a join with this reply if only discovery wants it, and returns whether it did. The
    /// application is not notified, because the join has changed nothing.
    pub(crate) fn end_if_discovered(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        reply: &Result<Answer, CommandError>,
    ) -> bool {
        let is_discovered = self.joins.get(contact).is_some_and(|join| join.is_discovered());
        if is_discovered && let Some(join) = self.joins.remove(contact) {
            cx.change(Change::DropContact { contact });
            reply_to_waiters(cx, join, reply);
        }
        is_discovered
    }

    /// Ends the joins of discovery that `node` has declined, so that discovery tries it again.
    pub(crate) fn end_declined(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let declined = self.joins.iter().filter(|(_, join)| join.reached == Some(node));
        let declined: Vec<ContactId> = declined.map(|(contact, _)| contact).collect();
        let reply = Err(CommandError::Join(JoinError::Refused(Refusal::NotWanted)));
        for contact in declined {
            self.end_if_discovered(cx, contact, &reply);
        }
    }

    /// Cancels the joins of the settings that are still retrying a seed that was down, or that led
    /// to this node itself.
    pub(crate) fn cancel_unreached_seeds(&mut self, cx: &mut Context<'_>) {
        let is_unreached = |join: &Join| {
            join.is_seed
                && !join.is_discovered()
                && join.reached.is_none()
                && matches!(
                    join.last,
                    Some(JoinError::Open(_) | JoinError::Refused(Refusal::SelfConnection))
                )
        };

        let unreached = self.joins.iter().filter(|(_, join)| is_unreached(join));
        let unreached: Vec<ContactId> = unreached.map(|(contact, _)| contact).collect();
        for contact in unreached {
            let Some(join) = self.joins.remove(contact) else { continue };
            cx.change(Change::DropContact { contact });
            end_join(cx, join, &CommandError::Join(JoinError::Cancelled));
        }
    }

    /// Ends the joins of discovery, as their deadline would. Call this after a removal, which such
    /// a join could otherwise undo.
    pub(crate) fn end_discovered(&mut self, cx: &mut Context<'_>) {
        let joins: Vec<_> = self.joins.iter().map(|(id, join)| (id, join.last.clone())).collect();
        for (contact, last) in joins {
            self.end_if_discovered(cx, contact, &Err(CommandError::JoinTimeout { last }));
        }
    }
}
