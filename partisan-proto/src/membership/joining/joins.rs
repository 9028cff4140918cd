//! Bookkeeping for pending joins and the commands that wait for them.

use alloc::vec::Vec;
use core::mem;

use crate::interface::{Contact, ContactId, DialError};
use crate::membership::JoinInfo;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, CommandError, Instant, JoinError, NodeId, Ticket};

/// A pending join, from the first dial until the manager reports success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Join {
    pub(super) target: Contact,
    /// The node that the contact turned out to be, once there is a session.
    pub(super) reached: Option<NodeId>,
    /// The `SyncJoin` and `TryJoin` commands that wait for this join.
    pub(super) waiters: Vec<Ticket>,
    /// Whether the join keeps retrying when no command is waiting for it.
    pub(super) outlives_deadline: bool,
    /// Whether the contact is a seed, which the application has not also joined.
    pub(super) is_seed: bool,
    /// Why the last attempt failed.
    pub(super) last: Option<JoinError>,
    began: Instant,
    /// How many attempts have failed.
    failed: u32,
    /// How many of the failed attempts had reached the contact.
    lost: u32,
}

impl Join {
    const fn new(target: Contact, began: Instant) -> Self {
        Self {
            target,
            reached: None,
            waiters: Vec::new(),
            outlives_deadline: false,
            is_seed: false,
            last: None,
            began,
            failed: 0,
            lost: 0,
        }
    }

    /// Whether only discovery wants this join. Of all joins of seeds, only its joins have a deadline.
    pub(super) const fn is_discovered(&self) -> bool {
        self.is_seed && !self.outlives_deadline
    }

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
    pending: OrderedMap<ContactId, Join>,
    finishing: OrderedMap<Ticket, AwaitingLanes>,
}

/// A command whose join has succeeded, and which waits until every lane to `node` is open.
#[derive(Clone, Debug)]
struct AwaitingLanes {
    node: NodeId,
    /// The contact that the application named.
    target: Contact,
    /// Whether the join, if it has to be restarted, keeps retrying after the command's deadline.
    outlives_deadline: bool,
    /// Why the last session with the node ended, if one has ended since.
    last: Option<JoinError>,
}

impl Joins {
    /// Allows at most `limit` joins, and as many waiting commands.
    pub(super) const fn new(limit: usize) -> Self {
        Self { limit, next: 0, pending: OrderedMap::new(), finishing: OrderedMap::new() }
    }

    /// Finds a pending join to the same target. Targets that both have a name are compared by name.
    pub(super) fn find(&self, target: &Contact) -> Option<ContactId> {
        let same = |join: &Join| match (&join.target.name, &target.name) {
            (Some(one), Some(other)) => one == other,
            _ => join.target == *target,
        };
        let mut joins = self.pending.iter();
        joins.find(|(_, join)| same(join)).map(|(id, _)| *id)
    }

    /// Adds a join. It ends when its last command times out, unless [`Joins::keep`] is called.
    pub(super) fn begin(
        &mut self,
        target: Contact,
        began: Instant,
    ) -> Result<ContactId, CommandError> {
        if self.pending.len() >= self.limit {
            return Err(CommandError::TooManyJoins { limit: self.limit });
        }
        Ok(self.insert(Join::new(target, began)))
    }

    /// The public state of each join, the oldest first.
    pub(super) fn list(&self) -> Vec<JoinInfo> {
        let info = |join: &Join| JoinInfo {
            contact: join.target.clone(),
            began: join.began,
            attempts: join.failed.saturating_add(1),
            last_failure: join.last.clone(),
            is_discovered: join.is_discovered(),
            is_seed: join.is_seed,
        };
        let mut list: Vec<JoinInfo> = self.pending.values().map(info).collect();
        // The map is ordered by ID, which is not the start order, because a join gets a new ID each
        // time it loses its contact.
        list.sort_by_key(|join| join.began);
        list
    }

    /// Makes the joins that wait for `old` wait for `new`.
    pub(super) fn redirect(&mut self, old: NodeId, new: NodeId) {
        for join in self.pending.values_mut().filter(|join| join.reached == Some(old)) {
            join.reached = Some(new);
        }
    }

