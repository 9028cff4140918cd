//! Deaths: this server's own verdicts, and the notices of others.
//!
//! A server that may be the one that is cut off marks its verdict as [unconfirmed](Notice::Unconfirmed),
//! and every other server verifies it with its own suspicion. That is so in these cases:
//!
//! - The suspicion had no witness, or came from a session on demand.
//! - This node has no peer, or had none during the suspicion or shortly after the verdict.
//! - The suspicion was indirect, and began just after this node had joined or reconnected.
//!
//! A confirmed verdict is always broadcast. An unconfirmed one usually is not if another server's notice
//! has come first.
//!
//! A node that is cut off with some peers left reports confirmed deaths when it reconnects. These notices
//! are usually not current, because a node broadcasts a heartbeat when a neighbor falls silent. Under
//! HyParView, that includes one that it has just dropped.

use alloc::vec::Vec;

use super::{Cause, Context, DETECTION_TIME, Detector, Output, REFUTE_TIMEOUT, Suspicion, Timer};
use crate::interface::Dissemination::{Unannounced, Usual};
use crate::services::groups::RecordState;
use crate::services::groups::notice::Notice;
use crate::services::groups::records::is_no_fresher;
use crate::types::{Duration, Instance};

/// How long a client waits for a heartbeat that refutes a notice.
const NOTICE_DELAY: Duration = Duration::from_millis(500);

impl Detector {
    /// Declares a suspect dead, unless its heartbeat has grown beyond `state`.
    pub(super) fn on_suspicion_timeout(&mut self, cx: &mut Context<'_>, state: RecordState) {
        cx.emit(Output::SuspicionEnded(state));

        // The node may have reconnected and disconnected again. That newer suspicion has its own
        // timer.
        let suspicion = match self.suspicions.get(&state.node) {
            Some(current) if current.state == state => self.suspicions.remove(&state.node),
            _ => None,
        };
        let is_first = suspicion.as_ref().is_none_or(|suspicion| !suspicion.is_declared_dead);
        // This server may have brought the node's last heartbeat, and have revived it on the others, which then
        // need a new notice.
        let may_have_revived = cx.topology.has_neighbor_churn
            && suspicion.as_ref().is_some_and(|it| it.cause.has_witness());
        let cause = match &suspicion {
            Some(Suspicion { cause: Cause::Unreachable, .. }) => Cause::Unreachable,
            Some(Suspicion { is_unconfirmed: true, .. }) => Cause::NoWitness,
            _ => Cause::LateHeartbeat,
        };

        if !cx.records.is_still_at(&state) {
            // The higher heartbeat has only come by gossip, so it may be from before the crash.
            if suspicion.is_some_and(|suspicion| !suspicion.is_refuted) {
                self.suspect(cx, state.node, cause, Duration::ZERO);
            }
            return;
        }

        mark_dead(cx, &state);
        let notice = cx.records.notice(state);
        let is_confirmed = cause == Cause::LateHeartbeat || notice.is_farewell();
        // If this node has left its cluster, all its peers seem to have left.
        if is_confirmed && !cx.topology.is_isolated() {
            // If another server has declared the death, its broadcast has just repaired the tree.
            return cx.emit(Output::Verdict(notice, if is_first { Usual } else { Unannounced }));
        }

        cx.records.mark_unconfirmed(state.node);
        // A hub may have had its notice from one client, and the others rely on it.
        if is_first || may_have_revived || cx.topology.is_hub(cx.records, cx.me) {
            let is_unwitnessed = cause == Cause::NoWitness;
            let kind = if is_unwitnessed { Notice::Unwitnessed } else { Notice::Unconfirmed };
            cx.emit(Output::Verdict(kind(state), Usual));
        }
    }

    /// Marks the verdicts from the time without a peer as unconfirmed, including those that are still to come.
    pub(super) fn on_joined(&mut self, cx: &mut Context<'_>) {
        self.joined_at = cx.now;
        if let Some(at) = self.isolated_at.take() {
            self.reconnected_at = cx.now;
            cx.records.mark_recent_unconfirmed(cx.now, cx.now.since(at) + DETECTION_TIME);
            self.suspicions.values_mut().for_each(|suspicion| suspicion.is_unconfirmed = true);
        }
    }

