//! What a node knows of all groups: the record of each node, and the processes of each group.

use alloc::vec::Vec;
use core::hash::Hasher;
use core::ops::Bound::{Excluded, Unbounded};

use super::news::is_passes_on_name;
use super::{Place, RecordChange, RecordPart, RecordState, ServerRun};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessId, ProcessName, Serial};
use crate::wire::StableHasher;

/// How long a server may be silent. Its signs of life pass from neighbor to neighbor, which takes a
/// minute in large clusters.
const MAX_SILENCE: Duration = Duration::from_secs(180);
/// How long records keep that a process left. A server that has missed that for as long has lost the
/// record before.
const KEEP_LEFT: Duration = Duration::from_secs(600);
/// The most changes in one message.
pub(super) const MAX_CHANGES: usize = 1024;
/// The most records that a server keeps, those of lost nodes included.
pub(super) const MAX_RECORDS: usize = 1 << 16;
/// A greater term is damaged. Its server would have no numbers left to outdo it.
const MAX_TERM: u64 = u64::MAX - (1 << 40);

/// The records of all nodes.
#[derive(Debug, Default)]
pub(super) struct Records {
    by_node: OrderedMap<NodeId, Record>,
    /// The processes in groups, with the number of the change by which each joined.
    joined: OrderedMap<(Place, ProcessId), u64>,
}

/// The record of one node.
#[derive(Debug)]
struct Record {
    state: RecordState,
    /// The changes that count, and that a process left, by number.
    changes: OrderedMap<u64, (RecordChange, Instant)>,
    /// The last change that was removed because of its age.
    forgotten: u64,
    /// When the beat last grew.
    heard: Instant,
    /// Whether the node was lost. Its beat is kept, so that old news do not bring it back.
    lost: bool,
}

/// A process joined or left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) place: Place,
    pub(super) process: ProcessId,
    pub(super) joined: bool,
}

/// What follows from news.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) changes: Vec<Change>,
    /// Whether changes are missing that came before.
    pub(super) behind: bool,
}

impl Record {
    const fn new(state: RecordState, now: Instant) -> Self {
        let changes = OrderedMap::new();
        Self { state, changes, forgotten: 0, heard: now, lost: false }
    }

