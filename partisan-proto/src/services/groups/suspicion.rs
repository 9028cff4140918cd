//! Failure detection: decides whether a node has died when its session ends.
//!
//! A closed session does not prove that the peer has crashed. As in SWIM, the peer becomes
//! *suspected*. It is declared dead unless it refutes the suspicion with a higher heartbeat within
//! two seconds, or longer on a slow network. Suspicion is mutual, so this node must raise its own
//! heartbeat too.
//!
//! - HyParView and SCAMP routinely disconnect healthy neighbors, so a graceful disconnect raises no
//!   suspicion: the peer's other neighbors would detect a crash. Other managers may leave the peer
//!   without any neighbor, so there a graceful disconnect does raise suspicion.
//! - Under a partial view only a few nodes see the session end, and each broadcasts a heartbeat.
//!   The peer may have sent its own heartbeat too early, or may suspect nothing. So one of these
//!   nodes *challenges* it, by a broadcast that demands a heartbeat, before they declare it dead.
//! - A silent neighbor suggests that links of the broadcast tree have failed too. Under HyParView and SCAMP, the
//!   challenge and its answer are then also flooded.
//! - In a full mesh all nodes see the end. They stagger their timers, and the first one challenges
//!   the peer on behalf of all. A live peer broadcasts a heartbeat, and the nodes that suspect it
//!   answer with theirs.
//!
//! Only a heartbeat that comes from the suspect itself ends a suspicion. One that arrives by gossip
//! may have been sent before the crash, and have spread slowly because the suspect's neighbors died
//! with it.
//!
//! A server also suspects nodes that were not its neighbors. Such an *indirect* suspicion has three causes:
//!
//! - Another server has declared the node dead, but this server knows a newer heartbeat.
//! - An on-demand session with the node has failed. This server may be the one that is cut off, so it
//!   marks its verdict as [`unconfirmed`], and every other server verifies it with its own suspicion.
//! - The node was absent from a [roll call](super::roll_call). That verdict is unconfirmed too. The suspect
//!   gets more time, unless another cause arises.
//!
//! A node that is cut off declares its neighbors dead, and reports those deaths when it reconnects. If it had no
//! peer left, it marks them as unconfirmed. Otherwise the first of these causes usually applies, because a node
//! broadcasts a heartbeat when a neighbor falls silent. Under HyParView, that includes one that it has just dropped.
//! A node that has just joined or reconnected marks the verdicts of its indirect suspicions as unconfirmed too.
//! No server immediately believes the death of a node to which it is connected.

use alloc::vec::Vec;

use super::exchange::{BATCH_DELAY, Task, next_in_turn, rank};
use super::messages::MemberMessage;
use super::records::{Records, is_farewell, is_no_fresher, unconfirmed, unwitnessed};
use super::roster::ISOLATION_TIMEOUT;
use super::{GroupNews, GroupServer, RecordState};
use crate::interface::Dissemination;
use crate::processes::ActorContext;
use crate::processes::host::report_death;
use crate::types::log::{Variant, debug};
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Instance, Instant, NodeId};

/// How long a server waits for a reconnect before it spends a broadcast on a closed session.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// How long a suspect has to answer the last challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_millis(400);
/// When a server challenges a suspect that nobody has challenged yet. By then its own heartbeat has
/// repaired the broadcast tree, so the challenge needs no Plumtree announcements.
const LAST_CHALLENGE_DELAY: Duration = Duration::from_millis(1_600);
/// How long a node has to refute its death if this server has not seen its session end.
const REFUTE_TIMEOUT: Duration = Duration::from_secs(1);
/// The extra time for a suspect without a witness. After an outage, both the challenge and its answer may
/// have to repair the broadcast tree.
const REPAIR_TIME: Duration = Duration::from_secs(3);
/// For how long a node may have been cut off when its last session times out.
const DETECTION_TIME: Duration = Duration::from_secs(10);
/// A neighbor that has missed a ping has also missed the heartbeats of this long, with the default settings.
const MIN_SILENCE: Duration = Duration::from_secs(4);
/// How long a dropped neighbor has been silent when it is reported: the default `draining` period.
const MIN_SILENCE_AFTER_DROP: Duration = Duration::from_secs(1);
/// The length of a time slot. Servers that suspect the same node act in different slots, so that
/// usually only the first has to broadcast.
const SLOT: Duration = Duration::from_millis(50);
/// The number of the last time slot.
const MAX_SLOT: u32 = 32;

