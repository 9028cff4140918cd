//! Runs [`Monitors`] inside a node: answers its questions, and performs
//! its outputs.

use alloc::vec::Vec;

use super::limits::Limit;
use super::{Notices, Processes, Registry, SignalOrder, send};
use crate::config::Config;
use crate::interface::declaration::is_service;
use crate::interface::{Action, Context, Lane, Signal, Step, Transport};
use crate::monitors::{Host, Input, Monitors, Output};
use crate::types::{ExitReason, MonitorId, NodeId, Serial};
use crate::wire::{ProcessMessage, TargetAt};

/// The node, as the machine sees it.
struct NodeHost<'a, 'b> {
    cx: &'a Context<'b>,
    registry: &'a Registry,
    order: &'a SignalOrder,
    notices: &'a Notices,
}

impl Processes {
    /// Gives the machine an input, and performs its outputs.
    pub(super) fn feed(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        input: Input,
    ) {
        let outputs = self.outputs_of(cx, input);
        self.perform_all(cx, transport, outputs);
    }

    /// Performs outputs of the machine, and handles the exits that they cause.
    pub(super) fn perform_all(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        outputs: Vec<Output>,
    ) {
        for output in outputs {
            if let Some((process, reason)) = self.perform(cx, transport, output) {
                self.end(cx, transport, process, reason);
            }
        }
    }

    /// Gives the machine an input. The caller must perform the outputs.
    pub(super) fn outputs_of(&mut self, cx: &Context<'_>, input: Input) -> Vec<Output> {
        self.with_monitors(cx, |monitors, host, outputs| monitors.handle(input, host, outputs))
    }

    /// Runs an operation of the machine. The caller must perform the outputs.
    pub(super) fn with_monitors(
        &mut self,
        cx: &Context<'_>,
        operation: impl FnOnce(&mut Monitors, &dyn Host, &mut Vec<Output>),
    ) -> Vec<Output> {
        let Self { monitors, registry, order, notices, .. } = self;
        let mut outputs = Vec::new();
        operation(monitors, &NodeHost { cx, registry, order, notices }, &mut outputs);
        outputs
    }

    /// Performs an output. If that terminates a process, the caller must then call `end` for it.
    pub(super) fn perform(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        output: Output,
    ) -> Option<(Serial, ExitReason)> {
        match output {
            Output::Send { to, lane, message: ProcessMessage::Down { monitor, reason } } => {
                self.send_down(cx, transport, (to, monitor), lane, reason);
            }
            Output::Send { to: node, lane, message: ProcessMessage::Link { from, to } } => {
                self.send_link(cx, (node, lane), from, to);
            }
            Output::Send { to, lane, message } => self.signal(cx, to, lane, message),
            Output::Signal { process, signal } => {
                if let Signal::Down { number, .. } = signal {
                    self.on_monitor_ended(cx, MonitorId { owner: process, number });
                }
                cx.act(Action::Signal { process, signal });
            }
            Output::Exit { process, from, reason } => {
                let linked = true;
                return Some((process, self.take_exit(cx, process, from, &reason, linked)?));
            }
            Output::TooManyMonitors => _ = self.limits.on_reached(cx, Limit::Monitors),
            Output::TooManyLinks => _ = self.limits.on_reached(cx, Limit::Links),
        }
        None
    }

    /// Makes a local process monitor a node. That opens a session on demand.
    pub(super) fn monitor_node(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        monitor: MonitorId,
        node: NodeId,
    ) {
        let is_new = !self.monitors.has_monitor(monitor);
        if is_new && node != cx.me.instance.node && cx.routes.awaits_session(node) {
            cx.on_demand(Step::Wanted(node));
        }
        self.feed(cx, transport, Input::MonitorNode { monitor, node });
    }

    /// Cancels a monitor with its alias, or a wait for the members, at its owner's request.
    pub(super) fn demonitor(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        monitor: MonitorId,
    ) {
        self.feed(cx, transport, Input::Demonitor { monitor });
        self.on_monitor_ended(cx, monitor);
        self.membership.forget(monitor);
    }

    /// Handles a peer's [`ProcessMessage::Monitor`].
    pub(super) fn on_monitor(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: NodeId,
        message: ProcessMessage,
    ) {
        let ProcessMessage::Monitor { monitor, ref target, .. } = message else { return };
        // A monitor whose notice is still unacknowledged cannot be set again.
        if self.notices.contains((from, monitor)) && self.registry.resolve(target).is_some() {
            return;
        }

        // The target of a refused monitor may have exited just before, so the `Down` follows its
        // last messages on the lane, with two exceptions. Services monitor each other's names to
        // learn where they run, which must not wait for the application's traffic. And a notice on
        // a lane is kept until it is acknowledged, which the limit must bound.
        let is_for_service = matches!(target, TargetAt::Name(name) if is_service(name.as_str()));
        let kept = self.monitors.count_watchers_from(from) + self.notices.counts.of(from);
        let skips_lane = is_for_service || kept >= cx.config.processes.max_monitors;

        for output in self.outputs_of(cx, Input::Message { from, message }) {
            match output {
                Output::Send { to, message, .. } if skips_lane => _ = send(cx, to, message),
                output => _ = self.perform(cx, transport, output),
            }
        }
    }
}

impl Host for NodeHost<'_, '_> {
    fn config(&self) -> &Config {
        self.cx.config
    }

    fn find(&self, target: &TargetAt) -> Option<Serial> {
        self.registry.resolve(target)
    }

    fn is_reachable(&self, process: Serial, node: NodeId) -> bool {
        let routes = &self.cx.routes;
        routes.awaits_session(node)
            || routes.session(node).is_some()
            || (routes.is_connecting(node) && !self.registry.is_of_library(process))
    }

    fn can_send(&self, _: Serial, to: NodeId, lane: Lane, message: &ProcessMessage) -> bool {
        self.cx.routes.control_connection(to).is_some()
            || self.order.must_wait(self.cx, self.registry, to, lane, message)
    }

    fn max_monitors(&self, node: NodeId, watcher: Serial, target: Serial) -> Option<usize> {
        // Monitors on helpers are exempt too, because each keyed server monitors its shard.
        let is_exempt = node == self.cx.me.instance.node
            && (self.registry.is_of_library(watcher) || self.registry.is_helper(target));
        let limit = self.cx.config.processes.max_monitors;
        (!is_exempt).then(|| limit.saturating_sub(self.notices.counts.of(node)))
    }
}
