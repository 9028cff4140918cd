//! Whether publishers wait for another node, relay to it, or pass it over.
//!
//! **A node that makes no progress** is passed over. Progress is a lane that takes bytes, or a courier
//! that confirms publications. Publishers count their looks instead of the time, so a publisher that
//! stood still itself blames no other node.
//!
//! **A node that is not connected** gets relayed copies only while its server answers. A relay sends
//! a copy for a dead node over every link of the cluster.
//!
//! A copy that is not sent keeps its number, so the subscribers are told how many they missed.

use alloc::collections::BTreeMap;

use super::dialing::Dial;
use super::{CopyWay, WhenFull};
use crate::types::{ConnectionId, Duration, Instant};

/// How long publications and subscriptions wait for a node that makes no progress.
pub const NODE_PATIENCE: Duration = Duration::from_millis(700);

/// The time between two looks at the progress of a node.
pub(super) const LOOK: Duration = Duration::from_millis(100);
const LOOKS: usize = (NODE_PATIENCE.as_millis() / LOOK.as_millis()) as usize;
/// A courier confirms only whole publications, so each of this many bytes is worth one more look.
const BYTES_PER_LOOK: usize = 32 << 10;
/// How long publishers wait for a node whose session has ended to answer by way of other nodes.
pub(super) const CUT_PATIENCE: Duration = Duration::from_millis(300);
/// How long they wait for a node that is not connected and has a subscriber with [`WhenFull::Wait`].
const FAR_PATIENCE: Duration = Duration::from_secs(5);
/// A server is asked for a sign of life after this many relayed copies, and this long after the last
/// question.
const RELAYS_PER_QUESTION: u32 = 8;
const QUESTION_PAUSE: Duration = Duration::from_millis(250);
/// How long after a question more relayed copies are expected.
const RELAYING: Duration = Duration::from_secs(1);
/// The most lanes that are remembered. Each dial makes a new one.
const MAX_LANES: usize = 1 << 8;

/// What a publisher knows of the progress of one node.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The waits for each lane. Without a lane, only the node can tell of its progress.
    stalls: BTreeMap<Option<ConnectionId>, Stall>,
    /// The copies that needed a relay since the node was last heard.
    relayed: u32,
    /// When its server was last asked for a sign of life, and whether the answer is missing.
    asked_at: Option<Instant>,
    is_asked: bool,
    /// When its session ended, if it has not been heard since.
    cut_at: Option<Instant>,
    pub(super) dial: Dial,
    /// When a copy last gave up its wait for a dial.
    slow_dial_at: Option<Instant>,
}

/// What a copy waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Obstacle {
    /// A full lane, and since when it has written nothing.
    pub(super) lane: Option<(ConnectionId, Instant)>,
    /// The length of a publication that arrives unnoticed until it is whole.
    pub(super) unseen_bytes: usize,
    /// If false, the copy has not waited yet, so this look does not count.
    pub(super) has_waited: bool,
}

#[derive(Debug, Default)]
struct Stall {
    idle_since: Option<Instant>,
    /// The looks that found no progress, and the time of the last one.
    looks: usize,
    looked_at: Option<Instant>,
}

impl Progress {
    /// A courier of the node has confirmed publications.
    pub(super) fn on_confirmed(&mut self) {
        self.stalls.clear();
        self.on_heard();
    }

    /// The server of the node has sent a message.
    pub(super) fn on_heard(&mut self) {
        self.stalls.remove(&None);
        (self.relayed, self.is_asked, self.cut_at) = (0, false, None);
    }

    /// The session with the node has ended. A question for a dead node goes over every link, so only
    /// the first copy causes one.
    pub(super) const fn on_cut(&mut self, now: Instant) {
        self.cut_at = Some(now);
    }

    pub(super) fn can_dial(&self) -> bool {
        self.dial == Dial::Possible
    }

    /// Asks for a sign of life, unless an earlier question is open.
    pub(super) fn ask(&mut self, now: Instant) {
        if !core::mem::replace(&mut self.is_asked, true) {
            self.asked_at = Some(now);
        }
    }

    /// Asks for a sign of life if enough copies were relayed.
    pub(super) fn ask_if_due(&mut self, now: Instant) {
        let has_paused = self.asked_at.is_none_or(|at| now.since(at) >= QUESTION_PAUSE);
        if self.relayed >= RELAYS_PER_QUESTION && has_paused {
            self.ask(now);
        }
    }

    pub(super) const fn is_asked(&self) -> bool {
        self.is_asked
    }

    /// Whether a question may soon be due. A driver that publishes does not wake the server for it.
    pub(super) fn is_relaying(&self, now: Instant) -> bool {
        self.asked_at.is_some_and(|at| now.since(at) < RELAYING) || self.is_cut(now)
    }

    /// Groups give up a dead node within this time. A node that stays only needs a relay.
    fn is_cut(&self, now: Instant) -> bool {
        self.cut_at.is_some_and(|at| self.is_asked || now.since(at) < FAR_PATIENCE)
    }

    fn silence(&self, now: Instant) -> Duration {
        self.asked_at.filter(|_| self.is_asked).map_or(Duration::ZERO, |at| now.since(at))
    }

    /// Whether a copy that has waited for a dial since this time should take the relay. Those behind it then
    /// do not wait.
    pub(super) fn is_dial_slow(&mut self, now: Instant, since: Instant) -> bool {
        self.slow_dial_at.take_if(|at| now.since(*at) >= FAR_PATIENCE);
        if now.since(since) >= CUT_PATIENCE {
            self.slow_dial_at.get_or_insert(now);
        }
        self.slow_dial_at.is_some()
    }

    pub(super) fn on_copy(&mut self, way: CopyWay) {
        self.relayed = self.relayed.saturating_add((way == CopyWay::Relayed).into());
    }

    /// The way of a copy that needs a relay. `when_full` is `None` for a node before 0.1.3.
    pub(super) fn relay(&mut self, now: Instant, when_full: Option<WhenFull>) -> CopyWay {
        if self.is_cut(now) {
            self.ask(now);
        } else if self.silence(now) < NODE_PATIENCE {
            self.cut_at = None;
            return CopyWay::Relayed;
        }
        let patience = match when_full {
            Some(WhenFull::Wait) => FAR_PATIENCE,
            _ if self.stalls.values().any(|stall| stall.looks >= LOOKS) => Duration::ZERO,
            _ => CUT_PATIENCE,
        };
        if self.silence(now) < patience { CopyWay::Later } else { CopyWay::PassedOver }
    }

    /// Takes a look for a copy that finds no room. Returns whether to pass the node over. A node before
    /// 0.1.3 does not tell what its subscribers chose, so publishers wait for it.
    pub(super) fn passes_over(
        &mut self,
        now: Instant,
        when_full: Option<WhenFull>,
        obstacle: Obstacle,
    ) -> bool {
        if when_full != Some(WhenFull::Miss) {
            return false;
        }
        if self.stalls.len() > MAX_LANES {
            self.stalls.clear();
        }
        let (lane, idle_since) = obstacle.lane.unzip();
        let stall = self.stalls.entry(lane).or_default();
        if stall.idle_since != idle_since {
            *stall = Stall { idle_since, looks: 0, looked_at: Some(now) };
        }
        if obstacle.has_waited && stall.looked_at.is_none_or(|at| now.since(at) >= LOOK) {
            (stall.looks, stall.looked_at) = (stall.looks.saturating_add(1), Some(now));
        }
        stall.looks >= LOOKS + obstacle.unseen_bytes / BYTES_PER_LOOK
    }
}
