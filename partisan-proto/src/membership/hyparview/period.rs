//! This node's *membership period*, which lasts from joining a cluster until leaving it or being
//! removed. It can span several incarnations, because a restart does not end it.
//!
//! - **State:** the incarnations at which the current period began and the previous one ended.
//! - **Inputs:** the snapshot, the start, this node's leave or removal, and peers' rejections.
//! - **Outputs:** new incarnations, and the notification of a duplicate name.
//! - **Invariant:** a period ends with all its incarnations, and the next begins with a new one.

use core::hash::{Hash, Hasher};

use crate::interface::{Context, Notification, Snapshot};
use crate::membership::outdated::MembershipStatus;
use crate::types::{Incarnation, Instant};

/// Which of this node's incarnations are members of its cluster.
#[derive(Debug)]
pub(super) struct Period {
    joined: Incarnation,
    ended: Incarnation,
    /// The incarnation in the snapshot that the node started with.
    stored: Incarnation,
    /// When this node last learned of another live node with its name. `Some` also means that the
    /// application has been notified.
    duplicate: Option<Instant>,
}

impl Period {
    pub(super) const fn new(joined: Incarnation) -> Self {
        Self { joined, ended: Incarnation::NONE, stored: Incarnation::NONE, duplicate: None }
    }

    /// Continues the period of a snapshot.
    pub(super) const fn restore(&mut self, snapshot: &Snapshot) {
        self.stored = snapshot.incarnation;
        self.joined = snapshot.joined;
    }

    /// Restores this node's own tombstone.
    pub(super) fn restore_ended(&mut self, upto: Incarnation) {
        self.ended = self.ended.max(upto);
    }

    /// The incarnation in which the current period began.
    pub(super) const fn joined(&self) -> Incarnation {
        self.joined
    }

    /// The last incarnation of the earlier periods, or `NONE` if this node knows of none.
    pub(super) const fn ended(&self) -> Incarnation {
        self.ended
    }

    pub(super) fn start(&mut self, cx: &mut Context<'_>) {
        // The incarnation must exceed the one in the snapshot, even if the clock went backward.
        if cx.me.instance.incarnation <= self.stored {
            cx.reincarnate(self.stored);
        }

        // Without a snapshot, this start begins a new membership period.
        if self.stored == Incarnation::NONE {
            self.joined = cx.me.instance.incarnation;
        }
    }

    /// Ends the period after a leave or a removal up to `upto`, and begins the next one.
    pub(super) fn end(&mut self, cx: &mut Context<'_>, upto: Incarnation) {
        // All incarnations of this membership period end, even if the removal covered only an
        // earlier one.
        self.ended = upto.max(cx.me.instance.incarnation);
        cx.begin_stay_after(self.ended);
        self.joined = cx.me.instance.incarnation;
        self.duplicate = None;
    }

    /// The facts that decide how this node reacts to a rejection of its incarnation.
    pub(super) const fn status(&self, has_ended: bool, has_members: bool) -> MembershipStatus {
        MembershipStatus { has_ended, has_members, stored: self.stored, duplicate: self.duplicate }
    }

    /// Takes an incarnation greater than `known`, within the same period.
    pub(super) fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        cx.catch_up(known);
        self.duplicate = None;
    }

    /// Moves the beginning of the period to the current incarnation, because neighbors keep
    /// reporting the removal of an earlier one.
    pub(super) const fn skip_old_removal(&mut self, cx: &Context<'_>) {
        self.joined = cx.me.instance.incarnation;
    }

    /// Records that another live node has this node's name, and notifies the application once.
    pub(super) fn on_duplicate(&mut self, cx: &mut Context<'_>) {
        if self.duplicate.replace(cx.now).is_none() {
            cx.notify(Notification::DuplicateName { at: None });
        }
    }
}

impl Hash for Period {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.joined, self.ended).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::environment;
    use super::*;

    #[test]
    fn a_removal_of_the_first_incarnation_ends_the_whole_period() {
        let mut env = environment();
        let first = env.me.instance.incarnation;
        let mut period = Period::new(first);
        period.catch_up(&mut env.context(), Incarnation(50));
        let last = env.me.instance.incarnation;
        assert_eq!(period.joined(), first);

        period.end(&mut env.context(), first);
        assert_eq!(period.ended(), last);
        assert!(period.joined() > last);
    }

    #[test]
    fn a_duplicate_name_is_reported_once() {
        let mut env = environment();
        let mut period = Period::new(Incarnation(1));
        period.on_duplicate(&mut env.context());
        period.on_duplicate(&mut env.context());
        assert_eq!(env.actions.len(), 1);
    }
}
