//! Joins, which work the same way for every manager: dial the contact, wait until the manager
//! reports that the cluster has admitted this node, then answer the commands that wait for the
//! join.
//!
//! A join ends when it succeeds or when the application ends it: by leaving, by removing the
//! contact, or by stopping. No answer of a peer ends a join, because answers become outdated:
//! settings are corrected, addresses move to other nodes, a name resolves to another address. If the
//! name resolves to the node itself, the join succeeds as soon as the node is in a cluster. After
//! each failure the contact is dialed again, with back-off up to `connections.retry_most`. Only
//! [`Command::TryJoin`](crate::Command::TryJoin) gives up, at its deadline.
//!
//! A manager owns a [`Joining`]. It passes on the commands [`Command::Join`],
//! [`Command::SyncJoin`](crate::Command::SyncJoin) and `TryJoin`, and the changes that concern
//! contacts. When a contact has admitted this node, the manager reports that with [`Joining::through`].
//!
//! [`Command::Join`]: crate::Command::Join

mod joins;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use crate::interface::{
    Answer, Change, Contact, ContactId, Context, DialError, Notification, Timer,
};
use crate::types::{CloseReason, CommandError, Duration, JoinError, NodeId, Refusal, Ticket};
use joins::{Join, Joins, join_error};

use super::JoinInfo;

/// All joins of a node that are under way, and the commands that wait for them.
#[derive(Clone, Debug)]
pub struct Joining {
    joins: Joins,
    /// Whether a contact gets every lane at once.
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
    /// With `lanes`, a contact gets every lane at once. Otherwise it gets the membership channel
    /// alone until the manager keeps the peer ([`Change::Keep`]).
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

