//! The listed nodes, and the events that each follower has not received yet.
//!
//! A follower has no queue. For each node that has changed, the list keeps only what the follower
//! last saw of it. So a follower that stops reading costs one entry per node, and then gets the net
//! difference.

use alloc::vec::Vec;

use super::{RosterEntry, RosterEvent};
use crate::services::groups::Value;
use crate::types::ordered::OrderedMap;
use crate::types::{NodeId, ProcessId, Serial};

#[derive(Debug, Default)]
pub(super) struct List {
    nodes: OrderedMap<NodeId, Listed>,
    followers: OrderedMap<Serial, OrderedMap<NodeId, Seen>>,
}

/// A node's group server and its value, which takes less memory than the decoded entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    server: ProcessId,
    value: Value,
}

/// Why a node is no longer listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    Left,
    Failed,
}

/// What a follower last saw of a node.
#[derive(Debug)]
enum Seen {
    Absent,
    /// The departure counts only if that server is no longer listed.
    Listed(Listed, Departure),
}

impl Listed {
    /// `None` if the value is not a valid entry of that server's node.
    pub(super) fn new(server: ProcessId, value: Value) -> Option<Self> {
        RosterEntry::read(server, &value).map(|_| Self { server, value })
    }

    pub(super) const fn server(&self) -> ProcessId {
        self.server
    }

    fn entry(&self) -> Option<RosterEntry> {
        RosterEntry::read(self.server, &self.value)
    }
}

impl List {
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Listed> {
        self.nodes.get(&node)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    /// The entries, sorted by name.
    pub(super) fn entries(&self) -> Vec<RosterEntry> {
        let mut entries: Vec<_> = self.nodes.values().filter_map(Listed::entry).collect();
        entries.sort_unstable_by(|one, other| one.name().as_str().cmp(other.name().as_str()));
        entries
    }

    /// Lists, updates or removes a node. `departure` applies if this replaces or removes its server.
    pub(super) fn set(&mut self, node: NodeId, new: Option<Listed>, departure: Departure) {
        if self.nodes.get(&node) == new.as_ref() {
            return;
        }
        let is_listed = new.is_some();
        let old = match new {
            Some(new) => self.nodes.insert(node, new),
            None => self.nodes.remove(&node),
        };

        for pending in self.followers.values_mut() {
            let seen = || old.clone().map_or(Seen::Absent, |old| Seen::Listed(old, departure));
            match pending.entry(node).or_insert_with(seen) {
                Seen::Listed(seen, why)
                    if old.as_ref().is_some_and(|it| it.server == seen.server) =>
                {
                    *why = departure;
                }
                Seen::Absent if !is_listed => _ = pending.remove(&node),
                _ => {}
            }
        }
    }

    /// Adds a follower. With `with_entries`, its first events report the listed nodes as joined.
    pub(super) fn follow(&mut self, follower: Serial, with_entries: bool) {
        let unseen = self.nodes.keys().filter(|_| with_entries).map(|node| (*node, Seen::Absent));
        self.followers.entry(follower).or_insert_with(|| unseen.collect());
    }

    pub(super) fn unfollow(&mut self, follower: Serial) {
        self.followers.remove(&follower);
    }

    /// Offers each follower its events until `offer` refuses one. Returns whether any are left.
    pub(super) fn flush(&mut self, mut offer: impl FnMut(Serial, &RosterEvent) -> bool) -> bool {
        for (follower, pending) in self.followers.iter_mut() {
            while let Some((&node, seen)) = pending.first_key_value() {
                let current = self.nodes.get(&node);
                let event = seen.next_event(current);
                if event.as_ref().is_some_and(|event| !offer(*follower, event)) {
                    break;
                }

                // A restart takes two events.
                let has_departed =
                    matches!(event, Some(RosterEvent::Left(_) | RosterEvent::Failed(_)));
                if has_departed && current.is_some() {
                    pending.insert(node, Seen::Absent);
                } else {
                    pending.pop_first();
                }
            }
        }
        self.followers.values().any(|pending| !pending.is_empty())
    }
}

impl Seen {
    fn next_event(&self, current: Option<&Listed>) -> Option<RosterEvent> {
        match (self, current) {
            (Self::Absent, current) => current?.entry().map(RosterEvent::Joined),
            (Self::Listed(seen, _), Some(current)) if seen == current => None,
            (Self::Listed(seen, _), Some(current)) if seen.server == current.server => {
                current.entry().map(RosterEvent::Updated)
            }
            (Self::Listed(seen, Departure::Left), _) => seen.entry().map(RosterEvent::Left),
            (Self::Listed(seen, Departure::Failed), _) => seen.entry().map(RosterEvent::Failed),
        }
    }
}
