//! Read-only queries.
//!
//! They need no [`ActorContext`](crate::processes::ActorContext), so a driver that keeps the server
//! behind a lock can answer them on the caller's thread. Each takes time linear in the size of its
//! answer and logarithmic in the number of members.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::choosing::Turns;
use super::messages::{GroupDigest, offers_name};
use super::probes::Probe;
use super::{
    GROUP_NAMES, GroupCounts, GroupServer, MemberReply, MemberRequest, Place, Recipient,
    TOPIC_GROUP,
};
use crate::types::ordered::OrderedMap;
use crate::types::{Incarnation, NodeId, ProcessId, ProcessName, Serial};

/// How many members each group has on each node, and its forwarders.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    by_group: OrderedMap<ProcessName, GroupEntry>,
    /// An index of the announced forwarders, so that sending to a group need not format their
    /// names.
    forwarders: OrderedMap<(GroupDigest, NodeId), ProcessId>,
    members: usize,
    local_members: usize,
}

/// What a server keeps for a group while it has members.
#[derive(Debug)]
struct GroupEntry {
    digest: GroupDigest,
    nodes: OrderedMap<NodeId, Share>,
    /// `None` until a member is chosen. It is boxed because most groups are never called.
    turns: Option<Box<Turns>>,
}

/// The members of a group on one node.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    count: usize,
    /// The exclusive or of their births. With that of their serials, it names a single member without a search.
    births: u64,
    serials: u64,
}

impl Share {
    fn only_member(self, node: NodeId) -> Option<ProcessId> {
        let member =
            ProcessId { node, birth: Incarnation(self.births), serial: Serial(self.serials) };
        (self.count == 1).then_some(member)
    }
}

impl GroupEntry {
    fn count(&self) -> usize {
        self.nodes.values().map(|share| share.count).sum()
    }
}

impl Sizes {
    /// Counts a join or leave. The internal group of topic servers is left out, to hide
    /// it from the application.
    pub(super) fn on_change(
        &mut self,
        me: NodeId,
        group: &ProcessName,
        member: ProcessId,
        joined: bool,
    ) {
        if group.as_str() == TOPIC_GROUP {
            return;
        }

        let adjust =
            |size: &mut usize| *size = size.saturating_add_signed(if joined { 1 } else { -1 });
        let new =
            || GroupEntry { digest: GroupDigest::of(group), nodes: OrderedMap::new(), turns: None };
        let GroupEntry { nodes, turns, .. } =
            self.by_group.entry(group.clone()).or_insert_with(new);
        turns.iter_mut().for_each(|turns| turns.on_change(member, joined));

        let node = member.node;
        let Share { count, births, serials } = nodes.entry(node).or_default();
        adjust(count);
        *births ^= member.birth.0;
        *serials ^= member.serial.0;
        if *count == 0 {
            nodes.remove(&node);
        }
        if nodes.is_empty() {
            self.by_group.remove(group);
        }

        adjust(&mut self.members);
        if node == me {
            adjust(&mut self.local_members);
        }
    }

    /// Records that a process has taken or freed a cluster name, which may announce a forwarder.
    pub(super) fn on_name(&mut self, name: &ProcessName, process: ProcessId, joined: bool) {
        let Some(digest) = GroupDigest::of_forwarder(process.node, name) else { return };
        let key = (digest, process.node);
        if joined {
            self.forwarders.insert(key, process);
        } else if self.forwarders.get(&key) == Some(&process) {
            self.forwarders.remove(&key);
        }
    }

    /// Each group with the numbers of its members and of their nodes.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, usize, usize)> {
        let groups = self.by_group.iter();
        groups.map(|(name, it)| (name.as_str(), it.count(), it.nodes.len()))
    }

    /// The nodes on which a group has members.
    pub(super) fn nodes(&self, group: &ProcessName) -> impl Iterator<Item = NodeId> {
        self.by_group.get(group).into_iter().flat_map(|entry| entry.nodes.keys().copied())
    }

    /// Whose turn it is in a group. `None` if the group is empty.
    pub(super) fn turns(&mut self, group: &ProcessName) -> Option<&mut Turns> {
        Some(self.by_group.get_mut(group)?.turns.get_or_insert_default())
    }

    pub(super) fn count(&self, group: &ProcessName) -> usize {
        self.by_group.get(group).map_or(0, GroupEntry::count)
    }
}

impl GroupServer {
    /// Answers a read-only request. Returns `None` if the request would change something or has to
    /// wait.
    #[must_use]
    pub fn read(&self, request: &MemberRequest) -> Option<MemberReply> {
        if self.is_fetching() {
            return None;
        }
        self.answer(&request.clone().into_wire())
    }

