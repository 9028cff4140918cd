//! The join procedure that all managers share: dial the contact, wait until the manager reports
//! that the cluster has admitted this node, and then reply to the commands that wait for the join.
//!
//! A join retries until it succeeds, or until the application cancels it by leaving, removing the
//! contact or stopping the node. Only [`Command::TryJoin`](crate::Command::TryJoin) gives up, at
//! its deadline. After each failure the contact is redialed, with backoff of up to
//! `connections.retry_most`.
//!
//! No rejection is final, because its cause may go away: settings get corrected, addresses move to
//! other nodes, and host names resolve differently. If a host name resolves to this node itself,
//! the join succeeds as soon as this node is in a cluster.
//!
//! A manager owns a [`Joining`]. It forwards the commands [`Command::Join`],
//! [`Command::SyncJoin`](crate::Command::SyncJoin) and `TryJoin` to it, as well as the changes that
//! concern contacts. It calls [`Joining::through`] when a contact has admitted this node.
//!
//! [`Command::Join`]: crate::Command::Join

mod joins;
mod seeds;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use crate::interface::{
    Answer, Change, Contact, ContactId, Context, DialError, Notification, Timer,
};
use crate::types::{
    Address, CloseReason, CommandError, Duration, JoinError, NodeId, Refusal, Ticket,
};
use joins::{Join, Joins, join_error};

use super::JoinInfo;

/// A node's pending joins, and the commands that wait for them.
#[derive(Clone, Debug)]
pub struct Joining {
    joins: Joins,
    /// Whether to open all lanes to a contact immediately.
    lanes: bool,
}

/// How a join starts.
enum JoinStart {
    /// The target is a member already; no dial is needed.
    Member(NodeId),
    /// The target is being dialed as this contact.
    Dialed(ContactId),
}

impl Joining {
    /// Allows at most `limit` joins at a time, and as many waiting commands.
    ///
    /// If `lanes` is true, all lanes to a contact are opened immediately. Otherwise only the
    /// membership connection is, until the manager issues [`Change::Keep`] for the peer.
    #[must_use]
    pub const fn new(limit: usize, lanes: bool) -> Self {
        Self { joins: Joins::new(limit), lanes }
    }

    /// Handles [`Command::Join`](crate::Command::Join). Nodes for which `is_member` is true need no
    /// join.
    ///
    /// # Errors
    /// [`CommandError`] `SelfJoin`, `NoAddress` or `TooManyJoins`.
    pub fn join(
        &mut self,
        cx: &mut Context<'_>,
        contact: Contact,
        is_member: impl Fn(NodeId) -> bool,
    ) -> Result<(), CommandError> {
        match self.start_join(cx, contact, is_member)? {
            JoinStart::Member(node) => {
                let result = Ok(node);
                cx.notify(Notification::JoinEnded { result });
            }
            JoinStart::Dialed(contact) => self.joins.keep(contact),
        }
        Ok(())
    }

