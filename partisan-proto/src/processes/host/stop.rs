//! The graceful shutdown of the processes of a node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Directory;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant, Serial};

/// The default time in which processes must end when their node stops.
pub const PROCESS_GRACE: Duration = Duration::from_secs(5);

/// How long the servers of the library may take, unless the grace is shorter. Routers wait for their peers.
const SERVICES_TIME: Duration = Duration::from_secs(5);
/// How long the answers that wait for room may take.
pub(crate) const UNSENT_TIME: Duration = Duration::from_secs(1);
/// How often the node checks whether the work in flight has finished. Polling keeps that cost out of handlers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The graceful shutdown of the processes of a node.
///
/// The driver gives the node [`Command::HandOver`](crate::Command::HandOver), and begins the stop when that is
/// complete. It spawns no process from then on. So keyed servers end first, while all that they
/// need still runs.
///
/// 1. The functions and handlers in flight finish, while the processes that they may call still run. They may be
///    waiting for one of those to end, so the next phase begins after half of the grace, or 2.5 s at most. They
///    are killed after the whole grace.
/// 2. The node asks its processes to end. A supervisor ends its children itself, in reverse order.
///    The servers of the library go on, so they renew leases and give back those of ended holders.
///    A process that is left after the grace is killed.
/// 3. The servers of the library end, within five seconds.
/// 4. The answers and requests that wait for room leave, within a second.
/// 5. The node says goodbye. A node that retires leaves its cluster right before.
///
/// The driver reports each end of a process, calls [`Stop::observe`], and performs what [`Stop::poll`]
/// returns.
#[derive(Debug)]
pub struct Stop {
    grace: Duration,
    began: Instant,
    until: Instant,
    phase: Phase,
    /// The processes that must end in the present phase.
    running: OrderedSet<Serial>,
    /// The supervisors, each with a child that nothing else asks to end.
    children: OrderedSet<(Serial, Serial)>,
    services: OrderedSet<Serial>,
    to_ask: VecDeque<Serial>,
    /// The handlers that were running when the stop began, each with its process. The last one still runs.
    /// `None` before the first [`Stop::observe`].
    handlers: Option<Vec<(Serial, u64)>>,
    /// While functions or such handlers are in flight: when to check them again.
    next_poll: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    InFlight,
    Processes,
    Services,
    Unsent,
}

/// What a process is, as far as its end depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A process that no supervisor of this node ends.
    Free,
    /// A child of this supervisor, which runs.
    ChildOf(Serial),
    /// A server of the library (`is_service`).
    Service,
}

/// What a driver must do next to stop its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Ask a process to end. If it traps exits, it gets
    /// [`Node::shutdown_signal`](crate::Node::shutdown_signal). If not, it
    /// ends with `Shutdown` as soon as its running handler has finished and its output has left.
    Ask(Serial),
    /// End a process whose time is over, with `Killed`.
    Kill(Serial),
    /// Give the node [`Command::Stop`](crate::Command::Stop).
    Goodbye,
}

impl Stop {
    /// Begins a stop. The processes have `grace` to end.
    pub(super) fn new(now: Instant, grace: Duration) -> Self {
        Self {
            grace,
            began: now,
            until: now + head_start(grace),
            phase: Phase::InFlight,
            running: OrderedSet::new(),
            children: OrderedSet::new(),
            services: OrderedSet::new(),
            to_ask: VecDeque::new(),
            handlers: None,
            next_poll: None,
        }
    }

