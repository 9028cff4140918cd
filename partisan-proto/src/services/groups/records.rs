//! The replicated state: each node's record of joins and leaves, and an index of the members by
//! group.
//!
//! A *place* is a group or a cluster name. A *part* is a run of consecutive changes of one record.

use alloc::vec::Vec;
use core::hash::Hasher;
use core::ops::Bound::{Excluded, Included, Unbounded};

use super::messages::{expiry_entry, is_gossip_name, values_name};
use super::notice::Notice;
use super::{Place, RecordChange, RecordPart, RecordState, ServerRun};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessId, ProcessName, Serial};
use crate::wire::StableHasher;

/// How long a heartbeat may stand still before its node is declared dead. Heartbeats spread by
/// gossip, which takes a minute in large clusters.
const MAX_SILENCE: Duration = Duration::from_secs(180);
/// How long the tombstones of leaves and of dead nodes are kept. A replica that has missed an expired
/// leave, because its machine was suspended, needs a [snapshot](super::replication).
pub(super) const TOMBSTONE_TTL: Duration = Duration::from_secs(600);
/// How long a leave is kept for a snapshot that is still being sent.
const MAX_TOMBSTONE_TTL: Duration = Duration::from_secs(3_600);
/// For how long a departure counts as recent. It exceeds [`MAX_SILENCE`], and is twice the default `cache.age`.
pub(super) const DEPARTED_TTL: Duration = Duration::from_secs(240);
/// The maximum number of changes in one message.
pub(super) const MAX_CHANGES: usize = 1024;
/// The maximum number of records that a server keeps, those of dead nodes included.
pub(super) const MAX_RECORDS: usize = 1 << 16;
/// A greater term counts as corrupt, because its server would have no room left to supersede it.
const MAX_TERM: u64 = u64::MAX - (1 << 40);

/// The records of all nodes.
#[derive(Debug, Default)]
pub(super) struct Records {
    by_node: OrderedMap<NodeId, Record>,
    /// The current members, each with the version at which it joined.
    joined: OrderedMap<(Place, ProcessId), u64>,
    has_old_heartbeats: bool,
}

/// The record of one node.
#[derive(Debug)]
pub(super) struct Record {
    state: RecordState,
    /// The joins that are still in effect and the tombstones of leaves, by version. After a rewind, the joins
    /// above the record's version wait for the snapshot to confirm them.
    changes: OrderedMap<u64, (RecordChange, Instant)>,
    /// The version of the newest tombstone that has expired, here or at the source of a snapshot.
    expired_version: u64,
    /// When the heartbeat last grew, or when the node was declared dead.
    heartbeat_at: Instant,
    /// The highest heartbeat that has come from the node itself, or has revived it.
    proven_beat: u64,
    /// What [`Records::can_gossip`] said before a death cleared the changes.
    could_gossip: bool,
    /// Whether the node was declared dead. Its heartbeat is kept, so that stale gossip cannot
    /// revive it.
    is_dead: bool,
    /// Whether other servers must verify that death before they believe it.
    is_unconfirmed: bool,
    /// Whether the node has stopped or left on purpose since its last heartbeat. This is known only
    /// for nodes in the roster.
    has_left: bool,
}

/// A process joined or left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) place: Place,
    pub(super) process: ProcessId,
    pub(super) joined: bool,
}

/// The result of applying a part of a record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) changes: Vec<Change>,
    /// Whether the part could not be applied because earlier changes are missing.
    pub(super) is_behind: bool,
}

impl Record {
    const fn new(state: RecordState, now: Instant) -> Self {
        let changes = OrderedMap::new();
        Self {
            state,
            changes,
            expired_version: 0,
            heartbeat_at: now,
            proven_beat: 0,
            could_gossip: false,
            is_dead: false,
            is_unconfirmed: false,
            has_left: false,
        }
    }

    pub(super) const fn state(&self) -> RecordState {
        self.state
    }

    pub(super) const fn expired_version(&self) -> u64 {
        self.expired_version
    }

