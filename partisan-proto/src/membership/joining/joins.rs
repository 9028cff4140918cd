//! Joins under way, and the commands that wait for them.

use alloc::vec::Vec;
use core::mem;

use crate::interface::{Contact, ContactId, DialError};
use crate::membership::JoinInfo;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, CommandError, Instant, JoinError, NodeId, Ticket};

/// A join under way: from the first dial until the manager reports success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Join {
    pub(super) target: Contact,
    /// The node that the contact turned out to be, once there is a session.
    pub(super) reached: Option<NodeId>,
    /// The `SyncJoin` and `TryJoin` commands that wait for this join.
    pub(super) waiters: Vec<Ticket>,
    /// Whether the join goes on when no command waits for it any longer.
    pub(super) lasting: bool,
    /// Why the last attempt failed.
    pub(super) last: Option<JoinError>,
    began: Instant,
    /// How many attempts have failed.
    failed: u32,
    /// How many of the failed attempts had reached the contact.
    lost: u32,
}

impl Join {
    fn fail(&mut self, error: JoinError) {
        self.failed = self.failed.saturating_add(1);
        self.last = Some(error);
    }
}

/// All joins of a node, and the commands whose join has succeeded but whose contact is not yet
/// fully connected.
#[derive(Clone, Debug)]
pub(super) struct Joins {
    limit: usize,
    next: u32,
    under_way: OrderedMap<ContactId, Join>,
    finishing: OrderedMap<Ticket, AwaitingLanes>,
}

/// A command whose join has succeeded, and which waits until every lane to `node` is open.
#[derive(Clone, Debug)]
struct AwaitingLanes {
    node: NodeId,
    /// The contact that the application named.
    target: Contact,
    /// Whether the join goes on after the command, if it has to begin again.
    lasting: bool,
    /// Why the last session with the node ended, if one has ended since.
    last: Option<JoinError>,
}

impl Joins {
    /// Allows at most `limit` joins, and as many waiting commands.
    pub(super) const fn new(limit: usize) -> Self {
        Self { limit, next: 0, under_way: OrderedMap::new(), finishing: OrderedMap::new() }
    }

    /// The join under way to the same target. Two targets with names are the same if the names are
    /// equal.
    pub(super) fn find(&self, target: &Contact) -> Option<ContactId> {
        let same = |join: &Join| match (&join.target.name, &target.name) {
            (Some(one), Some(other)) => one == other,
            _ => join.target == *target,
        };
        let mut joins = self.under_way.iter();
        joins.find(|(_, join)| same(join)).map(|(id, _)| *id)
    }

    /// Begins a join that ends with the last command that waits for it: see [`Joins::keep`].
    pub(super) fn begin(
        &mut self,
        target: Contact,
        began: Instant,
    ) -> Result<ContactId, CommandError> {
        if self.under_way.len() >= self.limit {
            return Err(CommandError::TooManyJoins { limit: self.limit });
        }
        let reached = None;
        let waiters = Vec::new();
        let lasting = false;
        let last = None;
        let join = Join { target, reached, waiters, lasting, last, began, failed: 0, lost: 0 };
        Ok(self.insert(join))
    }

    /// The public state of each join, the oldest first.
    pub(super) fn list(&self) -> Vec<JoinInfo> {
        let info = |join: &Join| JoinInfo {
            contact: join.target.clone(),
            began: join.began,
            attempts: join.failed.saturating_add(1),
            last_failure: join.last.clone(),
        };
        let mut list: Vec<JoinInfo> = self.under_way.values().map(info).collect();
        // The map is in the order of the numbers, and a join gets a new number when its contact is
        // lost.
        list.sort_by_key(|join| join.began);
        list
    }

    /// Makes the joins that wait for `old` wait for `new`.
    pub(super) fn pass_on(&mut self, old: NodeId, new: NodeId) {
        for join in self.under_way.values_mut().filter(|join| join.reached == Some(old)) {
            join.reached = Some(new);
        }
    }

