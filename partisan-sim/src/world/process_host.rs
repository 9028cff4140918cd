//! The processes of a simulated node.
//!
//! The core's [`ProcessHost`] runs them, exactly as under any other driver. The world only
//! schedules them: a process takes its next step after a random delay, which leaves a window in
//! which an input in its mailbox can still be revoked. A node without processes allocates nothing.

use std::rc::Rc;

use bytes::Bytes;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::driver::process_host::{HostCounters, HostOptions, ProcessHost};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::Actor;
use partisan_proto::types::{Failure, Serial};
use partisan_proto::{Duration, Instant, Node};

use crate::world::ReplyCallback;

/// The default capacity of a mailbox in messages and requests, as under every driver.
///
/// Anything beyond it is counted in [`ProcessTraffic::overflowed`]. A request then fails with
/// [`Failure::Overloaded`], and a broadcast is dropped. Senders of messages get backpressure, and
/// messages already in flight are accepted beyond the limit. Signals are always accepted.
pub const MAILBOX: usize = Load::MAILBOX.messages;
/// The default capacity of a mailbox in bytes.
pub const MAILBOX_BYTES: usize = Load::MAILBOX.bytes;

/// The limit of a mailbox in a sweep. It is small, so that workloads reach it.
pub const SWEEP_MAILBOX: Load = Load { messages: 1_024, ..Load::MAILBOX };

/// Returns the initial processes of a node, given the node's number and its start count.
pub type Program = Rc<dyn Fn(usize, u32) -> Vec<(Box<dyn Actor>, SpawnOptions)>>;

/// A function that nodes serve for remote calls (`rpc`). It maps a request to the simulated
/// duration of the call and its result.
pub type Function = Rc<dyn Fn(&Bytes) -> (Duration, Result<Bytes, Failure>)>;

/// Counts of messages for the processes of a node, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProcessTraffic {
    /// Messages that reached the mailbox of a process.
    pub delivered: u64,
    /// Messages dropped because their process had exited, dated from before a restart of the node,
    /// or had a name that is not registered.
    pub undeliverable: u64,
    /// Messages and requests that found the mailbox full.
    pub overflowed: u64,
    /// Warnings that processes reported.
    pub warnings: u64,
    /// Errors that processes reported.
    pub errors: u64,
    /// Messages from processes that were dropped immediately because the target was unreachable.
    /// Those that first wait for a session on demand count in `OnDemandCounters::dropped`.
    pub casts_lost: u64,
}

/// The processes of a node since its last start, and their scheduling state.
pub(crate) struct Processes {
    pub(crate) host: ProcessHost,
    /// Reentrancy guard: set while `World::poll_host` is on the call stack.
    pub(crate) is_polled: bool,
    /// The earliest time at which the world polls the host.
    pub(crate) wake: Instant,
    /// The number of steps scheduled so far. It is an input to each random delay.
    pub(crate) steps: u64,
    /// The paused processes.
    pub(crate) paused: OrderedSet<Serial>,
    /// The processes whose step came due while they or their node were paused.
    pub(crate) overdue: Vec<Serial>,
    /// The callbacks of the node's own pending calls, by call number.
    callbacks: OrderedMap<u64, ReplyCallback>,
    last_call: u64,
}

impl Processes {
    pub(crate) fn new(now: Instant, node: &Node, mailbox: Load) -> Self {
        // The simulated application reads every message, and its functions take time.
        let options = HostOptions { mailbox, returns_unclaimed: true, ..HostOptions::default() };
        Self {
            host: ProcessHost::new(now, node, options),
            is_polled: false,
            wake: Instant::FAR_FUTURE,
            steps: 0,
            paused: OrderedSet::new(),
            overdue: Vec::new(),
            callbacks: OrderedMap::new(),
            last_call: 0,
        }
    }

    /// Registers a call by the node itself. Returns its number, and whether it is the first one.
    pub(crate) fn register_call(&mut self, then: ReplyCallback) -> (u64, bool) {
        self.last_call += 1;
        self.callbacks.insert(self.last_call, then);
        (self.last_call, self.last_call == 1)
    }

    pub(crate) fn take_callback(&mut self, number: u64) -> Option<ReplyCallback> {
        self.callbacks.remove(&number)
    }

    pub(crate) fn traffic(&self) -> ProcessTraffic {
        let HostCounters {
            delivered, undeliverable, overflowed, warnings, errors, casts_lost, ..
        } = self.host.counters();
        ProcessTraffic { delivered, undeliverable, overflowed, warnings, errors, casts_lost }
    }
}