    /// The first `room` changes after a version. If more follow, it claims only the version of its last change.
    pub(super) fn page(&self, after: u64, room: usize) -> RecordPart {
        let mut later = self.between(after, self.state.version);
        let changes = later.by_ref().take(room).map(|(number, change)| (number, change.clone()));
        let mut changes: Vec<_> = changes.collect();

        let mut state = self.state;
        if later.next().is_some() {
            state.version = changes.last().map_or(after, |(last, _)| *last);
        }
        if after < self.expired_version {
            changes.insert(0, expiry_entry(self.expired_version));
        }
        RecordPart { state, after, anew: false, changes }
    }

    /// The changes after one version, up to and including another.
    fn between(&self, after: u64, last: u64) -> impl Iterator<Item = (u64, &RecordChange)> {
        let range = (after < last).then(|| self.changes.range((Excluded(after), Included(last))));
        range.into_iter().flatten().map(|(number, (change, _))| (*number, change))
    }

    /// Goes back to version zero, but keeps the members, so that followers hear nothing about those that stay.
    fn rewind(&mut self) {
        self.state.version = 0;
        self.expired_version = 0;
        self.changes.retain(|_, (change, _)| change.joined);
    }

    fn process(&self, serial: Serial) -> ProcessId {
        ProcessId { node: self.state.node, birth: self.state.server.birth, serial }
    }
}

impl Records {
    /// The least identifier, with which each range of members begins.
    pub(super) const FIRST: ProcessId =
        ProcessId { node: NodeId::from_u64(0), birth: Incarnation(0), serial: Serial(0) };

    /// Begins the record of this node.
    pub(super) fn begin(&mut self, now: Instant, own: RecordState) {
        self.by_node.insert(own.node, Record::new(own, now));
    }

    /// Adds a change to the record of this node. Returns `false` if it would change nothing.
    pub(super) fn change(&mut self, now: Instant, change: &Change) -> bool {
        let Change { place, process, joined } = change;
        let key = (place.clone(), *process);
        let Some(record) = self.by_node.get_mut(&process.node) else { return false };
        if self.joined.contains_key(&key) == *joined {
            return false;
        }

        record.state.version += 1;
        let version = record.state.version;
        let serial = process.serial;
        let change = RecordChange { place: place.clone(), process: serial, joined: *joined };
        Self::apply_change(&mut self.joined, record, (version, change), now);
        true
    }

    /// Records a join even if the process is already a member. Returns the version of the new
    /// change, which replaces the earlier one.
    pub(super) fn renew(&mut self, now: Instant, place: Place, process: ProcessId) -> u64 {
        let Some(record) = self.by_node.get_mut(&process.node) else { return 0 };
        record.state.version += 1;
        let change = RecordChange { place, process: process.serial, joined: true };
        Self::apply_change(&mut self.joined, record, (record.state.version, change), now);
        record.state.version
    }

    /// Applies a change to a record and to the index. Returns it if the membership has changed.
    fn apply_change(
        joined: &mut OrderedMap<(Place, ProcessId), u64>,
        record: &mut Record,
        (version, change): (u64, RecordChange),
        now: Instant,
    ) -> Option<Change> {
        let process = record.process(change.process);
        let key = (change.place.clone(), process);
        // After a rewind, the replica may know a later join of this member already.
        if joined.get(&key).is_some_and(|later| *later > version) {
            let is_tombstone = !change.joined;
            record.changes.extend(is_tombstone.then_some((version, (change, now))));
            return None;
        }
        let before = match change.joined {
            true => joined.insert(key, version),
            false => joined.remove(&key),
        };

        // The new change supersedes the member's earlier join.
        before.and_then(|before| record.changes.remove(&before));
        let applied = Change { place: change.place.clone(), process, joined: change.joined };
        record.changes.insert(version, (change, now));
        (before.is_some() != applied.joined).then_some(applied)
    }

