//! The processes of a simulated node.
//!
//! The core's [`ProcessHost`] runs them, by the rules of every driver. The world decides only when a
//! process takes its next step: after a delay that is drawn from the seed, so that an input in the
//! mailbox can still be revoked. A node without processes allocates none of this.

use std::rc::Rc;

use bytes::Bytes;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::process_host::{HostCounters, HostOptions, ProcessHost};
use partisan_proto::processes::Actor;
use partisan_proto::processes::mailbox::Load;
use partisan_proto::types::Failure;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Duration, Instant, Node, Serial};

use crate::world::Then;

/// How many messages and requests a mailbox takes by default, as under every driver. Further ones are counted
/// ([`ProcessTraffic::overflowed`]): a request is answered with [`Failure::Overloaded`], and a
/// broadcast is lost. The senders of messages wait, and the messages that are on their way are accepted
/// beyond the limit. Signals are always accepted.
pub const MAILBOX: usize = Load::MAILBOX.messages;
/// How many bytes of messages and requests a mailbox takes by default.
pub const MAILBOX_BYTES: usize = Load::MAILBOX.bytes;

/// The limit of a mailbox in a sweep. It is small, so that workloads reach it.
pub const SWEEP_MAILBOX: Load = Load { messages: 1_024, ..Load::MAILBOX };

/// The processes that a node starts with, given the number of the node and of its start.
pub type Program = Rc<dyn Fn(usize, u32) -> Vec<(Box<dyn Actor>, SpawnOptions)>>;

/// A function that nodes run for requests (`rpc`). From the request it returns how long the call
/// takes and the answer.
pub type Function = Rc<dyn Fn(&Bytes) -> (Duration, Result<Bytes, Failure>)>;

/// Counts of messages for the processes of a node, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProcessTraffic {
    /// Messages that reached the mailbox of a process.
    pub delivered: u64,
    /// Messages dropped because their process had ended, belonged to an earlier run of the node, or
    /// had a name that is not registered.
    pub undeliverable: u64,
    /// Messages and requests that found the mailbox full.
    pub overflowed: u64,
    /// Warnings that processes reported.
    pub warnings: u64,
    /// Errors that processes reported.
    pub errors: u64,
    /// Messages of processes that were dropped at once, because their node could not be reached. Those
    /// that first wait for a session on demand count in `OnDemandCounters::dropped`.
    pub casts_lost: u64,
}

/// The processes of one run of a node, and what the world has planned for them.
pub(crate) struct Processes {
    pub(crate) host: ProcessHost,
    /// Whether the world is handling the events of the host, further up in the stack.
    pub(crate) is_polled: bool,
    /// The earliest time at which the world polls the host.
    pub(crate) wake: Instant,
    /// How many steps were planned. It is part of the hash that draws delays.
    pub(crate) turns: u64,
    /// The processes that take no steps, and those whose step was due while they or their node paused.
    pub(crate) paused: OrderedSet<Serial>,
    pub(crate) overdue: Vec<Serial>,
    /// The requests of the node itself, by number, and the last number.
    expected: OrderedMap<u64, Then>,
    asked: u64,
}

impl Processes {
    pub(crate) fn new(now: Instant, node: &Node, mailbox: Load) -> Self {
        // The simulated application reads every message, and its functions take time.
        let options = HostOptions { mailbox, returns_unclaimed: true, ..HostOptions::default() };
        Self {
            host: ProcessHost::new(now, node, options),
            is_polled: false,
            wake: Instant::FAR_FUTURE,
            turns: 0,
            paused: OrderedSet::new(),
            overdue: Vec::new(),
            expected: OrderedMap::new(),
            asked: 0,
        }
    }

    /// Numbers a request of the node itself. Returns the number, and whether it is the first
    /// request.
    pub(crate) fn expect_answer(&mut self, then: Then) -> (u64, bool) {
        self.asked += 1;
        self.expected.insert(self.asked, then);
        (self.asked, self.asked == 1)
    }

    pub(crate) fn take_expected(&mut self, number: u64) -> Option<Then> {
        self.expected.remove(&number)
    }

    pub(crate) const fn traffic(&self) -> ProcessTraffic {
        let HostCounters {
            delivered, undeliverable, overflowed, warnings, errors, casts_lost, ..
        } = self.host.counters();
        ProcessTraffic { delivered, undeliverable, overflowed, warnings, errors, casts_lost }
    }
}
