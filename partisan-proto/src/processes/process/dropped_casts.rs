//! Fires the monitors of a sender whose cast was dropped although its server runs, and its lane is open.
//!
//! A sender confirms casts with a monitor and a later call, so the monitor must fire before that call's reply. A cast
//! names no sender, so unless the node knows better, all the application's monitors of that server fire on the
//! sender's node. No link breaks, because a rolling upgrade that adds a kind of cast would then end processes.

use alloc::vec::Vec;

use super::{Processes, SESSION_TAG};
use crate::interface::{Context, Lane, Transport};
use crate::monitors::Input;
use crate::types::{ChannelId, MonitorId, NodeId, Serial};
use crate::wire::{ProcessAt, ProcessNotice, TargetAt};

/// How many remote addresses the node remembers as having no monitor that could fire.
const MAX_UNWATCHED: usize = 1_024;

impl Processes {
    /// Tells a node that a local server has dropped its cast.
    pub(super) fn on_dropped_cast(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        server: Serial,
        (node, channel): (NodeId, ChannelId),
    ) {
        let server = ProcessAt { birth: self.registry.birth, serial: server };
        if node == cx.me.instance.node {
            let sender = None;
            return self.fail_monitors_of(cx, transport, (node, TargetAt::Process(server)), sender);
        }

        // The monitor may still be on its way, on another lane. So the notice names each address of the server
        // instead of its monitors. It takes each lane of the channel, because the reply may take any.
        let names =
            self.registry.running.get(&server.serial).into_iter().flat_map(|it| it.names.iter());
        let names = names.filter(|name| !name.is_reserved()).cloned().map(TargetAt::Name);
        let addresses: Vec<TargetAt> = names.chain([TargetAt::Process(server)]).collect();
        for key in cx.routes.key_of_each_lane(node, channel) {
            let lane = Lane { channel, key: Some(key) };
            for address in &addresses {
                let notice = ProcessNotice::DroppedCast(address.clone()).into_signal(server);
                if !self.order.is_in_backlog(cx, node, lane, &notice) {
                    self.signal(cx, node, lane, notice);
                }
            }
        }
    }

    /// Fires the application's monitors of a process: those of `sender`, or all if the sender is unknown.
    pub(super) fn fail_monitors_of(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, address): (NodeId, TargetAt),
        sender: Option<Serial>,
    ) {
        let mut monitors = match node == cx.me.instance.node {
            true => self.monitors_of_local(node, &address),
            false => self.monitors_of_remote((node, address)),
        };
        monitors.retain(|monitor| sender.is_none_or(|sender| sender == monitor.owner));
        for monitor in monitors {
            self.feed(cx, transport, Input::MonitorFailed { monitor });
        }
    }

    /// Whether the application has set a monitor with this tag, and not the library.
    pub(super) fn is_of_application(&self, monitor: MonitorId, tag: u64) -> bool {
        tag != SESSION_TAG && !self.is_of_library(monitor.owner)
    }

    fn monitors_of_local(&self, me: NodeId, address: &TargetAt) -> Vec<MonitorId> {
        let process = self.registry.resolve(address);
        let watchers = process.into_iter().flat_map(|process| self.monitors.watchers_on(process));
        let own = watchers.filter(|(node, _)| *node == me).map(|(_, monitor)| monitor);
        own.filter(|it| self.is_of_application(*it, self.monitors.tag_of(*it))).collect()
    }

    fn monitors_of_remote(&mut self, process: (NodeId, TargetAt)) -> Vec<MonitorId> {
        // A flood of dropped casts must not search all monitors of a peer for each one.
        if self.unwatched.contains(&process) {
            return Vec::new();
        }
        let at_node = self.monitors.of_processes_at(process.0);
        let concerned = at_node.filter(|(monitor, target, _, tag)| {
            TargetAt::of(target) == process.1 && self.is_of_application(*monitor, *tag)
        });
        let monitors: Vec<MonitorId> = concerned.map(|(monitor, ..)| monitor).collect();

        if self.unwatched.len() == MAX_UNWATCHED {
            self.unwatched.pop_first();
        }
        self.unwatched.extend(monitors.is_empty().then_some(process));
        monitors
    }
}