/// The suspected nodes.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    by_node: OrderedMap<NodeId, Suspicion>,
    /// When the last session ended, while there is none.
    isolated_at: Option<Instant>,
    /// When the last such isolation ended.
    reconnected_at: Instant,
    /// When the first session opened, after the start or an isolation.
    joined_at: Instant,
    /// Whether a node that was already declared dead has lost its session since the last refutation.
    is_suspected_by_dead: bool,
    /// When a silent neighbor last prompted a heartbeat.
    silence_at: Option<Instant>,
}

#[derive(Debug)]
struct Suspicion {
    /// The record of the node at the end of the session.
    state: RecordState,
    /// When the timeout begins, which may be after a delay.
    began_at: Instant,
    /// The extra time from then on, if there is no witness.
    repair_time: Duration,
    /// Whether any server has challenged the node since the session ended.
    is_challenged: bool,
    /// Whether this server has broadcast a heartbeat since the session ended.
    has_sent_heartbeat: bool,
    /// Whether another server has declared the node dead, perhaps at an older heartbeat.
    is_declared_dead: bool,
    /// Whether the node itself has sent a higher heartbeat.
    is_refuted: bool,
    /// Whether other servers must verify the verdict.
    is_unconfirmed: bool,
    cause: Cause,
}

/// Why a node is suspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// It was a neighbor, and so suspects this node in turn.
    SessionEnded,
    /// A neighbor of the node has suspected it, but at an older heartbeat.
    LateHeartbeat,
    /// Some node could not reach it on demand.
    Unreachable,
    /// It was absent from a roll call, or a verdict is old or [`unwitnessed`].
    NoWitness,
}

impl Cause {
    /// The cause for a death notice that this server cannot believe at once.
    fn of_notice(lost: RecordState, records: &Records) -> Self {
        match lost {
            RecordState { version: 0, .. } => Self::NoWitness,
            _ if lost == unconfirmed(lost) => Self::Unreachable,
            _ if records.is_outdated(&lost) => Self::NoWitness,
            _ => Self::LateHeartbeat,
        }
    }
}

impl Suspicion {
    const fn new(now: Instant, state: RecordState, cause: Cause) -> Self {
        Self {
            state,
            began_at: now,
            repair_time: REPAIR_TIME,
            is_challenged: false,
            has_sent_heartbeat: false,
            is_declared_dead: false,
            is_refuted: false,
            is_unconfirmed: matches!(cause, Cause::Unreachable | Cause::NoWitness),
            cause,
        }
    }

    /// How long an indirect suspect has to answer a challenge. The time for repairs does not begin anew, because
    /// old heartbeats and challenges can keep arriving after a partition.
    fn timeout(&self, cx: &ActorContext<'_>) -> Duration {
        match self.cause {
            Cause::NoWitness => {
                suspicion_timeout(cx)
                    + self.repair_time.saturating_sub(cx.now().since(self.began_at))
            }
            _ => cx.rtt().overlay(REFUTE_TIMEOUT),
        }
    }

    /// Whether a second suspicion with this cause would reach its verdict no sooner.
    fn covers(&self, cause: Cause) -> bool {
        !self.is_refuted && (self.cause != Cause::NoWitness || cause == Cause::NoWitness)
    }

    /// How soon a witness repeats a verdict whose heartbeat is too low. The one with the highest heartbeat goes
    /// first, because its verdict makes those of the others needless.
    fn correction_delay(&self, cx: &ActorContext<'_>, lost: &RecordState) -> Option<Duration> {
        let has_had_time =
            self.is_challenged && cx.now().since(self.began_at) >= suspicion_timeout(cx);
        if !has_had_time
            || self.is_indirect()
            || self.is_refuted
            || self.state.server != lost.server
            || lost.beat == 0
        {
            return None;
        }
        let lead = self.state.beat.saturating_sub(lost.beat);
        cx.rtt().exchange(8 * SLOT).checked_div(lead.try_into().ok()?)
    }

    const fn is_indirect(&self) -> bool {
        !matches!(self.cause, Cause::SessionEnded)
    }

    /// Whether the node suspects this one, and still needs its heartbeat.
    const fn is_heartbeat_owed(&self) -> bool {
        !self.is_indirect() && !self.has_sent_heartbeat
    }
}