    /// Whether a record with this state may be stored: its term is plausible, and it fits within
    /// [`MAX_RECORDS`].
    pub(super) fn can_keep(&self, state: &RecordState) -> bool {
        state.server.term <= MAX_TERM
            && (self.by_node.len() < MAX_RECORDS || self.by_node.contains_key(&state.node))
    }

    /// Applies a part of another node's record.
    pub(super) fn apply(&mut self, now: Instant, part: RecordPart) -> Outcome {
        let state = part.state;
        let mut outcome = Outcome::default();

        let known = self.by_node.get(&state.node).map(|record| record.state.server);
        // A message from before a restart may arrive after those of the new server.
        if known.is_some_and(|known| known > state.server) || !self.can_keep(&state) {
            return outcome;
        }
        // A server that is new or has restarted begins with an empty record.
        if known != Some(state.server) {
            outcome.changes = self.clear(state.node);
            let beginning = RecordState { version: 0, ..state };
            self.by_node.insert(state.node, Record::new(beginning, now));
        }

        let Some(record) = self.by_node.get_mut(&state.node) else { return outcome };
        if state.beat > record.state.beat {
            record.state.beat = state.beat;
            record.heartbeat_at = now;
            if core::mem::take(&mut record.is_dead) {
                record.proven_beat = state.beat;
            }
            record.has_left = false;
        }
        // Without a higher heartbeat, this part was still in flight when the node was declared
        // dead.
        if record.is_dead {
            return outcome;
        }

        let is_ahead = state.version > record.state.version;
        if is_ahead && part.anew && part.after > 0 {
            record.rewind();
        }
        // This part has overtaken an earlier one, or that one was lost.
        if part.after > record.state.version {
            outcome.is_behind = true;
            return outcome;
        }

        let skipped = part.expired_version().min(state.version);
        if skipped > record.state.version {
            record.expired_version = skipped;
        }
        outcome.changes.extend(Self::drop_omitted(&mut self.joined, record, &part));
        for (version, change) in part.changes {
            if version > record.state.version && version <= state.version {
                record.state.version = version;
                let applied = Self::apply_change(&mut self.joined, record, (version, change), now);
                outcome.changes.extend(applied);
            }
        }
        record.state.version = record.state.version.max(state.version);
        outcome
    }

    /// Removes the members whose joins a part covers but omits. They have left, and the tombstone may have expired.
    fn drop_omitted(
        joined: &mut OrderedMap<(Place, ProcessId), u64>,
        record: &mut Record,
        part: &RecordPart,
    ) -> Vec<Change> {
        let is_omitted = |&(version, change): &(u64, &RecordChange)| {
            change.joined
                && part.changes.binary_search_by_key(&version, |(listed, _)| *listed).is_err()
                // This marker never leaves. It only moves to a later version.
                && change.place != values_name(part.state.node)
        };
        let omitted = record.between(part.after, part.state.version).filter(is_omitted);
        let omitted = Vec::from_iter(omitted.map(|(version, _)| version));

        let left = omitted.into_iter().filter_map(|version| {
            let (RecordChange { place, process, .. }, _) = record.changes.remove(&version)?;
            let process = record.process(process);
            joined.remove(&(place.clone(), process));
            Some(Change { place, process, joined: false })
        });
        left.collect()
    }

    /// Removes the processes of a node from all groups, and what is known of its record.
    fn clear(&mut self, node: NodeId) -> Vec<Change> {
        let Some(record) = self.by_node.get_mut(&node) else { return Vec::new() };
        record.state.version = 0;
        record.expired_version = 0;
        let changes = core::mem::take(&mut record.changes);
        let birth = record.state.server.birth;
        let joined = changes.into_values().map(|(change, _)| change).filter(|it| it.joined);
        let left = joined.map(|RecordChange { place, process: serial, .. }| {
            let process = ProcessId { node, birth, serial };
            self.joined.remove(&(place.clone(), process));
            Change { place, process, joined: false }
        });
        left.collect()
    }

