//! Runs the [failure detector](super::detector) inside the server: feeds it inputs, and performs
//! its outputs.

use alloc::vec::Vec;

use super::detector::{self, Context, DETECTION_TIME, Input, Output};
use super::exchange::Task;
use super::messages::MemberMessage;
use super::notice::Notice;
use super::roster::ISOLATION_TIMEOUT;
use super::{GroupNews, GroupServer, replication};
use crate::processes::ActorContext;
use crate::processes::host::report_death;
use crate::types::log::{Variant, debug};
use crate::types::{CloseReason, Duration, NodeId};

impl GroupServer {
    /// Handles the end of a session.
    pub(super) fn on_node_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        let had_lanes = self.topology.peers.remove(&node).is_some_and(|at| at <= cx.now());
        self.roll_call.on_node_down(cx.me().node, node, reason);
        self.on_down_for_digests(cx, node);
        self.replicate(cx, replication::Input::SessionEnded(node));
        if self.topology.is_isolated() && self.roster.is_some() {
            // A peer that has timed out has been gone for a while.
            let has_timed_out = reason == CloseReason::PingTimeout;
            let gone_for = if has_timed_out { DETECTION_TIME / 2 } else { Duration::ZERO };
            self.schedule(cx, ISOLATION_TIMEOUT - gone_for, Task::ListAlone(cx.now()));
        }
        if let Some(state) = self.records.state(node).filter(|_| detector::is_deliberate(reason))
            && self.is_in_roster(node)
        {
            self.records.mark_left(&state);
        }

        let early = self.timers.values().filter_map(|task| match *task {
            Task::Detect(timer) if timer.fires_early(&self.topology, node, reason) => Some(timer),
            _ => None,
        });
        for timer in Vec::from_iter(early) {
            self.detect(cx, Input::Timer(timer));
        }
        self.detect(cx, Input::SessionEnded { node, reason, had_lanes });
    }

    pub(super) fn on_death_notice(&mut self, cx: &mut ActorContext<'_>, notice: Notice) {
        if let (Notice::Farewell(state), Some(roster)) = (notice, &mut self.roster)
            && state.node != cx.me().node
        {
            roster.on_farewell(state);
        }
        self.detect(cx, Input::Notice(notice));
    }

    /// Gives the detector one input, and performs its outputs in order.
    pub(super) fn detect(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let mut context = Context {
            me: cx.me().node,
            now: cx.now(),
            rtt: cx.rtt(),
            topology: &self.topology,
            records: &mut self.records,
            outputs: Vec::new(),
        };
        self.detector.handle(&mut context, input);
        for output in context.outputs {
            self.perform(cx, output);
        }
    }

    fn perform(&mut self, cx: &mut ActorContext<'_>, output: Output) {
        match output {
            Output::Schedule(delay, timer) => self.schedule(cx, delay, Task::Detect(timer)),
            Output::SetTimer(delay, timer) => self.set_timer(cx, delay, Task::Detect(timer)),

            Output::Heartbeat(heartbeat) => self.prove_alive(cx, heartbeat),
            Output::ScheduleHeartbeat(delay, heartbeat) => {
                self.schedule(cx, delay, Task::Heartbeat(heartbeat));
            }
            Output::RepeatRecord => self.repeat_record(cx),
            Output::Challenge(state, spread) => {
                self.broadcast_extension(cx, &MemberMessage::Challenge(state), spread);
            }
            Output::FloodChallenge(state) => {
                self.flood(cx, MemberMessage::Challenge(state).write());
            }
            Output::Verdict(notice, spread) => self.broadcast(cx, &notice.to_news(), spread),
            Output::ForwardNotice(lost) => Self::send(cx, lost.node, GroupNews::Lost(lost).write()),

            Output::SuspectedDirectly(state, reason) => {
                debug!(cx, "node suspected", peer = state.node, reason = reason);
                self.probes.on_node_down(state);
            }
            Output::SuspectedIndirectly(node, cause) => {
                debug!(cx, "node suspected", peer = node, reason = Variant(&cause));
            }
            Output::SuspicionEnded(state) => self.probes.on_suspicion_ended(&state),
            Output::Dead(dead, left) => {
                let reason = "the node was declared dead";
                debug!(cx, "group members removed", peer = dead.node, reason = reason);
                // Outside a full mesh, this node may have had no session with the dead one.
                if self.topology.is_partial {
                    report_death(cx, dead);
                }
                self.propagate(cx, left);
            }
        }
    }
}
