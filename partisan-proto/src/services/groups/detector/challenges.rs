//! Challenges, and the heartbeats that refute a suspicion.
//!
//! The end of a session makes both of its nodes suspect each other, so this node must raise its own
//! heartbeat too.
//!
//! - Under a partial view only a few nodes see the session end, and each broadcasts a heartbeat.
//!   The peer may have sent its own heartbeat too early, or may suspect nothing. So one of these
//!   nodes challenges it before they declare it dead.
//! - A silent neighbor suggests that links of the broadcast tree have failed too. Under HyParView and SCAMP, the
//!   challenge and its answer are then also flooded.
//! - In a full mesh all nodes see the end. They stagger their timers, and the first one challenges
//!   the peer on behalf of all. A live peer broadcasts a heartbeat, and the nodes that suspect it
//!   answer with theirs.

use super::{Cause, Context, DETECTION_TIME, Detector, Heartbeat, Output, Suspicion, Timer};
use crate::interface::Dissemination::{Thorough, Unannounced, Usual};
use crate::services::groups::RecordState;
use crate::services::groups::exchange::BATCH_DELAY;
use crate::services::groups::records::is_no_fresher;
use crate::types::{Duration, Instant, NodeId};

/// A neighbor that has missed a ping has also missed the heartbeats of this long, with the default settings.
const MIN_SILENCE: Duration = Duration::from_secs(4);
/// How long a dropped neighbor has been silent when it is reported: the default `draining` period.
const MIN_SILENCE_AFTER_DROP: Duration = Duration::from_secs(1);

impl Detector {
    /// Challenges a suspect, unless a challenge or this server's heartbeat is already prompting it
    /// to answer.
    pub(super) fn challenge(&self, cx: &mut Context<'_>, state: RecordState) {
        let is_due = |it: &Suspicion| !it.is_challenged && it.is_heartbeat_owed();
        if self.suspicions.get(&state.node).is_some_and(is_due) && cx.records.is_still_at(&state) {
            cx.emit(Output::Challenge(state, Usual));
            cx.emit(Output::Heartbeat(Heartbeat::Broadcast(Usual)));
        }
    }

    /// Challenges a suspect that has not reacted to this server's heartbeat.
    pub(super) fn last_challenge(&self, cx: &mut Context<'_>, state: RecordState) {
        let Some(suspicion) = self.suspicions.get(&state.node) else { return };
        if !suspicion.is_challenged && cx.records.is_still_at(&state) {
            // Only in a direct suspicion has this server's heartbeat repaired the broadcast tree.
            let spread = if suspicion.is_indirect() { Usual } else { Unannounced };
            cx.emit(Output::Challenge(state, spread));

            // Without a witness, the suspicion allows time to repair the tree.
            if suspicion.cause != Cause::NoWitness && self.has_recent_silence(cx.now) {
                cx.emit(Output::FloodChallenge(state));
            }
        }
    }

    /// Answers a challenge to this node, or notes that a suspect needs no second challenge.
    pub(super) fn on_challenge(&mut self, cx: &mut Context<'_>, state: &RecordState) {
        let has_recent_silence = self.has_recent_silence(cx.now);
        if state.node == cx.me {
            cx.emit(Output::ScheduleHeartbeat(BATCH_DELAY, Heartbeat::Broadcast(Thorough)));
            if has_recent_silence {
                cx.emit(Output::ScheduleHeartbeat(2 * BATCH_DELAY, Heartbeat::Flood));
            }
        } else if let Some(suspicion) = self.suspicions.get_mut(&state.node) {
            // An indirect suspicion may have begun with the answer to an older challenge, which has
            // overtaken that challenge. No further answer to it will come. After a silence, an older challenge
            // may not have been flooded. A joining node gets old challenges from its neighbors' caches.
            let needs_current = suspicion.is_indirect()
                || has_recent_silence
                || suspicion.began_soon_after(self.joined_at, cx);
            suspicion.is_challenged |= !needs_current || is_no_fresher(&suspicion.state, state);

            // Without a witness, the servers know different last heartbeats. They settle on the highest,
            // because its gossip would otherwise restart their suspicions and revive the node.
            if suspicion.cause == Cause::NoWitness
                && !suspicion.is_refuted
                && suspicion.state.server == state.server
                && suspicion.state.beat < state.beat
                && !cx.records.has_fresher(state)
            {
                suspicion.state = *state;
                cx.records.adopt_heartbeat(state);
                let timeout = suspicion.challenge_delay(cx) + suspicion.timeout(cx);
                cx.emit(Output::Schedule(timeout, Timer::Verdict(*state)));
            }
        } else if cx.records.is_dead(state.node) {
            cx.records.adopt_heartbeat(state);
        }
    }

    /// Handles a heartbeat that a node has sent itself. A former neighbor gets one in return, because
    /// it suspects this node too.
    pub(super) fn on_heartbeat(&mut self, cx: &mut Context<'_>, state: &RecordState) {
        cx.records.on_direct_heartbeat(state);
        let Some(suspicion) = self.suspicions.get_mut(&state.node) else { return };
        suspicion.is_refuted |= !is_no_fresher(state, &suspicion.state);
        let is_settled = cx.topology.is_settled(cx.now, state.node);
        if suspicion.is_refuted && suspicion.is_heartbeat_owed() && !is_settled {
            cx.emit(Output::ScheduleHeartbeat(BATCH_DELAY, Heartbeat::Broadcast(Thorough)));
        }
    }

    /// Broadcasts a heartbeat if any server would believe a former peer's claim that this node is
    /// dead. A connected one lets this node refute it first.
    pub(super) fn refute(&mut self, cx: &mut Context<'_>) {
        let is_suspected_by_dead = core::mem::take(&mut self.is_suspected_by_dead);
        let is_open = |(node, suspicion): (&NodeId, &Suspicion)| {
            suspicion.is_heartbeat_owed() && !cx.topology.is_settled(cx.now, *node)
        };
        if !is_suspected_by_dead && !self.suspicions.iter().any(is_open) {
            return;
        }

        let is_indirect = |node| {
            node != cx.me
                && !cx.topology.is_connected(node)
                && self.suspicions.get(&node).is_none_or(Suspicion::is_indirect)
        };
        if cx.records.states().any(|state| is_indirect(state.node)) {
            cx.emit(Output::Heartbeat(Heartbeat::Broadcast(Thorough)));
        }
    }

    /// Handles a missed ping. A neighbor behind a partition will declare this node dead, and a higher heartbeat
    /// makes the others verify that verdict.
    pub(super) fn on_silence(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let is_witness = cx.topology.has_neighbor_churn && cx.records.state(node).is_some();
        let missed = if cx.topology.is_member(node) { MIN_SILENCE } else { MIN_SILENCE_AFTER_DROP };
        if is_witness && self.silence_at.is_none_or(|at| cx.now.since(at) >= missed) {
            self.silence_at = Some(cx.now);
            cx.emit(Output::Heartbeat(Heartbeat::Broadcast(Thorough)));
        }
    }

    /// Whether a neighbor has fallen silent so recently that other links may be losing broadcasts unnoticed.
    fn has_recent_silence(&self, now: Instant) -> bool {
        self.silence_at.is_some_and(|at| now.since(at) <= MIN_SILENCE + DETECTION_TIME)
    }
}
