//! The processes of a simulated node: state machines ([`Actor`]) with their mailboxes.
//!
//! The same state machine runs on tokio unchanged. Here each process takes one input at a time,
//! with a delay after its arrival, so that an input in the mailbox can still be revoked. The delay
//! is drawn from the seed. A node without processes allocates none of this.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::host::{Output, Place, Queued, urgent_signal};
use partisan_proto::processes::{Actor, Input};
use partisan_proto::types::Failure;
use partisan_proto::wire::ReceiverId;
use partisan_proto::{CommandError, Duration, ExitReason, NodeId, ProcessAct, Serial, Ticket};

use crate::world::Then;

/// How many messages and requests a mailbox takes. Further ones are counted
/// ([`ProcessTraffic::overflowed`]): a request is answered with [`Failure::Overloaded`], and a
/// broadcast is lost. A message waits at its sender, if that is an actor of the same node. Any other
/// message is accepted beyond the limit, and its peer is asked to pause. Signals are always accepted.
pub const MAILBOX: usize = 1_024;
/// How many bytes of messages and requests a mailbox takes.
pub const MAILBOX_BYTES: usize = 16 << 20;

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
}

/// The processes of one run of a node.
#[derive(Default)]
pub(crate) struct Processes {
    pub(crate) running: BTreeMap<Serial, Running>,
    last: u64,
    /// Commands whose reply affects a process.
    pub(crate) awaited: BTreeMap<Ticket, (Serial, Awaited)>,
    pub(crate) traffic: ProcessTraffic,
    /// How often a process took an input. It is part of the hash that draws delays.
    turns: u64,
    /// The requests of the node itself, by number, and the last number.
    expected: BTreeMap<u64, Then>,
    asked: u64,
}

/// What the reply to a command decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Whether the process starts. If another process spawned it: that process, and the options.
    Spawn(Option<(Serial, SpawnOptions)>),
    /// Whether the process gets the name. If not, it ends.
    Register,
    /// Whether a message or a broadcast of the process found room.
    Room,
}

/// One process.
pub(crate) struct Running {
    /// `None` while the actor handles an input.
    pub(crate) actor: Option<Box<dyn Actor>>,
    pub(crate) numbers: u64,
    pub(crate) output: Output,
    /// The effects at the heads of the output that found no room.
    pub(crate) blocked: Vec<Place>,
    /// Why the node refused the last message or broadcast of the process.
    pub(crate) refusal: Option<CommandError>,
    /// The peers that were asked to pause.
    pub(crate) paused_peers: BTreeSet<(NodeId, ReceiverId)>,
    /// Whether the actor was started.
    pub(crate) started: bool,
    /// Whether its next turn is planned.
    pub(crate) planned: bool,
    /// The reason to end at the next turn, if the process must end.
    pub(crate) pending_exit: Option<ExitReason>,
    mailbox: VecDeque<Input>,
    /// How many messages and requests are in the mailbox, without signals.
    count: usize,
    bytes: usize,
}

impl Processes {
    /// A serial number that no process of this run has had.
    pub(crate) const fn serial(&mut self) -> Serial {
        self.last += 1;
        Serial(self.last)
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

    pub(crate) fn add(&mut self, serial: Serial, actor: Box<dyn Actor>, output: Output) {
        self.running.insert(serial, Running::new(actor, output));
    }

    pub(crate) const fn turn(&mut self) -> u64 {
        self.turns += 1;
        self.turns
    }
}

impl Running {
    const fn new(actor: Box<dyn Actor>, output: Output) -> Self {
        Self {
            actor: Some(actor),
            numbers: 0,
            output,
            blocked: Vec::new(),
            refusal: None,
            paused_peers: BTreeSet::new(),
            started: false,
            planned: false,
            pending_exit: None,
            mailbox: VecDeque::new(),
            count: 0,
            bytes: 0,
        }
    }

    /// Whether the process has anything to do, apart from its output.
    pub(crate) fn is_due(&self) -> bool {
        self.pending_exit.is_some() || !self.started || self.next_position().is_some()
    }

    /// Whether the mailbox has room.
    pub(crate) const fn has_room(&self) -> bool {
        self.count < MAILBOX && self.bytes < MAILBOX_BYTES
    }

    /// Puts an input into the mailbox, even if there is no room.
    pub(crate) fn put(&mut self, input: Input) {
        if let Some(size) = size(&input) {
            self.count += 1;
            self.bytes += size;
        }
        self.mailbox.push_back(input);
    }

    /// The position of the input that the actor takes next.
    fn next_position(&self) -> Option<usize> {
        let actor = self.actor.as_deref().filter(|_| !self.output.is_ending())?;
        match self.output.is_congested() || actor.is_full() {
            true => urgent_signal(actor, self.mailbox.iter().map(Queued::from)),
            false => (!self.mailbox.is_empty()).then_some(0),
        }
    }

    /// Takes the next input from the mailbox.
    pub(crate) fn take(&mut self) -> Option<Input> {
        let input = self.mailbox.remove(self.next_position()?)?;
        if let Some(size) = size(&input) {
            self.count -= 1;
            self.bytes -= size;
        }
        Some(input)
    }

    /// Removes the inputs that an act revokes from the mailbox.
    pub(crate) fn flush(&mut self, act: &ProcessAct) {
        if let Some(number) = act.revokes() {
            self.mailbox.retain(|input| !input.is_about(number));
        }
    }
}

/// How many bytes an input uses in the mailbox; `None` for signals, which are not limited.
fn size(input: &Input) -> Option<usize> {
    match input {
        Input::Message { payload, .. } | Input::Request { payload, .. } => Some(payload.len()),
        Input::Signal(_) => None,
    }
}

impl fmt::Debug for Processes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actors = self.running.iter().map(|(serial, process)| (serial, &process.actor));
        f.debug_map().entries(actors).finish()
    }
}
