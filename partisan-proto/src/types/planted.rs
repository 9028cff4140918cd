//! Bugs that tests inject into the protocol, to verify that the simulator finds them.
//!
//! The switch exists only with the feature `unstable-planted-bugs`, which this project's tests
//! enable. Without it, `Bug::is_planted` is the constant `false`, and the compiler removes the
//! bugs.

/// A deliberate bug in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Stale gossip about a member overwrites its removal.
    MergeIgnoresRemovals,
    /// A removal reaches only the members that are connected at that time.
    RemovalMissesAbsentMembers,
    /// A HyParView node with a full active view accepts a neighbor without evicting one.
    FullViewAccepts,
    /// A HyParView node never promotes a node from its passive view to replace a neighbor.
    NoPromotion,
    /// A node sends no further request for an origin's broadcasts while one is outstanding.
    GraftsOnce,
    /// A node that gets a heartbeat twice prunes the link that delivered it first.
    PrunesParent,
    /// A receiver detects duplicates by their content.
    ComparesContents,
    /// A receiver detects duplicates by sequence number alone, even if the sender has restarted.
    IgnoresIncarnations,
    /// A node does not propagate the causal dependencies of the messages that it received.
    ForgetsCausalPast,
    /// An ordering key maps only to open lanes, so its lane changes when a lane closes.
    KeyAmongOpenLanes,
    /// A message falls back to the default channel while its own lane is closed.
    FallsBackToDefault,
    /// A node never closes a connection whose pings go unanswered.
    PingsForever,
    /// A node removes a monitor before the watcher has been notified of the exit.
    ForgetsMonitorEarly,
    /// A late reply to a completed call is mistaken for the reply to another call of that process.
    LateAnswerEndsNextCall,
    /// The delay between dial attempts does not grow.
    NoBackOff,
    /// A node sends on a connection whose send queue is full.
    IgnoresFullQueue,
    /// A connection's timer is not canceled when the connection closes, for example on a leave.
    KeepsTimers,
    /// A node sends updates to its peers in the iteration order of a randomly seeded hash table.
    HashOrder,
    /// A mailbox that has drained does not tell its paused senders to resume.
    NeverResumes,
    /// A call to any member of a group tries another member after its connection was lost.
    RetriesAfterLostConnection,
    /// A call whose lane closes is reported as not sent, although the peer has sent no go-away.
    TrustsClosedLane,
    /// A channel is reported down when one of its lanes closes, although another one is open.
    ChannelDownWithOpenLane,
    /// A node accepts a link that has crossed its own unlink, so only one end is linked.
    AcceptsCrossedLink,
}

#[cfg(not(feature = "unstable-planted-bugs"))]
impl Bug {
    pub(crate) const fn is_planted(self) -> bool {
        false
    }

    pub(crate) const fn reorder<T>(self, _: &mut [T]) {}
}

#[cfg(feature = "unstable-planted-bugs")]
mod switch {
    use core::cell::Cell;
    use core::hash::{BuildHasher, Hash};

    use super::Bug;

    std::thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Restores the earlier state of the switch, also after a panic.
    struct Restore(Option<Bug>);

    impl Drop for Restore {
        fn drop(&mut self) {
            PLANTED.set(self.0);
        }
    }

    impl Bug {
        /// Calls `run`, during which every node on this thread has the bug.
        pub fn plant<T>(self, run: impl FnOnce() -> T) -> T {
            let _planted = self.plant_until_dropped();
            run()
        }

        /// Until the result is dropped, every node that runs on this thread has the bug.
        #[must_use]
        pub fn plant_until_dropped(self) -> impl Drop {
            Restore(PLANTED.replace(Some(self)))
        }

        pub(crate) fn is_planted(self) -> bool {
            PLANTED.get() == Some(self)
        }

        /// If the bug is planted, shuffles the items nondeterministically.
        pub(crate) fn reorder<T: Hash>(self, items: &mut [T]) {
            if self.is_planted() {
                let state = std::hash::RandomState::new();
                items.sort_unstable_by_key(|item| state.hash_one(item));
            }
        }
    }
}
