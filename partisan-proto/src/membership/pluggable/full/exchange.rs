//! Anti-entropy between two nodes. They compare *digests* (a hash of the whole member set). If
//! those differ, one sends a *summary* (a hash for each entry). The other replies with a *delta*
//! (the entries that the sender lacks) and a *request* for the entries that it lacks itself.

use alloc::vec::Vec;
use core::mem;

use super::Full;
use super::forgetting::empty_entry;
use crate::interface::Context;
use crate::membership::pluggable::strategy::Outcomes;
use crate::types::planted::Bug;
use crate::types::{Bounded, Incarnation, NodeId};
use crate::wire::{
    ControlMessage, Delta, Digest, Entry, Gossip, MAX_SUMMARY, Request, Summary, SummaryEntry,
};

/// The maximum size of the entries in one delta, well below the size limit of control frames.
const MAX_DELTA_BYTES: usize = 48 << 10;

const FIRST: NodeId = NodeId::from_u64(0);
const LAST: NodeId = NodeId::from_u64(u64::MAX);

impl Full {
    pub(super) fn send_digest(&self, cx: &mut Context<'_>, peer: NodeId) {
        let digest = Gossip::Digest(self.set.digest());
        cx.send(peer, ControlMessage::Gossip(digest));
    }

    /// Sends the entries of `nodes`, split into as many deltas as needed.
    pub(super) fn send_entries(&self, cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId]) {
        if cx.routes.peer(peer).is_none() {
            return;
        }
        let known = nodes.iter().filter_map(|node| self.set.entry(*node));
        for delta in split_into_deltas(known) {
            cx.send(peer, ControlMessage::Gossip(Gossip::Delta(delta)));
        }
    }

    pub(super) fn send_to_all(&self, cx: &mut Context<'_>, nodes: &[NodeId]) {
        let peers: Vec<NodeId> = self.sessions.keys().copied().collect();
        for peer in peers {
            self.send_entries(cx, peer, nodes);
        }
    }

    pub(super) fn on_digest(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        digest: Digest,
    ) {
        let equal = digest == self.set.digest();
        match self.sessions.get(&from) {
            None => {}
            // This is the reply to this node's first digest. Either the sets are equal, or the peer
            // has already sent all its entries ahead of this message.
            Some(session) if session.is_dialer && !session.is_initial_sync_done => {
                self.complete_sync(out, from);
                if !equal {
                    self.send_summary(cx, from);
                }
            }
            // This is the first digest of a peer that dialed.
            Some(session) if !session.is_initial_sync_done => {
                self.on_first_digest(cx, from, digest);
                self.complete_sync(out, from);
            }
            // This is the digest of a periodic gossip round.
            Some(_) if !equal => self.send_summary(cx, from),
            Some(_) => {}
        }
    }

    /// Replies to the first digest of a peer that dialed. This node replies even if the digests are
    /// equal, because the peer waits for the reply to complete its sync.
    fn on_first_digest(&mut self, cx: &mut Context<'_>, from: NodeId, digest: Digest) {
        if digest == self.set.digest() {
            self.send_digest(cx, from);
        } else if Some(digest) == self.set.digest_of(from) {
            // The peer knows no node but itself, so there is nothing to compare.
            let all = self.summary(FIRST, LAST).map(|local| local.node);
            let others: Vec<_> = all.filter(|node| *node != from).collect();
            self.send_entries(cx, from, &others);
            self.send_digest(cx, from);
            // The first contact of a joining node announces it to all peers.
            self.updates.queue_for_all(from);
        } else {
            self.send_summary(cx, from);
        }
    }

    /// The summary of the nodes from `first` to `last`, without unconfirmed members.
    fn summary(&self, first: NodeId, last: NodeId) -> impl Iterator<Item = SummaryEntry> {
        self.set.summary(first, last).filter(|local| self.can_gossip(local.node))
    }

    /// Sends a summary of the whole set, in chunks whose ranges cover all node IDs without a gap.
    fn send_summary(&self, cx: &mut Context<'_>, peer: NodeId) {
        let mut first = FIRST;
        let mut entries = Bounded::new();
        for entry in self.summary(FIRST, LAST) {
            let node = entry.node;
            if let Err(entry) = entries.push(entry) {
                // The chunk is at capacity. Its range ends before `node`, which starts the next.
                let chunk = mem::take(&mut entries);
                let last = NodeId::from_u64(node.as_u64().saturating_sub(1));
                send_summary_chunk(cx, peer, first, last, chunk);
                first = node;
                entries = Bounded::from_first([entry]);
            }
        }
        send_summary_chunk(cx, peer, first, LAST, entries);
    }

    pub(super) fn on_summary(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        theirs: &Summary,
    ) {
        let first = theirs.first;
        let last = theirs.last;
        let ascending = theirs.entries.windows(2).all(|two| two[0].node < two[1].node);
        let within = |entry: &SummaryEntry| (first..=last).contains(&entry.node);
        // Ignore a malformed summary. `compare` relies on the order for its binary search.
        if first > last || !ascending || !theirs.entries.iter().all(within) {
            return;
        }

        let Difference { newer, wanted, unconfirmed, forgotten } = self.compare(theirs);
        self.send_entries(cx, from, &newer);
        self.request_entries(cx, from, unconfirmed);
        self.on_forgotten(cx, from, &forgotten);
        if !wanted.is_empty() {
            let nodes = Bounded::from_first(wanted.iter().copied());
            let request = Gossip::Request(Request { nodes });
            cx.send(from, ControlMessage::Gossip(request));
        }

        if let Some(session) = self.sessions.get_mut(&from)
            && !session.is_initial_sync_done
        {
            // Wait for no more entries than the set can hold, so that an endless summary cannot
            // grow `requested` without bound.
            let room = self.capacity.saturating_sub(session.requested.len());
            session.requested.extend(wanted.into_iter().take(room));
            session.has_whole_summary |= last == LAST;
        }
        self.check_initial_sync(out, from);
    }

    /// Compares a peer's summary with the local set.
    fn compare(&mut self, theirs: &Summary) -> Difference {
        let mut found = Difference::default();
        for entry in theirs.entries.iter() {
            if let Some(known) = self.forgotten.get(entry.node)
                && !is_newer_than(entry, known)
            {
                found.forgotten.push(entry.node);
                continue;
            }
            // Prefer the peer's entry to an unconfirmed one, even with an earlier incarnation.
            if self.has_later_unconfirmed(entry.node, entry.present) {
                found.wanted.push(entry.node);
                continue;
            }

            self.downtime.confirm(entry.node);
            // An unknown node compares as an empty entry.
            let local = self.set.summary_of(entry.node).unwrap_or(SummaryEntry {
                node: entry.node,
                hash: 0,
                removed: Incarnation::NONE,
                present: Incarnation::NONE,
            });
            let is_unknown = self.set.presence(entry.node).is_none();
            // Do not request a new member that the set has no capacity for.
            let refused = is_unknown && self.is_full() && entry.present > local.removed;
            if has_more(entry, &local) && !refused {
                found.wanted.push(entry.node);
            }
            if has_more(&local, entry) {
                found.newer.push(entry.node);
            }
        }

        // The peer also lacks every local entry that its summary omits.
        let is_listed =
            |node: &NodeId| theirs.entries.binary_search_by_key(node, |entry| entry.node).is_ok();
        let local = self.set.summary(theirs.first, theirs.last);
        let omitted = local.map(|local| local.node).filter(|node| !is_listed(node));
        let (newer, unconfirmed): (Vec<_>, Vec<_>) =
            omitted.partition(|node| self.can_gossip(*node));
        found.newer.extend(newer);
        found.unconfirmed = unconfirmed;
        found
    }

    pub(super) fn on_request(&mut self, cx: &mut Context<'_>, from: NodeId, request: &Request) {
        // A node that was forgotten since the summary gets an empty entry, so that the peer does
        // not wait for it forever.
        let known = |node: &NodeId| self.set.entry(*node).unwrap_or_else(|| empty_entry(*node));
        // Skip members known only from a snapshot. Otherwise two nodes that were both offline for a
        // long time could confirm stale members to each other.
        let not_restored = request.nodes.iter().filter(|node| !self.downtime.is_restored(**node));
        for delta in split_into_deltas(not_restored.map(known)) {
            cx.send(from, ControlMessage::Gossip(Gossip::Delta(delta)));
        }
    }

    /// Merges a peer's entries, and replies with this node's own where the peer is behind.
    pub(super) fn on_delta(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        delta: &Delta,
    ) {
        let mut behind = Vec::new();
        for entry in delta.entries.iter() {
            if self.on_entry(cx, out, from, entry) {
                behind.push(entry.node);
            }
            if let Some(session) = self.sessions.get_mut(&from) {
                session.requested.remove(&entry.node);
            }
        }

        self.send_entries(cx, from, &behind);
        self.check_initial_sync(out, from);
    }

    /// Completes the initial sync once the peer's whole summary and all requested entries have
    /// arrived.
    fn check_initial_sync(&mut self, out: &mut Outcomes, from: NodeId) {
        let done = |s: &super::Session| {
            !s.is_initial_sync_done && s.has_whole_summary && s.requested.is_empty()
        };
        if self.sessions.get(&from).is_some_and(done) {
            self.complete_sync(out, from);
        }
    }
}

