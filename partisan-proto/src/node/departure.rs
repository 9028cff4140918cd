//! The handover of shards and leases before a node leaves its cluster or stops.
//!
//! 1. The routers of keyed servers release their shards, each within the grace period of its server
//!    kind. All other processes keep running, because a final handler may need them.
//!    [`Command::HandOver`] completes here, and [`Stop`](crate::driver::stop::Stop) performs the
//!    rest of a graceful shutdown.
//! 2. Lease holders are asked to exit, and are killed after the process grace period. The lease
//!    server grants no new leases. The node withdraws from the roster. The routers wait until their
//!    peers know that the node is leaving.
//! 3. The lease server returns the votes, and queued replies are flushed.
//! 4. The node leaves the cluster, and its routers may acquire shards again.
//!
//! The node polls its progress at short intervals, so other components need not report exits or new
//! holders to this module.

use alloc::vec::Vec;
use core::hash::Hash;
use core::mem;

use bytes::Bytes;

use super::Node;
use super::parts::Parts;
use crate::interface::declaration::Declaration;
use crate::interface::{Action, Answer, Command, Context, ReachNews, Signal, Timer};
use crate::processes::host::{Handover, Notice};
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, ExitReason, Instant, ProcessId, Serial, Ticket, TimerId};
use crate::wire::StableHasher;

/// How often the node checks the progress of a handover.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a leave waits for queued requests and replies to be sent.
const UNSENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the lease server gets to return the last holder's votes.
const VOTE_RETURN_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of commands that wait for a handover. Exceeding it completes the handover
/// immediately.
const MAX_COMMANDS: usize = 1_024;

/// The state of a node's handover.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// `None` while no handover is in progress.
    phase: Option<Phase>,
    /// The routers that have not confirmed the last notice.
    unconfirmed: OrderedSet<Serial>,
    /// The lease holders that have been asked to exit.
    asked: OrderedSet<Serial>,
    /// Whether the node is shutting down, and so will not acquire shards again.
    is_final: bool,
    /// Whether a router has a grace period that the application has set.
    has_explicit_grace: bool,
    /// The shards that need the node's other processes.
    serving: OrderedSet<Serial>,
    /// How many servers were killed because they blocked their shards, plus those shards.
    killed: usize,
    /// [`Command::Leave`] and the commands that must follow it.
    commands: Vec<(Ticket, Command)>,
    /// The topic server, while it has publications that must be sent first.
    pub(super) publisher: Option<Serial>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Shards { until: Instant },
    Holders { until: Instant },
    Flushing { since: Instant },
}

impl Node {
    /// Whether the node is waiting for its keyed servers to exit: see [`Command::HandOver`].
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        let phase = self.optional.get().and_then(|parts| parts.departure.phase);
        matches!(phase, Some(Phase::Shards { .. }))
    }

    /// A count that falls as a handover makes progress. The exits of a killed server and its shard do not lower it.
    pub(crate) fn processes_to_hand_over(&self) -> usize {
        let killed = self.optional.get().map_or(0, |parts| parts.departure.killed);
        self.process_counts().processes + killed
    }

    /// Whether a shard that is being handed over still needs the node's other processes.
    pub(crate) fn has_serving_shards(&self) -> bool {
        self.optional.get().is_some_and(|it| {
            it.departure.serving.iter().any(|shard| it.processes.is_alive(*shard))
        })
    }

    /// Whether the application has set how long some keyed servers may take in a handover.
    pub(crate) fn has_explicit_handover(&self) -> bool {
        self.optional.get().is_some_and(|parts| parts.departure.has_explicit_grace)
    }
}

impl Departure {
    pub(super) fn fingerprint(&self, hasher: &mut StableHasher) {
        let Self {
            phase,
            unconfirmed,
            asked,
            is_final,
            has_explicit_grace,
            serving,
            killed,
            commands,
            publisher,
        } = self;
        publisher.iter().for_each(|server| server.hash(hasher));
        if phase.is_some() || *is_final {
            (phase, unconfirmed, asked, is_final, has_explicit_grace, serving, killed).hash(hasher);
            commands.iter().for_each(|(ticket, _)| ticket.hash(hasher));
        }
    }
}

