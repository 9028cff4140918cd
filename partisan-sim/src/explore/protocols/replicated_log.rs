//! A replicated log whose leader fails: why a new leader needs the logs of a majority.

use partisan_proto::Duration;

use crate::explore::{Machine, Nodes, Output};

/// Node 0 leads three nodes and appends one entry. Node 1 takes over if its ping gets no reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplicatedLog {
    /// Whether the new leader first collects the logs of the others. Otherwise it imposes its own.
    pub votes: bool,
}

/// A node of [`ReplicatedLog`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    log: Vec<u8>,
    /// Whether the entry was acknowledged to a client as committed.
    is_committed: bool,
    /// Whether the node has received a pong from the leader, or is the leader.
    has_leader: bool,
}

/// The messages of [`ReplicatedLog`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// The leader has a new entry.
    Append(u8),
    /// A follower acknowledges the entry.
    Stored,
    /// The timer for checking the leader's liveness.
    Look,
    /// A liveness probe to the leader.
    Ping,
    /// The leader's reply to a ping.
    Pong,
    /// The failover timer.
    TakeOver,
    /// The new leader requests a node's log.
    Ask,
    /// The log of a node.
    Log(Vec<u8>),
    /// The new leader replaces the receiver's log with this one.
    Follow(Vec<u8>),
}

impl Machine for ReplicatedLog {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        3
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        let mut node = Node::default();
        match out.me() {
            0 => {
                node.log.push(1);
                out.send_all([1, 2], Message::Append(1));
            }
            1 => out.after(Duration::from_secs(1), Message::Look),
            _ => {}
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
            Message::Append(entry) => {
                node.log.push(entry);
                out.send(from, Message::Stored);
            }
            // The leader and one follower are a majority of three.
            Message::Stored => node.is_committed = true,
            Message::Look => {
                out.send(0, Message::Ping);
                out.after(Duration::from_secs(1), Message::TakeOver);
            }
            Message::Ping => out.send(from, Message::Pong),
            Message::Pong => node.has_leader = true,
            Message::TakeOver if node.has_leader => {}
            Message::TakeOver if self.votes => out.send_all([0, 2], Message::Ask),
            Message::TakeOver => lead(node, out),
            Message::Ask => out.send(from, Message::Log(node.log.clone())),
            Message::Log(log) if !node.has_leader => {
                if log.len() > node.log.len() {
                    node.log = log;
                }
                lead(node, out);
            }
            Message::Log(_) => {}
            Message::Follow(log) => node.log = log,
        }
    }

    /// The log is persistent, so a restart changes nothing.
    fn on_restart(&self, _: &mut Node, _: &mut Output<Message>) {}

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let copies = nodes.all().filter(|(_, node)| node.log.contains(&1)).count();
        if nodes.get(0).is_committed && copies < 2 {
            return Err(format!("the entry is promised, but only {copies} of 3 nodes have it"));
        }
        Ok(())
    }
}

fn lead(node: &mut Node, out: &mut Output<Message>) {
    node.has_leader = true;
    out.send_all([0, 2], Message::Follow(node.log.clone()));
}