    /// Whether a join has connected to `node` and is waiting to be admitted.
    pub(super) fn has_reached(&self, node: NodeId) -> bool {
        self.pending.values().any(|join| join.reached == Some(node))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ContactId, &Join)> {
        self.pending.iter().map(|(id, join)| (*id, join))
    }

    pub(super) fn get(&self, contact: ContactId) -> Option<&Join> {
        self.pending.get(&contact)
    }

    pub(super) fn set_seed(&mut self, contact: ContactId, is_seed: bool) {
        if let Some(join) = self.pending.get_mut(&contact) {
            join.is_seed = is_seed;
        }
    }

    fn insert(&mut self, join: Join) -> ContactId {
        let id = ContactId(self.next);
        self.next = self.next.wrapping_add(1);
        self.pending.insert(id, join);
        id
    }

    /// Returns an error if the limit on waiting commands has been reached.
    pub(super) fn check_waiters(&self) -> Result<(), CommandError> {
        let waiting = self.pending.values().map(|join| join.waiters.len());
        match waiting.sum::<usize>() + self.finishing.len() < self.limit {
            true => Ok(()),
            false => Err(CommandError::TooManyJoins { limit: self.limit }),
        }
    }

    /// Makes the join keep retrying even when no command is waiting for it.
    pub(super) fn keep(&mut self, contact: ContactId) {
        if let Some(join) = self.pending.get_mut(&contact) {
            join.outlives_deadline = true;
        }
    }

    /// Removes the joins that only `TryJoin` commands wanted, once all of these have timed out.
    pub(super) fn take_abandoned(&mut self) -> Vec<ContactId> {
        let abandoned = |join: &Join| !join.outlives_deadline && join.waiters.is_empty();
        let ids = self.pending.iter().filter(|(_, join)| abandoned(join));
        let ids: Vec<ContactId> = ids.map(|(id, _)| *id).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }

    pub(super) fn wait(&mut self, contact: ContactId, ticket: Ticket) {
        if let Some(join) = self.pending.get_mut(&contact) {
            join.waiters.push(ticket);
        }
    }

    /// Makes the command wait until `node` is fully connected.
    pub(super) fn finish(
        &mut self,
        node: NodeId,
        target: Contact,
        outlives_deadline: bool,
        ticket: Ticket,
    ) {
        self.finishing
            .insert(ticket, AwaitingLanes { node, target, outlives_deadline, last: None });
    }

    /// Records a failed dial.
    pub(super) fn failed(&mut self, contact: ContactId, error: DialError) {
        if let Some(join) = self.pending.get_mut(&contact) {
            join.fail(join_error(error));
        }
    }

    /// Removes a join. Frees the map's allocation with the last one, because it would be a
    /// significant share of an idle node's memory.
    pub(super) fn remove(&mut self, contact: ContactId) -> Option<Join> {
        let join = self.pending.remove(&contact);
        if self.pending.is_empty() {
            self.pending = OrderedMap::new();
        }
        join
    }

    /// Records that the contact is `node`, with which there is now a session.
    pub(super) fn reached(&mut self, contact: ContactId, node: NodeId) {
        if let Some(join) = self.pending.get_mut(&contact) {
            join.reached = Some(node);
        }
    }

    /// Removes and returns the joins that have reached `node`, on success or cancellation.
    pub(super) fn take_reached(&mut self, node: NodeId) -> Vec<Join> {
        self.take(|join| join.reached == Some(node))
    }

    /// Records that an attempt failed after reaching `node`: the session closed or it declined.
    pub(super) fn interrupted(&mut self, node: NodeId, error: &JoinError) {
        let has_reached_node = |join: &&mut Join| join.reached == Some(node);
        for join in self.pending.values_mut().filter(has_reached_node) {
            join.fail(error.clone());
        }
        for waiter in self.finishing.values_mut().filter(|waiter| waiter.node == node) {
            waiter.last = Some(error.clone());
        }
    }

