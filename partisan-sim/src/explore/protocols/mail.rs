//! The epidemic protocols of Demers et al. (1987).

use partisan_proto::Duration;

use crate::explore::{Machine, Nodes, Output};

/// How a message spreads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Direct mail: the sender sends it to every node, once.
    Direct,
    /// The sender retransmits it until every node has acknowledged it.
    Acknowledged,
    /// Rumor mongering: each node that first receives it forwards it to the next two nodes.
    Rumor,
    /// Each node periodically compares its state with that of the next node.
    AntiEntropy,
}

/// Node 0 broadcasts one message in a cluster of four nodes.
#[derive(Clone, Copy, Debug)]
pub struct Mail(pub Kind);

/// A node of [`Mail`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    has_message: bool,
    /// The bit set of nodes that have acknowledged the message.
    acknowledged: u8,
}

/// The messages of [`Mail`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// The message itself.
    News,
    /// Acknowledges the message.
    Acknowledge,
    /// An anti-entropy request, with whether its sender has the message.
    Compare(bool),
    /// The retransmission or anti-entropy timer.
    Tick,
}

const NODES: usize = 4;
/// The node that broadcasts the message.
const SENDER: usize = 0;
/// The number of anti-entropy rounds.
const ROUNDS: u64 = 6;

impl Machine for Mail {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        NODES
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        let mut node = Node::default();
        if self.0 == Kind::AntiEntropy {
            (1..=ROUNDS).for_each(|round| out.after(Duration::from_secs(round), Message::Tick));
        }
        if out.me() == SENDER {
            self.on_first_receipt(&mut node, out);
        }
        node
    }

    fn on_message(
        &self,
        node: &mut Node,
        from: usize,
        message: Message,
        out: &mut Output<Message>,
    ) {
        match message {
            Message::News => {
                if !node.has_message {
                    self.on_first_receipt(node, out);
                }
                if self.0 == Kind::Acknowledged {
                    out.send(from, Message::Acknowledge);
                }
            }
            Message::Acknowledge => node.acknowledged |= 1 << from,
            Message::Compare(true) => node.has_message = true,
            Message::Compare(false) if node.has_message => out.send(from, Message::News),
            Message::Compare(false) => {}
            Message::Tick if self.0 == Kind::AntiEntropy => {
                out.send((out.me() + 1) % NODES, Message::Compare(node.has_message));
            }
            Message::Tick => send_to_missing(node, out),
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let any_has_message = nodes.up().any(|(_, node)| node.has_message);
        match nodes.up().find(|(_, node)| !node.has_message) {
            Some((node, _)) if any_has_message => Err(format!("n{node} misses what others have")),
            _ => Ok(()),
        }
    }
}

impl Mail {
    fn on_first_receipt(self, node: &mut Node, out: &mut Output<Message>) {
        node.has_message = true;
        let me = out.me();
        match self.0 {
            Kind::Direct if me == SENDER => out.send_all(1..NODES, Message::News),
            Kind::Acknowledged if me == SENDER => send_to_missing(node, out),
            Kind::Rumor => out.send_all([1, 2].map(|step| (me + step) % NODES), Message::News),
            _ => {}
        }
    }
}

/// Sends the message to the nodes that have not acknowledged it, and schedules a retransmission.
fn send_to_missing(node: &Node, out: &mut Output<Message>) {
    let missing: Vec<_> = (1..NODES).filter(|other| node.acknowledged >> other & 1 == 0).collect();
    if !missing.is_empty() {
        out.after(Duration::from_secs(1), Message::Tick);
    }
    out.send_all(missing, Message::News);
}