    /// Handles [`Command::SyncJoin`](crate::Command::SyncJoin): answers the ticket, now or later.
    pub fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        target: (Contact, Duration),
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.join_and_wait(cx, ticket, target, true, is_member);
    }

    /// Handles [`Command::TryJoin`](crate::Command::TryJoin): answers the ticket, now or later.
    pub fn try_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        target: (Contact, Duration),
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.join_and_wait(cx, ticket, target, false, is_member);
    }

    /// Begins a join, and makes the command wait for it. With `lasting` the join goes on after the
    /// deadline.
    fn join_and_wait(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        (contact, deadline): (Contact, Duration),
        lasting: bool,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let room = self.joins.check_waiters();
        let target = contact.clone();
        let start = match room.and_then(|()| self.start_join(cx, contact, is_member)) {
            Ok(start) => start,
            Err(error) => return cx.reply(ticket, Err(error)),
        };
        match start {
            JoinStart::Member(node) => {
                let result = Ok(node);
                cx.notify(Notification::JoinEnded { result });
                self.await_lanes(cx, (node, target, lasting), ticket, Some(deadline));
            }
            JoinStart::Dialed(contact) => {
                if lasting {
                    self.joins.keep(contact);
                }
                self.joins.wait(contact, ticket);
                cx.set_timer(Timer::EndJoin(ticket), deadline);
            }
        }
    }

    /// Begins a join, or finds that it is not needed.
    fn start_join(
        &mut self,
        cx: &mut Context<'_>,
        contact: Contact,
        is_member: impl Fn(NodeId) -> bool,
    ) -> Result<JoinStart, CommandError> {
        let target = without_own_addresses(cx, contact)?;
        let named = target.name.as_ref().map(|name| name.id());
        // A member that is not connected may have left. Only a dial can tell, if there is an
        // address.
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
            return Ok(JoinStart::Dialed(contact));
        }
        let contact = self.joins.begin(target.clone(), cx.now)?;
        self.dial(cx, contact, target, 0);
        Ok(JoinStart::Dialed(contact))
    }

    fn dial(&self, cx: &mut Context<'_>, contact: ContactId, target: Contact, failures: u32) {
        let lanes = self.lanes;
        cx.change(Change::DialContact { contact, target, lanes, failures });
    }

    /// Answers a waiting command once every lane to `node` is open: now, or later.
    fn await_lanes(
        &mut self,
        cx: &mut Context<'_>,
        (node, target, lasting): (NodeId, Contact, bool),
        ticket: Ticket,
        deadline: Option<Duration>,
    ) {
        if cx.routes.peer(node).is_some_and(|routes| routes.is_full()) {
            cx.timers.cancel(Timer::EndJoin(ticket));
            return cx.reply(ticket, Ok(Answer::Joined(node)));
        }
        self.joins.finish(node, target, lasting, ticket);
        if let Some(deadline) = deadline {
            cx.set_timer(Timer::EndJoin(ticket), deadline);
        }
    }

    /// A session with a contact began ([`Change::PeerUp`] with a contact,
    /// [`Change::ContactReached`]).
    pub fn reached(&mut self, contact: ContactId, node: NodeId) {
        self.joins.reached(contact, node);
    }

    /// Whether a join is under way whose contact turned out to be `node`.
    #[must_use]
    pub fn is_through(&self, node: NodeId) -> bool {
        self.joins.is_through(node)
    }

    /// Joins through `node` have succeeded. Notifies the application at once, and answers each
    /// waiting command when every lane is open. The caller first stores whatever must survive a
    /// crash.
    pub fn through(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for join in self.joins.through(node) {
            let result = Ok(node);
            cx.notify(Notification::JoinEnded { result });
            for ticket in join.waiters {
                self.await_lanes(cx, (node, join.target.clone(), join.lasting), ticket, None);
            }
        }
    }

    /// Joins through `contact` have succeeded, since `node` admitted this node on its behalf.
    pub fn through_other(&mut self, cx: &mut Context<'_>, contact: NodeId, node: NodeId) {
        self.joins.pass_on(contact, node);
        self.through(cx, node);
    }

    /// `contact` cannot admit this node itself. Joins through it wait for another node, recorded as
    /// `instead`, until [`Joining::through_other`].
    pub fn refer(&mut self, contact: NodeId, instead: NodeId) {
        self.joins.pass_on(contact, instead);
    }

    /// A dial failed ([`Change::ContactFailed`]). The join records why; `connections` repeats the
    /// dial.
    pub fn failed(&mut self, _cx: &mut Context<'_>, contact: ContactId, error: DialError) {
        self.joins.failed(contact, error);
    }

    /// The contact is this node: its name stands for several nodes, and this is one of them. The join
    /// goes on through `node`, with which this node shares a cluster.
    pub(super) fn continue_through(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        cx.change(Change::DropContact { contact });
        self.joins.reached(contact, node);
    }

    /// The session with `node` ended ([`Change::PeerDown`]). A join through it that has not
    /// succeeded dials again: at once the first time, then with back-off.
    pub fn lost(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        self.joins.interrupted(node, &join_error(DialError::Closed(reason)));
        self.retry(cx, node);
    }

    /// The manager of this node or of `node` refused the other node. Joins through `node` go on:
    /// they dial again after a delay, even after the first refusal.
    pub fn declined(&mut self, cx: &mut Context<'_>, node: NodeId, answer: &JoinError) {
        self.joins.interrupted(node, answer);
        for (contact, target, failures) in self.joins.lost(node) {
            self.dial(cx, contact, target, failures.max(1));
        }
    }

    /// A join reached `node` but did not succeed. Dials again, as after [`Joining::lost`].
    pub fn retry(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for (contact, target, failures) in self.joins.lost(node) {
            self.dial(cx, contact, target, failures);
        }
    }

    /// Every lane to `node` is open ([`Change::FullyConnected`]).
    pub fn fully_connected(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for ticket in self.joins.finished(node) {
            cx.timers.cancel(Timer::EndJoin(ticket));
            cx.reply(ticket, Ok(Answer::Joined(node)));
        }
    }

    /// [`Timer::EndJoin`]: the deadline of a waiting command has passed. A join that was only tried
    /// ends with its last command.
    pub fn expire(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        if let Some(last) = self.joins.expire(ticket) {
            cx.reply(ticket, Err(CommandError::JoinTimeout { last }));
            for contact in self.joins.take_abandoned() {
                cx.change(Change::DropContact { contact });
            }
        }
    }

    /// Dials every contact again as the node's new incarnation. The previous incarnation was
    /// removed from its cluster, or is outdated.
    pub fn renew(&mut self, cx: &mut Context<'_>) {
        self.joins.resume(cx.now);
        for (old, contact, target) in self.joins.renew(|_| true) {
            cx.change(Change::DropContact { contact: old });
            self.dial(cx, contact, target, 0);
        }
    }

    /// Ends every join, and answers the waiting commands with `error`.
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

    /// Ends the joins through `node` because the application asked for it: `error` is
    /// [`JoinError::Cancelled`]. Any other [`JoinError`] is an answer of `node` and ends no join:
    /// see [`Joining::declined`].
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
        self.give_up(cx, node, error);
    }

    /// Ends the joins that have reached `node`, and the commands that wait for its lanes.
    fn give_up(&mut self, cx: &mut Context<'_>, node: NodeId, error: &CommandError) {
        for join in self.joins.through(node) {
            end_join(cx, join, error);
        }
        for ticket in self.joins.finished(node) {
            cx.timers.cancel(Timer::EndJoin(ticket));
            cx.reply(ticket, Err(error.clone()));
        }
    }

    /// A joined node ended the relation before every lane to it was open. The join itself has
    /// succeeded, so the commands that wait for the lanes are answered with success.
    pub fn settle(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.fully_connected(cx, node);
    }

    /// The joins that are under way, the oldest first, for [`Manager::joins`].
    ///
    /// [`Manager::joins`]: super::Manager::joins
    #[must_use]
    pub fn list(&self) -> Vec<JoinInfo> {
        self.joins.list()
    }

    /// How many joins are under way.
    #[must_use]
    pub fn len(&self) -> usize {
        self.joins.len()
    }

    /// Whether none is under way.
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
pub(super) const fn met_itself(error: DialError) -> bool {
    matches!(error, DialError::Closed(CloseReason::Refused(Refusal::SelfConnection)))
}

/// Removes this node's own addresses from the target.
///
/// # Errors
/// [`CommandError::SelfJoin`] when the target has this node's name, or no other address.
fn without_own_addresses(cx: &Context<'_>, mut target: Contact) -> Result<Contact, CommandError> {
    let own = &cx.me.spec;
    if target.name.as_ref().is_some_and(|name| name == own.name()) {
        return Err(CommandError::SelfJoin);
    }
    let given = target.addresses.len();
    target.addresses.retain(|address| !own.addresses().contains(address));
    if given > 0 && target.addresses.is_empty() {
        return Err(CommandError::SelfJoin);
    }
    Ok(target)
}

/// Answers the waiting commands with `error` and notifies the application that the join failed.
fn end_join(cx: &mut Context<'_>, join: Join, error: &CommandError) {
    for ticket in join.waiters {
        cx.timers.cancel(Timer::EndJoin(ticket));
        cx.reply(ticket, Err(error.clone()));
    }
    let result = Err(match error {
        CommandError::Join(error) => error.clone(),
        _ => JoinError::Cancelled,
    });
    cx.notify(Notification::JoinEnded { result });
}
