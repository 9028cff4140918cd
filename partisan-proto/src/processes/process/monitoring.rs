//! Sets, cancels and fires monitors, on both the watcher's and the target's node.
//!
//! The watcher assigns the monitor's ID, so setting one costs no round trip. On both nodes, the
//! state of a monitor lasts no longer than the session.

use super::limits::Limit;
use super::losses::follows_loss;
use super::{DownNotice, Process, Processes, Watched, Watcher, send, split};
use crate::interface::declaration::is_service;
use crate::interface::{Action, Context, Lane, Signal, Step, Transport};
use crate::types::planted::Bug;
use crate::types::{CommandError, ExitReason, MonitorId, NodeId, Serial, Target};
use crate::wire::{Frame, ProcessMessage, TargetAt};
use alloc::boxed::Box;

impl Processes {
    /// Sets a monitor of a local process.
    pub(super) fn monitor(
        &mut self,
        cx: &mut Context<'_>,
        monitor: MonitorId,
        target: Target,
        lane: Lane,
        tag: u64,
    ) {
        let (node, at) = split(&target);
        let follows_loss = follows_loss(cx, &target);
        if !self.table.contains_key(&monitor.owner)
            || !self.watches.add(monitor, Watched::Process { target, tag, lane })
        {
            return;
        }

        let refusal = if node == cx.me.instance.node {
            self.watch(cx, (node, monitor), &at, lane)
        } else {
            let channel = cx.config.channels.name(lane.channel).cloned();
            let message = ProcessMessage::Monitor { monitor, target: at, channel, key: lane.key };
            let is_sent = !follows_loss && self.signal(cx, node, lane, message);
            if is_sent { None } else { Some(ExitReason::NoConnection) }
        };
        if let Some(reason) = refusal {
            self.on_down(cx, node, monitor, reason);
        }
    }

    /// Adds a monitor on a local process. Returns the `Down` reason if the monitor fires
    /// immediately.
    pub(super) fn watch(
        &mut self,
        cx: &mut Context<'_>,
        watcher: Watcher,
        target: &TargetAt,
        lane: Lane,
    ) -> Option<ExitReason> {
        let Some(target) = self.resolve(target) else {
            return Some(ExitReason::NoProcess);
        };
        let (watcher_node, monitor) = watcher;
        // Monitors on helpers are exempt from the limit too, because each keyed server monitors its
        // shard.
        let is_exempt = watcher_node == cx.me.instance.node
            && (self.is_of_library(monitor.owner) || self.is_helper(target));
        let limit = (!is_exempt).then_some(cx.config.processes.max_monitors);
        let added = self.watchers.add(watcher, target, lane, limit);
        (!added).then(|| self.limits.on_reached(cx, Limit::Monitors))
    }

    /// Whether a process is a library server or one of its helpers. These have their own limits, so
    /// their monitors and timers do not compete with those of the application.
    pub(crate) fn is_of_library(&self, serial: Serial) -> bool {
        self.is_helper(serial) || self.is_library_server(serial)
    }

    pub(super) fn is_library_server(&self, serial: Serial) -> bool {
        let has_name = |process: &Process| process.names.iter().any(|own| is_service(own.as_str()));
        self.table.get(&serial).is_some_and(has_name)
    }

    fn is_helper(&self, serial: Serial) -> bool {
        self.table.get(&serial).is_some_and(|process| process.is_helper)
    }

    /// Makes a local process monitor a node.
    pub(super) fn monitor_node(
        &mut self,
        cx: &mut Context<'_>,
        owner: Serial,
        number: u64,
        node: NodeId,
    ) {
        let monitor = MonitorId { owner, number };
        if !self.watches.add(monitor, Watched::Node(node)) {
            return;
        }

        // A node always counts as connected to itself, so a monitor on the local node never fires.
        if node == cx.me.instance.node {
            return;
        }
        if cx.routes.awaits_session(node) {
            cx.on_demand(Step::Wanted(node));
        } else if cx.routes.session(node).is_none()
            && (!cx.routes.is_connecting(node) || self.is_of_library(owner))
        {
            // No session exists or is expected, so the monitor fires at once.
            self.watches.take(monitor);
            let signal = Signal::NodeLost { number, node, reason: None };
            cx.act(Action::Signal { process: owner, signal });
        }
    }