    /// Handles [`Command::SyncJoin`](crate::Command::SyncJoin). Replies to the ticket now or later.
    pub fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        target: (Contact, Duration),
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let outlives_deadline = true;
        self.join_and_wait(cx, ticket, target, outlives_deadline, is_member);
    }

    /// Handles [`Command::TryJoin`](crate::Command::TryJoin). Replies to the ticket now or later.
    pub fn try_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        target: (Contact, Duration),
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let outlives_deadline = false;
        self.join_and_wait(cx, ticket, target, outlives_deadline, is_member);
    }

    /// Starts a join and makes the command wait for it. If `outlives_deadline` is true, the join
    /// keeps retrying after the command's deadline.
    fn join_and_wait(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        (contact, deadline): (Contact, Duration),
        outlives_deadline: bool,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        if let Err(error) = self.joins.check_waiters() {
            return cx.reply(ticket, Err(error));
        }
        let target = contact.clone();
        let start = match self.start_join(cx, contact, is_member) {
            Ok(start) => start,
            Err(error) => return cx.reply(ticket, Err(error)),
        };

        match start {
            JoinStart::Member(node) => {
                let result = Ok(node);
                cx.notify(Notification::JoinEnded { result });
                self.await_lanes(cx, (node, target, outlives_deadline), ticket, Some(deadline));
            }
            JoinStart::Dialed(contact) => {
                if outlives_deadline {
                    self.joins.keep(contact);
                }
                self.joins.wait(contact, ticket);
                cx.set_timer(Timer::EndJoin(ticket), deadline);
            }
        }
    }

    /// Starts a join, unless the target is already a member or is already being joined.
    fn start_join(
        &mut self,
        cx: &mut Context<'_>,
        contact: Contact,
        is_member: impl Fn(NodeId) -> bool,
    ) -> Result<JoinStart, CommandError> {
        let target = without_own_addresses(cx, contact)?;
        let named = target.name.as_ref().map(|name| name.id());

        // A member that is not connected may have left in the meantime. Dial it to find out, unless
        // the contact has no address.
        let joined = |node: &NodeId| {
            is_member(*node) && (cx.is_connected(*node) || target.addresses.is_empty())
        };
        if let Some(node) = named.filter(joined) {
            return Ok(JoinStart::Member(node));
        }
        if target.addresses.is_empty() {
            return Err(CommandError::NoAddress);
        }

        if let Some(contact) = self.joins.find(&target) {
            let is_seed = false;
            self.joins.set_seed(contact, is_seed);
            return Ok(JoinStart::Dialed(contact));
        }

        let contact = self.joins.begin(target.clone(), cx.now)?;
        let failures = 0;
        self.dial(cx, contact, target, failures);
        Ok(JoinStart::Dialed(contact))
    }

    fn dial(&self, cx: &mut Context<'_>, contact: ContactId, target: Contact, failures: u32) {
        let lanes = self.lanes;
        cx.change(Change::DialContact { contact, target, lanes, failures });
    }

    /// Replies to a waiting command as soon as all lanes to `node` are open.
    fn await_lanes(
        &mut self,
        cx: &mut Context<'_>,
        (node, target, outlives_deadline): (NodeId, Contact, bool),
        ticket: Ticket,
        deadline: Option<Duration>,
    ) {
        let are_all_lanes_open = cx.routes.peer(node).is_some_and(|routes| routes.is_full());
        if are_all_lanes_open {
            cx.timers.cancel(Timer::EndJoin(ticket));
            return cx.reply(ticket, Ok(Answer::Joined(node)));
        }

        self.joins.finish(node, target, outlives_deadline, ticket);
        if let Some(deadline) = deadline {
            cx.set_timer(Timer::EndJoin(ticket), deadline);
        }
    }

    /// Records that a contact turned out to be `node`. Call this on [`Change::ContactReached`], and
    /// on [`Change::PeerUp`] with a contact.
    pub fn reached(&mut self, contact: ContactId, node: NodeId) {
        self.joins.reached(contact, node);
    }

    /// Whether there is a pending join whose contact turned out to be `node`.
    #[must_use]
    #[doc(alias = "has_reached")]
    pub fn is_through(&self, node: NodeId) -> bool {
        self.joins.has_reached(node)
    }

    /// Completes the joins whose contact is `node` successfully. Notifies the application
    /// immediately, and replies to each waiting command once all lanes are open. The caller must
    /// first persist any state that has to survive a crash.
    #[doc(alias = "complete")]
    pub fn through(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for join in self.joins.take_reached(node) {
            let result = Ok(node);
            cx.notify(Notification::JoinEnded { result });
            // Discovery needs no lanes, and a client may release a seed before they are open.
            if join.is_discovered() {
                reply_to_waiters(cx, join, &Ok(Answer::Joined(node)));
                continue;
            }
            for ticket in join.waiters {
                // The command's timer is already running.
                let new_deadline = None;
                let waiter = (node, join.target.clone(), join.outlives_deadline);
                self.await_lanes(cx, waiter, ticket, new_deadline);
            }
        }
    }

    /// Completes the joins through `contact`, on whose behalf `node` has admitted this node.
    #[doc(alias = "complete_redirected")]
    pub fn through_other(&mut self, cx: &mut Context<'_>, contact: NodeId, node: NodeId) {
        self.joins.redirect(contact, node);
        self.through(cx, node);
    }

    /// Redirects the joins through `contact`, which cannot admit this node itself. They are tracked
    /// under the node `instead` until [`Joining::through_other`] completes them.
    #[doc(alias = "redirect")]
    pub fn refer(&mut self, contact: NodeId, instead: NodeId) {
        self.joins.redirect(contact, instead);
    }

    /// Records why a dial failed ([`Change::ContactFailed`]). The connection layer retries it.
    pub fn failed(&mut self, cx: &mut Context<'_>, contact: ContactId, error: DialError) {
        self.joins.failed(contact, error);
        // Discovery goes on to the next contact. If this join went on too, both could succeed.
        if cx.config.manager.joins_only_successor() && cx.routes.peers().next().is_some() {
            let last = Some(join_error(error));
            self.end_if_discovered(cx, contact, &Err(CommandError::JoinTimeout { last }));
        }
    }

    /// Handles a contact address that led to this node itself, as a host name for several nodes
    /// can. The join continues through `node`, which is already in this node's cluster.
    pub(super) fn continue_through(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        cx.change(Change::DropContact { contact });
        self.joins.reached(contact, node);
    }

    /// Handles a closed session with `node` ([`Change::PeerDown`]). Pending joins through it
    /// redial: immediately the first time, and with backoff after that.
    pub fn lost(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        self.joins.interrupted(node, &join_error(DialError::Closed(reason)));
        self.retry(cx, node);
    }

    /// Handles a rejection by the manager of either node. The joins through `node` redial with
    /// backoff, which applies even to the first retry.
    pub fn declined(&mut self, cx: &mut Context<'_>, node: NodeId, answer: &JoinError) {
        self.joins.interrupted(node, answer);
        for (contact, target, failures) in self.joins.lost(node) {
            if let JoinError::Refused(refusal) = *answer {
                cx.notify(Notification::ContactDialFailed {
                    contact: target.clone().into(),
                    error: CloseReason::Refused(refusal).into(),
                    failures: failures.saturating_add(1),
                });
            }
            self.dial(cx, contact, target, failures.max(1));
        }
    }

    /// Redials the joins that reached `node` but did not succeed, like [`Joining::lost`].
    pub fn retry(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for (contact, target, failures) in self.joins.lost(node) {
            self.dial(cx, contact, target, failures);
        }
    }

    /// Handles [`Change::FullyConnected`]: replies to the commands that wait for lanes to `node`.
    pub fn fully_connected(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for ticket in self.joins.finished(node) {
            cx.timers.cancel(Timer::EndJoin(ticket));
            cx.reply(ticket, Ok(Answer::Joined(node)));
        }
    }

    /// Handles [`Timer::EndJoin`]: fails a waiting command at its deadline. A join that only
    /// `TryJoin` commands requested ends with the last of them.
    pub fn expire(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        if let Some(last) = self.joins.expire(ticket) {
            cx.reply(ticket, Err(CommandError::JoinTimeout { last }));
            for contact in self.joins.take_abandoned() {
                cx.change(Change::DropContact { contact });
            }
        }
    }

    /// Redials all contacts under the node's new incarnation. Call this when the previous one was
    /// removed from its cluster or turned out to be stale.
    pub fn renew(&mut self, cx: &mut Context<'_>) {
        self.joins.resume(cx.now);
        for (old, contact, target) in self.joins.renew(|_| true) {
            cx.change(Change::DropContact { contact: old });
            let failures = 0;
            self.dial(cx, contact, target, failures);
        }
    }

    /// Cancels all joins, and fails the waiting commands with `error`.
    pub fn cancel_all(&mut self, cx: &mut Context<'_>, error: &CommandError) {
        let (joins, finishing) = self.joins.cancel_all();
        for (contact, join) in joins {
            cx.change(Change::DropContact { contact });
            end_join(cx, join, error);
        }
        for ticket in finishing {
            cx.timers.cancel(Timer::EndJoin(ticket));
            cx.reply(ticket, Err(error.clone()));
        }
    }

    /// Cancels the joins through `node` at the application's request, normally with
    /// [`JoinError::Cancelled`]. Any other [`JoinError`] counts as a rejection by `node` and only
    /// causes a retry: see [`Joining::declined`].
    pub fn cancel(&mut self, cx: &mut Context<'_>, node: NodeId, error: &CommandError) {
        if let CommandError::Join(answer) = error
            && *answer != JoinError::Cancelled
        {
            return self.declined(cx, node, answer);
        }

        for (contact, join) in self.joins.cancel(node) {
            cx.change(Change::DropContact { contact });
            end_join(cx, join, error);
        }
        self.fail_joins_through(cx, node, error);
    }

    /// Handles [`Manager::cancel_join`](super::Manager::cancel_join): cancels the joins whose contact has
    /// this address, and returns whether there were any.
    pub fn cancel_at(&mut self, cx: &mut Context<'_>, address: &Address) -> bool {
        let matching =
            self.joins.iter().filter(|(_, join)| join.target.addresses.contains(address));
        let contacts: Vec<ContactId> = matching.map(|(contact, _)| contact).collect();
        for &contact in &contacts {
            if let Some(join) = self.joins.remove(contact) {
                cx.change(Change::DropContact { contact });
                end_join(cx, join, &CommandError::Join(JoinError::Cancelled));
            }
        }
        !contacts.is_empty()
    }

    /// Fails the joins that have reached `node`, and the commands that wait for its lanes.
    fn fail_joins_through(&mut self, cx: &mut Context<'_>, node: NodeId, error: &CommandError) {
        for join in self.joins.take_reached(node) {
            end_join(cx, join, error);
        }
        for ticket in self.joins.finished(node) {
            cx.timers.cancel(Timer::EndJoin(ticket));
            cx.reply(ticket, Err(error.clone()));
        }
    }

    /// Stops waiting for the lanes to a joined node that is being disconnected. The waiting
    /// commands get a successful reply, because the join itself has succeeded.
    pub fn settle(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.fully_connected(cx, node);
    }

    /// Lists the pending joins, oldest first, for [`Manager::joins`].
    ///
    /// [`Manager::joins`]: super::Manager::joins
    #[must_use]
    pub fn list(&self) -> Vec<JoinInfo> {
        self.joins.list()
    }

    /// The number of pending joins.
    #[must_use]
    pub fn len(&self) -> usize {
        self.joins.len()
    }

    /// Whether no join is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.joins.len() == 0
    }

    /// How many commands wait for a join.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.joins.waiting()
    }
}

