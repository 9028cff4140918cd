//! Dispatches one input of [`Monitors`](super::Monitors) to its rule.

use alloc::vec::Vec;

use super::{Host, Input, Links, Output, Watchers, Watches};
use crate::interface::Lane;
use crate::types::{ChannelId, CloseReason, ExitReason, Incarnation, NodeId, ProcessId, Serial};
use crate::wire::{ProcessAt, ProcessMessage, TargetAt};

/// The machine while it handles one input.
pub(super) struct Turn<'a> {
    pub(super) node: NodeId,
    pub(super) birth: Incarnation,
    pub(super) watches: &'a mut Watches,
    pub(super) watchers: &'a mut Watchers,
    pub(super) links: &'a mut Links,
    pub(super) host: &'a dyn Host,
    pub(super) outputs: &'a mut Vec<Output>,
}

impl Turn<'_> {
    pub(super) fn handle(&mut self, input: Input) {
        match input {
            Input::Monitor { monitor, target, lane, tag } => {
                self.monitor(monitor, target, lane, tag);
            }
            Input::MonitorNode { monitor, node } => self.monitor_node(monitor, node),
            Input::Demonitor { monitor } => _ = self.cancel(monitor),
            Input::Link { process, other } => self.link(process, other),
            Input::Unlink { process, other } => _ = self.unlink(process, other),
            Input::Exited { process, reason } => {
                self.end_monitors_of(process, &reason);
                self.end_links_of(process, &reason);
            }

            Input::Message { from, message } => self.on_message(from, message),
            Input::SessionEnded { node, reason } => self.on_session_ended(node, reason),
            Input::SessionIdle { node } => self.watchers.forget(node),
            Input::MonitorFailed { monitor } => {
                if let Some(watched) = self.cancel(monitor) {
                    self.fire_disconnected(monitor, watched, None);
                }
            }
            Input::LinkFailed { process, other } => {
                if self.unlink(process, other) {
                    self.exit(process, other, ExitReason::NoConnection);
                }
            }
        }
    }

    fn on_message(&mut self, peer: NodeId, message: ProcessMessage) {
        match message {
            ProcessMessage::Monitor { monitor, target, channel, key } => {
                // A channel that this node does not know becomes the default channel, as for
                // messages.
                let channels = &self.host.config().channels;
                let channel = channel.and_then(|name| channels.id(name.as_str()));
                let lane = Lane { channel: channel.unwrap_or(ChannelId::DEFAULT), key };
                self.on_monitor((peer, monitor), &target, lane);
            }
            ProcessMessage::Demonitor { monitor } => _ = self.watchers.remove((peer, monitor)),
            ProcessMessage::Down { monitor, reason } => self.on_down(peer, monitor, reason),

            ProcessMessage::Link { from, to } => self.on_link(from.on(peer), to),
            ProcessMessage::Unlink { from, to } => self.on_unlink(from.on(peer), to),
            ProcessMessage::Unlinked { from, to } => self.links.unlinked(to.serial, from.on(peer)),
            ProcessMessage::Exit { from, to, reason, linked: true } => {
                self.on_exit(from.on(peer), &to, reason);
            }
            _ => {}
        }
    }

    fn on_session_ended(&mut self, node: NodeId, reason: Option<CloseReason>) {
        self.watchers.forget(node);
        for (monitor, watched) in self.watches.take_node(node) {
            self.fire_disconnected(monitor, watched, reason);
        }
        for (process, other) in self.links.take_node(node) {
            self.exit(process, other, ExitReason::NoConnection);
        }
    }

    pub(super) const fn id(&self, serial: Serial) -> ProcessId {
        ProcessId { node: self.node, birth: self.birth, serial }
    }

    pub(super) fn is_running(&self, process: Serial) -> bool {
        self.host.find(&TargetAt::Process(ProcessAt::of(self.id(process)))).is_some()
    }

    pub(super) fn send(&mut self, to: NodeId, lane: Lane, message: ProcessMessage) {
        self.outputs.push(Output::Send { to, lane, message });
    }

    /// Sends a local process's request. Returns `false` if the host cannot send it.
    pub(super) fn try_send(
        &mut self,
        from: Serial,
        to: NodeId,
        lane: Lane,
        message: ProcessMessage,
    ) -> bool {
        let can_send = self.host.can_send(from, to, lane, &message);
        if can_send {
            self.send(to, lane, message);
        }
        can_send
    }

    pub(super) fn exit(&mut self, process: Serial, from: ProcessId, reason: ExitReason) {
        self.outputs.push(Output::Exit { process, from, reason });
    }
}