    /// Marks a node as dead, unless its heartbeat is higher than the one in `lost`. Returns the
    /// resulting leaves.
    pub(super) fn mark_dead(&mut self, now: Instant, lost: &RecordState) -> Vec<Change> {
        if !self.can_keep(lost) {
            return Vec::new();
        }

        let beginning = RecordState { version: 0, ..*lost };
        // The notice may overtake the node's record, so even an unknown node gets a tombstone.
        let record = self.by_node.entry(lost.node);
        let record = record.or_insert_with(|| Record::new(beginning, now));
        // A second notice may have a higher heartbeat. The tombstone takes it, because gossip with that
        // heartbeat may still be in flight.
        if !is_no_fresher(&record.state, lost) {
            return Vec::new();
        }

        let can_gossip = self.can_gossip(lost.node);
        let left = self.clear(lost.node);
        if let Some(record) = self.by_node.get_mut(&lost.node) {
            record.could_gossip =
                (can_gossip || record.could_gossip) && record.state.server == lost.server;
            record.state = beginning;
            if !core::mem::replace(&mut record.is_dead, true) {
                record.heartbeat_at = now;
            }
            record.is_unconfirmed = false;
            record.has_left |= Notice::from_wire(*lost).is_farewell();
        }
        left
    }

    /// When a server was declared dead, if this state of it would revive it.
    pub(super) fn died_at(&self, state: &RecordState) -> Option<Instant> {
        let record = self.by_node.get(&state.node)?;
        let is_higher = record.state.server == state.server && record.state.beat < state.beat;
        (record.is_dead && is_higher).then_some(record.heartbeat_at)
    }

    /// Makes later notices of this node's death unconfirmed, so that their receivers verify it.
    pub(super) fn mark_unconfirmed(&mut self, node: NodeId) {
        if let Some(record) = self.by_node.get_mut(&node) {
            record.is_unconfirmed = true;
        }
    }

    /// Like [`Records::mark_unconfirmed`], for all deaths within the last `span`, except farewells.
    pub(super) fn mark_recent_unconfirmed(&mut self, now: Instant, span: Duration) {
        for record in self.by_node.values_mut().filter(|it| it.is_dead && !it.has_left) {
            record.is_unconfirmed |= now.since(record.heartbeat_at) <= span;
        }
    }

    /// The last states of the dead nodes that a broadcast cache or an isolated node may still show as alive.
    pub(super) fn recently_departed(
        &self,
        now: Instant,
        with_unconfirmed: bool,
    ) -> Vec<RecordState> {
        let is_recent = |it: &&Record| it.is_dead && now.since(it.heartbeat_at) <= DEPARTED_TTL;
        let recent = self.by_node.values().filter(is_recent);
        recent.filter(|it| with_unconfirmed || !it.is_unconfirmed).map(|it| it.state).collect()
    }

    /// Makes the death of the server in this state a [farewell](Notice::Farewell), unless it proves to be alive.
    pub(super) fn mark_left(&mut self, state: &RecordState) {
        if let Some(record) = self.by_node.get_mut(&state.node) {
            record.has_left |=
                record.state.server == state.server && record.state.beat <= state.beat;
        }
    }

    /// Ends a run that has said farewell, if `next` is from a later one. Returns the resulting leaves.
    pub(super) fn end_if_left(&mut self, now: Instant, next: &RecordState) -> Vec<Change> {
        let record = self.by_node.get(&next.node).filter(|it| it.has_left);
        match record.map(|it| it.state).filter(|state| state.server < next.server) {
            Some(state) => self.mark_dead(now, &state),
            None => Vec::new(),
        }
    }

    /// The notice of a node's death at this state.
    pub(super) fn notice(&self, state: RecordState) -> Notice {
        let has_left = self.by_node.get(&state.node).is_some_and(|record| record.has_left);
        if has_left { Notice::Farewell(state) } else { Notice::from_wire(state) }
    }

    /// Whether a group server that has just lost a membership has given it up itself.
    pub(super) fn has_ended_gracefully(&self, server: ProcessId) -> bool {
        self.by_node.get(&server.node).is_some_and(|record| {
            let ServerRun { birth, serial, .. } = record.state.server;
            (birth, serial) == (server.birth, server.serial) && (!record.is_dead || record.has_left)
        })
    }

