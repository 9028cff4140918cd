//! The hand-over of shards and leases, before a node leaves its cluster or stops.
//!
//! 1. The routers of keyed servers give up their shards. All other processes still run, because a last
//!    handler may need them. Each shard ends within the grace of its kind. [`Command::HandOver`] ends
//!    here; the rest of a stop is up to [`Stop`](crate::processes::host::Stop).
//! 2. The holders of leases are asked to end, and are killed after the grace of processes. The lease server
//!    gives no new leases. The routers wait until their peers know that the node leaves.
//! 3. The votes are given back, and the answers that wait for room leave.
//! 4. The node leaves, and its routers may take shards again.
//!
//! A node looks at its progress at short intervals. So nothing else has to tell it of ends and of new holders.

use alloc::vec::Vec;
use core::hash::Hash;
use core::mem;

use bytes::Bytes;

use super::Node;
use super::parts::Parts;
use crate::interface::declaration::Declaration;
use crate::interface::{Action, Answer, Command, Context, ReachNews, Signal, Timer};
use crate::processes::host::{Notice, UNSENT_TIME};
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, ExitReason, Instant, ProcessId, Serial, Ticket, TimerId};
use crate::wire::StableHasher;

/// The time between two looks at the progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// The time that the lease server has to give back the votes of the last holder.
const GIVE_BACK_TIME: Duration = Duration::from_millis(100);
/// The most commands that wait for a hand-over. One more ends it at once.
const MAX_COMMANDS: usize = 1_024;

/// The hand-over of one node.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// `None` while no hand-over is under way.
    phase: Option<Phase>,
    /// The routers that have not confirmed the last notice.
    unconfirmed: OrderedSet<Serial>,
    /// The holders that were asked to end.
    asked: OrderedSet<Serial>,
    /// Whether the node stops, and so takes no shards again.
    is_final: bool,
    /// [`Command::Leave`] and the commands that must follow it.
    commands: Vec<(Ticket, Command)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Shards { until: Instant },
    Holders { until: Instant },
    Flushing { since: Instant },
}

impl Node {
    /// Whether the node waits for its keyed servers to end: see [`Command::HandOver`].
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        let phase = self.services.get().and_then(|parts| parts.departure.phase);
        matches!(phase, Some(Phase::Shards { .. }))
    }
}

impl Departure {
    pub(super) fn fingerprint(&self, hasher: &mut StableHasher) {
        let Self { phase, unconfirmed, asked, is_final, commands } = self;
        if phase.is_some() || *is_final {
            (phase, unconfirmed, asked, is_final).hash(hasher);
            commands.iter().for_each(|(ticket, _)| ticket.hash(hasher));
        }
    }
}