impl Suspicions {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub(super) const fn isolated_at(&self) -> Option<Instant> {
        self.isolated_at
    }

    pub(super) const fn reconnected_at(&self) -> Instant {
        self.reconnected_at
    }

    fn has_just_reconnected(&self, now: Instant) -> bool {
        now.since(self.reconnected_at) <= DETECTION_TIME
    }

    /// Marks the verdicts from the time without a peer as unconfirmed, including those that are still to come.
    pub(super) fn end_isolation(&mut self, now: Instant, records: &mut Records) {
        self.joined_at = now;
        if let Some(at) = self.isolated_at.take() {
            self.reconnected_at = now;
            records.mark_recent_unconfirmed(now, now.since(at) + DETECTION_TIME);
            self.by_node.values_mut().for_each(|suspicion| suspicion.is_unconfirmed = true);
        }
    }

    /// Notes that a neighbor has fallen silent. Returns whether this server needs a new heartbeat.
    pub(super) fn on_silence(&mut self, now: Instant, is_member: bool) -> bool {
        let missed = if is_member { MIN_SILENCE } else { MIN_SILENCE_AFTER_DROP };
        let is_new = self.silence_at.is_none_or(|at| now.since(at) >= missed);
        if is_new {
            self.silence_at = Some(now);
        }
        is_new
    }

    /// Whether a neighbor has fallen silent so recently that other links may be losing broadcasts unnoticed.
    fn has_recent_silence(&self, now: Instant) -> bool {
        self.silence_at.is_some_and(|at| now.since(at) <= MIN_SILENCE + DETECTION_TIME)
    }

    pub(super) fn on_heartbeat_sent(&mut self) {
        self.by_node.values_mut().for_each(|suspicion| suspicion.has_sent_heartbeat = true);
    }
}

impl GroupServer {
    /// Handles the end of a session. Unless the overlay has only replaced a healthy neighbor,
    /// suspects the peer, and schedules this node's own refutation, the challenges and the verdict.
    pub(super) fn on_node_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        let settles_at = self.connected.remove(&node);
        self.roll_call.on_node_down(cx.me().node, node, reason);
        self.on_down_for_digests(cx, node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.forget(cx, node);
        }
        if self.connected.is_empty() {
            self.suspicions.isolated_at = Some(cx.now());
            if self.roster.is_some() {
                // A peer that has timed out has been gone for a while.
                let gone_for = if reason == CloseReason::PingTimeout {
                    DETECTION_TIME / 2
                } else {
                    Duration::ZERO
                };
                self.schedule(cx, ISOLATION_TIMEOUT - gone_for, Task::ListAlone(cx.now()));
            }
        }

        let is_deliberate =
            matches!(reason, CloseReason::Left | CloseReason::Removed | CloseReason::Stopped);
        if let Some(state) = self.records.state(node).filter(|_| is_deliberate)
            && self.is_in_roster(node)
        {
            self.records.mark_left(&state);
        }

        // Another server's death notice may have arrived just before the session ended. It was
        // deferred only because the node was connected, so it takes effect now, unless the overlay has only
        // replaced a healthy neighbor.
        let is_replaced = reason == CloseReason::NotWanted && self.has_neighbor_churn;
        let death_notices = self.timers.values().filter_map(|task| match task {
            Task::AcceptDeath(lost) if lost.node == node && !is_replaced => Some(*lost),
            _ => None,
        });
        for lost in death_notices.collect::<Vec<_>>() {
            self.mark_dead(cx, &lost);
        }

        let Some(state) = self.records.state(node) else {
            // Another witness was quicker. If the peer is only cut off, it still declares this node dead.
            let is_lost = !is_deliberate && reason != CloseReason::NotWanted;
            if is_lost && self.records.is_dead(node) && !self.is_hub(cx.me().node) {
                self.suspicions.is_suspected_by_dead = true;
                self.schedule(cx, RECONNECT_DELAY, Task::Refute);
            }
            return;
        };
        // The overlay has replaced a healthy neighbor. A server before 0.1.3 suspects this node
        // even then, so it takes the path below.
        if is_replaced && self.records.can_gossip(node) {
            if settles_at.is_some_and(|at| at <= cx.now()) {
                self.schedule(cx, RECONNECT_DELAY, Task::RefreshNeighbor);
            }
            return;
        }

