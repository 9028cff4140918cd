//! Chooses the parts of records that answer a comparison, and pages through long snapshots.
//!
//! A replica normally gets the changes after its version. If a tombstone among those has expired, it gets a
//! *snapshot* instead: the record from its start, one page for each request. A request carries only a version, and
//! a replica in the middle of a snapshot looks like one that has missed an expired leave. So the sender remembers
//! where its last page for each requester has ended.
//!
//! | The requester's version | The answer |
//! |---|---|
//! | The end of this server's last page | The next page |
//! | Zero, or not below any expired tombstone | The changes after that version |
//! | Any other, within the first page | The first page |
//! | Any other | Only the record's state, because another server may be sending a snapshot. If the version then stands still, a [`rewind`] and the first page. |
//!
//! While a snapshot progresses, its sender keeps the tombstones of the
//! leaves since its first page, so that a snapshot which takes longer than their lifetime need not begin again.

use alloc::vec;
use alloc::vec::Vec;

use crate::services::groups::records::{
    MAX_CHANGES, MAX_RECORDS, Record, Records, TOMBSTONE_TTL, is_newer,
};
use crate::services::groups::{RecordPart, RecordState, ServerRun};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};

/// How long a requester's version must stand still before it is rewound. It doubles with each rewind, so that two
/// servers on slow links cannot keep undoing each other's pages.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 6;
/// After this long without a request for the next page, a snapshot no longer keeps tombstones from expiring.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The snapshots that this server sends, by requester and owner.
#[derive(Debug, Default)]
pub(in crate::services::groups) struct Transfers(OrderedMap<(NodeId, NodeId), Transfer>);

#[derive(Clone, Copy, Debug)]
struct Transfer {
    /// The run that the versions refer to.
    server: ServerRun,
    stage: Stage,
    /// When the stage began, or its last page was sent.
    since: Instant,
    rewinds: u32,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The requester was at this version, to which no page of this server has led.
    Observing(u64),
    Sending {
        /// The record's version at the first page. A member of any page can only have left after that.
        first_version: u64,
        /// The version after which the last page began. It is asked for again if that page is lost.
        after: u64,
        /// The version at which the last page ended.
        end: u64,
    },
}

impl Transfers {
    /// The changes that a requester lacks, and whether more remain than fit into one message. `known` must be sorted
    /// by node. Of the records that are not in it, `is_offered` selects some.
    pub(in crate::services::groups) fn answer(
        &mut self,
        now: Instant,
        records: &Records,
        requester: NodeId,
        known: &[RecordState],
        is_offered: impl Fn(&RecordState) -> bool,
    ) -> (Vec<RecordPart>, bool) {
        let mut parts = Vec::new();
        let mut room = MAX_CHANGES;
        for record in records.live() {
            let state = record.state();
            let known =
                known.binary_search_by_key(&state.node, |it| it.node).ok().map(|at| known[at]);
            if !known.map_or_else(|| is_offered(&state), |known| is_newer(&state, &known)) {
                continue;
            }
            if room == 0 {
                return (parts, true);
            }

            let version = known.filter(|it| it.server == state.server).map_or(0, |it| it.version);
            parts.extend(self.parts_of(now, record, requester, version, room));
            let Some(page) = parts.last().filter(|it| it.state == state) else {
                return (parts, true);
            };
            room = room.saturating_sub(page.changes.len());
        }
        (parts, false)
    }

    /// For each record that is being sent, the version after which its snapshots need the tombstones.
    pub(in crate::services::groups) fn needed_tombstones(
        &self,
        now: Instant,
    ) -> OrderedMap<NodeId, u64> {
        let mut needed = OrderedMap::new();
        for ((_, owner), transfer) in self.0.iter() {
            if let Stage::Sending { first_version, after, .. } = transfer.stage
                && now.since(transfer.since) <= IDLE_TIMEOUT
            {
                let version = needed.entry(*owner).or_insert(u64::MAX);
                *version = first_version.max(after).min(*version);
            }
        }
        needed
    }

    /// Forgets the transfers that have long been idle.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, transfer| now.since(transfer.since) <= TOMBSTONE_TTL);
    }

    /// What a requester at `version` gets of one record. It is nothing if the record must wait for the next message.
    fn parts_of(
        &mut self,
        now: Instant,
        record: &Record,
        requester: NodeId,
        version: u64,
        room: usize,
    ) -> Vec<RecordPart> {
        let state = record.state();
        let key = (requester, state.node);
        let transfer = self.0.get(&key).copied().filter(|it| it.server == state.server);
        let mut rewinds = transfer.map_or(0, |it| it.rewinds);
        let mut remember = |stage, rewinds| {
            if self.0.len() >= MAX_RECORDS && !self.0.contains_key(&key) {
                self.0.pop_first();
            }
            self.0.insert(key, Transfer { server: state.server, stage, since: now, rewinds });
        };

        if let Some(first_version) = transfer.and_then(|it| it.continues(record, version)) {
            let page = record.page(version, room);
            let end = page.state.version;
            remember(Stage::Sending { first_version, after: version, end }, rewinds);
            return vec![page];
        }
        if version > 0 && version >= record.expired_version() {
            return vec![record.page(version, room)];
        }

        let mut page = RecordPart { anew: version > 0, ..record.page(0, room) };
        if page.state == state {
            return vec![page];
        }

        let needs_rewind = page.state.version <= version;
        if needs_rewind {
            if room < MAX_CHANGES {
                return Vec::new();
            }
            let Some(stalled_for) = transfer.and_then(|it| it.stalled_for(now, version)) else {
                remember(Stage::Observing(version), rewinds);
                return vec![RecordPart::empty(state)];
            };
            if stalled_for < STALL_TIMEOUT * (1 << rewinds.min(MAX_DOUBLINGS)) {
                return vec![RecordPart::empty(state)];
            }
            rewinds += 1;
            // The requester's next version must prove that it has received this answer.
            if page.state.version == version {
                page = RecordPart { anew: true, ..record.page(0, room - 1) };
            }
        }

        let end = page.state.version;
        remember(Stage::Sending { first_version: state.version, after: 0, end }, rewinds);
        needs_rewind.then(|| rewind(record)).into_iter().chain([page]).collect()
    }
}

impl Transfer {
    /// If a requester at `version` holds only pages of this transfer, and no leave since the first one has expired,
    /// returns the record's version at that time.
    fn continues(self, record: &Record, version: u64) -> Option<u64> {
        let Stage::Sending { first_version, after, end } = self.stage else { return None };
        let is_next = version > 0 && (version == end || version == after);
        (is_next && record.expired_version() <= first_version).then_some(first_version)
    }

    fn stalled_for(self, now: Instant, version: u64) -> Option<Duration> {
        matches!(self.stage, Stage::Observing(seen) if seen == version)
            .then(|| now.since(self.since))
    }
}

/// A part that takes a replica back to version zero, unless it has caught up meanwhile. A first page cannot do
/// that itself, because a replica that is beyond it takes it for a duplicate.
fn rewind(record: &Record) -> RecordPart {
    let state = RecordState { version: record.expired_version(), ..record.state() };
    RecordPart { anew: true, ..RecordPart::empty(state) }
}
