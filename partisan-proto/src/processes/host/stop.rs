//! The orderly stop of the processes of a node.

use alloc::collections::VecDeque;

use super::Directory;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant, Serial};

/// The default time in which processes must end when their node stops.
pub const PROCESS_GRACE: Duration = Duration::from_secs(5);

/// How long the servers of the library may take, unless the grace is shorter. Routers wait for their peers.
const SERVICES_TIME: Duration = Duration::from_secs(5);
/// How long the answers that wait for room may take.
pub(crate) const UNSENT_TIME: Duration = Duration::from_secs(1);

/// The orderly stop of the processes of a node.
///
/// The driver gives the node [`Command::HandOver`](crate::Command::HandOver), and begins the stop when that is
/// complete. It spawns no process from then on. So keyed servers end first, while all that they
/// need still runs.
///
/// 1. The node asks its processes to end. A supervisor ends its children itself, in reverse order.
///    The servers of the library go on, so they renew leases and give back those of ended holders.
///    A process that is left after the grace is killed.
/// 2. The servers of the library end, within five seconds.
/// 3. The answers and requests that wait for room leave, within a second.
/// 4. The node says goodbye. A node that retires leaves its cluster right before.
///
/// The driver reports each end of a process, and performs what [`Stop::poll`] returns.
#[derive(Debug)]
pub struct Stop {
    grace: Duration,
    until: Instant,
    phase: Phase,
    /// The processes that must end in the present phase.
    running: OrderedSet<Serial>,
    /// The supervisors, each with a child that nothing else asks to end.
    children: OrderedSet<(Serial, Serial)>,
    services: OrderedSet<Serial>,
    to_ask: VecDeque<Serial>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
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
    /// A server of the library ([`is_service`](super::is_service)).
    Service,
}

/// What a driver must do next to stop its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Ask a process to end. If it traps exits, it gets
    /// [`Node::shutdown_signal`](crate::Node::shutdown_signal). If not, it
    /// ends with `Shutdown` as soon as its output has left.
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
            until: now + grace,
            phase: Phase::Processes,
            running: OrderedSet::new(),
            children: OrderedSet::new(),
            services: OrderedSet::new(),
            to_ask: VecDeque::new(),
        }
    }

    /// Begins the stop of all processes of a directory.
    #[must_use]
    pub fn of_all<M: Clone>(now: Instant, grace: Duration, directory: &Directory<M>) -> Self {
        let mut stop = Self::new(now, grace);
        directory.processes().for_each(|(process, _)| stop.add(process, directory.role(process)));
        stop
    }

    /// Adds a process that runs.
    pub(super) fn add(&mut self, process: Serial, role: Role) {
        match role {
            Role::Service if self.phase == Phase::Processes => {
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

    /// When [`Stop::poll`] must be called at the latest.
    #[must_use]
    pub const fn wake_at(&self) -> Instant {
        self.until
    }

    /// Returns the next step. The driver performs all that follows from it before it asks again.
    /// `has_unsent` is [`Node::has_unsent_calls`](crate::Node::has_unsent_calls).
    pub fn poll(&mut self, now: Instant, has_unsent: bool) -> Option<StopStep> {
        while let Some(process) = self.to_ask.pop_front() {
            if self.running.contains(&process) {
                return Some(StopStep::Ask(process));
            }
        }
        let is_late = now >= self.until;
        if let Some(process) = self.running.iter().next() {
            return is_late.then_some(StopStep::Kill(*process));
        }
        let (phase, time) = match self.phase {
            Phase::Processes => (Phase::Services, SERVICES_TIME),
            Phase::Services => (Phase::Unsent, UNSENT_TIME),
            Phase::Unsent => return (is_late || !has_unsent).then_some(StopStep::Goodbye),
        };
        (self.phase, self.until) = (phase, now + self.grace.min(time));
        for service in core::mem::take(&mut self.services).iter() {
            self.add(*service, Role::Service);
        }
        self.poll(now, has_unsent)
    }
}