        debug!(cx, "node suspected", peer = node, reason = reason);
        self.probes.on_node_down(state);
        self.suspicions.by_node.insert(node, Suspicion::new(cx.now(), state, Cause::SessionEnded));

        let stagger = stagger(cx, node, self.connected.len());
        self.schedule(cx, RECONNECT_DELAY, Task::Refute);
        self.schedule(cx, RECONNECT_DELAY + BATCH_DELAY + stagger, Task::Challenge(state));
        let last_challenge_delay = cx.rtt().overlay(LAST_CHALLENGE_DELAY) + stagger;
        self.schedule(cx, last_challenge_delay, Task::LastChallenge(state));
        self.schedule(cx, suspicion_timeout(cx) + stagger, Task::SuspicionTimeout(state));
    }

    /// Handles the failure of a session on demand. The node's neighbors get time to declare its death
    /// first, so this matters only if none of them is left.
    pub(super) fn on_unreachable(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.records.state(node).is_some() {
            self.schedule(cx, 2 * suspicion_timeout(cx), Task::Suspect(node));
        }
    }

    /// Challenges a node after `delay`, and declares it dead unless it answers.
    pub(super) fn suspect_indirectly(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        cause: Cause,
        delay: Duration,
    ) {
        let Some(state) = self.records.state(node) else { return };
        let mut suspicion = Suspicion::new(cx.now() + delay, state, cause);
        // A joining node gets old notices from its neighbors' caches, and cannot tell that they were refuted.
        suspicion.is_unconfirmed |=
            cx.now().since(self.suspicions.joined_at) <= suspicion_timeout(cx);
        // A client with one session has no other path to wait for. But after its own isolation, other clients may
        // still be reconnecting.
        let has_one_hub = self.connected.len() == 1 && self.has_only_hubs(cx);
        if has_one_hub && !self.suspicions.has_just_reconnected(cx.now()) {
            suspicion.repair_time = Duration::ZERO;
        }
        self.begin_suspicion(cx, suspicion);
    }

    /// Schedules the challenge and the verdict of an indirect suspicion, unless it is needless.
    fn begin_suspicion(&mut self, cx: &mut ActorContext<'_>, suspicion: Suspicion) {
        let Suspicion { state, cause, began_at, .. } = suspicion;
        let node = state.node;
        let is_covered = self.connected.contains_key(&node)
            || self.suspicions.by_node.get(&node).is_some_and(|known| known.covers(cause));
        // An isolated node could not send the challenge, and a server before 0.1.3 would not answer.
        let can_challenge = !self.connected.is_empty() && self.records.can_gossip(node);
        if node == cx.me().node || is_covered || !can_challenge {
            return;
        }

        debug!(cx, "node suspected", peer = node, reason = Variant(&cause));
        let delay = began_at.since(cx.now()) + stagger(cx, node, self.records.states().count());
        self.schedule(cx, delay, Task::LastChallenge(state));
        self.set_timer(cx, delay + suspicion.timeout(cx), Task::SuspicionTimeout(state));
        self.suspicions.by_node.insert(node, suspicion);
    }

    /// Restarts the suspicions without a witness that gossip has outdated. Their timeout would delay the verdict.
    pub(super) fn renew_suspicions(&mut self, cx: &mut ActorContext<'_>) {
        let outdated = self.suspicions.by_node.values().filter(|it| {
            it.cause == Cause::NoWitness && !it.is_refuted && self.records.has_fresher(&it.state)
        });
        for node in Vec::from_iter(outdated.map(|it| it.state.node)) {
            if let Some(outdated) = self.suspicions.by_node.remove(&node)
                && let Some(state) = self.records.state(node)
            {
                let renewed = Suspicion::new(outdated.began_at, state, Cause::NoWitness);
                self.begin_suspicion(
                    cx,
                    Suspicion { repair_time: outdated.repair_time, ..renewed },
                );
            }
        }
    }

    /// Sends a heartbeat to one current neighbor, after the overlay has replaced another, or after an
    /// invitation to a node that is not directly connected.
    ///
    /// That node may be the only one with this node's latest heartbeat. If this node crashed now, its
    /// neighbors would declare it dead at an older heartbeat, which that node would ignore.
    pub(super) fn refresh_neighbor(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(node) = next_in_turn(cx.me().node, self.compared, self.neighbors(cx.now())) {
            self.send_heartbeat(cx, node);
        }
    }

    /// Sends a heartbeat to each server that would believe a former peer's claim that this node is
    /// dead.
    pub(super) fn refute(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        let is_suspected_by_dead = core::mem::take(&mut self.suspicions.is_suspected_by_dead);
        let is_open = |(node, suspicion): (&NodeId, &Suspicion)| {
            suspicion.is_heartbeat_owed() && !self.is_settled(cx.now(), *node)
        };
        if !is_suspected_by_dead && !self.suspicions.by_node.iter().any(is_open) {
            return;
        }

        let is_indirect = |node| {
            node != me
                && !self.connected.contains_key(&node)
                && self.suspicions.by_node.get(&node).is_none_or(|known| known.is_indirect())
        };
        if self.records.states().any(|state| is_indirect(state.node)) {
            return self.broadcast_heartbeat(cx, Dissemination::Thorough);
        }

        // All servers are connected to this one. Only those before 0.1.3 believe such a claim at
        // once.
        let old_servers = self.connected_servers().filter(|node| !self.records.can_gossip(*node));
        for node in old_servers.collect::<Vec<_>>() {
            self.send_heartbeat(cx, node);
        }
    }

    /// Challenges a suspect, unless a challenge or this server's heartbeat is already prompting it
    /// to answer.
    pub(super) fn challenge(&mut self, cx: &mut ActorContext<'_>, state: RecordState) {
        let is_due =
            |suspicion: &Suspicion| !suspicion.is_challenged && suspicion.is_heartbeat_owed();
        if self.suspicions.by_node.get(&state.node).is_some_and(is_due) && self.is_silent(&state) {
            self.broadcast_extension(cx, &MemberMessage::Challenge(state), Dissemination::Usual);
            self.broadcast_heartbeat(cx, Dissemination::Usual);
        }
    }

    /// Challenges a suspect that has not reacted to this server's heartbeat.
    pub(super) fn last_challenge(&self, cx: &mut ActorContext<'_>, state: RecordState) {
        let Some(suspicion) = self.suspicions.by_node.get(&state.node) else { return };
        if !suspicion.is_challenged && self.is_silent(&state) {
            // Only in a direct suspicion has this server's heartbeat repaired the broadcast tree.
            let spread = if suspicion.is_indirect() {
                Dissemination::Usual
            } else {
                Dissemination::Unannounced
            };
            self.broadcast_extension(cx, &MemberMessage::Challenge(state), spread);

            // Without a witness, the suspicion allows time to repair the tree.
            if suspicion.cause != Cause::NoWitness && self.suspicions.has_recent_silence(cx.now()) {
                self.flood(cx, MemberMessage::Challenge(state).write());
            }
        }
    }

    /// Answers a challenge to this node, or notes that a suspect needs no second challenge.
    pub(super) fn on_challenge(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        let has_recent_silence = self.suspicions.has_recent_silence(cx.now());
        if state.node == cx.me().node {
            self.schedule(cx, BATCH_DELAY, Task::BroadcastHeartbeat);
            if has_recent_silence {
                self.schedule(cx, 2 * BATCH_DELAY, Task::FloodHeartbeat);
            }
        } else if let Some(suspicion) = self.suspicions.by_node.get_mut(&state.node) {
            // An indirect suspicion may have begun with the answer to an older challenge, which has
            // overtaken that challenge. No further answer to it will come. After a silence, an older challenge
            // may not have been flooded.
            let needs_current = suspicion.is_indirect() || has_recent_silence;
            suspicion.is_challenged |= !needs_current || is_no_fresher(&suspicion.state, state);

            // Without a witness, the servers know different last heartbeats. They settle on the highest,
            // because its gossip would otherwise restart their suspicions and revive the node.
            if suspicion.cause == Cause::NoWitness
                && !suspicion.is_refuted
                && suspicion.state.server == state.server
                && suspicion.state.beat < state.beat
                && !self.records.has_fresher(state)
            {
                suspicion.state = *state;
                self.records.adopt_heartbeat(state);
                let stagger = stagger(cx, state.node, self.records.states().count());
                let timeout = suspicion.began_at.since(cx.now()) + stagger + suspicion.timeout(cx);
                self.schedule(cx, timeout, Task::SuspicionTimeout(*state));
            }
        } else if self.records.is_dead(state.node) {
            self.records.adopt_heartbeat(state);
        }
    }

    /// Handles a heartbeat that a node has sent itself. A former neighbor gets one in return, because
    /// it suspects this node too.
    pub(super) fn on_heartbeat(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        self.records.on_direct_heartbeat(state);
        let is_connected = self.is_settled(cx.now(), state.node);
        let Some(suspicion) = self.suspicions.by_node.get_mut(&state.node) else { return };
        suspicion.is_refuted |= !is_no_fresher(state, &suspicion.state);
        if suspicion.is_refuted && suspicion.is_heartbeat_owed() && !is_connected {
            self.schedule(cx, BATCH_DELAY, Task::BroadcastHeartbeat);
        }
    }

    /// Declares a suspect dead, unless its heartbeat has grown beyond `state`.
    pub(super) fn on_suspicion_timeout(&mut self, cx: &mut ActorContext<'_>, state: RecordState) {
        self.probes.on_suspicion_ended(&state);

        // The node may have reconnected and disconnected again. That newer suspicion has its own
        // timer.
        let suspicion = match self.suspicions.by_node.get(&state.node) {
            Some(current) if current.state == state => self.suspicions.by_node.remove(&state.node),
            _ => None,
        };
        let is_first = suspicion.as_ref().is_none_or(|suspicion| !suspicion.is_declared_dead);
        // This server may have brought the node's last heartbeat, and have revived it on the others, which then
        // need a new notice.
        let may_have_revived = self.has_neighbor_churn
            && suspicion
                .as_ref()
                .is_some_and(|it| matches!(it.cause, Cause::SessionEnded | Cause::LateHeartbeat));
        let cause = match &suspicion {
            Some(Suspicion { cause: Cause::Unreachable, .. }) => Cause::Unreachable,
            Some(Suspicion { is_unconfirmed: true, .. }) => Cause::NoWitness,
            _ => Cause::LateHeartbeat,
        };

        if !self.is_silent(&state) {
            // The higher heartbeat has only come by gossip, so it may be from before the crash.
            if suspicion.is_some_and(|suspicion| !suspicion.is_refuted) {
                self.suspect_indirectly(cx, state.node, cause, Duration::ZERO);
            }
            return;
        }

        self.mark_dead(cx, &state);
        let is_confirmed =
            cause == Cause::LateHeartbeat || is_farewell(&self.records.notice(state));
        // If this node has left its cluster, all its peers seem to have left.
        if !is_confirmed || self.connected.is_empty() {
            self.records.mark_unconfirmed(state.node);
            // A hub may have had its notice from one client, and the others rely on it.
            if is_first || may_have_revived || self.is_hub(cx.me().node) {
                let notice =
                    if cause == Cause::NoWitness { unwitnessed(state) } else { unconfirmed(state) };
                self.broadcast(cx, &GroupNews::Lost(notice), Dissemination::Usual);
            }
        } else {
            // If another server has declared the death, its broadcast has just repaired the tree.
            let spread = if is_first { Dissemination::Usual } else { Dissemination::Unannounced };
            self.broadcast(cx, &GroupNews::Lost(self.records.notice(state)), spread);
        }
    }

    /// Handles another server's declaration that a node is dead.
    pub(super) fn on_death_notice(&mut self, cx: &mut ActorContext<'_>, lost: RecordState) {
        let node = lost.node;
        // The notice may be deferred, and the node may restart before it takes effect.
        if is_farewell(&lost) && node != cx.me().node {
            self.records.mark_left(&lost);
            if let Some(roster) = &mut self.roster {
                roster.on_farewell(lost);
            }
        }

        if node == cx.me().node {
            // The version in a farewell is none that this server has to supersede.
            let version = if is_farewell(&lost) { 0 } else { lost.version };
            self.on_own_state(cx, &RecordState { version, ..lost });
            if self.records.state(node).is_some_and(|own| own.server == lost.server) {
                // The notice is about this very run, so others have dropped its record. Send it
                // again.
                self.rewind_broadcasts(node);
                self.schedule(cx, BATCH_DELAY, Task::BroadcastHeartbeat);
            }
        } else if !self.connected.contains_key(&node) || !self.records.can_gossip(node) {
            if self.defer_notice(cx, lost) {
                return;
            }
            self.mark_dead(cx, &lost);
            // This server has a higher heartbeat than the notice. A live node answers the notice with
            // a still higher one.
            if self.records.state(node).is_some_and(|state| state.server == lost.server) {
                let cause = Cause::of_notice(lost, &self.records);
                self.suspect_indirectly(cx, node, cause, cx.rtt().overlay(REFUTE_TIMEOUT) / 2);
            }
        } else if !self.records.has_fresher(&lost) {
            // The notice may come from a node that was itself isolated. Let the peer refute it
            // first.
            self.schedule(cx, cx.rtt().overlay(REFUTE_TIMEOUT) / 2, Task::ForwardDeathNotice(lost));
            self.schedule(cx, cx.rtt().overlay(REFUTE_TIMEOUT), Task::AcceptDeath(lost));
        }

        if let Some(suspicion) = self.suspicions.by_node.get_mut(&node) {
            suspicion.is_declared_dead = true;
            // In a mesh or a star there can be so many witnesses that they need their time slots.
            if self.has_neighbor_churn
                && let Some(delay) = suspicion.correction_delay(cx, &lost)
            {
                let task = Task::SuspicionTimeout(suspicion.state);
                self.set_timer(cx, delay, task);
            }
        }
    }

    /// Tells a peer that it was declared dead. The notice may have spread by anti-entropy and never
    /// reached it.
    pub(super) fn forward_death_notice(&self, cx: &mut ActorContext<'_>, lost: RecordState) {
        if self.connected.contains_key(&lost.node) && !self.records.has_fresher(&lost) {
            Self::send(cx, lost.node, GroupNews::Lost(lost).write());
        }
    }

    /// Removes the members of a dead node, unless it has a higher heartbeat than `lost`. Outside a
    /// full mesh, also reports the death to the local node, which may have had no session with it.
    pub(super) fn mark_dead(&mut self, cx: &mut ActorContext<'_>, lost: &RecordState) {
        let left = self.records.mark_dead(cx.now(), lost);
        if !left.is_empty() {
            debug!(
                cx,
                "group members removed",
                peer = lost.node,
                reason = "the node was declared dead"
            );
        }
        if self.is_partial && !left.is_empty() {
            report_death(cx, Instance { node: lost.node, incarnation: lost.server.birth });
        }
        self.propagate(cx, left);
    }

    /// Whether a server has just been declared dead, so that the verdict may still be spreading. Until it
    /// has, others gossip heartbeats from before the crash, which must not revive the server.
    pub(super) fn is_dying(&self, cx: &ActorContext<'_>, state: &RecordState) -> bool {
        let is_recent = |died_at| cx.now().since(died_at) < suspicion_timeout(cx);
        // A node that catches up was isolated, and has declared all others dead.
        self.catch_up.is_none()
            && !self.connected.contains_key(&state.node)
            && self.records.died_at(state).is_some_and(is_recent)
    }

    /// Whether a node is not yet declared dead, and its heartbeat is still the one in this state.
    fn is_silent(&self, suspected: &RecordState) -> bool {
        let state = self.records.state(suspected.node);
        state.is_some_and(|state| (state.server, state.beat) == (suspected.server, suspected.beat))
    }
}

/// How long this server lets others act first, if up to `servers` suspect the same node.
fn stagger(cx: &ActorContext<'_>, node: NodeId, servers: usize) -> Duration {
    // A slot lasts at least one hop, which is a quarter of the timeout of an exchange.
    let slot = cx.rtt().exchange(4 * SLOT) / 4;
    slot * time_slot(rank(cx.me().node, node), servers)
}

/// How long a former neighbor has to refute a suspicion.
pub(super) fn suspicion_timeout(cx: &ActorContext<'_>) -> Duration {
    cx.rtt().overlay(LAST_CHALLENGE_DELAY) + cx.rtt().overlay(CHALLENGE_TIMEOUT)
}

/// Maps a server's pseudorandom rank to its time slot. The number of servers per slot doubles every
/// four slots, so the earliest server is usually alone in its slot, whatever the size of the
/// cluster.
pub(super) fn time_slot(rank: u64, peers: usize) -> u32 {
    let quarters = 4 + (rank >> 32) % (4 * peers.clamp(8, 1 << 12) as u64);
    // `log2(x^4)` grows by four when `x` doubles. Subtracting `log2(4^4)` makes the first slot 0.
    (quarters.pow(4).ilog2() - 8).min(MAX_SLOT)
}
