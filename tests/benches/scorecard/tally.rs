//! What the users of a cluster have seen during a run.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::SECOND;
use crate::probe::Direct;
use crate::service::Traffic;

/// The number of a message.
pub(crate) type Ticket = u64;

#[derive(Default)]
pub(crate) struct Tally {
    /// The machines whose service is ready, and is expected to receive, each since when.
    serving: BTreeMap<usize, Instant>,
    /// The messages that a machine has not received yet.
    in_flight: BTreeMap<(Ticket, usize), Sent>,
    last_ticket: Ticket,
    /// The timers that have not fired yet, by server key.
    pub(crate) timers: BTreeMap<String, Instant>,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy)]
pub(crate) struct Sent {
    pub(crate) kind: Kind,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) at: Instant,
    /// Whether the receiver had been ready for less than three seconds.
    pub(crate) is_to_newcomer: bool,
    /// Whether the sender had only just become ready, and the receiver went down within two seconds.
    pub(crate) is_between_restarts: bool,
    /// Whether the receiver's subscription has reported a loss since.
    pub(crate) is_reported: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Direct(Direct),
    Routed(Traffic),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) failed: u64,
    pub(crate) longest_delay: Duration,
    pub(crate) longest_start: Duration,
    pub(crate) longest_stop: Duration,
    pub(crate) node_downs: u64,
    pub(crate) dials: u64,
    pub(crate) bytes: u64,
}

impl Tally {
    pub(crate) fn serving(&self) -> Vec<usize> {
        self.serving.keys().copied().collect()
    }

    pub(crate) fn lost(&self) -> u64 {
        (self.in_flight.len() + self.timers.len()) as u64
    }

    pub(crate) fn lost_messages(&self) -> Vec<Sent> {
        self.in_flight.values().copied().collect()
    }

    /// Forgets what has happened so far.
    pub(crate) fn reset(&mut self) {
        self.in_flight.clear();
        self.counts = Counts::default();
    }

    pub(crate) fn on_serving(&mut self, machine: usize) {
        self.serving.insert(machine, Instant::now());
    }

    /// A machine that goes down is not expected to receive the messages of its last second.
    pub(crate) fn on_down(&mut self, machine: usize) {
        self.serving.remove(&machine);
        self.in_flight.retain(|(_, to), sent| *to != machine || sent.at.elapsed() > SECOND);
        for sent in self.in_flight.values_mut().filter(|sent| sent.to == machine) {
            let ready_at = self.serving.get(&sent.from);
            sent.is_between_restarts |=
                ready_at.is_some_and(|at| *at <= sent.at && at.elapsed() < 2 * SECOND);
        }
    }

    pub(crate) fn on_stopped(&mut self, began: Instant) {
        self.counts.longest_stop = self.counts.longest_stop.max(began.elapsed());
    }

    pub(crate) fn on_send(&mut self, kind: Kind, from: usize, receivers: &[usize]) -> Ticket {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let at = Instant::now();
        let is_new = |to| self.serving.get(&to).is_some_and(|since| since.elapsed() < 3 * SECOND);
        self.in_flight.extend(receivers.iter().map(|&to| {
            (
                (ticket, to),
                Sent {
                    kind,
                    from,
                    to,
                    at,
                    is_to_newcomer: is_new(to),
                    is_between_restarts: false,
                    is_reported: false,
                },
            )
        }));
        ticket
    }

    /// A message whose sender got an error has failed, and does not also count as lost.
    pub(crate) fn on_failure(&mut self, ticket: Ticket) {
        self.counts.failed += 1;
        self.in_flight.retain(|(other, _), _| *other != ticket);
    }

    /// A machine's subscriber has received `Gap` or `Missed`.
    pub(crate) fn on_gap(&mut self, machine: usize) {
        for sent in self.in_flight.values_mut().filter(|sent| sent.to == machine) {
            sent.is_reported = sent.kind == Kind::Routed(Traffic::Publication);
        }
    }

    pub(crate) fn on_arrival(&mut self, ticket: Ticket, machine: usize) {
        if let Some(sent) = self.in_flight.remove(&(ticket, machine)) {
            self.counts.longest_delay = self.counts.longest_delay.max(sent.at.elapsed());
        }
    }
}
