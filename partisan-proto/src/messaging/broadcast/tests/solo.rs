//! The surroundings for testing one machine alone: node 0, with sessions to nodes 1 to 3.

use alloc::vec::Vec;

use super::net::Net;
use crate::interface::Action;
use crate::messaging::broadcast::env::{Env, Resources};
use crate::types::{Duration, NodeId, Random};
use crate::wire::{ControlMessage, Frame, PlumtreeMessage};

pub(crate) struct Solo {
    net: Net,
    resources: Resources,
}

impl Solo {
    /// Also returns the neighbors.
    pub(crate) fn new() -> (Self, [NodeId; 3]) {
        let mut net = Net::new(4);
        (1..=3).for_each(|neighbor| net.connect(0, neighbor));
        let neighbors = [1, 2, 3].map(|neighbor| net.id(neighbor));
        let resources = Resources::new(&net.context(0), Random::fork(&[0; 32], "solo"));
        (Self { net, resources }, neighbors)
    }

    pub(crate) fn cx(&mut self) -> Env<'_> {
        self.resources.env(self.net.context(0))
    }

    pub(crate) fn pass(&mut self, span: Duration) {
        self.net.now += span;
    }

    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        core::mem::take(self.net.context(0).actions)
    }

    /// The sequence numbers of the payloads that were sent.
    pub(crate) fn take_payloads(&mut self) -> Vec<u64> {
        let sequence = |action| match action {
            Action::Send { frame: Frame::Broadcast(message), .. } => Some(message.id.sequence),
            _ => None,
        };
        self.take_actions().into_iter().filter_map(sequence).collect()
    }

    pub(crate) fn take_plumtree(&mut self) -> Vec<(NodeId, PlumtreeMessage)> {
        self.net.flush(0);
        let plumtree = self.net.take_log().into_iter().filter_map(|(_, to, frame)| match frame {
            Frame::Control(ControlMessage::Plumtree(message)) => Some((self.net.id(to), message)),
            _ => None,
        });
        plumtree.collect()
    }
}
