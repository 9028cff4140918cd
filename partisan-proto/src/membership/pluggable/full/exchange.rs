//! The exchange between two nodes: digests, summaries, requests, deltas.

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

/// The most bytes of entries in one delta, well below the limit of control frames.
const DELTA_BYTES: usize = 48 << 10;

const FIRST: NodeId = NodeId::from_u64(0);
const LAST: NodeId = NodeId::from_u64(u64::MAX);

impl Full {
    pub(super) fn send_digest(&self, cx: &mut Context<'_>, peer: NodeId) {
        let digest = Gossip::Digest(self.set.digest());
        cx.send(peer, ControlMessage::Gossip(digest));
    }

    /// Sends what is known of these nodes, in as many deltas as it takes.
    pub(super) fn send_entries(&self, cx: &mut Context<'_>, peer: NodeId, nodes: &[NodeId]) {
        if cx.routes.peer(peer).is_none() {
            return;
        }
        let known = nodes.iter().filter_map(|node| self.set.entry(*node));
        for delta in pieces(known) {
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
            // The answer to this node's digest. Either both know the same, or the peer sent all
            // that it had before this message.
            Some(session) if session.dialled && !session.greeted => {
                self.sync(out, from);
                if !equal {
                    self.send_summary(cx, from);
                }
            }
            Some(session) if !session.greeted => {
                self.answer_first(cx, from, digest);
                self.sync(out, from);
            }
            Some(_) if !equal => self.send_summary(cx, from),
            Some(_) => {}
        }
    }

    /// Answers the first digest of a peer that dialed. There is always an answer, since the peer
    /// waits for it.
    fn answer_first(&mut self, cx: &mut Context<'_>, from: NodeId, digest: Digest) {
        if digest == self.set.digest() {
            self.send_digest(cx, from);
        } else if Some(digest) == self.set.digest_of(from) {
            // The peer knows no node but itself, so there is nothing to compare.
            let all = self.summary(FIRST, LAST).map(|own| own.node);
            let others: Vec<_> = all.filter(|node| *node != from).collect();
            self.send_entries(cx, from, &others);
            self.send_digest(cx, from);
            // The first node that a newcomer meets introduces it to all.
            self.news.for_all(from);
        } else {
            self.send_summary(cx, from);
        }
    }

    /// The summary of the nodes from `first` to `last`, without unconfirmed members.
    fn summary(&self, first: NodeId, last: NodeId) -> impl Iterator<Item = SummaryEntry> {
        self.set.summary(first, last).filter(|own| self.tells_of(own.node))
    }

    /// Sends a summary of everything, in pieces that cover all identifiers without a gap.
    fn send_summary(&self, cx: &mut Context<'_>, peer: NodeId) {
        let mut first = FIRST;
        let mut entries = Bounded::new();
        for entry in self.summary(FIRST, LAST) {
            let node = entry.node;
            if let Err(entry) = entries.push(entry) {
                let full = mem::take(&mut entries);
                let last = NodeId::from_u64(node.as_u64().saturating_sub(1));
                send_piece(cx, peer, first, last, full);
                first = node;
                entries = Bounded::from_first([entry]);
            }
        }
        send_piece(cx, peer, first, LAST, entries);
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
        if first > last || !ascending || !theirs.entries.iter().all(within) {
            return;
        }
        let Difference { newer, wanted, unconfirmed, forgotten } = self.compare(theirs);
        self.send_entries(cx, from, &newer);
        self.ask(cx, from, unconfirmed);
        self.on_forgotten(cx, from, &forgotten);
        if !wanted.is_empty() {
            let nodes = Bounded::from_first(wanted.iter().copied());
            let request = Gossip::Request(Request { nodes });
            cx.send(from, ControlMessage::Gossip(request));
        }
        if let Some(session) = self.sessions.get_mut(&from)
            && !session.greeted
        {
            // Nodes beyond the capacity of the set cannot become known here, so this node does not
            // wait for them.
            let room = self.capacity.saturating_sub(session.requested.len());
            session.requested.extend(wanted.into_iter().take(room));
            session.covered |= last == LAST;
        }
        self.check_covered(out, from);
    }