    /// The changes that follow after a version, at most as many as `room`.
    fn part(&self, known: Option<&RecordState>, room: usize) -> RecordPart {
        let known = known.filter(|known| known.server == self.state.server);
        let version = known.map_or(0, |known| known.version);
        let anew = version > 0 && version < self.forgotten;
        let after = if anew { 0 } else { version };
        let later = after.checked_add(1).into_iter().flat_map(|next| self.changes.range(next..));
        let changes: Vec<_> =
            later.take(room).map(|(number, (change, _))| (*number, change.clone())).collect();
        let mut state = self.state;
        if let Some((last, _)) = changes.last().filter(|_| changes.len() == room) {
            state.version = *last;
        }
        RecordPart { state, after, anew, changes }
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

    /// Adds a change to the record of this node, unless it changes nothing.
    pub(super) fn change(&mut self, now: Instant, change: &Change) -> bool {
        let Change { place, process, joined } = change;
        let key = (place.clone(), *process);
        let Some(record) = self.by_node.get_mut(&process.node) else { return false };
        if self.joined.contains_key(&key) == *joined {
            return false;
        }
        record.state.version += 1;
        let (version, serial) = (record.state.version, process.serial);
        let change = RecordChange { place: place.clone(), process: serial, joined: *joined };
        Self::enter(&mut self.joined, record, (version, change), now);
        true
    }

    /// Lets a process of this node join a place, also if it is there already. Returns the number of
    /// the change, which replaces the earlier one in the record.
    pub(super) fn renew(&mut self, now: Instant, place: Place, process: ProcessId) -> u64 {
        let Some(record) = self.by_node.get_mut(&process.node) else { return 0 };
        record.state.version += 1;
        let change = RecordChange { place, process: process.serial, joined: true };
        Self::enter(&mut self.joined, record, (record.state.version, change), now);
        record.state.version
    }

    /// Enters a change into a record and its group.
    fn enter(
        joined: &mut OrderedMap<(Place, ProcessId), u64>,
        record: &mut Record,
        (version, change): (u64, RecordChange),
        now: Instant,
    ) -> Option<Change> {
        let RecordState { node, server: ServerRun { birth, .. }, .. } = record.state;
        let process = ProcessId { node, birth, serial: change.process };
        let key = (change.place.clone(), process);
        let before = match change.joined {
            true => joined.insert(key, version),
            false => joined.remove(&key),
        };
        before.and_then(|before| record.changes.remove(&before));
        let told = Change { place: change.place.clone(), process, joined: change.joined };
        record.changes.insert(version, (change, now));
        (before.is_some() != told.joined).then_some(told)
    }

    /// Whether a state is within the bounds.
    pub(super) fn can_keep(&self, state: &RecordState) -> bool {
        state.server.term <= MAX_TERM
            && (self.by_node.len() < MAX_RECORDS || self.by_node.contains_key(&state.node))
    }

    /// Takes a part of the record of another node.
    pub(super) fn take(&mut self, now: Instant, part: RecordPart) -> Outcome {
        let RecordPart { state, after, anew, changes } = part;
        let mut outcome = Outcome::default();
        let known = self.by_node.get(&state.node).map(|record| record.state.server);
        if known.is_some_and(|known| known > state.server) || !self.can_keep(&state) {
            return outcome;
        }
        if known != Some(state.server) {
            outcome.changes = self.clear(state.node);
            let beginning = RecordState { version: 0, ..state };
            self.by_node.insert(state.node, Record::new(beginning, now));
        }
        let Some(record) = self.by_node.get_mut(&state.node) else { return outcome };
        if state.beat > record.state.beat {
            (record.state.beat, record.heard, record.lost) = (state.beat, now, false);
        }
        if record.lost {
            return outcome;
        }
        if anew && state.version > record.state.version {
            outcome.changes.extend(self.clear(state.node));
        }
        let Some(record) = self.by_node.get_mut(&state.node) else { return outcome };
        if after > record.state.version {
            outcome.behind = true;
            return outcome;
        }
        for (version, change) in changes {
            if version > record.state.version && version <= state.version {
                record.state.version = version;
                let told = Self::enter(&mut self.joined, record, (version, change), now);
                outcome.changes.extend(told);
            }
        }
        record.state.version = record.state.version.max(state.version);
        outcome
    }

    /// Removes the processes of a node from all groups, and what is known of its record.
    fn clear(&mut self, node: NodeId) -> Vec<Change> {
        let Some(record) = self.by_node.get_mut(&node) else { return Vec::new() };
        (record.state.version, record.forgotten) = (0, 0);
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

    /// Gives up a node, unless its server has shown more life than this.
    pub(super) fn lose(&mut self, now: Instant, lost: &RecordState) -> Vec<Change> {
        if !self.can_keep(lost) {
            return Vec::new();
        }
        let beginning = RecordState { version: 0, ..*lost };
        let record = self.by_node.entry(lost.node);
        let record = record.or_insert_with(|| Record::new(beginning, now));
        if record.lost || !shows_no_more_life(&record.state, lost) {
            return Vec::new();
        }
        let left = self.clear(lost.node);
        if let Some(record) = self.by_node.get_mut(&lost.node) {
            (record.state, record.lost) = (beginning, true);
        }
        left
    }

    /// The nodes among these that were lost, as far as the list shows no newer life of them.
    pub(super) fn lost_among(&self, theirs: &[RecordState]) -> Vec<RecordState> {
        let lost = theirs.iter().filter_map(|known| {
            let record = self.by_node.get(&known.node).filter(|record| record.lost)?;
            shows_no_more_life(known, &record.state).then_some(record.state)
        });
        lost.collect()
    }

    /// Removes what is too old, and gives up the nodes that were silent for too long.
    pub(super) fn tidy(&mut self, now: Instant, me: NodeId) -> Vec<Change> {
        let silent = |record: &&Record| {
            !record.lost && record.state.node != me && now.since(record.heard) > MAX_SILENCE
        };
        let silent: Vec<_> =
            self.by_node.values().filter(silent).map(|record| record.state).collect();
        let left = silent.iter().flat_map(|state| self.lose(now, state)).collect();
        self.by_node.retain(|_, record| !record.lost || now.since(record.heard) <= KEEP_LEFT);
        for record in self.by_node.values_mut() {
            let forgotten = &mut record.forgotten;
            record.changes.retain(|number, (change, at)| {
                let keep = change.joined || now.since(*at) <= KEEP_LEFT;
                if !keep {
                    *forgotten = (*forgotten).max(*number);
                }
                keep
            });
        }
        left
    }

    /// The state of a record, unless the node was lost.
    pub(super) fn state(&self, node: NodeId) -> Option<RecordState> {
        self.by_node.get(&node).filter(|record| !record.lost).map(|record| record.state)
    }

    /// Whether the record of a node, lost or not, shows more life of its server than this state.
    pub(super) fn shows_more_life(&self, state: &RecordState) -> bool {
        self.by_node.get(&state.node).is_some_and(|it| !shows_no_more_life(&it.state, state))
    }

    /// Whether the server of a node is known to pass on the values of others, as those since 0.1.3 do.
    pub(super) fn passes_on(&self, node: NodeId) -> bool {
        let Some(record) = self.by_node.get(&node) else { return false };
        record.changes.get(&1).is_some_and(|(first, _)| {
            first.process == record.state.server.serial && is_passes_on_name(&first.place)
        })
    }

    /// Whether the record of a node fits into one message.
    pub(super) fn is_short(&self, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|record| record.changes.len() < MAX_CHANGES)
    }

    /// Raises the term of this node's server above that of a state that would hide its record: one of an
    /// earlier run, or a damaged one. Returns whether that was necessary.
    pub(super) fn outdo(&mut self, other: &RecordState) -> bool {
        match self.by_node.get_mut(&other.node).map(|record| &mut record.state) {
            Some(own) if other.server.term <= MAX_TERM && is_newer(other, own) => {
                own.server.term = other.server.term + 1;
                true
            }
            _ => false,
        }
    }

    /// Counts a sign of life of this node.
    pub(super) fn beat(&mut self, now: Instant, me: NodeId) {
        if let Some(record) = self.by_node.get_mut(&me) {
            record.state.beat += 1;
            record.heard = now;
        }
    }

    /// How much is known of each node.
    pub(super) fn states(&self) -> impl Iterator<Item = RecordState> + Clone {
        self.by_node.values().filter(|record| !record.lost).map(|record| record.state)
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

    /// The other nodes that are not lost, in a ring that begins after this one.
    pub(super) fn after(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let ring =
            self.by_node.range((Excluded(node), Unbounded)).chain(self.by_node.range(..node));
        ring.filter(|(_, record)| !record.lost).map(|(other, _)| *other)
    }

    /// What another server lacks: of all nodes, or only of those that it lists, sorted by node.
    /// Returns whether there is more than fits into one message.
    pub(super) fn newer(&self, theirs: &[RecordState], all: bool) -> (Vec<RecordPart>, bool) {
        let (mut parts, mut room) = (Vec::new(), MAX_CHANGES);
        for record in self.by_node.values().filter(|record| !record.lost) {
            let known = theirs.binary_search_by_key(&record.state.node, |known| known.node);
            let known = known.ok().map(|place| &theirs[place]);
            let newer = match known {
                Some(known) => is_newer(&record.state, known),
                None => all,
            };
            if !newer {
                continue;
            }
            if room == 0 {
                return (parts, true);
            }
            let part = record.part(known, room);
            room -= part.changes.len();
            parts.push(part);
        }
        (parts, room == 0)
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

    /// The changes of this node after a version, for a broadcast.
    pub(super) fn since(&self, me: NodeId, version: u64) -> Option<RecordPart> {
        let record = self.by_node.get(&me)?;
        let known = RecordState { version, ..record.state };
        Some(record.part(Some(&known), MAX_CHANGES))
    }

    /// The processes that joined a place, by their identifiers.
    pub(super) fn at(&self, place: &Place) -> impl Iterator<Item = ProcessId> + Clone {
        self.from(place, Self::FIRST)
    }

    /// As [`Records::at`], from this identifier on.
    pub(super) fn from(
        &self,
        place: &Place,
        first: ProcessId,
    ) -> impl Iterator<Item = ProcessId> + Clone {
        let entries = self.joined.range((place.clone(), first)..).map(|(entry, _)| entry);
        entries.take_while(move |(other, _)| other == place).map(|(_, process)| *process)
    }

    /// As [`Records::at`], of one node.
    pub(super) fn on_node(
        &self,
        place: &Place,
        node: NodeId,
    ) -> impl Iterator<Item = ProcessId> + Clone {
        let from = self.from(place, ProcessId { node, ..Self::FIRST });
        from.take_while(move |process| process.node == node)
    }

    /// The number of the change by which a process joined, if it is in the place.
    pub(super) fn joined_by(&self, place: Place, process: ProcessId) -> Option<u64> {
        self.joined.get(&(place, process)).copied()
    }

    /// The process of a node that has a name, and the number of the change by which it took it.
    pub(super) fn announced(&self, node: NodeId, name: &Place) -> Option<(ProcessId, u64)> {
        let process = self.on_node(name, node).next()?;
        Some((process, self.joined_by(name.clone(), process)?))
    }

    /// The processes of a group: first those of this node, then the others.
    pub(super) fn processes(&self, me: NodeId, group: ProcessName) -> Vec<ProcessId> {
        let all = self.at(&Place::Group(group)).collect::<Vec<_>>().into_iter();
        let (mut here, there): (Vec<_>, Vec<_>) = all.partition(|process| process.node == me);
        here.extend(there);
        here
    }
}

/// Whether a state of a record shows no more life of the server than another one.
fn shows_no_more_life(state: &RecordState, than: &RecordState) -> bool {
    (state.server, state.beat) <= (than.server, than.beat)
}

/// Whether one state of a record is newer than another one.
fn is_newer(one: &RecordState, other: &RecordState) -> bool {
    let key = |state: &RecordState| (state.server, state.version, state.beat);
    match one.server == other.server {
        true => one.version > other.version || one.beat > other.beat,
        false => key(one) > key(other),
    }
}
