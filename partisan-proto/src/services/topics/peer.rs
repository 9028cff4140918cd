//! The link between two servers, over which each replicates its *interests* to the other: the
//! versioned log of the topics that have a subscriber on its node. A *sync* is one message on the
//! link, and a *round* is a broadcast that replaces the syncs of many links. Each side has an
//! *epoch*, which it raises to reset the link.
//!
//! The protocol is stop-and-wait: one batch is in flight until it is confirmed. Changes that occur
//! meanwhile form the next batch, so a busy server sends few messages. An empty batch serves as a
//! liveness probe.
//!
//! A batch that has timed out may still be queued on a slow link, so only its first few changes are
//! retransmitted. A peer that has the batch ignores them, and confirms the batch. One
//! that lacks it confirms just those changes, and then gets the rest. A large batch begins in
//! the same way if a relay might flood it, because the answer shows the relays a path for the rest.
//!
//! A corrupt message can make the two servers disagree. The one that notices resets the link.

use super::interests::{Changes, Interests};
use super::messages::{Batch, Link, Policies};
use super::progress::{NODE_PATIENCE, Progress};
use super::rounds::RoundState;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Incarnation, Instant, ProcessId};

/// The bounds of the exponential backoff between retransmissions.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_millis(3_200);
/// An outdated message is usually just late. But if this many arrive in a row, for at least
/// [`OUTDATED_TIMEOUT`], the local state of the link must be corrupt.
const MAX_OUTDATED: u32 = 4;
const OUTDATED_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the link to another topic server.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// This server's epoch for the link.
    pub(super) epoch: u64,
    /// The peer's epoch for the link, or zero while that is unknown.
    pub(super) peer_epoch: u64,
    /// The incarnation in which the peer's node has last named it as its server, if it has. A node that
    /// rejoins takes a new incarnation and keeps its server.
    pub(super) identified_in: Option<Incarnation>,
    /// Whether this server has never had a link to the peer, nor missed its node. A reset clears it.
    pub(super) is_stranger: bool,
    /// Whether the peer has left two messages unanswered, and has sent nothing since.
    pub(super) is_silent: bool,
    /// The version of this server's interests that the peer has confirmed.
    pub(super) confirmed: Option<u64>,
    /// The changes up to this version were sent to the peer, and are not known to be lost.
    sent: u64,
    /// The version at which the last retransmission ended, if the peer has confirmed nothing since.
    repeated: Option<u64>,
    /// The version of the peer's interests that this server has.
    pub(super) known: Option<u64>,
    /// Whether this server has received the peer's complete interests at least once.
    pub(super) is_known: bool,
    /// The time of the next retransmission, and the current backoff.
    retransmission: Option<(Instant, Duration)>,
    /// Since when the peer has been behind without confirming anything.
    behind_since: Option<Instant>,
    /// The outdated messages in a row, and the time of the first.
    outdated: Option<(u32, Instant)>,
    /// Whether the two servers disagree, so that the next tick must reset the link.
    pub(super) is_corrupt: bool,
    pub(super) progress: Progress,
    pub(super) round_state: RoundState,
}

/// Whether a message to the peer takes a single path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// The peer is a neighbor, or the message answers one of the peer's.
    Known,
    /// A relay may have to flood it.
    Unknown,
}

/// What the server must do after a sync from the peer.
#[derive(Debug, Default)]
pub(super) struct SyncOutcome {
    /// Whether the peer has reset the link, which voids its earlier interests.
    pub(super) is_reset: bool,
    /// The peer's next interests, if they continue those that are known.
    pub(super) batch: Option<Batch>,
    /// The peer's confirmed version before and after this sync, if it has advanced.
    pub(super) learned: Option<(u64, u64)>,
    pub(super) needs_answer: bool,
}

impl Peer {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// Resets the link to a new local epoch. A reset is not progress, so the timeouts keep running.
    pub(super) fn reset(&mut self, epoch: u64) {
        let behind_since = self.behind_since;
        let progress = core::mem::take(&mut self.progress);
        let round_state = self.round_state.after_reset();
        let identified_in = self.identified_in;
        *self = Self { identified_in, behind_since, progress, round_state, ..Self::new(epoch) };
    }

    /// Starts over because the peer has a new epoch.
    pub(super) fn on_peer_epoch(&mut self, peer_epoch: u64) {
        self.reset(self.epoch);
        self.peer_epoch = peer_epoch;
    }

    /// The local epoch and the peer's, which together identify the link.
    pub(super) const fn epochs(&self) -> (u64, u64) {
        (self.epoch, self.peer_epoch)
    }