    /// Whether a join has reached this node and waits for its answer.
    pub(super) fn is_through(&self, node: NodeId) -> bool {
        self.under_way.values().any(|join| join.reached == Some(node))
    }

    fn insert(&mut self, join: Join) -> ContactId {
        let id = ContactId(self.next);
        self.next = self.next.wrapping_add(1);
        self.under_way.insert(id, join);
        id
    }

    /// Fails if no further command may wait.
    pub(super) fn check_waiters(&self) -> Result<(), CommandError> {
        let waiting = self.under_way.values().map(|join| join.waiters.len());
        match waiting.sum::<usize>() + self.finishing.len() < self.limit {
            true => Ok(()),
            false => Err(CommandError::TooManyJoins { limit: self.limit }),
        }
    }

    /// Makes the join go on when no command waits for it any longer.
    pub(super) fn keep(&mut self, contact: ContactId) {
        if let Some(join) = self.under_way.get_mut(&contact) {
            join.lasting = true;
        }
    }

    /// Takes out the joins that no command waits for and that were only tried.
    pub(super) fn take_abandoned(&mut self) -> Vec<ContactId> {
        let abandoned = |join: &Join| !join.lasting && join.waiters.is_empty();
        let ids = self.under_way.iter().filter(|(_, join)| abandoned(join));
        let ids: Vec<ContactId> = ids.map(|(id, _)| *id).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }

    pub(super) fn wait(&mut self, contact: ContactId, ticket: Ticket) {
        if let Some(join) = self.under_way.get_mut(&contact) {
            join.waiters.push(ticket);
        }
    }

    /// Makes the command wait until `node` is fully connected.
    pub(super) fn finish(&mut self, node: NodeId, target: Contact, lasting: bool, ticket: Ticket) {
        self.finishing.insert(ticket, AwaitingLanes { node, target, lasting, last: None });
    }

    /// A dial failed.
    pub(super) fn failed(&mut self, contact: ContactId, error: DialError) {
        if let Some(join) = self.under_way.get_mut(&contact) {
            join.fail(join_error(error));
        }
    }

    /// Takes a join out. Frees the map's memory with the last join: it would be a good part of the
    /// memory of a quiet node.
    fn remove(&mut self, contact: ContactId) -> Option<Join> {
        let join = self.under_way.remove(&contact);
        if self.under_way.is_empty() {
            self.under_way = OrderedMap::new();
        }
        join
    }

    /// A session with the contact began.
    pub(super) fn reached(&mut self, contact: ContactId, node: NodeId) {
        if let Some(join) = self.under_way.get_mut(&contact) {
            join.reached = Some(node);
        }
    }

    /// Takes out the joins through `node`, which have succeeded or have been given up.
    pub(super) fn through(&mut self, node: NodeId) -> Vec<Join> {
        self.take(|join| join.reached == Some(node))
    }

    /// An attempt that had reached `node` failed: the session ended, or `node` declined.
    pub(super) fn interrupted(&mut self, node: NodeId, error: &JoinError) {
        let through = |join: &&mut Join| join.reached == Some(node);
        for join in self.under_way.values_mut().filter(through) {
            join.fail(error.clone());
        }
        for waiter in self.finishing.values_mut().filter(|waiter| waiter.node == node) {
            waiter.last = Some(error.clone());
        }
    }

    /// Renumbers the joins through `node`, to dial them again. Returns each new number and target,
    /// and how many attempts had reached the contact and failed before.
    pub(super) fn lost(&mut self, node: NodeId) -> Vec<(ContactId, Contact, u32)> {
        let renewed = self.renew(|join| join.reached == Some(node)).into_iter();
        let again = renewed.filter_map(|(_, new, target)| {
            let join = self.under_way.get_mut(&new)?;
            let failures = join.lost;
            join.lost = failures.saturating_add(1);
            Some((new, target, failures))
        });
        again.collect()
    }