    /// Assigns new IDs to the joins through `node`, so that they can be redialed. Returns each new
    /// ID and target, and how many earlier attempts failed after reaching the contact.
    pub(super) fn lost(&mut self, node: NodeId) -> Vec<(ContactId, Contact, u32)> {
        let renewed = self.renew(|join| join.reached == Some(node)).into_iter();
        let again = renewed.filter_map(|(_, new, target)| {
            let join = self.pending.get_mut(&new)?;
            let failures = join.lost;
            join.lost = failures.saturating_add(1);
            Some((new, target, failures))
        });
        again.collect()
    }

    /// Assigns new IDs to the matching joins. Returns the old ID, new ID and target of each.
    pub(super) fn renew(
        &mut self,
        matching: impl Fn(&Join) -> bool,
    ) -> Vec<(ContactId, ContactId, Contact)> {
        let matches = self.pending.iter().filter(|(_, join)| matching(join));
        let old_ids: Vec<ContactId> = matches.map(|(id, _)| *id).collect();

        let mut renewed = Vec::new();
        for old_id in old_ids {
            if let Some(mut join) = self.remove(old_id) {
                join.reached = None;
                let target = join.target.clone();
                let new_id = self.insert(join);
                renewed.push((old_id, new_id, target));
            }
        }
        renewed
    }

    /// Turns the commands that wait for lanes back into pending joins, because the membership that
    /// they had obtained has ended.
    pub(super) fn resume(&mut self, now: Instant) {
        for (ticket, waiter) in mem::take(&mut self.finishing) {
            let AwaitingLanes { target, outlives_deadline, last, .. } = waiter;
            let contact = self.find(&target).unwrap_or_else(|| {
                self.insert(Join { outlives_deadline, last, ..Join::new(target, now) })
            });
            if outlives_deadline {
                self.keep(contact);
            }
            self.wait(contact, ticket);
        }
    }

    /// Removes and returns the commands that were waiting only for the lanes to `node`.
    pub(super) fn finished(&mut self, node: NodeId) -> Vec<Ticket> {
        let waiting = self.finishing.iter().filter(|(_, waiter)| waiter.node == node);
        let done: Vec<Ticket> = waiting.map(|(ticket, _)| *ticket).collect();
        self.finishing.retain(|_, waiter| waiter.node != node);
        done
    }

    /// Removes and returns the joins whose target has the name of `node` or turned out to be it.
    pub(super) fn cancel(&mut self, node: NodeId) -> Vec<(ContactId, Join)> {
        let named = |join: &Join| join.target.name.as_ref().is_some_and(|name| name.id() == node);
        let targets_node = |join: &Join| named(join) || join.reached == Some(node);
        let ids = self.pending.iter().filter(|(_, join)| targets_node(join));
        let ids: Vec<ContactId> = ids.map(|(id, _)| *id).collect();
        let joins = ids.into_iter();
        joins.filter_map(|id| Some((id, self.remove(id)?))).collect()
    }

    /// Removes and returns all joins, and all commands that wait for lanes.
    pub(super) fn cancel_all(&mut self) -> (Vec<(ContactId, Join)>, Vec<Ticket>) {
        let joins = mem::take(&mut self.pending).into_iter().collect();
        let finishing = mem::take(&mut self.finishing).into_keys().collect();
        (joins, finishing)
    }

    /// Removes a waiting command whose deadline has passed, and returns the last failure of its
    /// join, if any. The outer `None` means that the command was not waiting.
    pub(super) fn expire(&mut self, ticket: Ticket) -> Option<Option<JoinError>> {
        if let Some(waiter) = self.finishing.remove(&ticket) {
            return Some(waiter.last);
        }
        for join in self.pending.values_mut() {
            if let Some(index) = join.waiters.iter().position(|waiter| *waiter == ticket) {
                join.waiters.remove(index);
                return Some(join.last.clone());
            }
        }
        None
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn waiting(&self) -> usize {
        let waiters = self.pending.values().map(|join| join.waiters.len());
        waiters.sum::<usize>() + self.finishing.len()
    }

    fn take(&mut self, matching: impl Fn(&Join) -> bool) -> Vec<Join> {
        let ids = self.pending.iter().filter(|(_, join)| matching(join));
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
