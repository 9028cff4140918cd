//! What a run has gone through, so that a regression test can assert that its situation occurred.

use std::time::Duration;

use tokio::time::Instant;

use super::tally::Message;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Situation {
    /// The longest time from the start of a send to an arrival.
    pub(super) max_latency: Duration,
    /// The same for the first message of each sender at each receiver.
    pub(super) max_first_latency: Duration,
    /// The most later messages of a sender that had arrived somewhere before one of its messages.
    pub(super) max_overtaken: usize,
    /// How many broadcasts arrived through another node.
    pub(super) forwarded: u64,
}

/// Observes the [`Situation`] of a run.
#[derive(Debug)]
pub(super) struct Observer {
    pub(super) situation: Situation,
    nodes: Vec<NodeHistory>,
}

#[derive(Clone, Debug, Default)]
struct NodeHistory {
    /// When the node began to send each message.
    sent_at: Vec<Instant>,
    /// The highest number of its messages that has arrived anywhere.
    newest_arrival: usize,
}

impl Observer {
    pub(super) fn new(nodes: usize) -> Self {
        Self { situation: Situation::default(), nodes: vec![NodeHistory::default(); nodes] }
    }

    pub(super) fn on_send(&mut self, message: Message) {
        self.nodes[message.sender].sent_at.resize(message.number + 1, Instant::now());
    }

    pub(super) fn on_arrived(&mut self, message: Message, is_first: bool) {
        let Self { situation, nodes } = self;
        let sender = &mut nodes[message.sender];
        sender.newest_arrival = sender.newest_arrival.max(message.number);
        situation.max_overtaken =
            situation.max_overtaken.max(sender.newest_arrival - message.number);

        let Some(latency) = sender.sent_at.get(message.number).map(Instant::elapsed) else {
            return;
        };
        situation.max_latency = situation.max_latency.max(latency);
        if is_first {
            situation.max_first_latency = situation.max_first_latency.max(latency);
        }
    }
}
