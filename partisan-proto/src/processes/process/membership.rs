//! The processes that wait for a change of the membership.
//!
//! This works like a long poll: a process gets one notification per request, and any changes that
//! it has missed are coalesced. A subscription would instead fill the mailbox of a slow process
//! with member lists.

use alloc::sync::Arc;

use super::Processes;
use super::limits::Limit;
use crate::interface::{Action, Context, Signal, Transport};
use crate::types::ordered::OrderedSet;
use crate::types::{Member, MonitorId, Serial};

/// The processes that wait for the next change. Each is notified once.
#[derive(Debug, Default, Hash)]
pub(super) struct Membership {
    /// How often the membership has changed since the node started.
    version: u64,
    waiting: OrderedSet<MonitorId>,
}

impl Membership {
    pub(super) fn forget(&mut self, id: MonitorId) {
        self.waiting.remove(&id);
    }

    /// Removes all entries of a process that has exited.
    pub(super) fn forget_all(&mut self, owner: Serial) {
        let of_owner = MonitorId { owner, number: 0 }..=MonitorId { owner, number: u64::MAX };
        self.waiting.remove_range(of_owner);
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    fn signal(&self, number: u64, members: &Arc<[Member]>) -> Signal {
        Signal::Members { number, version: self.version, members: members.clone() }
    }
}

impl Processes {
    /// Sends the members to a process if they differ from the version that it knows, else as soon
    /// as they change.
    pub(super) fn await_members(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        id: MonitorId,
        known: Option<u64>,
    ) {
        if known != Some(self.membership.version) {
            let signal = self.membership.signal(id.number, &transport.members().into());
            return cx.act(Action::Signal { process: id.owner, signal });
        }
        if self.membership.len() >= cx.config.processes.max_monitors {
            return self.kill_at_limit(cx, transport, id.owner, Limit::Monitors);
        }
        self.membership.waiting.insert(id);
    }

    /// Handles a change of the members: notifies the processes that wait for it.
    pub(super) fn on_members_changed(&mut self, cx: &mut Context<'_>, transport: &impl Transport) {
        self.membership.version += 1;
        let waiting = core::mem::take(&mut self.membership.waiting);
        if waiting.is_empty() {
            return;
        }
        let members: Arc<[Member]> = transport.members().into();
        for MonitorId { owner: process, number } in waiting {
            let signal = self.membership.signal(number, &members);
            cx.act(Action::Signal { process, signal });
        }
    }
}