    /// Whether the peer has taken this server's epoch from a round that was sent after this link was
    /// created. It ignores all messages until this side adopts that epoch too.
    pub(super) fn uses_later_epoch(&self, link: &Link, current: u64) -> bool {
        link.epoch >= self.peer_epoch && (self.epoch + 1..=current).contains(&link.peer_epoch)
    }

    /// Whether this server knows the peer's epoch.
    pub(super) const fn is_linked(&self) -> bool {
        self.peer_epoch > 0
    }

    /// Whether a round can replace the message that is due.
    pub(super) const fn can_use_round(&self) -> bool {
        self.round_state.can_be_asked()
            && !(self.is_awaited() || self.progress.is_probing() || self.outdated.is_some())
    }

    /// Whether large changes may be queued for the peer. A round could overtake them on another path,
    /// and the peer would then ignore them.
    pub(super) fn awaits_large_changes(&self, interests: &Interests) -> bool {
        interests.is_large(self.confirmed.unwrap_or(0), self.sent)
    }

    /// Whether any changes may be queued for the peer.
    fn awaits_changes(&self) -> bool {
        self.sent > self.confirmed.unwrap_or(0)
    }

    /// Whether this server holds back its syncs, because it expects the peer to send first.
    pub(super) const fn is_held(&self) -> bool {
        self.round_state.held_until.is_some() && !self.progress.is_probing()
    }

    /// Whether the peer has been behind for so long that subscriptions no longer wait for it.
    pub(super) fn is_late(&self, now: Instant, rtt: Rtt) -> bool {
        self.behind_since.is_some_and(|since| now.since(since) >= rtt.scale(NODE_PATIENCE))
    }

    /// Whether a sync or a probe to the peer is unanswered.
    pub(super) const fn is_awaited(&self) -> bool {
        self.retransmission.is_some()
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.retransmission.is_some_and(|(due, _)| due <= now)
    }

    /// This side's view of the link, to send to the peer.
    pub(super) const fn link(&self, from: ProcessId, has_published: bool) -> Link {
        Link {
            from,
            epoch: self.epoch,
            peer_epoch: self.peer_epoch,
            known: self.known,
            has_published,
        }
    }

    /// Handles a sync from the peer. `version` is the current version of the local interests.
    pub(super) fn on_sync(
        &mut self,
        now: Instant,
        link: &Link,
        batch: Option<Batch>,
        version: u64,
    ) -> SyncOutcome {
        let mut outcome = SyncOutcome::default();
        // The message was sent before the peer's last reset, and was overtaken.
        if link.epoch < self.peer_epoch {
            self.on_outdated(now);
            return outcome;
        }

        // If the new epoch is corrupt, the peer does not know that its interests are void. An answer shows it.
        let is_relinked = self.is_linked() && link.epoch > self.peer_epoch;
        if link.epoch > self.peer_epoch {
            self.on_peer_epoch(link.epoch);
            outcome.is_reset = true;
        }

        self.is_silent = false;
        self.round_state.held_until = None;
        self.round_state.on_heard();
        outcome.needs_answer = is_relinked || batch.is_some() || link.peer_epoch != self.epoch;
        // The peer has not seen this server's epoch yet, so its versions refer to an earlier link.
        if link.peer_epoch != self.epoch {
            self.round_state.end_wait();
            return outcome;
        }

        // The peer cannot know a version that does not exist yet.
        self.is_corrupt |= link.known > Some(version);
        let peer_knows = link.known.map(|known| known.min(version));
        if peer_knows < self.confirmed {
            self.on_outdated(now);
        } else {
            if peer_knows > self.confirmed {
                outcome.learned = peer_knows.map(|last| (self.confirmed.unwrap_or(0), last));
                // The peer has applied a retransmission, so it has not got the original.
                if peer_knows <= self.repeated.take() {
                    self.sent = 0;
                }
                self.confirmed = peer_knows;
                self.retransmission = None;
                self.behind_since = None;
            }
            self.outdated = None;
            self.progress.on_heard();
            self.cancel_retransmission(version);
        }

        let applied = self.known.unwrap_or(0);
        // A retransmitted batch may arrive after it was applied.
        outcome.batch = batch.filter(|batch| batch.after == applied && batch.last >= applied);
        if let Some(batch) = &outcome.batch {
            self.on_batch(batch);
        }
        outcome
    }

    /// Records that the peer's interests are known up to the end of this batch.
    pub(super) const fn on_batch(&mut self, batch: &Batch) {
        self.known = Some(batch.last);
        self.is_known |= !batch.has_more;
    }

