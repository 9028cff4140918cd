//! The link between two servers, on which each tells the other its interests.
//!
//! One batch is under way at a time, and is repeated until it is confirmed. Changes that come
//! meanwhile form the next batch, so a busy server sends few messages. An empty batch asks for a sign
//! of life.
//!
//! A damaged message can make the two servers disagree. The one that notices it begins the link anew.

use super::interests::Interests;
use super::news::{Batch, Choices, FIRST_LINK, Link};
use super::progress::{NODE_PATIENCE, Progress};
use super::rounds::Attendance;
use crate::types::{Duration, Instant, ProcessId};

/// The first and the longest pause before a message is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(3_200);
/// Outdated messages may come late. If this many come in a row and for this long, the other server is
/// right, and what this one knows is damaged.
const OUTDATED_MAX: (u32, Duration) = (4, Duration::from_secs(2));

/// Another server.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// This server's number for the link, and the other's or zero.
    pub(super) numbers: (u64, u64),
    /// Whether it has left two messages unanswered, and has not been heard since.
    pub(super) is_silent: bool,
    /// The change of this server's interests up to which it knows them.
    pub(super) confirmed: Option<u64>,
    /// The change of its interests up to which this server knows them.
    pub(super) known: Option<u64>,
    /// Whether this server has known all of its interests at some time.
    pub(super) is_known: bool,
    /// When the unanswered message is repeated, and the pause before that.
    repeat: Option<(Instant, Duration)>,
    /// Since when it lacks interests and has confirmed none.
    lacks_since: Option<Instant>,
    /// The outdated messages in a row, and the time of the first.
    outdated: Option<(u32, Instant)>,
    /// Whether the link must begin anew.
    pub(super) is_damaged: bool,
    pub(super) progress: Progress,
    pub(super) attendance: Attendance,
}

/// What follows from a message of the other server.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// It has begun the link anew, so its earlier interests are void.
    pub(super) is_anew: bool,
    /// Its next interests.
    pub(super) batch: Option<Batch>,
    /// It has learned the interests after the first of these changes, up to the second.
    pub(super) learned: Option<(u64, u64)>,
    pub(super) needs_answer: bool,
}

impl Peer {
    pub(super) fn new(number: u64) -> Self {
        Self { numbers: (number, 0), ..Self::default() }
    }

    /// Begins the link anew. That is no progress, so nothing waits longer for the server.
    pub(super) fn renew(&mut self, number: u64) {
        let (lacks_since, progress) = (self.lacks_since, core::mem::take(&mut self.progress));
        let attendance = self.attendance.renewed();
        *self = Self { lacks_since, progress, attendance, ..Self::new(number) };
    }

    /// The other server has begun the link with this number.
    pub(super) fn begin(&mut self, number: u64) {
        self.renew(self.numbers.0);
        self.numbers.1 = number;
    }

    /// Whether this server knows the other's number for the link.
    pub(super) const fn is_linked(&self) -> bool {
        self.numbers.1 > 0
    }

    pub(super) const fn may_read_rounds(&self) -> bool {
        !self.is_linked() || self.has_details()
    }

    /// Whether a round can stand in for the message that is due.
    pub(super) const fn suits_round(&self) -> bool {
        self.may_read_rounds()
            && self.attendance.can_be_asked()
            && !(self.is_awaited() || self.progress.is_asked() || self.outdated.is_some())
    }

    /// Whether this server waits for it to speak first.
    pub(super) const fn is_held(&self) -> bool {
        self.attendance.held_until.is_some() && !self.progress.is_asked()
    }

    /// Whether it reads and sends [`Details`](super::news::Details).
    pub(super) const fn has_details(&self) -> bool {
        self.numbers.1 >= FIRST_LINK
    }