    /// The live nodes whose heartbeats have stood still for a third of [`MAX_SILENCE`].
    pub(super) fn overdue(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let live = self.by_node.values().filter(|record| !record.is_dead);
        live.filter(move |record| now.since(record.heartbeat_at) > MAX_SILENCE / 3)
            .map(|record| record.state.node)
    }

    /// The dead nodes in another server's list, except those for which it has a higher heartbeat.
    pub(super) fn dead_among(&self, theirs: &[RecordState]) -> Vec<Notice> {
        let lost = theirs.iter().filter_map(|known| {
            let record = self.by_node.get(&known.node).filter(|record| record.is_dead)?;
            let notice = if record.is_unconfirmed {
                Notice::Unwitnessed(record.state)
            } else {
                self.notice(record.state)
            };
            is_no_fresher(known, &record.state).then_some(notice)
        });
        lost.collect()
    }

    /// Expires old tombstones, and marks the nodes as dead that have been silent for too long. `needed` has, for
    /// some records, the version after which a snapshot still needs the tombstones.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        me: NodeId,
        needed: &OrderedMap<NodeId, u64>,
    ) -> Vec<Change> {
        let silent = |record: &&Record| {
            !record.is_dead
                && record.state.node != me
                && now.since(record.heartbeat_at) > MAX_SILENCE
        };
        let silent: Vec<_> =
            self.by_node.values().filter(silent).map(|record| record.state).collect();
        let left = silent.iter().flat_map(|state| self.mark_dead(now, state)).collect();

        self.by_node
            .retain(|_, record| !record.is_dead || now.since(record.heartbeat_at) <= TOMBSTONE_TTL);
        for record in self.by_node.values_mut() {
            let expired_version = &mut record.expired_version;
            let needed_after = needed.get(&record.state.node).copied().unwrap_or(u64::MAX);
            record.changes.retain(|number, (change, at)| {
                let ttl = if *number > needed_after { MAX_TOMBSTONE_TTL } else { TOMBSTONE_TTL };
                let keep = change.joined || now.since(*at) <= ttl;
                if !keep {
                    *expired_version = (*expired_version).max(*number);
                }
                keep
            });
        }
        left
    }

    /// The state of a record, unless the node is dead.
    pub(super) fn state(&self, node: NodeId) -> Option<RecordState> {
        self.by_node.get(&node).filter(|record| !record.is_dead).map(|record| record.state)
    }

    /// Like [`Records::state`], unless the heartbeat has grown at or after this time.
    pub(super) fn state_from_before(&self, node: NodeId, at: Instant) -> Option<RecordState> {
        self.by_node.get(&node).filter(|it| !it.is_dead && it.heartbeat_at < at).map(|it| it.state)
    }

    /// Whether a node is not declared dead, and its heartbeat is still the one in this state.
    pub(super) fn is_still_at(&self, earlier: &RecordState) -> bool {
        let state = self.state(earlier.node);
        state.is_some_and(|state| (state.server, state.beat) == (earlier.server, earlier.beat))
    }

    /// Takes the heartbeat from a challenge, which is no sign of life. Gossip with that heartbeat
    /// then revives nobody. A verdict becomes unconfirmed, or others would believe it before the node can answer.
    pub(super) fn adopt_heartbeat(&mut self, challenged: &RecordState) {
        if let Some(record) = self.by_node.get_mut(&challenged.node)
            && record.state.server == challenged.server
            && record.state.beat < challenged.beat
            && !(record.is_dead && record.has_left)
        {
            record.state.beat = challenged.beat;
            record.is_unconfirmed |= record.is_dead;
        }
    }

    pub(super) fn on_direct_heartbeat(&mut self, state: &RecordState) {
        if let Some(record) = self.by_node.get_mut(&state.node)
            && record.state.server == state.server
        {
            record.proven_beat = record.proven_beat.max(state.beat);
        }
    }

    /// Whether the author of a death notice has missed a sign of life, so that it was probably cut off. After
    /// a real death, a neighbor that knows the last heartbeat sends a notice too.
    pub(super) fn is_outdated(&self, lost: &RecordState) -> bool {
        self.by_node.get(&lost.node).is_some_and(|record| lost.beat < record.proven_beat)
    }

    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|record| record.is_dead)
    }

    /// Whether the replica has a higher heartbeat or a newer server than `state`, even if the node
    /// is dead.
    pub(super) fn has_fresher(&self, state: &RecordState) -> bool {
        self.by_node.get(&state.node).is_some_and(|it| !is_no_fresher(&it.state, state))
    }

    /// Whether a node's server has announced that it gossips the values of others. Each does so in
    /// the first change of its record, so this is false only until that has arrived.
    pub(super) fn can_gossip(&self, node: NodeId) -> bool {
        let Some(record) = self.by_node.get(&node).filter(|it| !it.is_dead) else { return false };
        record.could_gossip
            || record.changes.get(&1).is_some_and(|(first, _)| {
                first.process == record.state.server.serial && is_gossip_name(&first.place)
            })
    }

    /// Whether the record of a node fits into one message.
    pub(super) fn is_short(&self, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|record| record.changes.len() < MAX_CHANGES)
    }

    /// Raises this server's term if `other` would hide its record. That state comes from an earlier
    /// run, or is corrupt. Returns whether the term was raised.
    pub(super) fn supersede(&mut self, other: &RecordState) -> bool {
        match self.by_node.get_mut(&other.node).map(|record| &mut record.state) {
            Some(own) if other.server.term <= MAX_TERM && is_newer(other, own) => {
                own.server.term = other.server.term + 1;
                true
            }
            _ => false,
        }
    }

    /// Raises this node's heartbeat.
    pub(super) fn raise_heartbeat(&mut self, now: Instant, me: NodeId) {
        if let Some(record) = self.by_node.get_mut(&me) {
            record.state.beat += 1;
            record.heartbeat_at = now;
        }
    }

    /// The state of each live node's record, sorted by node.
    pub(super) fn states(&self) -> impl Iterator<Item = RecordState> + Clone {
        self.live().map(Record::state)
    }

    /// The record of each live node, sorted by node.
    pub(super) fn live(&self) -> impl Iterator<Item = &Record> + Clone {
        self.by_node.values().filter(|record| !record.is_dead)
    }

    /// A hash of the servers in [`Records::states`], which is the same on every machine.
    pub(super) fn roster(&self) -> u64 {
        let mut hasher = StableHasher::default();
        for RecordState { node, server, .. } in self.states() {
            let numbers = [node.as_u64(), server.term, server.birth.0, server.serial.0];
            numbers.iter().for_each(|number| hasher.write_u64(*number));
        }
        hasher.finish()
    }

    /// Like [`Records::roster`], but it also covers the versions.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = StableHasher::default();
        hasher.write_u64(self.roster());
        self.states().for_each(|state| hasher.write_u64(state.version));
        hasher.finish()
    }

    /// Treats all live nodes as if their heartbeats had just grown, because another server has seen that.
    pub(super) fn vouch_for_all(&mut self, now: Instant) {
        let live = self.by_node.values_mut().filter(|record| !record.is_dead);
        live.for_each(|record| record.heartbeat_at = now);
        self.has_old_heartbeats = true;
    }

    /// Whether another server has ever vouched for the records, so that their heartbeats may be old.
    pub(super) const fn has_old_heartbeats(&self) -> bool {
        self.has_old_heartbeats
    }

    /// The live successors of a node on the ring of node identifiers.
    pub(super) fn successors(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let ring =
            self.by_node.range((Excluded(node), Unbounded)).chain(self.by_node.range(..node));
        ring.filter(|(_, record)| !record.is_dead).map(|(other, _)| *other)
    }

    /// Whether another server knows more than this one about any node.
    pub(super) fn is_behind(&self, theirs: &[RecordState]) -> bool {
        let own = |node| self.by_node.get(&node).map(|record| &record.state);
        theirs.iter().any(|known| own(known.node).is_none_or(|own| is_newer(known, own)))
    }

    /// Whether another server knows a change that this one does not.
    pub(super) fn lacks_changes(&self, theirs: &[RecordState]) -> bool {
        theirs.iter().filter(|known| known.version > 0).any(|known| {
            let own = self.state(known.node);
            own.is_none_or(|own| (own.server, own.version) < (known.server, known.version))
        })
    }

    /// Whether the replica of a live node has not reached the version in this state.
    pub(super) fn lags_behind(&self, state: &RecordState) -> bool {
        self.state(state.node)
            .is_some_and(|it| it.server == state.server && it.version < state.version)
    }

    /// The changes of this node after a version, for a broadcast. If that takes a snapshot of several pages, it is
    /// only the state, and each replica fetches what it lacks.
    pub(super) fn since(&self, me: NodeId, version: u64) -> Option<RecordPart> {
        let record = self.by_node.get(&me)?;
        if version >= record.expired_version {
            return Some(record.page(version, MAX_CHANGES));
        }
        let snapshot = RecordPart { anew: version > 0, ..record.page(0, MAX_CHANGES) };
        let is_whole = snapshot.state == record.state;
        Some(if is_whole { snapshot } else { RecordPart::empty(record.state) })
    }

    /// The processes that joined a place, by their identifiers.
    pub(super) fn at(&self, place: &Place) -> impl Iterator<Item = ProcessId> + Clone {
        self.from(place, Self::FIRST)
    }

    /// Like [`Records::at`], from this identifier on.
    pub(super) fn from(
        &self,
        place: &Place,
        first: ProcessId,
    ) -> impl Iterator<Item = ProcessId> + Clone {
        let entries = self.joined.range((place.clone(), first)..).map(|(entry, _)| entry);
        entries.take_while(move |(other, _)| other == place).map(|(_, process)| *process)
    }

    /// Like [`Records::at`], of one node.
    pub(super) fn on_node(
        &self,
        place: &Place,
        node: NodeId,
    ) -> impl Iterator<Item = ProcessId> + Clone {
        let from = self.from(place, ProcessId { node, ..Self::FIRST });
        from.take_while(move |process| process.node == node)
    }

    /// The number of the change by which a process joined, if it is in the place.
    pub(super) fn joined_at(&self, place: Place, process: ProcessId) -> Option<u64> {
        self.joined.get(&(place, process)).copied()
    }

    /// The process that holds an announcement on a node, and the version at which it registered
    /// that name.
    pub(super) fn announced(&self, node: NodeId, name: &Place) -> Option<(ProcessId, u64)> {
        let process = self.on_node(name, node).next()?;
        Some((process, self.joined_at(name.clone(), process)?))
    }

    /// The processes of a group: first those of this node, then the others.
    pub(super) fn processes(&self, me: NodeId, group: ProcessName) -> Vec<ProcessId> {
        let all = self.at(&Place::Group(group)).collect::<Vec<_>>().into_iter();
        let (mut here, there): (Vec<_>, Vec<_>) = all.partition(|process| process.node == me);
        here.extend(there);
        here
    }
}

/// Whether `state` has neither a newer server nor a higher heartbeat than `than`.
pub(super) fn is_no_fresher(state: &RecordState, than: &RecordState) -> bool {
    (state.server, state.beat) <= (than.server, than.beat)
}

/// Whether `one` has anything that `other` lacks: a later run of the server, or within one run a
/// higher version or heartbeat. So each of two states can be newer than the other.
pub(super) fn is_newer(one: &RecordState, other: &RecordState) -> bool {
    let key = |state: &RecordState| (state.server, state.version, state.beat);
    match one.server == other.server {
        true => one.version > other.version || one.beat > other.beat,
        false => key(one) > key(other),
    }
}
