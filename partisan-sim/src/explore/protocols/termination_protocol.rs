//! Two-phase commit with the cooperative termination protocol (Bernstein, Hadzilacos and Goodman
//! 1987), as in the tests of Erlang's Partisan.

use partisan_proto::Duration;
use partisan_proto::internals::types::ordered::OrderedSet;

use super::check_atomicity;
use crate::explore::{Machine, Nodes, Output};

/// Node 0 coordinates three participants. A participant that times out without a decision requests
/// it from all other nodes, once.
#[derive(Clone, Copy, Debug)]
pub struct TerminationProtocol;

/// A node of [`TerminationProtocol`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    /// The decision, if this node knows it: `true` to commit.
    decision: Option<bool>,
    prepared: OrderedSet<usize>,
}

/// The messages of [`TerminationProtocol`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are those of the book")]
pub enum Message {
    Prepare,
    Prepared,
    Decision(bool),
    DecisionRequest,
    Timeout,
}

const COORDINATOR: usize = 0;
const PARTICIPANTS: usize = 3;

impl Machine for TerminationProtocol {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        PARTICIPANTS + 1
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        if out.me() == COORDINATOR {
            send_to_others(Message::Prepare, out);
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
            Message::Prepare => {
                out.send(COORDINATOR, Message::Prepared);
                out.after(Duration::from_secs(2), Message::Timeout);
            }
            Message::Prepared => {
                node.prepared.insert(from);
                if node.prepared.len() == PARTICIPANTS && node.decision.is_none() {
                    node.decision = Some(true);
                    send_to_others(Message::Decision(true), out);
                }
            }
            Message::Decision(decision) => node.decision = Some(decision),
            Message::DecisionRequest => {
                if let Some(decision) = node.decision {
                    out.send(from, Message::Decision(decision));
                }
            }
            Message::Timeout if node.decision.is_some() => {}
            Message::Timeout if out.me() == COORDINATOR => {
                node.decision = Some(false);
                send_to_others(Message::Decision(false), out);
            }
            Message::Timeout => send_to_others(Message::DecisionRequest, out),
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let has_value = nodes.all().map(|(_, node)| node.decision == Some(true));
        check_atomicity(nodes.get(COORDINATOR).decision, &has_value.collect::<Vec<_>>())
    }
}

fn send_to_others(message: Message, out: &mut Output<Message>) {
    let me = out.me();
    out.send_all((0..=PARTICIPANTS).filter(|other| *other != me), message);
}