/// Whether a dial failed because it reached this node itself.
pub(super) const fn is_self_connection(error: DialError) -> bool {
    matches!(error, DialError::Closed(CloseReason::Refused(Refusal::SelfConnection)))
}

/// Removes this node's own addresses from the target.
///
/// # Errors
/// [`CommandError::SelfJoin`] when the target has this node's name, or no other address.
fn without_own_addresses(cx: &Context<'_>, mut target: Contact) -> Result<Contact, CommandError> {
    let local = &cx.me.spec;
    if target.name.as_ref().is_some_and(|name| name == local.name()) {
        return Err(CommandError::SelfJoin);
    }

    let given = target.addresses.len();
    target.addresses.retain(|address| !local.addresses().contains(address));
    if given > 0 && target.addresses.is_empty() {
        return Err(CommandError::SelfJoin);
    }
    Ok(target)
}

/// Fails the waiting commands with `error`, and notifies the application that the join failed.
fn end_join(cx: &mut Context<'_>, join: Join, error: &CommandError) {
    reply_to_waiters(cx, join, &Err(error.clone()));
    let result = Err(match error {
        CommandError::Join(error) => error.clone(),
        _ => JoinError::Cancelled,
    });
    cx.notify(Notification::JoinEnded { result });
}

fn reply_to_waiters(cx: &mut Context<'_>, join: Join, reply: &Result<Answer, CommandError>) {
    for ticket in join.waiters {
        cx.timers.cancel(Timer::EndJoin(ticket));
        cx.reply(ticket, reply.clone());
    }
}