    /// Like [`GroupServer::read`], for a group name that is already escaped.
    pub(super) fn answer(&self, request: &MemberRequest) -> Option<MemberReply> {
        Some(match request {
            MemberRequest::Count(group) => MemberReply::Count(self.sizes.count(group)),
            MemberRequest::Pick(group, last) => MemberReply::Picked(self.pick(group, *last)),
            MemberRequest::Value(group, process) => {
                MemberReply::Value(self.values.get(&(group.clone(), *process)).cloned())
            }
            MemberRequest::Values(group) => MemberReply::Values(self.values.of_group(group)),
            MemberRequest::Recipients(group) => {
                let is_offer = false;
                MemberReply::Recipients(self.recipients(group, is_offer))
            }
            MemberRequest::OfferRecipients(group) => {
                let is_offer = true;
                MemberReply::Recipients(self.recipients(group, is_offer))
            }
            MemberRequest::Reachable { group, is_offer } => {
                let mut probes = self.sizes.nodes(group).filter_map(|node| self.probe_of(node));
                if !probes.all(|probe| probe == Probe::Silent) {
                    return None;
                }
                self.reachable(group, *is_offer)
            }
            MemberRequest::IsMember(group, process) => {
                let joined = self.records.joined_at(Place::Group(group.clone()), *process);
                MemberReply::Count(joined.is_some().into())
            }
            MemberRequest::Candidates(group) => MemberReply::Candidates(self.candidates(group)),
            MemberRequest::Counts => MemberReply::Counts(self.counts()),
            MemberRequest::Join(..)
            | MemberRequest::Follow(..)
            | MemberRequest::Unfollow(..)
            | MemberRequest::FirstPick(_)
            | MemberRequest::Choose(_) => {
                return None;
            }
        })
    }

    /// The numbers of groups, members and followers.
    #[must_use]
    pub fn counts(&self) -> GroupCounts {
        GroupCounts {
            groups: self.sizes.by_group.len(),
            members: self.sizes.members,
            local_members: self.sizes.local_members,
            followers: self.watchers.log.reader_count() + self.followers.len(),
        }
    }

    /// The processes of a group. Those of this node come first.
    #[must_use]
    pub fn processes(&self, group: &ProcessName) -> Vec<ProcessId> {
        let group = GROUP_NAMES.to_wire(group);
        self.node.map(|me| self.records.processes(me, group)).unwrap_or_default()
    }

    /// The names of the groups that have a process, sorted.
    #[must_use]
    pub fn groups(&self) -> Vec<ProcessName> {
        let groups = self.sizes.by_group.keys();
        let mut groups: Vec<_> = groups.map(|it| GROUP_NAMES.to_application(it)).collect();
        groups.sort();
        groups
    }

    /// The recipients of a message for an application's group, if none of them needs a wait or is skipped.
    pub(super) fn read_recipients(
        &self,
        group: &ProcessName,
        is_offer: bool,
    ) -> Option<Vec<Recipient>> {
        if self.is_fetching() {
            return None;
        }
        let recipients = self.recipients(&GROUP_NAMES.to_wire(group), is_offer);
        recipients.iter().all(|it| !self.is_suspected(it.process.node)).then_some(recipients)
    }

    /// The recipients on the nodes that are not suspected of having died, and the nodes that were
    /// skipped.
    pub(super) fn reachable(&self, group: &ProcessName, is_offer: bool) -> MemberReply {
        let mut recipients = self.recipients(group, is_offer);
        let mut silent = Vec::new();
        recipients.retain(|Recipient { process, .. }| {
            let is_suspected = self.is_suspected(process.node);
            silent.extend(is_suspected.then_some(process.node));
            !is_suspected
        });
        silent.dedup();
        MemberReply::Reachable { recipients, silent }
    }

    /// One recipient per node if that node can fan the message out, and otherwise one per member.
    fn recipients(&self, group: &ProcessName, is_offer: bool) -> Vec<Recipient> {
        let fan_out_process = |digest, node| match is_offer {
            true => Some(self.records.announced(node, &offers_name(node))?.0),
            false => self.sizes.forwarders.get(&(digest, node)).copied(),
        };
        let Some(GroupEntry { digest, nodes, .. }) = self.sizes.by_group.get(group) else {
            return Vec::new();
        };
        let mut recipients = Vec::with_capacity(nodes.len());
        let alone = |process| Recipient { process, members: 1, is_member: true };
        for (&node, share) in nodes {
            let members = share.count;
            if let Some(process) = fan_out_process(*digest, node) {
                recipients.push(Recipient { process, members, is_member: false });
            } else if let Some(member) = share.only_member(node) {
                recipients.push(alone(member));
            } else {
                let place = Place::Group(group.clone());
                recipients.extend(self.records.on_node(&place, node).take(members).map(alone));
            }
        }
        recipients
    }
}