    /// Begins the stop of all processes of a directory.
    #[must_use]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn of_all<M: Clone>(now: Instant, grace: Duration, directory: &Directory<M>) -> Self {
        let mut stop = Self::new(now, grace);
        directory.processes().for_each(|(process, _)| stop.add(process, directory.role(process)));
        stop
    }

    /// Adds a process that runs.
    pub(super) fn add(&mut self, process: Serial, role: Role) {
        match role {
            Role::Service if self.phase == Phase::InFlight => {
                self.services.insert(process);
                return;
            }
            Role::ChildOf(supervisor) => _ = self.children.insert((supervisor, process)),
            Role::Free | Role::Service => self.to_ask.push_back(process),
        }
        self.running.insert(process);
    }

    /// Notes the end of a process. The node asks the children that it has left behind.
    pub fn on_ended(&mut self, process: Serial) {
        self.running.remove(&process);
        self.services.remove(&process);
        let children = self.children.range((process, Serial(0))..=(process, Serial(u64::MAX)));
        self.to_ask.extend(children.map(|(_, child)| *child));
    }

    /// Notes the work in flight: whether any function runs, and the
    /// running handler of each process.
    pub fn observe(
        &mut self,
        now: Instant,
        has_functions: bool,
        handler_of: impl Fn(Serial) -> Option<u64>,
    ) {
        let handlers = self.handlers.get_or_insert_with(|| {
            self.running
                .iter()
                .filter_map(|&process| Some((process, handler_of(process)?)))
                .collect()
        });
        while handlers.pop_if(|(process, handler)| handler_of(*process) != Some(*handler)).is_some()
        {
        }
        let is_busy = has_functions || !handlers.is_empty();
        let deadline = self.began + self.grace;
        self.next_poll = (is_busy && now < deadline).then(|| deadline.min(now + POLL_INTERVAL));
    }

    /// Whether this node may still call its own functions, as a process may do while it ends. Peers may not from
    /// the beginning of the stop, or the functions would never finish under load.
    #[must_use]
    pub const fn allows_local_functions(&self) -> bool {
        match self.phase {
            Phase::InFlight => true,
            Phase::Processes => !self.running.is_empty(),
            Phase::Services | Phase::Unsent => false,
        }
    }

    /// When [`Stop::poll`] must be called at the latest.
    #[must_use]
    pub const fn wake_at(&self) -> Instant {
        match self.next_poll {
            Some(at) if at.as_nanos() < self.until.as_nanos() => at,
            _ => self.until,
        }
    }

    /// Returns the next step. The driver performs all that follows from it before it asks again.
    /// `has_unsent` is [`Node::has_unsent_calls`](crate::Node::has_unsent_calls).
    pub fn poll(&mut self, now: Instant, has_unsent: bool) -> Option<StopStep> {
        let has_work = self.next_poll.is_some();
        if self.phase == Phase::InFlight {
            if has_work && now < self.until {
                return None;
            }
            // A long poll must not shorten the time that other processes have for their final writes.
            self.phase = Phase::Processes;
            self.until = now + self.grace;
        }
        while let Some(process) = self.to_ask.pop_front() {
            if self.running.contains(&process) {
                return Some(StopStep::Ask(process));
            }
        }
        if now >= self.began + self.grace
            && let Some((process, _)) = self.handlers.as_mut().and_then(Vec::pop)
        {
            return Some(StopStep::Kill(process));
        }
        let is_late = now >= self.until;
        if let Some(process) = self.running.iter().next() {
            return is_late.then_some(StopStep::Kill(*process));
        }
        let (phase, time) = match self.phase {
            Phase::Processes if has_work => return None,
            Phase::InFlight | Phase::Processes => {
                // The head start comes out of this phase, so it does not raise the bound on the whole stop.
                let overrun = now.since(self.began + self.grace).min(head_start(self.grace));
                (Phase::Services, SERVICES_TIME.min(self.grace).saturating_sub(overrun))
            }
            Phase::Services => (Phase::Unsent, UNSENT_TIME),
            Phase::Unsent => return (is_late || !has_unsent).then_some(StopStep::Goodbye),
        };
        self.phase = phase;
        self.until = now + self.grace.min(time);
        for service in core::mem::take(&mut self.services).iter() {
            self.add(*service, Role::Service);
        }
        self.poll(now, has_unsent)
    }
}

/// For how long the work in flight may delay the end of the other processes.
fn head_start(grace: Duration) -> Duration {
    grace.min(SERVICES_TIME) / 2
}
