//! How a suspicion begins, and how long it lasts.
//!
//! HyParView and SCAMP routinely disconnect healthy neighbors, so a graceful disconnect raises no
//! suspicion: the peer's other neighbors would detect a crash. Other managers may leave the peer
//! without any neighbor, so there a graceful disconnect does raise suspicion.
//!
//! Only a heartbeat that comes from the suspect itself ends a suspicion. One that arrives by gossip
//! may have been sent before the crash, and have spread slowly because the suspect's neighbors died
//! with it.

use alloc::vec::Vec;

use super::slots::{SLOT, stagger};
use super::{
    Cause, Context, DETECTION_TIME, Detector, Heartbeat, LAST_CHALLENGE_DELAY, Output,
    RECONNECT_DELAY, REFUTE_TIMEOUT, Timer, is_deliberate, suspicion_timeout,
};
use crate::services::groups::RecordState;
use crate::services::groups::exchange::BATCH_DELAY;
use crate::types::{CloseReason, Duration, Instant, NodeId};

/// The extra time for a suspect without a witness. After an outage, both the challenge and its answer may
/// have to repair the broadcast tree.
const REPAIR_TIME: Duration = Duration::from_secs(3);

/// The suspicion of one node. It stays until its time is up, even if it is refuted.
#[derive(Debug)]
pub(super) struct Suspicion {
    /// The heartbeat that the node has to exceed.
    pub(super) state: RecordState,
    pub(super) cause: Cause,
    /// When the timeout begins, which may be after a delay.
    began_at: Instant,
    /// The extra time from then on, if there is no witness.
    repair_time: Duration,
    /// Whether any server has challenged the node since the session ended.
    pub(super) is_challenged: bool,
    /// Whether this server has broadcast a heartbeat since the session ended.
    pub(super) has_sent_heartbeat: bool,
    /// Whether another server has declared the node dead, perhaps at an older heartbeat.
    pub(super) is_declared_dead: bool,
    /// Whether the node itself has sent a higher heartbeat.
    pub(super) is_refuted: bool,
    /// Whether other servers must verify the verdict.
    pub(super) is_unconfirmed: bool,
}

impl Suspicion {
    const fn new(began_at: Instant, state: RecordState, cause: Cause) -> Self {
        Self {
            state,
            cause,
            began_at,
            repair_time: REPAIR_TIME,
            is_challenged: false,
            has_sent_heartbeat: false,
            is_declared_dead: false,
            is_refuted: false,
            is_unconfirmed: !cause.has_witness(),
        }
    }

    /// How long an indirect suspect has to answer a challenge. The time for repairs does not begin anew, because
    /// old heartbeats and challenges can keep arriving after a partition.
    pub(super) fn timeout(&self, cx: &Context<'_>) -> Duration {
        let repair_time = self.repair_time.saturating_sub(cx.now.since(self.began_at));
        match self.cause {
            Cause::NoWitness => suspicion_timeout(cx.rtt) + repair_time,
            _ => cx.rtt.overlay(REFUTE_TIMEOUT),
        }
    }

    /// When this server challenges an indirect suspect.
    pub(super) fn challenge_delay(&self, cx: &Context<'_>) -> Duration {
        self.began_at.since(cx.now) + stagger(cx, self.state.node, cx.records.states().count())
    }

    /// How soon a witness repeats a verdict whose heartbeat is too low. The one with the highest heartbeat goes
    /// first, because its verdict makes those of the others needless.
    pub(super) fn correction_delay(
        &self,
        cx: &Context<'_>,
        lost: &RecordState,
    ) -> Option<Duration> {
        let is_overdue = cx.now.since(self.began_at) >= suspicion_timeout(cx.rtt);
        let is_sure = is_overdue && self.is_challenged && !self.is_refuted && !self.is_indirect();
        let is_comparable = lost.server == self.state.server && lost.beat > 0;
        // In a mesh or a star there can be so many witnesses that they need their time slots.
        if !is_sure || !is_comparable || !cx.topology.has_neighbor_churn {
            return None;
        }
        let lead = self.state.beat.saturating_sub(lost.beat);
        cx.rtt.exchange(8 * SLOT).checked_div(lead.try_into().ok()?)
    }

    /// Whether it began within one suspicion timeout after this time.
    pub(super) fn began_soon_after(&self, at: Instant, cx: &Context<'_>) -> bool {
        (at..=at + suspicion_timeout(cx.rtt)).contains(&self.began_at)
    }

    pub(super) const fn is_indirect(&self) -> bool {
        !matches!(self.cause, Cause::SessionEnded)
    }

    /// Whether the node suspects this one, and still needs its heartbeat.
    pub(super) const fn is_heartbeat_owed(&self) -> bool {
        !self.is_indirect() && !self.has_sent_heartbeat
    }

    /// Whether a second suspicion with this cause would reach its verdict no sooner.
    fn covers(&self, cause: Cause) -> bool {
        !self.is_refuted && (self.cause != Cause::NoWitness || cause == Cause::NoWitness)
    }
}

