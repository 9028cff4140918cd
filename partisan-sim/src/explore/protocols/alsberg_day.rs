//! Primary-backup replication (Alsberg and Day 1976), with the bugs of the three versions in
//! Erlang's Partisan.

use partisan_proto::Duration;
use partisan_proto::types::ordered::OrderedMap;

use crate::explore::linearizable::{Access, Operation, is_linearizable};
use crate::explore::{Machine, Nodes, Output};

/// The primary's retry policy when a backup does not acknowledge a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// It never retries.
    Plain,
    /// It retransmits unacknowledged writes once, one second after it starts.
    OneRetry,
    /// It retransmits every second, and fails to stop when a retransmission is acknowledged.
    EndlessRetries,
    /// It retransmits every second until all backups acknowledge. Backups ignore stale writes.
    Numbered,
}

/// Node 0 is the primary of a register with two backups. A client writes 1 and later 2, then reads
/// from the primary, and then from a backup.
#[derive(Clone, Copy, Debug)]
pub struct AlsbergDay(pub Version);

/// A node of [`AlsbergDay`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    value: u64,
    /// The pending writes, each with the bit set of backups that have not acknowledged it.
    outstanding: OrderedMap<u64, u8>,
    /// The client's operations on this node.
    history: Vec<Operation>,
}

/// The messages of [`AlsbergDay`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// The client writes a value.
    Write(u64),
    /// The client reads.
    Read,
    /// The primary replicates a write to a backup. The flag marks a retransmission.
    Collaborate(u64, bool),
    /// The backup acknowledges a write, and echoes the flag.
    Acknowledge(u64, bool),
    /// The retransmission timer.
    Retry,
}

const BACKUPS: u8 = 0b110;

impl Machine for AlsbergDay {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        3
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        let after = Duration::from_millis;
        if out.me() == 0 {
            out.after(after(0), Message::Write(1));
            out.after(after(1_500), Message::Write(2));
            let retries = match self.0 {
                Version::Plain => 0..0,
                Version::OneRetry => 1..2,
                Version::EndlessRetries | Version::Numbered => 1..5,
            };
            retries.for_each(|second| out.after(after(1_000 * second), Message::Retry));
        }
        // The client reads from the primary, and then from the last backup.
        if out.me() != 1 {
            out.after(after(4_200 + 100 * out.me() as u64), Message::Read);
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
        let asked = out.now();
        let now = Some(out.now());
        match message {
            Message::Write(value) => {
                node.value = value;
                node.outstanding.insert(value, BACKUPS);
                let access = Access::Write(value);
                node.history.push(Operation { asked, answered: None, access });
                out.send_all([1, 2], Message::Collaborate(value, false));
            }
            Message::Read => {
                let access = Access::Read(node.value);
                node.history.push(Operation { asked, answered: now, access });
            }
            Message::Collaborate(value, again) => {
                if self.0 != Version::Numbered || value > node.value {
                    node.value = value;
                }
                out.send(0, Message::Acknowledge(value, again));
            }
            Message::Acknowledge(value, again) => {
                let Some(missing) = node.outstanding.get_mut(&value) else {
                    return;
                };
                *missing &= !(1 << from);
                if *missing > 0 {
                    return;
                }
                let is_it = |one: &&mut Operation| one.access == Access::Write(value);
                if let Some(write) = node.history.iter_mut().find(is_it) {
                    write.answered = write.answered.or(now);
                }
                if self.0 == Version::EndlessRetries && again {
                    *missing = BACKUPS;
                } else {
                    node.outstanding.remove(&value);
                }
            }
            Message::Retry => {
                for (value, missing) in &node.outstanding {
                    let missing = [1, 2].into_iter().filter(|backup| missing >> backup & 1 == 1);
                    out.send_all(missing, Message::Collaborate(*value, true));
                }
            }
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let history: Vec<_> = nodes.all().flat_map(|(_, node)| node.history.clone()).collect();
        if is_linearizable(&history) {
            return Ok(());
        }
        let accesses: Vec<_> = history.iter().map(|one| one.access).collect();
        Err(format!("no register would have answered {accesses:?}"))
    }
}