    /// Cancels a monitor at its owner's request.
    pub(super) fn demonitor(&mut self, cx: &mut Context<'_>, monitor: MonitorId) {
        if let Some(watched) = self.watches.take(monitor) {
            self.stop_watching(cx, monitor, &watched);
        }
        self.on_monitor_ended(cx, monitor);
    }

    /// Tells the target's node to drop a monitor.
    pub(super) fn stop_watching(
        &mut self,
        cx: &mut Context<'_>,
        monitor: MonitorId,
        watched: &Watched,
    ) {
        let Watched::Process { target, lane, .. } = watched else { return };
        let node = target.node();
        if node == cx.me.instance.node {
            self.watchers.remove((node, monitor));
        } else {
            self.signal(cx, node, *lane, ProcessMessage::Demonitor { monitor });
        }
    }

    /// Fires a peer's monitor that could not be set. The target may have exited just before, so the
    /// `Down` must follow its last messages on the lane.
    pub(super) fn refuse_monitor(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, monitor): Watcher,
        target: &TargetAt,
        lane: Lane,
        reason: ExitReason,
    ) {
        // Services monitor each other's names to learn where they run. That needs no order, and must
        // not wait for the application's traffic.
        let is_for_service = matches!(target, TargetAt::Name(name) if is_service(name.as_str()));
        // A notice on a lane is kept until it is acknowledged, which the limit must bound.
        if !is_for_service && self.watchers.count(node) < cx.config.processes.max_monitors {
            self.send_down(cx, transport, (node, monitor), lane, reason);
        } else {
            send(cx, node, ProcessMessage::Down { monitor, reason });
        }
    }

    /// Notifies a watcher that its target has exited.
    pub(super) fn send_down(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, monitor): Watcher,
        lane: Lane,
        reason: ExitReason,
    ) {
        if node == cx.me.instance.node {
            return self.on_down(cx, node, monitor, reason);
        }

        let message = ProcessMessage::Down { monitor, reason };
        match transport.transmit(cx, node, lane, Frame::Signal(Box::new(message.clone()))) {
            // Fault injection for tests: the notice is not kept for retransmission.
            Ok(_) if Bug::ForgetsMonitorEarly.is_planted() => {}
            // Keep the notice until the peer acknowledges it, because the lane may close.
            Ok(connection) => {
                let ProcessMessage::Down { reason, .. } = message else { return };
                let notice = DownNotice { reason, lane, sent: Some(connection) };
                self.watchers.keep((node, monitor), notice);
            }
            // The lane cannot take the notice now, so keep it to send later.
            Err(error)
                if matches!(error, CommandError::QueueFull(_))
                    || cx.routes.is_paused(node)
                    || self.is_behind_queue(cx, node, lane) =>
            {
                let ProcessMessage::Down { reason, .. } = message else { return };
                self.watchers.keep((node, monitor), DownNotice { reason, lane, sent: None });
            }
            // The lane does not exist or is closed, so there is no earlier message to overtake. Use
            // the membership channel.
            Err(_) => _ = send(cx, node, message),
        }
    }

    /// Fires a local monitor, because `node` reports that its target has exited.
    pub(super) fn on_down(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        monitor: MonitorId,
        reason: ExitReason,
    ) {
        if let Some((target, tag)) = self.watches.take_at(monitor, node) {
            self.on_monitor_ended(cx, monitor);
            let signal = Signal::Down { number: monitor.number, target, reason, tag };
            cx.act(Action::Signal { process: monitor.owner, signal });
        }
    }
}
