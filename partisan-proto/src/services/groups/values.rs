//! The values of members.
//!
//! A record cannot carry values, since nodes of 0.1.1 pass it on. So it only shows that a node has new ones:
//! its server takes the name [`values_name`] anew, and the number of that change is the number of the value.
//! The server broadcasts the values behind the changes. A server that sees a greater number than it has got
//! asks for them: see `gaps.rs`. A value is removed together with its member and only so, so a removed value
//! cannot return.
//!
//! Servers of 0.1.2 broadcast no values and tell no numbers. Each other server asks them directly, and they
//! ask each owner.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::news::{MemberValue, NodeValues, ValuesAsked, values_name};
use super::records::{Change, Records};
use super::{MAX_VALUE_BYTES, Place, Value};
use crate::types::{Instant, NodeId, ProcessId, ProcessName};

/// An answer ends with the value that takes it beyond this length, in bytes.
const ANSWER_BYTES: usize = 32 << 10;

/// A process in a group.
pub(super) type Member = (ProcessName, ProcessId);

/// The values of the members of all nodes.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// Each value with its number, which is zero if its server did not tell it.
    by_member: BTreeMap<Member, (Value, u64)>,
    /// The members by their node and the number of their value.
    by_number: BTreeMap<(NodeId, u64), Member>,
    /// This node, once it has had a value, and the length of its values.
    own: Option<NodeId>,
    own_bytes: usize,
    /// The number up to which the values of each other node are known.
    known: BTreeMap<NodeId, u64>,
}

impl Values {
    pub(super) fn get(&self, member: &Member) -> Option<&Value> {
        self.by_member.get(member).map(|(value, _)| value)
    }

    pub(super) fn of_group(&self, group: &ProcessName) -> Vec<(ProcessId, Value)> {
        let from = self.by_member.range((group.clone(), Records::FIRST)..);
        let of_group = from.take_while(|((other, _), _)| other == group);
        of_group.map(|((_, process), (value, _))| (*process, value.clone())).collect()
    }

    /// Whether a member of this node may have this value.
    pub(super) fn has_room(&self, member: &Member, value: &Value) -> bool {
        self.own_bytes - self.get(member).map_or(0, Value::len) + value.len() <= MAX_VALUE_BYTES
    }

    /// Sets the value of a member of this node, and shows in its record that there is a new one.
    pub(super) fn set(
        &mut self,
        records: &mut Records,
        (now, server): (Instant, ProcessId),
        member: Member,
        value: Value,
    ) {
        let number = records.renew(now, values_name(server.node), server);
        self.own = Some(server.node);
        self.own_bytes += value.len();
        self.insert(member, value, number);
    }

    /// Whether the values of this node fit into about one message.
    pub(super) const fn are_short(&self) -> bool {
        self.own_bytes <= ANSWER_BYTES
    }

    fn insert(&mut self, member: Member, value: Value, number: u64) {
        self.remove(&member);
        if number > 0 {
            self.by_number.insert((member.1.node, number), member.clone());
        }
        self.by_member.insert(member, (value, number));
    }

    fn remove(&mut self, member: &Member) {
        let Some((value, number)) = self.by_member.remove(member) else { return };
        self.by_number.remove(&(member.1.node, number));
        if self.own == Some(member.1.node) {
            self.own_bytes -= value.len();
        }
    }

    /// Forgets the value of a member that left, and how much is known of a record that was cleared.
    pub(super) fn on_change(&mut self, Change { place, process, joined }: &Change) {
        match place {
            _ if *joined => {}
            Place::Group(group) => self.remove(&(group.clone(), *process)),
            Place::Name(_) => {
                if self.known.contains_key(&process.node) && *place == values_name(process.node) {
                    self.known.remove(&process.node);
                }
            }
        }
    }

    /// The question for the values of another node, if its record shows newer ones.
    pub(super) fn question(&self, records: &Records, node: NodeId) -> Option<ValuesAsked> {
        question(records, node, self.known.get(&node).copied().unwrap_or(0))
    }

