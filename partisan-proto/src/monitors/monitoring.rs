//! Sets, cancels and fires monitors, on both the watcher's and the target's node.

use alloc::vec::Vec;

use super::{Output, Turn, Watched, Watcher};
use crate::interface::{Lane, Signal};
use crate::types::{CloseReason, ExitReason, MonitorId, NodeId, Serial, Target};
use crate::wire::{ProcessMessage, TargetAt};

impl Turn<'_> {
    /// Makes a local process monitor another process.
    pub(super) fn monitor(&mut self, monitor: MonitorId, target: Target, lane: Lane, tag: u64) {
        let node = target.node();
        let at = TargetAt::of(&target);
        if !self.is_running(monitor.owner)
            || !self.watches.add(monitor, Watched::Process { target, tag, lane })
        {
            return;
        }
        if node == self.node {
            return self.on_monitor((node, monitor), &at, lane);
        }

        let channel = self.host.config().channels.name(lane.channel).cloned();
        let message = ProcessMessage::Monitor { monitor, target: at, channel, key: lane.key };
        if !self.try_send(monitor.owner, node, lane, message) {
            self.on_down(node, monitor, ExitReason::NoConnection);
        }
    }

    /// Makes a local process monitor a node.
    pub(super) fn monitor_node(&mut self, monitor: MonitorId, node: NodeId) {
        if !self.is_running(monitor.owner) || !self.watches.add(monitor, Watched::Node(node)) {
            return;
        }
        if node != self.node && !self.host.is_reachable(monitor.owner, node) {
            self.watches.take(monitor);
            self.fire_disconnected(monitor, Watched::Node(node), None);
        }
    }

    /// Removes a monitor of a local process, also on its target's node. Returns what it watched.
    pub(super) fn cancel(&mut self, monitor: MonitorId) -> Option<Watched> {
        let watched = self.watches.take(monitor)?;
        match &watched {
            Watched::Process { target, lane, .. } if target.node() != self.node => {
                self.send(target.node(), *lane, ProcessMessage::Demonitor { monitor });
            }
            Watched::Process { .. } => _ = self.watchers.remove((self.node, monitor)),
            Watched::Node(_) => {}
        }
        Some(watched)
    }

    /// Cancels the monitors of a process that has exited, and fires those on it.
    pub(super) fn end_monitors_of(&mut self, process: Serial, reason: &ExitReason) {
        let owned: Vec<MonitorId> = self.watches.of(process).map(|(monitor, _)| monitor).collect();
        for monitor in owned {
            self.cancel(monitor);
        }
        for (watcher, lane) in self.watchers.take_target(process) {
            self.notify(watcher, lane, reason.clone());
        }
    }

    /// Adds a monitor on a local process, or fires it at once if that is impossible.
    pub(super) fn on_monitor(&mut self, watcher: Watcher, target: &TargetAt, lane: Lane) {
        let Some(target) = self.host.find(target) else {
            return self.notify(watcher, lane, ExitReason::NoProcess);
        };
        let (node, monitor) = watcher;
        // A peer's monitors always count, because `needs_session` reads that count.
        let is_remote = node != self.node;
        let limit = self.host.max_monitors(node, monitor.owner, target);
        let limit = limit.or_else(|| is_remote.then_some(usize::MAX));
        if !self.watchers.add(watcher, target, lane, limit) {
            self.outputs.push(Output::TooManyMonitors);
            self.notify(watcher, lane, ExitReason::SystemLimit);
        }
    }

    /// Tells a watcher of any node that its target is down.
    fn notify(&mut self, (node, monitor): Watcher, lane: Lane, reason: ExitReason) {
        if node == self.node {
            self.on_down(node, monitor, reason);
        } else {
            self.send(node, lane, ProcessMessage::Down { monitor, reason });
        }
    }

    /// Fires a local monitor, because `node` reports that its target is down.
    pub(super) fn on_down(&mut self, node: NodeId, monitor: MonitorId, reason: ExitReason) {
        // Race: the watcher may have canceled the monitor while this report was in flight.
        if let Some((target, tag)) = self.watches.take_at(monitor, node) {
            let signal = Signal::Down { number: monitor.number, target, reason, tag };
            self.outputs.push(Output::Signal { process: monitor.owner, signal });
        }
    }

    /// Tells the owner of a removed monitor that its target cannot be reached.
    pub(super) fn fire_disconnected(
        &mut self,
        MonitorId { owner: process, number }: MonitorId,
        watched: Watched,
        reason: Option<CloseReason>,
    ) {
        let signal = match watched {
            Watched::Process { target, tag, .. } => {
                Signal::Down { number, target, reason: ExitReason::NoConnection, tag }
            }
            Watched::Node(node) => Signal::NodeLost { number, node, reason },
        };
        self.outputs.push(Output::Signal { process, signal });
    }
}
