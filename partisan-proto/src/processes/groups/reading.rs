//! The questions that change nothing.
//!
//! They need no [`ActorContext`](crate::processes::ActorContext), so a driver that keeps its server
//! behind a lock answers them on the thread that asks. The time of each follows the length of its
//! answer, and the logarithm of the number of members.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::news::{GroupDigest, courier_name, offers_name};
use super::records::Records;
use super::{GroupCounts, GroupServer, MemberReply, MemberRequest, Place, Recipient, TOPIC_GROUP};
use crate::types::{NodeId, ProcessId, ProcessName};

/// How many members each group has on each node.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    by_group: BTreeMap<ProcessName, BTreeMap<NodeId, usize>>,
    members: usize,
    local_members: usize,
}

impl Sizes {
    pub(super) fn on_change(
        &mut self,
        me: NodeId,
        group: &ProcessName,
        node: NodeId,
        joined: bool,
    ) {
        if group.as_str() == TOPIC_GROUP {
            return;
        }
        let step =
            |size: &mut usize| *size = size.saturating_add_signed(if joined { 1 } else { -1 });
        let nodes = self.by_group.entry(group.clone()).or_default();
        let size = nodes.entry(node).or_default();
        step(size);
        if *size == 0 {
            nodes.remove(&node);
        }
        if nodes.is_empty() {
            self.by_group.remove(group);
        }
        step(&mut self.members);
        if node == me {
            step(&mut self.local_members);
        }
    }

    fn of(&self, group: &ProcessName) -> impl Iterator<Item = (NodeId, usize)> {
        self.by_group.get(group).into_iter().flatten().map(|(node, size)| (*node, *size))
    }
}

impl GroupServer {
    /// Answers a request that changes nothing. `None` for any other.
    #[must_use]
    pub fn read(&self, request: &MemberRequest) -> Option<MemberReply> {
        Some(match request {
            MemberRequest::Count(group) => {
                MemberReply::Count(self.sizes.of(group).map(|(_, size)| size).sum())
            }
            MemberRequest::Pick(group, last) => MemberReply::Picked(self.pick(group, *last)),
            MemberRequest::Value(group, process) => {
                MemberReply::Value(self.values.get(&(group.clone(), *process)).cloned())
            }
            MemberRequest::Values(group) => MemberReply::Values(self.values.of_group(group)),
            MemberRequest::Recipients(group) => {
                let digest = GroupDigest::of(group);
                MemberReply::Recipients(self.recipients(group, |node| courier_name(node, digest)))
            }
            MemberRequest::OfferRecipients(group) => {
                MemberReply::Recipients(self.recipients(group, offers_name))
            }
            MemberRequest::Counts => MemberReply::Counts(self.counts()),
            MemberRequest::Join(..) | MemberRequest::Follow(..) | MemberRequest::Unfollow(..) => {
                return None;
            }
        })
    }

    /// The sizes of what the server keeps.
    #[must_use]
    pub fn counts(&self) -> GroupCounts {
        GroupCounts {
            groups: self.sizes.by_group.len(),
            members: self.sizes.members,
            local_members: self.sizes.local_members,
            followers: self.watchers.len() + self.followers.len(),
        }
    }

    /// The processes of a group. Those of this node come first.
    #[must_use]
    pub fn processes(&self, group: &ProcessName) -> Vec<ProcessId> {
        self.node.map(|me| self.records.processes(me, group.clone())).unwrap_or_default()
    }

    /// The names of the groups that have a process, sorted.
    #[must_use]
    pub fn groups(&self) -> Vec<ProcessName> {
        self.sizes.by_group.keys().cloned().collect()
    }

    fn pick(&self, group: &ProcessName, last: Option<ProcessId>) -> Option<ProcessId> {
        let (place, me) = (Place::Group(group.clone()), self.node?);
        let first_here = self.records.on_node(&place, me).next();
        let later = self.records.from(&place, last.unwrap_or(Records::FIRST));
        let next = later.take(2).find(|process| Some(*process) != last);
        match first_here {
            Some(_) => next.filter(|process| process.node == me).or(first_here),
            None => next.or_else(|| self.records.at(&place).next()),
        }
    }

    /// For each node the holder of an announcement, or else each member.
    fn recipients(&self, group: &ProcessName, name: impl Fn(NodeId) -> Place) -> Vec<Recipient> {
        let (place, mut recipients) = (Place::Group(group.clone()), Vec::new());
        for (node, members) in self.sizes.of(group) {
            match self.records.announced(node, &name(node)) {
                Some((process, _)) => {
                    recipients.push(Recipient { process, members, is_member: false });
                }
                None => {
                    let each = |process| Recipient { process, members: 1, is_member: true };
                    recipients.extend(self.records.on_node(&place, node).map(each));
                }
            }
        }
        recipients
    }
}