    /// Whether it has confirmed nothing for so long that subscriptions do not wait for it.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.lacks_since.is_some_and(|since| now.since(since) >= NODE_PATIENCE)
    }

    pub(super) const fn is_awaited(&self) -> bool {
        self.repeat.is_some()
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.repeat.is_some_and(|(due, _)| due <= now)
    }

    pub(super) const fn link(&self, from: ProcessId, has_published: bool) -> Link {
        let (number, peer_number) = self.numbers;
        Link { from, number, peer_number, known: self.known, has_published }
    }

    /// `version` is the last change of this server's interests.
    pub(super) fn on_sync(
        &mut self,
        now: Instant,
        (link, batch): (&Link, Option<Batch>),
        version: u64,
    ) -> Heard {
        let mut heard = Heard::default();
        if link.number < self.numbers.1 {
            self.on_outdated(now);
            return heard;
        }
        if link.number > self.numbers.1 {
            self.begin(link.number);
            heard.is_anew = true;
        }
        (self.is_silent, self.attendance.held_until) = (false, None);
        self.attendance.on_heard();
        heard.needs_answer = batch.is_some() || link.peer_number != self.numbers.0;
        if link.peer_number != self.numbers.0 {
            self.attendance.end_question();
            return heard;
        }
        self.is_damaged |= link.known > Some(version);
        let known = link.known.map(|known| known.min(version));
        if known < self.confirmed {
            self.on_outdated(now);
        } else {
            if known > self.confirmed {
                heard.learned = known.map(|known| (self.confirmed.unwrap_or(0), known));
                (self.confirmed, self.repeat, self.lacks_since) = (known, None, None);
            }
            self.outdated = None;
            self.progress.on_heard();
            self.end_repeats(version);
        }
        let known = self.known.unwrap_or(0);
        heard.batch = batch.filter(|batch| batch.after == known && batch.last >= known);
        if let Some(batch) = &heard.batch {
            self.on_batch(batch);
        }
        heard
    }

    pub(super) const fn on_batch(&mut self, batch: &Batch) {
        self.known = Some(batch.last);
        self.is_known |= !batch.has_more;
    }

    /// The other server is asked again, and its answer shows whether this message was only late.
    fn on_outdated(&mut self, now: Instant) {
        let (count, since) = self.outdated.get_or_insert((0, now));
        *count = count.saturating_add(1);
        self.is_damaged |= *count >= OUTDATED_MAX.0 && now.since(*since) >= OUTDATED_MAX.1;
    }

    /// A courier of its node has confirmed publications.
    pub(super) fn on_confirmed(&mut self, version: u64) {
        self.progress.on_confirmed();
        self.end_repeats(version);
    }

    /// The session with its node has begun or ended, so the next message does not wait for its pause.
    pub(super) const fn on_other_way(&mut self) {
        (self.repeat, self.attendance.held_until) = (None, None);
    }

    fn end_repeats(&mut self, version: u64) {
        if !self.needs_message(version) {
            self.repeat = None;
            self.attendance.end_question();
        }
    }

    fn needs_message(&self, version: u64) -> bool {
        self.confirmed != Some(version) || self.progress.is_asked() || self.outdated.is_some()
    }

    /// Whether the other server lacks interests or owes a sign of life, and it is time to send.
    pub(super) fn is_due(&self, now: Instant, interests: &Interests) -> bool {
        self.needs_message(interests.version)
            && (!self.is_awaited() || self.is_overdue(now))
            && (!self.attendance.is_asked() || self.progress.is_asked())
    }

    /// Returns the batch to send now. There is none before both know the numbers of the link.
    pub(super) fn next_batch(
        &mut self,
        now: Instant,
        interests: &Interests,
    ) -> Option<(Batch, Choices)> {
        let pause = self.repeat.map_or(PAUSE_MIN, |(_, pause)| (pause * 2).min(PAUSE_MAX));
        self.repeat = Some((now + pause, pause));
        self.is_silent |= pause > PAUSE_MIN * 2;
        self.note_lack(now, interests);
        self.is_linked().then(|| interests.batch(self.confirmed.unwrap_or(0)))?
    }

    /// Notes since when the other server lacks interests.
    pub(super) fn note_lack(&mut self, now: Instant, interests: &Interests) {
        if self.confirmed != Some(interests.version) {
            self.lacks_since.get_or_insert(now);
        }
    }
}
