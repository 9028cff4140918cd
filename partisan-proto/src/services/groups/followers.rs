//! The processes that get the differences of a group.
//!
//! The server keeps no queue of changes for a follower, only the members about which it must still
//! tell. So a follower that does not read costs at most two entries for each member, holds up no
//! other process, and finds the present state when it reads again.

use alloc::collections::{BTreeMap, BTreeSet};

use super::records::Records;
use super::values::{Member, Values};
use super::{MemberChange, Place};
use crate::processes::retry::Retry;
use crate::processes::{ActorContext, Offer};
use crate::types::{ChannelId, ProcessId, ProcessName, Serial};

/// A process of this node, and the group that it follows.
pub(super) type Follower = (ProcessName, Serial);

/// The members that a follower must be told about, each with whether it takes them for members.
type Untold = BTreeMap<ProcessId, bool>;

/// The followers of all groups.
#[derive(Debug, Default)]
pub(super) struct Followers {
    untold: BTreeMap<Follower, Untold>,
    /// The followers that have news since the last [`Followers::tell`].
    due: BTreeSet<Follower>,
    /// The followers whose mailboxes were full.
    blocked: BTreeSet<Follower>,
    retry: Retry,
}

impl Followers {
    pub(super) fn len(&self) -> usize {
        self.untold.len()
    }

    pub(super) fn contains(&self, follower: &Follower) -> bool {
        self.untold.contains_key(follower)
    }

    pub(super) fn add(&mut self, records: &Records, follower: Follower) {
        if !self.contains(&follower) {
            let group = Place::Group(follower.0.clone());
            let members = records.at(&group).map(|member| (member, false));
            self.untold.insert(follower.clone(), members.collect());
            self.due.insert(follower);
        }
    }

    pub(super) fn remove(&mut self, follower: &Follower) {
        self.untold.remove(follower);
        self.blocked.remove(follower);
    }

    /// Notes that a process joined, left or has a new value.
    pub(super) fn on_change(&mut self, (group, process): &Member, was_in: bool, is_in: bool) {
        let of_group = (group.clone(), Serial(0))..=(group.clone(), Serial(u64::MAX));
        for (follower, untold) in self.untold.range_mut(of_group) {
            if !*untold.entry(*process).or_insert(was_in) && !is_in {
                untold.remove(process);
            }
            if !self.blocked.contains(follower) {
                self.due.insert(follower.clone());
            }
        }
    }

    pub(super) fn on_timer(&mut self, number: u64) {
        if self.retry.on_timer(number) {
            self.due.append(&mut self.blocked);
        }
    }

    /// Tells the followers their news, as far as their mailboxes have room.
    pub(super) fn tell(&mut self, cx: &mut ActorContext<'_>, records: &Records, values: &Values) {
        while let Some(follower) = self.due.pop_first() {
            let Some(untold) = self.untold.get_mut(&follower) else { continue };
            let before = untold.len();
            tell_one(cx, (records, values), &follower, untold);
            if untold.len() < before {
                self.retry.on_progress();
            }
            if !untold.is_empty() {
                self.blocked.insert(follower);
                self.retry.set(cx);
            }
        }
    }
}

fn tell_one(
    cx: &mut ActorContext<'_>,
    (records, values): (&Records, &Values),
    (group, to): &Follower,
    untold: &mut Untold,
) {
    while let Some(mut entry) = untold.first_entry() {
        let (process, was_in) = (*entry.key(), *entry.get());
        let is_in = records.joined_by(Place::Group(group.clone()), process).is_some();
        let change = match (was_in, values.get(&(group.clone(), process)).cloned()) {
            (false, value) => MemberChange::Joined(process, value),
            (true, Some(value)) => MemberChange::Changed(process, value),
            (true, None) => MemberChange::Left(process),
        };
        let (from, channel, payload) = (cx.me().node, ChannelId::DEFAULT, change.write(group));
        if !cx.offer(Offer::new(*to, from, channel, payload)) {
            return;
        }
        // A member that has left and joined again has lost its value.
        if is_in && matches!(change, MemberChange::Left(_)) {
            entry.insert(false);
        } else {
            entry.remove();
        }
    }
}

#[cfg(test)]
impl Followers {
    /// Followers of an empty group. This is much faster than a request for each.
    pub(super) fn idle(group: &ProcessName, count: usize) -> Self {
        let follower = |serial| ((group.clone(), Serial(serial)), Untold::new());
        Self { untold: (0..count as u64).map(follower).collect(), ..Self::default() }
    }
}