impl Detector {
    /// Suspects a former peer, and schedules this node's own refutation, the challenges and the verdict.
    pub(super) fn on_session_ended(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
        had_lanes: bool,
    ) {
        if cx.topology.is_isolated() {
            self.isolated_at = Some(cx.now);
        }

        let Some(state) = cx.records.state(node) else {
            // Another witness was quicker. If the peer is only cut off, it still declares this node dead.
            let is_lost = !is_deliberate(reason) && reason != CloseReason::NotWanted;
            if is_lost && cx.records.is_dead(node) && !cx.topology.is_hub(cx.records, cx.me) {
                self.is_suspected_by_dead = true;
                cx.emit(Output::Schedule(RECONNECT_DELAY, Timer::Refute));
            }
            return;
        };
        if cx.topology.is_replacement(reason) && cx.records.can_gossip(node) {
            if had_lanes {
                cx.emit(Output::ScheduleHeartbeat(RECONNECT_DELAY, Heartbeat::ToAnyNeighbor));
            }
            return;
        }

        self.suspicions.insert(node, Suspicion::new(cx.now, state, Cause::SessionEnded));
        let stagger = stagger(cx, node, cx.topology.peers.len());
        let last_challenge_delay = cx.rtt.overlay(LAST_CHALLENGE_DELAY);
        cx.emit(Output::SuspectedDirectly(state, reason));
        cx.emit(Output::Schedule(RECONNECT_DELAY, Timer::Refute));
        cx.emit(Output::Schedule(stagger + RECONNECT_DELAY + BATCH_DELAY, Timer::Challenge(state)));
        cx.emit(Output::Schedule(stagger + last_challenge_delay, Timer::LastChallenge(state)));
        cx.emit(Output::Schedule(stagger + suspicion_timeout(cx.rtt), Timer::Verdict(state)));
    }

    /// Handles the failure of a session on demand. The node's neighbors get time to declare its death
    /// first, so this matters only if none of them is left.
    pub(super) fn on_unreachable(cx: &mut Context<'_>, node: NodeId) {
        if cx.records.state(node).is_some() {
            cx.emit(Output::Schedule(2 * suspicion_timeout(cx.rtt), Timer::Suspect(node)));
        }
    }

    /// Begins an indirect suspicion: challenges a node after `delay`, and declares it dead unless it answers.
    pub(super) fn suspect(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        cause: Cause,
        delay: Duration,
    ) {
        let Some(state) = cx.records.state(node) else { return };
        let mut suspicion = Suspicion::new(cx.now + delay, state, cause);
        // A joining node gets old notices from its neighbors' caches, and cannot tell that they were refuted.
        suspicion.is_unconfirmed |= cx.now.since(self.joined_at) <= suspicion_timeout(cx.rtt);
        // A client with one session has no other path to wait for. But after its own isolation, other clients may
        // still be reconnecting.
        let has_one_hub =
            cx.topology.peers.len() == 1 && cx.topology.has_only_hubs(cx.records, cx.me);
        if has_one_hub && cx.now.since(self.reconnected_at) > DETECTION_TIME {
            suspicion.repair_time = Duration::ZERO;
        }
        self.begin_suspicion(cx, suspicion);
    }

    /// Restarts the suspicions without a witness that gossip has outdated. Their timeout would delay the verdict.
    pub(super) fn renew_suspicions(&mut self, cx: &mut Context<'_>) {
        let outdated = self.suspicions.values().filter(|it| {
            it.cause == Cause::NoWitness && !it.is_refuted && cx.records.has_fresher(&it.state)
        });
        for node in Vec::from_iter(outdated.map(|it| it.state.node)) {
            if let Some(Suspicion { began_at, repair_time, .. }) = self.suspicions.remove(&node)
                && let Some(state) = cx.records.state(node)
            {
                let renewed = Suspicion::new(began_at, state, Cause::NoWitness);
                self.begin_suspicion(cx, Suspicion { repair_time, ..renewed });
            }
        }
    }

    /// Schedules the challenge and the verdict of an indirect suspicion, unless it is needless.
    fn begin_suspicion(&mut self, cx: &mut Context<'_>, suspicion: Suspicion) {
        let Suspicion { state, cause, .. } = suspicion;
        let node = state.node;
        let is_covered = cx.topology.is_connected(node)
            || self.suspicions.get(&node).is_some_and(|known| known.covers(cause));
        // An isolated node could not send the challenge.
        let can_challenge = !cx.topology.is_isolated() && cx.records.can_gossip(node);
        if node == cx.me || is_covered || !can_challenge {
            return;
        }

        let delay = suspicion.challenge_delay(cx);
        cx.emit(Output::SuspectedIndirectly(node, cause));
        cx.emit(Output::Schedule(delay, Timer::LastChallenge(state)));
        cx.emit(Output::SetTimer(delay + suspicion.timeout(cx), Timer::Verdict(state)));
        self.suspicions.insert(node, suspicion);
    }
}
