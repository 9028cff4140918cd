//! A replicated log with leader failover. It shows why a new leader must read the logs of a
//! majority.
//!
//! The leader appends one entry, and commits it once a follower has stored it. If the standby
//! missed the entry and takes over without reading another log, it overwrites the committed entry.

use partisan_proto::Duration;

use crate::explore::{Machine, Nodes, Output};

/// A cluster of three nodes. Node 0, the leader, appends one entry. Node 1, the standby, takes over
/// if its ping to the leader gets no reply.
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
    /// The standby's timer for pinging the leader.
    #[doc(alias = "probe timer")]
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

const FIRST_LEADER: usize = 0;
/// The follower that takes over if the leader fails.
const STANDBY: usize = 1;
/// The follower that never leads.
const FOLLOWER: usize = 2;
/// The value of the only log entry.
const ENTRY: u8 = 1;

impl Machine for ReplicatedLog {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        3
    }

    /// The leader replicates its entry, and the standby schedules its ping to the leader.
    fn start(&self, out: &mut Output<Message>) -> Node {
        let mut node = Node::default();
        match out.me() {
            FIRST_LEADER => {
                node.log.push(ENTRY);
                out.send_all([STANDBY, FOLLOWER], Message::Append(ENTRY));
            }
            STANDBY => out.after(Duration::from_secs(1), Message::Look),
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
                out.send(FIRST_LEADER, Message::Ping);
                out.after(Duration::from_secs(1), Message::TakeOver);
            }
            Message::Ping => out.send(from, Message::Pong),
            Message::Pong => node.has_leader = true,
            Message::TakeOver if node.has_leader => {}
            Message::TakeOver if self.votes => out.send_all([FIRST_LEADER, FOLLOWER], Message::Ask),
            Message::TakeOver => become_leader(node, out),
            Message::Ask => out.send(from, Message::Log(node.log.clone())),
            // The first reply and the standby's own log are a majority. The longer log wins.
            Message::Log(log) if !node.has_leader => {
                if log.len() > node.log.len() {
                    node.log = log;
                }
                become_leader(node, out);
            }
            Message::Log(_) => {}
            Message::Follow(log) => node.log = log,
        }
    }

    /// The log is persistent, so a restart changes nothing.
    fn on_restart(&self, _: &mut Node, _: &mut Output<Message>) {}

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let copies = nodes.all().filter(|(_, node)| node.log.contains(&ENTRY)).count();
        if nodes.get(FIRST_LEADER).is_committed && copies < 2 {
            return Err(format!("the entry is promised, but only {copies} of 3 nodes have it"));
        }
        Ok(())
    }
}

/// Makes the standby the leader, which replaces the other logs with its own.
fn become_leader(node: &mut Node, out: &mut Output<Message>) {
    node.has_leader = true;
    out.send_all([FIRST_LEADER, FOLLOWER], Message::Follow(node.log.clone()));
}
