//! Fires the monitors and links that would otherwise stay silent about a dropped message.

use alloc::vec::Vec;

use super::Processes;
use crate::interface::{Context, Transport};
use crate::monitors::Input;
use crate::types::ordered::OrderedSet;
use crate::types::{ChannelId, MonitorId, NodeId, ProcessId, Serial, Target};
use crate::wire::{Destination, ReceiverId};

/// Whom the dropped messages for one node concern.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    destinations: OrderedSet<ReceiverId>,
    /// The senders that may await a reply. They may watch its source under another address.
    watchers: OrderedSet<Serial>,
}

impl Losses {
    pub(crate) fn add_destination(&mut self, destination: &Destination) {
        self.destinations.insert(ReceiverId::of(destination));
    }

    pub(crate) fn add_watcher(&mut self, watcher: Option<Serial>) {
        self.watchers.extend(watcher);
    }

    fn concern(&self, owner: Serial, target: Option<&Target>) -> bool {
        let receiver = target.map(|target| ReceiverId::of(&Destination::of(target)));
        self.watchers.contains(&owner) || receiver.is_some_and(|it| self.destinations.contains(&it))
    }
}

impl Processes {
    /// Whether a process has a monitor or a link that can report the loss of its message to a
    /// connecting node. A link waits only for the default channel, so it covers no other.
    pub(crate) fn is_watching(&self, process: Serial, node: NodeId, channel: ChannelId) -> bool {
        self.monitors.has_monitor_at(process, node)
            || (channel == ChannelId::DEFAULT
                && self.monitors.linked_to(process).any(|it| it.node == node))
    }

    /// Reports a loss that its sender knows of, so it concerns neither other processes nor other links.
    pub(crate) fn fail_sender(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        process: Serial,
        node: NodeId,
        destination: &Destination,
    ) {
        let is_target = |other: &ProcessId| {
            other.node == node && Destination::of(&(*other).into()) == *destination
        };
        let links = self.monitors.linked_to(process).filter(is_target);
        let links = links.map(|other| (process, other)).collect();
        let mut losses = Losses::default();
        losses.add_watcher(Some(process));
        self.fail_monitors(cx, transport, node, &losses);
        self.fail_links(cx, transport, links, &losses);
    }

    /// Fires the application's monitors at `node` that the losses concern.
    pub(crate) fn fail_monitors(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
        losses: &Losses,
    ) {
        let concerned = self.monitors.set_at(node).filter(|(monitor, target)| {
            losses.concern(monitor.owner, *target)
                && self.is_of_application(*monitor, self.monitors.tag_of(*monitor))
        });
        let concerned: Vec<MonitorId> = concerned.map(|(monitor, _)| monitor).collect();

        for monitor in concerned {
            self.feed(cx, transport, Input::MonitorFailed { monitor });
        }
    }

    /// Breaks those of the `waiting` links that the losses concern. The other end only sees an
    /// unlink, as if the link had failed at once.
    pub(crate) fn fail_links(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        waiting: Vec<(Serial, ProcessId)>,
        losses: &Losses,
    ) {
        for (process, other) in waiting {
            if losses.concern(process, Some(&other.into())) {
                self.feed(cx, transport, Input::LinkFailed { process, other });
            }
        }
    }
}
