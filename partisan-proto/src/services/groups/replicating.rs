//! Runs [replication](super::replication) inside the server: feeds it inputs, and performs its outputs.

use alloc::vec::Vec;
use core::mem;

use super::comparison::{Comparison, Kind};
use super::exchange::Task;
use super::replication::{Context, Input, Output, Request, Route, Update};
use super::roster::ROSTER_GROUP;
use super::values::Member;
use super::{GroupCall, GroupServer, RecordPart, detector};
use crate::processes::ActorContext;
use crate::types::{Failure, NodeId, ReasonBytes};

/// The failure of a request that has waited in vain for the names of a connected node.
pub(in crate::services) fn names_overdue() -> Failure {
    let reason = ReasonBytes::new(b"a connected node has not sent its cluster names");
    reason.map_or(Failure::Overloaded, Failure::Thrown)
}

impl GroupServer {
    pub(super) fn on_comparison(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        comparison: Comparison,
    ) {
        if comparison.kind == Kind::Invitation {
            return self.on_invitation(cx, from, &comparison.known);
        }

        if let Some(own) = comparison.known.iter().find(|state| state.node == cx.me().node) {
            self.on_own_state(cx, own);
        }
        self.replicate(cx, Input::Request(from, Request::Compare(comparison)));
    }

    pub(super) fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        parts: Vec<RecordPart>,
        more: bool,
    ) {
        self.probes.on_heard(from);
        self.unreachable.on_heard(from);

        self.replicate(cx, Input::Answer { from, parts, more });
        self.detect(cx, detector::Input::Gossip);
        self.replicate(cx, Input::AnswerApplied);
    }

    /// Applies a part of a record, wherever it has come from.
    pub(super) fn apply(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let state = part.state;
        if state.node == cx.me().node {
            return self.on_own_state(cx, &state);
        }

        let left = self.records.end_if_left(cx.now(), &state);
        self.propagate(cx, left);

        if self.records.died_at(&state).is_some() && !self.topology.is_connected(state.node) {
            self.roll_call.on_revival(cx.now());
        }
        if let Some(roster) = &mut self.roster {
            roster.on_state(&state);
        }

        let (update, changes) = Update::apply(&mut self.records, cx.now(), part);
        self.propagate(cx, changes);
        self.replicate(cx, Input::Applied(update));
    }

    /// Gives replication one input, and performs its outputs in order.
    pub(super) fn replicate(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let mut context = Context {
            me: cx.me().node,
            now: cx.now(),
            rtt: cx.rtt(),
            topology: &self.topology,
            records: &self.records,
            values: &mut self.values,
            roster: self.roster.as_deref(),
            is_greeting_pending: self.discovery.is_greeting_pending,
            outputs: Vec::new(),
        };
        self.replication.handle(&mut context, input);

        let me = context.me;
        for output in context.outputs {
            match output {
                Output::Request(to, request, Route::Any) => Self::send(cx, to, request.write(me)),
                Output::Request(to, request, Route::Direct) => {
                    cx.send(Self::on(to).target(), request.write(me));
                }
                Output::Answer(to, answer) => Self::send(cx, to, answer),
                Output::Notice(to, notice) => Self::send(cx, to, notice.to_news().write()),

                Output::SetTimer(delay, timer) => self.set_timer(cx, delay, Task::Replicate(timer)),
                Output::Monitor(node) => {
                    let monitor = cx.monitor(Self::on(node).target().clone());
                    self.replicate(cx, Input::Monitored(node, monitor));
                }
                Output::Demonitor(monitor) => cx.demonitor(monitor),

                Output::Apply(part) => self.apply(cx, part),
                Output::ValuesChanged(members) => self.on_values_changed(&members),
                Output::CaughtUp => self.serve_waiting_names(cx),
                Output::UpToDate(node, asked_at) => self.on_up_to_date(cx, node, asked_at),
                Output::NamesOverdue => self.fail_waiting_names(cx),
                Output::Warn(report) => cx.report(report),
            }
        }
    }

    fn on_values_changed(&mut self, members: &[Member]) {
        for member @ (group, process) in members {
            match &mut self.roster {
                Some(roster) if group.as_str() == ROSTER_GROUP => roster.on_change(process.node),
                _ => self.followers.on_new_value(member),
            }
        }
    }

    /// Fails the registrations and lookups that wait. An unregistration needs no other node's names.
    fn fail_waiting_names(&mut self, cx: &mut ActorContext<'_>) {
        for (call, caller) in mem::take(&mut self.waiting_names) {
            if matches!(call, GroupCall::Unregister(..)) {
                let reply = self.serve(cx, call);
                caller.reply(cx, &reply);
            } else {
                cx.reply(caller.reply_to(), Err(names_overdue()));
            }
        }
    }

    fn serve_waiting_names(&mut self, cx: &mut ActorContext<'_>) {
        for (call, caller) in mem::take(&mut self.waiting_names) {
            let reply = self.serve(cx, call);
            caller.reply(cx, &reply);
        }
    }
}