impl Parts<'_> {
    /// Handles [`Command::HandOver`].
    pub(super) fn hand_over(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        self.finish_startup(cx);
        self.optional.get_or_create(cx).departure.is_final = true;
        self.broadcast.begin_shutdown(cx);
        self.begin_departure(cx);
        cx.reply(ticket, Ok(Answer::Done));
    }

    /// Handles [`Command::Leave`], and the removal of this node itself.
    pub(super) fn leave(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let has_peers = cx.routes.peers().next().is_some();
        let has_servers = || {
            let with_leases = true;
            !self.servers(cx, with_leases).is_empty()
        };
        // A handover is needed only if there are servers to hand over and peers to take them.
        // Its last phase also sends the casts and messages that wait for a session, unless a shutdown
        // has already waited for those messages.
        if self.is_leaving()
            || has_peers && has_servers()
            || self.optional.has_waiting_casts(cx.routes)
            || self
                .optional
                .get()
                .is_some_and(|it| it.waiting.has_casts() && !it.departure.is_final)
        {
            self.wait_for_leave(cx, ticket, command);
        } else {
            self.run_closing_command(cx, ticket, command);
        }
    }

    /// Whether a [`Command::Leave`] is waiting for the handover.
    pub(super) fn is_leaving(&self) -> bool {
        self.optional.get().is_some_and(|parts| !parts.departure.commands.is_empty())
    }

    /// Queues a command until the handover is complete, and starts the handover if necessary.
    pub(super) fn wait_for_leave(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        command: Command,
    ) {
        let commands = &mut self.optional.get_or_create(cx).departure.commands;
        commands.push((ticket, command));
        match commands.len() > MAX_COMMANDS {
            true => self.finish_departure(cx),
            false => self.begin_departure(cx),
        }
    }

    pub(super) fn on_confirmation(&mut self, cx: &mut Context<'_>, timer: TimerId, news: Handover) {
        self.fire_at_once(cx, timer, Bytes::new());
        let departure = &mut self.optional.get_or_create(cx).departure;
        match news {
            Handover::Confirmed => _ = departure.unconfirmed.remove(&timer.owner),
            Handover::ExplicitGrace => departure.has_explicit_grace = true,
            Handover::Killed(count) => departure.killed += count,
            Handover::Serving(true) => _ = departure.serving.insert(timer.owner),
            Handover::Serving(false) => _ = departure.serving.remove(&timer.owner),
        }
        self.continue_departure(cx);
    }

    pub(super) fn on_unsent_report(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
        has_unsent: bool,
    ) {
        self.fire_at_once(cx, timer, Notice::write_grace(self.optional.grace));
        self.optional.get_or_create(cx).departure.publisher = has_unsent.then_some(timer.owner);
    }

    /// Ends a timer that stands for a message to the node.
    fn fire_at_once(&mut self, cx: &mut Context<'_>, timer: TimerId, payload: Bytes) {
        if self.optional.get_or_create(cx).processes.is_alive(timer.owner) {
            let signal = Signal::Timer { number: timer.number, payload };
            cx.act(Action::Signal { process: timer.owner, signal });
        }
    }

    /// Advances the handover to its next phase if the current one is complete.
    pub(super) fn continue_departure(&mut self, cx: &mut Context<'_>) {
        let parts = self.optional.get_or_create(cx);
        let departure = &mut parts.departure;
        let processes = &parts.processes;
        let Some(phase) = departure.phase else { return };

        departure.unconfirmed.retain(|router| processes.is_alive(*router));
        let is_confirmed = departure.unconfirmed.is_empty();

        let next = match phase {
            // The deadline is needed because a process that merely has a router's name never
            // confirms. It does not apply while this node still has shards.
            Phase::Shards { until }
                if !is_confirmed && (cx.now < until || processes.has_shards()) =>
            {
                phase
            }
            // A plain `HandOver` completes here. Only a leave continues with the lease holders.
            Phase::Shards { .. } if !self.is_leaving() => return self.finish_departure(cx),
            Phase::Shards { .. } => {
                self.notify_servers(cx, Notice::Leaving);
                Phase::Holders { until: cx.now + self.optional.grace }
            }
            Phase::Holders { until } => {
                let is_late = cx.now >= until;
                let is_done = self.stop_holders(cx, is_late) && is_confirmed;
                if is_done || is_late { Phase::Flushing { since: cx.now } } else { phase }
            }
            Phase::Flushing { since } => {
                let min_duration = if self.optional.has_waiting_casts(cx.routes) {
                    self.optional.grace.max(UNSENT_TIMEOUT)
                } else if self.has_unsent(cx) {
                    UNSENT_TIMEOUT
                } else {
                    VOTE_RETURN_DELAY
                };
                // Check for holders again, because a lease request may have been granted after the
                // notice was sent.
                let is_late = cx.now >= since + UNSENT_TIMEOUT;
                if self.stop_holders(cx, is_late) && cx.now >= since + min_duration {
                    return self.finish_departure(cx);
                }
                phase
            }
        };

        self.optional.get_or_create(cx).departure.phase = Some(next);
        cx.timers.set(Timer::HandOver, cx.now + POLL_INTERVAL);
    }

    /// Completes the handover in progress, and runs the commands that were waiting for it.
    pub(super) fn finish_departure(&mut self, cx: &mut Context<'_>) {
        let Some(parts) = self.optional.get_mut() else { return };
        let Departure { is_final, has_explicit_grace, publisher, .. } = parts.departure;
        let idle = Departure { is_final, has_explicit_grace, publisher, ..Departure::default() };
        let Departure { commands, .. } = mem::replace(&mut parts.departure, idle);
        cx.timers.cancel(Timer::HandOver);

        let has_left = !commands.is_empty();
        for (ticket, command) in commands {
            self.run_closing_command(cx, ticket, command);
            self.propagate_changes(cx);
        }
        if has_left && !is_final {
            self.notify_servers(cx, Notice::Left);
        }
    }

    /// Tells the roster that the node is outside its cluster, which a removal brings about without a handover.
    /// A new incarnation does not show that, because a node whose clock was set back takes one too.
    pub(super) fn notify_roster_of_leave(&self, cx: &mut Context<'_>) {
        let Some(parts) = self.optional.get().filter(|_| cx.config.roster) else { return };
        let node = cx.me.instance.node;
        let birth = self.optional.birth();
        for (name, serial) in parts.processes.names() {
            if Declaration::of_server(name.as_str()).is_some_and(|service| service.keeps_roster) {
                cx.act(Action::Deliver(Notice::Left.to(ProcessId { node, birth, serial })));
            }
        }
    }

    fn begin_departure(&mut self, cx: &mut Context<'_>) {
        let until = cx.now + self.optional.grace;
        let phase = &mut self.optional.get_or_create(cx).departure.phase;
        if phase.is_none() {
            *phase = Some(Phase::Shards { until });
            self.notify_servers(cx, Notice::HandOver);
        }
        self.continue_departure(cx);
    }

    /// Delivers a notice to the library's servers that it concerns, and records which of them must confirm it.
    fn notify_servers(&mut self, cx: &mut Context<'_>, notice: Notice) {
        let node = cx.me.instance.node;
        let birth = self.optional.birth();
        // A handover concerns only the routers, which are the servers that hand over shards.
        let is_handover = notice == Notice::HandOver;
        let with_leases = !is_handover;

        for process in self.servers(cx, with_leases) {
            // Before a handover, report the open sessions on demand to the server.
            if is_handover {
                let sessions = cx.routes.on_demand().map(|it| ReachNews::Session(it.instance.node));
                let signals: Vec<_> = sessions.map(Signal::Reach).collect();
                signals.into_iter().for_each(|signal| cx.act(Action::Signal { process, signal }));
            }
            cx.act(Action::Deliver(notice.to(ProcessId { node, birth, serial: process })));
        }

        // The routers must confirm every notice except the last one.
        if notice != Notice::Left {
            let with_leases = false;
            let routers = self.servers(cx, with_leases).into_iter().collect();
            self.optional.get_or_create(cx).departure.unconfirmed = routers;
        }
    }

    /// Returns the servers that hand over shards, and if `with_leases` is set also the lease
    /// server and the one that keeps the roster.
    fn servers(&self, cx: &Context<'_>, with_leases: bool) -> Vec<Serial> {
        let names = self.optional.get().into_iter().flat_map(|parts| parts.processes.names());
        let is_selected = |name: &str| {
            Declaration::of_server(name).is_some_and(|service| {
                let follows_leave =
                    service.receives_votes || service.keeps_roster && cx.config.roster;
                service.hands_over || with_leases && follows_leave
            })
        };
        names.filter(|(name, _)| is_selected(name.as_str())).map(|(_, process)| process).collect()
    }

    /// Asks each lease holder once to exit, or kills it if `is_late` is set. Returns `true` if
    /// there were no holders.
    fn stop_holders(&mut self, cx: &mut Context<'_>, is_late: bool) -> bool {
        let parts = self.optional.get_or_create(cx);
        let holders = parts.processes.holders();
        for &holder in &holders {
            if is_late && parts.processes.is_alive(holder) {
                parts.processes.kill(cx, &mut self.transport, holder, ExitReason::Killed);
            } else if parts.departure.asked.insert(holder) {
                parts.processes.ask_to_end(cx, &mut self.transport, holder);
            }
        }
        holders.is_empty()
    }

    /// Whether frames may still be waiting for queue capacity or for a session. A congested
    /// connection counts too, because a multithreaded driver queues its own calls outside the node.
    fn has_unsent(&self, cx: &Context<'_>) -> bool {
        let mut connections = cx.routes.sessions().flat_map(|peer| peer.connections());
        self.optional.unsent(cx.routes) > 0
            || connections.any(|it| self.transport.connections.is_congested(it))
    }
}
