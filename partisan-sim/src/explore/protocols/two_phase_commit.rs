//! Two-phase commit (Lampson and Sturgis 1979), as in the tests of Erlang's Partisan.

use partisan_proto::Duration;
use partisan_proto::internals::types::ordered::OrderedSet;

use super::check_atomicity;
use crate::explore::{Machine, Nodes, Output};

/// Node 0, the coordinator, collects the votes of three participants and sends them its decision.
#[derive(Clone, Copy, Debug, Default)]
pub struct TwoPhaseCommit {
    /// Whether node 0 retransmits its decision until all participants have acknowledged it.
    pub repeats: bool,
    /// Whether node 0 counts votes that arrive after it has decided, as the Erlang version does.
    pub counts_late_votes: bool,
}

/// A node of [`TwoPhaseCommit`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    has_value: bool,
    prepared: OrderedSet<usize>,
    acknowledged: OrderedSet<usize>,
    /// The outcome that was reported to the client.
    answer: Option<bool>,
}

/// The messages of [`TwoPhaseCommit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are those of the paper")]
pub enum Message {
    Prepare,
    Prepared,
    Commit,
    Abort,
    Acknowledge,
    Timeout,
}

const COORDINATOR: usize = 0;
const PARTICIPANTS: [usize; 3] = [1, 2, 3];
/// The two decisions.
const COMMIT: bool = true;
const ABORT: bool = false;

impl Machine for TwoPhaseCommit {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        4
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        if out.me() == COORDINATOR {
            out.send_all(PARTICIPANTS, Message::Prepare);
            out.after(Duration::from_secs(1), Message::Timeout);
        }
        Node::default()
    }

    fn on_message(
        &self,
        node: &mut Node,
        from: usize,
        message: Message,
        out: &mut Output<Message>,
    ) {
        match message {
            Message::Prepare => out.send(COORDINATOR, Message::Prepared),
            Message::Prepared => {
                node.prepared.insert(from);
                let accepts_votes = self.counts_late_votes || node.answer.is_none();
                if node.prepared.len() == PARTICIPANTS.len() && accepts_votes {
                    node.has_value = true;
                    self.decide(node, COMMIT, out);
                }
            }
            Message::Timeout => match node.answer {
                None => self.decide(node, ABORT, out),
                Some(decision) if self.repeats => self.decide(node, decision, out),
                Some(_) => {}
            },
            Message::Commit | Message::Abort => {
                node.has_value = message == Message::Commit;
                out.send(COORDINATOR, Message::Acknowledge);
            }
            Message::Acknowledge => {
                node.acknowledged.insert(from);
            }
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let has_value: Vec<_> = nodes.all().map(|(_, node)| node.has_value).collect();
        check_atomicity(nodes.get(COORDINATOR).answer, &has_value)
    }
}

impl TwoPhaseCommit {
    /// Sends the decision to all participants that have not acknowledged it.
    fn decide(self, node: &mut Node, commit: bool, out: &mut Output<Message>) {
        node.answer.get_or_insert(commit);
        let missing = PARTICIPANTS.into_iter().filter(|other| !node.acknowledged.contains(other));
        let missing: Vec<_> = missing.collect();
        let must_repeat = self.repeats && !missing.is_empty();
        out.send_all(missing, if commit { Message::Commit } else { Message::Abort });
        if must_repeat {
            out.cancel(Message::Timeout);
            out.after(Duration::from_secs(1), Message::Timeout);
        }
    }
}