/// The differences between a peer's summary and the local set.
#[derive(Debug, Default)]
struct Difference {
    /// Nodes for which the local entry has information that the peer lacks.
    newer: Vec<NodeId>,
    /// Nodes for which the peer's entry has information that this node lacks.
    wanted: Vec<NodeId>,
    /// Unconfirmed members that the peer does not know. They may have left long ago.
    unconfirmed: Vec<NodeId>,
    /// Members that this node has forgotten and the peer has not.
    forgotten: Vec<NodeId>,
}

/// Whether a peer's summary of a forgotten member is newer than its last known entry.
fn is_newer_than(theirs: &SummaryEntry, known: &Entry) -> bool {
    known.presence.as_ref().is_none_or(|presence| {
        theirs.removed >= presence.joined || theirs.present > presence.incarnation
    })
}

fn send_summary_chunk(
    cx: &mut Context<'_>,
    peer: NodeId,
    first: NodeId,
    last: NodeId,
    entries: Bounded<SummaryEntry, MAX_SUMMARY>,
) {
    let summary = Summary { first, last, entries };
    cx.send(peer, ControlMessage::Gossip(Gossip::Summary(summary)));
}

/// Whether `one` has information about a node that `other` lacks. A presence that `other` has
/// already removed does not count. If the hashes differ but the incarnations are equal, only the
/// full entries show which is newer, so the result is true in both directions.
fn has_more(one: &SummaryEntry, other: &SummaryEntry) -> bool {
    if one.hash == other.hash {
        return false;
    }
    let has_later_presence = one.present > other.present && one.present > other.removed;
    let is_tie = one.present == other.present && one.removed == other.removed;
    let has_later_removal =
        one.removed > other.removed && !Bug::RemovalMissesAbsentMembers.is_planted();
    has_later_removal || has_later_presence || is_tie
}

/// Splits entries into deltas that fit a control frame.
pub(crate) fn split_into_deltas(entries: impl Iterator<Item = Entry>) -> Vec<Delta> {
    let mut done = Vec::new();
    let mut chunk = Bounded::new();
    let mut bytes = 0;
    for entry in entries {
        let size = encoded_size(&entry);
        if chunk.is_full() || (bytes + size > MAX_DELTA_BYTES && !chunk.is_empty()) {
            let entries = mem::take(&mut chunk);
            done.push(Delta { entries });
            bytes = 0;
        }
        bytes += size;
        // The push cannot fail, because a full chunk was flushed above.
        let _ = chunk.push(entry);
    }
    if !chunk.is_empty() {
        done.push(Delta { entries: chunk });
    }
    done
}

fn encoded_size(entry: &Entry) -> usize {
    let size = postcard::ser_flavors::Size::default();
    // Counting bytes cannot fail.
    postcard::serialize_with_flavor(entry, size).unwrap_or(MAX_DELTA_BYTES)
}