    /// Compares a peer's summary with what is known here.
    fn compare(&mut self, theirs: &Summary) -> Difference {
        let mut found = Difference::default();
        for entry in theirs.entries.iter() {
            if let Some(known) = self.forgotten.get(entry.node)
                && !is_news_of(entry, known)
            {
                found.forgotten.push(entry.node);
                continue;
            }
            if self.knows_later(entry.node, entry.present) {
                found.wanted.push(entry.node);
                continue;
            }
            self.absence.confirm(entry.node);
            let own = self.set.summary_of(entry.node).unwrap_or(SummaryEntry {
                node: entry.node,
                hash: 0,
                removed: Incarnation::NONE,
                present: Incarnation::NONE,
            });
            let stranger = self.set.presence(entry.node).is_none();
            let refused = stranger && self.is_full() && entry.present > own.removed;
            if has_more(entry, &own) && !refused {
                found.wanted.push(entry.node);
            }
            if has_more(&own, entry) {
                found.newer.push(entry.node);
            }
        }
        let told = |node: &NodeId| theirs.entries.binary_search_by_key(node, |e| e.node).is_ok();
        let own = self.set.summary(theirs.first, theirs.last);
        let untold = own.map(|own| own.node).filter(|node| !told(node));
        let (newer, unconfirmed): (Vec<_>, Vec<_>) = untold.partition(|node| self.tells_of(*node));
        found.newer.extend(newer);
        found.unconfirmed = unconfirmed;
        found
    }

    pub(super) fn on_request(&mut self, cx: &mut Context<'_>, from: NodeId, request: &Request) {
        // Nodes that were forgotten since are answered too, so that the peer does not wait for
        // them.
        let known = |node: &NodeId| self.set.entry(*node).unwrap_or_else(|| empty_entry(*node));
        // Two nodes that were both away for long must not confirm outdated members to each other.
        let sure = request.nodes.iter().filter(|node| !self.absence.is_restored(**node));
        for delta in pieces(sure.map(known)) {
            cx.send(from, ControlMessage::Gossip(Gossip::Delta(delta)));
        }
    }

    pub(super) fn on_delta(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        delta: &Delta,
    ) {
        let mut behind = Vec::new();
        for entry in delta.entries.iter() {
            if self.learn(cx, out, from, entry) {
                behind.push(entry.node);
            }
            if let Some(session) = self.sessions.get_mut(&from) {
                session.requested.remove(&entry.node);
            }
        }
        self.send_entries(cx, from, &behind);
        self.check_covered(out, from);
    }

    /// After a summary, the peer's state is known as soon as everything that was asked for has
    /// arrived.
    fn check_covered(&mut self, out: &mut Outcomes, from: NodeId) {
        let done = |s: &super::Session| !s.greeted && s.covered && s.requested.is_empty();
        if self.sessions.get(&from).is_some_and(done) {
            self.sync(out, from);
        }
    }
}

/// The differences between what a peer knows and what is known here.
#[derive(Debug, Default)]
struct Difference {
    /// Nodes of which the peer lacks something.
    newer: Vec<NodeId>,
    /// Nodes of which this node lacks something.
    wanted: Vec<NodeId>,
    /// Members that the peer does not know. They may have left long ago.
    unconfirmed: Vec<NodeId>,
    /// Members that this node has forgotten and the peer has not.
    forgotten: Vec<NodeId>,
}

/// Whether a peer knows something new of a forgotten member.
fn is_news_of(told: &SummaryEntry, known: &Entry) -> bool {
    known.presence.as_ref().is_none_or(|presence| {
        told.removed >= presence.joined || told.present > presence.incarnation
    })
}

fn send_piece(
    cx: &mut Context<'_>,
    peer: NodeId,
    first: NodeId,
    last: NodeId,
    entries: Bounded<SummaryEntry, MAX_SUMMARY>,
) {
    let summary = Summary { first, last, entries };
    cx.send(peer, ControlMessage::Gossip(Gossip::Summary(summary)));
}

/// Whether `one` knows something of a node that `other` does not. A presence that the other's
/// removal covers does not count. If the hashes differ and all numbers are equal, only the entries
/// can tell, so both sides count as knowing more.
fn has_more(one: &SummaryEntry, other: &SummaryEntry) -> bool {
    if one.hash == other.hash {
        return false;
    }
    let present = one.present > other.present && one.present > other.removed;
    let same = one.present == other.present && one.removed == other.removed;
    let removed = one.removed > other.removed && !Bug::RemovalMissesAbsentMembers.is_planted();
    removed || present || same
}

/// Splits entries into deltas that fit a control frame.
pub(crate) fn pieces(entries: impl Iterator<Item = Entry>) -> Vec<Delta> {
    let mut done = Vec::new();
    let mut piece = Bounded::new();
    let mut bytes = 0;
    for entry in entries {
        let size = encoded_size(&entry);
        if piece.is_full() || (bytes + size > DELTA_BYTES && !piece.is_empty()) {
            let entries = mem::take(&mut piece);
            done.push(Delta { entries });
            bytes = 0;
        }
        bytes += size;
        // There is room, since a full piece was taken out above.
        let _ = piece.push(entry);
    }
    if !piece.is_empty() {
        done.push(Delta { entries: piece });
    }
    done
}

fn encoded_size(entry: &Entry) -> usize {
    let size = postcard::ser_flavors::Size::default();
    // Counting bytes cannot fail.
    postcard::serialize_with_flavor(entry, size).unwrap_or(DELTA_BYTES)
}
