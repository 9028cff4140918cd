//! Brings back the connected peers that this server has declared dead.
//!
//! Comparisons go only to live servers, and greetings only follow a new session. If all nodes stand still for
//! minutes while their clocks run, their heartbeats expire, and their sessions survive. Nothing else would then make
//! two servers talk again.

use alloc::vec::Vec;

use super::exchange::next_in_turn;
use super::{GroupServer, replication};
use crate::processes::ActorContext;
use crate::types::NodeId;
use crate::types::ordered::OrderedMap;

/// The peers whose records have been dropped during their sessions.
#[derive(Debug, Default)]
pub(super) struct LostPeers {
    /// The monitor on each peer's group server, or `None` if it runs none. A server that starts later greets.
    monitors: OrderedMap<NodeId, Option<u64>>,
    invited: Option<NodeId>,
}

impl LostPeers {
    pub(super) fn on_down(&mut self, node: NodeId, monitor: u64) {
        if let Some(known) = self.monitors.get_mut(&node) {
            known.take_if(|known| *known == monitor);
        }
    }
}

impl GroupServer {
    /// Invites the next connected peer that was declared dead, and still runs a group server.
    pub(super) fn invite_lost_peer(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let settled =
            self.topology.peers.keys().copied().filter(|node| self.topology.is_settled(now, *node));
        let lost = Vec::from_iter(settled.filter(|node| self.records.state(*node).is_none()));

        let LostPeers { monitors, invited } = &mut self.lost_peers;
        monitors.retain(|node, monitor| {
            let is_lost = lost.binary_search(node).is_ok();
            monitor.filter(|_| !is_lost).into_iter().for_each(|monitor| cx.demonitor(monitor));
            is_lost
        });
        for node in lost.into_iter().filter(|node| self.records.is_dead(*node)) {
            monitors
                .entry(node)
                .or_insert_with(|| Some(cx.monitor(Self::on(node).target().clone())));
        }

        let servers = monitors.iter().filter_map(|(node, monitor)| monitor.map(|_| *node));
        *invited = next_in_turn(cx.me().node, *invited, servers);
        if let Some(node) = *invited {
            self.invite(cx, node);
        }
    }

    /// Expires silent nodes and old tombstones. If that leaves no connected server, this one begins again as
    /// after an isolation, so that cluster names wait until it has caught up.
    pub(super) fn expire_records(&mut self, cx: &mut ActorContext<'_>) {
        let neighbors = Vec::from_iter(self.connected_servers());
        let needed = self.replication.needed_tombstones(cx.now());
        let left = self.records.expire(cx.now(), cx.me().node, &needed);
        self.propagate(cx, left);

        if !neighbors.is_empty() && self.connected_servers().next().is_none() {
            self.begin_greeting(cx);
            return self.replicate(cx, replication::Input::PeersExpired);
        }

        // After a stall of the whole cluster, some neighbors may just have been heard before the others.
        for node in neighbors {
            if self.records.is_dead(node) {
                self.invite(cx, node);
            }
        }
    }
}
