//! Publishes snapshots of the core's view and routes, which handles and senders read without
//! involving the event loop.

use std::mem;
use std::sync::Arc;

use partisan_proto::interface::Routes;
use partisan_proto::types::ConnectionId;
use partisan_proto::{Action, ChannelId, NodeId, Notification};

use super::event_loop::EventLoop;
use super::view::{Connections, Members, Published};
use crate::driver::connections::{LaneParams, PeerLane};

impl EventLoop {
    /// Whether an action may imply a membership change without naming the affected members.
    fn may_change_members(&self, action: &Action) -> bool {
        match action {
            Action::Reply { ticket, .. } => self.tickets.contains_key(ticket),
            Action::Persist(_) => true,
            Action::Notify(notification) => {
                matches!(
                    notification,
                    Notification::Removed { .. } | Notification::JoinEnded { .. }
                )
            }
            _ => false,
        }
    }

    /// Publishes the changes of the core to handles and senders.
    pub(super) fn publish(&mut self) {
        self.publish_first_join();
        let actions = &self.out.actions;
        let needs_all_members = self.instance != self.core.instance()
            || actions.iter().any(|action| self.may_change_members(action));
        let changed_members: Vec<NodeId> = actions.iter().filter_map(changed_member).collect();
        let routes_changed = self.core.routes().version() != self.routes_version;
        if !routes_changed && !needs_all_members && changed_members.is_empty() {
            return;
        }

        let before = self.driver.published.load_full();
        let changed_peers = self.core.routes().changed_since(&before.routes);
        self.instance = self.core.instance();
        self.routes_version = self.core.routes().version();
        self.has_gates_to_open |= routes_changed;
        if routes_changed {
            if !before.partitions.is_empty() || !self.core.partitions().is_empty() {
                self.update_partition_flags();
            }
            self.assign(&changed_peers);
        }

        // Rebuild only as much of the member list as may have changed.
        let neighbors = || self.core.neighbors().iter().collect();
        let (members, neighbors) = match (needs_all_members, changed_members.is_empty()) {
            (true, _) => (Members::of(&self.core), neighbors()),
            (false, false) => (before.members.updated(&self.core, &changed_members), neighbors()),
            (false, true) => (Arc::clone(&before.members), Arc::clone(&before.neighbors)),
        };
        let connections = self.lanes(&before, &changed_peers);
        let published = Published::new(&self.core, members, neighbors, connections);

        if routes_changed {
            self.send_on_new_lanes(&before.routes, &changed_peers, &published);
        }
        match routes_changed {
            true => self.driver.publish_behind_calls(published, &changed_peers),
            false => self.driver.publish(published),
        }
    }

    /// The current lanes: those of `before`, updated for the `changed` peers.
    fn lanes(&self, before: &Published, changed: &[NodeId]) -> Connections {
        let mut lanes = before.connections.clone();
        for node in changed {
            let ids = |routes: &Routes| -> Vec<ConnectionId> {
                routes.session(*node).iter().flat_map(|peer| peer.connections()).collect()
            };
            let open = ids(self.core.routes());
            let closed = ids(&before.routes).into_iter().filter(|id| !open.contains(id));
            closed.for_each(|id| lanes.remove(id));
            for id in open.into_iter().filter(|id| !before.connections.contains(*id)) {
                self.connections.get(&id).inspect(|it| lanes.insert(id, Arc::clone(it)));
            }
        }
        lanes
    }

    /// Updates each connection's flag for whether an injected partition separates it from its peer,
    /// and retries the calls that a partition may have blocked.
    fn update_partition_flags(&self) {
        for connection in self.connections.values() {
            if let Some(lane) = connection.lane() {
                connection.set_cut(self.core.routes().is_partitioned(lane.peer));
                self.driver.calls.request_flush(connection);
            }
        }
    }

    /// Publishes that no peer is connected, even if the core never reported it.
    pub(super) fn publish_disconnected(&self) {
        self.driver.publish(self.driver.published.load().without_connections());
    }

