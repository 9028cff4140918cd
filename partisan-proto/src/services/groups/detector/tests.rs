//! The rows of the table of transitions, and the traffic around them, without a server.

use alloc::sync::Arc;
use alloc::vec;

use super::*;
use crate::Config;
use crate::connections::tests::net::spec;
use crate::interface::Dissemination::{Thorough, Unannounced, Usual};
use crate::processes::testing::{name, process};
use crate::services::groups::messages::{gossip_name, hub_name};
use crate::services::groups::{Place, RecordChange, RecordPart, ServerRun};
use crate::types::{Incarnation, Member, Serial};

const ME: NodeId = NodeId::from_u64(1);
const PEER: NodeId = NodeId::from_u64(5);
const SUSPECT: NodeId = NodeId::from_u64(7);
/// The state in which the detector's server knows the suspect.
const KNOWN: RecordState = state(SUSPECT, 20);
const OLDER: RecordState = state(SUSPECT, 19);
const NEWER: RecordState = state(SUSPECT, 21);

const fn state(node: NodeId, beat: u64) -> RecordState {
    let server = ServerRun { term: 0, birth: Incarnation(1), serial: Serial(1) };
    RecordState { node, server, beat, version: 1 }
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A detector with a clock and a table of timers.
#[derive(Default)]
struct Rig {
    detector: Detector,
    records: Records,
    topology: Topology,
    now: Instant,
    timers: Vec<(Instant, Timer)>,
    /// The outputs so far, except timers.
    outputs: Vec<Output>,
}

impl Rig {
    /// A node of HyParView that has long had one peer, and knows the suspect.
    fn new() -> Self {
        let mut rig = Self { now: Instant::from_secs(60), ..Self::default() };
        rig.topology.is_partial = true;
        rig.topology.has_neighbor_churn = true;
        rig.records.begin(rig.now, state(ME, 1));
        rig.learn(state(PEER, 1), gossip_name(PEER));
        rig.learn(KNOWN, gossip_name(SUSPECT));
        rig.connect(PEER);
        rig
    }

    /// Like [`Rig::new`], with a session to the suspect.
    fn neighbor() -> Self {
        let mut rig = Self::new();
        rig.connect(SUSPECT);
        rig
    }

    /// Like [`Rig::new`], just after a session with the suspect has timed out.
    fn witness() -> Self {
        let mut rig = Self::neighbor();
        rig.disconnect(SUSPECT, CloseReason::PingTimeout);
        rig
    }

    /// Like [`Rig::new`], with a suspect that has not announced its gossip.
    fn with_unannounced_suspect() -> (Self, RecordState) {
        let mut rig = Self::new();
        let old = RecordState { server: ServerRun { term: 1, ..KNOWN.server }, ..KNOWN };
        rig.learn(old, Place::Group(name("room")));
        (rig, old)
    }

    /// Applies the change that leads to this state.
    fn learn(&mut self, state: RecordState, place: Place) {
        let change = RecordChange { place, process: state.server.serial, joined: true };
        let changes = vec![(state.version, change)];
        let part = RecordPart { state, after: state.version - 1, anew: false, changes };
        self.records.apply(self.now, part);
    }

    fn connect(&mut self, node: NodeId) {
        if self.topology.is_isolated() && self.detector.isolated_at.is_some() {
            self.input(Input::Joined);
        }
        self.topology.peers.insert(node, Instant::default());
    }

    fn disconnect(&mut self, node: NodeId, reason: CloseReason) {
        self.topology.peers.remove(&node);
        for (_, timer) in self.timers.clone() {
            if timer.fires_early(&self.topology, node, reason) {
                self.input(Input::Timer(timer));
            }
        }
        self.input(Input::SessionEnded { node, reason, had_lanes: true });
    }

    fn hear_from_itself(&mut self, state: RecordState) {
        self.records.apply(self.now, RecordPart::empty(state));
        self.input(Input::Heartbeat(state));
    }

    fn hear_by_gossip(&mut self, state: RecordState) {
        self.records.apply(self.now, RecordPart::empty(state));
        self.input(Input::Gossip);
    }

    fn notice(&mut self, notice: Notice) {
        self.input(Input::Notice(Notice::from_wire(notice.to_wire())));
    }

    fn context(&mut self) -> (&mut Detector, Context<'_>) {
        let Self { detector, records, topology, now, .. } = self;
        let rtt = Rtt::default();
        (detector, Context { me: ME, now: *now, rtt, topology, records, outputs: vec![] })
    }

    fn input(&mut self, input: Input) {
        let (detector, mut cx) = self.context();
        detector.handle(&mut cx, input);
        for output in cx.outputs {
            match output {
                Output::Schedule(_, timer) if self.timers.iter().any(|(_, it)| *it == timer) => {}
                Output::Schedule(delay, timer) | Output::SetTimer(delay, timer) => {
                    self.timers.push((self.now + delay, timer));
                }
                Output::Heartbeat(Heartbeat::Broadcast(_)) => {
                    self.input(Input::HeartbeatBroadcast);
                    self.outputs.push(output);
                }
                _ => self.outputs.push(output),
            }
        }
    }

    /// Fires the earliest timer. Returns whether there was one.
    fn fire(&mut self) -> bool {
        self.timers.sort_by_key(|(due, _)| *due);
        let Some(&(due, timer)) = self.timers.first() else { return false };
        self.timers.remove(0);
        self.now = due;
        self.input(Input::Timer(timer));
        true
    }

    /// This server's time slot for the suspect, which is the same for up to eight servers.
    fn slot(&mut self) -> Duration {
        slots::stagger(&self.context().1, SUSPECT, 8)
    }

    /// The time until the suspect is dead. `None` if it outlives all timers.
    fn time_to_death(&mut self) -> Option<Duration> {
        let began = self.now;
        while !self.records.is_dead(SUSPECT) && self.fire() {}
        self.records.is_dead(SUSPECT).then(|| self.now.since(began))
    }

    /// Like [`Rig::time_to_death`], without the wait for the time slot.
    fn suspicion_time(&mut self) -> Option<Duration> {
        self.time_to_death().map(|time| time - self.slot())
    }

    fn verdict(&self) -> Option<Notice> {
        self.outputs.iter().find_map(|output| match output {
            Output::Verdict(notice, _) => Some(*notice),
            _ => None,
        })
    }
}

#[test]
fn a_neighbor_is_challenged_and_then_declared_dead_two_seconds_after_its_session() {
    let mut rig = Rig::witness();
    // Only a broadcast can refute the suspect's own verdict at a server that is no neighbor.
    let other = NodeId::from_u64(9);
    rig.learn(state(other, 1), gossip_name(other));
    assert_eq!(rig.suspicion_time(), Some(millis(2_000)));

    let left = Change { place: gossip_name(SUSPECT), process: process(7, 1), joined: false };
    let outputs = [
        Output::SuspectedDirectly(KNOWN, CloseReason::PingTimeout),
        Output::Heartbeat(Heartbeat::Broadcast(Thorough)),
        Output::Challenge(KNOWN, Unannounced),
        Output::SuspicionEnded(KNOWN),
        Output::Dead(Instance { node: SUSPECT, incarnation: Incarnation(1) }, vec![left]),
        Output::Verdict(Notice::Witnessed(KNOWN), Usual),
    ];
    assert_eq!(rig.outputs, outputs);
}

#[test]
fn a_replaced_neighbor_is_suspected_only_if_the_overlay_has_no_churn() {
    for (has_churn, time) in [(true, None), (false, Some(millis(2_000)))] {
        let mut rig = Rig::neighbor();
        rig.topology.has_neighbor_churn = has_churn;
        rig.disconnect(SUSPECT, CloseReason::NotWanted);
        let refresh = Output::ScheduleHeartbeat(RECONNECT_DELAY, Heartbeat::ToAnyNeighbor);
        assert_eq!(rig.outputs == [refresh], has_churn);
        assert_eq!(rig.suspicion_time(), time);
    }
}

#[test]
fn an_unreachable_node_gets_five_seconds_and_an_unconfirmed_verdict() {
    let mut rig = Rig::new();
    rig.input(Input::Unreachable(SUSPECT));
    assert_eq!(rig.suspicion_time(), Some(millis(4_000 + 1_000)));
    assert_eq!(rig.verdict(), Some(Notice::Unconfirmed(KNOWN)));
}

#[test]
fn a_notice_that_is_not_current_is_verified_for_a_time_that_depends_on_its_kind() {
    for (notice, time, verdict) in [
        (Notice::Witnessed(OLDER), 1_500, Some(Notice::Witnessed(KNOWN))),
        (Notice::Farewell(OLDER), 1_500, Some(Notice::Witnessed(KNOWN))),
        // A second unconfirmed verdict would tell the others nothing new.
        (Notice::Unconfirmed(KNOWN), 1_500, None),
        (Notice::Unwitnessed(KNOWN), 5_500, None),
        (Notice::Tombstone(OLDER), 5_500, None),
    ] {
        let mut rig = Rig::new();
        rig.notice(notice);
        assert_eq!(rig.suspicion_time(), Some(millis(time)), "{notice:?}");
        assert_eq!(rig.verdict(), verdict, "{notice:?}");
    }
}

#[test]
fn a_witness_that_has_missed_a_sign_of_life_does_not_count() {
    let mut rig = Rig::new();
    rig.hear_from_itself(KNOWN);
    rig.notice(Notice::Witnessed(OLDER));
    assert_eq!(rig.suspicion_time(), Some(millis(5_500)));
}

#[test]
fn an_absent_node_gets_time_for_repairs_except_from_the_client_of_one_hub() {
    for (has_hub, time) in [(false, 5_000), (true, 2_000)] {
        let mut rig = Rig::new();
        if has_hub {
            rig.learn(RecordState { version: 2, ..state(PEER, 1) }, hub_name(PEER));
        }
        rig.input(Input::Absent(SUSPECT));
        assert_eq!(rig.suspicion_time(), Some(millis(time)));
        assert_eq!(rig.verdict(), Some(Notice::Unwitnessed(KNOWN)));
    }
}

#[test]
fn no_indirect_suspicion_begins_with_a_session_without_a_peer_or_an_announcement() {
    let isolated = Rig { topology: Topology::default(), ..Rig::new() };
    for mut rig in [Rig::neighbor(), isolated, Rig::with_unannounced_suspect().0] {
        rig.input(Input::Absent(SUSPECT));
        assert_eq!(rig.time_to_death(), None);
        assert_eq!(rig.outputs, []);
    }
}

#[test]
fn a_heartbeat_from_the_suspect_refutes_the_suspicion_and_gets_one_in_return() {
    let mut rig = Rig::witness();
    rig.hear_from_itself(NEWER);
    let answer = Output::ScheduleHeartbeat(millis(10), Heartbeat::Broadcast(Thorough));
    assert_eq!(rig.outputs.last(), Some(&answer));
    assert_eq!(rig.time_to_death(), None);
}

#[test]
fn a_heartbeat_by_gossip_only_renews_the_suspicion() {
    let mut rig = Rig::witness();
    rig.hear_by_gossip(NEWER);
    assert_eq!(rig.suspicion_time(), Some(millis(2_000) + rig.slot() + millis(1_000)));
    assert_eq!(rig.verdict(), Some(Notice::Witnessed(NEWER)));
}

#[test]
fn a_current_notice_is_believed_at_once_without_a_session() {
    for kind in [Notice::Witnessed, Notice::Tombstone, Notice::Farewell] {
        for mut rig in [Rig::new(), Rig::witness()] {
            rig.notice(kind(KNOWN));
            assert_eq!(rig.time_to_death(), Some(Duration::ZERO));
            assert_eq!(rig.verdict(), None);
        }
    }
}

#[test]
fn a_connected_node_is_told_of_its_death_and_has_a_second_to_refute_it() {
    let mut rig = Rig::neighbor();
    rig.notice(Notice::Witnessed(KNOWN));
    assert_eq!(rig.time_to_death(), Some(millis(1_000)));
    assert_eq!(rig.outputs[0], Output::ForwardNotice(KNOWN));
}

#[test]
fn an_accused_node_is_dead_when_its_session_ends_unless_it_is_replaced() {
    for (reason, time) in [(CloseReason::PingTimeout, 0), (CloseReason::NotWanted, 1_000)] {
        let mut rig = Rig::neighbor();
        rig.notice(Notice::Witnessed(KNOWN));
        rig.disconnect(SUSPECT, reason);
        assert_eq!(rig.time_to_death(), Some(millis(time)));
    }
}

#[test]
fn a_client_with_old_heartbeats_defers_a_notice_unless_it_suspects_the_node() {
    for (mut rig, time) in [(Rig::new(), 500), (Rig::witness(), 0)] {
        rig.records.vouch_for_all(rig.now);
        rig.notice(Notice::Witnessed(KNOWN));
        assert_eq!(rig.time_to_death(), Some(millis(time)));
    }
}

#[test]
fn even_gossip_clears_an_accused_node() {
    for mut rig in [Rig::new(), Rig::neighbor()] {
        rig.records.vouch_for_all(rig.now);
        rig.notice(Notice::Witnessed(KNOWN));
        rig.hear_by_gossip(NEWER);
        assert_eq!(rig.time_to_death(), None);
    }
}

#[test]
fn a_later_run_ends_one_that_has_said_farewell_at_once() {
    let mut rig = Rig::neighbor();
    rig.notice(Notice::Farewell(KNOWN));
    let next = RecordState { server: ServerRun { term: 1, ..KNOWN.server }, ..KNOWN };
    rig.records.end_if_left(rig.now, &next);
    assert_eq!(rig.time_to_death(), Some(Duration::ZERO));
}

#[test]
fn a_higher_heartbeat_revives_a_node_unless_a_challenge_has_carried_it() {
    for is_challenged in [false, true] {
        let mut rig = Rig::new();
        rig.notice(Notice::Witnessed(KNOWN));
        if is_challenged {
            rig.input(Input::Challenge(NEWER));
        }
        rig.hear_by_gossip(NEWER);
        assert_eq!(rig.records.is_dead(SUSPECT), is_challenged);
    }
}

#[test]
fn an_unannounced_server_is_suspected_after_a_replacement_and_gets_no_time_to_refute() {
    let (mut rig, _) = Rig::with_unannounced_suspect();
    rig.connect(SUSPECT);
    rig.disconnect(SUSPECT, CloseReason::NotWanted);
    assert_eq!(rig.suspicion_time(), Some(millis(2_000)));

    let (mut rig, old) = Rig::with_unannounced_suspect();
    rig.connect(SUSPECT);
    rig.notice(Notice::Witnessed(old));
    assert_eq!(rig.time_to_death(), Some(Duration::ZERO));
}

#[test]
fn a_suspicion_that_spans_an_isolation_ends_unconfirmed() {
    let mut rig = Rig::witness();
    rig.disconnect(PEER, CloseReason::NotWanted);
    rig.connect(PEER);
    rig.time_to_death();
    assert_eq!(rig.verdict(), Some(Notice::Unwitnessed(KNOWN)));
}

#[test]
fn a_notice_about_this_run_is_answered_with_the_whole_record() {
    let mut rig = Rig::new();
    rig.notice(Notice::Farewell(state(ME, 1)));
    assert_eq!(rig.outputs, [Output::RepeatRecord]);
    assert_eq!(rig.records.state(ME), Some(state(ME, 1)), "a farewell raises no term");
}

#[test]
fn a_dropped_neighbor_may_have_had_the_heartbeat_of_an_earlier_silence() {
    let member = Member { incarnation: Incarnation(1), spec: spec(0, &Config::default()).into() };
    let node = member.spec.id();
    for is_member in [true, false] {
        let mut rig = Rig::new();
        rig.learn(state(node, 1), gossip_name(node));
        rig.topology.members = Arc::from_iter(is_member.then(|| member.clone()));
        let is_due = [0, 0, 2].map(|seconds| {
            rig.now += Duration::from_secs(seconds);
            rig.input(Input::Silent(node));
            rig.outputs.pop() == Some(Output::Heartbeat(Heartbeat::Broadcast(Thorough)))
        });
        assert_eq!(is_due, [true, false, !is_member]);
    }
}

#[test]
fn an_older_challenge_replaces_a_witness_s_own_unless_that_node_has_just_joined() {
    for (joined_ago, other, challenges) in [(1, OLDER, true), (1, KNOWN, false), (30, OLDER, false)]
    {
        let mut rig = Rig::neighbor();
        rig.input(Input::Joined);
        rig.now += Duration::from_secs(joined_ago);
        rig.disconnect(SUSPECT, CloseReason::PingTimeout);
        rig.input(Input::Challenge(other));
        rig.time_to_death();

        let is_challenge = |output: &Output| matches!(output, Output::Challenge(KNOWN, _));
        assert_eq!(rig.outputs.iter().any(is_challenge), challenges, "{joined_ago} s, {other:?}");
    }
}
