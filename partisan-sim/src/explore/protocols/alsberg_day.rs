//! Primary-backup replication (Alsberg and Day 1976), with the bugs of the three versions in
//! Erlang's Partisan.

use partisan_proto::Duration;
use partisan_proto::internals::types::ordered::OrderedMap;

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

const PRIMARY: usize = 0;
const BACKUPS: [usize; 2] = [1, 2];
/// [`BACKUPS`] as a bit set.
const BACKUP_BITS: u8 = 0b110;

impl Machine for AlsbergDay {
    type Node = Node;
    type Message = Message;

    fn nodes(&self) -> usize {
        3
    }

    fn start(&self, out: &mut Output<Message>) -> Node {
        let millis = Duration::from_millis;
        if out.me() == PRIMARY {
            out.after(millis(0), Message::Write(1));
            out.after(millis(1_500), Message::Write(2));
            let retry_seconds = match self.0 {
                Version::Plain => 0..0,
                Version::OneRetry => 1..2,
                Version::EndlessRetries | Version::Numbered => 1..5,
            };
            retry_seconds.for_each(|second| out.after(millis(1_000 * second), Message::Retry));
        }
        // The client reads from the primary, and then from the last backup.
        if out.me() != BACKUPS[0] {
            out.after(millis(4_200 + 100 * out.me() as u64), Message::Read);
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
                node.outstanding.insert(value, BACKUP_BITS);
                let access = Access::Write(value);
                node.history.push(Operation { asked, answered: None, access });

                let is_retry = false;
                out.send_all(BACKUPS, Message::Collaborate(value, is_retry));
            }
            Message::Read => {
                let access = Access::Read(node.value);
                node.history.push(Operation { asked, answered: now, access });
            }
            Message::Collaborate(value, is_retry) => {
                // Only `Numbered` ignores stale writes. The values serve as version numbers.
                if self.0 != Version::Numbered || value > node.value {
                    node.value = value;
                }
                out.send(PRIMARY, Message::Acknowledge(value, is_retry));
            }
            Message::Acknowledge(value, is_retry) => {
                let Some(missing) = node.outstanding.get_mut(&value) else {
                    return;
                };
                *missing &= !(1 << from);
                if *missing > 0 {
                    return;
                }

                // All backups have the value, so the write is complete.
                let is_this_write =
                    |operation: &&mut Operation| operation.access == Access::Write(value);
                if let Some(write) = node.history.iter_mut().find(is_this_write) {
                    write.answered = write.answered.or(now);
                }

                if self.0 == Version::EndlessRetries && is_retry {
                    // This version's bug: the write stays pending, so a later retransmission can
                    // overwrite a newer value.
                    *missing = BACKUP_BITS;
                } else {
                    node.outstanding.remove(&value);
                }
            }
            Message::Retry => {
                let is_retry = true;
                for (value, missing) in &node.outstanding {
                    let missing = BACKUPS.into_iter().filter(|backup| missing >> backup & 1 == 1);
                    out.send_all(missing, Message::Collaborate(*value, is_retry));
                }
            }
        }
    }

    fn check_end(&self, nodes: &Nodes<'_, Node>) -> Result<(), String> {
        let history: Vec<_> = nodes.all().flat_map(|(_, node)| node.history.clone()).collect();
        if is_linearizable(&history) {
            return Ok(());
        }
        let accesses: Vec<_> = history.iter().map(|operation| operation.access).collect();
        Err(format!("no register would have answered {accesses:?}"))
    }
}
