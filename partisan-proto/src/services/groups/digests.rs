//! Comparisons of constant size, for the clients of a star.
//!
//! An ordinary comparison lists the heartbeat of every node, so its size follows the cluster's. A client
//! needs no heartbeats of others if a *hub*, the group server on a server of the star, watches them. So it
//! sends only its own, and gets a *digest*: a hash of the versions of all live records. If that equals its
//! own, the hub has vouched for all of them. Otherwise the client compares in full with all its hubs.
//!
//! - A hub compares in full with the other servers of the star, because clients
//!   carry no heartbeats from one to the other.
//! - A hub gives no digest while any heartbeat is overdue. If the hubs cannot reach each other, their
//!   common clients thus carry the heartbeats after all.
//! - A client with any other neighbor always compares in full.
//! - The heartbeats that a client knows are old, so they cannot expose an outdated death notice. It
//!   therefore [believes a notice](super::detector) only if no higher heartbeat follows soon. That is the
//!   refutation of the node itself, or comes from the full comparison that each new session causes.

use alloc::vec::Vec;

use super::exchange::{Task, next_in_turn};
use super::messages::{MemberMessage, hub_name};
use super::records::Change;
use super::{GroupServer, RecordPart, RecordState};
use crate::processes::ActorContext;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, NodeId};

/// How long a client waits before it asks again for a digest that differed, because a broadcast may have
/// been in flight.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The state of a hub or a client.
#[derive(Debug, Default)]
pub(super) struct Digests {
    /// On a hub: the other servers of the star that are connected.
    pub(super) servers: OrderedSet<NodeId>,
    is_retrying: bool,
}

impl GroupServer {
    /// Learns that this node or a neighbor is a server of a star.
    pub(super) fn on_star_server(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        let process = cx.me();
        if node == process.node {
            self.roll_call.become_hub();
            self.change(cx, Change { place: hub_name(node), process, joined: true });
        } else {
            self.digests.servers.insert(node);
        }
    }

    /// Handles the end of a session, if that was with a server of the star. A hub then calls the roll. A client
    /// compares with another hub, so that the call also covers the nodes that only the client has heard of.
    pub(super) fn on_down_for_digests(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.digests.servers.remove(&node) {
            self.roll_call.on_server_down();
        } else if self.is_hub(node)
            && self.topology.has_only_hubs(&self.records, cx.me().node)
            && let Some(hub) = next_in_turn(cx.me().node, self.compared, self.neighbors(cx.now()))
        {
            self.ask_digest(cx, hub);
        }
    }

    pub(super) fn is_hub(&self, node: NodeId) -> bool {
        self.topology.is_hub(&self.records, node)
    }

    pub(super) fn ask_digest(&self, cx: &mut ActorContext<'_>, hub: NodeId) {
        if let Some(own) = self.records.state(cx.me().node)
            && self.topology.is_connected(hub)
        {
            Self::send(cx, hub, MemberMessage::AskDigest(own).write());
        }
    }

    pub(super) fn on_ask_digest(&mut self, cx: &mut ActorContext<'_>, client: RecordState) {
        self.apply(cx, RecordPart::empty(client));
        let Some(state) = self.records.state(cx.me().node) else { return };
        let can_vouch = self.records.overdue(cx.now()).next().is_none();
        let digest = can_vouch.then(|| self.records.digest());
        Self::send(cx, client.node, MemberMessage::Digest { state, digest }.write());
    }

    /// Compares a hub's digest with the local one. After one mismatch the hub is asked again, and a
    /// second one in a row starts an exchange of heartbeats with all neighboring hubs.
    pub(super) fn on_digest(
        &mut self,
        cx: &mut ActorContext<'_>,
        hub: RecordState,
        digest: Option<u64>,
    ) {
        self.apply(cx, RecordPart::empty(hub));
        let is_equal = digest == Some(self.records.digest());
        self.digests.is_retrying = !is_equal && !self.digests.is_retrying;

        if is_equal {
            self.records.vouch_for_all(cx.now());
        } else if self.digests.is_retrying {
            self.schedule(cx, RETRY_DELAY, Task::AskDigest(hub.node));
        } else {
            self.compare_with_hubs(cx);
        }
    }

    /// Fetches the heartbeats that a client lacks, because a new peer may send outdated death notices.
    pub(super) fn refresh_heartbeats(&self, cx: &mut ActorContext<'_>) {
        if self.records.has_old_heartbeats() {
            self.compare_with_hubs(cx);
        }
    }

    fn compare_with_hubs(&self, cx: &mut ActorContext<'_>) {
        for hub in self.neighbors(cx.now()).filter(|node| self.is_hub(*node)).collect::<Vec<_>>() {
            self.exchange_heartbeats(cx, hub);
        }
    }
}