    /// Gives the matching joins new numbers. Returns the old number, the new number and the target.
    pub(super) fn renew(
        &mut self,
        matching: impl Fn(&Join) -> bool,
    ) -> Vec<(ContactId, ContactId, Contact)> {
        let matches = self.under_way.iter().filter(|(_, join)| matching(join));
        let old: Vec<ContactId> = matches.map(|(id, _)| *id).collect();
        let mut renewed = Vec::new();
        for old in old {
            if let Some(mut join) = self.remove(old) {
                join.reached = None;
                let target = join.target.clone();
                renewed.push((old, self.insert(join), target));
            }
        }
        renewed
    }

    /// Turns the commands that wait for lanes into joins again: the membership that their join
    /// brought has ended.
    pub(super) fn resume(&mut self, now: Instant) {
        for (ticket, waiter) in mem::take(&mut self.finishing) {
            let AwaitingLanes { target, lasting, last, .. } = waiter;
            let contact = self.find(&target).unwrap_or_else(|| {
                let reached = None;
                let waiters = Vec::new();
                let began = now;
                let join =
                    Join { target, reached, waiters, lasting, last, began, failed: 0, lost: 0 };
                self.insert(join)
            });
            if lasting {
                self.keep(contact);
            }
            self.wait(contact, ticket);
        }
    }

    /// Takes out the commands that waited only for the full connection to `node`.
    pub(super) fn finished(&mut self, node: NodeId) -> Vec<Ticket> {
        let waiting = self.finishing.iter().filter(|(_, waiter)| waiter.node == node);
        let done: Vec<Ticket> = waiting.map(|(ticket, _)| *ticket).collect();
        self.finishing.retain(|_, waiter| waiter.node != node);
        done
    }

    /// Takes out the joins whose target has the name of `node` or turned out to be `node`.
    pub(super) fn cancel(&mut self, node: NodeId) -> Vec<(ContactId, Join)> {
        let named = |join: &Join| join.target.name.as_ref().is_some_and(|name| name.id() == node);
        let of = |join: &Join| named(join) || join.reached == Some(node);
        let ids = self.under_way.iter().filter(|(_, join)| of(join));
        let ids: Vec<ContactId> = ids.map(|(id, _)| *id).collect();
        let joins = ids.into_iter();
        joins.filter_map(|id| Some((id, self.remove(id)?))).collect()
    }

    /// Takes out all joins, and all commands that wait for lanes.
    pub(super) fn cancel_all(&mut self) -> (Vec<(ContactId, Join)>, Vec<Ticket>) {
        let joins = mem::take(&mut self.under_way).into_iter().collect();
        let finishing = mem::take(&mut self.finishing).into_keys().collect();
        (joins, finishing)
    }

    /// The deadline of a command has passed: stops its wait and returns why the last attempt
    /// failed. Returns `None` if the command does not wait.
    pub(super) fn expire(&mut self, ticket: Ticket) -> Option<Option<JoinError>> {
        if let Some(waiter) = self.finishing.remove(&ticket) {
            return Some(waiter.last);
        }
        for join in self.under_way.values_mut() {
            if let Some(place) = join.waiters.iter().position(|waiter| *waiter == ticket) {
                join.waiters.remove(place);
                return Some(join.last.clone());
            }
        }
        None
    }

    pub(super) fn len(&self) -> usize {
        self.under_way.len()
    }

    pub(super) fn waiting(&self) -> usize {
        let waiters = self.under_way.values().map(|join| join.waiters.len());
        waiters.sum::<usize>() + self.finishing.len()
    }

    fn take(&mut self, matching: impl Fn(&Join) -> bool) -> Vec<Join> {
        let ids = self.under_way.iter().filter(|(_, join)| matching(join));
        let ids: Vec<ContactId> = ids.map(|(id, _)| *id).collect();
        let joins = ids.into_iter();
        joins.filter_map(|id| self.remove(id)).collect()
    }
}

pub(super) fn join_error(error: DialError) -> JoinError {
    match error {
        DialError::Open(error) => JoinError::Open(error),
        DialError::Closed(CloseReason::Refused(refusal)) => JoinError::Refused(refusal),
        DialError::Closed(reason) => JoinError::Closed(reason),
    }
}
