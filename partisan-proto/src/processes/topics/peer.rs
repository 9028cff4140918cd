//! The link between two servers, on which each tells the other its interests.
//!
//! One batch is under way at a time, and is repeated until it is confirmed. Changes that come
//! meanwhile form the next batch, so a busy server sends few messages.

use super::interests::Interests;
use super::news::{Batch, Link};
use crate::types::{Duration, Instant, ProcessId};

/// The first and the longest pause before a message is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(3_200);

/// Another server.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// This server's number for the link, and the other's or zero.
    pub(super) numbers: (u64, u64),
    /// Whether its session has ended or it has left two messages unanswered, and it has not been
    /// heard since.
    pub(super) is_silent: bool,
    /// The change of this server's interests up to which it knows them.
    pub(super) confirmed: Option<u64>,
    /// The change of its interests up to which this server knows them.
    known: Option<u64>,
    /// Whether this server has known all of its interests at some time.
    pub(super) is_known: bool,
    /// When the unanswered message is repeated, and the pause before that.
    repeat: Option<(Instant, Duration)>,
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
    pub(super) fn on_sync(&mut self, link: &Link, batch: Option<Batch>, version: u64) -> Heard {
        let mut heard = Heard::default();
        if link.number < self.numbers.1 {
            return heard;
        }
        if link.number > self.numbers.1 {
            *self = Self::new(self.numbers.0);
            (self.numbers.1, heard.is_anew) = (link.number, true);
        }
        self.is_silent = false;
        heard.needs_answer = batch.is_some() || link.peer_number != self.numbers.0;
        if link.peer_number != self.numbers.0 {
            return heard;
        }
        let known = link.known.map(|known| known.min(version));
        if known > self.confirmed {
            heard.learned = known.map(|known| (self.confirmed.unwrap_or(0), known));
            (self.confirmed, self.repeat) = (known, None);
        }
        heard.batch = batch.filter(|batch| batch.after == self.known.unwrap_or(0));
        if let Some(batch) = &heard.batch {
            self.known = Some(batch.last);
            self.is_known |= !batch.has_more;
        }
        heard
    }

    /// Whether the other server lacks interests, and it is time to send them.
    pub(super) fn is_due(&self, now: Instant, interests: &Interests) -> bool {
        self.confirmed != Some(interests.version) && (!self.is_awaited() || self.is_overdue(now))
    }

    /// Returns the batch to send now. There is none before both know the numbers of the link.
    pub(super) fn next_batch(&mut self, now: Instant, interests: &Interests) -> Option<Batch> {
        let pause = self.repeat.map_or(PAUSE_MIN, |(_, pause)| (pause * 2).min(PAUSE_MAX));
        self.repeat = Some((now + pause, pause));
        self.is_silent |= pause > PAUSE_MIN * 2;
        (self.numbers.1 > 0).then(|| interests.batch(self.confirmed.unwrap_or(0)))
    }
}
