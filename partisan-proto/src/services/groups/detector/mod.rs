//! The failure detector: a state machine that decides when another node is dead.
//!
//! A closed session does not prove that the peer has crashed. As in SWIM, the peer becomes
//! *suspected*, and is *challenged* by a broadcast that demands a higher heartbeat. If none comes in
//! time, this server declares the peer dead, and broadcasts that *verdict* as a [`Notice`].
//!
//! [`Detector::handle`] takes one [`Input`], and appends [`Output`]s to a [`Context`]. The
//! [server](super::detection) keeps the timers and sends the messages. Heartbeats and deaths are
//! stored only in the [`Records`], which the detector borrows.
//!
//! # States and transitions
//!
//! A notice is *current* unless this server knows a higher heartbeat than the one in it. An
//! unconfirmed or unwitnessed [kind](Notice) has the heartbeat zero, and so is never current. A node
//! that shuts down gracefully sends a current notice about itself. A notice about an earlier run of
//! the node is ignored. An *accused* node has a current notice that is not believed yet.
//!
//! | | State | Event | Next state |
//! |---|---|---|---|
//! | 1 | alive | Its session ends, unless the overlay has replaced a healthy neighbor. | suspected for 2 s |
//! | 2 | alive | A session on demand with it failed 4 s ago. | suspected for 1 s |
//! | 3 | alive | A notice arrives that is not current. It is [unwitnessed](Notice::Unwitnessed), a [tombstone](Notice::Tombstone), or [witnessed](Notice::Witnessed) but older than a heartbeat from the node itself. | suspected for 5.5 s |
//! | 4 | alive | Any other notice arrives that is not current. | suspected for 1.5 s |
//! | 5 | alive | It is absent from a [roll call](super::roll_call). | suspected for 5 s |
//! | 6 | suspected | A higher heartbeat comes from the node itself. A new session alone refutes nothing. | alive |
//! | 7 | suspected | The time is up, and a higher heartbeat has come only by gossip, so it may be from before the crash. | alive if it is connected, and otherwise suspected for 1 s, or for 5 s if the verdict would be [unwitnessed](Notice::Unwitnessed) |
//! | 8 | suspected | The time is up, and no higher heartbeat has come. | **dead**, by this server's [verdict](verdicts) |
//! | 9 | alive or suspected | A current notice arrives, and rows 10 and 11 do not apply. | **dead** |
//! | 10 | alive or suspected | A current notice arrives while it is connected. | accused for 1 s |
//! | 11 | alive | A current notice arrives while it is not connected, at a client that [knows only old heartbeats](super::digests). | accused for 0.5 s |
//! | 12 | accused | A higher heartbeat comes. | alive |
//! | 13 | accused | The time is up, or its session ends as in row 1. | **dead** |
//! | 14 | any | Its heartbeat [stands still](Records::expire) for 180 s, or a later run [follows its farewell](Records::end_if_left). | **dead** |
//! | 15 | dead | A higher heartbeat comes, but not in a challenge, nor in a comparison's answer [within 2 s](super::replication) of the death. | alive |
//!
//! - Row 1 begins when the session closes. If the peer's machine has failed silently, that is only
//!   after the keep-alive's timeout.
//! - The times hold on a fast network, and grow with the round trip. Each suspicion also waits for
//!   this server's [time slot](slots), at most 1.6 s. Under HyParView and SCAMP, a witness may skip the
//!   rest of that wait to correct a notice that is not current.
//! - Rows 2 to 5 are *indirect* suspicions. None begins while the suspect is connected, or while this
//!   node has no peer.
//! - Rows 3 and 5 include 3 s to repair the broadcast tree, which a client with
//!   one hub gives only after its own isolation. Any other suspicion replaces them, and a higher
//!   heartbeat by gossip restarts them at once, without a new repair time.
//! - Until the first change of a node's record has arrived, row 1 has no exception for it, and rows 2 to 5
//!   and 10 do not apply. In rows 9 and 11 it then counts as not connected.
//!
//! [`suspicions`] says how a suspicion begins, [`challenges`] how it is refuted, and [`verdicts`] how it
//! ends in a death.

mod challenges;
mod slots;
mod suspicions;
#[cfg(test)]
mod tests;
mod verdicts;