    /// Believes, defers, verifies or refutes another server's verdict.
    pub(super) fn on_notice(&mut self, cx: &mut Context<'_>, notice: Notice) {
        let lost = notice.to_wire();
        let node = lost.node;
        if node == cx.me {
            return on_own_notice(cx, notice);
        }
        // The notice may be deferred, and the node may restart before it takes effect.
        if notice.is_farewell() {
            cx.records.mark_left(&lost);
        }

        let refute_timeout = cx.rtt.overlay(REFUTE_TIMEOUT);
        let is_current = !cx.records.has_fresher(&lost);
        if cx.topology.is_connected(node) && cx.records.can_gossip(node) {
            // The notice may come from a node that was itself isolated. Let the peer refute it
            // first.
            if is_current {
                cx.emit(Output::Schedule(refute_timeout / 2, Timer::ForwardNotice(lost)));
                cx.emit(Output::Schedule(refute_timeout, Timer::AcceptNotice(lost)));
            }
        } else if is_current
            && cx.records.has_old_heartbeats()
            && cx.records.state(node).is_some()
            && !self.suspicions.contains_key(&node)
        {
            self.defer(cx, lost);
        } else {
            mark_dead(cx, &lost);
            // This server has a higher heartbeat than the notice. A live node answers the notice with
            // a still higher one.
            if cx.records.state(node).is_some_and(|state| state.server == lost.server) {
                self.suspect(cx, node, cause_of(cx, notice), refute_timeout / 2);
            }
        }

        if let Some(suspicion) = self.suspicions.get_mut(&node) {
            suspicion.is_declared_dead = true;
            if let Some(delay) = suspicion.correction_delay(cx, &lost) {
                cx.emit(Output::SetTimer(delay, Timer::Verdict(suspicion.state)));
            }
        }
    }

    /// Keeps a notice for later, because it may be current only for lack of a recent heartbeat.
    fn defer(&mut self, cx: &mut Context<'_>, lost: RecordState) {
        let delay = cx.rtt.overlay(NOTICE_DELAY);
        if self.deferred.get(&lost.node).is_none_or(|(known, _)| !is_no_fresher(&lost, known)) {
            self.deferred.insert(lost.node, (lost, cx.now + delay));
        }
        cx.emit(Output::Schedule(delay, Timer::AcceptDeferred));
    }

    /// Applies the deferred notices that are due. Those that were refuted have no effect.
    pub(super) fn accept_deferred(&mut self, cx: &mut Context<'_>) {
        let due = self.deferred.values().filter(|(_, due)| *due <= cx.now);
        for lost in Vec::from_iter(due.map(|(lost, _)| *lost)) {
            self.deferred.remove(&lost.node);
            mark_dead(cx, &lost);
        }
        if let Some(next) = self.deferred.values().map(|(_, due)| *due).min() {
            cx.emit(Output::Schedule(next.since(cx.now), Timer::AcceptDeferred));
        }
    }
}

/// Tells a peer that it was declared dead. The notice may have spread by anti-entropy and never
/// reached it.
pub(super) fn forward_notice(cx: &mut Context<'_>, lost: RecordState) {
    if cx.topology.is_connected(lost.node) && !cx.records.has_fresher(&lost) {
        cx.emit(Output::ForwardNotice(lost));
    }
}

/// Removes the members of a dead node, unless it has a higher heartbeat than `lost`.
pub(super) fn mark_dead(cx: &mut Context<'_>, lost: &RecordState) {
    let left = cx.records.mark_dead(cx.now, lost);
    if !left.is_empty() {
        cx.emit(Output::Dead(Instance { node: lost.node, incarnation: lost.server.birth }, left));
    }
}

/// Refutes a notice about this very run, or about an earlier one that would hide its record.
fn on_own_notice(cx: &mut Context<'_>, notice: Notice) {
    let lost = match notice {
        // The version in a farewell is none that this server has to supersede.
        Notice::Farewell(lost) => RecordState { version: 0, ..lost },
        _ => notice.to_wire(),
    };
    let is_this_run = cx.records.state(cx.me).is_some_and(|own| own.server == lost.server);
    if cx.records.supersede(&lost) || is_this_run {
        cx.emit(Output::RepeatRecord);
    }
}

/// The cause of the suspicion that verifies a notice which is not current.
fn cause_of(cx: &Context<'_>, notice: Notice) -> Cause {
    match notice {
        Notice::Tombstone(_) | Notice::Unwitnessed(_) => Cause::NoWitness,
        Notice::Unconfirmed(_) => Cause::Unreachable,
        Notice::Farewell(lost) if lost.beat == 0 => Cause::Unreachable,
        _ if cx.records.is_outdated(&notice.to_wire()) => Cause::NoWitness,
        _ => Cause::LateHeartbeat,
    }
}
