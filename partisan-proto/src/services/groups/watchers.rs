//! Watchers: the local processes that are sent each join and leave of a group.

use bytes::Bytes;

use super::change_log::{ChangeLog, MAX_PER_STEP, Reader};
use super::{GROUP_NAMES, GroupChange};
use crate::processes::ActorContext;
use crate::types::{ProcessId, ProcessName};

#[derive(Debug, Default)]
pub(super) struct Watchers {
    pub(super) log: ChangeLog<Bytes>,
    /// The work that this step of the server has done for them.
    sent: usize,
}

impl Watchers {
    /// Sends a change at once if the step has time left, so that it keeps its order with those of other groups.
    pub(super) fn on_change(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: &ProcessName,
        process: ProcessId,
        joined: bool,
    ) {
        self.log.push(group, || {
            let change = GroupChange { group: GROUP_NAMES.to_application(group), process, joined };
            postcard::to_allocvec(&change).unwrap_or_default().into()
        });
        self.send(cx);
    }

    /// Uses the rest of this step.
    pub(super) fn flush(&mut self, cx: &mut ActorContext<'_>) {
        self.send(cx);
        self.sent = 0;
    }

    /// Sends one watcher all that it has not been told.
    pub(super) fn catch_up(&mut self, cx: &mut ActorContext<'_>, watcher @ (_, serial): &Reader) {
        let target = ProcessId { serial: *serial, ..cx.me() }.into();
        let changes = self.log.read(watcher);
        self.sent += changes.len().max(1);
        changes.for_each(|change| cx.send(&target, change.clone()));
    }

    fn send(&mut self, cx: &mut ActorContext<'_>) {
        while self.sent < MAX_PER_STEP
            && let Some(watcher) = self.log.next_turn()
        {
            self.catch_up(cx, &watcher);
        }
    }
}
