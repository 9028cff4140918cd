//! Updates monitors, links and node subscriptions when sessions and lanes open and close.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Processes;
use super::limits::Limit;
use super::subscriptions::matches_node;
use crate::config::{ManagerConfig, ProcessConfig};
use crate::interface::{Action, Change, Context, NodeFilter, ReachNews, Signal, Transport};
use crate::monitors::Input;
use crate::types::rtt::BASE_RTT;
use crate::types::{CloseReason, Duration, Instance, NodeId, NodeSpec, Serial};

impl Processes {
    pub(crate) fn on_change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        change: &Change,
    ) {
        if matches!(change, Change::PeerUp { .. } | Change::PeerDown { .. } | Change::Partitioned) {
            self.leasing.on_routes_changed(cx);
        }

        match change {
            Change::PeerUp { instance, spec, .. } => {
                self.on_node_up(cx, transport, *instance, spec)
            }
            Change::PeerDown { instance, spec, reason, .. } => {
                self.end_watches(cx, transport, instance.node, Some(*reason));
                self.notify_node_down(cx, *instance, spec, *reason);
            }
            Change::LaneClosed { node, connection } => {
                self.retransmit_notices(cx, *node, *connection);
                self.retransmit_signals(cx, *node, *connection);
            }
            &Change::MessagesInDoubt { node, channel, may_be_graceful } => {
                self.on_messages_in_doubt(cx, transport, (node, channel), may_be_graceful);
            }
            Change::LaneOpened { node } => self.on_lane_opened(cx, *node),
            Change::MembersChanged => self.on_members_changed(cx, transport),
            _ => {}
        }
    }

    fn on_node_up(
        &mut self,
        cx: &mut Context<'_>,
        transport: &impl Transport,
        instance: Instance,
        spec: &Arc<NodeSpec>,
    ) {
        if are_both_star_servers(cx, spec) {
            self.notify_services(cx, ReachNews::StarServer(instance.node));
        }
        for process in self.subscriptions.up(instance, spec) {
            self.notify_node_up(cx, transport, process, instance, spec.clone());
        }
    }

    fn notify_node_up(
        &self,
        cx: &mut Context<'_>,
        transport: &impl Transport,
        process: Serial,
        instance: Instance,
        spec: Arc<NodeSpec>,
    ) {
        if let Some(round_trip) = transport.round_trip(instance.node).filter(|it| *it > BASE_RTT)
            && self.declarations(process).any(|service| service.needs_round_trips)
        {
            let signal = Signal::Reach(ReachNews::Distant(instance.node, round_trip));
            cx.act(Action::Signal { process, signal });
        }
        cx.act(Action::Signal { process, signal: Signal::NodeUp { instance, spec } });
    }

    /// A session on demand has begun.
    pub(crate) fn on_sessions_changed(&mut self, cx: &mut Context<'_>) {
        self.leasing.on_routes_changed(cx);
    }

    /// Handles the graceful close of an idle session on demand. Existing monitors and links wait
    /// for the next session.
    pub(crate) fn on_idle_end(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
    ) {
        self.order.forget(node);
        self.notices.forget(node);
        self.feed(cx, transport, Input::SessionIdle { node });
        self.leasing.on_routes_changed(cx);
    }

    /// Ends the monitors and links that were waiting for a session that could not be opened.
    pub(crate) fn on_unreachable(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
    ) {
        self.end_watches(cx, transport, node, None);
    }

    /// Tells the servers of the library that messages to or from a node may be lost.
    pub(crate) fn notify_possible_loss(&self, cx: &mut Context<'_>, node: NodeId) {
        self.notify_services(cx, ReachNews::Lost(node));
    }

    /// The library servers that monitor all nodes.
    pub(crate) fn services(&self) -> impl Iterator<Item = Serial> {
        self.subscriptions.to_all().filter(|it| self.is_of_library(*it))
    }

    /// Sends a reachability update to each of the [services](Self::services).
    pub(crate) fn notify_services(&self, cx: &mut Context<'_>, update: ReachNews) {
        for process in self.services() {
            cx.act(Action::Signal { process, signal: Signal::Reach(update) });
        }
    }

    /// Whether a monitor, a link or the leases need the session with a node.
    pub(crate) fn needs_session(&self, node: NodeId) -> bool {
        self.monitors.needs_session(node)
            || self.notices.counts.of(node) > 0
            || self.voters().contains(&node)
    }

    /// Handles a closed session. The caller notifies subscribers afterward.
    fn end_watches(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
        reason: Option<CloseReason>,
    ) {
        self.end_doubts(cx, node, reason.is_none_or(CloseReason::is_on_purpose));
        self.notices.forget(node);
        self.order.forget(node);
        self.early_mail.on_session_ended(node);
        self.feed(cx, transport, Input::SessionEnded { node, reason });
    }

    /// Sends `NodeDown` to the subscribers, because a peer is no longer a neighbor.
    pub(crate) fn notify_node_down(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &NodeSpec,
        reason: CloseReason,
    ) {
        for process in self.subscriptions.down(instance, spec) {
            cx.act(Action::Signal { process, signal: Signal::NodeDown { instance, reason } });
        }
    }

    pub(super) fn subscribe(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        serial: Serial,
        filter: &NodeFilter,
    ) {
        match self.subscriptions.add(serial, filter, cx.config.processes.max_monitors) {
            Some(true) => {}
            // The subscription exists already.
            Some(false) => return,
            None => return self.kill_at_limit(cx, transport, serial, Limit::Monitors),
        }

        let manager = &cx.config.manager;
        if manager.has_partial_view()
            && !cx.config.on_demand.enabled
            && self.declarations(serial).any(|service| service.needs_sessions_on_demand)
        {
            self.leasing.warn(cx);
        }

        // Tell a library subscriber about the topology.
        let is_on_demand = cx.config.on_demand.enabled && !manager.is_full_mesh();
        let has_changing_neighbors =
            manager.has_partial_view() && *manager != ManagerConfig::Custom;
        let max_topics = cx.config.processes.max_topics;
        let client_backoff = match manager {
            ManagerConfig::ClientServer(star) => star.retry_most,
            _ => Duration::ZERO,
        };
        for (applies, update) in [
            (has_changing_neighbors, ReachNews::NeighborsChange),
            (is_on_demand, ReachNews::OnDemand),
            (!manager.is_full_mesh(), ReachNews::NoMesh),
            (cx.routes.is_joining, ReachNews::Joining(true)),
            (cx.config.roster, ReachNews::Roster),
            (max_topics > ProcessConfig::DEFAULT_MAX_TOPICS, ReachNews::MaxTopics(max_topics)),
            (is_star_server(cx, &cx.me.spec), ReachNews::StarServer(cx.me.instance.node)),
            (is_star_server(cx, &cx.me.spec), ReachNews::ClientBackoff(client_backoff)),
        ] {
            if applies && self.is_of_library(serial) {
                cx.act(Action::Signal { process: serial, signal: Signal::Reach(update) });
            }
        }

        // Record the peers that are already connected, and report them if the filter asks for that.
        let peers: Vec<Instance> = cx.routes.peers().map(|routes| routes.instance).collect();
        for instance in peers {
            let Some(spec) = transport.spec(instance.node) else { continue };
            if are_both_star_servers(cx, &spec) && self.is_of_library(serial) {
                let signal = Signal::Reach(ReachNews::StarServer(instance.node));
                cx.act(Action::Signal { process: serial, signal });
            }
            let is_match = matches_node(filter.tag.as_ref(), &spec);
            if is_match && self.subscriptions.mark_known(serial, instance) && filter.present {
                self.notify_node_up(cx, transport, serial, instance, spec);
            }
        }
    }
}

fn is_star_server(cx: &Context<'_>, spec: &NodeSpec) -> bool {
    let ManagerConfig::ClientServer(star) = &cx.config.manager else { return false };
    spec.tags().contains(&star.server_tag)
}

fn are_both_star_servers(cx: &Context<'_>, spec: &NodeSpec) -> bool {
    is_star_server(cx, &cx.me.spec) && is_star_server(cx, spec)
}