    /// Counts an outdated message. This triggers a probe, whose answer shows whether the message
    /// was just late.
    fn on_outdated(&mut self, now: Instant) {
        let (count, since) = self.outdated.get_or_insert((0, now));
        *count = count.saturating_add(1);
        self.is_corrupt |= *count >= MAX_OUTDATED && now.since(*since) >= OUTDATED_TIMEOUT;
    }

    /// Handles a confirmation from a forwarder on the peer's node, which also proves that the node
    /// is alive.
    pub(super) fn on_confirmed(&mut self, version: u64) {
        self.progress.on_confirmed();
        self.cancel_retransmission(version);
    }

    /// Cancels the backoff, because a session with the peer's node has begun or ended. A batch may
    /// still be queued on a relay's path, so it is repeated only as after a timeout.
    pub(super) const fn on_route_changed(&mut self) {
        self.retransmission = None;
        self.round_state.held_until = None;
    }

    /// Stops waiting for the peer, if it has nothing left to confirm or to answer.
    fn cancel_retransmission(&mut self, version: u64) {
        if !self.needs_message(version) {
            self.retransmission = None;
            self.round_state.end_wait();
        }
    }

    /// Whether the peer has yet to confirm this `version` of the local interests, or must be
    /// probed.
    fn needs_message(&self, version: u64) -> bool {
        self.confirmed != Some(version) || self.progress.is_probing() || self.outdated.is_some()
    }

    /// Whether a sync or a probe must be sent to the peer now.
    pub(super) fn is_due(&self, now: Instant, interests: &Interests) -> bool {
        self.needs_message(interests.version)
            && (!self.is_awaited() || self.is_overdue(now))
            && (!self.round_state.is_asked() || self.progress.is_probing())
    }

    /// Schedules the retransmission, and returns the batch to send. There is none until the peer's
    /// epoch is known.
    pub(super) fn next_batch(
        &mut self,
        now: Instant,
        rtt: Rtt,
        interests: &Interests,
        path: Path,
    ) -> Option<(Batch, Policies)> {
        let backoff =
            self.retransmission.map_or(MIN_BACKOFF, |(_, backoff)| (backoff * 2).min(MAX_BACKOFF));
        self.retransmission = Some((now + rtt.scale(backoff), backoff));
        // The third transmission means that two have gone unanswered.
        self.is_silent |= backoff > MIN_BACKOFF * 2;
        self.note_if_behind(now, interests);
        let confirmed = self.confirmed.unwrap_or(0);
        self.is_linked().then(|| self.next_changes(interests, path).after(confirmed))?
    }

    /// The changes to send to the peer now: a whole batch, unless earlier ones may be queued, or
    /// it is large and may be flooded.
    pub(super) fn next_changes(&mut self, interests: &Interests, path: Path) -> Changes {
        let confirmed = self.confirmed.unwrap_or(0);
        let needs_path = path == Path::Unknown && interests.is_large(confirmed, interests.version);
        let changes = match self.awaits_changes() || needs_path {
            true => interests.first_changes(confirmed),
            false => interests.changes(confirmed),
        };
        self.on_sent(&changes);
        changes
    }

    /// Records that these changes were sent. Large ones are never a retransmission, although they
    /// may begin with a few that were sent before.
    pub(super) fn on_sent(&mut self, changes: &Changes) {
        self.repeated = (self.awaits_changes() && !changes.is_large()).then_some(changes.last);
        self.sent = self.sent.max(changes.last);
    }

    /// Whether a peer that has this version got a retransmission, but not the changes after it.
    pub(super) fn shows_loss(&self, known: Option<u64>) -> bool {
        known > self.confirmed && known <= self.repeated && known < Some(self.sent)
    }

    /// Records that the last large round will not reach the peer.
    pub(super) const fn on_round_lost(&mut self) {
        self.sent = 0;
        self.round_state.on_lost();
    }

    /// Handles a round for all servers that did not ask the peer. A peer that is behind on a slow
    /// link will apply it after the changes that are queued.
    pub(super) fn on_round_for_others(&mut self, changes: &Changes) {
        if self.awaits_changes() && changes.can_apply_to(self.sent) {
            self.sent = changes.last;
        }
    }

    /// Records since when the other server lacks interests.
    pub(super) fn note_if_behind(&mut self, now: Instant, interests: &Interests) {
        if self.confirmed != Some(interests.version) {
            self.behind_since.get_or_insert(now);
        }
    }
}