    /// Assigns each newly established connection its peer and channel. From now on the core may
    /// send on it.
    fn assign(&self, changed: &[NodeId]) {
        if self.handshaking.is_empty() {
            return;
        }

        let channels = &self.driver.config.channels;
        let routes = self.core.routes();
        for peer in changed.iter().filter_map(|node| routes.session(*node)) {
            let node = peer.instance.node;
            let max_frame = peer.max_frame;
            let session = Some(peer.epoch);

            // Cache the name of a node that has a session but is not listed as a peer.
            if routes.peer(node).is_none()
                && self.handshaking.contains(&peer.anchor)
                && let Some(info) = self.core.peer(node)
            {
                self.driver.names.learn(info.spec.name());
            }

            for (channel, lanes) in (0..).map(ChannelId).zip(peer.channels.iter()) {
                let compressed = peer.compresses(channels, channel);
                let params = LaneParams { max_frame, compressed };
                let new_lanes = lanes.iter().flatten().filter(|id| self.handshaking.contains(id));
                for connection in new_lanes.filter_map(|id| self.connections.get(id)) {
                    connection.assign(PeerLane { peer: node, channel, session }, params);
                }
            }
        }
    }

    /// Sends the core's frames for new lanes before those lanes are published.
    ///
    /// The core retransmits signals there that were lost with an earlier lane. Processes use a lane
    /// as soon as it is published, and their messages must not overtake those signals. The same
    /// applies to everything that was queued for the lane or its session.
    fn send_on_new_lanes(&mut self, before: &Routes, changed: &[NodeId], published: &Published) {
        let routes = self.core.routes();
        let mut resumed = Vec::new();
        // Reopen the connections of peers whose session on demand has just become usable.
        if self.driver.config.on_demand.enabled {
            let has_opened = |node| before.awaits_session(node) && !routes.awaits_session(node);
            let opened = changed.iter().copied().filter(|node| has_opened(*node));
            let peers = opened.filter_map(|node| routes.session(node));
            resumed.extend(peers.flat_map(|peer| peer.connections()));
        }
        for connection in resumed.iter().filter_map(|id| self.connections.get(id)) {
            connection.queue.set_sealed(false);
        }

        let is_new = |id: &ConnectionId| {
            self.handshaking.contains(id)
                && self.connections.get(id).is_some_and(|connection| connection.lane().is_some())
        };
        let is_first = |action: &mut Action| match action {
            Action::Send { connection, .. } => is_new(connection) || resumed.contains(connection),
            Action::Reply { ticket, .. } => self.call_places.calls.contains_key(ticket),
            _ => false,
        };
        let first: Vec<Action> = self.out.actions.extract_if(.., is_first).collect();

        for action in first {
            match action {
                Action::Reply { ticket, .. } => {
                    if let Some((peer, number)) = self.call_places.calls.remove(&ticket) {
                        self.driver.resume_call(published, peer, number);
                    }
                }
                send => self.perform_one(send),
            }
        }
    }

    /// Opens the gate of every connection that has become a lane, so that its messages are
    /// delivered.
    pub(super) fn establish(&mut self) {
        if !mem::take(&mut self.has_gates_to_open) {
            return;
        }
        self.handshaking.retain(|id| {
            let lane = self.connections.get(id).filter(|connection| connection.lane().is_some());
            lane.inspect(|connection| connection.open()).is_none()
        });
    }
}

/// The node that may have become or ceased to be a member or a neighbor, according to an action.
fn changed_member(action: &Action) -> Option<NodeId> {
    let Action::Notify(notification) = action else { return None };
    match notification {
        Notification::MemberJoined { spec, .. } => Some(spec.id()),
        Notification::NeighborUp { instance } => Some(instance.node),
        Notification::MemberLeft { node }
        | Notification::MemberForgotten { node }
        | Notification::NeighborDown { node } => Some(*node),
        _ => None,
    }
}