use alloc::vec::Vec;

use self::suspicions::Suspicion;
use super::RecordState;
use super::notice::Notice;
use super::records::{Change, Records};
use super::topology::Topology;
use crate::interface::Dissemination;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{CloseReason, Duration, Instance, Instant, NodeId};

/// How long a server waits for a reconnect before it spends a broadcast on a closed session.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// For how long a node may have been cut off when its last session times out.
pub(super) const DETECTION_TIME: Duration = Duration::from_secs(10);
/// When a server challenges a suspect that nobody has challenged yet. By then its own heartbeat has
/// repaired the broadcast tree, so the challenge needs no Plumtree announcements.
const LAST_CHALLENGE_DELAY: Duration = Duration::from_millis(1_600);
/// How long a suspect has to answer the last challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a node has to refute its death if this server has not seen its session end.
const REFUTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The failure detector of one server.
#[derive(Debug, Default)]
pub(super) struct Detector {
    suspicions: OrderedMap<NodeId, Suspicion>,
    /// The notices that a client has deferred, each with the time from which it is believed.
    deferred: OrderedMap<NodeId, (RecordState, Instant)>,
    /// When the last session ended, while there is none.
    pub(super) isolated_at: Option<Instant>,
    /// When the last such isolation ended.
    pub(super) reconnected_at: Instant,
    /// When the first session opened, after the start or an isolation.
    joined_at: Instant,
    /// Whether a node that was already declared dead has lost its session since the last refutation.
    is_suspected_by_dead: bool,
    /// When a silent neighbor last prompted a heartbeat.
    silence_at: Option<Instant>,
}

impl Detector {
    pub(super) fn handle(&mut self, cx: &mut Context<'_>, input: Input) {
        match input {
            Input::Joined => self.on_joined(cx),
            Input::SessionEnded { node, reason, had_lanes } => {
                self.on_session_ended(cx, node, reason, had_lanes);
            }
            Input::Silent(node) => self.on_silence(cx, node),
            Input::Unreachable(node) => Self::on_unreachable(cx, node),
            Input::Absent(node) => self.suspect(cx, node, Cause::NoWitness, Duration::ZERO),
            Input::Heartbeat(state) => self.on_heartbeat(cx, &state),
            Input::Gossip => self.renew_suspicions(cx),
            Input::Challenge(state) => self.on_challenge(cx, &state),
            Input::Notice(notice) => self.on_notice(cx, notice),
            Input::HeartbeatBroadcast => {
                self.suspicions.values_mut().for_each(|it| it.has_sent_heartbeat = true);
            }
            Input::Timer(timer) => self.on_timer(cx, timer),
        }
    }

    fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Suspect(node) => self.suspect(cx, node, Cause::Unreachable, Duration::ZERO),
            Timer::Refute => self.refute(cx),
            Timer::Challenge(state) => self.challenge(cx, state),
            Timer::LastChallenge(state) => self.last_challenge(cx, state),
            Timer::Verdict(state) => self.on_suspicion_timeout(cx, state),
            Timer::ForwardNotice(lost) => verdicts::forward_notice(cx, lost),
            Timer::AcceptNotice(lost) => verdicts::mark_dead(cx, &lost),
            Timer::AcceptDeferred => self.accept_deferred(cx),
        }
    }
}

/// What the detector borrows for one input, and where it puts its outputs.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub(super) me: NodeId,
    pub(super) now: Instant,
    pub(super) rtt: Rtt,
    pub(super) topology: &'a Topology,
    pub(super) records: &'a mut Records,
    pub(super) outputs: Vec<Output>,
}

impl Context<'_> {
    fn emit(&mut self, output: Output) {
        self.outputs.push(output);
    }
}

