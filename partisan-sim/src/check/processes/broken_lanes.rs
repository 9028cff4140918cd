//! Records the lanes that closed after they had carried a message, which may fire monitors and links.
//!
//! This allows more than the node does: it ignores the probes that confirm messages, and the exemption of the
//! library's monitors. The tests named `broken_lanes` check those rules.

use partisan_proto::driver::queues::is_unreported_message;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, ChannelId, ExitReason, NodeId, Notification, ProcessId, Signal};

use super::local;
use crate::world::{Happened, Step, World};

/// The channels that may have lost a message, and the links that have broken for that reason.
#[derive(Debug, Default)]
pub(super) struct BrokenLanes {
    /// The open lanes that have carried a cast or a plain message, each with its peer and channel.
    used: OrderedMap<(usize, ConnectionId), (NodeId, ChannelId)>,
    /// The channels that have lost such a lane, by node and peer, until all their lanes are open again.
    in_doubt: OrderedSet<(usize, NodeId, ChannelId)>,
    /// The channels that leave `in_doubt` at the end of the current step.
    ending: Vec<(usize, NodeId, ChannelId)>,
    /// The two ends of each link that a node has broken, its own first.
    links: OrderedSet<(ProcessId, ProcessId)>,
    /// The processes that have exited for a broken link, each with the peer of that link.
    ended: OrderedSet<(ProcessId, NodeId)>,
}

impl BrokenLanes {
    pub(super) fn on_step(&mut self, step: &Step<'_>, world: &World) {
        self.ending.drain(..).for_each(|channel| _ = self.in_doubt.remove(&channel));
        let Some(node) = world.hosts()[step.node].node() else { return };

        if let Happened::Closed(connection) = step.happened {
            self.on_close(step.node, connection);
        }
        for action in step.actions {
            match action {
                Action::Close { connection, .. } => self.on_close(step.node, *connection),
                // A timer has found no lane for its message.
                Action::Notify(Notification::MessagesDropped { node: peer, .. })
                    if matches!(step.happened, Happened::Wake) =>
                {
                    let channel = (step.node, *peer, ChannelId::DEFAULT);
                    if self.in_doubt.insert(channel) {
                        self.ending.push(channel);
                    }
                }
                Action::Send { connection, frame: Frame::App { destination, payload } }
                    if !self.used.contains_key(&(step.node, *connection))
                        && is_unreported_message(destination, payload, false) =>
                {
                    let lane =
                        node.connections().into_iter().find(|it| it.connection == *connection);
                    self.used
                        .extend(lane.map(|it| ((step.node, *connection), (it.peer, it.channel))));
                }
                _ => self.record_link(world, step.node, action),
            }
        }

        let is_over = |(of, peer, channel): &&(usize, NodeId, ChannelId)| {
            let lanes =
                node.routes().session(*peer).and_then(|it| it.channels.get(channel.0.into()));
            *of == step.node && lanes.is_none_or(|lanes| lanes.iter().all(Option::is_some))
        };
        self.ending.extend(self.in_doubt.iter().filter(is_over));
    }

    pub(super) fn on_crash(&mut self, node: usize) {
        self.used.retain(|(of, _), _| *of != node);
        self.in_doubt.retain(|(of, ..)| *of != node);
    }

    /// Whether a node may fire its monitors on this channel to a peer in the current step.
    pub(super) fn is_in_doubt(
        &self,
        world: &World,
        node: usize,
        peer: NodeId,
        channel: ChannelId,
    ) -> bool {
        let session = world.hosts()[node].node().and_then(|node| node.routes().session(peer));
        let lanes = session.and_then(|session| session.channels.get(channel.0.into()));
        let used = if lanes.is_some_and(<[_]>::is_empty) { ChannelId::DEFAULT } else { channel };
        self.in_doubt.contains(&(node, peer, used))
    }

    /// Whether the node of either process has broken a link between them.
    pub(super) fn has_broken_link(&self, one: ProcessId, other: ProcessId) -> bool {
        [(one, other), (other, one)].into_iter().any(|(local, remote)| {
            self.links.contains(&(local, remote)) || self.ended.contains(&(local, remote.node))
        })
    }

    fn on_close(&mut self, node: usize, connection: ConnectionId) {
        if let Some((peer, channel)) = self.used.remove(&(node, connection)) {
            self.in_doubt.insert((node, peer, channel));
        }
    }

    /// Records an action that shows a broken link, if the default channel to its peer is in doubt.
    fn record_link(&mut self, world: &World, node: usize, action: &Action) {
        match *action {
            Action::Signal {
                process,
                signal: Signal::Exit { from, reason: ExitReason::NoConnection },
            } if self.in_doubt.contains(&(node, from.node, ChannelId::DEFAULT)) => {
                self.links.insert((local(world, node, process), from));
            }
            // This action does not say which link has ended the process.
            Action::End { process, reason: ExitReason::NoConnection } => {
                let channels = self.in_doubt.iter();
                let peers = channels
                    .filter(|(of, _, channel)| (*of, *channel) == (node, ChannelId::DEFAULT));
                self.ended.extend(peers.map(|(_, peer, _)| (local(world, node, process), *peer)));
            }
            _ => {}
        }
    }
}
