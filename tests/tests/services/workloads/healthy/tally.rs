//! The payloads of a run, and the record of which were accepted and which arrived.

use std::time::Duration;

/// The digits of a sender's number in a payload.
const SENDER_DIGITS: usize = 3;
/// The length of a payload's label: its sender and its number.
pub(super) const LABEL: usize = 12;

/// Identifies a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) sender: usize,
    /// Each sender counts from 0.
    pub(super) number: usize,
}

/// The messages from one sender to one receiver.
#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    /// The numbers of the messages that the sender's node has accepted.
    pub(super) accepted: Vec<usize>,
    /// The numbers of the messages that the receiving application got, in that order.
    pub(super) arrived: Vec<usize>,
}

/// A sender's graceful shutdown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    /// The most messages of all senders that one receiver still lacked when it began, or all relayed
    /// messages of this sender that had not arrived if those were more.
    pub(super) backlog: usize,
    pub(super) duration: Duration,
}

#[derive(Debug)]
pub(super) struct Tally {
    /// The flows by receiver, and then by sender.
    pub(super) flows: Vec<Vec<Flow>>,
    /// For each receiver, how many messages were reported to it as missed.
    pub(super) missed: Vec<usize>,
    /// For each receiver, how many losses of unknown size were reported to it.
    pub(super) gaps: Vec<usize>,
    pub(super) shutdowns: Vec<Option<Shutdown>>,
    /// Grows with each send, arrival and report.
    pub(super) progress: u64,
}

impl Message {
    /// Reads the label at the start of a payload.
    pub(super) fn of(payload: &[u8]) -> Self {
        let parse = |digits| str::from_utf8(digits).unwrap().parse().unwrap();
        let (sender, number) = payload[..LABEL].split_at(SENDER_DIGITS);
        Self { sender: parse(sender), number: parse(number) }
    }

    /// The label, padded to `size` bytes.
    pub(super) fn payload(self, size: usize) -> String {
        format!("{:03}{:09}", self.sender, self.number) + &"x".repeat(size - LABEL)
    }
}

impl Flow {
    /// How many more messages were accepted than have arrived.
    pub(super) fn backlog(&self) -> usize {
        self.accepted.len().saturating_sub(self.arrived.len())
    }

    /// The accepted messages that have not arrived.
    pub(super) fn lost(&self) -> Vec<usize> {
        let arrivals = self.arrivals();
        let is_lost = |number: &usize| arrivals.get(*number).is_none_or(|count| *count == 0);
        self.accepted.iter().copied().filter(is_lost).collect()
    }

    /// How many messages have arrived more than once.
    pub(super) fn doubled(&self) -> usize {
        self.arrivals().iter().filter(|count| **count > 1).count()
    }

    /// How often each number has arrived.
    pub(super) fn arrivals(&self) -> Vec<u32> {
        let mut arrivals = vec![0; self.arrived.iter().max().map_or(0, |last| last + 1)];
        self.arrived.iter().for_each(|number| arrivals[*number] += 1);
        arrivals
    }
}

impl Tally {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            flows: vec![vec![Flow::default(); nodes]; nodes],
            missed: vec![0; nodes],
            gaps: vec![0; nodes],
            shutdowns: vec![None; nodes],
            progress: 0,
        }
    }

    /// How many more messages were accepted for a receiver than have arrived.
    pub(super) fn backlog(&self, receiver: usize) -> usize {
        self.flows[receiver].iter().map(Flow::backlog).sum()
    }
}