/// What the detector learns.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input {
    /// A node without a peer has opened a session.
    Joined,
    /// A session has ended, and has left the topology. The timers that [fire early](Timer::fires_early)
    /// must come first. `had_lanes` says whether the session was old enough to have open lanes.
    SessionEnded { node: NodeId, reason: CloseReason, had_lanes: bool },
    /// A neighbor has missed a ping.
    Silent(NodeId),
    /// A session on demand has failed.
    Unreachable(NodeId),
    /// A node was absent from a roll call.
    Absent(NodeId),
    /// The records have taken a heartbeat that its node has sent itself.
    Heartbeat(RecordState),
    /// The records have taken the heartbeats of a comparison.
    Gossip,
    /// Another server demands a higher heartbeat than this one.
    Challenge(RecordState),
    /// Another server declares a node dead.
    Notice(Notice),
    /// This server has broadcast a new heartbeat, for whatever reason.
    HeartbeatBroadcast,
    /// A timer has fired.
    Timer(Timer),
}

/// What the server has to do, or to know.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Set a timer, unless an equal one is pending. Timers are never canceled.
    Schedule(Duration, Timer),
    /// Set a timer even if an equal one is pending, because that may fire too late.
    SetTimer(Duration, Timer),
    /// Send this node's heartbeat.
    Heartbeat(Heartbeat),
    /// Send it after a delay, unless an equal one is pending.
    ScheduleHeartbeat(Duration, Heartbeat),
    /// Broadcast this node's whole record again, because others have dropped it.
    RepeatRecord,
    /// Broadcast a challenge.
    Challenge(RecordState, Dissemination),
    /// Send a challenge on every link.
    FloodChallenge(RecordState),
    /// Broadcast this server's verdict.
    Verdict(Notice, Dissemination),
    /// Pass a notice on to the node that it is about, as it came.
    ForwardNotice(RecordState),
    /// A former neighbor has become suspected at this state.
    SuspectedDirectly(RecordState, CloseReason),
    /// Some other node has become suspected.
    SuspectedIndirectly(NodeId, Cause),
    /// The time of the suspicion at this state is up, whatever the outcome.
    SuspicionEnded(RecordState),
    /// A node is dead, and the records have dropped its members. There is at least one leave.
    Dead(Instance, Vec<Change>),
}

/// What a timer of the detector is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// Suspect a node that could not be reached, unless it has been declared dead meanwhile.
    Suspect(NodeId),
    /// Refute the suspicion that a former peer must have about this node.
    Refute,
    /// Challenge a suspect whose heartbeat is still this one.
    Challenge(RecordState),
    /// Challenge that suspect even though this server's heartbeat should have prompted an answer.
    LastChallenge(RecordState),
    /// Declare a suspect dead if its heartbeat is still this one.
    Verdict(RecordState),
    /// Tell a connected node that another server has declared it dead.
    ForwardNotice(RecordState),
    /// Believe that notice, unless the node has refuted it.
    AcceptNotice(RecordState),
    /// Believe the deferred notices that are due.
    AcceptDeferred,
}

impl Timer {
    /// Whether a pending timer must also fire when this session ends. A notice waits only because its node
    /// is connected, but a healthy neighbor that the overlay replaces keeps its time to refute it.
    pub(super) fn fires_early(self, topology: &Topology, node: NodeId, end: CloseReason) -> bool {
        matches!(self, Self::AcceptNotice(lost) if lost.node == node)
            && !topology.is_replacement(end)
    }
}

/// How this node's heartbeat travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heartbeat {
    /// A new one goes to all servers.
    Broadcast(Dissemination),
    /// The current one goes on every link.
    Flood,
    /// A new one goes to this peer.
    ToPeer(NodeId),
    /// A new one goes to some neighbor, because only a node that is no neighbor may have the latest. If this
    /// node crashed now, that node would ignore the neighbors' verdict, which has an older heartbeat.
    ToAnyNeighbor,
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
    /// It was absent from a roll call, or a verdict is old or [unwitnessed](Notice::Unwitnessed).
    NoWitness,
}

impl Cause {
    /// Whether some server has seen its session with the node end.
    const fn has_witness(self) -> bool {
        matches!(self, Self::SessionEnded | Self::LateHeartbeat)
    }
}

/// How long a former neighbor has to refute a suspicion.
pub(super) fn suspicion_timeout(rtt: Rtt) -> Duration {
    rtt.overlay(LAST_CHALLENGE_DELAY) + rtt.overlay(CHALLENGE_TIMEOUT)
}

/// Whether a session has ended because one of its nodes has stopped or left on purpose.
pub(super) const fn is_deliberate(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::Left | CloseReason::Removed | CloseReason::Stopped)
}