    /// The values of this node after a number, for a broadcast.
    pub(super) fn news(&self, records: &Records, me: NodeId, after: u64) -> Option<NodeValues> {
        let asked = self.own.and_then(|_| question(records, me, after))?;
        let news = self.answer(records, me, asked, &mut 0)?;
        // A server that has all values may not know that it has them up to a later change.
        Some(NodeValues { last: news.last.min(newest(records, me)?), ..news })
    }

    /// The answers to questions about several nodes, as far as they fit into one message.
    pub(super) fn answers(
        &self,
        records: &Records,
        all: Vec<(NodeId, ValuesAsked)>,
    ) -> Vec<NodeValues> {
        let mut bytes = 0;
        let numbered = all.into_iter().filter(|(node, _)| records.passes_on(*node));
        let answers =
            numbered.filter_map(|(node, asked)| self.answer(records, node, asked, &mut bytes));
        answers.filter(|answer| answer.last > answer.asked.after).collect()
    }

    /// The answer to a question about one node, in a message that has `bytes` so far. It ends before the first
    /// member that the other server does not know yet; that server asks again when it does.
    pub(super) fn answer(
        &self,
        records: &Records,
        node: NodeId,
        asked: ValuesAsked,
        bytes: &mut usize,
    ) -> Option<NodeValues> {
        let state = records.state(node).filter(|state| state.server == asked.server)?;
        let is_own = self.own == Some(node);
        let mut last = if is_own { state.version } else { *self.known.get(&node)? };
        let (first, mut values) = ((node, asked.after.saturating_add(1)), Vec::new());
        for ((_, number), member) in self.by_number.range(first..=(node, u64::MAX)) {
            let (group, process) = member.clone();
            let joined = records.joined_by(Place::Group(group.clone()), process)?;
            if joined > asked.known || *bytes >= ANSWER_BYTES {
                last = number - 1;
                break;
            }
            let value = self.get(member)?.clone();
            *bytes += size_of::<MemberValue>() + group.as_str().len() + value.len();
            values.push((*number, MemberValue { group, process: process.serial, joined, value }));
        }
        Some(NodeValues { node, asked, last, values })
    }

    /// Takes values of another node. Returns the members whose values have changed, or `None` if these are not
    /// the next values.
    pub(super) fn take(&mut self, records: &Records, news: NodeValues) -> Option<Vec<Member>> {
        let NodeValues { node, asked, last, values } = news;
        let next = self.question(records, node)?;
        // A damaged number must not hide later values.
        let last = last.min(next.known);
        // A value without a number may be older than one that is here, unless it answers the present question.
        let has_numbers = values.iter().all(|(number, _)| *number > 0);
        let follows = asked.after == next.after || (has_numbers && asked.after < next.after);
        if asked.server != next.server || asked.known > next.known || !follows || last <= next.after
        {
            return None;
        }
        self.known.insert(node, last);
        let mut changed = Vec::new();
        for (number, MemberValue { group, process: serial, joined, value }) in values {
            let process = ProcessId { node, birth: asked.server.birth, serial };
            let is_next = number == 0 || (next.after < number && number <= last);
            // The member may have left since, and joined again.
            if is_next && records.joined_by(Place::Group(group.clone()), process) == Some(joined) {
                let member = (group, process);
                changed.extend((self.get(&member) != Some(&value)).then(|| member.clone()));
                self.insert(member, value, number);
            }
        }
        Some(changed)
    }
}

/// The number of the newest value that the record of a node shows.
fn newest(records: &Records, node: NodeId) -> Option<u64> {
    records.announced(node, &values_name(node)).map(|(_, number)| number)
}

/// The question for the values of a node after a number, if its record shows any.
fn question(records: &Records, node: NodeId, after: u64) -> Option<ValuesAsked> {
    let state = records.state(node).filter(|_| newest(records, node) > Some(after))?;
    Some(ValuesAsked { server: state.server, known: state.version, after })
}
