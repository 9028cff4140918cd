//! Children that a supervisor runs for supervisors on other nodes.
//!
//! ```text
//! owner                                    host
//! | HostChild ---------------------------> |  stops the owner's child with that number, if any
//! |                                        |  starts the child, and monitors the owner
//! | <------------------------ the process  |
//! | monitors the process                   |
//! ```
//!
//! Each side monitors the other, so both notice a lost connection. The owner may then start the
//! child elsewhere, and the host stops the children of an owner that it cannot reach.
//!
//! A host runs at most one child for each owner and number, even if its reply was lost and the
//! owner retries.

use alloc::vec::Vec;

use super::change::{Purpose, Step};
use super::children::{Key, Owner};
use super::engine::Waiting;
use super::{Answer, ChildError, ChildSpec, Restart, SupervisorEngine};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::{ExitReason, ProcessId};

impl SupervisorEngine {
    /// Starts a child for an owner, replacing any child with the same owner and number.
    pub(super) fn host(
        &mut self,
        cx: &mut ActorContext<'_>,
        owner: Owner,
        (id, args): (&str, Vec<u8>),
        caller: Caller<Answer>,
    ) -> Result<(), ChildError> {
        // The owner restarts the child, not the host.
        let spec = ChildSpec { restart: Restart::Temporary, ..self.spec_for(id)? };
        let before = self.children.hosted(owner).map(|key| Step::Stop([key].into()));
        let key = self.children.add(spec, args, Some(owner));
        self.owners.entry(owner.process).or_insert_with(|| cx.monitor_for_cleanup(owner.process));
        let steps = before.into_iter().chain([Step::Start(key)]);
        self.begin_change(Purpose::Add(caller.reply_to()), steps);
        Ok(())
    }

    /// Stops the hosted child with this owner and number.
    pub(super) fn release(
        &mut self,
        owner: Owner,
        caller: Caller<Answer>,
    ) -> Result<(), ChildError> {
        let key = self.children.hosted(owner).ok_or(ChildError::NotFound)?;
        let stop = Step::Stop([key].into());
        self.begin_change(Purpose::Terminate(caller.reply_to()), [stop]);
        Ok(())
    }

    /// Handles the exit of an owner or a remote child, or the loss of the connection to it.
    pub(super) fn on_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        (process, monitor): (ProcessId, u64),
        reason: ExitReason,
    ) {
        if self.owners.get(&process) == Some(&monitor) {
            self.owners.remove(&process);
            self.waiting.push_back(Waiting::Orphaned(process));
        } else {
            self.on_exit(cx, process, reason);
        }
    }

    /// Stops all children of an owner that is gone.
    pub(super) fn on_owner_down(&mut self, owner: ProcessId) {
        let orphans: Vec<Key> = self.children.hosted_for(owner).collect();
        self.begin_change(Purpose::Orphans, [Step::Stop(orphans)]);
    }
}
