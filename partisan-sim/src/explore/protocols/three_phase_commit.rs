//! Three-phase commit (Skeen 1981), as in the tests of Erlang's Partisan.

use partisan_proto::Duration;
use partisan_proto::internals::types::ordered::OrderedSet;

use super::check_atomicity;
use crate::explore::{Machine, Nodes, Output};

/// Node 0 takes three participants through prepare, precommit and commit. A participant that times
/// out commits if it has precommitted, and aborts otherwise.
#[derive(Clone, Copy, Debug)]
pub struct ThreePhaseCommit;

/// The protocol phase of a node of [`ThreePhaseCommit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Initial,
    Prepared,
    Precommitted,
    Committed,
    Aborted,
}

/// A node of [`ThreePhaseCommit`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    stage: Stage,
    /// The participants that have replied in this phase.
    answers: OrderedSet<usize>,
    /// The outcome that was reported to the client.
    answer: Option<bool>,
}

/// The messages of [`ThreePhaseCommit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are those of the paper")]
pub enum Message {
    Prepare,
    Prepared,
    Precommit,
    PrecommitAck,
    Commit,
    Abort,
    Timeout,
}

const COORDINATOR: usize = 0;
const PARTICIPANTS: [usize; 3] = [1, 2, 3];

impl Machine for ThreePhaseCommit {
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
            // The participants' side.
            Message::Prepare => {
                node.stage = Stage::Prepared;
                out.send(COORDINATOR, Message::Prepared);
                out.after(Duration::from_secs(2), Message::Timeout);
            }
            Message::Precommit => {
                node.stage = Stage::Precommitted;
                out.send(COORDINATOR, Message::PrecommitAck);
            }
            Message::Commit => node.stage = Stage::Committed,
            Message::Abort => node.stage = Stage::Aborted,
            Message::Timeout if out.me() != COORDINATOR => match node.stage {
                Stage::Prepared => node.stage = Stage::Aborted,
                Stage::Precommitted => node.stage = Stage::Committed,
                _ => {}
            },

            // The coordinator's side.
            Message::Timeout if node.answer.is_none() => {
                node.stage = Stage::Aborted;
                node.answer = Some(false);
                out.send_all(PARTICIPANTS, Message::Abort);
            }
            Message::Timeout => {}
            // The coordinator has already decided, so it ignores late replies.
            Message::Prepared | Message::PrecommitAck if node.answer.is_some() => {}
            Message::Prepared | Message::PrecommitAck => {
                node.answers.insert(from);
                if node.answers.len() != PARTICIPANTS.len() {
                    return;
                }

                node.answers.clear();
                if message == Message::Prepared {
                    node.stage = Stage::Precommitted;
                    out.send_all(PARTICIPANTS, Message::Precommit);
                } else {
                    node.stage = Stage::Committed;
                    node.answer = Some(true);
                    out.send_all(PARTICIPANTS, Message::Commit);
                }
            }
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let has_value: Vec<_> =
            nodes.all().map(|(_, node)| node.stage == Stage::Committed).collect();
        check_atomicity(nodes.get(COORDINATOR).answer, &has_value)
    }
}
