//! What handles and senders see of the core: its view, and the connections to its peers.

use std::collections::HashMap;
use std::sync::Arc;

use partisan_proto::{Action, ChannelId, ConnectionId, Notification, Routes};

use super::event_loop::EventLoop;
use super::view::{Published, View};
use crate::driver::connections::{PeerLane, Terms};

impl EventLoop {
    /// Whether an action can mean that the members have changed.
    pub(super) fn moves_members(&self, action: &Action) -> bool {
        match action {
            Action::Reply { ticket, .. } => self.tickets.contains_key(ticket),
            Action::Persist(_) => true,
            Action::Notify(notification) => matches!(
                notification,
                Notification::MemberJoined { .. }
                    | Notification::MemberLeft { .. }
                    | Notification::MemberForgotten { .. }
                    | Notification::Removed { .. }
                    | Notification::JoinEnded { .. }
                    | Notification::NeighborUp { .. }
                    | Notification::NeighborDown { .. }
            ),
            _ => false,
        }
    }

    /// Publishes the changes of the core to handles and senders.
    pub(super) fn publish(&mut self) {
        let routes = self.core.routes();
        let routes_moved = routes.version() != self.routes_version;
        let stale = self.instance != self.core.instance();
        if !routes_moved && !self.members_moved && !stale {
            return;
        }
        let before = self.driver.published.load();
        self.instance = self.core.instance();
        self.routes_version = routes.version();
        self.gates_moved |= routes_moved;
        if routes_moved {
            if !before.view.partitions.is_empty() || !self.core.partitions().is_empty() {
                self.cut();
            }
            self.assign();
            self.send_on_new_lanes(before.view.routes());
        }
        let kept = (!self.members_moved && !stale).then(|| Arc::clone(&before.view.members));
        let view = View::new(&self.core, kept);
        let lanes =
            view.routes().sessions().flat_map(|peer| peer.connections().collect::<Vec<_>>());
        let find = |id| Some((id, Arc::clone(self.connections.get(&id)?)));
        let connections = lanes.filter_map(find).collect();
        self.members_moved = false;
        let published = Published::new(view, connections);
        match routes_moved && self.driver.config.on_demand.enabled {
            true => self.driver.publish_behind_calls(published),
            false => self.driver.publish(published),
        }
    }

    /// Tells every connection whether an injected partition separates this node from the peer.
    fn cut(&self) {
        for connection in self.connections.values() {
            if let Some(lane) = connection.lane() {
                connection.set_cut(self.core.routes().is_partitioned(lane.peer));
            }
        }
    }

    /// Publishes that no peer is connected, even if the core never reported it.
    pub(super) fn publish_disconnected(&self) {
        let view = self.driver.published.load().view.alone();
        self.driver.publish(Published::new(view, HashMap::default()));
    }

    /// Tells every connection that has become a lane its peer and channel. From now on the core may
    /// send on it.
    fn assign(&self) {
        if self.handshaking.is_empty() {
            return;
        }
        let channels = &self.driver.config.channels;
        let routes = self.core.routes();
        for peer in routes.sessions() {
            let (node, max_frame) = (peer.instance.node, peer.max_frame);
            let session = routes.controls_flow(node).then_some(peer.epoch);
            if routes.peer(node).is_none() && self.handshaking.contains(&peer.anchor) {
                self.core.peer(node).inspect(|info| self.driver.names.learn(info.spec.name()));
            }
            for (channel, lanes) in (0..).map(ChannelId).zip(peer.channels.iter()) {
                let compressed = peer.compresses(channels, channel);
                let terms = Terms { max_frame, compressed };
                let mine = lanes.iter().flatten().filter(|id| self.handshaking.contains(id));
                for connection in mine.filter_map(|id| self.connections.get(id)) {
                    connection.assign(PeerLane { peer: node, channel, session }, terms);
                }
            }
        }
    }

    /// Sends what the core has for connections that have just become lanes: signals that were lost with
    /// an earlier lane are repeated there. Processes use a lane as soon as it is published, and their next
    /// messages must not overtake these signals. The same holds for all that has waited for a session on demand.
    fn send_on_new_lanes(&mut self, before: &Routes) {
        let (routes, mut resumed) = (self.core.routes(), Vec::new());
        if self.driver.config.on_demand.enabled {
            let has_opened = |node| before.awaits_session(node) && !routes.awaits_session(node);
            let peers = routes.sessions().filter(|peer| has_opened(peer.instance.node));
            resumed.extend(peers.flat_map(|peer| peer.connections()));
        }
        for connection in resumed.iter().filter_map(|id| self.connections.get(id)) {
            connection.queue.set_sealed(false);
        }
        let is_new = |id: &ConnectionId| {
            let connection = self.connections.get(id).filter(|_| self.handshaking.contains(id));
            connection.is_some_and(|connection| connection.lane().is_some())
        };
        let is_first = |action: &mut Action| match action {
            Action::Send { connection, .. } => is_new(connection) || resumed.contains(connection),
            _ => false,
        };
        let first: Vec<Action> = self.out.actions.extract_if(.., is_first).collect();
        first.into_iter().for_each(|action| self.perform_one(action));
    }

    /// Opens the gate of every connection that has become a lane, so that its messages are
    /// delivered.
    pub(super) fn establish(&mut self) {
        if !std::mem::take(&mut self.gates_moved) {
            return;
        }
        self.handshaking.retain(|id| {
            let lane = self.connections.get(id).filter(|connection| connection.lane().is_some());
            lane.inspect(|connection| connection.open()).is_none()
        });
    }
}
