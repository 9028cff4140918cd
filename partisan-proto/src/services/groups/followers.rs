//! Followers: the local processes that receive the presence updates of a group.
//!
//! Updates are coalesced. The server keeps no queue for a follower, only the set of members that
//! have changed. So a follower that stops reading costs at most two entries per member, blocks no
//! other process, and gets the current state when it resumes.

use super::change_log::{ChangeLog, MAX_PER_STEP};
use super::records::Records;
use super::values::{Member, Values};
use super::{MemberChange, Place};
use crate::processes::retry::Retry;
use crate::processes::{ActorContext, Offer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ChannelId, ProcessId, ProcessName, Serial};

/// A process of this node, and the group that it follows.
pub(super) type Follower = (ProcessName, Serial);

/// The processes with an undelivered update, each with whether the follower believes it to be a
/// member.
type Updates = OrderedMap<ProcessId, bool>;

/// The followers of all groups.
#[derive(Debug, Default)]
pub(super) struct Followers {
    updates: OrderedMap<Follower, Updates>,
    /// The changes that are not yet in all `updates`.
    log: ChangeLog<Transition>,
    /// The blocked followers that are about to be tried again.
    due: OrderedSet<Follower>,
    /// The followers whose mailboxes were full.
    blocked: OrderedSet<Follower>,
    is_retry_due: bool,
    retry: Retry,
}

#[derive(Debug)]
struct Transition {
    process: ProcessId,
    was_member: bool,
    is_member: bool,
}

impl Followers {
    pub(super) fn len(&self) -> usize {
        self.updates.len()
    }

    pub(super) fn contains(&self, follower: &Follower) -> bool {
        self.updates.contains_key(follower)
    }

    /// Adds a follower, whose first updates report all current members as joined.
    pub(super) fn add(&mut self, records: &Records, follower: Follower) {
        if !self.contains(&follower) {
            let (name, _) = &follower;
            let group = Place::Group(name.clone());
            let members = records.at(&group).map(|member| (member, false));
            self.updates.insert(follower.clone(), members.collect());
            self.log.add_reader(follower);
        }
    }

    pub(super) fn remove(&mut self, follower: &Follower) {
        self.updates.remove(follower);
        self.blocked.remove(follower);
        self.log.remove_reader(follower);
    }

    /// Records that a process has joined or left.
    pub(super) fn on_membership(&mut self, member: &Member, joined: bool) {
        self.on_change(member, !joined, joined);
    }

    /// Records that a member has a new value.
    pub(super) fn on_new_value(&mut self, member: &Member) {
        let was_member = true;
        let is_member = true;
        self.on_change(member, was_member, is_member);
    }

    /// Notes a member's change for each follower of its group, to be delivered by `flush`.
    fn on_change(&mut self, (group, process): &Member, was_member: bool, is_member: bool) {
        self.log.push(group, || Transition { process: *process, was_member, is_member });
    }

    /// Makes the blocked followers due again, if this is the retry timer.
    pub(super) fn on_timer(&mut self, number: u64) {
        self.is_retry_due |= self.retry.on_timer(number);
    }

    /// Whether the last [`Followers::flush`] has left work for another step.
    pub(super) const fn has_backlog(&self) -> bool {
        self.log.has_backlog() || !self.due.is_empty() || self.is_retry_due
    }

    /// Delivers as many pending updates as fit into one step.
    pub(super) fn flush(&mut self, cx: &mut ActorContext<'_>, records: &Records, values: &Values) {
        // A new round of retries waits for the last one, because it would starve the followers at its end.
        if self.due.is_empty() && core::mem::take(&mut self.is_retry_due) {
            self.due.append(&mut self.blocked);
        }
        let mut work = 0;
        while work < MAX_PER_STEP / 2
            && let Some(follower) = self.due.pop_first()
        {
            work += self.deliver(cx, records, values, follower).max(1);
        }

        let mut work = 0;
        while work < MAX_PER_STEP
            && let Some(follower) = self.log.next_turn()
        {
            work += self.coalesce(&follower).max(1);
            if !self.blocked.contains(&follower) {
                self.deliver(cx, records, values, follower);
            }
        }
    }

    /// Brings one follower up to date, or fills its mailbox. Returns how many updates it has handled.
    pub(super) fn deliver(
        &mut self,
        cx: &mut ActorContext<'_>,
        records: &Records,
        values: &Values,
        follower: Follower,
    ) -> usize {
        let coalesced = self.coalesce(&follower);
        let Some(updates) = self.updates.get_mut(&follower) else { return 0 };
        let before = updates.len();
        flush_one(cx, records, values, &follower, updates);
        if updates.len() < before {
            self.retry.on_progress();
        }
        if updates.is_empty() {
            self.blocked.remove(&follower);
        } else {
            self.blocked.insert(follower);
            self.retry.set(cx);
        }
        coalesced + before - updates.len()
    }

    /// Merges the logged changes into a follower's updates, and returns their number.
    fn coalesce(&mut self, follower: &Follower) -> usize {
        let Some(updates) = self.updates.get_mut(follower) else { return 0 };
        let changes = self.log.read(follower);
        let count = changes.len();
        for &Transition { process, was_member, is_member } in changes {
            let is_known_to_follower = *updates.entry(process).or_insert(was_member);
            // A join and a leave cancel out if the follower has seen neither.
            if !is_known_to_follower && !is_member {
                updates.remove(&process);
            }
        }
        count
    }
}

/// Delivers the pending updates of one follower, until its mailbox is full.
fn flush_one(
    cx: &mut ActorContext<'_>,
    records: &Records,
    values: &Values,
    (group, to): &Follower,
    updates: &mut Updates,
) {
    while let Some((&process, &was_member)) = updates.first_key_value() {
        let is_member = records.joined_at(Place::Group(group.clone()), process).is_some();
        let change = match (was_member, values.get(&(group.clone(), process)).cloned()) {
            (false, value) => MemberChange::Joined(process, value),
            (true, Some(value)) => MemberChange::Changed(process, value),
            (true, None) => MemberChange::Left(process),
        };

        let from = cx.me().node;
        let channel = ChannelId::DEFAULT;
        let payload = change.write(group);
        if !cx.offer(Offer::new(*to, from, channel, payload)) {
            return;
        }

        // The member left and rejoined without a value. Report both steps, so that the follower
        // drops the old value.
        if is_member && matches!(change, MemberChange::Left(_)) {
            updates.insert(process, false);
        } else {
            updates.pop_first();
        }
    }
}

#[cfg(test)]
impl Followers {
    /// Followers of an empty group. This is much faster than a request for each.
    pub(super) fn idle(group: &ProcessName, count: usize) -> Self {
        let follower = |serial| ((group.clone(), Serial(serial)), Updates::new());
        Self { updates: (0..count as u64).map(follower).collect(), ..Self::default() }
    }
}