impl Parts<'_> {
    /// Handles [`Command::HandOver`].
    pub(super) fn hand_over(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        self.services.get_or_create(cx).departure.is_final = true;
        self.begin_departure(cx);
        cx.reply(ticket, Ok(Answer::Done));
    }

    /// Handles [`Command::Leave`], and the removal of this node itself.
    pub(super) fn leave(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let has_peers = cx.routes.peers().next().is_some();
        if self.is_leaving() || has_peers && !self.servers(true).is_empty() {
            self.wait_for_leave(cx, ticket, command);
        } else {
            self.end(cx, ticket, command);
        }
    }

    /// Whether a [`Command::Leave`] waits for the hand-over.
    pub(super) fn is_leaving(&self) -> bool {
        self.services.get().is_some_and(|parts| !parts.departure.commands.is_empty())
    }

    /// Carries out a command when the hand-over is complete.
    pub(super) fn wait_for_leave(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        command: Command,
    ) {
        let commands = &mut self.services.get_or_create(cx).departure.commands;
        commands.push((ticket, command));
        match commands.len() > MAX_COMMANDS {
            true => self.finish_departure(cx),
            false => self.begin_departure(cx),
        }
    }

    pub(super) fn on_confirmation(&mut self, cx: &mut Context<'_>, timer: TimerId) {
        let parts = self.services.get_or_create(cx);
        if parts.processes.lives(timer.owner) {
            let signal = Signal::Timer { number: timer.number, payload: Bytes::new() };
            cx.act(Action::Signal { process: timer.owner, signal });
        }
        parts.departure.unconfirmed.remove(&timer.owner);
        self.continue_departure(cx);
    }

    /// Takes the steps that are due.
    pub(super) fn continue_departure(&mut self, cx: &mut Context<'_>) {
        let parts = self.services.get_or_create(cx);
        let departure = &mut parts.departure;
        let processes = &parts.processes;
        let Some(phase) = departure.phase else { return };
        departure.unconfirmed.retain(|router| processes.lives(*router));
        let is_confirmed = departure.unconfirmed.is_empty();
        let next = match phase {
            // A process that only has the name of a router never confirms.
            Phase::Shards { until }
                if !is_confirmed && (cx.now < until || processes.has_shards()) =>
            {
                phase
            }
            Phase::Shards { .. } if !self.is_leaving() => return self.finish_departure(cx),
            Phase::Shards { .. } => {
                self.tell(cx, Notice::Leaving);
                Phase::Holders { until: cx.now + self.services.grace }
            }
            Phase::Holders { until } => {
                let is_late = cx.now >= until;
                let is_done = self.end_holders(cx, is_late) && is_confirmed;
                if is_done || is_late { Phase::Flushing { since: cx.now } } else { phase }
            }
            Phase::Flushing { since } => {
                let time = if self.has_unsent(cx) { UNSENT_TIME } else { GIVE_BACK_TIME };
                // A request for a lease may have been decided after the notice.
                if !self.end_holders(cx, cx.now >= since + UNSENT_TIME) || cx.now < since + time {
                    phase
                } else {
                    return self.finish_departure(cx);
                }
            }
        };
        self.services.get_or_create(cx).departure.phase = Some(next);
        cx.timers.set(Timer::HandOver, cx.now + LOOK_INTERVAL);
    }

    /// Ends a hand-over that is under way, and carries out the commands that wait for it.
    pub(super) fn finish_departure(&mut self, cx: &mut Context<'_>) {
        let Some(parts) = self.services.get_mut() else { return };
        let is_final = parts.departure.is_final;
        let Departure { commands, .. } =
            mem::replace(&mut parts.departure, Departure { is_final, ..Departure::default() });
        cx.timers.cancel(Timer::HandOver);
        let has_left = !commands.is_empty();
        for (ticket, command) in commands {
            self.end(cx, ticket, command);
            self.pass_changes(cx);
        }
        if has_left && !is_final {
            self.tell(cx, Notice::Left);
        }
    }

    fn begin_departure(&mut self, cx: &mut Context<'_>) {
        let until = cx.now + self.services.grace;
        let phase = &mut self.services.get_or_create(cx).departure.phase;
        if phase.is_none() {
            *phase = Some(Phase::Shards { until });
            self.tell(cx, Notice::HandOver);
        }
        self.continue_departure(cx);
    }

    fn tell(&mut self, cx: &mut Context<'_>, notice: Notice) {
        let node = cx.me.instance.node;
        let birth = self.services.birth();
        for process in self.servers(notice != Notice::HandOver) {
            if notice == Notice::HandOver {
                let sessions = cx.routes.on_demand().map(|it| ReachNews::Session(it.instance.node));
                let signals: Vec<_> = sessions.map(Signal::Reach).collect();
                signals.into_iter().for_each(|signal| cx.act(Action::Signal { process, signal }));
            }
            cx.act(Action::Deliver(notice.to(ProcessId { node, birth, serial: process })));
        }
        if notice != Notice::Left {
            let routers = self.servers(false).into_iter().collect();
            self.services.get_or_create(cx).departure.unconfirmed = routers;
        }
    }

    /// Returns the servers that hand over, and on request the lease server.
    fn servers(&self, with_leases: bool) -> Vec<Serial> {
        let names = self.services.get().into_iter().flat_map(|parts| parts.processes.names());
        let is_meant = |name: &str| {
            Declaration::of_server(name)
                .is_some_and(|service| service.hands_over || with_leases && service.receives_votes)
        };
        names.filter(|(name, _)| is_meant(name.as_str())).map(|(_, process)| process).collect()
    }

    /// Asks each holder once to end, or kills it. Returns whether there was none.
    fn end_holders(&mut self, cx: &mut Context<'_>, is_late: bool) -> bool {
        let parts = self.services.get_or_create(cx);
        let holders = parts.processes.holders();
        for &holder in &holders {
            if is_late && parts.processes.lives(holder) {
                parts.processes.kill(cx, &mut self.transport, holder, ExitReason::Killed);
            } else if parts.departure.asked.insert(holder) {
                parts.processes.ask_to_end(cx, &mut self.transport, holder);
            }
        }
        holders.is_empty()
    }

    /// Whether frames may wait for room or for a session. A driver with threads keeps its own calls, so a
    /// congested connection counts too.
    fn has_unsent(&self, cx: &Context<'_>) -> bool {
        let mut connections = cx.routes.sessions().flat_map(|peer| peer.connections());
        self.services.has_unsent()
            || connections.any(|it| self.transport.connections.is_congested(it))
    }
}
