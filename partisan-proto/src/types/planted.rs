//! Bugs that tests plant in the protocol, to show that the simulator finds them.
//!
//! The switch exists only with the feature `unstable-planted-bugs`, which the tests of
//! this project enable. Without it `Bug::is_planted` is the constant `false`, and the compiler
//! removes the bugs.

/// A wrong rule of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Old news of a member overwrites its removal.
    MergeIgnoresRemovals,
    /// A removal reaches only the members that are connected at that time.
    RemovalMissesAbsentMembers,
    /// A HyParView node with a full view takes a neighbor and drops none.
    FullViewAccepts,
    /// A HyParView node asks no node of its passive view to replace a neighbor.
    NoPromotion,
    /// A node requests a missing broadcast only once.
    GraftsOnce,
    /// A node that gets a heartbeat twice prunes the link that delivered it first.
    PrunesParent,
    /// A receiver recognizes repeated messages by their content.
    ComparesContents,
    /// A receiver recognizes repeated messages by their number, even if the sender has restarted.
    IgnoresIncarnations,
    /// A node does not pass on which messages precede those that it got.
    ForgetsCausalPast,
    /// A key selects among the open lanes, so it moves when a lane closes.
    KeyAmongOpenLanes,
    /// A message takes the default channel while its own lane is closed.
    FallsBackToDefault,
    /// A node never gives up a connection on which its pings get no answer.
    PingsForever,
    /// A node forgets a monitor before the watcher has learned that the process ended.
    ForgetsMonitorEarly,
    /// An answer for a call that has ended is taken for that of another call of its process.
    LateAnswerEndsNextCall,
    /// The wait between two dials does not grow.
    NoBackOff,
    /// A node sends on a connection whose send queue is full.
    IgnoresFullQueue,
    /// The timer of a connection stays when the connection ends, for example at a leave.
    KeepsTimers,
    /// A node sends news to its peers in the order of a hash table with a random state.
    HashOrder,
    /// A mailbox that has room again does not tell the peers that it asked to wait.
    NeverResumes,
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
        /// Calls `run`. Meanwhile, every node that runs on this thread has the bug.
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

        /// If the bug is planted, puts the items into an order that no seed determines.
        pub(crate) fn reorder<T: Hash>(self, items: &mut [T]) {
            if self.is_planted() {
                let state = std::hash::RandomState::new();
                items.sort_unstable_by_key(|item| state.hash_one(item));
            }
        }
    }
}
